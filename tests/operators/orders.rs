//! How long a `drain` or `disable` lasts.

use crate::layouts::{PORT, SECOND, Site, greet, in_both_layouts};
use crate::services::cluster::config;
use crate::support::cluster::network;
use crate::support::{eventually, named_service};

const TOP_LEVEL: &str = "ports = 5290\nservers = ['$0', '$1', '$2']\n";
const WITHOUT_TWO: &str = "ports = 5290\nservers = ['$2']\n";
const ALL_UP: [&str; 3] = ["Up"; 3];
const TWO_OUT: [&str; 3] = ["Draining", "Disabled", "Up"];

in_both_layouts! {
    a_plain_order_outlasts_reloads_restarts_and_crashes_until_enable,
    only_a_kept_order_outlasts_the_removal_of_its_group,
    a_renamed_service_inherits_the_orders_and_a_second_service_does_not,
    an_inherited_order_does_not_stay_with_the_former_name,
    both_halves_of_a_split_service_have_its_orders,
    a_service_on_other_ports_inherits_no_order_from_a_retired_one,
    waiting_leaves_a_disable_in_force_and_a_plain_drain_does_not,
}

fn nodes(site: &Site) -> Vec<usize> {
    Vec::from_iter(1..=site.peers.len().max(1))
}

/// Runs `command` on the last node for the group of `server`.
#[track_caller]
fn order(site: &Site, command: &str, server: u32) {
    let address = network::server(server);
    site.expect(&format!("{command} --host {address}"), &[]);
}

/// Waits until each of `nodes` shows the statuses `wanted` for the servers of `service`.
#[track_caller]
fn wait_statuses(site: &Site, nodes: &[usize], service: Option<&str>, wanted: &[&str]) {
    let statuses = |node| {
        let page = site.page_of(node, "groups");
        let groups = page.as_array().unwrap().iter();
        let mut groups = Vec::from_iter(groups.filter(|it| {
            let name = it["service"].as_str();
            name.filter(|&name| name != named_service::SERVICE) == service
        }));
        groups.sort_by_key(|it| it["name"].to_string());
        Vec::from_iter(groups.iter().map(|it| it["status"].clone()))
    };
    eventually(&format!("the groups of {service:?} are {wanted:?}"), || {
        nodes.iter().all(|&node| statuses(node) == wanted)
    });
}

fn reload(site: &mut Site, nodes: &[usize], file: &str) {
    site.cluster.reload(&config(site.peers, file), nodes);
}

/// Gives an order that changes nothing on each node. It returns when the Raft log has all that the
/// node had to send.
fn await_log(site: &Site) {
    let address = network::server(2).to_string();
    for node in [nodes(site), nodes(site)].concat() {
        let command = ["enable", "--host", &address];
        super::expect(&site.cluster.node(node).subcommand(&command), 0, &[]);
    }
}

fn a_plain_order_outlasts_reloads_restarts_and_crashes_until_enable(mut site: Site) {
    site.start(TOP_LEVEL);
    let (all, last) = (nodes(&site), nodes(&site).len());
    order(&site, "drain", 0);
    order(&site, "disable", 1);
    let check = |site: &Site, wanted: [&str; 3]| {
        await_log(site);
        wait_statuses(site, &all, None, &wanted);
    };
    for file in [TOP_LEVEL, &format!("deny = '192.0.2.7'\n{TOP_LEVEL}")] {
        reload(&mut site, &[1], file);
        check(&site, TWO_OUT);
    }
    site.cluster.node_mut(last).stop();
    site.cluster.start(&[last]);
    check(&site, TWO_OUT);
    site.cluster.kill(&all);
    site.cluster.start(&all);
    check(&site, TWO_OUT);

    order(&site, "enable", 0);
    order(&site, "enable", 1);
    site.cluster.kill(&[last]);
    site.cluster.start(&[last]);
    check(&site, ALL_UP);
}

