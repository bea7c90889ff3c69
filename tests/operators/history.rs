//! What the log and `explain` say about a client's earlier groups.

use std::io::Write;

use crate::layouts::*;
use crate::services::Scene;
use crate::services::cluster::config;
use crate::support::cluster::network;
use crate::support::{Backend, client, eventually};

in_both_layouts! {
    each_move_has_both_groups_and_its_cause,
    a_filter_adds_first_assignments_and_expiries,
    a_mass_move_gets_one_summary,
}

const TWO: &str = "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'";

fn history_lines(site: &Site) -> Vec<String> {
    let lines = site.cluster.node(1).process().log.lines().into_iter();
    lines
        .filter(|it| it.contains("tcpffee::clients: "))
        .collect()
}

fn wait_line(site: &Site, text: &str) {
    eventually(text, || {
        history_lines(site).iter().any(|it| it.contains(text))
    });
}

fn each_move_has_both_groups_and_its_cause(mut site: Site) {
    let [first, _second] = [0, 1].map(|it| site.server(it, &[PORT], greet));
    let check = "groups.0.healthchecks = [{ interval = 0.2, fall = 2 }]";
    site.start(&format!("{TWO}\ngroups.1.backup = true\n{check}"));
    let client = network::client(0);
    let expect_move = |site: &Site, from: u32, to: u32, cause: &str| {
        assert_eq!(site.ask(0, PORT), to.to_string());
        wait_line(
            site,
            &format!("{client} moves from group {from} to group {to}: {cause}"),
        );
        let explained = site.command(&format!("explain {client}"));
        assert!(
            explained.contains(&format!("ago it left group {from}: {cause}")),
            "{explained}"
        );
        site.wait_closed();
    };
    assert_eq!(site.ask(0, PORT), "0");
    site.command("disable 0");
    expect_move(
        &site,
        0,
        1,
        "the group was Disabled: disabled by an operator",
    );
    site.command("enable 0");
    site.command(&format!("sticks remove {client}"));
    expect_move(&site, 1, 0, "removed by an operator");
    drop(first);
    site.wait_statuses(&["Draining"]);
    expect_move(&site, 0, 1, "the server was dead");
    let _third = site.server(2, &[PORT], greet);
    let without = config(site.peers, "ports = 5290\ngroups.2.portmap = '$2'");
    for node in site.cluster.running_nodes() {
        assert_eq!(site.cluster.node_mut(node).reload(&without).code, 0);
    }
    site.wait_statuses(&["Up"]);
    expect_move(&site, 1, 2, "the group was removed");
    assert_eq!(history_lines(&site).len(), 4);

    site.cluster.node_mut(1).upgrade();
    assert_eq!(site.ask(0, PORT), "2");
    assert_eq!(
        history_lines(&site).len(),
        4,
        "the replay of a log is no news"
    );
}

fn a_filter_adds_first_assignments_and_expiries(mut site: Site) {
    let _server = site.server(0, &[PORT], greet);
    site.start("[services.short]\nports = 5290\nexpiration = 3\ngroups.a.portmap = '$0'");
    site.command("log info,tcpffee::session=off,tcpffee::clients=debug");
    let (client, open) = (network::client(0), site.connect(0, PORT));
    assert_eq!(greeting(&open) + &site.ask(0, PORT), "00");
    drop(open);
    wait_line(&site, &format!("{client} gets group short/a"));
    wait_line(
        &site,
        &format!("{client} leaves group short/a: its stick expired"),
    );
    assert_eq!(history_lines(&site).len(), 2);
    assert!(
        site.command(&format!("explain {client}"))
            .contains("left group short/a: its stick expired")
    );
}

fn a_mass_move_gets_one_summary(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], greet));
    site.start(TWO);
    site.import(0..100, 0, 200);
    site.expect("sticks rebalance", &[]);
    wait_line(
        &site,
        "50 clients moved from group 0 to group 1: moved by an operator",
    );
    assert_eq!(history_lines(&site).len(), 1);
    site.import(100..101, 0, 200);
    site.import(100..101, 1, 200);
    site.command("disable 1");
    let _all = Vec::from_iter((0..100).map(|it| site.connect(it, PORT)));
    wait_line(
        &site,
        "clients moved from group 1 to group 0: the group was Disabled",
    );
    wait_line(
        &site,
        &format!("{} moves from group 0 to group 1", network::client(100)),
    );
}

#[test]
fn explain_names_a_loopback_address_and_a_hanging_server() {
    let mut scene = Scene::start("expiration = 300\nports = 5280\nservers = ['$a']");
    let explained = scene.command("explain 192.0.2.7");
    assert!(
        explained.contains("may fail") && explained.contains("bind_addr is the loopback address")
    );
    assert_eq!(scene.ask(0, 5280), "a");
    scene.stop_server("a");
    let _hanging = Backend::never_reading("a", scene.block.backend(0), &[5280]);
    let me = scene.block.client(0);
    for _ in 0..3 {
        client::connect(me, scene.block.listener(5280))
            .unwrap()
            .write_all(b"hello?")
            .unwrap();
    }
    eventually("explain names the hanging server", || {
        let explained = scene.command(&format!("explain {me}"));
        explained.contains("given up 3 connections") && explained.contains("the server may hang")
    });
}
