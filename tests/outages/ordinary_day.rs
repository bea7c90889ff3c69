//! An ordinary day behind each example: all servers work, and some clients behave oddly.
//!
//! No connection is cut, new visitors are spread evenly, and only a full server may be shown as Failing.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::busy_servers::redis_command;
use super::clients::{self, Client};
use super::one_node::{Node, PAUSE, harms_no_client};
use super::rows::Clients;
use super::servers::{self, command};
use crate::support::real::{self, Server, User};
use crate::support::{client, eventually};

/// The shares of the servers are judged after each round.
const ROUNDS: usize = 4;
const VISITORS_AFTER_EACH_EVENT: usize = 7;
/// The ports that a scanner tries besides the service's own. FTP's passive ports are closed on the servers.
const SCANNED_PORTS: [u16; 8] = [80, 443, 6379, 6380, 27001, 30000, 30001, 30002];

type Event = fn(&Node<'_>);

/// Fetches one answer as a visitor does, and then asks for the web page of a bare address, whatever the
/// protocol. Most of the servers hang up on that.
fn robot(node: &Node<'_>) {
    let robot = node.new_client();
    assert!((node.row.ask)(&robot).is_some());
    let impatient = Client {
        timeout: Duration::from_secs(1),
        ..robot
    };
    impatient.over_tcp(b"GET / HTTP/1.1\r\nHost: 192.0.2.1\r\n\r\n");
}

/// Sends empty lines to each open port, and leaves with a reset.
fn port_scan(node: &Node<'_>) {
    let mut scanner = Client {
        timeout: Duration::from_millis(100),
        ..node.new_client()
    };
    for port in SCANNED_PORTS.into_iter().chain([node.row.port]) {
        scanner.to.set_port(port);
        if let Some(mut stream) = scanner.connect() {
            let _ = stream
                .write_all(b"\r\n\r\n")
                .and_then(|()| stream.read(&mut [0]));
            client::reset(stream);
        }
    }
}

/// Three hosts, always the same, connect and close without a byte.
fn monitors(node: &Node<'_>) {
    for stream in (10_000..10_003).filter_map(|id| node.client(id).connect()) {
        let _ = stream.shutdown(Shutdown::Write);
        client::drain(&stream);
    }
}

/// Ctrl-C in psql. The request has a connection of its own, which PostgreSQL closes without a byte.
fn cancel(node: &Node<'_>) {
    let files = real::directory();
    let mut psql = command("psql -X -h 127.0.0.1 -U postgres -c", User::Same);
    psql.arg("select pg_sleep(100)");
    let psql = Server::start(psql, files.path(), &[]);
    eventually("the query runs", || {
        thread::sleep(PAUSE);
        let query = "select inet_server_addr() from pg_stat_activity where wait_event = 'PgSleep'";
        (0..2).any(|server| clients::sql(&node.direct_client(server), query).is_some())
    });
    psql.signal(Signal::INT);
    eventually("the query has ended", || {
        psql.output().contains("canceling statement")
    });
}

fn slow_command(node: &Node<'_>) {
    redis_command(&node.new_client(), "DEBUG SLEEP 5");
}

/// Plays the common events and these, with steady new visitors between them.
fn play(node: &Node<'_>, own_events: &[Event]) {
    let events = [own_events, &[robot, port_scan, monitors]].concat();
    node.calls_no_server_failing(None, || {
        for _ in 0..ROUNDS {
            let mut visitors = [0, 0];
            for event in &events {
                event(node);
                for _ in 0..VISITORS_AFTER_EACH_EVENT {
                    visitors[node.visit().expect("a visitor is refused")] += 1;
                    thread::sleep(PAUSE);
                }
            }
            let [first, second] = visitors;
            if node.row.clients == Clients::FollowThePrimary {
                assert_eq!(second, 0);
            } else {
                assert!(
                    first <= 2 * second && second <= 2 * first,
                    "uneven visitors: {visitors:?}"
                );
            }
        }
    });
}

#[test]
#[ignore = "takes long, needs root and nginx"]
fn web_servers() {
    harms_no_client("man tcpffee, quick start", servers::web, |node| {
        play(node, &[])
    });
}

#[test]
#[ignore = "takes long, needs root and PostgreSQL"]
fn postgresql() {
    harms_no_client("check of PostgreSQL", servers::postgres, |node| {
        play(node, &[cancel]);
        node.with_full_server(|| ());
    });
}

#[test]
#[ignore = "takes long, needs root and redis-server"]
fn redis_writers() {
    harms_no_client("redis.toml, writer", servers::small_redis, |node| {
        play(node, &[slow_command]);
        node.with_full_server(|| ());
    });
}

#[test]
#[ignore = "takes long, needs root and redis-server"]
fn redis_readers() {
    harms_no_client("redis.toml, readers", servers::small_redis, |node| {
        play(node, &[slow_command]);
        node.sends_new_clients_past_a_full_server();
    });
}

#[test]
#[ignore = "takes long, needs root and mosquitto"]
fn mosquitto() {
    harms_no_client("mosquitto.toml", servers::small_mosquitto, |node| {
        play(node, &[]);
    });
}

#[test]
#[ignore = "takes long, needs root and vsftpd"]
fn ftp() {
    harms_no_client("ftp.toml", servers::vsftpd, |node| {
        play(node, &[]);
        node.sends_new_clients_past_a_full_server();
    });
}

#[test]
#[ignore = "takes long, needs root and dnsmasq"]
fn dns() {
    harms_no_client("dns.toml", servers::dnsmasq, |node| play(node, &[]));
}

#[test]
#[ignore = "takes long, needs root, nginx and curl"]
fn tls_by_name() {
    harms_no_client("tls-by-name.toml", servers::https, |node| play(node, &[]));
}

#[test]
#[ignore = "takes long, needs root"]
fn licences() {
    harms_no_client("licences.toml", servers::licences, |node| play(node, &[]));
}
