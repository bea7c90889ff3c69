//! Prepares a node of a cluster for an upgrade to a new process.
//!
//! Only one process can use the node's Raft logs and ports. So Raft stops in the old process and
//! starts in the new process, after the connections have moved. The other nodes see this as a quick
//! restart of a follower.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tcpffee_raft::driver::boot_time;
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::transport::{LinkState, SideStreamHandler};

use super::identity::node_id;
use super::{Cluster, ClusterView, raft_group};
use crate::config::{KeyType, PeerSettings, ProcessSettings};
use crate::stick_table::replicated::node::{NodeCounts, Phase};
use crate::util::histogram::Buckets;
use crate::util::wait_until;

/// How long an upgrade waits for another node to take over leadership. The same limit then applies
/// to the wait for this node's Raft leases.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster statistics that the old process passes to the new process in an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterCounts {
    node: NodeCounts,
    latency: Buckets,
    /// The number of leader changes in each Raft group: first the stick table's, then the health
    /// checks'.
    leader_changes: [u64; 2],
}

/// What the configuration of the new process in an upgrade must contain, so that the process can
/// work with the other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Requirements {
    members: BTreeSet<String>,
    shared_settings: String,
}

impl Requirements {
    /// Checks that the configuration of the new process meets these requirements.
    ///
    /// # Errors
    /// The settings that must be equal on all nodes have changed, or a member is missing from
    /// `[[peers]]`. The text includes advice for the operator.
    pub(crate) fn are_met_by(
        &self,
        config: &ProcessSettings,
        key_type: KeyType,
    ) -> Result<(), String> {
        if raft_group::shared_settings(config, key_type).text != self.shared_settings {
            return Err(
                "the file has other networks for the PROXY protocol than the cluster; \
                        reload all nodes first"
                    .to_owned(),
            );
        }
        let peers = config
            .peers
            .iter()
            .map(|peer| node_id(peer.mac_address).to_string());
        match self.members.difference(&peers.collect()).next() {
            Some(id) => Err(format!(
                "{id} is a member of the cluster, but not in [[peers]]; finish that change first"
            )),
            None => Ok(()),
        }
    }
}

impl Cluster {
    /// Returns what the configuration of an upgrade's new process must contain: the cluster's
    /// current members, and the settings that must be equal on all nodes.
    pub fn requirements(&self) -> Requirements {
        let statuses = [&self.stick_table, &self.healthchecks].map(|it| it.status());
        let members = statuses
            .iter()
            .flat_map(|it| it.voters.iter().chain(&it.learners));
        Requirements {
            members: members.map(ToString::to_string).collect(),
            shared_settings: self.shared_settings.text.clone(),
        }
    }

    /// Prepares for an upgrade: hands leadership to another node, if possible, and waits until this
    /// node has a lease in both Raft groups. A node that already serves without a leader skips both
    /// steps. In a pair, the new process must still wait for an election when it rejoins.
    ///
    /// # Errors
    /// A Raft group has a fault, or no leader responds in time. A new process could then not serve
    /// clients.
    pub fn prepare_upgrade(&self) -> Result<(), String> {
        let members = [&self.stick_table, &self.healthchecks];
        for member in members {
            if let Some(trouble) = member.status().trouble {
                return Err(format!("{}: {trouble}", member.group.name()));
            }
        }
        if self.node.phase().is_alone() {
            return Ok(());
        }
        let led = members.into_iter().filter(|it| it.handle.step_down());
        let led: Vec<_> = led.collect();
        // Wait for a new leader, but ignore a timeout: Raft tries to hand leadership over again
        // when it stops.
        wait_until(SETTLE_TIMEOUT, || {
            led.iter()
                .all(|it| it.status().leader.is_some_and(|id| id != self.own))
        });
        self.await_leases(SETTLE_TIMEOUT)
            .ok_or_else(|| "no leader of the cluster answers; try again when one does".to_owned())
    }

