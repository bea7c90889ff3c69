//! Builds the field `node` of `/api/v1/raft`: how this node serves clients in the cluster, and the
//! replicated state other than the sticks.

use std::time::Duration;

use serde::{Deserialize, Serialize};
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

/// The maximum number of groups listed in `AgreedState::groups`.
const MAX_GROUPS: usize = 200;

/// This node's state in the cluster: its lease, its pending stick table operations, and the
/// settings that the cluster has agreed on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct ClusterNode {
    /// Whether this node has a lease: the leader's permission to answer from its own copy of the
    /// stick table.
    pub has_lease: bool,
    /// Seconds for which this node has had no lease, counted at most from the start or the last pause
    /// of the process; null while the node has a lease.
    pub without_lease_seconds: Option<f64>,
    /// Whether this node has written its configuration to the cluster's Raft log since it started.
    /// Until then, new clients wait.
    pub stated: bool,
    /// Whether no leader has responded for `no_quorum_after`. Clients are then treated according to
    /// the `no_quorum` setting.
    pub quorum_lost: bool,
    /// The `no_quorum` setting: how clients are treated while there is no leader.
    pub no_quorum: NoQuorum,
    /// The `no_quorum_after` setting: how long this node waits for a leader before it treats
    /// clients according to the `no_quorum` setting.
    pub no_quorum_after_seconds: f64,
    /// Why the cluster rejects this node, which then must not serve clients; null if the node is
    /// not rejected.
    pub barred: Option<String>,
    /// Number of stick table operations that this node has queued and not yet proposed to the
    /// leader.
    pub operations_waiting: u64,
    /// Number of batches of operations that this node has proposed and that have no reply yet.
    pub batches_out: u64,
    /// Number of clients for which this node keeps local state besides the stick table, such as
    /// open connections or activity that it has not reported to the cluster yet.
    pub records: u64,
    /// Memory used to keep old versions of changed sticks while a snapshot is being written.
    pub snapshot_held_bytes: u64,
    /// Counters of this node's stick table activity since the node started. An upgrade does not
    /// reset them.
    pub counts: NodeCounts,
    /// How long this node's proposed batches of operations took to get a reply, measured since the
    /// node started.
    pub commit_latency: Latency,
    /// One line for each difference between this node's configuration and the cluster's. After 100
    /// lines, a last line gives the number of further differences.
    pub differences: Vec<String>,
    /// The settings, groups and members that the cluster has agreed on.
    pub agreed: AgreedState,
}

/// A summary of measured durations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Latency {
    /// Number of measured durations.
    pub count: u64,
    /// The median duration; null without measurements.
    pub p50_seconds: Option<f64>,
    /// The 99th percentile of the durations; null without measurements.
    pub p99_seconds: Option<f64>,
    /// The distribution of all measured durations, for the metrics.
    #[serde(skip)]
    pub histogram: Histogram,
}

/// The settings, groups and members that the cluster has agreed on. The sticks are not included.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema), schema(as = Agreed))]
#[serde(default)]
pub struct AgreedState {
    /// The Raft log index at which the agreed state last changed.
    pub index: u64,
    /// How long a stick is kept after its last activity (the top-level `expiration`); 0 until the
    /// cluster has agreed on a value.
    pub expiration_seconds: f64,
    /// The maximum number of sticks; 0 until the cluster has agreed on a value.
    pub max_entries: u64,
    /// What happens to a new client if the stick table is full: `refuse` or `evict`.
    pub full: String,
    /// Number of server groups in the nodes' files. `groups` also lists removed groups that still have sticks.
    pub groups_total: u64,
    /// Number of groups that take new clients.
    pub groups_taking_new: u64,
    /// The server groups, sorted by id. If there are more than 200, only 200 are listed, starting
    /// with the groups that take no new clients.
    pub groups: Vec<AgreedGroup>,
    /// Number of groups that are omitted from `groups`.
    pub groups_left_out: u64,
    /// The nodes that have reported their configuration to the cluster.
    pub members: Vec<AgreedMember>,
    /// Number of changes, such as disabling a group, that may not have reached every node yet.
    /// Until they have, the affected clients get no new group.
    pub fences: u64,
}

/// A server group with the status and settings that the cluster has agreed on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct AgreedGroup {
    /// The group's id: the N of `[groups.N]`.
    pub id: u32,
    /// Which clients the group serves: all (`Up`), only known clients (`Draining`) or none
    /// (`Disabled`).
    pub status: Status,
    /// Whether the group may get new clients. It must be Up, and configured on every member that
    /// the cluster considers present.
    pub takes_new: bool,
    /// The group's share of the clients, relative to the other groups.
    pub weight: u32,
    /// Whether the group is a backup, which gets new clients only if no main group is available.
    pub backup: bool,
    /// The reason for the group's status; empty if the group is Up.
    pub reason: String,
}

/// A node that has reported its configuration to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct AgreedMember {
    /// The node's id, a MAC address.
    pub node: String,
    /// The node's host name or address; null if the node is not in `[[peers]]`.
    pub host: Option<String>,
    /// A random number that identifies the node's process. It changes with each start.
    pub boot: String,
    /// Whether the cluster considers the node present, and therefore uses the node's configuration
    /// to decide the status of groups. False after the node has been unreachable for a long time.
    pub present: bool,
    /// Whether the cluster relies on the node to report its open connections, which keep their
    /// sticks from expiring. False after the leader has lost contact with the node.
    pub has_session: bool,
    /// The Raft log index at which `has_session` last became false; null if it never did.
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
            without_lease_seconds: (!node.has_lease).then(|| seconds(node.without_lease_for)),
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
    /// Summarises the durations in `histogram`.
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
            groups_total: agreed
                .groups
                .keys()
                .filter(|&&id| agreed.is_configured(id))
                .count() as u64,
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
