//! The files in `packaging/examples`, with real programs on both sides.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::distinct;
use crate::support::host::Host;
use crate::support::real::{self, Server, User};
use crate::support::{Proxy, Settings, cannot_run, eventually};

const PROXY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const SERVERS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 0, 0, 11), Ipv4Addr::new(10, 0, 0, 12)];

/// Runs an example on a host of its own, which has all addresses of 10.0.0.0/24.
fn run(file: &'static str, server: fn(Ipv4Addr, &Path) -> Server, clients: fn(&Proxy)) {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    for last in [1, 11, 12, 21, 22] {
        host.ip(format!("address add 10.0.0.{last}/32 dev lo"));
    }
    host.run(move || {
        let directories: [TempDir; 2] = [(); 2].map(|()| real::directory());
        let _servers = [0, 1].map(|number| {
            let directory = directories[number].path();
            real::open_to_all(directory);
            fs::write(directory.join("name"), SERVERS[number].to_string()).unwrap();
            server(SERVERS[number], directory)
        });
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/examples");
        let text = fs::read_to_string(folder.join(file)).unwrap();
        let proxy = Proxy::start(&Settings::of_file(&text).bind(&[PROXY.into()]));
        clients(&proxy);
    });
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let program = words.next().unwrap();
    let mut command = real::command(&real::find(program, "see .ci/packages"), User::Same);
    command.args(words);
    command
}

fn output(line: &str) -> String {
    real::run(command(line)).trim().to_owned()
}

/// Starts a server in its directory, and waits until it has these TCP ports.
fn start(line: &str, directory: &Path, ip: Ipv4Addr, ports: &[u16]) -> Server {
    let mut command = command(line);
    command.current_dir(directory);
    let places = Vec::from_iter(ports.iter().map(|&port| SocketAddr::from((ip, port))));
    Server::start(command, directory, &places)
}

fn both() -> Vec<String> {
    SERVERS.map(|ip| ip.to_string()).to_vec()
}

/// Asks until both servers have answered; one may have passed its first check later than the other.
fn meet_both(mut ask: impl FnMut(u32) -> String) {
    let mut met = Vec::new();
    eventually("both servers answer", || {
        met.push(ask(met.len() as u32));
        distinct(met.clone()) == both()
    });
}

#[test]
#[ignore = "needs root and redis-server"]
fn redis_writes_follow_the_primary_and_reads_go_to_both() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let role = if ip == SERVERS[0] {
            "--replicaof 10.0.0.12 6379"
        } else {
            ""
        };
        let line = format!("redis-server --bind {ip} --protected-mode no {role}");
        start(&line, directory, ip, &[6379])
    };
    run("redis.toml", server, |_| {
        let reached = |port: u16| {
            let answer = real::outcome(command(&format!(
                "redis-cli -h {PROXY} -p {port} CONFIG GET bind"
            )));
            String::from_utf8(answer.stdout)
                .unwrap()
                .replace("bind", "")
                .trim()
                .to_owned()
        };
        assert_eq!(output("redis-cli -h 10.0.0.1 SET colour red"), "OK");
        assert_eq!(distinct((0..4).map(|_| reached(6379))), ["10.0.0.12"]);
        meet_both(|_| reached(6380));
        output("redis-cli -h 10.0.0.11 REPLICAOF NO ONE");
        output("redis-cli -h 10.0.0.12 REPLICAOF 10.0.0.11 6379");
        eventually("writes follow", || reached(6379) == "10.0.0.11");
        assert_eq!(output("redis-cli -h 10.0.0.1 SET colour blue"), "OK");
    });
}

#[test]
#[ignore = "needs root and mosquitto"]
fn an_mqtt_client_finds_its_broker_from_another_address_in_every_version() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let config = format!("user root\nlistener 1883 {ip}\nallow_anonymous true\n");
        fs::write(directory.join("mosquitto.conf"), config).unwrap();
        let server = start("mosquitto -c mosquitto.conf", directory, ip, &[1883]);
        output(&format!("mosquitto_pub -h {ip} -q 1 -r -t name -m {ip}"));
        server
    };
    run("mosquitto.toml", server, |_| {
        meet_both(|device| {
            let ways = [(21, "mqttv31"), (22, "mqttv311"), (21, "mqttv5")];
            let brokers = distinct(ways.map(|(from, version)| {
                let options = format!("-A 10.0.0.{from} -V {version} -i meter-{device}");
                output(&format!("mosquitto_sub -h {PROXY} {options} -t name -C 1"))
            }));
            brokers.concat()
        });
    });
}

