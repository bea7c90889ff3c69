//! Nodes that cannot reach each other, in one direction or in both, with `no_quorum = "refuse"`.

use std::time::{Duration, Instant};

use crate::support::cluster::{ClientLoad, ClusterConfig, Outcome, TestCluster};

const ALL: [usize; 3] = [1, 2, 3];

/// Longer than a lease and than `no_quorum_after`, so that nodes without a leader notice.
const LONG: Duration = Duration::from_millis(2_500);

fn started(nodes: &[usize]) -> TestCluster {
    let config = ClusterConfig::new(nodes, 4).set("no_quorum_after", 1);
    TestCluster::started_with(config, nodes.len())
}

fn load(nodes: &[usize]) -> ClientLoad {
    let mut load = ClientLoad::background(nodes);
    load.timeout = Duration::from_secs(4);
    load
}

#[test]
#[ignore = "takes long, needs root"]
fn a_leader_that_is_cut_off_sends_no_key_to_another_group() {
    let mut cluster = started(&ALL);
    cluster.start_clients(load(&ALL));
    cluster.wait_rounds(0);
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.cut_off(&[leader]);
        cluster.sleep(LONG);
        cluster.heal();
        cluster.wait_served();
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_is_cut_off_becomes_unhealthy_and_refuses_clients() {
    let mut cluster = started(&ALL);
    let group = cluster.group_of(1, 2);
    let follower = cluster.follower();
    cluster.cut_off(&[follower]);
    let node = cluster.node(follower);
    crate::support::eventually("the node is unhealthy", || !node.is_healthy());
    // It may be the health checks' log that lost its leader first. Known clients are served as long
    // as the stick table's lease lasts.
    let timeout = Duration::from_secs(10);
    let deadline = Instant::now() + timeout;
    while cluster.ask(1, &[follower], timeout)[0].outcome != Outcome::Reset {
        assert!(Instant::now() < deadline, "a known key is not refused");
    }
    for key in [1, 2] {
        let answer = cluster.ask(key, &[follower], timeout)[0];
        assert_eq!(answer.outcome, Outcome::Reset, "{answer}");
    }
    cluster.heal();
    assert_eq!(cluster.group_of(1, follower), group);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn one_way_cuts_send_no_key_to_another_group() {
    let mut cluster = started(&ALL);
    cluster.start_clients(load(&ALL));
    cluster.wait_rounds(0);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // First nothing from the leader arrives at the follower, then the other way round.
    for (from, to) in [(leader, follower), (follower, leader)] {
        cluster.cut(from, to);
        cluster.sleep(LONG);
        cluster.heal();
        cluster.wait_served();
    }
    // First nothing from the leader arrives, then nothing arrives at the leader.
    for receives_nothing in [false, true] {
        let leader = cluster.leader();
        for other in ALL.into_iter().filter(|node| *node != leader) {
            let (from, to) = if receives_nothing {
                (other, leader)
            } else {
                (leader, other)
            };
            cluster.cut(from, to);
        }
        cluster.sleep(LONG);
        cluster.heal();
        cluster.wait_served();
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn five_nodes_in_two_parts_send_no_key_to_another_group() {
    let all = [1, 2, 3, 4, 5];
    let mut cluster = started(&all);
    cluster.start_clients(load(&all));
    cluster.wait_rounds(0);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.cut_off(&[leader, follower]);
    cluster.sleep(LONG);
    cluster.wait_served();
    cluster.heal();
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}
