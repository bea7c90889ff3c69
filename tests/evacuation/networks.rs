//! Firewalls, routes, and nodes that both have an address.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use super::load::{Load, send_and_end};
use super::{BOTH_ENDS, BOTH_ENDS_6, CLIENT_6, ECHO, Scene, VIRTUAL, VIRTUAL_6, server_of};
use crate::operators::expect;
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::network;
use crate::support::host::Host;
use crate::support::wait::eventually_some;
use crate::support::{eventually, real};

/// A firewall that answers each TCP packet with a reset, unless it knows the connection or a SYN begins one.
pub fn add_strict_firewall(host: &Host) {
    let rules =
        "add table inet test; add chain inet test input { type filter hook input priority 0; }
        add rule inet test input ct state established accept
        add rule inet test input tcp flags == syn tcp dport { 2340-2344, 5280, 7000-7006 } accept
        add rule inet test input meta l4proto tcp reject with tcp reset";
    let mut nft = Command::new("nft");
    nft.arg(rules);
    host.run(|| real::run(nft));
}

#[test]
#[ignore = "takes long, needs root"]
fn connections_move_there_and_back_through_a_firewall_that_resets_unknown_packets() {
    let scene = Scene::new(2, "");
    for node in [1, 2] {
        add_strict_firewall(scene.host(node));
        // It picks up no connection by itself.
        scene
            .host(node)
            .run(|| std::fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_loose", "0"))
            .unwrap();
    }
    let scene = scene.start().with_keepalived(false);
    let mut both = [
        (scene.near(), BOTH_ENDS),
        ((scene.near().0, CLIENT_6), BOTH_ENDS_6),
    ]
    .map(|(from, port)| scene.open_from(from, port));
    for (from, to) in [(1, 2), (2, 1)] {
        scene.evacuate(from, to);
        for ends in &mut both {
            for _ in 0..50 {
                ends.server.write_all(&[0; 10_000]).unwrap();
                ends.client.read_exact(&mut [0; 10_000]).unwrap();
            }
        }
    }
    both.iter()
        .for_each(|it| send_and_end(&it.client, &it.server));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_server_that_cannot_answer_the_virtual_ip_is_served_from_the_nodes_own_with_a_warning() {
    let mut scene = Scene::new(2, "");
    scene.change(|it| it.set("connect_timeout", 1));
    scene
        .cluster
        .network
        .servers
        .ip(format!("route add blackhole {VIRTUAL}"));
    let scene = scene.start().with_keepalived(false);
    let greet = || {
        scene
            .near()
            .0
            .run(|| client::greet(network::client(1).into(), (VIRTUAL, ECHO).into()))
    };
    let _open = eventually_some("a client is served", || greet().ok());
    scene.wait_for_warning(1, "no route from a movable address to 10.77.0.10");
    expect(
        &scene.dry_run(1),
        0,
        &["would end: 1 connection (no movable address has a route"],
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_with_some_of_the_addresses_moves_those_and_a_failure_spares_the_others() {
    let scene = Scene::new(2, "").start();
    let change = |node, verb| {
        scene
            .host(node)
            .ip(format!("address {verb} {VIRTUAL}/24 dev eth0"))
    };
    change(1, "add");
    scene
        .host(2)
        .ip(format!("address add {VIRTUAL_6}/64 dev eth0 nodad"));
    let moving = scene.open_from(scene.near(), BOTH_ENDS);
    let staying = scene.open_from((scene.near().0, CLIENT_6), BOTH_ENDS_6);

    let command = scene.begin_until_standby();
    eventually("the move is given up", || {
        assert!(!scene.is_on_standby(2));
        command.is_finished()
    });
    expect(&command.join().unwrap(), 1, &["this node goes on"]);
    scene.wait_tidy();

    let command = scene.begin_until_standby();
    assert!(!scene.ip_output(2, "xfrm policy").contains("fd77"));
    change(1, "delete");
    change(2, "add");
    scene.forget_neighbours();
    expect(&command.join().unwrap(), 0, &["moved 1 connection to"]);
    for ends in [moving, staying] {
        send_and_end(&ends.client, &ends.server);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_socket_that_the_receiver_cannot_make_costs_only_its_connection() {
    let scene = Scene::new(2, "").start().with_keepalived(false);
    let lost = scene.open_from(scene.near(), BOTH_ENDS);
    let load = Load::waiting(&scene, scene.near());
    // Another program there has the same ends.
    let taken = lost.server.peer_addr().unwrap();
    let _other = scene.host(2).run(move || {
        let socket =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.set_ip_transparent_v4(true).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket.bind(&taken.into()).unwrap();
        socket.connect(&server_of(BOTH_ENDS).into()).unwrap_err();
        socket
    });
    let text = scene.evacuate(1, 2);
    assert!(
        text.contains("and ended: 1 connection (the port is in use"),
        "{text}"
    );
    expect_resets([&lost.client, &lost.server]);
    load.finish(&scene);
}

fn expect_resets(streams: [&TcpStream; 2]) {
    assert_eq!(streams.map(|it| client::drain(it).1), [StreamEnd::Reset; 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn servers_learn_that_the_address_has_left_without_an_evacuation() {
    let scene = Scene::by_hand();
    let ends = scene.open_from(scene.near(), BOTH_ENDS);
    scene.take_address(1);
    scene.give_address(2);
    let log = &scene.cluster.node(1).process().log;
    log.wait("it has noticed", |line| {
        line.contains("without an evacuation")
    });
    expect_resets([&ends.server, &ends.client]);
}

/// Only an older kernel can fail this, see `.ci/long debian-kernel`.
#[test]
#[ignore = "takes long, needs root"]
fn an_upload_keeps_its_large_window() {
    let scene = Scene::new(2, "");
    // The buffer is at its limit, as after a long upload.
    for (node, sizes) in [(1, "4096 4000000 4000000"), (2, "4096 131072 4000000")] {
        scene
            .host(node)
            .run(move || std::fs::write("/proc/sys/net/ipv4/tcp_rmem", sizes))
            .unwrap();
    }
    let scene = scene.start().with_keepalived(false);
    let mut ends = scene.open_from(scene.near(), BOTH_ENDS);
    scene.evacuate(1, 2);
    for _ in 0..200 {
        ends.client.write_all(&[0; 50_000]).unwrap();
        ends.server.read_exact(&mut [0; 50_000]).unwrap();
    }
    let shown = scene
        .near()
        .0
        .run(|| Command::new("ss").args(["-tin", "dport", "7000"]).output());
    let shown = String::from_utf8(shown.unwrap().stdout).unwrap();
    let window = shown
        .split_whitespace()
        .find_map(|it| it.strip_prefix("snd_wnd:")?.parse::<u32>().ok());
    assert!(window > Some(300_000), "{shown}");
}
