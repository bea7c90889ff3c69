//! The configurations of the nodes.

use std::fmt::Write as _;

use crate::addresses::Addresses;
use crate::config;

use super::node_addresses::{NODES, NodeAddresses};
use super::proxies::ProxyKind;

/// tcpffee as a node of a cluster.
pub fn tcpffee(node_addresses: &NodeAddresses, node: usize, stick_seconds: u32) -> String {
    let host = node_addresses.host(node);
    let mut more = String::new();
    let sockets = [
        "raft_healthchecks_logs_bind_socket",
        "raft_stick_table_logs_bind_socket",
        "raft_healthchecks_proposals_bind_socket",
        "raft_stick_table_proposals_bind_socket",
    ];
    for (socket, port) in sockets.iter().zip(node_addresses.peer_ports()) {
        writeln!(more, "{socket} = \"{host}:{port}\"").expect("a string takes all");
    }
    // A client must never get another server, even if that means none.
    more.push_str("no_quorum = \"refuse\"\n");
    for peer in 0..NODES {
        write!(
            more,
            "\n[[peers]]\nhost = \"{}\"\nmac_address = \"{}\"\n",
            node_addresses.host(peer),
            mac(peer)
        )
        .expect("a string takes all");
    }
    config::tcpffee_with(&node_addresses.addresses(node), 1, stick_seconds, &more)
}

/// A standalone tcpffee.
pub fn standalone_tcpffee(
    node_addresses: &NodeAddresses,
    node: usize,
    stick_seconds: u32,
) -> String {
    config::tcpffee_with(&node_addresses.addresses(node), 1, stick_seconds, "")
}

/// haproxy with the other nodes as `peers`.
pub fn haproxy(node_addresses: &NodeAddresses, node: usize, stick_seconds: u32) -> String {
    let mut peers = "peers nodes\n".to_owned();
    let [port, ..] = node_addresses.peer_ports();
    for peer in 0..NODES {
        let host = node_addresses.host(peer);
        writeln!(peers, "    peer {} {host}:{port}", peer_name(peer)).expect("a string takes all");
    }
    let table = format!("size 1m expire {stick_seconds}s peers nodes");
    config::haproxy_with(&node_addresses.addresses(node), 1, &table, &peers)
}

/// The name of a HAProxy node, for `-L`.
pub fn peer_name(node: usize) -> String {
    format!("node{node}")
}

/// The MAC address of a tcpffee node, for `TCPFFEE_MAC_ADDRESS`.
pub fn mac(node: usize) -> String {
    format!("02:00:00:00:00:{:02x}", node + 1)
}

/// A standalone tcpffee with one worker, and these lines.
pub fn tcpffee_alone(addresses: &Addresses, lines: &str) -> String {
    let (proxy, port) = (addresses.proxy(), addresses.statistics_port());
    format!(
        "bind_addr = '{proxy}'\nstats_bind_socket = '{proxy}:{port}'\nexpiration = '1h'\nworkers = 1\n{lines}"
    )
}

/// One balancer that sends all its ports to so many servers.
pub fn with_servers(kind: ProxyKind, addresses: &Addresses, count: u32) -> String {
    let servers = addresses.many_servers(count).enumerate();
    if kind == ProxyKind::Haproxy {
        let lines = servers.map(|(id, it)| format!("    server s{id} {it}\n"));
        return config::haproxy_without_servers(addresses, 1, "size 1m expire 1h", "")
            + &String::from_iter(lines);
    }
    let (first, last) = addresses.ports();
    let lines =
        servers.map(|(id, it)| format!("groups.{id}.portmap = {{ '{first}-{last}' = '{it}' }}\n"));
    tcpffee_alone(
        addresses,
        &format!("ports = '{first}-{last}'\n{}", String::from_iter(lines)),
    )
}