fn only_a_kept_order_outlasts_the_removal_of_its_group(mut site: Site) {
    site.start(TOP_LEVEL);
    let all = nodes(&site);
    order(&site, "drain", 0);
    order(&site, "drain --keep", 1);
    order(&site, "disable", 1);
    let remove_and_add = |site: &mut Site, nodes: &[usize]| {
        for file in [WITHOUT_TWO, TOP_LEVEL] {
            reload(site, nodes, file);
            await_log(site);
        }
    };
    remove_and_add(&mut site, &all[1..]);
    wait_statuses(&site, &all, None, &TWO_OUT);
    remove_and_add(&mut site, &all);
    wait_statuses(&site, &all, None, &["Up", "Disabled", "Up"]);
}

fn a_renamed_service_inherits_the_orders_and_a_second_service_does_not(mut site: Site) {
    site.start(TOP_LEVEL);
    let all = nodes(&site);
    order(&site, "drain", 0);
    order(&site, "disable --keep", 1);
    let check = |site: &Site, service, wanted: [&str; 3]| {
        await_log(site);
        wait_statuses(site, &all, service, &wanted);
    };
    let renamed = format!("[services.ftp]\n{TOP_LEVEL}");
    let renamed_config = config(site.peers, &renamed);
    let answer = site.cluster.node_mut(1).reload(&renamed_config);
    super::expect(&answer, 0, &["inherits the order"]);
    reload(&mut site, &all, &renamed);
    check(&site, Some("ftp"), TWO_OUT);

    // The old name does not bring back an order that has ended since.
    order(&site, "enable", 1);
    site.cluster.kill(&all[..1]);
    reload(&mut site, &all[1..], TOP_LEVEL);
    site.cluster.start(&all[..1]);
    check(&site, None, ["Draining", "Up", "Up"]);

    let second = renamed.replace("5290", "5291");
    reload(&mut site, &all, &format!("{TOP_LEVEL}{second}"));
    check(&site, Some("ftp"), ALL_UP);
    check(&site, None, ["Draining", "Up", "Up"]);
}

fn an_inherited_order_does_not_stay_with_the_former_name(mut site: Site) {
    site.start(TOP_LEVEL);
    let all = nodes(&site);
    order(&site, "disable --keep", 1);
    let renamed = format!("[services.ftp]\n{}", TOP_LEVEL.replace("5290", "5291"));
    reload(&mut site, &all, &format!("[services.ftp]\n{TOP_LEVEL}"));
    await_log(&site);
    reload(&mut site, &all, &renamed);
    reload(&mut site, &all, &format!("{TOP_LEVEL}{renamed}"));
    await_log(&site);
    wait_statuses(&site, &all, Some("ftp"), &["Up", "Disabled", "Up"]);
    wait_statuses(&site, &all, None, &ALL_UP);
}

/// Returns a file with these services, each with its ports and three servers.
fn services(list: &[(&str, &str)]) -> String {
    let table = |(name, ports): &(&str, &str)| {
        format!("[services.{name}]\n{}", TOP_LEVEL.replace("5290", ports))
    };
    list.iter().map(table).collect()
}

/// Reloads all nodes. On the first, the dry run must print `forecast`, and the reload `report`.
#[track_caller]
fn reload_with_report(site: &mut Site, file: &str, forecast: &str, report: &str) {
    let (config, all) = (config(site.peers, file), nodes(site));
    let first = site.cluster.node_mut(1);
    let text = config.for_node(1).text();
    first.process_mut().write_config(&text);
    super::expect(&first.subcommand(&["reload", "--dry-run"]), 0, &[forecast]);
    super::expect(&first.reload(&config), 0, &[report]);
    reload(site, &all, file);
    await_log(site);
}

