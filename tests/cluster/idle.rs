//! A cluster with an empty table sleeps, and writes nothing.

use std::time::Duration;

use crate::support::cluster::{ClusterConfig, TestCluster};
use crate::support::{eventually, process};

/// Whether the log stays as it is for 2 s, and the table's thread has few ticks.
fn rests(cluster: &TestCluster) -> bool {
    let node = cluster.node(1);
    let look = || {
        (
            node.raft_status().unwrap().applied,
            process::wake_ups(node.process().pid(), "sticks"),
        )
    };
    let before = look();
    std::thread::sleep(Duration::from_secs(2));
    let after = look();
    after.0 == before.0 && (1..30).contains(&(after.1 - before.1))
}

#[test]
#[ignore = "takes long, needs root"]
fn time_is_written_only_while_a_stick_can_expire_or_a_node_is_away() {
    let mut cluster =
        TestCluster::started_with(ClusterConfig::new(&[1, 2, 3], 2).set("expiration", 3), 3);
    eventually("it rests", || rests(&cluster));
    cluster.group_of(1, 1);
    eventually("the stick expires", || cluster.node(1).entries() == 0);
    eventually("it rests again", || rests(&cluster));

    cluster.kill(&[3]);
    let applied = || cluster.node(1).raft_status().unwrap().applied;
    let before = applied();
    eventually("time passes", || applied() > before + 7);
}
