//! `node` of `/api/v1/raft`: how this node serves clients in the cluster, and what the cluster has
//! agreed on besides the sticks.

use std::time::Duration;

use serde::Serialize;
use tcpffee_raft::ids::Index;
#[cfg(test)]
use utoipa::ToSchema;

use super::peers::HostNames;
use super::seconds;
use crate::config::NoQuorum;
use crate::groups::Status;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::node::{NodeCounts, NodeStats};
use crate::util::histogram::Histogram;

/// Most agreed groups that are listed.
const MAX_GROUPS: usize = 200;

/// How this node serves clients in the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct ClusterNode {
    /// Whether this node has a lease: it may answer from its own stick table.
    pub has_lease: bool,
    /// Whether the cluster has recorded this node's configuration. Until then, new clients wait.
    pub stated: bool,
    /// Whether no leader has answered for `no_quorum_after`, so that `no_quorum` applies.
    pub quorum_lost: bool,
    /// What happens to new clients without a leader.
    pub no_quorum: NoQuorum,
    /// `no_quorum_after` in seconds.
    pub no_quorum_after_seconds: f64,
    /// Why the cluster rejects this node, so that it must not serve clients; null if it does not.
    pub barred: Option<String>,
    /// Operations that wait to be proposed.
    pub operations_waiting: u64,
    /// Proposed batches of operations without an answer yet.
    pub batches_out: u64,
    /// Sticks for which this node has newer information than its stick table.
    pub records: u64,
    /// Memory for old versions of changed sticks, which a snapshot in progress still needs.
    pub snapshot_held_bytes: u64,
    /// Counters since the start.
    pub counts: NodeCounts,
    /// How long batches took from the proposal to the answer, since the start.
    pub commit_latency: Latency,
    /// Where this node's configuration differs from the cluster's; at most 100 lines and the number of
    /// further ones.
    pub differences: Vec<String>,
    /// What the cluster has agreed on.
    pub agreed: AgreedState,
}

/// How long something took.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Latency {
    /// Number of measurements.
    pub count: u64,
    /// The median; null without measurements.
    pub p50_seconds: Option<f64>,
    /// The 99th percentile; null without measurements.
    pub p99_seconds: Option<f64>,
    /// All measurements.
    #[serde(skip)]
    pub histogram: Histogram,
}

/// What the cluster has agreed on, besides the sticks.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema), schema(as = Agreed))]
pub struct AgreedState {
    /// The log index of the last change.
    pub index: u64,
    /// How long a stick is kept after its last activity; 0 before a node has set it.
    pub expiration_seconds: f64,
    /// Most sticks; 0 before a node has set it.
    pub max_entries: u64,
    /// What happens to a new client if the table is full: `refuse` or `evict`.
    pub full: String,
    /// Number of groups.
    pub groups_total: u64,
    /// Number of groups that take new clients.
    pub groups_taking_new: u64,
    /// The groups by id. Of more than 200, those that take no new clients come first.
    pub groups: Vec<AgreedGroup>,
    /// How many further groups there are.
    pub groups_left_out: u64,
    /// The nodes that have reported their configuration.
    pub members: Vec<AgreedMember>,
    /// Changes that all nodes must know before the clients concerned get a new group.
    pub fences: u64,
}

/// A group, as the cluster has agreed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct AgreedGroup {
    /// N of `[groups.N]`.
    pub id: u32,
    /// Which clients it serves: all (`Up`), known ones (`Draining`) or none (`Disabled`).
    pub status: Status,
    /// Whether it takes new clients: it is Up, and all present nodes have it in their configuration.
    pub takes_new: bool,
    /// Its share of new clients, compared to other groups.
    pub weight: u32,
    /// Whether it gets new clients only if no other group is Up.
    pub backup: bool,
    /// Why it has this status; empty if it is Up.
    pub reason: String,
}

/// A node that has reported its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct AgreedMember {
    /// Its id, a MAC address.
    pub node: String,
    /// Its host name or address, if it is configured.
    pub host: Option<String>,
    /// A random number that its process has chosen at its start.
    pub boot: String,
    /// Whether its reports count for the status of groups.
    pub present: bool,
    /// Whether it may keep sticks for its open connections.
    pub has_session: bool,
    /// The log index at which its session last ended; null if it never did.
    pub session_ended_at: Option<u64>,
}

impl ClusterNode {
    pub(super) fn new(
        node: NodeStats,
        agreed: &Agreed,
        differences: &[String],
        hosts: &HostNames,
    ) -> ClusterNode {
        let no_quorum_after = Duration::from_millis(node.policy.no_quorum_after_ms);
        ClusterNode {
            has_lease: node.has_lease,
            stated: node.is_stated,
            quorum_lost: node.has_lost_quorum,
            no_quorum: node.policy.no_quorum,
            no_quorum_after_seconds: seconds(no_quorum_after),
            barred: node.rejected,
            operations_waiting: node.operations_waiting,
            batches_out: node.batches_out,
            records: node.records,
            snapshot_held_bytes: node.snapshot_held_bytes,
            counts: node.counts,
            commit_latency: Latency::new(node.latency),
            differences: differences.to_vec(),
            agreed: AgreedState::new(agreed, hosts),
        }
    }
}

impl Latency {
    /// The latency of these measurements.
    pub fn new(histogram: Histogram) -> Latency {
        Latency {
            count: histogram.count(),
            p50_seconds: histogram.quantile(0.5),
            p99_seconds: histogram.quantile(0.99),
            histogram,
        }
    }
}

impl AgreedState {
    fn new(agreed: &Agreed, hosts: &HostNames) -> AgreedState {
        let taking_new = agreed.groups.values().filter(|group| group.takes_new);
        let groups = agreed.groups.iter();
        let mut groups: Vec<AgreedGroup> = groups
            .map(|(id, group)| AgreedGroup {
                id: id.0,
                status: group.status,
                takes_new: group.takes_new,
                weight: group.weight,
                backup: group.backup,
                reason: group.reason.clone(),
            })
            .collect();
        if groups.len() > MAX_GROUPS {
            groups.sort_by_key(|group| group.takes_new);
            groups.truncate(MAX_GROUPS);
        }
        let members = agreed.members.iter().map(|(id, member)| AgreedMember {
            node: id.to_string(),
            host: hosts.get(id).cloned(),
            boot: format!("{:016x}", member.boot),
            present: member.present,
            has_session: member.is_registered,
            session_ended_at: match member.unregistered_at {
                Index(0) => None,
                Index(index) => Some(index),
            },
        });
        AgreedState {
            index: agreed.index.0,
            expiration_seconds: agreed.expiration_ms as f64 / 1_000.0,
            max_entries: agreed.max_entries,
            full: agreed.full.to_string(),
            groups_total: agreed.groups.len() as u64,
            groups_taking_new: taking_new.count() as u64,
            groups_left_out: (agreed.groups.len() - groups.len()) as u64,
            groups,
            members: members.collect(),
            fences: agreed.fences.len() as u64,
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
