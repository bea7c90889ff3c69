//! The network of docs/PAIR.md: two nodes, their servers and their clients, on one switch.

use std::net::Ipv4Addr;

use super::stage::Machine;
use crate::cluster::guides::pair_file;
use crate::support::{Backend, eventually};

/// Two machines with the configuration of docs/PAIR.md. tcpffee does not run yet.
pub struct Pair {
    pub nodes: [Machine; 2],
    _servers: [Backend; 3],
    /// The servers and the clients run on the switch.
    pub switch: Machine,
}

impl Pair {
    pub fn new() -> Pair {
        let switch = Machine::new();
        // Without a fixed MAC address, the bridge would change it when a node is replaced.
        switch.ok("ip link add switch address 02:77:00:00:00:64 up type bridge mcast_snooping 0");
        // Without servers, the page's health checks would soon make both nodes unhealthy.
        let servers = [("alder", 100), ("birch", 101), ("cedar", 102)].map(|(name, last)| {
            switch.ok(&format!("ip address add {}/24 dev switch", address(last)));
            switch.server(name, address(last), &[5280, 5281])
        });
        Pair {
            nodes: [1, 2].map(|number| new_node(&switch, number)),
            _servers: servers,
            switch,
        }
    }
}

/// An address in the pair's network.
pub fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, last)
}

/// A machine at the switch's port `node1` or `node2`, with the configuration files and no state.
pub fn new_node(switch: &Machine, number: u8) -> Machine {
    let node = Machine::new();
    let place = node.host().namespace();
    switch.ok(&format!(
        "ip link add node{number} type veth peer name eth0 address 02:77:00:00:00:0{number} netns {place}
        ip link set node{number} master switch up"
    ));
    node.ok(&format!(
        "ip link set eth0 up
        ip address add {}/24 dev eth0
        umask 077; echo 0123456789abcdefgh >/etc/tcpffee/peer_secret",
        address(number)
    ));
    node.configure(&pair_file());
    node
}

pub fn await_healthy(node: &Machine) {
    eventually("the node is healthy", || {
        node.shell("tcpffee status").is_success
    });
}
