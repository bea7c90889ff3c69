//! A firewall keeps the votes on health checks from a node, while its stick table works.

use super::power_loss::served;
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::wait::{eventually, eventually_some};

const PAIR: [usize; 2] = [1, 2];
const THREE: [usize; 3] = [1, 2, 3];
const DRAINS: &str = "rise = 1";
const DISABLES: &str = "rise = 1\nfall_action = 'Disabled'";

/// Group 0 gets all clients while it is Up. Clients use port 5280, and checks 5281.
fn started(nodes: &[usize], rules: &str) -> TestCluster {
    let check = &format!("port = 5281\ninterval = 1\nfall = 3\n{rules}");
    let config = ClusterConfig::new(nodes, 2)
        .set("connect_timeout", 1)
        .group_set(1, "backup", true)
        .with(|it| it.check(0, check).check(1, check));
    TestCluster::started_with(config, nodes.len())
}

fn block_votes(cluster: &TestCluster, node: usize) {
    cluster
        .network
        .drop_packets(node, "tcp dport { 2341, 2343 }");
}

fn power_off(cluster: &TestCluster, nodes: &[usize]) {
    for &node in nodes {
        cluster.network.cut_from_server(node, 0);
    }
    cluster.wait_status(nodes, 0, "Draining");
}

/// Waits until `node` has run its check of `group` for so many whole intervals, and all nodes have
/// applied what the stick table's log has by then. A wrong decision of the node would now show.
fn wait_check_intervals(cluster: &TestCluster, node: usize, group: usize, intervals: u64) {
    let get = |node, path| Some(api::get(cluster.network.node(node), node, path)?.1);
    let runs = || {
        let target = &get(node, "/api/v1/healthchecks")?[group]["targets"][0];
        Some(target["passed"].as_u64()? + target["failed"].as_u64()?)
    };
    let before = eventually_some("the number of checks", runs);
    eventually("further checks", || runs() > Some(before + intervals));
    let index = |node, name| get(node, "/api/v1/raft")?["stick_table"][name].as_u64();
    let last = eventually_some("the end of the log", || index(cluster.leader(), "last"));
    for node in cluster.running_nodes() {
        eventually("the log is applied", || {
            index(node, "applied") >= Some(last)
        });
    }
}

/// The node's own check goes on passing, so the verdict must come from the others.
fn assert_follows_the_others(cluster: &TestCluster, node: usize) {
    let (group, idle) = cluster.open(0, node);
    assert_eq!(group, 0);
    block_votes(cluster, node);
    let answers = format!("ip saddr {} tcp sport 5280", network::server(0));
    cluster.network.drop_packets(node, &answers);
    power_off(
        cluster,
        &Vec::from_iter(THREE.into_iter().filter(|it| *it != node)),
    );
    assert_eq!(served(cluster, 0, node), "1");
    assert_eq!(client::drain(&idle).1, StreamEnd::Reset);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_follower_lets_its_clients_leave_a_server_that_the_others_find_dead() {
    let mut cluster = started(&THREE, DRAINS);
    let follower = cluster.follower();
    assert_follows_the_others(&cluster, follower);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_leader_lets_its_clients_leave_a_server_that_the_others_find_dead() {
    let cluster = started(&THREE, DRAINS);
    assert_follows_the_others(&cluster, cluster.leader());
}

#[test]
#[ignore = "takes long, needs root"]
fn a_server_that_is_back_gets_clients_and_later_the_votes_count_again() {
    let mut cluster = started(&THREE, DRAINS);
    power_off(&cluster, &THREE);
    let node = cluster.follower();
    block_votes(&cluster, node);
    for node in THREE {
        cluster.network.heal_to_server(node, 0);
    }
    cluster.wait_status(&THREE, 0, "Up");
    assert_eq!(served(&cluster, 0, node), "0");

    power_off(&cluster, &[node]);
    cluster.network.pass_packets(node);
    cluster.wait_status(&THREE, 0, "Up");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pair_leaves_a_dead_server_but_not_one_that_only_a_cut_off_leader_misses() {
    let cluster = started(&PAIR, DRAINS);
    let (group, _idle) = cluster.open(0, 1);
    assert_eq!(group, 0);
    block_votes(&cluster, 1);
    power_off(&cluster, &PAIR);
    assert_eq!(served(&cluster, 0, 2), "1");

    let leader = cluster.leader();
    cluster.network.cut_from_server(leader, 1);
    cluster.wait_status(&[leader], 1, "Draining");
    wait_check_intervals(&cluster, leader, 1, 1);
    assert_eq!(served(&cluster, 1, 3 - leader), "1");
}

#[test]
#[ignore = "takes long, needs root"]
fn one_node_cannot_disable_or_hold_a_server() {
    for rules in [DISABLES, "rise = 'manual'"] {
        let mut cluster = started(&THREE, rules);
        let node = cluster.follower();
        block_votes(&cluster, node);
        let log = &cluster.node(node).process().log;
        log.wait("the warning", |it| it.contains("does not get the votes"));
        cluster.network.cut_from_server(node, 0);
        log.wait("the failure", |it| it.contains("has failed 3 times"));
        wait_check_intervals(&cluster, node, 0, 2);
        cluster.wait_status(&THREE, 0, "Up");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn old_votes_disable_no_server_when_the_firewall_opens() {
    let mut cluster = started(&PAIR, DISABLES);
    for node in PAIR {
        cluster.network.cut_from_server(node, 0);
    }
    cluster.wait_status(&PAIR, 0, "Disabled");
    for node in PAIR {
        block_votes(&cluster, node);
        cluster.network.heal_to_server(node, 0);
    }
    cluster.wait_status(&PAIR, 0, "Up");
    assert_eq!(served(&cluster, 0, 1), "0");
    // The log of the votes is back before the nodes can propose new ones.
    for node in PAIR {
        cluster.network.pass_packets(node);
        cluster.network.drop_packets(node, "tcp dport 2343");
    }
    for node in PAIR {
        eventually("the log of the votes is back", || {
            let raft = api::get(cluster.network.node(node), node, "/api/v1/raft");
            raft.is_some_and(|(_, it)| it["healthchecks"]["has_lease"] == true)
        });
    }
    for node in PAIR {
        wait_check_intervals(&cluster, node, 0, 2);
    }
    for node in PAIR {
        cluster.network.pass_packets(node);
    }
    cluster.wait_healthy(&PAIR);
    for node in PAIR {
        let log = &cluster.node(node).process().log;
        log.wait("the votes", |it| it.contains("gets the votes"));
        assert_eq!(log.text().matches("-> Disabled").count(), 1);
    }
}
