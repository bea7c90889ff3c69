//! The settings of a cluster's peers and Raft sockets. They are declared with the `settings!`
//! macro.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use super::key::Absent::{Required, Toml, Unset};
use super::key::ValueType::Bool;
use super::key::{Key, TakesEffect, other, settings, text};
use super::mac_address::MacAddress;
use super::settings::{PORT, ProcessSettings, SOCKET, is_host};
use super::table::Table;
use super::value::{self, Setting, Show, Value};

settings! {
    /// The addresses of the four sockets on which this node listens for its peers.
    #[derive(Copy, Eq)]
    pub struct RaftSockets in "", read(table) {
        /// Socket for the Raft messages about health checks.
        ///
        /// All peers, and nobody else, must be able to reach all four Raft sockets. A loopback
        /// address is an error if a peer is on another machine.
        healthchecks_logs as "raft_healthchecks_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2341""#), r#""192.0.2.10:2341""#, Restart;
        /// Socket for the Raft messages about the stick table.
        stick_table_logs as "raft_stick_table_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2342""#), r#""192.0.2.10:2342""#, Restart;
        /// Socket for the other nodes' Raft proposals about health checks.
        healthchecks_proposals as "raft_healthchecks_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2343""#), r#""192.0.2.10:2343""#, Restart;
        /// Socket for the other nodes' Raft proposals about the stick table.
        stick_table_proposals as "raft_stick_table_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2344""#), r#""192.0.2.10:2344""#, Restart;
    }
}

impl RaftSockets {
    /// Sets the IP address of each socket that the file does not configure to `address`, the value
    /// of `raft_bind_addr`.
    pub(super) fn at(mut self, address: IpAddr, table: &Table<'_>) -> RaftSockets {
        let sockets = [
            &mut self.healthchecks_logs,
            &mut self.stick_table_logs,
            &mut self.healthchecks_proposals,
            &mut self.stick_table_proposals,
        ];
        for (key, socket) in RaftSockets::KEYS.iter().zip(sockets) {
            if table.get(key.pattern).is_none() {
                socket.set_ip(address);
            }
        }
        self
    }

    /// Returns whether `table` sets any of the four sockets by its own key.
    pub(super) fn has_key_in(table: &Table<'_>) -> bool {
        RaftSockets::KEYS
            .iter()
            .any(|key| table.get(key.pattern).is_some())
    }

    /// Returns each socket's address together with the name of its configuration key.
    pub fn with_keys(&self) -> [(&'static str, SocketAddr); 4] {
        let sockets = [
            self.healthchecks_logs,
            self.stick_table_logs,
            self.healthchecks_proposals,
            self.stick_table_proposals,
        ];
        std::array::from_fn(|at| (RaftSockets::KEYS[at].pattern, sockets[at]))
    }

    /// Returns the configuration keys of the sockets that are bound to a loopback address.
    pub fn on_loopback(&self) -> Vec<&'static str> {
        let sockets = self.with_keys().into_iter();
        let local = sockets.filter(|(_, socket)| socket.ip().to_canonical().is_loopback());
        local.map(|(key, _)| key).collect()
    }
}

impl ProcessSettings {
    /// Returns a warning if this node of a cluster has no secret, although other hosts can reach
    /// one of its Raft sockets.
    pub(crate) fn missing_secret_warning(&self) -> Option<&'static str> {
        let is_open = self.raft_sockets.on_loopback().len() < RaftSockets::KEYS.len();
        (is_open && !self.peers.is_empty() && self.peer_secret_file.is_none()).then_some(
            "Raft's ports are open to the network without a secret, so anyone who reaches them can \
             pose as a node; set peer_secret_file on all nodes",
        )
    }

    /// Returns the configuration keys that bind Raft sockets to a loopback address, where other
    /// hosts cannot reach them. Returns only `raft_bind_addr` if the file sets no socket by its own key.
    pub fn keys_on_loopback(&self) -> Vec<&'static str> {
        let keys = self.raft_sockets.on_loopback();
        if !self.has_raft_socket_key && !keys.is_empty() {
            vec!["raft_bind_addr"]
        } else {
            keys
        }
    }
}

settings! {
    /// The settings of one cluster node, from a table `[[peers]]`.
    #[derive(Eq)]
    pub(crate) struct PeerSettings in "peers[].", read(table) {
        /// Address or host name at which the other nodes reach this peer. Do not use the virtual
        /// IP.
        host: String =
            text("an IP address or a host name", is_host), Required, r#""proxy-a.example""#, Live;
        /// The node's id, in MAC address format. For an existing node, write the id that
        /// `/api/v1/peers` shows. For a new node, normally write the MAC address of one of its
        /// interfaces.
        ///
        /// The id must never change. Without this key, the id is derived from `host`, and the node
        /// recognises its own entry by its host name or its addresses, see docs/CLUSTER.md.
        mac_address: MacAddress =
            other("string", r#"a MAC address such as "02:00:00:00:00:01""#), Unset("follows from `host`"),
            r#""02:00:00:00:00:01""#, Live, by peer_id(table, host.as_deref())?;
        /// Make the node a witness, which only votes in Raft and stores the log. A witness has no
        /// proxied ports, groups or health checks.
        ///
        /// With a witness, a pair of proxies keeps its majority when one proxy is lost. The witness
        /// may use the same file as the proxies, or a file with only the cluster's keys.
        witness: bool = Bool, Toml("false"), "true", Live;
    }
    and {
        /// The peer's Raft ports. Only ports that differ from this node's own need to be set.
        ports: PeerPorts = peer_ports(table);
    }
}

settings! {
    /// The Raft ports of one peer, from its table `[peers.ports]`. An unset port is the same as
    /// this node's.
    #[derive(Copy, Default, Eq)]
    pub struct PeerPorts in "peers[].ports.", read(table) {
        /// Port of this peer's `raft_healthchecks_logs_bind_socket`.
        healthchecks_logs: Option<u16> = PORT, Unset("this node's own"), "12341", Live;
        /// Port of this peer's `raft_stick_table_logs_bind_socket`.
        stick_table_logs: Option<u16> = PORT, Unset("this node's own"), "12342", Live;
        /// Port of this peer's `raft_healthchecks_proposals_bind_socket`.
        healthchecks_proposals: Option<u16> = PORT, Unset("this node's own"), "12343", Live;
        /// Port of this peer's `raft_stick_table_proposals_bind_socket`.
        stick_table_proposals: Option<u16> = PORT, Unset("this node's own"), "12344", Live;
    }
}

fn peer_id(peer: &Table<'_>, host: Option<&str>) -> Option<MacAddress> {
    match peer.get("mac_address") {
        Some(entry) => MacAddress::read(&entry),
        None => host.map(MacAddress::of_host),
    }
}

fn peer_ports(peer: &Table<'_>) -> PeerPorts {
    let entry = peer.get("ports");
    let table =
        entry.and_then(|entry| entry.expect_table("a table such as { stick_table_logs = 2342 }"));
    let ports = table.and_then(|table| PeerPorts::read(&table));
    ports.unwrap_or_default()
}
