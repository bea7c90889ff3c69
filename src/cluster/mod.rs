//! This process as a node of a cluster.
//!
//! A cluster has two Raft groups. One agrees on the stick table, the other on health checks. This
//! module starts both and connects them to the rest of the process:
//!
//! ```text
//! proxy ──▶ stick_table::replicated::node ──▶ Raft "stick table" ──▶ Replica, what is agreed on
//!                                                     ▲                         │
//!                          sync: this node's configuration, the leader's duties │
//!                                                     └──── sync thread ◀───────┘
//!                                                                └──▶ status of each group
//! health ──▶ votes ──▶ Raft "health checks"
//! ```

mod addresses; // all nodes use the same address of a host name
mod dialling; // which address of a peer's name is tried
mod differences; // where this node's configuration differs from the cluster's
mod events; // what happens in the cluster, for people
mod form_command; // `tcpffee cluster form`
mod handover; // the node during an upgrade
pub mod identity; // which of the configured peers this node is
mod link; // what the supervisor and the sync thread share
mod orders; // operators' orders, which all nodes follow
mod own_host; // the same for peers without a MAC address
pub(crate) mod own_table; // saves what this node serves alone
mod peers; // names and addresses of the peers
pub(crate) mod raft_group; // how each Raft group is started
mod runtime; // connects the stick table's node to Raft and the proxy
mod start; // starts the node
mod stick_ids; // all nodes know a group by the same id, whatever its number
pub(crate) mod sync; // keeps the configuration, the log and the groups' statuses in line
mod ticker; // has the node do what is due, and sleeps while it is idle

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwap;
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::lease::LeaseReader;
use tcpffee_raft::wire::hello::SharedSettings;

use crate::config::{KeyType, NoQuorum, ProcessSettings};

use crate::groups::GroupRegistry;
use crate::health::votes::{HealthVotes, SharedVotes};
use crate::proxy::generation::Generation;
use crate::proxy::{Completer, Statuses, View};
use crate::stick_table::Key;
use crate::stick_table::replicated::node::{Answers, Node, Policy};

use crate::util::clock::{Clock, in_ms};
use crate::util::event_log::EventLog;
use crate::util::threads;
use crate::util::watched_loops::{WatchedLoop, WatchedLoops};

use identity::{LocalMacs, find_own, node_id};
use own_table::OwnTable;
use peers::{NodeNames, PeerAddresses};
use runtime::NodeRuntime;
use sync::Synchronizer;
use sync::thread::{HealthStatuses, SyncHandle, SyncThread};

pub use form_command::{FormTarget, form};
pub use handover::{ClusterCounts, Requirements};
pub(crate) use link::GroupLink;
pub(crate) use orders::{Orders, OwnOrder};
pub(crate) use own_host::own_id_by_host;
pub(crate) use peers::{peer_hosts, peer_names};
pub use raft_group::{RaftMember, SecretFileError};
pub(crate) use raft_group::{random_number, secrets};
pub(crate) use start::{NodeParts, THREADS, check_stores, descriptors, start_errors};
pub use start::{PreparedCluster, StartError};
pub(crate) use stick_ids::shown_number;

#[cfg(not(test))]
pub use crate::released::cluster::{Parts, find_by_host, hosts_by_id, names_to_resolve};

/// How long an operator's command waits until the cluster has applied it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// This process as a node of its cluster.
pub struct Cluster {
    own: NodeId,
    macs: LocalMacs,
    key_type: KeyType,
    /// What must be the same on all nodes, by the configuration in force.
    shared_settings: SharedSettings,
    node: Arc<Node>,
    own_table: OwnTable,
    link: Arc<GroupLink>,
    registry: Arc<GroupRegistry>,
    stick_table: RaftMember,
    healthchecks: RaftMember,
    health_votes: SharedVotes,
    runtime: Arc<NodeRuntime>,
    addresses: Arc<PeerAddresses>,
    sync: Arc<SyncHandle>,
    event_log: Arc<EventLog>,
    names: Arc<NodeNames>,
    is_stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    watched_loops: WatchedLoops,
    watched_drivers: [WatchedLoop; 2],
}

impl Cluster {
    /// The stick table, for the proxy.
    pub fn node(&self) -> Arc<Node> {
        Arc::clone(&self.node)
    }

    pub(crate) fn link(&self) -> &Arc<GroupLink> {
        &self.link
    }

    /// Makes the sync thread check for work now.
    pub(crate) fn wake(&self) {
        self.sync.wake();
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.own
    }

