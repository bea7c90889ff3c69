//! Clients that send nothing and targets that misbehave do not affect others.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use crate::support;
use support::backend::Unresponsive;
use support::client::{self, StreamEnd};
use support::{AddressBlock, Backend, Fleet, Proxy, Settings, eventually};

const PORT: u16 = 5280;

#[test]
fn a_silent_client_is_connected_at_once_if_its_key_is_its_address() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings);
    let from = fleet.block.client(0);
    let (name, stream) = client::greet(from, fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
    drop(stream);
    let session = proxy.log.wait_session("the silent client", |_| true);
    assert_eq!(session.key, from.to_string());
    assert_eq!((session.bytes_in, session.bytes_out), (0, 3));
}

#[test]
fn after_first_message_timeout_a_silent_clients_key_is_its_address() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("first_message_timeout", 1);
    let proxy = Proxy::builder(&settings).slice_key(0, 8).start();
    let from = fleet.block.client(0);
    let started = std::time::Instant::now();
    let (name, stream) = client::greet(from, fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
    assert!(started.elapsed() > Duration::from_millis(900), "too early");
    drop(stream);
    let session = proxy.log.wait_session("the silent client", |_| true);
    assert_eq!(session.key, from.to_string());
    assert!(proxy.log.text().contains("did not send its first message"));
}

#[test]
fn a_client_that_sends_too_little_is_known_by_its_address_and_loses_no_byte() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("first_message_timeout", 1);
    let proxy = Proxy::builder(&settings).slice_key(0, 8).start();
    let from = fleet.block.client(0);
    let stream = client::connect(from, fleet.listener(PORT)).unwrap();
    (&stream).write_all(b"abc").unwrap();
    assert_eq!(client::read_line(&stream).unwrap(), "g0");
    let mut echo = [0; 3];
    (&stream).read_exact(&mut echo).unwrap();
    assert_eq!(&echo, b"abc");
    drop(stream);
    let session = proxy.log.wait_session("the short client", |_| true);
    assert_eq!(session.key, from.to_string());
    assert!(proxy.log.text().contains("sent 3 bytes but no key"));
}

#[test]
fn a_client_that_closes_its_side_without_data_reaches_its_target() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings).slice_key(0, 8).start();
    let from = fleet.block.client(0);
    let stream = client::connect(from, fleet.listener(PORT)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client::read_line(&stream).unwrap(), "g0");
    assert_eq!(client::drain(&stream), (0, StreamEnd::Finished));
    let session = proxy.log.wait_session("the wordless client", |_| true);
    assert_eq!(session.end, "client_finished");
}

#[test]
fn an_incomplete_slice_is_the_key_if_the_stream_has_ended() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings).slice_key(1, 8).start();
    let from = fleet.block.client(0);
    let stream = client::connect(from, fleet.listener(PORT)).unwrap();
    (&stream).write_all(b"xabc").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client::read_line(&stream).unwrap(), "g0");
    assert_eq!(client::drain(&stream), (4, StreamEnd::Finished));
    let session = proxy.log.wait_session("the short client", |_| true);
    assert_eq!(session.key, format!("{from}/abc"));
}

#[test]
fn a_client_that_resets_before_its_slice_is_complete_reaches_a_target_only_with_data() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings).slice_key(0, 8).start();
    let connect = || client::connect(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    client::reset(connect());
    let session = proxy.log.wait_session("the client that left", |_| true);
    assert_eq!((session.end.as_str(), session.group), ("client_left", None));
    assert_eq!(fleet.backends[0].accepted(), 0);
    let stream = connect();
    (&stream).write_all(b"abc").unwrap();
    client::reset(stream);
    let session = proxy
        .log
        .wait_session("the client with data", |it| it.group.is_some());
    assert_eq!(
        (session.end.as_str(), session.bytes_in),
        ("client_reset", 3)
    );
}

#[test]
fn many_silent_clients_do_not_delay_others() {
    let fleet = Fleet::new(2);
    let settings = fleet.settings.clone().set("first_message_timeout", 60);
    let _proxy = Proxy::builder(&settings).slice_key(0, 4).start();
    let silent: Vec<_> = (0..300)
        .map(|n| client::connect(fleet.block.client(n), fleet.listener(PORT)).unwrap())
        .collect();
    let stream = client::connect(fleet.block.client(999), fleet.listener(PORT)).unwrap();
    (&stream).write_all(b"here").unwrap();
    assert!(client::read_line(&stream).unwrap().starts_with('g'));
    drop(silent);
}

