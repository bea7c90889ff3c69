//! The real servers behind the examples. Each one puts its address into its answers.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::json;

use crate::support::real::{self, Server, User};
use crate::support::{eventually, http};

/// Sentinel and etcd run here.
pub const ARBITER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 13);

/// Starts the processes of a server, or starts them again.
pub type Start = fn(&Place) -> Vec<Server>;

/// The address and the files of one server.
#[derive(Clone)]
pub struct Place {
    pub ip: Ipv4Addr,
    pub directory: PathBuf,
}

pub fn command(line: &str, user: User<'_>) -> Command {
    let mut words = line.split_whitespace();
    let mut command = real::command(&real::find(words.next().unwrap(), "see .ci/packages"), user);
    command.args(words);
    command
}

impl Place {
    /// Creates a folder in `parent`.
    pub fn new(ip: Ipv4Addr, parent: &Path) -> Place {
        let directory = parent.join(ip.to_string());
        fs::create_dir(&directory).unwrap();
        real::open_to_all(parent);
        let place = Place { ip, directory };
        place.write("name", "$IP");
        place
    }

    fn is_first(&self) -> bool {
        self.ip == Ipv4Addr::new(10, 0, 0, 11)
    }

    fn has(&self, file: &str) -> bool {
        self.directory.join(file).exists()
    }

    /// Fills in `$DIR` and `$IP`.
    fn expand(&self, text: &str) -> String {
        text.replace("$DIR", self.directory.to_str().unwrap())
            .replace("$IP", &self.ip.to_string())
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.join(name), self.expand(text)).unwrap();
    }

    fn command(&self, user: User<'_>, line: &str) -> Command {
        let mut command = command(&self.expand(line), user);
        command.current_dir(&self.directory);
        command
    }

    fn run(&self, line: &str) -> String {
        real::run(self.command(User::Same, line))
    }

    /// Starts a program, and waits until it has these TCP ports.
    pub fn start(&self, line: &str, ports: &[u16]) -> Server {
        self.start_as(User::Same, line, ports)
    }

    fn start_as(&self, user: User<'_>, line: &str, ports: &[u16]) -> Server {
        let places = Vec::from_iter(ports.iter().map(|&port| SocketAddr::from((self.ip, port))));
        Server::start(self.command(user, line), &self.directory, &places)
    }

    pub fn nginx(&self, config: &str, ports: &[u16]) -> Server {
        let head = "load_module /usr/lib/nginx/modules/ngx_stream_module.so;\n\
                    daemon off; master_process off; pid $DIR/pid; error_log stderr; events {}";
        self.write("nginx.conf", &format!("{head}\n{config}"));
        self.start("nginx -c $DIR/nginx.conf", ports)
    }
}

/// For the examples that name no protocol. It has the ports of all of them.
/// As many sites do, it closes a request for a bare address, 192.0.2.1, without an answer.
pub fn web(place: &Place) -> Vec<Server> {
    let ports = [80, 443, 5060, 5280, 5281];
    let listen = ports.map(|port| format!("listen $IP:{port};")).concat();
    let config = format!(
        "http {{ access_log off; keepalive_timeout 1h; server {{ {listen} return 200 $IP; }}\n\
         server {{ {listen} server_name 192.0.2.1; return 444; }} }}"
    );
    vec![place.nginx(&config, &ports)]
}

pub fn https(place: &Place) -> Vec<Server> {
    place.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key -out cert");
    let config = "http { access_log off; server { listen $IP:443 ssl; ssl_protocols TLSv1.3;\n\
                  ssl_certificate $DIR/cert; ssl_certificate_key $DIR/key; return 200 $IP; } }";
    let nginx = place.nginx(config, &[443]);
    // Give nginx priority, as a real server has its own processor. After a hang it must work off the
    // handshakes in its backlog, which takes many seconds if it shares a busy core with the clients.
    place.run(&format!("renice -n -15 -p {}", nginx.pid()));
    vec![nginx]
}

/// A model of a licence server: a manager that names a port, and the vendor daemon at that port.
pub fn licences(place: &Place) -> Vec<Server> {
    place.write("licences.py", include_str!("licences.py"));
    let start = |port| place.start(&format!("python3 licences.py $IP {port}"), &[port]);
    vec![start(27000), start(27001)]
}