    /// For statistics.
    pub fn view(&self) -> ClusterView {
        ClusterView {
            unresolved: Arc::clone(&self.addresses.unresolved),
            own: self.own,
            node: self.node(),
            stick_table: self.stick_table.clone(),
            healthchecks: self.healthchecks.clone(),
            sync: Arc::clone(&self.sync),
            names: Arc::clone(&self.names),
        }
    }

    /// The lease of the health checks' log: while it lasts, this node has its current state.
    pub fn checks_lease(&self) -> LeaseReader {
        self.healthchecks.handle.lease()
    }

    /// The votes about health checks.
    pub fn health_votes(&self) -> HealthVotes {
        HealthVotes::new(self.health_votes.clone(), self.healthchecks.handle.clone())
    }

    /// The proxy runs: answers the connections that wait, and applies to its groups what the
    /// cluster agrees on.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(crate) fn serve_proxy(
        &mut self,
        completer: Completer,
        view: View,
        statuses: Arc<Statuses>,
        health_statuses: HealthStatuses,
        is_upgrade: bool,
    ) -> Result<(), StartError> {
        self.runtime
            .attach_proxy(completer, view.clone(), is_upgrade);
        let (node, is_stopping) = (Arc::clone(&self.node), Arc::clone(&self.is_stopping));
        // Both threads turn several times a second: the watchdog need not wake them.
        let watched = self.watched_loops.register("sticks", |_| ());
        let (proxy, sync) = (view.clone(), Arc::clone(&self.sync));
        self.spawn("sticks", move || {
            ticker::run(&node, &proxy, &sync, &is_stopping, &watched)
        })?;
        let sync = SyncThread {
            sync: Synchronizer::new(
                Arc::clone(&self.link),
                Arc::clone(&self.registry),
                is_upgrade,
            ),
            handle: Arc::clone(&self.sync),
            event_log: Arc::clone(&self.event_log),
            names: Arc::clone(&self.names),
            raft: self.stick_table.handle.clone(),
            checks_raft: self.healthchecks.handle.clone(),
            health_votes: self.health_votes.clone(),
            view,
            statuses,
            health_statuses,
            addresses: Arc::clone(&self.addresses),
            is_stopping: Arc::clone(&self.is_stopping),
            watched: self.watched_loops.register("cluster-sync", |_| ()),
        };
        self.spawn("cluster-sync", move || sync.run())
    }

    fn spawn(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), StartError> {
        let thread = threads::spawn(name, run).map_err(StartError::Thread)?;
        self.threads.push(thread);
        Ok(())
    }

    /// Checks a new configuration before it is applied.
    ///
    /// # Errors
    /// Why it cannot be applied.
    pub(crate) fn check_reload(&self, new: &ProcessSettings) -> Result<(), String> {
        let peer = find_own(&new.peers, &self.macs).map_err(|error| error.to_string())?;
        let id = node_id(peer.mac_address);
        if id != self.own {
            return Err(format!(
                "this node runs as {} and would become {id}: needs a restart",
                self.own
            ));
        }
        match secrets(new) {
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Applies a new configuration.
    pub(crate) fn reload(&mut self, new: &ProcessSettings) {
        self.names.reload(new);
        self.node.set_policy(policy(new));
        self.own_table.apply_config(new);
        let members = [&self.stick_table, &self.healthchecks];
        let shared_settings = raft_group::shared_settings(new, self.key_type);
        for RaftMember { group, handle, .. } in members {
            handle.set_statement(raft_group::statement(*group, &new.peers));
            // This closes all connections between nodes.
            if self.shared_settings != shared_settings {
                handle.set_shared_settings(shared_settings.clone());
            }
        }
        self.shared_settings = shared_settings;
        self.addresses.refresh(new);
        match secrets(new) {
            Ok(secrets) => {
                for member in members {
                    member.handle.set_secrets(secrets.clone());
                }
            }
            Err(error) => log::error!("{error}; still using the previous secrets"),
        }
        self.sync.wake();
    }

    /// Call this after a peer's host name may have got another address.
    pub(crate) fn follow_names(&self, config: &ProcessSettings) {
        self.addresses.refresh(config);
        self.sync.wake();
    }

    /// Waits a moment until the cluster has applied this node's configuration and operator
    /// commands.
    pub(crate) fn await_applied(&self, generation: &Generation) {
        self.sync.wake();
        let clock = Clock::start();
        let deadline = clock.now() + APPLY_TIMEOUT;
        while !sync::is_applied(&self.link, generation)
            && !self.node.phase().is_alone()
            && clock.now() < deadline
        {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Whether the table has an entry for the key that is not being removed.
    pub fn has_entry(&self, key: &Key) -> bool {
        self.node.fallback().has_entry(key.as_ref())
    }

    /// Removes an entry for an operator, and waits for the result.
    ///
    /// # Errors
    /// Why the entry may still be there.
    pub fn remove_entry(&self, key: Key) -> Result<(), String> {
        self.node.remove(key)
    }

    /// Returns when what this node has served alone is safe on the disk.
    pub(crate) fn save_own_table(&self) -> Result<(), String> {
        self.own_table.save_now()
    }

    /// Calls `act` with both Raft groups, for [`form`].
    pub(crate) fn with_form_targets<T>(
        &mut self,
        config: &ProcessSettings,
        act: impl FnOnce(&mut [FormTarget<'_>]) -> T,
    ) -> T {
        let members = [&mut self.stick_table, &mut self.healthchecks];
        act(&mut members.map(|member| FormTarget {
            name: member.group.name(),
            raft: &mut member.handle,
            hosts: peer_hosts(&config.peers).into_iter().collect(),
        }))
    }

    /// Stops this node: reports its connections a last time, and hands leadership over.
    pub fn stop(self) {
        drop(self.watched_drivers);
        self.node.report_last();
        self.is_stopping.store(true, Ordering::Release);
        self.node.replica().bell.ring();
        self.sync.wake();
        // At the same time: a leader first waits until another node has taken over.
        let healthchecks = self.healthchecks.handle.clone();
        let stopping = threads::spawn("raft-stop", move || healthchecks.stop());
        self.stick_table.handle.stop();
        if stopping.is_err() {
            self.healthchecks.handle.stop();
        }
        for thread in self.threads.into_iter().chain(stopping) {
            // A thread that panicked has ended the process.
            let _ = thread.join();
        }
        self.own_table.stop();
    }
}

/// A node of a cluster, as statistics show it.
pub struct ClusterView {
    unresolved: Arc<ArcSwap<BTreeSet<NodeId>>>,
    own: NodeId,
    /// This node's part of the stick table.
    pub node: Arc<Node>,
    /// The stick table's Raft group.
    pub stick_table: RaftMember,
    /// The health checks' Raft group.
    pub healthchecks: RaftMember,
    sync: Arc<SyncHandle>,
    names: Arc<NodeNames>,
}

impl ClusterView {
    /// What messages call a node.
    pub(crate) fn name(&self, node: NodeId) -> String {
        self.names.name(node)
    }

    /// The nodes that have connections, each as `2 on NODE`.
    pub(crate) fn busy_nodes(&self, answers: &Answers) -> Vec<String> {
        let busy = answers.connections.iter().filter(|(_, count)| **count > 0);
        busy.map(|(&node, count)| format!("{count} on {}", self.name(node)))
            .collect()
    }

    /// Why only `tcpffee cluster form` helps, if that is so.
    pub(crate) fn lost_majority(&self) -> Option<String> {
        self.sync.lost_majority().map(|it| it.to_string())
    }

    /// The peers whose names have never had an address.
    pub(crate) fn unresolved_peers(&self) -> Vec<String> {
        self.unresolved
            .load()
            .iter()
            .map(|&id| self.name(id))
            .collect()
    }

    /// As [`Cluster::checks_lease`]. The lease in a Raft status may be outdated.
    pub(crate) fn checks_lease(&self) -> LeaseReader {
        self.healthchecks.handle.lease()
    }

    /// This node's id.
    pub fn id(&self) -> String {
        self.own.to_string()
    }

    /// Where this node's configuration differs from what the cluster has agreed on, a line for each
    /// difference.
    pub fn differences(&self) -> Arc<Vec<String>> {
        self.sync.differences()
    }
}

pub(crate) fn policy(config: &ProcessSettings) -> Policy {
    Policy {
        balance: config.top_level().balance,
        // A witness has no clients to serve alone.
        no_quorum: if config.is_witness {
            NoQuorum::Refuse
        } else {
            config.no_quorum
        },
        no_quorum_after_ms: in_ms(config.no_quorum_after),
        connect_timeout_ms: in_ms(config.top_level().connect_timeout),
        max_entries: config.stick_table_max_entries,
    }
}