fn both_halves_of_a_split_service_have_its_orders(mut site: Site) {
    site.start(&services(&[("a", "[5290, 5291]")]));
    order(&site, "drain", 0);
    order(&site, "disable", 1);
    let heir = format!("group b/{}", network::server(1));
    let forecast = format!("would lose ports; {heir} would inherit the order");
    let split = services(&[("a", "5290"), ("b", "5291")]);
    reload_with_report(
        &mut site,
        &split,
        &forecast,
        &format!("{heir} inherits the order"),
    );
    let all = nodes(&site);
    wait_statuses(&site, &all, Some("a"), &TWO_OUT);
    wait_statuses(&site, &all, Some("b"), &TWO_OUT);

    // The saved ports also serve an edit that a restart applies.
    site.cluster.kill(&all);
    site.start(&services(&[("a", "5290"), ("c", "5291")]));
    await_log(&site);
    wait_statuses(&site, &all, Some("c"), &TWO_OUT);
}

fn a_service_on_other_ports_inherits_no_order_from_a_retired_one(mut site: Site) {
    site.start(&services(&[("ftp", "5290")]));
    order(&site, "drain", 0);
    order(&site, "disable --keep", 1);
    let forecast = "the order would end, because no group would inherit it";
    reload_with_report(
        &mut site,
        &services(&[("sftp", "5291")]),
        forecast,
        "no group inherits",
    );
    wait_statuses(&site, &nodes(&site), Some("sftp"), &ALL_UP);
}

fn waiting_leaves_a_disable_in_force_and_a_plain_drain_does_not(mut site: Site) {
    let _substitute = site.server(1, &[PORT, SECOND], greet);
    site.start(&services(&[("a", "5290"), ("b", "5291")]));
    let (all, server) = (nodes(&site), network::server(0));
    site.command(&format!("disable a/{server}"));
    wait_statuses(&site, &all, Some("a"), &["Disabled", "Up", "Up"]);
    for options in [
        format!("a/{server}"),
        format!("--host {server} --unless-last --keep"),
    ] {
        site.expect(
            &format!("drain {options} --wait"),
            &["Disabled", "is empty"],
        );
        wait_statuses(&site, &all, Some("a"), &["Disabled", "Up", "Up"]);
    }
    wait_statuses(&site, &all, Some("b"), &["Draining", "Up", "Up"]);
    order(&site, "drain", 0);
    wait_statuses(&site, &all, Some("a"), &["Draining", "Up", "Up"]);
}

#[test]
#[ignore = "needs root"]
fn only_the_first_node_that_splits_a_service_passes_its_orders_on() {
    let mut site = Site::new(&[1, 2, 3]);
    site.start(&services(&[("a", "[5290, 5291]")]));
    order(&site, "drain", 0);
    let split = services(&[("a", "5290"), ("b", "5291")]);
    reload(&mut site, &[1], &split);
    await_log(&site);
    site.command(&format!("disable a/{}", network::server(1)));
    wait_statuses(&site, &[1, 2, 3], Some("a"), &TWO_OUT);
    // One late node applies the file by a reload, and the other by a restart.
    site.cluster.node_mut(3).stop();
    reload(&mut site, &[2], &split);
    site.cluster.start(&[3]);
    await_log(&site);
    wait_statuses(&site, &[1, 2, 3], Some("b"), &["Draining", "Up", "Up"]);
    wait_statuses(&site, &[1, 2, 3], Some("a"), &TWO_OUT);
}

#[test]
#[ignore = "needs root"]
fn a_node_that_was_down_during_a_rename_keeps_its_kept_order() {
    let mut site = Site::new(&[1, 2, 3]);
    site.start(TOP_LEVEL);
    order(&site, "disable --keep", 1);
    site.cluster.node_mut(3).stop();
    reload(&mut site, &[1, 2], &format!("[services.ftp]\n{TOP_LEVEL}"));
    site.command(&format!("enable --host {}", network::server(2)));
    site.cluster
        .node_mut(3)
        .launch(&config(site.peers, TOP_LEVEL));
    site.cluster.node_mut(3).wait_ready();
    await_log(&site);
    let group = site.page_of(3, &format!("groups/{}", network::server(1)));
    assert_eq!(group["status"], "Disabled", "{group}");
    assert!(group["reason"].to_string().contains("--keep"), "{group}");
}

