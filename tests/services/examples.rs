//! The files in `packaging/examples`, with real programs on both sides.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use super::distinct;
use crate::outages::servers::{self, Place, Start, command};
use crate::stats::metrics::monitoring::assert_alerts;
use crate::support::host::Host;
use crate::support::real::{self, User};
use crate::support::{Proxy, Settings, cannot_run, eventually, http};

const PROXY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const STATISTICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2340);
const SERVERS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 0, 0, 11), Ipv4Addr::new(10, 0, 0, 12)];

/// Runs an example on a host of its own, which has all addresses of 10.0.0.0/24.
fn run(file: &'static str, start: Start, clients: fn(&Proxy)) {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    for last in [1, 11, 12, 21, 22] {
        host.ip(format!("address add 10.0.0.{last}/32 dev lo"));
    }
    host.run(move || {
        let files = real::directory();
        let _servers = SERVERS.map(|ip| start(&Place::new(ip, files.path())));
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/examples");
        let text = fs::read_to_string(folder.join(file)).unwrap();
        let proxy = Proxy::start(&Settings::of_file(&text).bind(&[PROXY.into()]));
        clients(&proxy);
        // The Redis tests change the servers' roles, and one of them tests the alerts itself.
        if file != "redis.toml" {
            assert_alerts(STATISTICS, &[]);
        }
    });
}

fn output(line: &str) -> String {
    real::run(command(line, User::Same)).trim().to_owned()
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
    run("redis.toml", servers::redis, |_| {
        let reached = |port: u16| {
            let answer = real::outcome(command(
                &format!("redis-cli -h {PROXY} -p {port} CONFIG GET bind"),
                User::Same,
            ));
            String::from_utf8(answer.stdout)
                .unwrap()
                .replace("bind", "")
                .trim()
                .to_owned()
        };
        assert_eq!(output("redis-cli -h 10.0.0.1 SET colour red"), "OK");
        assert_eq!(distinct((0..4).map(|_| reached(6379))), ["10.0.0.11"]);
        meet_both(|_| reached(6380));
        output("redis-cli -h 10.0.0.12 REPLICAOF NO ONE");
        output("redis-cli -h 10.0.0.11 REPLICAOF 10.0.0.12 6379");
        eventually("writes follow", || reached(6379) == "10.0.0.12");
        assert_eq!(output("redis-cli -h 10.0.0.1 SET colour blue"), "OK");
    });
}

#[test]
#[ignore = "needs root, redis-server and promtool"]
fn a_redis_replica_raises_an_alert_only_if_it_is_dead_or_has_no_primary() {
    run("redis.toml", servers::redis, |_| {
        let expect = |count: usize, alerts: &[&str]| {
            eventually("the checks fail", || {
                let metrics = http::get(STATISTICS, "/metrics").text();
                let lines = metrics
                    .lines()
                    .filter(|it| it.starts_with("tcpffee_check_failing{") && it.ends_with(" 1"));
                lines.count() == count
            });
            assert_alerts(STATISTICS, alerts);
        };
        let out = ["TcpffeeGroupOut", "TcpffeeTargetFailing"];
        expect(2, &[]);
        output("redis-cli -h 10.0.0.12 SHUTDOWN NOSAVE");
        expect(3, &out);
        output("redis-cli -h 10.0.0.11 REPLICAOF 10.0.0.12 6379");
        expect(5, &[out[0], out[1], "TcpffeeNoGroupUp", "TcpffeeUnhealthy"]);
    });
}

#[test]
#[ignore = "needs root and mosquitto"]
fn an_mqtt_client_finds_its_broker_from_another_address_in_every_version() {
    run("mosquitto.toml", servers::mosquitto, |_| {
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
    run("freeradius.toml", servers::freeradius, |proxy| {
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
    run("ftp.toml", servers::vsftpd, |_| {
        meet_both(|client| {
            let from = Ipv4Addr::from(u32::from(Ipv4Addr::LOCALHOST) + client);
            real::run(real::curl(from.into(), "ftp://10.0.0.1/name"))
        });
    });
}

#[test]
#[ignore = "needs root, dnsmasq and dig"]
fn dns_queries_of_one_client_go_to_both_servers() {
    run("dns.toml", servers::dnsmasq, |_| {
        for how in ["+notcp", "+tcp"] {
            meet_both(|_| output(&format!("dig @{PROXY} +short {how} example.net")));
        }
    });
}

#[test]
#[ignore = "needs root, openssl and curl"]
fn tls_is_routed_by_the_server_name() {
    run("tls-by-name.toml", servers::https, |_| {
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