/// The model of `lmutil lmstat -c PORT@HOST [-f FEATURE]`. It asks both daemons, but only the manager decides the
/// exit code.
pub const LMUTIL: &str = r#"#!/bin/bash
vendor=$(cat <"/dev/tcp/${3#*@}/${3%@*}") || exit 1
echo "${3#*@}: license server UP (MASTER) v11.16.4"
read -r _ seats used <"/dev/tcp/${3#*@}/$vendor" || { echo "acme: the vendor daemon is down"; exit 0; }
echo "acme: UP v11.16.4"
[ -z "$5" ] || echo "Users of $5:  (Total of $seats licenses issued;  Total of $used licenses in use)"
"#;

/// The first server always starts as a primary.
pub fn redis(place: &Place) -> Vec<Server> {
    let role = if place.is_first() {
        ""
    } else {
        "--replicaof 10.0.0.11 6379"
    };
    let line = format!(
        "redis-server --bind $IP --protected-mode no --repl-diskless-sync-delay 0 \
         --enable-debug-command yes {role}"
    );
    vec![place.start(&line, &[6379])]
}

/// Has room for 40 connections.
pub fn small_redis(place: &Place) -> Vec<Server> {
    let programs = redis(place);
    place.run("redis-cli -h $IP CONFIG SET maxclients 40");
    programs
}

pub fn sentinel(place: &Place) -> Vec<Server> {
    let config = "bind $IP\nprotected-mode no\nsentinel monitor m 10.0.0.11 6379 1\n\
                  sentinel known-replica m 10.0.0.12 6379\nsentinel down-after-milliseconds m 8000\n";
    place.write("sentinel.conf", config);
    vec![place.start("redis-server sentinel.conf --sentinel", &[26379])]
}

pub fn mosquitto(place: &Place) -> Vec<Server> {
    let config = "user root\nlistener 1883 $IP\nallow_anonymous true\npersistence true\n";
    place.write("mosquitto.conf", config);
    let server = place.start("mosquitto -c mosquitto.conf", &[1883]);
    place.run("mosquitto_pub -h $IP -q 1 -r -t name -m $IP");
    vec![server]
}

/// Has room for about 40 connections.
pub fn small_mosquitto(place: &Place) -> Vec<Server> {
    let programs = mosquitto(place);
    place.run(&format!("prlimit --nofile=48 --pid {}", programs[0].pid()));
    programs
}

pub fn freeradius(place: &Place) -> Vec<Server> {
    let listen = |kind, port| format!("listen {{\ntype = {kind}\nipaddr = $IP\nport = {port}\n}}");
    let reply = "update reply {\nReply-Message := \"$IP\"\n}";
    let config = format!(
        "libdir = /usr/lib/freeradius\nsecurity {{\nstatus_server = yes\n}}\n\
         client all {{\nipaddr = 10.0.0.0/8\nsecret = secret\nrequire_message_authenticator = no\n}}\n\
         modules {{\nalways ok {{\nrcode = ok\n}}\n}}\n\
         server default {{\n{}\n{}\n\
         authorize {{\nupdate control {{\nAuth-Type := Accept\n}}\n{reply}\n}}\n\
         accounting {{\n{reply}\nok\n}}\n}}\n",
        listen("auth", 1812),
        listen("acct", 1813),
    );
    place.write("radiusd.conf", &config);
    let server = place.start("freeradius -f -l stdout -d .", &[]);
    eventually("it is ready", || {
        server.output().contains("Ready to process")
    });
    vec![server]
}

pub fn vsftpd(place: &Place) -> Vec<Server> {
    vsftpd_with(place, "")
}

/// Waits 10 s before each greeting, in the TCP wrappers, where a silent name server would delay it.
pub fn slow_vsftpd(place: &Place) -> Vec<Server> {
    place.write("hosts.allow", "vsftpd: ALL: spawn /bin/sleep 10\n");
    place.run("mount --bind hosts.allow /etc/hosts.allow");
    vsftpd_with(place, "tcp_wrappers=YES\n")
}

