//! All nodes send a client to the same server, whatever number their files give its group, and
//! whichever addresses its name has.

use toml::{Table, Value};

use crate::support::cluster::network;
use crate::support::cluster::{ClusterConfig, TestCluster, api};
use crate::support::{HostNames, client, eventually};

const ALL: [usize; 3] = [1, 2, 3];
const CLIENTS: u32 = 24;

/// Groups 0, 1, … with these servers.
fn numbered(nodes: &[usize], servers: &[u32]) -> ClusterConfig {
    let check = "interval = 0.2\nfall = 2".parse::<Table>().unwrap();
    let config = ClusterConfig::new(nodes, 0).set("expiration", 300);
    (0..).zip(servers).fold(config, |config, (group, &server)| {
        let config = config.with(|settings| settings.group(group, network::server(server)));
        let config = config.group_set(group, "on_disabled", "reset");
        config.group_set(group, "healthchecks", vec![Value::Table(check.clone())])
    })
}

fn servers(cluster: &mut TestCluster, node: usize) -> Vec<u32> {
    let server = |key| cluster.group_of(key, node);
    (0..CLIENTS).map(server).collect()
}

fn order(cluster: &TestCluster, node: usize, words: &[&str]) {
    let answer = cluster.node(node).subcommand(words);
    assert_eq!(answer.code, 0, "{words:?}: {}", answer.text);
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_keep_their_servers_while_the_nodes_renumber_the_groups() {
    let mut cluster = TestCluster::started_with(numbered(&ALL, &[0, 1, 2, 3]), 3);
    let known = servers(&mut cluster, 1);
    let open = ALL.map(|node| cluster.open(0, node).1);
    let renumbered = numbered(&ALL, &[1, 2, 3, 0]);
    let keep_them = |cluster: &mut TestCluster, nodes: &[usize]| {
        for &node in nodes {
            assert_eq!(servers(cluster, node), known, "node {node}");
        }
    };

    let answer = cluster.node_mut(1).reload(&renumbered).text;
    assert!(answer.contains("Their clients stay with them"), "{answer}");
    keep_them(&mut cluster, &ALL);
    cluster.reload(&renumbered, &[2]);
    cluster.node_mut(2).upgrade();
    keep_them(&mut cluster, &ALL);
    for stream in &open {
        client::exchange(stream, b"it was never cut").unwrap();
    }

    // One node restarts with the new file, and one has never seen the old.
    cluster.kill(&[3]);
    cluster.start(&[3]);
    cluster.kill(&[1]);
    cluster.node_mut(1).wipe();
    std::fs::remove_file(cluster.node(1).path("stick_table.groups")).unwrap();
    cluster.start(&[1]);
    keep_them(&mut cluster, &ALL);
    let new = |key| ALL.map(|node| cluster.group_of(key, node));
    let new: Vec<_> = (CLIENTS..2 * CLIENTS).map(new).collect();
    assert!((0..4).all(|server| new.contains(&[server; 3])), "{new:?}");
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn checks_and_orders_concern_the_same_server_under_different_numbers() {
    let mut cluster = TestCluster::started_with(numbered(&ALL, &[0, 1, 2, 3]), 3);
    let known = servers(&mut cluster, 1);
    cluster.reload(&numbered(&ALL, &[1, 2, 3]), &[1, 2]);
    cluster.wait_status(&[3], 0, "Draining");

    order(&cluster, 1, &["drain", "0", "--keep"]);
    cluster.wait_status(&[3], 1, "Draining");
    order(&cluster, 3, &["enable", "1"]);
    cluster.wait_status(&[1, 2], 0, "Up");

    for node in ALL {
        cluster.network.cut_from_server(node, 3);
    }
    cluster.wait_status(&[1, 2], 2, "Draining");
    cluster.wait_status(&[3], 3, "Draining");
    cluster.wait_status(&[3], 2, "Up");
    cluster.reload(&numbered(&ALL, &[1, 2, 3]), &[3]);
    let stayed = (0..).zip(known).filter(|(_, it)| [1, 2].contains(it));
    for (key, server) in stayed {
        assert_eq!(cluster.group_of(key, 3), server, "client {key}");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_survivor_renumbers_its_groups_and_the_other_node_returns_with_the_old_file() {
    let mut cluster = TestCluster::started_with(assigning(&[0, 1, 2, 3]), 2);
    let half: Vec<u32> = (0..12).map(|key| cluster.group_of(key, 2)).collect();
    cluster.kill(&[2]);
    assert_eq!(
        cluster.node_mut(1).reload(&assigning(&[3, 0, 1, 2])).code,
        0
    );
    let known = servers(&mut cluster, 1);
    assert_eq!(known[..12], half);
    cluster.start(&[2]);
    cluster.wait_healthy(&[1]);
    eventually("it has them", || cluster.node(2).entries() == 24);
    assert_eq!(
        [1, 2].map(|node| servers(&mut cluster, node)),
        [&known[..]; 2]
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn a_lasting_order_follows_a_new_name_and_waits_for_a_removed_group() {
    let without = numbered(&ALL, &[0, 1]);
    let named = |name: &str| numbered(&ALL, &[0, 1, 2]).group_set(2, "name", name);
    let mut cluster = TestCluster::started_with(named("alder"), 3);
    order(&cluster, 1, &["drain", "alder", "--keep"]);
    for node in ALL {
        eventually("it keeps the order", || {
            let file = std::fs::read_to_string(cluster.node(node).path("stick_table.groups"));
            file.unwrap_or_default().contains("\"order\"")
        });
    }
    for config in [named("birch"), without, named("birch")] {
        cluster.reload(&config, &ALL);
        assert!((0..CLIENTS).all(|key| cluster.group_of(key, 2) != 2));
    }
    cluster.wait_status(&ALL, 2, "Draining");
    order(&cluster, 3, &["enable", "birch"]);
    cluster.wait_status(&ALL, 2, "Up");
}

/// The servers of known clients that all wait at a node while it joins.
fn servers_at_start(cluster: &mut TestCluster, node: usize) -> Vec<u32> {
    let config = cluster.config.clone();
    cluster.node_mut(node).launch(&config);
    cluster.node_mut(node).wait_ready();
    let streams = Vec::from_iter((0..CLIENTS).map(|key| cluster.connect(key, node)));
    let server = |stream| client::read_line(stream).unwrap().parse().unwrap();
    streams.iter().map(server).collect()
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_that_wait_at_a_new_node_keep_their_renumbered_servers() {
    let pair = |servers| numbered(&[1, 2], servers).set("connect_timeout", 30);
    let mut cluster = TestCluster::new(3, 4, pair(&[0, 1, 2]));
    cluster.start(&[1, 2]);
    let known = servers(&mut cluster, 1);
    cluster.reload(&pair(&[2, 0, 1]), &[1, 2]);
    cluster.config = pair(&[2, 0, 1]).peers(&ALL);
    let config = cluster.config.clone();
    for node in [1, 2] {
        assert_eq!(cluster.node_mut(node).reload(&config).code, 0);
    }
    assert_eq!(servers_at_start(&mut cluster, 3), known);
}

/// A pair that has removed server 2 while it had clients, and has lost its second node.
fn survivor_without_server_2() -> TestCluster {
    let mut cluster = TestCluster::started_with(assigning(&[0, 1, 2]), 2);
    servers(&mut cluster, 1);
    cluster.reload(&assigning(&[0, 1]), &[1, 2]);
    cluster.kill(&[2]);
    cluster
}

fn assigning(servers: &[u32]) -> ClusterConfig {
    numbered(&[1, 2], servers).set("no_quorum", "assign")
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_of_a_group_that_a_survivor_has_put_back_keep_it() {
    let mut cluster = survivor_without_server_2();
    cluster.node_mut(1).stop();
    let config = assigning(&[2, 0, 1]);
    cluster.node_mut(1).launch(&config);
    cluster.node_mut(1).wait_ready();
    let new = |cluster: &mut TestCluster, node| {
        Vec::from_iter((CLIENTS..3 * CLIENTS).map(|key| cluster.group_of(key, node)))
    };
    let known = new(&mut cluster, 1);
    assert!(known.contains(&2), "{known:?}");
    cluster.config = config;
    cluster.start(&[2]);
    assert_eq!([2, 1].map(|node| new(&mut cluster, node)), [&known[..]; 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_of_a_group_that_only_a_survivor_ever_had_get_another() {
    let mut cluster = survivor_without_server_2();
    let with_3 = assigning(&[0, 1]).with(|settings| settings.group(7, network::server(3)));
    assert_eq!(cluster.node_mut(1).reload(&with_3).code, 0);
    let mut key = CLIENTS;
    eventually("the new server has a client", || {
        key += 1;
        cluster.group_of(key, 1) == 3
    });
    assert_eq!(cluster.node_mut(1).reload(&assigning(&[0, 1])).code, 0);
    cluster.start(&[2]);
    cluster.wait_healthy(&[1]);
    assert!(cluster.group_of(key, 2) < 2);
}

/// Nodes whose only group is a name with the addresses of servers 0 and 1.
fn behind_one_name(nodes: &[usize]) -> (TestCluster, Vec<HostNames>) {
    let config = ClusterConfig::new(nodes, 1).group_set(0, "portmap", "pair.test");
    let config = config.set("no_quorum", "assign").set("connect_timeout", 2);
    let mut cluster = TestCluster::new(nodes.len(), 2, config);
    let names = nodes.iter().map(|&node| {
        cluster.node(node).host().run(|| {
            let names = HostNames::new();
            names.set(&[0, 1].map(|server| ("pair.test", network::server(server))));
            names
        })
    });
    let names = names.collect();
    cluster.start(nodes);
    cluster.wait_all_voters();
    (cluster, names)
}

/// Server 0 is gone for one connection through this node.
fn leave_first_address(cluster: &mut TestCluster, node: usize) {
    assert_eq!(cluster.group_of(0, node), 0);
    cluster.network.cut_from_server(node, 0);
    assert_eq!(cluster.group_of(0, node), 1);
    cluster.network.heal_to_server(node, 0);
}

#[test]
#[ignore = "takes long, needs root"]
fn all_nodes_change_to_the_address_that_one_has_found_to_work() {
    let (mut cluster, _names) = behind_one_name(&ALL);
    cluster.kill(&[3]);
    cluster.wait_healthy(&[1, 2]);
    leave_first_address(&mut cluster, 1);
    eventually("it follows", || cluster.group_of(0, 2) == 1);
    cluster.start(&[3]);
    assert_eq!(ALL.map(|node| cluster.group_of(0, node)), [1; 3]);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_address_of_a_survivor_stays_when_the_other_node_returns() {
    let (mut cluster, _names) = behind_one_name(&[1, 2]);
    cluster.kill(&[2]);
    eventually("it is alone", || !cluster.node(1).is_healthy());
    leave_first_address(&mut cluster, 1);
    cluster.node_mut(1).stop();
    let config = cluster.config.clone();
    cluster.node_mut(1).launch(&config);
    cluster.node_mut(1).wait_ready();
    assert_eq!(cluster.group_of(0, 1), 1);
    cluster.start(&[2]);
    cluster.wait_healthy(&[1]);
    eventually("it follows", || cluster.group_of(0, 2) == 1);
    assert_eq!(cluster.group_of(0, 1), 1);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_disabled_server_stays_out_while_it_leaves_the_files_and_any_node_ends_its_order() {
    let with = numbered(&[1, 2], &[0, 1, 2]).group_set(2, "name", "alder");
    let without = numbered(&[1, 2], &[0, 1]);
    let mut cluster = TestCluster::started_with(with.clone(), 2);
    let former = cluster.clients_of(2, 4);
    order(&cluster, 2, &["disable", "alder", "--keep"]);
    cluster.reload(&without, &[1]);
    eventually("the other node knows", || {
        let health = api::get(cluster.node(2).host(), 2, "/api/v1/health");
        health.is_some_and(|(_, page)| page.to_string().contains("is missing from the file"))
    });
    for (key, node) in former.into_iter().zip([1, 2, 1, 2]) {
        assert_ne!(cluster.group_of(key, node), 2);
    }
    cluster.wait_status(&[2], 2, "Disabled");
    cluster.reload(&without, &[2]);
    order(&cluster, 1, &["enable", "alder"]);
    cluster.reload(&with, &[2, 1]);
    cluster.wait_status(&[1, 2], 2, "Up");
}

#[test]
#[ignore = "takes long, needs root"]
fn nodes_that_are_alone_choose_alike_although_their_files_number_the_groups_differently() {
    let mut cluster = TestCluster::started_with(assigning(&[0, 1, 2, 3]), 2);
    cluster.reload(&assigning(&[3, 0, 1, 2]), &[2]);
    cluster.cut_off(&[2]);
    assert_eq!(servers(&mut cluster, 1), servers(&mut cluster, 2));
}