#[test]
fn a_refused_connect_resets_the_client_and_leaves_no_entry() {
    let block = AddressBlock::claim();
    let settings = Settings::new(&block).group(0, block.backend(0));
    let proxy = Proxy::start(&settings.set("connect_timeout", 1));
    client::expect_reset(block.client(0), block.listener(PORT));
    let session = proxy.log.wait_session("the refused one", |_| true);
    assert_eq!(session.end, "connect_failed");
    // It is used as soon as it listens.
    let _backend = Backend::echo("g0", block.backend(0), &[PORT]);
    let name = client::ask(block.client(0), block.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
}

#[test]
fn a_new_client_gets_another_group_if_the_target_refuses() {
    let mut fleet = Fleet::new(3);
    let proxy = Proxy::start(&fleet.settings);
    fleet.backends[0].stop_listening();
    fleet.backends[1].stop_listening();
    for client in 0..20 {
        assert_eq!(fleet.served_by(client, PORT), "g2");
    }
    let sessions = proxy.log.wait_sessions(20, "all clients", |_| true);
    assert!(sessions.iter().all(|session| session.group == Some(2)));
}

#[test]
fn a_known_client_keeps_its_group_after_a_refused_connect() {
    let mut fleet = Fleet::new(2);
    let _proxy = Proxy::start(&fleet.settings.clone().set("connect_timeout", 0.2));
    assert_eq!(fleet.served_by(0, PORT), "g0");
    fleet.backends[0].stop_listening();
    for _ in 0..5 {
        client::expect_reset(fleet.block.client(0), fleet.listener(PORT));
    }
    let again = Backend::echo("back", fleet.block.backend(0), &[PORT]);
    assert_eq!(fleet.served_by(0, PORT), "back");
    drop(again);
}

#[test]
fn a_target_that_never_reads_harms_nobody_else() {
    let block = AddressBlock::claim();
    let _deaf = Backend::never_reading("deaf", block.backend(0), &[5280]);
    let _well = Backend::echo("well", block.backend(1), &[5281]);
    let settings = Settings::new(&block)
        .ports(&[5280, 5281])
        .set("workers", 1)
        .group_ports(0, &[(5280, format!("{}:5280", block.backend(0)))])
        .group_ports(1, &[(5281, format!("{}:5281", block.backend(1)))]);
    let _proxy = Proxy::start(&settings);
    let stuck: Vec<_> = (0..10)
        .map(|n| {
            let stream = client::connect(block.client(n), block.listener(5280)).unwrap();
            stream
                .set_write_timeout(Some(Duration::from_millis(100)))
                .unwrap();
            while (&stream).write_all(&[0; 65536]).is_ok() {}
            stream
        })
        .collect();
    for client in 100..150 {
        let (name, stream) = client::greet(block.client(client), block.listener(5281)).unwrap();
        assert_eq!(name, "well");
        client::exchange(&stream, &[3; 30_000]).unwrap();
    }
    drop(stuck);
}

#[test]
fn a_client_that_leaves_during_the_connect_is_noticed() {
    let block = AddressBlock::claim();
    let place = SocketAddr::new(block.backend(0).into(), PORT);
    let _unresponsive = Unresponsive::start(place);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .set("connect_timeout", 30)
        .group(0, block.backend(0));
    let proxy = Proxy::start(&settings);
    let stream = client::connect(block.client(0), block.listener(PORT)).unwrap();
    super::common::wait_connecting(&proxy);
    client::reset(stream);
    let session = proxy.log.wait_session("the client that left", |_| true);
    assert_eq!(session.end, "client_left");
}

#[test]
fn repeated_failures_are_logged_at_a_limited_rate() {
    let block = AddressBlock::claim();
    let settings = Settings::new(&block).group(0, block.backend(0));
    let proxy = Proxy::builder(&settings.set("connect_timeout", 0.1))
        .env("RUST_LOG", "info,tcpffee::session=off")
        .start();
    let before = proxy.log.mark();
    support::parallel(4, 400, |n| {
        client::expect_reset(block.client(n), block.listener(PORT));
    });
    eventually("the fault is in the log", || proxy.log.mark() > before);
    let lines = proxy.log.mark() - before;
    assert!(lines < 20, "{lines} lines for 400 refused connects");
}

#[test]
fn a_client_reaches_a_target_by_its_host_name() {
    let block = AddressBlock::claim();
    let port = block.port(0);
    // If the name has the address `::1` too, the proxy tries both.
    let _backend = Backend::echo("named", std::net::Ipv4Addr::LOCALHOST, &[port]);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group_ports(0, &[(PORT, format!("localhost:{port}"))]);
    let _proxy = Proxy::start(&settings);
    let name = client::ask(block.client(0), block.listener(PORT)).unwrap();
    assert_eq!(name, "named");
}

#[test]
fn an_unresolved_name_does_not_affect_other_targets() {
    let fleet = Fleet::new(2);
    let settings = fleet
        .settings
        .clone()
        .group_set(0, "portmap", "no-such-host.invalid");
    let proxy = Proxy::start(&settings);
    proxy.log.wait("a warning that names the host", |line| {
        line.contains("WARN") && line.contains("no-such-host.invalid")
    });
    for client in 0..10 {
        assert_eq!(fleet.served_by(client, PORT), "g1");
    }
}
