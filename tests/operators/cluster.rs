//! The commands on three nodes and on a pair.

use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use super::{assert_reset, expect, words};
use crate::services::cluster::{ask, config, connect};
use crate::support::cluster::{TestCluster, network};
use crate::support::proxy::{self, CommandOutput};
use crate::support::{client, eventually};

const ALL: [usize; 3] = [1, 2, 3];
const GROUPS: &str =
    "ports = 5280\ngroups = { 0.portmap = '$0', 1.portmap = '$1', 2.portmap = '$2' }";

fn run(cluster: &TestCluster, node: usize, line: &str) -> CommandOutput {
    cluster.node(node).subcommand(&words(line))
}

fn open(cluster: &TestCluster, client: u32, node: usize, port: u16) -> (String, TcpStream) {
    connect(cluster, client, (node, port), Vec::new())
}

#[test]
#[ignore = "takes long, needs root"]
fn a_move_applies_to_all_nodes_and_outlasts_their_crash() {
    let mut cluster = TestCluster::started_with(config(&ALL, GROUPS), 3);
    let [known, new] = [0, 1].map(network::client);
    let [(server, second), (_, third)] = [2, 3].map(|node| open(&cluster, 0, node, 5280));
    assert_eq!(server, "0");
    let refused = run(&cluster, 1, &format!("sticks move {known} 1"));
    expect(
        &refused,
        1,
        &["2 open connections", "1 on 02:77:00:00:00:03 (10.77.0.3)"],
    );
    let listed = |node| {
        run(&cluster, node, "connections --json")
            .text
            .lines()
            .count()
    };
    assert_eq!(ALL.map(listed), [0, 1, 1]);
    expect(
        &run(&cluster, 3, &format!("connections close --ip {known}")),
        0,
        &["1 connection closed"],
    );
    assert_reset(&third);
    client::exchange(&second, b"untouched").unwrap();
    drop(second);
    eventually("it is closed", || listed(2) == 0);
    expect(
        &run(&cluster, 1, &format!("sticks move {known} 1")),
        0,
        &["from group 0 to group 1"],
    );
    expect(&run(&cluster, 2, &format!("sticks move {new} 2")), 0, &[]);
    assert_eq!(ALL.map(|node| ask(&cluster, 0, node, 5280)), ["1"; 3]);

    cluster.kill(&ALL);
    cluster.start(&ALL);
    assert_eq!(
        [0, 1].map(|client| ask(&cluster, client, 3, 5280)),
        ["1", "2"]
    );
    cluster.kill(&[3]);
    let moved = run(&cluster, 1, &format!("sticks move {known} 2 --close"));
    expect(&moved, 0, &["(10.77.0.3) has not answered"]);
    assert_eq!(ask(&cluster, 0, 2, 5280), "2");
}

