//! A slow disk or link counts as an absent one. `src/simulation/slowness.rs` checks how long
//! clients wait; these tests check what real nodes do and report.

mod speed;

use std::process::Command;
use std::time::Duration;

use crate::support::cluster::{ClusterConfig, TestCluster, api};
use crate::support::slow_disk::{HANGS, SlowDisk};
use crate::support::wait::eventually_within;
use crate::support::{eventually, real};

const PAIR: [usize; 2] = [1, 2];
const THREE: [usize; 3] = [1, 2, 3];

fn assigning(nodes: &[usize]) -> ClusterConfig {
    ClusterConfig::new(nodes, 4)
        .set("no_quorum", "assign")
        .set("expiration", 300)
}

/// Starts a cluster, and returns it with the nodes' disks.
fn start(nodes: &[usize], config: ClusterConfig) -> (TestCluster, Vec<SlowDisk>) {
    let mut cluster = TestCluster::new(nodes.len(), 4, config);
    let disks = Vec::from_iter(nodes.iter().map(|&it| SlowDisk::of(cluster.node_mut(it))));
    cluster.start(nodes);
    (cluster, disks)
}

/// Waits until a page of a node has this text, and returns the page's HTTP status.
fn await_page(cluster: &TestCluster, node: usize, page: &str, text: &str) -> u16 {
    let mut status = 0;
    eventually(&format!("{page} of node {node} has {text:?}"), || {
        let answer = api::get(cluster.node(node).host(), node, &format!("/api/v1/{page}"));
        answer.is_some_and(|(code, body)| {
            status = code;
            body.to_string().contains(text)
        })
    });
    status
}

fn order(cluster: &TestCluster, node: usize, words: &[&str]) -> String {
    let output = cluster.node(node).subcommand(words);
    assert_eq!(output.code, 0, "{}", output.text);
    output.text
}

