//! What servers see of health checks, and how checks judge working servers.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::support;
use support::backend::Conn;
use support::health::{changes, status_log, wait_change};
use support::host::Host;
use support::{AddressBlock, Backend, PATIENCE, Proxy, Settings, client, eventually, netns};

const PORT: u16 = 5280;

/// The first target of the first check.
fn checked(proxy: &Proxy) -> Value {
    let checks = support::http::json(proxy.statistics(), "/api/v1/healthchecks");
    checks[0]["targets"][0].clone()
}

fn wait_passed(proxy: &Proxy, checks: u64) {
    eventually("checks pass", || {
        checked(proxy)["passed"].as_u64() >= Some(checks)
    });
}

/// Like MySQL: it greets, and refuses everybody after ten clients in a row have left without a login.
fn strict_server(address: IpAddr) -> Backend {
    let errors = AtomicU32::new(0);
    Backend::start("strict", address, &[PORT], move |conn: Conn| {
        let mut stream = &*conn.stream;
        let greeting = match errors.load(Ordering::SeqCst) {
            0..10 => "welcome\n",
            _ => "blocked\n",
        };
        let _ = stream.write_all(greeting.as_bytes());
        let mut login = [0; 5];
        match stream.read_exact(&mut login) {
            Ok(()) => errors.store(0, Ordering::SeqCst),
            Err(_) => {
                errors.fetch_add(1, Ordering::SeqCst);
            }
        }
    })
}

/// Has a server checked 50 times. It must still accept a login through the proxy.
fn expect_not_blocked(settings: Settings, server: &Backend, listener: SocketAddr) {
    let proxy = Proxy::start(&settings.check(0, "interval = 0.05\nfall = 3"));
    wait_passed(&proxy, 50);
    // The server sees a check only if this machine delays it by 200 ms.
    let seen = server.accepted();
    assert!(seen < 10, "the server has seen {seen} checks");
    let client = client::connect(listener.ip(), listener).unwrap();
    assert_eq!(client::read_line(&client).unwrap(), "welcome");
    (&client).write_all(b"login").unwrap();
    assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
}

#[test]
fn a_server_that_counts_aborted_handshakes_does_not_block_the_proxy() {
    for source in [None, Some(1)] {
        let block = AddressBlock::claim();
        let server = strict_server(block.backend(0).into());
        let mut settings = Settings::new(&block)
            .ports(&[PORT])
            .group(0, block.backend(0));
        if let Some(source) = source {
            settings = settings.set("bind_source", block.address(9, source).to_string());
        }
        expect_not_blocked(settings, &server, block.listener(PORT));
    }
}

#[test]
#[ignore = "takes long"]
fn a_server_on_another_host_does_not_see_checks() {
    let hosts = Host::new().and_then(|near| Ok((near, Host::new()?)));
    let (near, far) = match hosts {
        Ok(hosts) => hosts,
        Err(reason) => support::cannot_run(format_args!("no hosts: {reason}")),
    };
    let namespace = far.namespace();
    near.ip(format!(
        "link add cable type veth peer name eth0 netns {namespace}"
    ));
    for (host, name, at) in [(&near, "cable", 1), (&far, "eth0", 2)] {
        host.ip(format!("link set {name} up"));
        host.ip(format!("address add 192.0.2.{at}/24 dev {name}"));
        host.ip(format!("address add 2001:db8::{at}/64 dev {name} nodad"));
    }
    near.ip("address add 192.0.2.7/24 dev cable");
    near.ip("address add 2001:db8::7/64 dev cable nodad");
    for (address, source) in [
        ("192.0.2.2", None),
        ("192.0.2.2", Some("192.0.2.7")),
        ("2001:db8::2", None),
        ("2001:db8::2", Some("2001:db8::7")),
    ] {
        let server = far.run(move || strict_server(address.parse().unwrap()));
        near.run(move || {
            let block = AddressBlock::claim();
            let mut settings = Settings::new(&block)
                .ports(&[PORT])
                .group_set(0, "portmap", address);
            if let Some(source) = source {
                settings = settings.set("bind_source", source);
            }
            expect_not_blocked(settings, &server, block.listener(PORT));
        });
    }
}

