//! The examples, and what each promises when a server fails.

use super::clients::{self, Ask};
use super::servers::{self, Start};
use super::trial::Failure;
use crate::examples::page;
use crate::package::container::file_for_kubernetes;

pub struct Row {
    pub name: &'static str,
    pub file: File,
    pub port: u16,
    /// If it differs from `port`.
    pub server_port: Option<u16>,
    pub servers: &'static [&'static str],
    pub start: Start,
    /// The program that chooses the primary.
    pub arbiter: Option<Start>,
    pub ask: Ask,
    pub rival: Rival,
    /// Seconds between the runs of the file's slowest check.
    pub interval: u8,
    /// In seconds, when the server ends, hangs, loses power, restarts.
    pub longest_outage: [u8; 4],
    pub clients: Clients,
    /// Whether a restart within 5 s may move the server's clients.
    pub moves_at_restart: bool,
    /// The failure that `.ci/run` tries.
    pub hardest: Option<Failure>,
}

/// What the clients of the failed server do. The others always stay, and none moves back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Clients {
    Move,
    /// The file has no check that speaks a protocol, so they wait for a server that hangs.
    MoveUnlessItHangs,
    Wait,
    /// The outage includes the election of a new primary.
    FollowThePrimary,
    /// The service is not sticky.
    GoAnywhere,
}

impl Row {
    pub fn waits_for_server(&self, failure: Failure) -> bool {
        matches!(
            (self.clients, failure),
            (Clients::Wait, _) | (Clients::MoveUnlessItHangs, Failure::Hangs)
        )
    }
}

#[derive(Clone, Copy)]
pub enum File {
    Whole(&'static str),
    /// A page, and a text in the example.
    Printed(&'static str, &'static str),
    /// The title of a check in HEALTH_CHECKS.md, and the line with the ports.
    Check(&'static str, &'static str),
    ConfigMap,
}

impl File {
    pub fn read(self) -> String {
        match self {
            File::Whole(path) => page::read(path),
            File::Printed(page, text) => {
                let mut all = page::all_examples(page).into_iter();
                all.find(|it| it.kind == "toml" && it.text.contains(text))
                    .unwrap()
                    .text
            }
            File::Check(title, ports) => {
                let example = File::Printed("docs/HEALTH_CHECKS.md", title).read();
                let (_, keys) = example.split_once("healthchecks]]").unwrap();
                format!(
                    "{ports}\nexpiration = 300\nservers = {:?}\n[[healthchecks]]{keys}",
                    PLAIN.servers
                )
            }
            File::ConfigMap => file_for_kubernetes(),
        }
    }
}

/// The other balancer, with the usual settings for the protocol. If an example waits for a server that
/// restarts or is slow, HAProxy waits as long.
#[derive(Clone, Copy)]
pub enum Rival {
    Haproxy(&'static [&'static str]),
    /// For UDP; with its `hash` line, if any.
    Nginx(&'static str),
}

impl Rival {
    pub fn name(self) -> &'static str {
        match self {
            Rival::Haproxy(_) => "HAProxy",
            Rival::Nginx(_) => "nginx",
        }
    }
}

const STICKY: &str = "stick-table type ip size 1k expire 5m\nstick on src";
const EVERY_5_S: &str = "default-server inter 5s";
/// Waits as long for a slow answer as the examples do.
const WAITS_12_S: &str = "timeout check 12s\ndefault-server fall 2";
const EVERY_12_S: &str = "default-server inter 12s";
/// HAProxy pauses for `inter` after each timeout, so four failures take 7 s, as the seven of `redis.toml` do.
const WAITS_7_S: &str = "default-server inter 1s fall 4";
const FTP_CHECK: &str = "option tcp-check\ntcp-check expect string 220";
const PATRONI_CHECK: &str =
    "default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions port 8008";

/// A check that only connects, with the default timing.
const PLAIN: Row = Row {
    name: "man tcpffee, quick start",
    file: File::Printed("man/tcpffee.8", "until step 6"),
    port: 5280,
    server_port: None,
    servers: &["10.0.0.11", "10.0.0.12"],
    start: servers::web,
    arbiter: None,
    ask: clients::http,
    rival: Rival::Haproxy(&[STICKY, EVERY_5_S]),
    interval: 5,
    longest_outage: [14, 2, 25, 7],
    clients: Clients::MoveUnlessItHangs,
    moves_at_restart: false,
    hardest: None,
};

/// A check that speaks the protocol, with the default timing.
const SPOKEN: Row = Row {
    longest_outage: [14, 20, 20, 7],
    clients: Clients::Move,
    ..PLAIN
};

