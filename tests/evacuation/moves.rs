//! Moves that succeed, with keepalived as in the guide.

use std::io::Write;
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::time::Duration;

use super::far::FarClient;
use super::load::{Load, send_and_end};
use super::{BOTH_ENDS, ECHO, Ends, SERVER_6, Scene, VIRTUAL};
use crate::operators::expect;
use crate::stream_ends::{LARGE, Leaving, PAUSE, SMALL, Transfer, shorten_timers};
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{api, network};
use crate::support::slow_disk::{HANGS, SlowDisk};
use crate::support::wait::eventually_some;
use crate::support::{eventually, netns, scaled};

/// Moves the address around the nodes under all kinds of load.
fn go_round(scene: &Scene, load: Load, moves: usize) {
    let count = scene.nodes.len();
    for step in 0..moves {
        let text = scene.evacuate(1 + step % count, 1 + (step + 1) % count);
        assert!(!text.contains("could not"), "{text}");
        print!("{text}");
        scene.wait_tidy();
        load.await_progress();
    }
    load.finish(scene);
}

#[test]
#[ignore = "takes long, needs root"]
fn connections_in_every_state_move_back_and_forth_in_a_pair() {
    let scene = Scene::new(2, "").start().with_keepalived(false);
    go_round(&scene, Load::mixed(&scene, scene.near()), scaled(4, 20));
}

