//! `tcpffee upgrade` on the nodes of a cluster.

use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};
use crate::support::traffic::{Traffic, rest};
use crate::support::{client, eventually, scaled};

const ALL: [usize; 3] = [1, 2, 3];

#[test]
#[ignore = "takes long, needs root"]
fn rolling_upgrades_under_load_refuse_nobody_and_cut_nothing() {
    let config = ClusterConfig::new(&ALL, 4).set("expiration", 120);
    let mut cluster = TestCluster::started_with(config, 3);
    let mut traffic = Traffic::new();
    let idle = ALL.map(|node| cluster.open(1_000, node).1);
    for node in ALL {
        let (stream, mut pattern) = (
            cluster.open(1_001, node).1,
            crate::support::bulk::Pattern::new(node as u64),
        );
        traffic.spawn(move || {
            client::exchange(&stream, pattern.take(60_000)).unwrap();
            rest();
        });
    }
    let mut load = ClientLoad::background(&ALL);
    load.timeout = Duration::from_secs(20);
    cluster.start_clients(load);
    for node in ALL.repeat(scaled(2, 20)) {
        cluster.wait_served();
        print!("{}", cluster.node_mut(node).upgrade());
        cluster.wait_healthy(&[node]);
    }
    cluster.wait_rounds(0);
    traffic.finish();
    for stream in idle {
        client::exchange(&stream, b"still here").unwrap();
    }
    cluster.wait_all_voters();
    cluster.assert_one_group_per_key();
    let results = cluster.history().results;
    let unserved: Vec<_> = results.iter().filter(|it| !it.is_served()).collect();
    assert!(unserved.is_empty(), "{unserved:?}");
    let longest = results.iter().map(|it| it.finished - it.started).max();
    println!("the longest wait of a new connection: {longest:?}");
}

#[test]
#[ignore = "takes long, needs root"]
fn the_leader_steps_down_and_keeps_its_orders_and_the_entries_of_its_connections() {
    let config =
        ClusterConfig::new(&ALL, 4)
            .set("expiration", 3)
            .group_set(0, "on_disabled", "reset");
    let mut cluster = TestCluster::started_with(config, 3);
    let leader = cluster.leader();
    // The new process goes through this part of the log again.
    cluster.disable(0);
    cluster.enable(0);
    let key = cluster.clients_of(0, 1)[0];
    let (group, open) = cluster.open(key, leader);
    assert_eq!(
        cluster
            .node(leader)
            .subcommand(&["drain", &group.to_string()])
            .code,
        0
    );
    cluster.node_mut(leader).upgrade();
    let other = cluster.leader();
    assert_ne!(other, leader);
    for later in [500, 501] {
        cluster.group_of(later, other);
        eventually("only the held entry is left", || {
            cluster.node(other).entries() <= 1
        });
    }
    cluster.wait_status(&ALL, group, "Draining");
    assert_eq!(cluster.group_of(key, other), group);
    client::exchange(&open, b"still here").unwrap();
    drop(open);
    eventually("the entry expires", || cluster.node(other).entries() == 0);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_without_a_leader_is_not_upgraded() {
    let mut cluster = TestCluster::started(3);
    let (_, open) = cluster.open(0, 1);
    cluster.kill(&[2, 3]);
    eventually("it has no lease", || !cluster.node(1).is_healthy());
    let answer = cluster.node(1).subcommand(&["upgrade"]);
    assert_eq!(answer.code, 6, "{}", answer.text);
    assert!(answer.text.contains("no leader"), "{}", answer.text);
    client::exchange(&open, b"still here").unwrap();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_could_not_rejoin_is_not_upgraded() {
    let config = ClusterConfig::new(&ALL, 4);
    let mut cluster = TestCluster::new(3, 4, config.clone());
    cluster.node(1).use_small_disk(256 * 1024 * 1024);
    cluster.start(&ALL);
    let ((_, open), node) = (cluster.open(0, 1), cluster.node(1));
    let expect_failure = |config: ClusterConfig, reason| {
        std::fs::write(node.path("tcpffee.toml"), config.for_node(1).text()).unwrap();
        let answer = node.subcommand(&["upgrade"]);
        assert!(
            answer.code == 6 && answer.text.contains(reason),
            "{answer:?}"
        );
        client::exchange(&open, b"still here").unwrap();
    };
    expect_failure(config.clone().peers(&[1, 2]), "not in [[peers]]");
    expect_failure(
        config
            .clone()
            .set("accept_proxy_optional_from", "192.0.2.1"),
        "reload all nodes",
    );
    node.fill_disk();
    expect_failure(config, "No space left");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_of_a_pair_is_healthy_as_soon_as_its_upgrade_has_succeeded() {
    let mut cluster = super::guides::pair(&[]);
    cluster.start(&[1, 2]);
    for node in [1, 2].repeat(scaled(2, 10)) {
        cluster.node_mut(node).upgrade();
        let status = cluster.node(node).subcommand(&["status"]);
        assert_eq!(status.code, 0, "{}", status.text);
    }
}
