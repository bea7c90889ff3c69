//! `kill -9`, restarts and power cuts.

use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};
use crate::support::scaled;

const ALL: [usize; 3] = [1, 2, 3];

#[test]
#[ignore = "takes long, needs root"]
fn a_killed_leader_sends_no_key_to_another_group() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.kill(&[leader]);
        cluster.wait_rounds(1);
        cluster.start(&[leader]);
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn killed_followers_send_no_key_to_another_group() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    for _ in 0..3 {
        let follower = cluster.follower();
        cluster.kill(&[follower]);
        cluster.wait_served();
        cluster.start(&[follower]);
        cluster.wait_rounds(0);
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn killing_two_of_five_nodes_sends_no_key_to_another_group() {
    let all = [1, 2, 3, 4, 5];
    let mut cluster = TestCluster::started(5);
    cluster.start_clients(ClientLoad::background(&all));
    cluster.wait_rounds(0);
    let leader = cluster.leader();
    let follower = cluster.follower();
    cluster.kill(&[leader, follower]);
    cluster.wait_rounds(1);
    cluster.start(&[leader, follower]);
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn all_keys_survive_a_kill_of_all_nodes() {
    let mut cluster =
        TestCluster::started_with(ClusterConfig::new(&ALL, 4).set("expiration", 120), 3);
    let keys = scaled(200, 2_000);
    cluster.start_clients(ClientLoad::new(keys, &ALL));
    cluster.wait_rounds(0);
    // While clients connect: the last assignments must survive as well.
    cluster.kill(&ALL);
    cluster.stop_clients();
    cluster.start(&ALL);
    let answers = cluster.ask_all_keys(ClientLoad::new(keys, &ALL));
    let unserved: Vec<_> = answers
        .iter()
        .filter(|answer| !answer.is_served())
        .collect();
    assert!(unserved.is_empty(), "{unserved:?}");
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_rolling_restart_sends_no_key_to_another_group() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    for node in ALL {
        cluster.node_mut(node).stop();
        cluster.wait_served();
        cluster.start(&[node]);
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn without_a_majority_no_key_is_sent_to_another_group() {
    let mut cluster = TestCluster::started(3);
    let mut load = ClientLoad::background(&ALL);
    load.timeout = Duration::from_secs(2);
    cluster.start_clients(load);
    cluster.wait_rounds(0);
    let leader = cluster.leader();
    let follower = cluster.follower();
    cluster.kill(&[leader, follower]);
    cluster.sleep(Duration::from_secs(4));
    cluster.start(&[leader, follower]);
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}
