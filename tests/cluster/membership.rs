//! Clusters that grow, shrink, or replace a machine.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster, api, network};
use crate::support::{HostNames, eventually};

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
    cluster.ask_all_keys(ClientLoad::background(&[1]));
    cluster.start_clients(ClientLoad::background(&[1]));
    change_peers(&mut cluster, &[1, 2, 3]);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::background(&[1, 2, 3]));
    cluster.wait_rounds(0);
    change_peers(&mut cluster, &[1, 2, 3, 4, 5]);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::background(&[1, 2, 3, 4, 5]));
    cluster.wait_rounds(0);
    cluster.stop_clients();
    // The first nodes leave.
    cluster.start_clients(ClientLoad::background(&[3, 4, 5]));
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
    cluster.ask_all_keys(ClientLoad::background(&[1, 2, 3]));
    cluster.start_clients(ClientLoad::background(&[1, 2]));
    cluster.kill(&[3]);
    cluster.wait_served();
    change_peers(&mut cluster, &[1, 2, 4]);
    cluster.wait_rounds(0);
    cluster.stop_clients();
    cluster.start_clients(ClientLoad::background(&[1, 2, 4]));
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
    cluster.ask_all_keys(ClientLoad::background(&all));
    cluster.assert_one_group_per_key();
}

/// A pair with clients, and a third machine.
fn pair_with_clients() -> (TestCluster, Vec<u32>) {
    let config = ClusterConfig::new(&[1, 2], 4).set("expiration", 300);
    let mut cluster = TestCluster::new(3, 4, config.set("no_quorum", "assign"));
    cluster.start(&[1, 2]);
    let known = (0..20).map(|key| cluster.group_of(key, 1)).collect();
    (cluster, known)
}

fn assert_known(cluster: &mut TestCluster, known: &[u32], nodes: &[usize]) {
    for (&node, (key, &group)) in nodes.iter().cycle().zip((0..).zip(known)) {
        assert_eq!(
            cluster.group_of(key, node),
            group,
            "key {key} at node {node}"
        );
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_removed_node_does_not_claim_to_serve_clients() {
    let mut cluster = TestCluster::started_with(ClusterConfig::new(&[1, 2, 3], 1), 3);
    change_peers(&mut cluster, &[1, 2]);
    let removed = cluster.node(3);
    let log = &removed.process().log;
    log.wait("the removal", |it| it.contains("has removed this node"));
    log.wait("the lost leader", |it| {
        it.contains("no leader of the stick")
    });
    let log = log.text();
    let (_, since_removal) = log.split_once("has removed this node").unwrap();
    let status = || removed.subcommand(&["status"]).text;
    eventually("status says so", || status().contains("resets all clients"));
    let explanation = removed.subcommand(&["explain", "192.0.2.7"]).text;
    for text in [since_removal, &status(), &explanation] {
        for claim in ["serves alone", "are served", "no_quorum"] {
            assert!(!text.contains(claim), "{text}");
        }
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_running_machine_of_a_pair_is_replaced() {
    for is_leader in [true, false] {
        let (mut cluster, known) = pair_with_clients();
        let leader = cluster.leader();
        let old = if is_leader { leader } else { 3 - leader };
        let new = [3 - old, 3];
        change_peers(&mut cluster, &new);
        eventually("the old one knows that it was removed", || {
            let (_, reasons) = api::health(cluster.node(old).host(), old).unwrap_or_default();
            let is_removal = |it: &String| it.contains("stick table") && it.contains("removed");
            reasons.iter().any(is_removal)
        });
        cluster.node_mut(old).stop();
        cluster.wait_healthy(&new);
        assert_known(&mut cluster, &known, &new);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn cluster_form_right_after_a_loss_succeeds_only_if_both_logs_work() {
    for (survivor, lost) in [(1, 2), (2, 1)] {
        let (mut cluster, known) = pair_with_clients();
        cluster.kill(&[lost]);
        eventually("the command succeeds", || {
            let node = cluster.node(survivor);
            node.subcommand(&["cluster", "form", "--yes"]).code == 0
        });
        eventually("both logs have a leader", || {
            let plan = cluster.node(survivor).subcommand(&["cluster", "form"]).text;
            ["stick table", "health checks"]
                .iter()
                .all(|log| plan.contains(&format!("{log}: works already")))
        });
        assert_known(&mut cluster, &known, &[survivor]);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_survivor_of_a_pair_names_the_command_that_lets_a_new_machine_in() {
    for (new, why) in [(3, "is not in [[peers]]"), (2, "has lost its log")] {
        let (mut cluster, known) = pair_with_clients();
        cluster.kill(&[2]);
        cluster.node_mut(2).wipe();
        // A leader that has not resigned yet takes an empty member back by itself.
        eventually("no log has a leader", || {
            let (_, reasons) = api::health(cluster.node(1).host(), 1).unwrap_or_default();
            new == 3 || reasons.iter().filter(|it| it.contains("no leader")).count() == 2
        });
        let config = cluster.config.clone().peers(&[1, new]);
        cluster.reload(&config, &[1]);
        cluster.node_mut(new).launch(&config);
        cluster.node_mut(new).wait_ready();
        for (node, why) in [(1, why), (new, "reports no leader")] {
            eventually("the health page names the command", || {
                let (_, reasons) = api::health(cluster.node(node).host(), node).unwrap_or_default();
                reasons
                    .iter()
                    .any(|it| it.contains(why) && it.contains("`tcpffee cluster form`"))
            });
        }
        // The two logs notice the loss of their leader at different times.
        eventually("both logs can be formed", || {
            let plan = cluster.node(1).subcommand(&["cluster", "form"]).text;
            plan.matches("a new cluster would be formed").count() == 2
        });
        let formed = cluster.node(1).subcommand(&["cluster", "form", "--yes"]);
        assert_eq!(formed.code, 0, "{}", formed.text);
        cluster.wait_voters(&[1, new]);
        cluster.wait_healthy(&[1, new]);
        assert_known(&mut cluster, &known, &[1, new]);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn peers_are_reached_by_any_address_of_their_names() {
    let config = ClusterConfig::new(&[1, 2], 4)
        .host(1, "one.test")
        .host(2, "two.test");
    let mut cluster = TestCluster::new(2, 4, config);
    // Nothing listens on IPv6, and nothing answers at the first IPv4 address.
    let addresses = |name, node: usize| {
        let wrong = ["2001:db8::1", "10.77.0.99"].map(|it| it.parse::<IpAddr>().unwrap());
        wrong
            .into_iter()
            .chain([network::address(node).into()])
            .map(move |ip| (name, ip))
    };
    let all = Vec::from_iter(addresses("one.test", 1).chain(addresses("two.test", 2)));
    let _names = [1, 2].map(|node| {
        let all = all.clone();
        cluster.node(node).host().run(move || {
            let names = HostNames::new();
            names.set(&all);
            names
        })
    });
    cluster.start(&[1, 2]);
    assert_eq!(cluster.group_of(0, 1), cluster.group_of(0, 2));
}