#[test]
#[ignore = "takes long, needs root"]
fn everybody_switches_and_never_has_two_servers_even_with_a_slow_node() {
    let file = config(&ALL, &format!("key = 'everybody'\n{GROUPS}"));
    let mut cluster = TestCluster::started_with(file, 3);
    for round in 1..=6 {
        let old = ALL.map(|node| open(&cluster, 0, node, 5280).1);
        let slow = cluster.follower();
        let (node, group) = (slow % 3 + 1, (round % 3).to_string());
        let (state, line) = (
            cluster.node(node).process().state().clone(),
            format!("sticks move * {group} --close"),
        );
        cluster.node(slow).pause();
        let moving = thread::spawn(move || proxy::subcommand(&state, &words(&line)));
        thread::scope(|scope| {
            let paused = cluster.node(slow);
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(500));
                paused.resume();
            });
            let has_moved = || client_gets(&cluster, node).is_some_and(|it| it == group);
            eventually("the new server answers", has_moved);
            for stream in &old {
                assert!(client::exchange(stream, b"late").is_err(), "round {round}");
            }
        });
        expect(&moving.join().unwrap(), 0, &["connections closed"]);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_is_being_upgraded_closes_its_connections_in_time() {
    let file = config(&ALL, &format!("key = 'everybody'\n{GROUPS}"));
    let mut cluster = TestCluster::started_with(file.with(|it| it.set("no_quorum", "assign")), 3);
    for round in 1..=6 {
        let upgraded = cluster.follower();
        let (node, group) = (upgraded % 3 + 1, (round % 3).to_string());
        let (_, old) = open(&cluster, 0, upgraded, 5280);
        let state = |node| cluster.node(node).process().state().clone();
        let (upgrading, moving) = (state(upgraded), state(node));
        let line = format!("sticks move * {group} --close");
        thread::scope(|scope| {
            scope.spawn(|| expect(&proxy::subcommand(&upgrading, &["upgrade"]), 0, &[]));
            thread::sleep(Duration::from_millis(30 * round));
            scope.spawn(|| expect(&proxy::subcommand(&moving, &words(&line)), 0, &[]));
            let has_moved = || client_gets(&cluster, node).is_some_and(|it| it == group);
            eventually("the new server answers", has_moved);
            assert!(client::exchange(&old, b"late").is_err(), "round {round}");
        });
        assert!(
            cluster
                .node_mut(upgraded)
                .process_mut()
                .follow_upgrade()
                .success()
        );
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_serves_after_a_start_although_the_leader_s_name_does_not_resolve() {
    let file = config(&ALL, GROUPS).with(|it| it.set("no_quorum", "assign"));
    let mut cluster = TestCluster::started_with(file.clone(), 3);
    let (leader, node) = (cluster.leader(), cluster.follower());
    open(&cluster, 0, node, 5280);
    let (known, _) = open(&cluster, 1, node, 5280);
    cluster.node_mut(node).kill9();
    cluster
        .node_mut(node)
        .launch(&file.host(leader, "gone.invalid"));
    eventually("it serves", || client_gets(&cluster, node).is_some());
    assert_eq!(client_gets(&cluster, node), Some(known));
    let status = run(&cluster, node, "status").text;
    assert!(
        status.contains("(gone.invalid) does not resolve"),
        "{status}"
    );
}

/// `None` if the connection is closed before its server has answered.
fn client_gets(cluster: &TestCluster, node: usize) -> Option<String> {
    let to = (network::address(node), 5280).into();
    let ask = move || client::ask(network::client(1).into(), to).ok();
    cluster.network.clients.run(ask)
}

#[test]
#[ignore = "takes long, needs root"]
fn a_drain_waits_for_the_connections_of_other_nodes_even_without_sticks() {
    let services = format!(
        "{GROUPS}\nservices.any = {{ ports = 5281, sticky = false, groups.x.portmap = '$3' }}"
    );
    let mut cluster = TestCluster::started_with(config(&ALL, &services).set("expiration", 3), 3);
    for (port, group) in [(5280, "0"), (5281, "x")] {
        let (_, stream) = open(&cluster, 0, 3, port);
        let timed_out = run(&cluster, 1, &format!("drain {group} --wait --timeout 1"));
        expect(&timed_out, 1, &["1 connection (1 on 02:77:00:00:00:03"]);
        drop(stream);
        expect(
            &run(&cluster, 2, &format!("drain {group} --wait --timeout 30")),
            0,
            &["is empty"],
        );
    }
    let lost = cluster.follower();
    cluster.cut_off(&[lost]);
    let doubted = run(&cluster, lost % 3 + 1, "drain 0 --wait --timeout 1");
    expect(&doubted, 1, &["does not answer"]);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_survivor_of_a_pair_moves_clients_and_the_other_node_follows() {
    let mut cluster = TestCluster::started_with(config(&[1, 2], GROUPS), 2);
    let (_, stream) = open(&cluster, 0, 1, 5280);
    cluster.kill(&[2]);
    cluster
        .node(1)
        .process()
        .log
        .wait("it is alone", |it| it.contains("this node serves alone"));
    assert_eq!(ask(&cluster, 0, 1, 5280), "0");
    let line = format!("sticks move {} 2", network::client(0));
    expect(&run(&cluster, 1, &line), 1, &["open connection"]);
    expect(
        &run(&cluster, 1, &format!("{line} --close")),
        0,
        &["serves alone"],
    );
    assert_reset(&stream);
    assert_eq!(ask(&cluster, 0, 1, 5280), "2");
    cluster.start(&[2]);
    assert_eq!([2, 1].map(|node| ask(&cluster, 0, node, 5280)), ["2", "2"]);
}
