//! A full stick table makes room for new clients, and keeps returning ones.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use crate::support;
use support::{Fleet, Proxy, Settings, client, eventually, parallel};

const PORT: u16 = 5280;
const ROOM: u32 = 100;
/// Clients that return again and again.
const KNOWN: u32 = 40;

/// Four groups, and a table with room for [`ROOM`] clients.
fn scene() -> (Fleet, Settings) {
    let fleet = Fleet::on_ports(4, &[PORT]);
    let settings = fleet
        .settings
        .clone()
        .set("expiration", 3_600)
        .set("stick_table_max_entries", i64::from(ROOM));
    (fleet, settings)
}

/// The groups of the known clients, after two connections each.
fn regulars(fleet: &Fleet) -> Vec<String> {
    let visit = |client| fleet.served_by(client, PORT);
    parallel(4, KNOWN, visit);
    parallel(4, KNOWN, visit)
}

/// Three times as many new clients as there is room for. All are served.
fn scan(fleet: &Fleet, from: u32) {
    parallel(4, 3 * ROOM, |number| fleet.served_by(from + number, PORT));
}

fn assert_all_known(fleet: &Fleet, before: &[String]) {
    let after = parallel(4, KNOWN, |client| fleet.served_by(client, PORT));
    assert_eq!(before, after);
}

#[test]
fn a_scan_keeps_no_new_client_out_and_evicts_no_known_one() {
    let (fleet, settings) = scene();
    let _proxy = Proxy::start(&settings);
    let before = regulars(&fleet);
    scan(&fleet, 1_000);
    assert_all_known(&fleet, &before);
    fleet.served_by(2_000, PORT); // a new client
}

/// A connection with data in both directions, to its end. Returns the server.
fn talk(fleet: &Fleet, client: u32) -> String {
    client::talk(fleet.block.client(client), fleet.listener(PORT)).unwrap()
}

fn assert_all_have_sticks(proxy: &Proxy, fleet: &Fleet) {
    let listed = proxy.subcommand(&["sticks"]).text;
    for client in 0..KNOWN {
        let address = fleet.block.client(client).to_string();
        assert!(
            listed.split_whitespace().any(|it| it == address),
            "{address} in {listed}"
        );
    }
}

#[test]
fn a_scan_with_empty_connections_evicts_no_client_that_has_talked() {
    let (fleet, settings) = scene();
    let mut proxy = Proxy::start(&settings);
    parallel(4, KNOWN, |client| talk(&fleet, client));
    for round in 1..=2 {
        // The server greets the scanner, which sends nothing.
        let knock = |number| [0, 1].map(|_| fleet.served_by(round * 1_000 + number, PORT));
        parallel(4, 3 * ROOM, knock);
        assert_all_have_sticks(&proxy, &fleet);
        assert_eq!(proxy.stop(), 0);
        proxy = proxy.start_again(&settings);
    }
}

#[test]
fn a_scan_that_talks_twice_evicts_no_client_that_has_returned_after_a_pause() {
    let (fleet, settings) = scene();
    let mut proxy = Proxy::start(&settings);
    parallel(4, KNOWN, |client| talk(&fleet, client));
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    parallel(4, KNOWN, |client| talk(&fleet, client));
    proxy.upgrade();
    parallel(4, 3 * ROOM, |number| {
        [0, 1].map(|_| talk(&fleet, 1_000 + number))
    });
    assert_all_have_sticks(&proxy, &fleet);
}

#[test]
fn returning_clients_are_still_known_after_a_restart_or_crash() {
    let (fleet, settings) = scene();
    let mut proxy = Proxy::start(&settings);
    let before = regulars(&fleet);
    for (round, crashes) in [false, true].into_iter().enumerate() {
        // The journal has the latest connections after a moment.
        std::thread::sleep(std::time::Duration::from_millis(300));
        match crashes {
            true => proxy.kill9(),
            false => assert_eq!(proxy.stop(), 0),
        }
        proxy = proxy.start_again(&settings);
        scan(&fleet, 1_000 + 1_000 * u32::try_from(round).unwrap());
        assert_all_known(&fleet, &before);
    }
}

#[test]
fn a_client_with_a_connection_is_never_evicted() {
    let (fleet, settings) = scene();
    let settings = settings.set("stick_table_max_entries", 3);
    let proxy = Proxy::start(&settings);
    let greet = |client| client::greet(fleet.block.client(client), fleet.listener(PORT)).unwrap();
    let mut open: Vec<_> = (0..3).map(greet).collect();
    client::expect_reset(fleet.block.client(9), fleet.listener(PORT));
    let refused = proxy.log.wait_session("the one without room", |session| {
        session.end == "table_full"
    });
    assert_eq!(refused.group, None);
    let (_, first) = open.remove(0);
    drop(first);
    eventually("one has made room", || fleet.ask(9, PORT).is_ok());
    for (at, (name, stream)) in (1..).zip(&open) {
        client::exchange(stream, b"still here").unwrap();
        assert_eq!(fleet.served_by(at, PORT), *name);
    }
}

#[test]
fn stick_table_full_refuse_refuses_new_clients() {
    let (fleet, settings) = scene();
    let _proxy = Proxy::start(&settings.set("stick_table_full", "refuse"));
    let clients = parallel(4, ROOM, |client| fleet.served_by(client, PORT));
    client::expect_reset(fleet.block.client(5_000), fleet.listener(PORT));
    for (client, before) in (0..10).zip(clients) {
        assert_eq!(fleet.served_by(client, PORT), before);
    }
}