#[test]
#[ignore = "needs root"]
fn an_enable_from_the_standalone_time_wins_over_an_inherited_order() {
    let mut site = Site::new(&[1, 2]);
    site.start(TOP_LEVEL);
    order(&site, "drain", 0);
    order(&site, "disable", 1);
    await_log(&site);
    site.cluster.kill(&[1, 2]);
    let renamed = format!("[services.ftp]\n{TOP_LEVEL}");
    site.cluster.node_mut(2).launch(&config(&[], &renamed));
    site.cluster.node_mut(2).wait_ready();
    order(&site, "enable", 1);
    site.cluster.node_mut(2).stop();

    for (node, file) in [(2, renamed.as_str()), (1, TOP_LEVEL)] {
        site.cluster
            .node_mut(node)
            .launch(&config(site.peers, file));
    }
    for node in [1, 2] {
        site.cluster.node_mut(node).wait_ready();
    }
    await_log(&site);
    reload(&mut site, &[1], &renamed);
    await_log(&site);
    wait_statuses(&site, &[1, 2], Some("ftp"), &["Draining", "Up", "Up"]);
}

#[test]
#[ignore = "needs root"]
fn a_node_that_renames_a_service_late_does_not_undo_a_newer_order() {
    let mut site = Site::new(&[1, 2, 3]);
    site.start(TOP_LEVEL);
    order(&site, "drain", 0);
    order(&site, "disable", 1);
    let renamed = format!("[services.ftp]\n{TOP_LEVEL}");
    reload(&mut site, &[2, 3], &renamed);
    order(&site, "enable", 0);
    reload(&mut site, &[1], &renamed);
    await_log(&site);
    wait_statuses(&site, &[1, 2, 3], Some("ftp"), &["Up", "Disabled", "Up"]);
}

#[test]
#[ignore = "needs root"]
fn only_the_orders_that_a_node_got_while_it_was_standalone_win_when_it_rejoins() {
    let file = "ports = 5290\nservers = ['$0', '$1', '$2', '$3']\n";
    let mut site = Site::new(&[1, 2, 3]);
    site.start(file);
    for (command, server) in [("enable", 0), ("disable", 1), ("disable", 3)] {
        order(&site, command, server);
    }
    site.cluster.node_mut(3).stop();
    site.cluster.node_mut(3).launch(&config(&[], file));
    site.cluster.node_mut(3).wait_ready();
    wait_statuses(&site, &[3], None, &["Up", "Disabled", "Up", "Disabled"]);
    order(&site, "drain", 0);
    order(&site, "enable", 1);
    site.cluster.wait_healthy(&[1, 2]);
    let server = network::server(3);
    site.command(&format!("enable {server}"));

    site.cluster.node_mut(3).stop();
    site.cluster.start(&[3]);
    await_log(&site);
    wait_statuses(&site, &[1, 2, 3], None, &["Draining", "Up", "Up", "Up"]);
}

#[test]
#[ignore = "needs root"]
fn a_plain_order_ends_if_every_node_removes_its_group_without_a_leader_and_restarts() {
    let mut site = Site::new(&[1, 2]);
    site.start(TOP_LEVEL);
    order(&site, "drain", 0);
    order(&site, "disable --keep", 1);
    await_log(&site);
    site.cluster.kill(&[1, 2]);
    let without_two = config(site.peers, WITHOUT_TWO);
    for node in [1, 2] {
        let node = site.cluster.node_mut(node);
        node.launch(&without_two);
        node.wait_ready();
        node.stop();
    }
    site.cluster.config = without_two;
    site.cluster.start(&[1, 2]);
    await_log(&site);
    reload(&mut site, &[1, 2], TOP_LEVEL);
    await_log(&site);
    wait_statuses(&site, &[1, 2], None, &["Up", "Disabled", "Up"]);
}