#[test]
#[ignore = "needs root and freeradius"]
fn authentication_and_accounting_of_a_device_reach_one_radius_server() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let listen =
            |kind, port| format!("listen {{\ntype = {kind}\nipaddr = {ip}\nport = {port}\n}}");
        let reply = format!("update reply {{\nReply-Message := \"{ip}\"\n}}");
        let config = format!(
            "libdir = /usr/lib/freeradius\n\
             client all {{\nipaddr = 10.0.0.0/24\nsecret = secret\n}}\n\
             modules {{\nalways ok {{\nrcode = ok\n}}\n}}\n\
             server default {{\n{}\n{}\n\
             authorize {{\nupdate control {{\nAuth-Type := Accept\n}}\n{reply}\n}}\n\
             accounting {{\n{reply}\nok\n}}\n}}\n",
            listen("auth", 1812),
            listen("acct", 1813),
        );
        fs::write(directory.join("radiusd.conf"), config).unwrap();
        let server = start("freeradius -X -d .", directory, ip, &[]);
        eventually("it is ready", || {
            server.output().contains("Ready to process")
        });
        server
    };
    run("freeradius.toml", server, |proxy| {
        // radclient sends all requests of a file from one socket.
        let servers = |kind: &str, devices: [u32; 6]| {
            let request =
                |id| format!("User-Name = user\nCalling-Station-Id = 02-00-00-00-00-0{id}\n");
            let file = proxy.state().path("requests");
            fs::write(&file, devices.map(request).join("\n")).unwrap();
            let text = output(&format!(
                "radclient -x -p 1 -f {} {PROXY} {kind} secret",
                file.display()
            ));
            let replies = text.lines().filter(|line| line.contains("Reply-Message"));
            Vec::from_iter(replies.map(|line| line.split('"').nth(1).unwrap().to_owned()))
        };
        let mut known = servers("auth", [1, 2, 3, 4, 5, 6]);
        assert_eq!(distinct(known.clone()), both());
        known.reverse();
        assert_eq!(servers("acct", [6, 5, 4, 3, 2, 1]), known);
    });
}

#[test]
#[ignore = "needs root and vsftpd"]
fn passive_ftp_transfers_meet_their_server() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let path = directory.display();
        let config = format!(
            "listen=YES\nlisten_address={ip}\nanonymous_enable=YES\nno_anon_password=YES\n\
             anon_root={path}\nsecure_chroot_dir={path}\npasv_address={PROXY}\n\
             pasv_min_port=30000\npasv_max_port=30099\n\
             seccomp_sandbox=NO\nisolate=NO\nisolate_network=NO\n"
        );
        fs::write(directory.join("vsftpd.conf"), config).unwrap();
        start("vsftpd vsftpd.conf", directory, ip, &[21])
    };
    run("ftp.toml", server, |_| {
        meet_both(|client| {
            let from = Ipv4Addr::from(u32::from(Ipv4Addr::LOCALHOST) + client);
            real::run(real::curl(from.into(), "ftp://10.0.0.1/name"))
        });
    });
}

#[test]
#[ignore = "needs root, dnsmasq and dig"]
fn dns_queries_of_one_client_go_to_both_servers() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let line = format!(
            "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
             --listen-address={ip} --address=/who.test/{ip}"
        );
        start(&line, directory, ip, &[53])
    };
    run("dns.toml", server, |_| {
        for how in ["+notcp", "+tcp"] {
            meet_both(|_| output(&format!("dig @{PROXY} +short {how} who.test")));
        }
    });
}

#[test]
#[ignore = "needs root, openssl and curl"]
fn tls_is_routed_by_the_server_name() {
    let server = |ip: Ipv4Addr, directory: &Path| {
        let files = format!("-keyout {0}/key -out {0}/cert", directory.display());
        output(&format!(
            "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test {files}"
        ));
        let line = format!("openssl s_server -accept {ip}:443 -key key -cert cert -WWW");
        start(&line, directory, ip, &[443])
    };
    run("tls-by-name.toml", server, |_| {
        for (name, server) in [
            ("lab.example.net", 0),
            ("One.LAB.example.net", 0),
            ("www.example.net", 1),
            ("notlab.example.net", 1),
            ("10.0.0.1", 1),
        ] {
            let mut curl = real::curl(PROXY.into(), &format!("https://{name}/name"));
            curl.args(["--insecure", "--connect-to", "::10.0.0.1:443"]);
            assert_eq!(real::run(curl), both()[server], "{name}");
        }
    });
}
