//! A card or `tcpffee status` may call a server drained only if no node and no other group uses it.

use super::{open, open_scene};
use crate::services::{Scene, cluster};
use crate::support::cluster::{TestCluster, network};
use crate::support::eventually;

#[test]
#[ignore = "needs root and chromium"]
fn a_server_with_connections_through_another_node_is_not_called_drained() {
    let file = "ports = 5280\nsticky = false\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'";
    let nodes = TestCluster::started_with(cluster::config(&[1, 2, 3], file), 3);
    let (group, _held) = cluster::connect(&nodes, 0, (2, 5280), Vec::new());
    let node = nodes.node(1);
    assert_eq!(node.subcommand(&["drain", &group]).code, 0);
    let mut browser = node.host().run(open);
    browser.go(&format!("http://{}:2340/", network::address(1)));
    let words = "no client left on this node";
    browser.wait_text(&format!("[data-group=\"{group}\"] .progress"), words);
    assert!(!browser.text("main").contains("switched off"));
    let status = node.subcommand(&["status"]).text;
    assert!(status.contains(words), "{status}");
}

#[test]
#[ignore = "needs chromium"]
fn a_server_is_drained_when_its_last_group_is_and_stays_so_when_it_stops() {
    let mut scene = Scene::start(
        "[services.readers]\nports = 5280\nsticky = false\ngroups.a.portmap = '$a'\n\
         healthchecks = [{ interval = 1, fall = 1 }]\n\
         [services.writer]\nports = 5281\nsticky = false\ngroups.a.portmap = '$a'",
    );
    let (_, held) = scene.open(0, 5281, b"");
    let status = |scene: &Scene| scene.proxy.subcommand(&["status"]).text;
    scene.command("drain readers/a");
    scene.command("drain writer/a");
    let mut browser = open_scene(&scene);
    browser.wait_text("#groups .progress", "but group writer/a uses the server");
    assert!(status(&scene).contains("but group writer/a uses the server"));
    scene.close(held);
    browser.wait_text("#groups .progress", "may be switched off");
    eventually("status agrees", || status(&scene).contains("; drained\n"));

    let stopped = browser.evaluate("new Date().toTimeString().slice(0, 8)");
    scene.stop_server("a");
    browser.wait_text("#groups .status", "Failing");
    browser.wait_text("#groups .progress", "Drained");
    let reason = browser.text("#groups .reason");
    let (_, since) = reason.rsplit_once("since ").unwrap();
    assert!(Some(since) >= stopped.as_str(), "{since} {stopped}");
}

#[test]
fn a_server_is_in_use_while_a_connection_from_before_a_reload_lasts() {
    let file = |readers: &str, writer: &str| {
        format!(
            "[services.readers]\nports = 5280\nsticky = false\n{readers}\n\
             [services.writer]\nports = 5281\nsticky = false\n{writer}"
        )
    };
    let readers = "groups.first.portmap = '$a'\ngroups.second.portmap = '$b'";
    // The writer's group gets another address, or is removed.
    for writer in ["groups.old.portmap = '$c'", "groups.new.portmap = '$c'"] {
        let mut scene = Scene::start(&file(readers, "groups.old.portmap = '$a'"));
        let (_, held) = scene.open(0, 5281, b"");
        scene.reload(&file(readers, writer));
        scene.command("drain readers/first");
        scene.command("drain readers/second");
        let is_unused = |group| scene.of_group(group, "server_unused") == true;
        eventually("the other server is unused", || is_unused("second"));
        assert!(!is_unused("first"), "{writer}");
        scene.close(held);
        eventually("the server is unused", || is_unused("first"));
    }
}