    pub(crate) fn accept_side_streams(&self, handler: SideStreamHandler) {
        self.stick_table.handle.accept_side_streams(handler);
    }

    /// Waits until this node can serve clients: either it has a lease in both Raft groups, or it
    /// has begun to serve without a leader. Returns `false` if `timeout` passes first.
    pub fn await_leases(&self, timeout: Duration) -> bool {
        let checks = self.checks_lease();
        wait_until(timeout, || {
            let has_verdicts = self.node.phase().is_alone() || checks.until(boot_time()).is_some();
            self.node.is_settled() && has_verdicts
        })
    }

    /// Returns whether this node or another is not done serving alone, unless no peer can be reached.
    pub(crate) fn is_reuniting(&self) -> bool {
        // `tcpffee status` reads Raft's published status, which shows a new lease some milliseconds late.
        let is_united = self.node.phase() == Phase::Joined
            && self.healthchecks.status().lease_until.is_some()
            && self.node.replica().roles().claiming.is_empty()
            && self.await_leases(Duration::ZERO);
        let peers = self.stick_table.status().peers;
        let is_dialling =
            peers.is_empty() || peers.iter().any(|it| it.outgoing[0].last_error.is_none());
        !is_united && (is_dialling || self.view().is_connected_to_a_peer())
    }
}

impl ClusterView {
    /// Returns the other nodes in the order of `[[peers]]`, each with the address at which it
    /// accepts side streams (non-Raft connections, used for evacuations).
    pub(crate) fn other_nodes<'a>(
        &self,
        config: &'a ProcessSettings,
    ) -> Vec<(&'a PeerSettings, SocketAddr)> {
        let known = self.stick_table.status().peers;
        let others = config.peers.iter().filter_map(|peer| {
            let id = Some(node_id(peer.mac_address)).filter(|&id| id != self.own)?;
            let [_, proposals] = known.iter().find(|it| it.id == id)?.addresses;
            Some((peer, proposals))
        });
        others.collect()
    }

    /// Returns the connected nodes that take this node's session list, each with its address for links.
    pub(crate) fn session_list_receivers(&self) -> Vec<(NodeId, SocketAddr)> {
        let roles = self.node.replica().roles();
        let mut peers = super::notes::connected(&self.stick_table.status());
        peers.retain(|(id, _)| self.notes.is_member(*id) && !roles.witnesses.contains(id));
        peers
    }

    pub(crate) fn is_connected_to_a_peer(&self) -> bool {
        let peers = self.stick_table.status().peers;
        peers
            .iter()
            .flat_map(|it| it.outgoing.iter().chain(&it.incoming))
            .any(|it| matches!(it.state, LinkState::Connected { .. }))
    }

    /// Returns whether this node routes clients, and is not about to rejoin. It uses either the
    /// replicated stick table, or its own table because the cluster is too slow or has no leader.
    pub(crate) fn has_steady_table(&self) -> bool {
        self.node.is_settled()
            && (!self.node.phase().decides_alone()
                || self.node.speed().is_unsteady
                || !self.node.has_lease())
    }

    /// Returns this node's cluster statistics, for passing to the new process in an upgrade.
    pub fn counts(&self) -> ClusterCounts {
        let stats = self.node.stats();
        ClusterCounts {
            node: stats.counts,
            latency: stats.latency.buckets(),
            leader_changes: [&self.stick_table, &self.healthchecks].map(|it| it.leader_changes()),
        }
    }

    /// Adds the statistics of the old process of an upgrade to this process's counters.
    pub fn continue_counts(&self, before: &ClusterCounts) {
        self.node.continue_counts(&before.node, &before.latency);
        let members = [&self.stick_table, &self.healthchecks];
        for (member, count) in members.into_iter().zip(before.leader_changes) {
            // Subtract one, because both the old and the new process count the current leader.
            member
                .leader_changes
                .fetch_add(count.saturating_sub(1), Ordering::Relaxed);
        }
    }
}
