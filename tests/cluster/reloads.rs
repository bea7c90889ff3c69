//! Configurations that change while clients connect, and differ between nodes for a while.

use std::time::{Duration, Instant};

use crate::layouts::{Site, in_both_layouts};
use crate::services::cluster::config;
use crate::support::cluster::{ClientLoad, Outcome, TestCluster, api, network};
use crate::support::eventually;

const ALL: [usize; 3] = [1, 2, 3];

in_both_layouts! {
    a_new_key_needs_a_restart_of_all_nodes,
}

fn a_new_key_needs_a_restart_of_all_nodes(mut site: Site) {
    const FILE: &str = "ports = 5290\nservers = '$0'\n";
    site.start(FILE);
    for (line, is_shared) in [
        ("key = 'tls-server-name'", true),
        ("key_ipv6_prefix = 64", true),
        ("raft_heartbeat = 0.06", false),
    ] {
        let new = config(site.peers, &format!("{FILE}{line}"));
        let text = site.cluster.node_mut(1).reload(&new).text;
        // `install-config.yml` relies on the end of this line.
        assert!(text.contains(": needs a restart\n"), "{text}");
        let has_advice = text.contains("all nodes must restart at once");
        assert_eq!(has_advice, is_shared && !site.peers.is_empty(), "{text}");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn keys_of_a_disabled_group_move_once() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    cluster.drain(0, true);
    cluster.wait_rounds(0);
    cluster.disable(1);
    cluster.wait_rounds(1);
    cluster.drain(0, false);
    cluster.enable(1);
    cluster.wait_rounds(1);
    cluster.disable(2);
    let leader = cluster.leader();
    cluster.kill(&[leader]);
    cluster.wait_rounds(1);
    cluster.start(&[leader]);
    cluster.enable(2);
    cluster.wait_rounds(0);
    let report = cluster.check();
    report.assert_no_violation();
    let least = ClientLoad::background_keys() as usize / 5;
    assert!(report.moves > least, "keys of two groups moved: {report}");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_group_disabled_on_one_node_is_disabled_on_all() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    cluster.timeline.outage_begins(3);
    let usual = cluster.config.clone();
    let without = usual.clone().group_set(3, "disabled", true);
    cluster.reload(&without, &[2]);
    cluster.wait_rounds(1);
    cluster.reload(&usual, &[2]);
    cluster.wait_rounds(0);
    cluster.timeline.outage_ends(3);
    cluster.wait_rounds(0);
    let report = cluster.check();
    report.assert_no_violation();
    let least = ClientLoad::background_keys() as usize / 10;
    assert!(report.moves > least, "keys of a group moved: {report}");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_new_group_gets_keys_when_all_nodes_have_it() {
    let mut cluster = TestCluster::started(3);
    let fewer = cluster
        .config
        .clone()
        .with(|settings| settings.without_group(3));
    cluster.timeline.outage_begins(3);
    cluster.reload(&fewer, &ALL);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    let more = fewer
        .group_set(3, "portmap", network::server(3).to_string())
        .group_set(3, "weight", 5)
        .group_set(0, "weight", 2);
    cluster.reload(&more, &[1, 2]);
    let mut new_clients = ClientLoad::background(&ALL);
    new_clients.first_key = 10_000;
    cluster.stop_clients();
    let early = cluster.ask_all_keys(new_clients.clone());
    assert!(
        early
            .iter()
            .all(|answer| answer.outcome != Outcome::Group(3)),
        "node 3 does not know group 3 yet"
    );
    cluster.reload(&more, &[3]);
    cluster.timeline.outage_ends(3);
    new_clients.first_key = 20_000;
    let late = cluster.ask_all_keys(new_clients);
    let taken = late
        .iter()
        .filter(|answer| answer.outcome == Outcome::Group(3));
    let least = ClientLoad::background_keys() as usize / 5;
    assert!(taken.count() > least, "group 3 has the greatest weight");
    // It is removed in the same way.
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.timeline.outage_begins(3);
    let without = more.with(|settings| settings.without_group(3));
    for node in ALL {
        cluster.reload(&without, &[node]);
        cluster.wait_served();
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_leave_a_group_that_only_a_silent_node_still_has() {
    let mut cluster = TestCluster::started(3);
    let (usual, former) = (cluster.config.clone(), cluster.clients_of(3, 2));
    cluster.reload(&usual.clone().group_set(0, "drain", true), &[3]);
    cluster.wait_status(&ALL, 0, "Draining");
    cluster.kill(&[3]);
    let without = usual.with(|settings| settings.without_group(3));
    cluster.reload(&without, &[1]);
    cluster.sleep(Duration::from_secs(6)); // until node 3 counts as silent
    // Node 2 still has the group, so the file of node 3 still counts.
    assert_eq!(cluster.group_of(former[0], 2), 3);
    cluster.wait_status(&[1, 2], 0, "Draining");

    cluster.reload(&without, &[2]);
    let removed = Instant::now();
    cluster.wait_status(&[1, 2], 0, "Up");
    for key in former {
        assert_eq!(cluster.group_of(key, 1), cluster.group_of(key, 2));
    }
    assert!(removed.elapsed() < Duration::from_secs(20));
}

#[test]
#[ignore = "takes long, needs root"]
fn expiration_may_differ_between_nodes_for_a_while() {
    let mut cluster = TestCluster::started(3);
    cluster.note_expiration(Duration::from_secs(20));
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    let shorter = cluster.config.clone().set("expiration", 20);
    for node in ALL {
        cluster.reload(&shorter, &[node]);
        cluster.wait_rounds(0);
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_starts_reports_no_difference_of_the_past() {
    let mut cluster = TestCluster::started(3);
    let usual = cluster.config.clone();
    let heavier = usual.clone().group_set(0, "weight", 7);
    let follower = cluster.follower();
    let mut others = ALL.to_vec();
    others.retain(|node| *node != follower);
    // The follower is reloaded last each time. Its log gets long enough to take a moment at the
    // next start.
    for config in [&heavier, &usual, &heavier, &usual] {
        cluster.reload(config, &others);
        cluster.ask_all_keys(ClientLoad::new(1_000, &ALL));
        cluster.reload(config, &[follower]);
    }
    cluster.kill(&[follower]);
    cluster.start(&[follower]);
    let log = cluster.node(follower).process().log.text();
    let told = log.lines().find(|line| line.contains("has agreed on"));
    assert_eq!(told, None);
    // A present difference is reported.
    cluster.reload(&heavier, &[follower]);
    let log = &cluster.node(follower).process().log;
    log.wait("that the weight differs", |line| {
        line.contains("groups.0.weight is 7 in this node's file; the cluster has agreed on 1")
    });
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_makes_other_keys_than_the_majority_serves_no_clients() {
    let mut cluster = TestCluster::started(3);
    let odd = cluster.follower();
    let mut others = ALL.to_vec();
    others.retain(|node| *node != odd);
    let usual = cluster.config.clone();
    let behind_another = usual.clone().set("accept_proxy_from", "203.0.113.0/24");
    let answer = cluster.node_mut(odd).reload(&behind_another);
    assert_eq!(answer.code, 0, "{}", answer.text);
    let warned = "must be the same on all nodes: until more than half of them have it, this one \
                  serves no clients";
    assert!(answer.text.contains(warned), "{}", answer.text);
    let told = |node: usize, part: &str| {
        let health = api::get(cluster.node(node).host(), node, "/api/v1/health");
        let (status, told) = health.expect("it answers");
        let says = |text: &str| text.contains("must be the same on all nodes differ");
        let lines = told[part].as_array().cloned().unwrap_or_default();
        (
            status,
            lines.iter().any(|line| line.as_str().is_some_and(says)),
        )
    };
    eventually("the odd one is unhealthy", || {
        told(odd, "reasons") == (503, true)
    });
    for node in others.iter().copied() {
        eventually("the others warn about it, and are healthy", || {
            told(node, "warnings") == (200, true)
        });
    }
    for key in 0..100 {
        let first = cluster.group_of(key, others[0]);
        assert_eq!(cluster.group_of(key, others[1]), first);
    }
    cluster.reload(&usual, &[odd]);
    cluster.wait_healthy(&ALL);
    cluster.assert_one_group_per_key();
}
