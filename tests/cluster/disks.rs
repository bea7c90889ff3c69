//! Disks that are wiped or full.

use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};
use crate::support::wait::holds_within;

const ALL: [usize; 3] = [1, 2, 3];

#[test]
#[ignore = "takes long, needs root"]
fn a_wiped_node_comes_back_and_sends_no_key_to_another_group() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.kill(&[leader]);
        cluster.node_mut(leader).wipe();
        cluster.start(&[leader]);
        // The next node may be wiped only when this one votes again.
        cluster.wait_all_voters();
        cluster.wait_served();
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_full_disk_on_one_node_sends_no_key_to_another_group() {
    let mut cluster = TestCluster::new(3, 4, ClusterConfig::new(&ALL, 4));
    let small = 2;
    cluster.node(small).use_small_disk(256 * 1024 * 1024);
    cluster.start(&ALL);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    cluster.timeline.fault_begins(small);
    cluster.node(small).fill_disk();
    cluster.wait_rounds(1);
    cluster.node(small).free_disk();
    // The node recovers by itself, or has ended with an error and is started again.
    if !holds_within(Duration::from_secs(10), || {
        cluster.node_mut(small).reap() || cluster.node(small).is_healthy()
    }) {
        cluster.node_mut(small).kill9();
    }
    if !cluster.node(small).runs() {
        cluster.start(&[small]);
    }
    cluster.wait_healthy(&[small]);
    cluster.timeline.fault_ends(small);
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}
