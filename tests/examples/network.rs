//! The manual's advice on IPv6, stateful firewalls and silent UDP clients.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::jobs::{PORTS, Site, example_file, loopback, proxy, quoted};
use super::page::read;
use super::stage::Machine;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{client, eventually};

/// `package::service` tests that the package's unit may use a low port.
#[test]
#[ignore = "needs root and IPv6"]
fn the_tutorials_address_serves_ipv4_and_ipv6_on_port_443() {
    let page = read("docs/FIRST_SERVICE.md");
    let (_, advice) = page.split_once("## Your own servers").unwrap();
    let settings = ["bind_addr = ", "ports = "].map(|it| quoted(advice, it));
    let rest = "expiration = 300\nservers = '127.0.0.11:5280'";
    let site = Site::start(&format!("{}\n{rest}", settings.join("\n")));
    for ip in [IpAddr::V4(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        let ask = move || client::ask(ip, (ip, 443).into());
        assert_eq!(site.machine.host().run(ask).unwrap(), "alder");
    }
}

#[test]
#[ignore = "needs root and nftables"]
fn a_connection_takes_two_entries_of_a_stateful_firewall() {
    let machine = Machine::new();
    machine.ok("nft 'add table inet wall
        add chain inet wall input { type filter hook input priority 0; }
        add rule inet wall input ct state established accept'");
    let site = Site::launch(machine, &example_file());
    site.await_healthy();
    let page = read("docs/PRODUCTION.md");
    let counter = quoted(&page, "net.netfilter.nf_conntrack_count");
    let entries = || -> usize {
        let count = site.run(format!("sysctl -n {counter}"));
        count.trim().parse().unwrap()
    };
    let before = entries();
    let _open = Vec::from_iter((1..=10).map(|last| site.connect(last)));
    assert_eq!(entries() - before, 20);
}

#[test]
#[ignore = "needs root"]
fn a_udp_timeout_above_the_silence_keeps_the_port_for_a_late_answer() {
    let site = Site::start(
        "bind_addr = '127.0.0.1'\nexpiration = 300
        services.patient = { udp_ports = 5280, udp_timeout = 600, servers = '127.0.0.11:5280' }
        services.hasty = { udp_ports = 5281, udp_timeout = 1, servers = '127.0.0.11:5280' }",
    );
    let (server, [patient, hasty]) = site.machine.host().run(|| {
        (
            UdpServer::start("alder", loopback(11), PORTS),
            [5280, 5281].map(|port| UdpClient::new(loopback(5), proxy(port))),
        )
    });
    assert_eq!(patient.ask(), "alder");
    hasty.send(b"hello");
    eventually("the server has both sessions", || {
        server.senders().len() == 2
    });
    let [kept, released] = server.senders().try_into().unwrap();
    eventually("the short timeout frees its port for others", || {
        let sockets = site.run(format!("ss -Huan sport = {}", released.port()));
        sockets.is_empty()
    });
    server.send_to(b"late", kept);
    assert_eq!(patient.receive(), b"late");
}
