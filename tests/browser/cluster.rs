//! The dashboard and `tcpffee status` show nodes that hang, and what the loss of the majority does.

use std::time::Duration;

use super::{count, open_node};
use crate::services::cluster::{ask, config};
use crate::support::cluster::{TestCluster, api, network};
use crate::support::wait::eventually_within;
use crate::support::{PATIENCE, eventually};

#[test]
#[ignore = "takes long, needs root and chromium"]
fn a_hung_proxy_and_a_hung_witness_are_warned_of() {
    // Five nodes keep their majority without two, so both cases share the wait of 60 s.
    let file = config(&[1, 2, 3, 4, 5], "ports = 5280\nservers = '$0'").witness(5);
    let mut nodes = TestCluster::new(5, 1, file.clone());
    nodes.node_mut(5).launch(&file);
    nodes.start(&[1, 2, 3, 4]);
    nodes.wait_all_voters();
    let get = |node, page| api::get(nodes.node(node).host(), node, page).unwrap();
    let status = |node| nodes.node(node).subcommand(&["status"]).text;
    let warning = |node| format!("({}) does not answer", network::address(node));
    let warns = |node, of| status(node).contains(&warning(of));

    (4..=5).for_each(|it| nodes.node(it).pause());
    // A new leader counts the 60 s again, and a busy machine may cause an election.
    eventually_within(Duration::from_secs(120) + PATIENCE, "the warnings", || {
        std::thread::sleep(Duration::from_secs(1));
        let warns_of_witness = (1..=3).any(|it| warns(it, 5));
        warns_of_witness && (1..=3).all(|it| warns(it, 4))
    });
    for node in 1..=3 {
        eventually("the node is healthy and ready", || {
            ["/api/v1/health", "/api/v1/ready"].map(|it| get(node, it).0) == [200, 200]
        });
        assert!((1..=3).all(|of| !warns(node, of)), "{}", status(node));
    }
    eventually("the table of nodes says so", || {
        status(1).contains("  does not answer\n")
    });

    let mut browser = open_node(&nodes, 1);
    let state = "#raft-groups tr:nth-child(4) td:last-child";
    browser.wait_text("#verdict-concerns", &warning(4));
    browser.wait_text(state, "does not answer");
    assert_eq!(
        count(&mut browser, &format!("{state} [data-level=good]")),
        0
    );
    assert_eq!(count(&mut browser, ".raft .line [data-level=good]"), 0);

    (4..=5).for_each(|it| nodes.node(it).resume());
    browser.wait_text(state, "connected");
    eventually("the warnings end", || {
        (1..=3).all(|it| !status(it).contains("does not answer"))
    });
}

#[test]
#[ignore = "needs root and chromium"]
fn without_a_majority_the_services_that_reset_clients_are_marked() {
    let file = "no_quorum_after = 1\nservices.any = { ports = 5280, sticky = false, servers = '$0' }\n\
                services.app = { ports = 5281, servers = '$1' }";
    let mut nodes = TestCluster::started_with(config(&[1, 2, 3], file), 3);
    let status = |nodes: &TestCluster| nodes.node(1).subcommand(&["status"]).text;
    assert!(!status(&nodes).contains("resets all clients"));
    nodes.kill(&[2, 3]);
    eventually(
        "the node has had no lease for longer than the setting",
        || {
            let raft = api::get(nodes.node(1).host(), 1, "/api/v1/raft");
            raft.is_some_and(|(_, it)| it["node"]["without_lease_seconds"].as_f64() > Some(4.0))
        },
    );
    let mut browser = open_node(&nodes, 1);
    browser.wait_text("#services [data-level=bad] b", "app");
    browser.wait_text("#services [data-level=bad] .status", "resets all clients");
    browser.wait_text("#services [data-level=good] b", "any");
    assert_eq!(ask(&nodes, 0, 1, 5280), "0");
    assert_eq!(status(&nodes).matches("resets all clients").count(), 1);
    assert!(
        !browser
            .text("#cluster-serving")
            .contains("take new clients")
    );

    browser.wait_text(
        "#cluster-banner",
        "in services with sticks, clients are reset",
    );
    let seconds_ago = browser.evaluate(
        r"const [, day, time] = /since ([\d-]+ )?([\d:]+);/.exec(document.getElementById('cluster-banner').textContent);
          (Date.now() - new Date(`${day ?? new Date().toDateString()} ${time}`)) / 1000",
    );
    assert!(seconds_ago.as_f64() > Some(4.0), "{seconds_ago}");
}