/// The passive ports of an FTP server are open during transfers only.
#[test]
#[ignore = "needs root"]
fn only_the_single_port_takes_a_group_out_not_closed_ports_of_a_range() {
    netns::in_new_namespace(|| {
        let block = AddressBlock::claim();
        let control = Backend::silent("control", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .set(
                "ports",
                vec![
                    toml::Value::from(i64::from(PORT)),
                    toml::Value::from("30000-30099"),
                ],
            )
            .group(0, block.backend(0))
            .check(0, "interval = 0.2\nfall = 2\nrise = 1");
        let proxy = Proxy::start(&settings);
        wait_passed(&proxy, 10);
        assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
        drop(control);
        let line = wait_change(&proxy, 0, 0, "Up -> Draining");
        assert!(line.contains(":5280 has failed"), "{line}");
    });
}

#[test]
fn a_server_that_switches_protocols_passes_if_that_is_expected() {
    let block = AddressBlock::claim();
    let _server = Backend::start("websocket", block.backend(0), &[PORT], |conn| {
        let mut stream = &*conn.stream;
        let _ = stream.read(&mut [0; 4096]);
        let _ = stream.write_all(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n");
        // It keeps the connection open, as it would for messages.
        let _ = stream.read(&mut [0]);
    });
    let keys = "interval = 0.5\nfall = 3\nhttp_status = 101\n\
                http_headers = { Connection = \"Upgrade\", Upgrade = \"websocket\" }";
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group(0, block.backend(0))
        .check(0, keys);
    let proxy = Proxy::start(&settings);
    wait_passed(&proxy, 5);
    assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
}

/// A server that passes each request on to the test, which sends the answer. With an empty one the
/// server closes the connection.
fn asking() -> (
    AddressBlock,
    Settings,
    Backend,
    Receiver<Sender<&'static str>>,
) {
    let block = AddressBlock::claim();
    let (requests, asked) = channel();
    let server = Backend::start("asking", block.backend(0), &[PORT], move |conn| {
        let mut stream = &*conn.stream;
        let _ = stream.read(&mut [0; 4096]);
        let (reply, answer) = channel::<&str>();
        let _ = requests.send(reply);
        if let Ok(answer) = answer.recv_timeout(PATIENCE) {
            let _ = stream.write_all(answer.as_bytes());
        }
    });
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group(0, block.backend(0))
        .check(
            0,
            "interval = 2\ntimeout = 2\nfall = 1\nrise = 1\nhttp_target = \"/\"",
        );
    (block, settings, server, asked)
}

/// A pause of this machine is no silence of the servers.
#[test]
#[ignore = "takes long"]
fn an_answer_that_arrived_during_a_pause_counts() {
    let (_block, settings, _server, asked) = asking();
    let proxy = Proxy::start(&settings);
    for round in 1..=2 {
        let reply = asked.recv_timeout(PATIENCE).unwrap();
        proxy.pause();
        reply
            .send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        thread::sleep(Duration::from_secs(3));
        proxy.signal(Signal::CONT);
        wait_passed(&proxy, round);
    }
    assert_eq!(checked(&proxy)["failed"], 0);
    assert!(
        status_log(&proxy, 0).is_empty(),
        "{:?}",
        status_log(&proxy, 0)
    );
}

#[test]
fn a_server_that_gave_up_during_a_pause_is_checked_again() {
    let (_block, settings, _server, asked) = asking();
    let proxy = Proxy::start(&settings);
    let reply = asked.recv_timeout(PATIENCE).unwrap();
    proxy.pause();
    reply.send("").unwrap();
    thread::sleep(Duration::from_secs(3));
    proxy.signal(Signal::CONT);
    let reply = asked.recv_timeout(PATIENCE).unwrap();
    let check = checked(&proxy);
    let why = check["last_error"].as_str().unwrap();
    assert!(why.starts_with("this process did not run for "), "{check}");
    reply
        .send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    wait_passed(&proxy, 1);
    assert_eq!(checked(&proxy)["failed"], 0);
    assert!(
        status_log(&proxy, 0).is_empty(),
        "{:?}",
        status_log(&proxy, 0)
    );
    let log = proxy.log.text();
    assert!(!log.contains(" s late: "), "{log}");
}

/// The timeout still ends.
#[test]
#[ignore = "takes long"]
fn a_server_that_stays_silent_fails_after_a_pause_too() {
    let (_block, settings, _server, asked) = asking();
    let proxy = Proxy::start(&settings);
    let held = asked.recv_timeout(PATIENCE).unwrap();
    proxy.pause();
    thread::sleep(Duration::from_secs(2));
    proxy.signal(Signal::CONT);
    let line = wait_change(&proxy, 0, 0, "Up -> Draining");
    assert!(line.ends_with("no answer within 2 s"), "{line}");
    drop(held);
}
