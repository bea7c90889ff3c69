//! Nobody is refused whom a server could take.

use crate::layouts::*;
use crate::services::cluster::config;
use crate::support::{eventually, netns};

in_both_layouts! {
    after_an_outage_one_pass_brings_back_each_group_without_an_order,
    an_earlier_pass_counts_at_the_first_failed_check_of_the_last_server,
    everybody_waits_for_rise_after_an_outage,
    a_new_client_waits_for_the_only_server,
    a_queue_has_no_limit_of_its_own,
    without_a_local_port_new_clients_get_another_server_but_no_backup,
}

const CHECK: &str = "healthchecks = [{ interval = 0.2, timeout = 0.2, fall = 2, rise = 1000 }]";
const GROUPS: &str = "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'";

/// Waits for each node's own check. The votes of some nodes already change the group's status.
fn wait_check_state(site: &Site, group: usize, state: &str) {
    let has_state =
        |&node: &usize| site.page_of(node, "healthchecks")[group]["targets"][0]["state"] == state;
    eventually(&format!("the check is {state} on all nodes"), || {
        site.peers.iter().all(has_state)
    });
}

/// Starts the server of a group, which must stay out although its check passes several times.
fn expect_to_stay_out(site: &Site, group: usize) {
    wait_check_state(site, group, "failing");
    let _server = site.server(group as u32, &[PORT], greet);
    eventually("the check passes", || {
        let target = &site.page("healthchecks")[group]["targets"][0];
        target["last_result"] == "passed" && target["streak"].as_u64() >= Some(4)
    });
    assert_eq!(site.page("groups")[group]["status"], "Draining");
}

fn after_an_outage_one_pass_brings_back_each_group_without_an_order(mut site: Site) {
    let servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!("{GROUPS}\ngroups.2.portmap = '$2'\n{CHECK}"));
    site.command("disable 2");
    drop(servers);
    site.wait_statuses(&["Draining", "Draining", "Disabled"]);
    (0..2).for_each(|it| wait_check_state(&site, it, "failing"));
    let _first = [0, 2].map(|it| site.server(it, &[PORT], greet));
    site.wait_statuses(&["Up", "Draining", "Disabled"]);
    let later = site.server(1, &[PORT], greet);
    site.wait_statuses(&["Up", "Up", "Disabled"]);
    assert_eq!(site.ask_all(0..2), "01");

    wait_check_state(&site, 1, "passing");
    drop(later);
    site.wait_statuses(&["Up", "Draining"]);
    expect_to_stay_out(&site, 1);
}

fn an_earlier_pass_counts_at_the_first_failed_check_of_the_last_server(mut site: Site) {
    let second = site.server(1, &[PORT], greet);
    let file = |interval| {
        format!(
            "{GROUPS}\ngroups.0.healthchecks = [{{ interval = {interval}, fall = 1, rise = 1000 }}]\n\
             groups.1.healthchecks = [{{ interval = 0.5, timeout = 0.5, fall = 1000 }}]"
        )
    };
    site.start(&file(600));
    site.wait_statuses(&["Draining", "Up"]);
    wait_check_state(&site, 0, "failing");
    // The edited check runs once at the reload, and not again during the test.
    let _first = site.server(0, &[PORT], greet);
    for node in 1..=site.peers.len().max(1) {
        let reloaded = site
            .cluster
            .node_mut(node)
            .reload(&config(site.peers, &file(601)));
        assert_eq!(reloaded.code, 0);
        eventually("the check passes", || {
            site.page_of(node, "healthchecks")[0]["targets"][0]["last_result"] == "passed"
        });
    }
    site.wait_statuses(&["Draining", "Up"]);
    drop(second);
    site.wait_statuses(&["Up", "Up"]);
    assert_eq!(site.ask(0, PORT), "0");
}

fn everybody_waits_for_rise_after_an_outage(mut site: Site) {
    let server = site.server(0, &[PORT], greet);
    site.start(&format!("{GROUPS}\nkey = 'everybody'\n{CHECK}"));
    drop(server);
    site.wait_statuses(&["Draining", "Draining"]);
    expect_to_stay_out(&site, 0);
}

fn a_new_client_waits_for_the_only_server(mut site: Site) {
    site.start(
        "connect_timeout = 30\nports = 5290\nudp_ports = 5290\nservers = ['$0']\n\
         services.loose = { ports = 5291, sticky = false, servers = ['$0'] }",
    );
    let (streams, sender) = (
        [PORT, SECOND].map(|it| site.connect(0, it)),
        site.udp_client(1),
    );
    sender.send(b"hello");
    eventually("all three ports have refused", || {
        let status = site.command("status");
        status.contains("1 other port") && status.contains("clients of port 5291")
    });
    let _servers = (site.server(0, &[PORT, SECOND], greet), site.udp_server(0));
    assert_eq!(streams.each_ref().map(greeting), ["0", "0"]);
    assert_eq!(sender.receive(), b"hello");
}

fn a_queue_has_no_limit_of_its_own(mut site: Site) {
    let _server = site.server(0, &[PORT], greet);
    site.start(
        "ports = 5290\nqueue_timeout = 60\ngroups.0 = { portmap = '$0', max_connections = 2 }",
    );
    let first = [0, 1].map(|it| site.connect(it, PORT));
    assert_eq!(first.each_ref().map(greeting), ["0", "0"]);
    let waiting = Vec::from_iter((0..1_100).map(|it| site.connect(it % 100, PORT)));
    eventually("all wait", || {
        site.command("status").contains("waiting connections: 1100")
    });
    for stream in waiting.iter().chain(&first) {
        stream.shutdown(std::net::Shutdown::Write).unwrap();
    }
    assert!(waiting.iter().all(|it| greeting(it) == "0"));
}

fn without_a_local_port_new_clients_get_another_server_but_no_backup(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!(
        "{GROUPS}\ngroups.0.weight = 100\ngroups.2 = {{ portmap = '$2', backup = true }}"
    ));
    // Another client makes server 0 the lighter one, also when it has run out of ports.
    site.import(9..10, 1, 200);
    site.wait_sticks(1);
    let narrow = || netns::sysctl("net.ipv4.ip_local_port_range", "20000 20003");
    site.cluster.node(1).host().run(narrow);
    let open = |client| {
        let stream = site.connect(client, PORT);
        (greeting(&stream), stream)
    };
    let (names, _open): (String, Vec<_>) = [0; 4].map(open).into_iter().unzip();
    assert_eq!(names, "0000");
    let at_once = [1, 1, 2].map(|it| site.connect(it, PORT));
    assert_eq!(at_once.each_ref().map(greeting), ["1"; 3]);
    assert_eq!(site.ask(0, PORT), "-", "a known client keeps its group");
    let (name, _last) = open(4);
    assert_eq!(name + &site.ask(5, PORT), "1-");
}
