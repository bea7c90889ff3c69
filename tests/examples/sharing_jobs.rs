//! The everyday jobs of docs/OPERATING.md that decide which clients and services share a server.

use super::jobs::{PORTS, Site, job, loopback, proxy, quoted, section};
use super::page::read;
use crate::support::eventually;
use crate::support::udp::{UdpClient, UdpServer};

const TOP: &str = "bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 300\n";
const CHECK: &str = "healthchecks = [{ interval = 1, timeout = 1, rise = 1 }]\n";
const GROUPS: &str = "[groups.alder]\nportmap = '127.0.0.11'
[groups.birch]\nportmap = '127.0.0.12'
[groups.cedar]\nportmap = '127.0.0.13'\n";

/// The status of the group with this name, in any service.
fn status(site: &Site, group: &str) -> String {
    let filter = format!(".groups[] | select(.name == \"{group}\") | .status");
    let found = site.run(format!("tcpffee status --json | jq -j '{filter}'"));
    assert!(!found.is_empty(), "there is no group {group}");
    found
}

#[test]
#[ignore = "needs root and jq"]
fn only_the_commands_for_one_group_leave_the_other_groups_of_its_machine_out() {
    let [take_out, bring_back] = job("Take one group out, and bring it back");
    let [_, bring_back_machine] = job("Take a server out for maintenance, and bring it back");
    let site = Site::start(&format!(
        "{TOP}{CHECK}{GROUPS}[services.next]\nports = 5281\n{CHECK}
        groups.good.portmap = '127.0.0.11'
        groups.ordered.portmap = '127.0.0.12'
        groups.unfinished = {{ portmap = '127.0.0.12:5282', disabled = true }}"
    ));
    // New clients avoid a server until its check has passed once.
    site.run("for group in alder birch cedar; do tcpffee enable $group --wait; done");
    site.run("tcpffee disable next/ordered");
    let others = || ["ordered", "unfinished"].map(|it| status(&site, it));
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    site.run(take_out);
    assert_eq!(site.load(12), [6, 0, 6, 0]);
    site.run(bring_back);
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    assert_eq!(others(), ["Disabled"; 2]);
    site.run(bring_back_machine);
    assert_eq!(others(), ["Up"; 2]);
}

#[test]
#[ignore = "needs root and jq"]
fn one_of_two_servers_on_one_machine_is_taken_out_by_its_name() {
    let [take_out, bring_back] = job("Take one group out, and bring it back");
    let [take_out_machine, _] = job("Take a server out for maintenance, and bring it back");
    let site = Site::start(&format!(
        "{TOP}{CHECK}groups.alder.portmap = '127.0.0.12:5281'\ngroups.birch.portmap = '127.0.0.12'"
    ));
    site.run("tcpffee enable --host 127.0.0.12 --wait");
    assert!(!site.machine.shell(&take_out_machine).is_success);
    let statuses = || ["alder", "birch"].map(|it| status(&site, it));
    site.run(take_out);
    assert_eq!(statuses(), ["Up", "Draining"]);
    site.run(bring_back);
    assert_eq!(statuses(), ["Up", "Up"]);
}

#[test]
#[ignore = "needs root"]
fn a_second_group_pins_one_client_and_moves_no_other() {
    let [group, commands] = job("Keep one client on one server");
    let site = Site::start(&format!("{TOP}{GROUPS}"));
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    site.run("tcpffee sticks move 127.0.0.5 alder");
    let others = || Vec::from_iter((6..=12).map(|last| site.server_of(last)));
    let before = others();
    assert!(before.contains(&"birch".to_owned()));
    site.machine.configure(&format!("{TOP}{GROUPS}{group}"));
    site.run(&commands);
    assert_eq!(site.server_of(5), "birch");
    assert_eq!(others(), before);

    site.run("tcpffee disable --host 127.0.0.12");
    assert_ne!(site.server_of(5), "birch");
}

#[test]
#[ignore = "needs root"]
fn other_clients_leave_a_group_that_is_reserved() {
    let site = Site::start(&format!("{TOP}{GROUPS}"));
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    let reserved = GROUPS.replace("[groups.birch]", "[groups.birch]\nclients = '127.0.0.5'");
    site.machine.configure(&format!("{TOP}{reserved}"));
    site.run("tcpffee reload");
    assert_eq!(site.load(12)[1], 1);
}

#[test]
#[ignore = "needs root"]
fn a_second_group_pins_one_sender_while_other_datagrams_reach_all_servers() {
    let [group, _] = job("Keep one client on one server");
    let top = "bind_addr = '127.0.0.1'\nudp_ports = 5280\nsticky = false\nudp_responses = 0\n";
    let site = Site::start(&format!("{top}{GROUPS}{group}"));
    let (servers, [pinned, other]) = site.machine.host().run(|| {
        (
            [11, 12, 13].map(|last| UdpServer::start("collector", loopback(last), PORTS)),
            [5, 6].map(|last| UdpClient::new(loopback(last), proxy(PORTS[0]))),
        )
    });
    for _ in 0..30 {
        pinned.send(b"pinned");
        other.send(b"other");
    }
    let counts = |text: &[u8]| servers.each_ref().map(|it| it.count(text));
    eventually("all datagrams have arrived", || {
        servers.iter().map(|it| it.arrivals().len()).sum::<usize>() == 60
    });
    assert_eq!(counts(b"pinned"), [0, 30, 0]);
    assert_eq!(counts(b"other"), [10; 3]);
}

/// Adds dogwood as printed, and `setting`, to a file whose three servers have 30 clients each.
/// Returns how many of the next 24 new clients dogwood gets.
fn new_clients_of_an_added_server(setting: &str) -> usize {
    let [group, _] = job("Add a server and give it load");
    let site = Site::start(&format!("{TOP}{GROUPS}"));
    let _open = Vec::from_iter((1..=90).map(|last| site.connect(last)));
    site.machine
        .configure(&format!("{setting}\n{TOP}{GROUPS}{group}"));
    site.run("tcpffee reload");
    let new = Vec::from_iter((91..=114).map(|last| site.connect(last)));
    new.iter().filter(|it| it.0 == "dogwood").count()
}

#[test]
#[ignore = "needs root"]
fn slow_start_keeps_an_added_server_from_getting_every_new_client() {
    assert_eq!(new_clients_of_an_added_server(""), 24);
    let count = new_clients_of_an_added_server(quoted(&section(), "slow_start = "));
    assert!(count <= 2, "{count} clients");
}

#[test]
#[ignore = "needs root"]
fn an_added_server_gets_the_clients_that_the_table_of_balance_says() {
    let page = read("docs/SERVERS.md");
    let rows = Vec::from_iter(page.lines().filter(|it| it.starts_with("| `\"")));
    assert_eq!(rows.len(), 4);
    for row in rows {
        let expected = match row.rsplit(" | ").next().unwrap() {
            cell if cell.starts_with("every new client") => 24..=24,
            cell if cell.starts_with("its share") => 6..=6,
            cell if cell.starts_with("about its share") => 1..=12,
            cell => panic!("an unknown statement: {cell}"),
        };
        let count = new_clients_of_an_added_server(&format!("balance = {}", quoted(row, "\"")));
        assert!(expected.contains(&count), "{count} clients: {row}");
    }
}