/// The same every 2 s, for servers that keep nothing through a restart.
const BRISK: Row = Row {
    interval: 2,
    longest_outage: [8, 11, 11, 7],
    moves_at_restart: true,
    ..SPOKEN
};

/// A check that waits 12 s for a greeting.
const PATIENT: Row = Row {
    interval: 12,
    longest_outage: [16, 40, 40, 7],
    ..SPOKEN
};

/// Such a check, beside a plain one every 2 s.
const PATIENT_AND_BRISK: Row = Row {
    interval: 12,
    longest_outage: [8, 40, 11, 7],
    ..BRISK
};

pub fn named(name: &str) -> &'static Row {
    ROWS.iter().find(|row| row.name == name).unwrap()
}

pub static ROWS: &[Row] = &[
    Row {
        name: "Patroni, writer",
        file: File::Printed("docs/SERVICES.md", "/primary"),
        port: 5432,
        start: servers::patroni,
        arbiter: Some(servers::etcd),
        ask: clients::sql_write,
        rival: Rival::Haproxy(&["option httpchk GET /primary", PATRONI_CHECK]),
        longest_outage: [12, 30, 30, 12],
        clients: Clients::FollowThePrimary,
        ..BRISK
    },
    Row {
        name: "redis.toml, writer",
        file: File::Whole("packaging/examples/redis.toml"),
        port: 6379,
        start: servers::redis,
        arbiter: Some(servers::sentinel),
        ask: clients::redis_write,
        rival: Rival::Haproxy(&[
            "option tcp-check\ntcp-check send INFO\\ replication\\r\\n\ntcp-check expect string role:master",
            WAITS_7_S,
            "default-server on-marked-down shutdown-sessions",
        ]),
        interval: 1,
        longest_outage: [14, 14, 14, 8],
        clients: Clients::FollowThePrimary,
        hardest: Some(Failure::Ends),
        ..SPOKEN
    },
    Row {
        name: "redis.toml, readers",
        file: File::Whole("packaging/examples/redis.toml"),
        port: 6380,
        server_port: Some(6379),
        start: servers::redis,
        ask: clients::redis_read,
        rival: Rival::Haproxy(&["option redis-check", WAITS_7_S]),
        interval: 1,
        longest_outage: [1, 10, 10, 1],
        clients: Clients::GoAnywhere,
        ..SPOKEN
    },
    Row {
        name: "mosquitto.toml",
        file: File::Whole("packaging/examples/mosquitto.toml"),
        port: 1883,
        start: servers::mosquitto,
        ask: clients::mqtt,
        rival: Rival::Haproxy(&[
            STICKY,
            EVERY_5_S,
            "option tcp-check\ntcp-check send-binary 100c00044d5154540402000a0000\ntcp-check expect binary 2002",
        ]),
        interval: 3,
        longest_outage: [13, 18, 18, 7],
        hardest: Some(Failure::Restarts),
        ..SPOKEN
    },
    Row {
        name: "tls-by-name.toml",
        file: File::Whole("packaging/examples/tls-by-name.toml"),
        port: 443,
        start: servers::https,
        ask: clients::https,
        rival: Rival::Haproxy(&[
            "tcp-request inspect-delay 5s\ntcp-request content accept if { req.ssl_hello_type 1 }",
            "acl lab req.ssl_sni -i lab.example.net\nuse-server 10.0.0.11 if lab\nuse-server 10.0.0.12 unless lab",
            "default-server weight 0 check-ssl verify none",
        ]),
        longest_outage: [5; 4],
        clients: Clients::Wait,
        hardest: Some(Failure::Ends),
        ..BRISK
    },
    Row {
        name: "freeradius.toml",
        file: File::Whole("packaging/examples/freeradius.toml"),
        port: 1812,
        start: servers::freeradius,
        ask: clients::radius,
        rival: Rival::Nginx("hash $remote_addr consistent;"),
        interval: 6, // all three runs: nginx has no checks, and moves a client at its first lost datagram
        longest_outage: [4, 11, 11, 4],
        hardest: Some(Failure::Hangs),
        ..BRISK
    },
    Row {
        name: "dns.toml",
        file: File::Whole("packaging/examples/dns.toml"),
        port: 53,
        start: servers::dnsmasq,
        ask: clients::dns,
        rival: Rival::Nginx(""),
        interval: 1,
        longest_outage: [3, 5, 5, 3],
        clients: Clients::GoAnywhere,
        hardest: Some(Failure::Hangs),
        ..SPOKEN
    },
    Row {
        name: "ftp.toml",
        file: File::Whole("packaging/examples/ftp.toml"),
        port: 21,
        start: servers::vsftpd,
        ask: clients::greeting,
        rival: Rival::Haproxy(&[STICKY, WAITS_12_S, FTP_CHECK]),
        hardest: Some(Failure::Ends), // a hang takes too long for `.ci/run`
        ..PATIENT_AND_BRISK
    },
    Row {
        name: "licences.toml",
        file: File::Whole("packaging/examples/licences.toml"),
        port: 27000,
        start: servers::licences,
        ask: clients::licence,
        rival: Rival::Haproxy(&[
            STICKY,
            "bind :27001\noption tcp-check\ntcp-check connect port 27001\ntcp-check expect string 10.",
            WAITS_12_S,
        ]),
        hardest: Some(Failure::Ends),
        ..PATIENT_AND_BRISK
    },
    Row {
        name: "PAIR.md",
        file: File::Printed("docs/PAIR.md", "freebind"),
        servers: &["10.77.0.100", "10.77.0.101", "10.77.0.102"],
        ..PLAIN
    },
    Row {
        name: "Patroni, readers",
        file: File::Printed("docs/SERVICES.md", "/primary"),
        port: 5433,
        server_port: Some(5432),
        start: servers::patroni,
        arbiter: Some(servers::etcd),
        ask: clients::sql_read,
        rival: Rival::Haproxy(&["option httpchk GET /read-only", PATRONI_CHECK]),
        clients: Clients::GoAnywhere,
        ..BRISK
    },
    Row {
        name: "UDP.md",
        file: File::Printed("docs/UDP.md", "5060"),
        port: 5060,
        ..PLAIN
    },
    Row {
        name: "kubernetes.yaml",
        file: File::ConfigMap,
        ..PLAIN
    },
    Row {
        name: "Compose",
        file: File::Whole("packaging/container/config/tcpffee.toml"),
        port: 8080,
        server_port: Some(80),
        rival: Rival::Haproxy(&[STICKY, "option httpchk GET /"]),
        ..BRISK
    },
    PLAIN,
    Row {
        name: "man tcpffee.toml, web servers",
        file: File::Printed("man/tcpffee.toml.5", "/health"),
        port: 80,
        servers: &["192.0.2.20", "192.0.2.21"],
        rival: Rival::Haproxy(&[STICKY, "option httpchk GET /health"]),
        ..BRISK
    },
    Row {
        name: "check of Redis",
        file: File::Check("# Redis", "ports = 6379"),
        port: 6379,
        start: servers::redis,
        ask: clients::redis_read,
        rival: Rival::Haproxy(&[STICKY, EVERY_5_S, "option redis-check"]),
        ..SPOKEN
    },
    Row {
        name: "check of PostgreSQL",
        file: File::Check("# PostgreSQL", "ports = 5432"),
        port: 5432,
        start: servers::postgres,
        ask: clients::sql_read,
        rival: Rival::Haproxy(&[STICKY, EVERY_5_S, "option pgsql-check user postgres"]),
        ..SPOKEN
    },
    Row {
        name: "check of MariaDB",
        file: File::Check("# MySQL", "ports = 3306"),
        port: 3306,
        start: servers::mariadb,
        ask: clients::greeting,
        rival: Rival::Haproxy(&[STICKY, EVERY_12_S, WAITS_12_S, "option mysql-check"]),
        ..PATIENT
    },
    Row {
        name: "check of FTP",
        file: File::Check("# SMTP and FTP", "ports = 21"),
        port: 21,
        start: servers::vsftpd,
        ask: clients::greeting,
        rival: Rival::Haproxy(&[STICKY, EVERY_12_S, WAITS_12_S, FTP_CHECK]),
        ..PATIENT
    },
    Row {
        name: "check of DNS",
        file: File::Check("# DNS", "udp_ports = 53"),
        port: 53,
        start: servers::dnsmasq,
        ask: clients::dns,
        rival: Rival::Nginx("hash $remote_addr consistent;"),
        interval: 1,
        longest_outage: [5, 6, 6, 5],
        ..BRISK
    },
    Row {
        name: "check of LDAP",
        file: File::Check("# LDAP", "ports = 389"),
        port: 389,
        start: servers::slapd,
        ask: clients::ldap,
        rival: Rival::Haproxy(&[STICKY, EVERY_5_S, "option ldap-check"]),
        ..SPOKEN
    },
];
