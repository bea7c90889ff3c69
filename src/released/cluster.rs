//! Cluster functions from the public API of earlier releases, kept for compatibility. They take the
//! old `Config` type.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use super::config::{Config, Peer};
use super::mirror::Mirror;
use super::proxy::Generation;
use super::stick_table::RestoredEntry;
use crate::cluster::identity::{self, LocalMacs, NodeIdError};
use crate::cluster::{
    self, Cluster, FormTarget, NodeParts, PreparedCluster, Requirements, StartError,
};
use crate::config::{Environment, GroupId, KeyType, MacAddress, ProcessSettings};
use crate::groups::{GroupRegistry, Status};
use crate::net::resolve::Resolver;
use crate::proxy::{Completer, Statuses, View};
use crate::util::event_log::EventLog;
use crate::util::watched_loops::WatchedLoops;

/// The configuration and shared components that are needed to start a cluster node.
pub struct Parts<'a> {
    pub config: &'a Config,
    pub environment: &'a Environment,
    pub registry: Arc<GroupRegistry>,
    pub names: Arc<Resolver>,
    pub event_log: Arc<EventLog>,
    pub standalone_entries: Vec<RestoredEntry>,
    pub standalone_path: PathBuf,
    pub watched_loops: WatchedLoops,
}

impl Parts<'_> {
    fn private<'p>(&'p self, config: &'p ProcessSettings) -> NodeParts<'p> {
        NodeParts {
            config,
            environment: self.environment,
            registry: Arc::clone(&self.registry),
            names: Arc::clone(&self.names),
            event_log: Arc::clone(&self.event_log),
            standalone_entries: self.standalone_entries.clone().private(),
            standalone_path: self.standalone_path.clone(),
            watched_loops: self.watched_loops.clone(),
        }
    }
}

impl PreparedCluster {
    /// Prepares a cluster node, and validates everything that can be checked without starting Raft.
    pub fn new(parts: &Parts<'_>) -> Result<PreparedCluster, StartError> {
        PreparedCluster::prepare(&parts.private(&parts.config.private()))
    }

    /// Starts both Raft groups. Client connections wait until [`Cluster::attach_proxy`] is called.
    pub fn start(self, parts: Parts<'_>) -> Result<Cluster, StartError> {
        self.join(parts.private(&parts.config.private()))
    }
}

type HealthStatuses = Box<dyn Fn() -> Option<Vec<(GroupId, Status, String)>> + Send>;

impl Cluster {
    /// Connects the running proxy to the cluster. From now on, waiting connections are routed, and
    /// the cluster's decisions are applied to the proxy.
    pub fn attach_proxy(
        &mut self,
        completer: Completer,
        view: View,
        statuses: Arc<Statuses>,
        health_statuses: HealthStatuses,
        is_upgrade: bool,
    ) -> Result<(), StartError> {
        let by_stick_id = Box::new(move || {
            let groups = health_statuses()?.into_iter();
            Some(
                groups
                    .map(|(id, status, reason)| (id.private(), status, reason))
                    .collect(),
            )
        });
        self.serve_proxy(completer, view, statuses, by_stick_id, is_upgrade)
    }

    /// Checks a new configuration before it is applied.
    pub fn check_config(&self, new: &Config) -> Result<(), String> {
        self.check_reload(&new.private())
    }

    /// Applies a new configuration.
    pub fn apply_config(&mut self, new: &Config) {
        self.reload(&new.private());
    }

    /// Updates the peers' addresses. Call this when a peer's host name may resolve differently.
    pub fn refresh_peers(&self, config: &Config) {
        self.follow_names(&config.private());
    }

    /// Waits briefly until the cluster has applied this node's configuration, including the
    /// operator's drain and disable orders. Gives up after a timeout.
    pub fn wait_until_applied(&self, generation: &Generation) {
        self.await_applied(&generation.private);
    }

    /// Calls `act` with both Raft groups, in the shape that [`form`](cluster::form) takes.
    pub fn with_raft_groups<T>(
        &mut self,
        config: &Config,
        act: impl FnOnce(&mut [FormTarget<'_>]) -> T,
    ) -> T {
        self.with_form_targets(&config.private(), act)
    }
}

impl Requirements {
    /// Checks that the new process of an upgrade, with this configuration, meets these
    /// requirements.
    pub fn check(&self, config: &Config, key_type: KeyType) -> Result<(), String> {
        self.are_met_by(&config.private(), key_type)
    }
}

/// Finds this node's id by matching this machine against the `host` of each entry in `[[peers]]`.
/// Returns `None` if the node finds its entry by MAC address instead. After a failed attempt,
/// `wait` returns whether to try again.
pub fn find_by_host(
    config: &Config,
    environment: &Environment,
    wait: impl FnMut(&NodeIdError, Duration) -> bool,
) -> Result<Option<MacAddress>, NodeIdError> {
    cluster::own_id_by_host(&config.private(), environment, wait)
}

/// Returns the `host` of each peer, by node id.
pub fn hosts_by_id(peers: &[Peer]) -> BTreeMap<NodeId, String> {
    cluster::peer_hosts(&Peer::private(peers))
}

/// Returns the peers' host names that need a DNS look-up.
pub fn names_to_resolve(config: &Config) -> BTreeSet<String> {
    cluster::peer_names(&config.private())
}

/// Returns the entry of `peers` that describes this node, found by this host's MAC addresses.
pub fn own_peer<'p>(peers: &'p [Peer], own: &LocalMacs) -> Result<&'p Peer, NodeIdError> {
    let id = identity::find_own(&Peer::private(peers), own)?.mac_address;
    let peer = peers.iter().find(|peer| peer.mac_address == id);
    Ok(peer.expect("it was found among these"))
}