#[test]
#[ignore = "takes long, needs root"]
fn connections_with_delay_and_loss_move_around_three_nodes() {
    let scene = Scene::new(3, "").start().with_keepalived(false);
    let far = FarClient::new(&scene);
    go_round(&scene, Load::mixed(&scene, far.place()), scaled(3, 20));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_lost_end_of_a_handshake_or_of_a_stream_is_repeated() {
    let scene = Scene::new(2, "").start().with_keepalived(false);
    let clients = &scene.cluster.network.clients;
    let lose_once = |hook: &str, packets: &str| {
        let rules = format!(
            "add table inet test; add chain inet test {hook} {{ type filter hook {hook} priority 0; }}; \
             add rule inet test {hook} {packets} limit rate 1/hour burst 1 packets drop"
        );
        let status = clients.run(move || Command::new("nft").arg(rules).status());
        assert!(status.unwrap().success());
    };
    lose_once("output", "tcp dport 5280 tcp flags == ack");
    let half_open = scene.connect_from(scene.near(), ECHO);
    scene.evacuate(1, 2);
    client::read_line(&half_open).unwrap();

    lose_once("input", "tcp sport 5280 tcp flags fin");
    half_open.shutdown(Shutdown::Write).unwrap();
    scene.evacuate(2, 1);
    assert_eq!(client::drain(&half_open).1, StreamEnd::Finished);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_waiting_stream_moves_before_and_after_its_sender_is_gone() {
    let mut scene = Scene::new(2, "");
    scene.change(|it| it.set("tcp_keepalive", 600));
    let hosts = &scene.cluster.network;
    for host in [&hosts.clients, &hosts.servers, scene.host(1), scene.host(2)] {
        host.run(shorten_timers);
    }
    // The receivers' buffers are small, so the transfers wait in the proxy.
    for host in [&hosts.clients, &hosts.servers] {
        host.run(|| netns::sysctl("net.ipv4.tcp_rmem", "4096 32768 32768"));
    }
    let scene = scene.start().with_keepalived(false);
    let hosts = &scene.cluster.network;
    let download = |size, leaving| {
        let Ends { client, server } = scene.open_from(scene.near(), BOTH_ENDS);
        let start = move || Transfer::start([server.into(), client.into()], size, leaving);
        hosts.servers.run(start)
    };
    let waiting = [
        Leaving::Closes,
        Leaving::ResetsAfterFin,
        Leaving::ClosesWithUnreadInput,
    ]
    .map(|leaving| [SMALL, LARGE].map(|size| download(size, leaving)));
    let Ends { client, server } = scene.open_from(scene.near(), BOTH_ENDS);
    let start = move || Transfer::after_receivers_fin([server.into(), client.into()], SMALL);
    let after_both_fins = hosts.servers.run(start);
    let uploads = [SMALL, LARGE].map(|size| {
        let Ends { client, server } = scene.open_from(scene.near(), BOTH_ENDS);
        let ends = [client.into(), server.into()];
        let start = move || Transfer::start(ends, size, Leaving::ResetsWithoutFin);
        hosts.clients.run(start)
    });
    let delivered = download(1_000, Leaving::Closes);
    // The first move's probes find that the servers have forgotten the closed connections.
    for (from, to) in [(1, 2), (2, 1)] {
        scene.cluster.sleep(PAUSE / 4);
        scene.evacuate(from, to);
    }
    scene.cluster.sleep(PAUSE);
    assert!(!delivered.is_reset());
    waiting.iter().flatten().for_each(Transfer::expect_whole);
    uploads.iter().for_each(Transfer::expect_whole);
    after_both_fins.expect_whole();
    delivered.expect_whole();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stop_tries_the_next_node_if_the_address_does_not_arrive() {
    let mut scene = Scene::new(3, "").start().with_keepalived(false);
    drop(scene.keepalived.remove(1));
    let load = Load::waiting(&scene, scene.near());
    let files = scene.cluster.node(1).process().state().clone();
    std::thread::sleep(Duration::from_secs(4)); // until no node has only just become ready
    let command = std::thread::spawn(move || crate::support::proxy::subcommand(&files, &["stop"]));
    eventually("the stop has ended", || {
        scene.is_on_standby(2); // somebody reads the file, so node 2 seems prepared
        command.is_finished()
    });
    let stopped = command.join().unwrap();
    expect(&stopped, 0, &["moved 12 connections to 10.77.0.3"]);
    expect(&stopped, 0, &["the move to 10.77.0.2 has failed"]);
    scene.cluster.node_mut(1).reap();
    load.finish(&scene);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stop_moves_the_connections_first_also_through_a_stateful_firewall() {
    let mut scene = Scene::new(2, "").start().with_keepalived(true);
    let rules = "add table inet test; add chain inet test input { type filter hook input priority 0; }; \
                 add rule inet test input ct state established accept; \
                 add rule inet test input ct state new th dport { 2340-2344, 7000-7001 } accept; \
                 add rule inet test input meta l4proto tcp drop";
    let status = scene
        .host(2)
        .run(move || Command::new("nft").arg(rules).status());
    assert!(status.unwrap().success());
    let load = Load::waiting(&scene, scene.near());
    let stopped = scene.cluster.node(1).subcommand(&["stop"]);
    expect(&stopped, 0, &["moved 12 connections to 10.77.0.2"]);
    scene.cluster.node_mut(1).reap();
    assert!(scene.holders() == [2] && scene.is_on_standby(1));
    scene.host(1).ip("link set eth0 down");
    load.finish(&scene);
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_keep_their_sticks_limits_and_timeouts_and_checks_keep_their_source() {
    // After a timeout, this check also connects to the server's other port. That would confuse `Scene::accept`, so
    // the other tests have no such check.
    let check = "[[services.six.healthchecks]]\nport = 7007\nhttp_target = '/'\ninterval = 0.2\nfall_action = 'Up'\n";
    let mut scene = Scene::new(2, check);
    scene.change(|it| {
        it.set("expiration", 3)
            .set("max_connections_per_client", 2)
            .set("idle_timeout", 60)
    });
    let mut scene = scene.start().with_keepalived(false);
    let clients = &scene.cluster.network.clients;
    let greet = |key| {
        clients.run(move || client::greet(network::client(key).into(), (VIRTUAL, ECHO).into()))
    };
    let open: Vec<_> = [0, 0, 1, 2, 3].map(|key| greet(key).unwrap()).into();
    scene.evacuate(1, 2);
    scene.cluster.sleep(Duration::from_secs(4)); // only their connections hold the sticks
    assert!(greet(0).is_err(), "it is at its limit");
    for key in (1..=3).rev() {
        assert_eq!(greet(key).unwrap().0, open[key as usize + 1].0);
    }
    let checks = scene
        .cluster
        .network
        .servers
        .run(|| TcpListener::bind((SERVER_6, 7007)))
        .unwrap();
    checks.set_nonblocking(true).unwrap();
    for _ in 0..6 {
        let (_, source) = eventually_some("a check arrives", || checks.accept().ok());
        let source = source.ip().to_string();
        assert!(["fd77::1", "fd77::2"].contains(&&*source), "{source}");
    }
    scene.cluster.node_mut(2).upgrade();
    scene.evacuate(2, 1);
    for (_, stream) in &open {
        client::exchange(stream, b"still here").unwrap();
    }
    expect(
        &scene.cluster.node(2).subcommand(&["evacuate"]),
        0,
        &["nothing has to move"],
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn connections_that_cannot_move_are_named_and_those_in_the_backlog_move() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("server");
    let local = UnixListener::bind(&path).unwrap();
    let service = format!(
        "[services.local]\nports = [7002]\nservers = [\"unix:{}\"]\n",
        path.display()
    );
    let mut scene = Scene::new(2, &service);
    scene.change(|it| it.set("max_connections", 3));
    let scene = scene.start().with_keepalived(false);
    let to_unix = scene.connect_from(scene.near(), 7002);
    let _accepted = local.accept().unwrap();
    let own = (network::address(1), ECHO).into();
    let (_, elsewhere) = scene
        .near()
        .0
        .run(move || client::greet(network::client(1).into(), own))
        .unwrap();
    let moving = scene.open_from(scene.near(), BOTH_ENDS);
    // Until a byte has passed, the proxy may still connect again, from another source.
    (&moving.server).write_all(b"hi\n").unwrap();
    assert_eq!(client::read_line(&moving.client).unwrap(), "hi");
    let mut in_backlog = scene.connect_from(scene.near(), ECHO);
    in_backlog.write_all(b"early\n").unwrap();
    let text = scene.evacuate(1, 2);
    for part in [
        "moved 2 connections",
        "could not move, and ended: 1 connection (the server is a Unix socket)",
        "still open here: 1 connection (at other addresses)",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(client::drain(&to_unix).1, StreamEnd::Reset);
    client::exchange(&elsewhere, b"still here").unwrap();
    let source = moving.server.peer_addr().unwrap().to_string();
    let by_source = ["connections", "--source", &source];
    let listed = scene.cluster.node(2).subcommand(&by_source).text;
    let client = moving.client.local_addr().unwrap().to_string();
    let all = || scene.cluster.node(2).subcommand(&["connections"]).text;
    assert!(listed.contains(&client), "{source} is not in\n{}", all());
    send_and_end(&moving.client, &moving.server);
    client::read_line(&in_backlog).unwrap();
    assert_eq!(client::read_line(&in_backlog).unwrap(), "early");
    drop((moving, in_backlog));
    eventually("the other node counts them as closed", || {
        let listed = scene.cluster.node(2).subcommand(&["connections"]);
        !listed.text.contains("10.78.")
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn connections_and_sticks_leave_a_node_whose_disk_hangs() {
    let mut scene = Scene::new(2, "");
    let disk = SlowDisk::of(scene.cluster.node_mut(1));
    let scene = scene.start().with_keepalived(false);
    let load = Load::mixed(&scene, scene.near());
    disk.sync_in(HANGS);
    let run = |node, words: &[&str]| scene.cluster.node(node).subcommand(words);
    for node in [1, 2] {
        eventually("the node serves alone", || {
            let page = api::get(scene.host(node), node, "/api/v1/raft");
            page.is_some_and(|(_, it)| it["node"]["quorum_lost"] == true)
        });
    }
    expect(
        &run(1, &["sticks", "move", "192.0.2.7", "10.77.0.101"]),
        0,
        &[],
    );

    go_round(&scene, load, 2);
    expect(&run(2, &["sticks"]), 0, &["192.0.2.7"]);
}
