//! The dashboard and `tcpffee status` show nodes that hang, and what the loss of the majority does.

use std::time::Duration;

use super::{count, open_node};
use crate::services::cluster::{ask, config};
use crate::support::cluster::{TestCluster, api, network};
use crate::support::wait::eventually_within;
use crate::support::{PATIENCE, eventually, http};

#[test]
#[ignore = "takes long, needs root and chromium"]
fn every_node_warns_of_a_hung_proxy_and_a_hung_witness() {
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

    // The shipped alert `TcpffeeClusterNodeDown` fires for each of these series that is 0.
    let alerted = |node| {
        let server = (network::address(node), 2340).into();
        let host = nodes.node(node).host();
        let metrics = host.run(move || http::get(server, "/metrics").text());
        let zeros = Vec::from_iter(metrics.lines().filter(|it| {
            it.starts_with("tcpffee_raft_member_connected{")
                && it.contains(r#"raft="stick_table""#)
                && it.ends_with(" 0")
        }));
        let host_label = |of| format!(r#"host="{}""#, network::address(of));
        Vec::from_iter((1..=5).filter(|&of| zeros.iter().any(|it| it.contains(&host_label(of)))))
    };

    (4..=5).for_each(|it| nodes.node(it).pause());
    eventually_within(Duration::from_secs(65) + PATIENCE, "the warnings", || {
        std::thread::sleep(Duration::from_secs(1));
        (1..=3).all(|it| warns(it, 4) && warns(it, 5))
    });
    for node in 1..=3 {
        eventually("the node is healthy and ready", || {
            ["/api/v1/health", "/api/v1/ready"].map(|it| get(node, it).0) == [200, 200]
        });
        assert!((1..=3).all(|of| !warns(node, of)), "{}", status(node));
        eventually("the metric is 0", || alerted(node) == [4, 5]);
    }
    eventually("the table of nodes says so", || {
        status(1).contains("  does not answer\n")
    });

    let leads = |node| nodes.node(node).raft_status().unwrap().role == "leader";
    let follower = (1..=3).find(|&it| !leads(it)).unwrap();
    let mut browser = open_node(&nodes, follower);
    let state = |node| format!("#raft-groups tr:nth-child({node}) td:last-child");
    for node in 4..=5 {
        browser.wait_text("#verdict-concerns", &warning(node));
        browser.wait_text(&state(node), "does not answer");
        let good = format!("{} [data-level=good]", state(node));
        assert_eq!(count(&mut browser, &good), 0);
    }
    assert_eq!(count(&mut browser, ".raft .line [data-level=good]"), 0);

    (4..=5).for_each(|it| nodes.node(it).resume());
    (4..=5).for_each(|it| browser.wait_text(&state(it), "connected"));
    eventually("the warnings end", || {
        (1..=5).all(|it| !status(it).contains("does not answer"))
            && (1..=3).all(|it| alerted(it).is_empty())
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
