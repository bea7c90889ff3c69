//! Health checks in a cluster: more than half of the nodes decide.

use std::time::{Duration, Instant};

use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::eventually;

const ALL: [usize; 3] = [1, 2, 3];
const DRAINS: u32 = 1;
const DISABLES: u32 = 2;

/// (fall + rise) × interval of [`check`].
const DISSENT: Duration = Duration::from_millis(1_200);

fn check(action: &str) -> String {
    format!("interval = 0.3\ntimeout = 0.2\nfall = 2\nrise = 2\nfall_action = \"{action}\"")
}

/// The verdict on a group's check, as one node has it, and the sorted votes that count.
pub(super) fn votes(
    cluster: &TestCluster,
    node: usize,
    group: u32,
) -> Option<(String, Vec<String>)> {
    let (_, checks) = api::get(cluster.network.node(node), node, "/api/v1/healthchecks")?;
    let mut checks = checks.as_array()?.iter();
    let check = checks.find(|check| check["group"] == group)?;
    let votes = check["votes"].as_array()?.iter();
    let counting = votes.filter(|vote| vote["counts"] == true);
    let mut seen: Vec<String> = counting
        .filter_map(|vote| Some(vote["state"].as_str()?.to_owned()))
        .collect();
    seen.sort();
    Some((check["verdict"].as_str()?.to_owned(), seen))
}

fn wait_votes(cluster: &TestCluster, verdict: &str, seen: &[&str]) {
    for node in ALL {
        for group in [DRAINS, DISABLES] {
            let what = format!("group {group} is {verdict} at node {node} by {seen:?}");
            eventually(&what, || {
                votes(cluster, node, group)
                    .is_some_and(|(found, votes)| found == verdict && votes == seen)
            });
        }
    }
}

fn statuses(cluster: &TestCluster, node: usize) -> [Option<String>; 2] {
    let host = cluster.network.node(node);
    [DRAINS, DISABLES].map(|group| api::group_status(host, node, group))
}

fn wait_statuses(cluster: &TestCluster, wanted: [&str; 2]) {
    for node in ALL {
        eventually(&format!("the groups are {wanted:?} at node {node}"), || {
            statuses(cluster, node) == wanted.map(|status| Some(status.to_owned()))
        });
    }
}

/// Waits until a node reports that it disagrees with the others. The groups keep their statuses in
/// the meantime. Returns how long it took.
fn wait_dissent(cluster: &TestCluster, node: usize, wanted: [&str; 2]) -> Duration {
    let begin = Instant::now();
    eventually(&format!("node {node} reports that it disagrees"), || {
        let seen = statuses(cluster, node);
        assert_eq!(seen, wanted.map(|status| Some(status.to_owned())));
        let Some((false, reasons)) = api::health(cluster.network.node(node), node) else {
            return false;
        };
        let told = reasons
            .iter()
            .filter(|reason| reason.contains("on this node for"));
        told.count() == 2
    });
    begin.elapsed()
}

#[test]
#[ignore = "takes long, needs root"]
fn a_server_is_out_if_and_only_if_most_nodes_cannot_reach_it() {
    let config = ClusterConfig::new(&ALL, 4).with(|settings| {
        let settings = settings.check(DRAINS, &check("Draining"));
        settings.check(DISABLES, &check("Disabled"))
    });
    let mut cluster = TestCluster::started_with(config, 3);
    let cut = |cluster: &TestCluster, node| {
        for group in [DRAINS, DISABLES] {
            cluster.network.cut_from_server(node, group);
        }
    };
    wait_votes(&cluster, "passing", &["passing"; 3]);
    wait_statuses(&cluster, ["Up", "Up"]);
    // One of three nodes cannot reach two servers. The groups stay Up, and the node is unhealthy.
    cut(&cluster, 3);
    let took = wait_dissent(&cluster, 3, ["Up", "Up"]);
    println!("the node that disagrees reported it after {took:?}");
    assert!(took > DISSENT, "too early: {took:?}");
    wait_votes(&cluster, "passing", &["failing", "passing", "passing"]);
    wait_statuses(&cluster, ["Up", "Up"]);
    cluster.wait_healthy(&[1, 2]);
    // Two of three cannot: the groups are out everywhere, and now the third node disagrees.
    for group in [DRAINS, DISABLES] {
        cluster.timeline.outage_begins(group);
    }
    cut(&cluster, 2);
    wait_votes(&cluster, "failing", &["failing", "failing", "passing"]);
    wait_statuses(&cluster, ["Draining", "Disabled"]);
    let took = wait_dissent(&cluster, 1, ["Draining", "Disabled"]);
    println!("the other node reported it after {took:?}");
    cluster.wait_healthy(&[2, 3]);
    for key in 0..20 {
        let group = cluster.group_of(key, ALL[key as usize % 3]);
        assert!(![DRAINS, DISABLES].contains(&group), "key {key}: {group}");
    }
    // All nodes reach the servers again.
    for node in [2, 3] {
        for group in [DRAINS, DISABLES] {
            cluster.network.heal_to_server(node, group);
        }
    }
    wait_votes(&cluster, "passing", &["passing"; 3]);
    wait_statuses(&cluster, ["Up", "Up"]);
    cluster.wait_healthy(&ALL);
    for group in [DRAINS, DISABLES] {
        cluster.timeline.outage_ends(group);
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "needs root"]
fn nodes_that_cannot_start_a_program_do_not_vote() {
    let passes = tempfile::NamedTempFile::new().unwrap();
    let (mac, path) = (network::mac(1), passes.path().to_owned());
    let keys = format!(
        "command = ['/bin/sh', '-c', 'ip link | grep -qi {mac} || exit 127; test -e {path:?}']\n\
         interval = 1\nfall = 1\nrise = 1"
    );
    let config = ClusterConfig::new(&ALL, 4).with(|it| it.check(DRAINS, &keys));
    let cluster = TestCluster::started_with(config, 3);
    std::fs::remove_file(&path).unwrap();
    cluster.wait_status(&ALL, DRAINS, "Draining");
    std::fs::write(&path, "").unwrap();
    cluster.wait_status(&ALL, DRAINS, "Up");
}