fn vsftpd_with(place: &Place, settings: &str) -> Vec<Server> {
    let config = "listen=YES\nlisten_address=$IP\nanonymous_enable=YES\nno_anon_password=YES\n\
                  anon_root=$DIR\nsecure_chroot_dir=$DIR\npasv_address=10.0.0.1\nftpd_banner=$IP\n\
                  pasv_min_port=30000\npasv_max_port=30099\n\
                  seccomp_sandbox=NO\nisolate=NO\nisolate_network=NO\n";
    place.write("vsftpd.conf", &[config, settings].concat());
    vec![place.start("vsftpd vsftpd.conf", &[21])]
}

pub fn dnsmasq(place: &Place) -> Vec<Server> {
    let line = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
                --listen-address=$IP --address=/example.net/$IP --txt-record=who.test,$IP";
    vec![place.start(line, &[53])]
}

pub fn slapd(place: &Place) -> Vec<Server> {
    place.write("slapd.conf", "referral ldap://$IP\n");
    vec![place.start("slapd -f $DIR/slapd.conf -h ldap://$IP -d none", &[389])]
}

pub fn mariadb(place: &Place) -> Vec<Server> {
    let line = "mariadbd --no-defaults --datadir=$DIR --skip-innodb --default-storage-engine=myisam --user=root \
                --socket=$DIR/socket --bind-address=$IP --skip-name-resolve --skip-grant-tables --version=$IP \
                --connect-timeout=600";
    vec![place.start(line, &[3306])]
}

const POSTGRES: User<'static> = User::Named("postgres");

pub fn postgres(place: &Place) -> Vec<Server> {
    if !place.has("data") {
        real::give_away(&place.directory, "postgres");
        real::run(place.command(POSTGRES, "initdb --no-sync --no-locale data"));
        place.write(
            "data/pg_hba.conf",
            "host all postgres all trust\nhost all all all scram-sha-256\n",
        );
    }
    let server = place.start_as(POSTGRES, "postgres -F -D data -h $IP -k $DIR", &[5432]);
    vec![server.ended_by(Signal::INT)]
}

pub fn etcd(place: &Place) -> Vec<Server> {
    let line = "etcd --enable-v2 --listen-client-urls http://$IP:2379 --advertise-client-urls http://$IP:2379";
    vec![place.start(line, &[2379])]
}

/// With the shortest `ttl` that Patroni allows: a silent primary is replaced after 20 s.
pub fn patroni(place: &Place) -> Vec<Server> {
    let is_new = !place.has("data");
    let config = json!({
        "scope": "test",
        "name": "$IP",
        "restapi": { "listen": "$IP:8008", "connect_address": "$IP:8008" },
        "etcd": { "host": format!("{ARBITER}:2379") },
        "bootstrap": {
            "dcs": { "ttl": 20, "loop_wait": 2, "retry_timeout": 5 },
            "initdb": ["no-sync", "no-locale"],
            "pg_hba": ["host all all all trust", "host replication all all trust"],
        },
        "postgresql": {
            "listen": "$IP:5432",
            "connect_address": "$IP:5432",
            "data_dir": "$DIR/data",
            "bin_dir": real::find("pg_controldata", "postgresql").parent(),
            "pgpass": "$DIR/pgpass",
            "basebackup": { "checkpoint": "fast" },
            "parameters": { "unix_socket_directories": "", "fsync": "off" },
            "authentication": {
                "superuser": { "username": "postgres" },
                "replication": { "username": "copy", "password": "copy" },
            },
        },
    });
    place.write("patroni.yml", &config.to_string());
    real::give_away(&place.directory, "postgres");
    let server = place.start_as(POSTGRES, "patroni patroni.yml", &[8008]);
    let role = if place.is_first() {
        "/primary"
    } else {
        "/replica"
    };
    eventually("Patroni has its role", || {
        std::thread::sleep(std::time::Duration::from_millis(200)); // it needs the processor to start
        let request = format!("HEAD {role} HTTP/1.0\r\n\r\n");
        !is_new
            || http::ask((place.ip, 8008).into(), request.as_bytes())
                .is_ok_and(|it| it.status == 200)
    });
    vec![server]
}
