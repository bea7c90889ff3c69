//! The configuration of the nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use toml::{Table, Value};

use super::network;
use crate::Settings;

/// The ports that nodes listen on.
pub const PORTS: [u16; 2] = [5280, 5281];

/// The port of the nodes' statistics.
pub const STATISTICS: u16 = 2340;

/// The settings of all nodes, and the members of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    settings: Settings,
    peers: Vec<usize>,
    macs: BTreeMap<usize, String>,
    hosts: BTreeMap<usize, String>,
    witness: Option<usize>,
    is_same_everywhere: bool,
}

impl ClusterConfig {
    /// For standalone nodes, with groups 0, 1, …
    pub fn standalone(groups: u32) -> ClusterConfig {
        let settings = Settings::empty()
            .ports(&PORTS)
            .set("workers", 2)
            .set("expiration", 30)
            .set("no_quorum", "refuse");
        let config = ClusterConfig {
            settings,
            peers: Vec::new(),
            macs: BTreeMap::new(),
            hosts: BTreeMap::new(),
            witness: None,
            is_same_everywhere: false,
        };
        (0..groups).fold(config, |config, group| {
            config.with(|settings| settings.group(group, network::server(group)))
        })
    }

    /// One file for all nodes, with its own `[[peers]]`.
    pub fn from_file(text: &str) -> ClusterConfig {
        ClusterConfig {
            settings: Settings::of_file(text),
            peers: Vec::new(),
            macs: BTreeMap::new(),
            hosts: BTreeMap::new(),
            witness: None,
            is_same_everywhere: true,
        }
    }

    /// For a cluster of these nodes.
    pub fn new(peers: &[usize], groups: u32) -> ClusterConfig {
        ClusterConfig::standalone(groups).peers(peers)
    }

    /// With other members.
    pub fn peers(mut self, peers: &[usize]) -> ClusterConfig {
        self.peers = peers.to_vec();
        self
    }

    /// With a MAC address for a node that its interface does not have.
    pub fn mac(mut self, node: usize, mac: &str) -> ClusterConfig {
        self.macs.insert(node, mac.to_owned());
        self
    }

    /// With a name in place of a node's address.
    pub fn host(mut self, node: usize, name: &str) -> ClusterConfig {
        self.hosts.insert(node, name.to_owned());
        self
    }

    /// With a member that only votes.
    pub fn witness(mut self, node: usize) -> ClusterConfig {
        self.witness = Some(node);
        self
    }

    /// With other settings.
    pub fn with(self, change: impl FnOnce(Settings) -> Settings) -> ClusterConfig {
        ClusterConfig {
            settings: change(self.settings),
            ..self
        }
    }

    /// With a top-level key.
    pub fn set(self, key: &str, value: impl Into<Value>) -> ClusterConfig {
        self.with(|settings| settings.set(key, value))
    }

    /// With a key of a group.
    pub fn group_set(self, group: u32, key: &str, value: impl Into<Value>) -> ClusterConfig {
        self.with(|settings| settings.group_set(group, key, value))
    }

    /// The file of one node.
    pub fn for_node(&self, node: usize) -> Settings {
        if self.is_same_everywhere {
            // Tests ask at the node's own address.
            let anywhere = (Ipv4Addr::UNSPECIFIED, STATISTICS);
            return self.settings.clone().stats(anywhere.into());
        }
        let own = network::address(node);
        let mut settings = self.settings.clone().bind(&[own.into()]);
        settings = settings.stats((own, STATISTICS).into());
        // Released versions do not know `raft_bind_addr`.
        for (key, port) in [
            ("raft_healthchecks_logs_bind_socket", 2341),
            ("raft_stick_table_logs_bind_socket", 2342),
            ("raft_healthchecks_proposals_bind_socket", 2343),
            ("raft_stick_table_proposals_bind_socket", 2344),
        ] {
            settings = settings.set(key, format!("{own}:{port}"));
        }
        if self.peers.is_empty() {
            return settings;
        }
        let peers: Vec<Value> = self.peers.iter().map(|peer| self.entry(*peer)).collect();
        settings.set("peers", peers)
    }

    /// `expiration`, in seconds.
    pub fn expiration_seconds(&self) -> f64 {
        let table: Table = self.settings.text().parse().expect("it is valid TOML");
        let value = &table["expiration"];
        let whole = || value.as_integer().map(|seconds| seconds as f64);
        value.as_float().or_else(whole).expect("it is a number")
    }

    fn entry(&self, peer: usize) -> Value {
        let usual = || network::mac(peer);
        let mac = self.macs.get(&peer).cloned().unwrap_or_else(usual);
        let mut entry = Table::new();
        let address = || network::address(peer).to_string();
        let host = self.hosts.get(&peer).cloned().unwrap_or_else(address);
        entry.insert("host".to_owned(), host.into());
        entry.insert("mac_address".to_owned(), mac.into());
        if self.witness == Some(peer) {
            entry.insert("witness".to_owned(), true.into());
        }
        Value::Table(entry)
    }
}
