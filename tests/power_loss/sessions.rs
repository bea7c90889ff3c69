//! What happens to the sessions of a node that loses power, in each layout.

use std::time::{Duration, Instant};

use super::{MOVABLE, PAIR, Scene, VIRTUAL, add_firewall, change_addresses, expect_resets};
use crate::support::wait::holds_within;
use crate::support::{client, eventually};

#[test]
#[ignore = "takes long, needs root"]
fn a_single_node_mends_both_sides_after_its_boot_behind_firewalls() {
    let mut scene = Scene::new(&[]);
    scene.prepare = add_firewall;
    add_firewall(&scene.servers);
    scene.boot(1);
    let ended = scene.connect(0, 0, 1);
    let mut sessions = scene.open(80, 1);
    drop(ended);
    scene.proxy(1).upgrade();
    scene.wait_listed();
    assert_eq!(scene.counts(1), [0; 3]);
    scene.cut_power(1);
    client::reset(sessions.servers.remove(0));
    scene.boot(1);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
    scene.expect_continued(&sessions);
    scene.wait_counts(1, [80; 3]);
    assert!(
        scene.listeners.iter().all(|it| it.accept().is_err()),
        "a server sees a new connection"
    );
    for part in [
        "the previous process has lost at fd77::1: 40 with clients, 40 with servers",
        "continuing 40 of 40 UDP sessions",
    ] {
        scene.proxy(1).log.wait(part, |it| it.contains(part));
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_plain_pair_mends_the_clients_side_at_once_and_the_servers_side_after_the_boot() {
    let mut scene = Scene::new(&[PAIR]);
    scene.prepare = add_firewall;
    scene.boot_pair();
    let sessions = scene.open(10, VIRTUAL);
    scene.cut_power(1);
    // The first resets meet stale ARP caches.
    change_addresses(scene.host(2), "add", VIRTUAL);
    scene.wait_counts(2, [10, 0, 0]);
    scene.announce(2);
    expect_resets(&sessions.clients);
    client::expect_silence(&sessions.servers[0]);
    scene.boot(1);
    expect_resets(&sessions.servers);
    scene.wait_counts(1, [0, 10, 0]);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pair_with_movable_addresses_mends_both_sides_within_two_seconds() {
    let mut scene = Scene::new(&[PAIR, MOVABLE]);
    scene.prepare = add_firewall;
    scene.boot_pair();
    let sessions = scene.open(100, VIRTUAL);
    scene.cut_power(1);
    scene.give_virtual_ips(2);
    let arrived = Instant::now();
    // This client is faster than the recovery.
    sessions.udp[0].0.send(crate::support::udp::ONE_WAY);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
    assert!(arrived.elapsed() < Duration::from_secs(2));
    scene.expect_continued(&sessions);
    scene.wait_counts(2, [100; 3]);
}

#[test]
#[ignore = "takes long, needs root"]
fn resets_pass_the_firewall_of_a_server_and_none_is_forged_for_that_of_a_client() {
    let mut scene = Scene::new(&[PAIR, MOVABLE]);
    add_firewall(&scene.clients);
    add_firewall(&scene.servers);
    scene.boot_pair();
    let sessions = scene.open(20, VIRTUAL);
    change_addresses(scene.host(1), "delete", VIRTUAL);
    scene.give_virtual_ips(2);
    scene.wait_counts(2, [20; 3]);
    scene.cut_power(1);
    expect_resets(&sessions.servers);
    let is_any_reset = || {
        sessions
            .clients
            .iter()
            .any(|it| it.take_error().unwrap().is_some())
    };
    assert!(!holds_within(Duration::from_secs(2), is_any_reset));
}

#[test]
#[ignore = "takes long, needs root"]
fn udp_sessions_keep_their_keys_and_servers_and_get_no_second_header() {
    let mut scene = Scene::new(&["send_proxy = 'v2'\nsend_proxy_udp = 'first'"]);
    scene.file = scene
        .file
        .replace("four = {", "four = { key = { slice = [0, 4] },")
        .replace("six = {", "six = { sticky = false,");
    scene.boot(1);
    let sessions = super::Sessions {
        clients: Vec::new(),
        servers: Vec::new(),
        udp: (0..6).map(|it| scene.open_udp(it % 2, 1)).collect(),
    };
    for _ in 0..2 {
        scene.wait_listed();
        scene.cut_power(1);
        scene.boot(1);
        scene.expect_continued(&sessions);
        eventually("the one stick is the old one", || {
            scene.metric(1, "tcpffee_stick_entries") == 1
        });
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn after_both_nodes_have_lost_power_the_former_standby_mends_both_sides() {
    let mut scene = Scene::new(&[PAIR, MOVABLE]);
    scene.boot_pair();
    let sessions = scene.open(10, VIRTUAL);
    scene.cut_power(1);
    scene.cut_power(2);
    scene.boot(2);
    scene.give_virtual_ips(2);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
    scene.expect_continued(&sessions);
}

#[test]
#[ignore = "takes long, needs root"]
fn an_upgrade_during_the_wait_does_not_cancel_the_resets() {
    expect_resets_despite(|scene| {
        scene.proxy(2).upgrade();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_restart_during_the_wait_does_not_cancel_the_resets() {
    expect_resets_despite(|scene| {
        let (mut proxy, host) = scene.nodes[1].take().unwrap();
        change_addresses(&host, "delete", VIRTUAL); // as keepalived does during a stop
        proxy.stop();
        scene.start(2, host);
        scene.give_virtual_ips(2);
    });
}

/// Lets `event` happen while node 2 waits to reset the connections of node 1.
fn expect_resets_despite(event: fn(&mut Scene)) {
    let mut scene = Scene::new(&[&PAIR.replace("lost_after = 0", "lost_after = 5"), MOVABLE]);
    scene.boot_pair();
    let sessions = scene.open(4, VIRTUAL);
    scene.cut_power(1);
    scene.give_virtual_ips(2);
    eventually("the node serves alone", || {
        scene
            .proxy(2)
            .subcommand(&["status"])
            .text
            .contains("rendezvous hash")
    });
    event(&mut scene);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
}