#[test]
#[ignore = "takes long, needs root"]
fn a_leader_with_a_bad_disk_hands_over_and_serves_from_the_log_in_memory() {
    // With "refuse", a node can serve only from the log.
    let (mut cluster, disks) = start(&THREE, ClusterConfig::new(&THREE, 4));
    let mut key = 0;
    for (sync_ms, text) in [
        (Some(1_500), "is slow"),
        (Some(HANGS), "hangs"),
        (None, "has failed"),
    ] {
        cluster.wait_healthy(&THREE);
        let bad = cluster.leader();
        let (disk, good) = (&disks[bad - 1], bad % 3 + 1);
        sync_ms.map_or_else(|| disk.fail(), |ms| disk.sync_in(ms));
        let mut serve = |cluster: &mut TestCluster| {
            key += 1;
            assert_eq!(cluster.group_of(key, bad), cluster.group_of(key, good));
        };
        eventually("another node leads", || {
            serve(&mut cluster);
            cluster.current_leader().is_some_and(|it| it != bad)
        });
        await_page(&cluster, good, "health", &format!("(10.77.0.{bad}) {text}"));
        (0..100).for_each(|_| serve(&mut cluster));
        assert_eq!(await_page(&cluster, bad, "ready", ""), 200);
        disk.sync_in(0);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pair_with_a_hanging_disk_chooses_alike_shares_orders_and_rejoins() {
    let (mut cluster, disks) = start(&PAIR, assigning(&PAIR));
    let known = cluster.group_of(0, 1);
    disks[1].sync_in(HANGS);
    for node in PAIR {
        await_page(&cluster, node, "raft", r#""quorum_lost":true"#);
    }
    await_page(&cluster, 1, "health", "(10.77.0.2) hangs");
    await_page(&cluster, 2, "health", "the disk of this node hangs");
    assert_eq!(cluster.group_of(0, 2), known);
    for key in 1..20 {
        assert_eq!(cluster.group_of(key, 1), cluster.group_of(key, 2));
    }

    assert!(order(&cluster, 2, &["disable", "1", "--keep"]).contains("not saved yet"));
    order(&cluster, 2, &["drain", "2"]);
    cluster.wait_status(&PAIR, 1, "Disabled");
    cluster.wait_status(&PAIR, 2, "Draining");
    order(&cluster, 1, &["enable", "2"]);
    cluster.wait_status(&PAIR, 2, "Up");
    order(&cluster, 1, &["drain", "3"]);
    cluster.wait_status(&PAIR, 3, "Draining");
    order(&cluster, 2, &["enable", "3"]);
    cluster.wait_status(&PAIR, 3, "Up");

    disks[1].sync_in(0);
    eventually_within(Duration::from_secs(60), "both rejoin", || {
        PAIR.iter().all(|&it| cluster.node(it).is_healthy())
    });
    cluster.wait_status(&PAIR, 1, "Disabled");
    cluster.wait_status(&PAIR, 2, "Up");
    cluster.wait_status(&PAIR, 3, "Up");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_stops_with_a_failed_disk_passes_its_clients_on() {
    let (mut cluster, disks) = start(&PAIR, assigning(&PAIR));
    disks[0].fail();
    let other = (cluster.group_of(1, 1) + 1) % 4;
    for node in PAIR {
        await_page(&cluster, node, "raft", r#""quorum_lost":true"#);
    }
    let client = crate::support::cluster::network::client(1).to_string();
    order(
        &cluster,
        1,
        &["sticks", "move", &client, &other.to_string(), "--close"],
    );
    disks[0].sync_in(0);
    cluster.node_mut(1).stop();
    assert_eq!(cluster.group_of(1, 2), other);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_hold_does_not_wait_for_a_hanging_disk() {
    let check = "interval = 0.5\ntimeout = 0.5\nfall = 3\nrise = 'manual'";
    let config = assigning(&PAIR).with(|it| (0..4).fold(it, |it, group| it.check(group, check)));
    let (mut cluster, disks) = start(&PAIR, config);
    cluster.clients_of(0, 1);
    disks[0].sync_in(HANGS);
    cluster.stop_server(0);
    for node in PAIR {
        await_page(&cluster, node, "health", "tcpffee enable");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_flapping_link_is_named_and_leaves_both_nodes_of_a_pair_ready() {
    let (cluster, _disks) = start(&PAIR, assigning(&PAIR).set("no_quorum_after", 0.3));
    for node in PAIR {
        await_page(&cluster, node, "ready", r#""ready":true"#);
    }
    let stay_ready_until = |state: &str| {
        for _ in 0..10 {
            assert_eq!(
                PAIR.map(|it| await_page(&cluster, it, "ready", "")),
                [200; 2]
            );
            cluster.sleep(Duration::from_millis(100));
        }
        await_page(&cluster, 1, "raft", state);
    };
    // Let the node rejoin between the cuts. A lease alone does not end its wait for an answer, so the
    // node would see one long outage. After the third cut, it stays alone for longer than it warns.
    let has_rejoined = r#""quorum_lost":false"#;
    for healed in [has_rejoined, has_rejoined, r#""has_lease":true"#] {
        cluster.network.cut_off(&[2]);
        stay_ready_until(r#""quorum_lost":true"#);
        cluster.network.heal_all();
        stay_ready_until(healed);
    }
    await_page(&cluster, 1, "health", "check the link to node");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_reaches_only_a_follower_is_not_ready_while_the_majority_works() {
    let config = assigning(&THREE).set("raft_election_timeout", vec![1, 2]);
    let (mut cluster, _disks) = start(&THREE, config);
    let (leader, lone) = (cluster.leader(), cluster.follower());
    cluster.cut(leader, lone);
    cluster.cut(lone, leader);
    assert_eq!(
        await_page(&cluster, lone, "ready", "a majority works without it"),
        503
    );
    assert_eq!(await_page(&cluster, leader, "ready", ""), 200);

    cluster.kill(&[leader, 6 - leader - lone]);
    await_page(&cluster, lone, "ready", r#""ready":true"#);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_whose_restored_disk_is_rejected_is_not_ready() {
    let (mut cluster, _disks) = start(&PAIR, assigning(&PAIR));
    let (raft, backup) = (cluster.node(2).raft_path(), cluster.node(2).path("backup"));
    cluster.node_mut(2).stop();
    let mut copy = Command::new("cp");
    copy.arg("-a").args([&raft, &backup]);
    real::run(copy);
    cluster.start(&[2]);
    cluster.group_of(0, 2);
    cluster.kill(&[2]);
    std::fs::remove_dir_all(&raft).unwrap();
    std::fs::rename(backup, raft).unwrap();

    cluster.network.cut_off(&[2]);
    let config = cluster.config.clone();
    cluster.node_mut(2).launch(&config);
    await_page(&cluster, 2, "ready", r#""ready":true"#);
    cluster.network.heal_all();
    assert_eq!(await_page(&cluster, 2, "ready", "no cluster yet"), 503);
}

#[test]
#[ignore = "takes long, needs root"]
fn active_clients_keep_their_servers_on_both_nodes_however_long_a_disk_is_slow() {
    let (mut cluster, disks) = start(&PAIR, assigning(&PAIR).set("expiration", 8));
    let open = Vec::from_iter((0..12).map(|key| (key, cluster.open(key, 1))));
    disks[1].sync_in(1_500);
    await_page(&cluster, 2, "raft", r#""quorum_lost":true"#);
    await_page(&cluster, 2, "health", "the disk of this node");
    let upgrade = cluster.node(2).subcommand(&["upgrade"]);
    assert!(
        upgrade.code == 6 && upgrade.text.contains("the disk of this node"),
        "{upgrade:?}"
    );
    cluster.sleep(Duration::from_secs(8));
    for (key, (group, _)) in &open {
        assert_eq!(cluster.group_of(*key, 2), *group);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn lone_nodes_with_good_disks_share_their_sticks() {
    let config = assigning(&PAIR)
        .set("expiration", 8)
        .set("no_quorum_after", 1);
    let (cluster, _disks) = start(&PAIR, config);
    // Block only the port of the stick table's log, so that notes still pass.
    cluster.network.drop_packets(2, "tcp dport 2342");
    for node in PAIR {
        await_page(&cluster, node, "raft", r#""quorum_lost":true"#);
    }
    let _open = cluster.open(1, 1);
    let client = crate::support::cluster::network::client(1).to_string();
    let is_copied = || order(&cluster, 2, &["sticks", "export"]).contains(&client);
    eventually("node 2 has a copy", is_copied);
    order(&cluster, 1, &["sticks", "remove", &client]);
    eventually("node 2 drops the copy", || !is_copied());
}
