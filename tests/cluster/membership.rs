//! Clusters that grow, shrink, or replace a machine.

use std::time::{Duration, Instant};

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};

/// Sets these peers on all nodes: running ones are reloaded one after the other, the others are
/// started.
fn change_peers(cluster: &mut TestCluster, nodes: &[usize]) {
    cluster.config = cluster.config.clone().peers(nodes);
    let running = cluster.running_nodes();
    for node in running.iter().filter(|node| nodes.contains(node)) {
        let config = cluster.config.clone();
        cluster.reload(&config, &[*node]);
    }
    let new_nodes: Vec<usize> = nodes
        .iter()
        .copied()
        .filter(|node| !running.contains(node))
        .collect();
    if !new_nodes.is_empty() {
        cluster.start(&new_nodes);
    }
    cluster.wait_voters(nodes);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_cluster_grows_from_one_node_to_five_and_shrinks_to_three() {
    let mut cluster = TestCluster::new(5, 4, ClusterConfig::new(&[1], 4));
    cluster.start(&[1]);
    cluster.ask_all_keys(ClientLoad::new(300, &[1]));
    cluster.start_clients(ClientLoad::new(300, &[1]));
    change_peers(&mut cluster, &[1, 2, 3]);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::new(300, &[1, 2, 3]));
    cluster.wait_rounds(0);
    change_peers(&mut cluster, &[1, 2, 3, 4, 5]);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::new(300, &[1, 2, 3, 4, 5]));
    cluster.wait_rounds(0);
    cluster.stop_clients();
    // The first nodes leave.
    cluster.start_clients(ClientLoad::new(300, &[3, 4, 5]));
    change_peers(&mut cluster, &[3, 4, 5]);
    cluster.node_mut(1).stop();
    cluster.node_mut(2).stop();
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_dead_node_is_replaced_by_another_machine() {
    let mut cluster = TestCluster::new(4, 4, ClusterConfig::new(&[1, 2, 3], 4));
    cluster.start(&[1, 2, 3]);
    cluster.ask_all_keys(ClientLoad::new(300, &[1, 2, 3]));
    cluster.start_clients(ClientLoad::new(300, &[1, 2]));
    cluster.kill(&[3]);
    cluster.wait_served();
    change_peers(&mut cluster, &[1, 2, 4]);
    cluster.wait_rounds(0);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::new(300, &[1, 2, 4]));
    cluster.wait_rounds(1);
    // The new node can replace any other.
    let leader = cluster.leader();
    cluster.kill(&[leader]);
    cluster.wait_rounds(1);
    cluster.start(&[leader]);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_peer_that_only_one_node_has_removed_stays_a_member() {
    let all = [1, 2, 3];
    let mut cluster = TestCluster::started(3);
    let leader = cluster.leader();
    let left_out = all.into_iter().find(|&node| node != leader);
    let left_out = left_out.expect("there are three");
    let kept: Vec<usize> = all.into_iter().filter(|&node| node != left_out).collect();
    let shorter = cluster.config.clone().peers(&kept);
    cluster.reload(&shorter, &[leader]);
    // Longer than a lease, and than `no_quorum_after`.
    let until = Instant::now() + Duration::from_secs(5);
    let mut key = 5_000;
    while Instant::now() < until {
        for node in all {
            cluster.group_of(key, node);
        }
        key += 1;
    }
    for node in all {
        assert!(cluster.node(node).is_healthy(), "node {node}");
    }
    cluster.wait_voters(&all);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_standalone_node_that_joins_a_cluster_brings_its_stick_table() {
    let all = [1, 2, 3];
    let mut cluster = TestCluster::new(3, 4, ClusterConfig::standalone(4).set("expiration", 120));
    cluster.start(&[1]);
    let groups: Vec<u32> = (0..300).map(|key| cluster.group_of(key, 1)).collect();
    cluster.node_mut(1).stop();
    cluster.config = cluster.config.clone().peers(&all);
    cluster.start(&all);
    for (key, group) in (0..300).zip(groups) {
        let node = all[key as usize % 3];
        assert_eq!(
            cluster.group_of(key, node),
            group,
            "key {key} at node {node}"
        );
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_finds_its_peer_entry_by_an_environment_variable() {
    const OWN: &str = "02:aa:00:00:00:03";
    let all = [1, 2, 3];
    let config = ClusterConfig::new(&all, 4).mac(3, OWN);
    let mut cluster = TestCluster::new(3, 4, config);
    cluster.node_mut(3).env("TCPFFEE_MAC_ADDRESS", OWN);
    cluster.start(&all);
    cluster.ask_all_keys(ClientLoad::new(200, &all));
    cluster.assert_one_group_per_key();
}
