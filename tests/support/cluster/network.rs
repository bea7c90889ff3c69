//! The hosts of a cluster, all on one switch.
//!
//! | host | addresses |
//! | --- | --- |
//! | node N, from 1 | 10.77.0.N, MAC 02:77:00:00:00:N |
//! | servers | 10.77.0.(100 + group) |
//! | clients | 10.77.0.254, and all of 10.78.0.0/16 |
//!
//! Every node has fixed entries for the others in its neighbour table. A cut from A to B replaces
//! B's entry on A by an address that does not exist, so that the switch drops what A sends to B, in
//! this direction only. This needs no packet filter.

use std::net::Ipv4Addr;
use std::process::Command;

use crate::host::Host;

/// The MAC address of a node.
pub fn mac(node: usize) -> String {
    format!("02:77:00:00:00:{node:02x}")
}

/// A node's address.
pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, octet(node))
}

/// The address of a group's server.
pub fn server(group: u32) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 100 + u8::try_from(group).expect("few groups"))
}

/// The address of one of 65,024 clients.
pub fn client(key: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 78, 1, 0)) + key)
}

const CLIENTS: &str = "10.77.0.254";
const SERVERS_MAC: &str = "02:77:00:00:01:01";
const NONEXISTENT_MAC: &str = "02:ff:ff:ff:ff:ff";
const MAX_GROUPS: u32 = 20;

/// The hosts.
#[derive(Debug)]
pub struct Network {
    /// All clients.
    pub clients: Host,
    /// All servers.
    pub servers: Host,
    nodes: Vec<Host>,
    _switch: Host,
}

impl Network {
    /// Hosts for so many nodes. The test fails if this process may not create hosts.
    pub fn new(nodes: usize) -> Network {
        Network::try_new(nodes)
            .unwrap_or_else(|reason| crate::cannot_run(format_args!("no hosts: {reason}")))
    }

    fn try_new(count: usize) -> Result<Network, String> {
        let switch = Host::new()?;
        switch.run(|| crate::netns::ip("link add switch type bridge"))?;
        switch.ip("link set switch up");
        let mut nodes = Vec::new();
        for node in 1..=count {
            let host = Host::new()?;
            plug_in(&switch, &host, &format!("node{node}"), &mac(node));
            host.ip(format!("address add {}/24 dev eth0", address(node)));
            host.ip(format!("route add 10.78.0.0/16 via {CLIENTS}"));
            nodes.push(host);
        }
        let servers = Host::new()?;
        plug_in(&switch, &servers, "servers", SERVERS_MAC);
        for group in 0..MAX_GROUPS {
            servers.ip(format!("address add {}/24 dev eth0", server(group)));
        }
        let clients = Host::new()?;
        plug_in(&switch, &clients, "clients", "02:77:00:00:01:02");
        clients.ip(format!("address add {CLIENTS}/24 dev eth0"));
        clients.ip("route add local 10.78.0.0/16 dev lo");
        let network = Network {
            clients,
            servers,
            nodes,
            _switch: switch,
        };
        network.heal_all();
        Ok(network)
    }

    /// The number of nodes.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The host of a node.
    pub fn node(&self, node: usize) -> &Host {
        &self.nodes[node - 1]
    }

    /// Drops everything that `from` sends to `to`.
    pub fn cut(&self, from: usize, to: usize) {
        self.set_mac(from, address(to), NONEXISTENT_MAC);
    }

    /// Ends such a cut.
    pub fn heal(&self, from: usize, to: usize) {
        self.set_mac(from, address(to), &mac(to));
    }

    /// Ends all cuts between nodes.
    pub fn heal_all(&self) {
        for (from, to) in self.pairs() {
            self.heal(from, to);
        }
    }

    /// Drops everything that a node sends to a group's server.
    pub fn cut_from_server(&self, node: usize, group: u32) {
        self.set_mac(node, server(group), NONEXISTENT_MAC);
    }

    /// Ends such a cut.
    pub fn heal_to_server(&self, node: usize, group: u32) {
        self.set_mac(node, server(group), SERVERS_MAC);
    }

    /// Separates these nodes from all others, in both directions.
    pub fn cut_off(&self, minority: &[usize]) {
        for (from, to) in self.pairs() {
            if minority.contains(&from) != minority.contains(&to) {
                self.cut(from, to);
            }
        }
    }

    /// A node's firewall drops the incoming packets that match this expression of nft(8).
    pub fn drop_packets(&self, node: usize, which: &str) {
        let chain = "add table ip cut; add chain ip cut in { type filter hook input priority 0; }";
        self.nft(node, format!("{chain}; add rule ip cut in {which} drop"));
    }

    /// Removes that firewall.
    pub fn pass_packets(&self, node: usize) {
        self.nft(node, "delete table ip cut".to_owned());
    }

    fn nft(&self, node: usize, commands: String) {
        let nft = move || Command::new("nft").arg(commands).status().unwrap();
        assert!(self.node(node).run(nft).success());
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let all = 1..=self.size();
        all.clone()
            .flat_map(move |from| all.clone().map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
    }

    fn set_mac(&self, from: usize, to: Ipv4Addr, at: &str) {
        let words = format!("neighbour replace {to} lladdr {at} nud permanent dev eth0");
        self.node(from).ip(words);
    }
}

/// Connects the host's `eth0` to a port of the switch.
/// Connects a host's new interface `eth0` to the bridge `switch`.
pub fn plug_in(switch: &Host, host: &Host, port: &str, mac: &str) {
    let namespace = host.namespace();
    switch.ip(format!(
        "link add {port} type veth peer name eth0 address {mac} netns {namespace}"
    ));
    switch.ip(format!("link set {port} master switch up"));
    host.ip("link set eth0 up");
}

fn octet(node: usize) -> u8 {
    assert!((1..100).contains(&node), "no node {node}");
    u8::try_from(node).expect("below 100")
}
