//! What an ordinary restart keeps, on a standalone node and on the nodes of a cluster.

mod ageing;
mod imports;
mod leaving;
mod udp_sessions;

use std::collections::BTreeMap;
use std::ops::Range;

use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::eventually;

/// Starts a standalone node, or a cluster of `peers` whose nodes soon serve alone. It has four groups.
fn start(peers: &[usize], change: impl FnOnce(ClusterConfig) -> ClusterConfig) -> TestCluster {
    let config = ClusterConfig::new(peers, 4)
        .set("expiration", 300)
        .set("no_quorum", "assign")
        .set("no_quorum_after", 1);
    TestCluster::started_with(change(config), peers.len().max(1))
}

fn await_alone(cluster: &TestCluster, node: usize) {
    eventually("the node serves alone", || {
        let status = cluster.node(node).subcommand(&["status"]);
        status.text.contains("rendezvous hash")
    });
}

/// Starts node 1, and waits until it accepts clients.
fn launch(cluster: &mut TestCluster, config: &ClusterConfig) {
    cluster.node_mut(1).launch(config);
    cluster.node_mut(1).wait_ready();
}

/// Stops node 1, which may cut connections.
fn stop(cluster: &mut TestCluster) {
    cluster.node_mut(1).process_mut().stop();
    assert!(cluster.node_mut(1).reap());
}

/// Gives each of `clients` a stick with so many seconds left.
fn import(cluster: &TestCluster, node: usize, clients: Range<u32>, group: u32, seconds: u32) {
    let path = cluster.node(node).path("import");
    let lines = clients.map(|it| format!("{} {group} {seconds}\n", network::client(it)));
    std::fs::write(&path, String::from_iter(lines)).unwrap();
    let command = ["sticks", "import", path.to_str().unwrap()];
    crate::operators::expect(&cluster.node(node).subcommand(&command), 0, &[" 0 skipped"]);
}

/// Returns the seconds that the sticks of node 1 have left, by the number of their client.
fn seconds_left(cluster: &TestCluster) -> BTreeMap<u32, u32> {
    let mut export = String::new();
    eventually("the node exports its sticks", || {
        let output = cluster.node(1).subcommand(&["sticks", "export"]);
        export = output.text;
        output.code == 0
    });
    let parse = |line: &str| {
        let words = Vec::from_iter(line.split_whitespace());
        let client =
            (0..100).find(|&it| words.first() == Some(&&*network::client(it).to_string()))?;
        Some((client, words[2].parse().unwrap()))
    };
    export.lines().filter_map(parse).collect()
}

/// Connects each of `clients` to node 1, and returns their groups.
fn groups_of(cluster: &mut TestCluster, clients: Range<u32>) -> Vec<u32> {
    clients.map(|it| cluster.group_of(it, 1)).collect()
}
