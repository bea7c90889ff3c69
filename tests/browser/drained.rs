//! A card or `tcpffee status` may call a server drained only if no node and no other group uses it.

use super::{open_node, open_scene};
use crate::services::{Scene, cluster};
use crate::support::cluster::{TestCluster, network};
use crate::support::eventually;

#[test]
#[ignore = "needs root and chromium"]
fn a_server_with_connections_through_another_node_is_not_called_drained() {
    let file = "services.any = { ports = 5280, sticky = false, servers = '$0' }\n\
                services.app = { ports = 5281, expiration = 6, servers = '$1', drain_timeout = 900 }";
    let nodes = TestCluster::started_with(cluster::config(&[1, 2, 3], file), 3);
    let _held = [5280, 5281].map(|port| cluster::connect(&nodes, 0, (2, port), Vec::new()));
    let [any, app] =
        [("any", 0), ("app", 1)].map(|(name, it)| format!("{name}/{}", network::server(it)));
    let order = |verb, group| assert_eq!(nodes.node(1).subcommand(&[verb, group]).code, 0);
    let wait_status = |node, words: &str| {
        eventually(words, || {
            nodes
                .node(node)
                .subcommand(&["status"])
                .text
                .contains(words)
        });
    };
    let mut browser = open_node(&nodes, 1);
    order("drain", &any);
    let advice = format!("may still have others. To ask all nodes, run tcpffee drain {any} --wait");
    browser.wait_text("#groups", &advice);
    wait_status(1, "no client left on this node");

    order("drain", &app);
    let words = "1 stick left, 0 connections on this node, and some on other nodes";
    browser.wait_text("#groups", words);
    wait_status(1, words);
    assert!(!browser.text("main").contains("switched off"));
    // A node's own hold hides no time.
    wait_status(2, "1 stick left, 1 connection on this node, empty in ");

    order("disable", &app);
    browser.wait_text("#groups", "0 connections still open on this node");
    wait_status(1, "; 0 connections on this node\n");
}

#[test]
#[ignore = "needs chromium"]
fn a_drain_has_an_age_until_a_restart() {
    let file = "expiration = 300\nports = 5280\nservers = '$a'";
    let mut scene = Scene::start(file);
    scene.ask(0, 5280);
    scene.command(&format!("drain {}", scene.block.backend(0)));
    let mut browser = open_scene(&scene);
    browser.wait_text("#groups .progress", "Draining for ");
    let may_be_older = |scene: &Scene| scene.list("groups")[0]["draining"]["may_be_older"].clone();
    scene.proxy.upgrade();
    assert_eq!(may_be_older(&scene), false);
    let mut scene = scene.restart(file);
    browser.wait_text(
        "#groups .progress",
        "Draining: 1 stick, 0 connections left, empty in ",
    );
    scene.proxy.upgrade();
    assert_eq!(may_be_older(&scene), true);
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
