//! The configurations of the nodes.

use std::fmt::Write as _;

use crate::config;

use super::node_addresses::{NODES, NodeAddresses};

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
