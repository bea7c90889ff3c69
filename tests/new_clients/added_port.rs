//! A port that is added before the servers have opened it takes no server out. Other ports do.

use crate::layouts::{PORT, SECOND, Site, greet, in_both_layouts};
use crate::services::cluster::config;
use crate::support::eventually;

in_both_layouts! {
    an_added_port_is_ignored_until_half_of_the_servers_have_opened_it,
    all_ports_count_at_a_first_start,
}

const WARNING: &str = "health checks ignore port 5291";

fn file(ports: &str) -> String {
    format!(
        "ports = [{ports}]\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'\ngroups.2.portmap = '$2'\n\
         healthchecks = [{{ interval = 0.2, timeout = 5, fall = 2, rise = 1 }}]"
    )
}

fn nodes(site: &Site) -> Vec<usize> {
    Vec::from_iter(1..=site.peers.len().max(1))
}

/// Waits until the last server has failed at the added port more often than `fall` allows, and expects
/// that all nodes only warn.
fn expect_ignored(site: &Site) {
    for node in nodes(site) {
        let target = || site.page_of(node, "healthchecks")[2]["targets"][1].clone();
        let before = target()["failed"].as_u64().unwrap();
        eventually("the port fails", || {
            target()["failed"].as_u64() > Some(before + 2)
        });
        assert_eq!(target()["ignored"], true);
        eventually("the node is healthy and ready, and warns", || {
            let health = site.page_of(node, "health");
            health["status"] == "ok"
                && health["warnings"].to_string().contains(WARNING)
                && site.page_of(node, "ready")["ready"] == true
        });
    }
    site.wait_statuses(&["Up"; 3]);
}

fn an_added_port_is_ignored_until_half_of_the_servers_have_opened_it(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&file("5290"));
    let known = site.ask_all(0..3);
    let both = config(site.peers, &file("5290, 5291"));
    site.cluster.reload(&both, &nodes(&site));
    let _first = site.server(0, &[SECOND], greet);
    expect_ignored(&site);
    site.expect("status", &[WARNING, "connection refused"]);
    assert_eq!(site.ask_all(0..3), known);
    assert!(!site.ask_all(3..6).contains('-'));

    site.cluster.node_mut(1).upgrade();
    expect_ignored(&site);
    site.expect("drain 2", &[]);
    let waited = site.command("enable 2 --wait --timeout 2");
    assert!(waited.contains(":5291 has failed"), "{waited}");
    site.expect("enable 2", &[]);

    let _second = site.server(1, &[SECOND], greet);
    site.wait_statuses(&["Up", "Up", "Draining"]);
    eventually("the warning ends", || {
        !site.command("status").contains(WARNING)
    });
}

/// Only the last server is active. The two standbys listen on the first port alone.
fn all_ports_count_at_a_first_start(mut site: Site) {
    let _standbys = [0, 1].map(|it| site.server(it, &[PORT], greet));
    let _active = site.server(2, &[PORT, SECOND], greet);
    site.start(&file("5290, 5291"));
    site.wait_statuses(&["Draining", "Draining", "Up"]);
    assert!(!site.command("status").contains(WARNING));
}
