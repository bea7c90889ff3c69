//! The settings of a cluster's peers and sockets, declared like those in `settings`.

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
    /// The sockets between peers.
    #[derive(Copy, Eq)]
    pub struct RaftSockets in "", read(table) {
        /// Raft messages of the health checks.
        ///
        /// All peers, and only they, must reach this socket and the next three. Loopback is an
        /// error if a peer is on another machine.
        healthchecks_logs as "raft_healthchecks_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2341""#), r#""192.0.2.10:2341""#, Restart;
        /// Raft messages of the stick table.
        stick_table_logs as "raft_stick_table_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2342""#), r#""192.0.2.10:2342""#, Restart;
        /// Proposals for the health checks.
        healthchecks_proposals as "raft_healthchecks_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2343""#), r#""192.0.2.10:2343""#, Restart;
        /// Proposals for the stick table.
        stick_table_proposals as "raft_stick_table_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2344""#), r#""192.0.2.10:2344""#, Restart;
    }
}

impl RaftSockets {
    /// Moves the sockets that the file does not set to this address.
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

    /// Each socket with its key.
    pub fn with_keys(&self) -> [(&'static str, SocketAddr); 4] {
        let sockets = [
            self.healthchecks_logs,
            self.stick_table_logs,
            self.healthchecks_proposals,
            self.stick_table_proposals,
        ];
        std::array::from_fn(|at| (RaftSockets::KEYS[at].pattern, sockets[at]))
    }

    /// The keys of the sockets that no other host can reach.
    pub fn on_loopback(&self) -> Vec<&'static str> {
        let sockets = self.with_keys().into_iter();
        let local = sockets.filter(|(_, socket)| socket.ip().to_canonical().is_loopback());
        local.map(|(key, _)| key).collect()
    }
}

impl ProcessSettings {
    /// The keys to change so that other hosts reach this node.
    pub fn keys_on_loopback(&self) -> Vec<&'static str> {
        let (keys, sockets) = (
            self.raft_sockets.on_loopback(),
            self.raft_sockets.with_keys(),
        );
        let mut addresses = sockets
            .iter()
            .map(|(_, socket)| (socket.ip(), socket.port()));
        let are_defaults =
            addresses.all(|(ip, port)| ip == self.raft_bind_addr && (2341..=2344).contains(&port));
        if are_defaults && !keys.is_empty() {
            vec!["raft_bind_addr"]
        } else {
            keys
        }
    }
}

settings! {
    /// One `[[peers]]`.
    #[derive(Eq)]
    pub(crate) struct PeerSettings in "peers[].", read(table) {
        /// Where the other nodes reach this one: not the virtual address.
        host: String =
            text("an IP address or a host name", is_host), Required, r#""proxy-a.example""#, Live;
        /// The node's id: the MAC address of one of its interfaces, or its `TCPFFEE_MAC_ADDRESS`.
        ///
        /// It must never change. Without it the id follows from `host`, and the node finds itself by
        /// its host name or its addresses, see docs/CLUSTER.md.
        mac_address: MacAddress =
            other("string", r#"a MAC address such as "02:00:00:00:00:01""#), Unset("follows from `host`"),
            r#""02:00:00:00:00:01""#, Live, by peer_id(table, host.as_deref())?;
        /// The node only votes and keeps the log: it has no proxied ports, groups or health checks.
        ///
        /// With a witness, a pair keeps its majority when one proxy is lost. Its file may be that of
        /// the proxies, or have only the keys of the cluster.
        witness: bool = Bool, Toml("false"), "true", Live;
    }
    and {
        /// Ports that differ from this node's own.
        ports: PeerPorts = peer_ports(table);
    }
}

settings! {
    /// One `[peers.ports]`.
    #[derive(Copy, Default, Eq)]
    pub struct PeerPorts in "peers[].ports.", read(table) {
        /// The peer's port of `raft_healthchecks_logs_bind_socket`.
        healthchecks_logs: Option<u16> = PORT, Unset("this node's own"), "12341", Live;
        /// The peer's port of `raft_stick_table_logs_bind_socket`.
        stick_table_logs: Option<u16> = PORT, Unset("this node's own"), "12342", Live;
        /// The peer's port of `raft_healthchecks_proposals_bind_socket`.
        healthchecks_proposals: Option<u16> = PORT, Unset("this node's own"), "12343", Live;
        /// The peer's port of `raft_stick_table_proposals_bind_socket`.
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
