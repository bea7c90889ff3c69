//! Servers fail behind a cluster: everybody's move, holds, the order of backups, and failures without a check.

use std::time::Duration;

use crate::services::cluster::{ask, config, connect};
use crate::support::cluster::{TestCluster, api};
use crate::support::eventually;

const ALL: [usize; 3] = [1, 2, 3];
const CHECK: &str = "interval = 0.5, timeout = 0.5, fall = 2";

/// Group 0 is the main one. Group 2 is the first backup, and group 1 the second.
fn started(nodes: &[usize], service: &str) -> TestCluster {
    let file = format!(
        "ports = 5280\nconnect_timeout = 1\n{service}\ngroups.0.portmap = '$0'\n\
         groups.1 = {{ portmap = '$1', backup = 2 }}\ngroups.2 = {{ portmap = '$2', backup = 1 }}"
    );
    let cluster = TestCluster::started_with(config(nodes, &file), nodes.len());
    assert_eq!(ask(&cluster, 0, 1, 5280), "0");
    cluster
}

/// These nodes lose the server of a group, or reach it again.
fn set_reachable(cluster: &TestCluster, nodes: &[usize], group: u32, is_reachable: bool) {
    for &node in nodes {
        if is_reachable {
            cluster.network.heal_to_server(node, group);
        } else {
            cluster.network.cut_from_server(node, group);
        }
    }
}

fn page(cluster: &TestCluster, node: usize, path: &str) -> serde_json::Value {
    let answer = api::get(cluster.node(node).host(), node, &format!("/api/v1/{path}"));
    answer.map_or_default(|(_, page)| page)
}

fn wait_everybody_at(cluster: &TestCluster, nodes: &[usize], group: u32) {
    for &node in nodes {
        eventually(
            &format!("everybody has group {group} at node {node}"),
            || page(cluster, node, "stick_table")["entries"][0]["group"] == group,
        );
    }
}

fn wait_held(cluster: &TestCluster, nodes: &[usize]) {
    for &node in nodes {
        eventually(&format!("node {node} holds group 0"), || {
            let warnings = page(cluster, node, "health")["warnings"].to_string();
            warnings.contains("stays out until tcpffee enable")
        });
    }
}

#[test]
#[ignore = "needs root"]
fn everybody_moves_to_the_first_backup_at_the_verdict_although_nobody_connects() {
    for action in ["Disabled", "Draining"] {
        let check = format!("{CHECK}, rise = 1, fall_action = '{action}'");
        let cluster = started(
            &ALL,
            &format!("key = 'everybody'\nhealthchecks = [{{ {check} }}]"),
        );
        set_reachable(&cluster, &ALL, 0, false);
        wait_everybody_at(&cluster, &ALL, 2);
        set_reachable(&cluster, &ALL, 0, true);
        cluster.wait_status(&ALL, 0, "Up");
        assert_eq!(ALL.map(|node| ask(&cluster, 0, node, 5280)), ["2"; 3]);
    }
}

#[test]
#[ignore = "needs root"]
fn a_hold_reaches_a_node_that_was_away_and_outlasts_a_crash_of_all() {
    let mut cluster = started(
        &ALL,
        &format!("healthchecks = [{{ {CHECK}, rise = 'manual' }}]"),
    );
    cluster.kill(&[3]);
    set_reachable(&cluster, &[1, 2], 0, false);
    wait_held(&cluster, &[1, 2]);
    eventually("the known client leaves the dead server", || {
        cluster.ask(0, &[2], Duration::from_secs(5))[0].group() == Some(2)
    });
    set_reachable(&cluster, &[1, 2], 0, true);
    cluster.kill(&[1, 2]);
    cluster.start(&ALL);
    wait_held(&cluster, &ALL);
    cluster.wait_healthy(&ALL);
    assert_eq!(ask(&cluster, 1, 3, 5280), "2");
    assert_eq!(cluster.node(3).subcommand(&["enable", "0"]).code, 0);
    cluster.wait_status(&ALL, 0, "Up");
    assert_eq!(ask(&cluster, 2, 1, 5280), "0");
}

#[test]
#[ignore = "needs root"]
fn the_survivor_of_a_pair_holds_and_moves_and_passes_both_on() {
    let check = format!("{CHECK}, rise = 'manual', fall_action = 'Disabled'");
    let mut cluster = started(
        &[1, 2],
        &format!("key = 'everybody'\nhealthchecks = [{{ {check} }}]"),
    );
    cluster.kill(&[2]);
    set_reachable(&cluster, &[1], 0, false);
    wait_held(&cluster, &[1]);
    wait_everybody_at(&cluster, &[1], 2);
    set_reachable(&cluster, &[1], 0, true);
    cluster.start(&[2]);
    wait_held(&cluster, &[1, 2]);
    wait_everybody_at(&cluster, &[1, 2], 2);
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_cut_off_from_everything_holds_and_moves_nothing() {
    let check = format!("{CHECK}, rise = 'manual', fall_action = 'Disabled'");
    let mut cluster = started(
        &[1, 2],
        &format!("key = 'everybody'\nhealthchecks = [{{ {check} }}]"),
    );
    cluster.cut_off(&[1]);
    (0..3).for_each(|group| set_reachable(&cluster, &[1], group, false));
    (0..3).for_each(|group| cluster.wait_status(&[1], group, "Disabled"));
    (0..3).for_each(|group| set_reachable(&cluster, &[1], group, true));
    cluster.heal();
    cluster.wait_healthy(&[1, 2]);
    (0..3).for_each(|group| cluster.wait_status(&[1, 2], group, "Up"));
}

#[test]
#[ignore = "needs root"]
fn without_checks_each_node_avoids_a_silent_server_after_one_try() {
    let cluster = started(&ALL, "");
    set_reachable(&cluster, &ALL, 0, false);
    for node in ALL {
        let first = 10 * node as u32;
        (first..first + 4).for_each(|client| assert_eq!(ask(&cluster, client, node, 5280), "2"));
        assert_eq!(page(&cluster, node, "")["totals"]["connect_failures"], 1);
    }
}

#[test]
#[ignore = "needs root"]
fn a_closed_connection_on_another_node_holds_no_client() {
    let service = format!("half_closed_timeout = 3600\nhealthchecks = [{{ {CHECK} }}]");
    let mut cluster = started(&ALL, &service);
    let _pooled = connect(&cluster, 0, (1, 5280), Vec::new());
    cluster.server(0).cut();
    cluster.stop_server(0);
    eventually("the client moves", || {
        cluster.ask(0, &[2], Duration::from_secs(5))[0].group() == Some(2)
    });
}
