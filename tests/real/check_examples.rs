//! The checks of docs/HEALTH_CHECKS.md against real servers: they pass, leave no complaint in the
//! server's log, and fail when the server does.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::fs;
use std::io::Read;
use std::net::SocketAddr;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::real::postgres::Postgres;
use crate::real::redis::{self, Redis};
use crate::real::vsftpd::Ftp;
use crate::support::real::{self, Server, User};
use crate::support::{AddressBlock, Proxy, Settings, cannot_run, client, eventually, guide};

const PORT: u16 = 5280;
const PASSES: u64 = 5;

/// Runs the example with this title against a server, which must not log anything meanwhile.
fn passes_unnoticed(block: &AddressBlock, title: &str, server: &Server, port: u16) -> Proxy {
    let example = guide::block("HEALTH_CHECKS.md", &format!("# {title}"));
    let (_, keys) = example.split_once("healthchecks]]").unwrap();
    let keys = keys.split_inclusive('\n');
    let keys = String::from_iter(
        keys.filter(|it| !it.starts_with("interval") && !it.starts_with("timeout")),
    );
    let settings = Settings::new(block)
        .ports(&[port])
        .set("udp_ports", vec![u32::from(port)])
        .set("bind_source", block.proxy().to_string())
        .group(0, block.backend(0))
        .check(0, &format!("{keys}interval = 0.5\ntimeout = 0.5"));
    let proxy = Proxy::start(&settings);
    // Checks fail, and may be logged, while the server starts or the machine is very busy.
    for _ in 0..20 {
        let first = real::wait_check(&proxy, |target| target["last_result"] == "passed");
        let before = server.output().len();
        let enough = first["passed"].as_u64().unwrap() + PASSES;
        let last = real::wait_check(&proxy, |target| target["passed"].as_u64() >= Some(enough));
        if last["failed"] == first["failed"] {
            assert_eq!(&server.output()[before..], "");
            return proxy;
        }
    }
    panic!("the check does not pass {PASSES} times in a row");
}

/// The addresses and files of a server that only these tests start.
struct Place {
    block: AddressBlock,
    directory: TempDir,
    address: SocketAddr,
}

impl Place {
    fn new() -> Place {
        let (block, directory) = (AddressBlock::claim(), real::directory());
        let address = SocketAddr::new(block.backend(0).into(), PORT);
        Place {
            block,
            directory,
            address,
        }
    }

    /// Fills in `$DIR`, `$IP` and `$PORT`.
    fn expand(&self, text: &str) -> String {
        text.replace("$DIR", self.directory.path().to_str().unwrap())
            .replace("$IP", &self.address.ip().to_string())
            .replace("$PORT", &PORT.to_string())
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), self.expand(text)).unwrap();
    }

    fn command(&self, package: &str, user: User<'_>, line: &str) -> Command {
        let mut words = line.split_whitespace().map(|word| self.expand(word));
        let mut command = real::command(&real::find(&words.next().unwrap(), package), user);
        command.args(words).current_dir(self.directory.path());
        command
    }

    /// Runs a statement as root of MySQL or MariaDB.
    fn sql(&self, statement: &str) {
        let line = "mariadb --no-defaults --socket=$DIR/socket --execute";
        let mut client = self.command("mariadb-client-core", User::Same, line);
        client.arg(statement);
        real::run(client);
    }

    fn start(&self, package: &str, user: User<'_>, line: &str) -> Server {
        Server::start(
            self.command(package, user, line),
            self.directory.path(),
            &[self.address],
        )
    }
}

#[test]
#[ignore = "needs redis-server"]
fn redis() {
    let block = AddressBlock::claim();
    let redis = Redis::start(&block, 0);
    let proxy = passes_unnoticed(&block, "Redis", &redis.server, redis.address.port());
    redis::command(block.client(0), redis.address, "CONFIG SET requirepass x");
    real::wait_check_error(&proxy, "NOAUTH");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgresql() {
    let block = AddressBlock::claim();
    let postgres = Postgres::start(&block, 0, "scram-sha-256");
    let proxy = passes_unnoticed(&block, "PostgreSQL", &postgres.server, PORT);
    let rules = postgres.directory.path().join("data/pg_hba.conf");
    fs::write(rules, "host all all 127.0.0.0/8 reject\n").unwrap();
    postgres.server.signal(Signal::HUP);
    real::wait_check_error(&proxy, "pg_hba.conf rejects connection");
}

#[test]
#[ignore = "needs MariaDB"]
fn mariadb() {
    let place = Place::new();
    let files = "--no-defaults --datadir=$DIR/data --innodb-log-file-size=4M --debug-no-sync";
    let install = format!("mariadb-install-db {files} --force --skip-test-db --skip-name-resolve");
    real::run(place.command("mariadb-server-core", User::Same, &install));
    let line = format!(
        "mariadbd {files} --user=root --socket=$DIR/socket --bind-address=$IP --port=$PORT \
         --skip-name-resolve --log-warnings=2"
    );
    let server = place.start("mariadb-server-core", User::Same, &line);
    eventually("it is ready", || {
        server.output().contains("ready for connections")
    });
    let user = format!("tcpffee@'{}'", place.block.proxy());
    place.sql(&format!("CREATE USER {user}"));
    let proxy = passes_unnoticed(&place.block, "MySQL and MariaDB", &server, PORT);
    // A client that leaves without a login, which counts towards a block, would have been noticed.
    drop(client::connect(place.block.proxy().into(), place.address));
    eventually("it is logged", || {
        server.output().contains("Aborted connection")
    });
    place.sql(&format!("ALTER USER {user} ACCOUNT LOCK"));
    real::wait_check_error(&proxy, "account is locked");
}

#[test]
#[ignore = "needs Oracle's MySQL in TESTS_MYSQL, and MariaDB's client"]
fn mysql() {
    let folders =
        std::env::var("TESTS_MYSQL").unwrap_or_else(|_| cannot_run("TESTS_MYSQL is not set"));
    folders.split(':').for_each(passes_on_mysql);
}

/// Runs the example against the `mysqld` in `folder`, also while that server is full.
fn passes_on_mysql(folder: &str) {
    let place = Place::new();
    let mysqld = format!(
        "{folder}/mysqld --no-defaults --datadir=$DIR/data --user=root --skip-log-bin --innodb-flush-method=nosync"
    );
    real::run(place.command(
        "mysql-server",
        User::Same,
        &format!("{mysqld} --initialize-insecure"),
    ));
    let line = format!(
        "{mysqld} --mysqlx=0 --socket=$DIR/socket --bind-address=$IP --port=$PORT --skip-name-resolve \
         --max-connections=10 --connect-timeout=600 --log-error-verbosity=3"
    );
    let server = place.start("mysql-server", User::Same, &line);
    eventually("it is ready", || {
        server.output().contains("ready for connections")
    });
    let user = format!("tcpffee@'{}'", place.block.proxy());
    place.sql(&format!("CREATE USER {user}"));
    let proxy = passes_unnoticed(&place.block, "MySQL and MariaDB", &server, PORT);

    // With 10 connections, MySQL refuses the login. With 11, it sends the error in place of its greeting.
    let mut held = Vec::new();
    for count in [10, 11] {
        eventually("the server is full", || {
            let mut stream = client::connect(place.block.proxy().into(), place.address).unwrap();
            let mut start = [0; 5];
            stream.read_exact(&mut start).unwrap();
            held.extend((start[4] != 0xff).then_some(stream));
            held.len() == count
        });
        let passed = real::wait_check(&proxy, |_| true)["passed"]
            .as_u64()
            .unwrap();
        real::wait_check(&proxy, |target| {
            target["passed"].as_u64() >= Some(passed + PASSES)
        });
    }
    drop(held);
    eventually("clients that leave without a login are logged", || {
        server
            .output()
            .matches("error reading communication packets")
            .count()
            >= 11
    });
    place.sql(&format!("ALTER USER {user} ACCOUNT LOCK"));
    real::wait_check_error(&proxy, "Access denied");
}

#[test]
#[ignore = "needs Exim"]
fn smtp() {
    let place = Place::new();
    place.write(
        "exim.conf",
        "primary_hostname = mail.test\nlocal_interfaces = $IP\ndaemon_smtp_ports = $PORT\n\
         spool_directory = $DIR\nlog_file_path = $DIR/%slog\npid_file_path = $DIR/pid\n\
         keep_environment =\ntls_advertise_hosts =\nnotifier_socket =\n\
         acl_smtp_connect = ${if exists{$DIR/closed}{deny}{accept}}\n\
         acl_smtp_notquit = accept logwrite = left without QUIT\n",
    );
    // Exim writes only to log files of its own.
    place.write("output", "");
    fs::hard_link(place.expand("$DIR/output"), place.expand("$DIR/mainlog")).unwrap();
    real::give_away(place.directory.path(), "Debian-exim");
    let user = User::Named("Debian-exim");
    let server = place.start("exim4-daemon-light", user, "exim4 -C $DIR/exim.conf -bdf");
    let proxy = passes_unnoticed(&place.block, "SMTP and FTP", &server, PORT);
    place.write("closed", "");
    real::wait_check_error(&proxy, "received \"55");
    eventually("it is logged", || server.output().contains("rejected"));
}

#[test]
#[ignore = "needs vsftpd and root"]
fn ftp() {
    let block = AddressBlock::claim();
    let ftp = Ftp::start(&block, 0);
    let proxy = passes_unnoticed(
        &block,
        "SMTP and FTP",
        &ftp.server,
        crate::real::vsftpd::CONTROL_PORT,
    );
    let log = fs::read_to_string(ftp.directory.path().join("log")).unwrap();
    assert!(
        !log.is_empty() && log.lines().all(|line| line.contains("CONNECT: ")),
        "{log}"
    );
    fs::remove_dir(ftp.directory.path().join("empty")).unwrap();
    real::wait_check_error(&proxy, "500 OOPS");
}

#[test]
#[ignore = "needs dnsmasq"]
fn dns() {
    let place = Place::new();
    place.write("hosts", "192.0.2.1 example.net\n");
    let line = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
                --listen-address=$IP --port=$PORT --addn-hosts=$DIR/hosts --log-facility=-";
    let server = place.start("dnsmasq-base", User::Same, line);
    let proxy = passes_unnoticed(&place.block, "DNS", &server, PORT);
    place.write("hosts", "");
    server.signal(Signal::HUP);
    real::wait_check_error(&proxy, r#"received "tf\x81\x85"#);
    drop(server);
    real::wait_check_error(&proxy, "connection refused");
}

#[test]
#[ignore = "needs slapd"]
fn ldap() {
    passes_on_slapd("");
}

#[test]
#[ignore = "needs slapd"]
fn ldap_that_forbids_anonymous_binds() {
    passes_on_slapd("disallow bind_anon\n");
}

#[test]
#[ignore = "needs slapd"]
fn ldap_that_requires_tls() {
    passes_on_slapd("security tls=1\n");
}

/// Runs the example against a `slapd` with this configuration. Then replaces that server with one
/// that answers but serves nobody, which must fail the check.
fn passes_on_slapd(configuration: &str) {
    let place = Place::new();
    let start = |text: &str| {
        place.write("slapd.conf", text);
        let line = "slapd -f $DIR/slapd.conf -h ldap://$IP:$PORT -d none";
        place.start("slapd", User::Same, line)
    };
    let server = start(configuration);
    let proxy = passes_unnoticed(&place.block, "LDAP", &server, PORT);
    drop(server);
    let _server = start("restrict all\n");
    real::wait_check_error(&proxy, "operation restricted");
}
