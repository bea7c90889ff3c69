//! Serves `/api/v1/raft`, which shows the state of this node's two Raft groups.

use serde::{Deserialize, Serialize};
use tcpffee_raft::core::{PeerProgress, Role};
use tcpffee_raft::driver::{Status, Trouble, boot_time};
use tcpffee_raft::ids::{NodeId, NodeTime};
use tcpffee_raft::transport::{self, LinkStatus, PeerStatus};
use tcpffee_raft::wire::Purpose;
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use super::cluster_node::ClusterNode;
use super::peers::HostNames;
use crate::cluster::{RaftMember, shown_number};
use crate::groups::StickId;
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::util::node_hosts::with_hosts;

/// Shows the state of this node's Raft groups
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/raft", tag = "cluster",
    responses((status = 200, description = "The Raft groups; null for a standalone node", body = Raft), Refused, Busy)))]
pub fn raft(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.raft()))
}

/// The state of this node's two Raft groups. All fields are null for a standalone node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Raft {
    /// The Raft group that replicates the stick table.
    pub stick_table: Option<RaftGroup>,
    /// The Raft group that replicates the results of health checks.
    pub healthchecks: Option<RaftGroup>,
    /// How this node serves clients in the cluster.
    pub node: Option<ClusterNode>,
}

/// The state of one Raft group, from this node's point of view.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct RaftGroup {
    /// The cluster's id; null before this node belongs to a cluster.
    pub cluster: Option<String>,
    /// A readable description of this node's progress in creating or joining the cluster.
    pub forming: String,
    /// This node's role in the Raft group.
    pub role: RaftRole,
    /// This node's current Raft term.
    pub term: u64,
    /// The leader's node id; null if this node currently has no leader.
    pub leader: Option<String>,
    /// How often this node has seen a new leader since the node started.
    pub leader_changes: u64,
    /// This node's incarnation: the id of its data directory, and how often the node has started
    /// with that directory.
    pub life: String,
    /// This node's commit index.
    pub commit: u64,
    /// The highest log index that this node has applied.
    pub applied: u64,
    /// The highest log index that this node has written to disk.
    pub persisted: u64,
    /// The index of the first entry in this node's Raft log.
    pub first: u64,
    /// The index of the last entry in this node's Raft log.
    pub last: u64,
    /// Number of entries in this node's Raft log.
    pub log_entries: u64,
    /// The size of the Raft log in memory.
    pub log_bytes: u64,
    /// This node's latest reading of the cluster's shared clock, in seconds. The leader distributes
    /// that clock through the Raft log and heartbeats.
    pub time_seconds: f64,
    /// The newest format version of Raft log commands that all members support.
    pub version: u16,
    /// The last log index that the newest snapshot covers; null without a snapshot.
    pub snapshot: Option<u64>,
    /// The size of the newest snapshot; null without a snapshot.
    pub snapshot_bytes: Option<u64>,
    /// Whether this node has a lease: the leader's permission to answer from its own copy of the
    /// data.
    pub has_lease: bool,
    /// Whether this node takes part in the Raft group. If not, `trouble` gives the reason.
    pub takes_part: bool,
    /// A description of this node's problem in the Raft group, such as a hanging disk; null if
    /// there is no problem.
    pub trouble: Option<String>,
    /// Number of this node's proposals that wait to be sent to the leader.
    pub proposals_waiting: u64,
    /// Number of proposals, from any node, for which this node as the leader has yet to return a
    /// result.
    pub proposals_at_leader: u64,
    /// Counters of this Raft group since the process started.
    pub counts: RaftCounts,
    /// The nodes with which this node cannot connect, because one side rejects the other. This
    /// node's own id is listed if another node uses the same id.
    pub conflicts: Vec<Conflict>,
    /// The voters and learners of the Raft group. This node is included only while it is a member.
    pub members: Vec<Member>,
}

/// The role of a node in a Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    /// The node is the leader.
    Leader,
    /// The node follows the leader, and has a vote.
    #[default]
    Follower,
    /// The node is a candidate in an election.
    Candidate,
    /// The node follows the leader, but has no vote yet.
    Learner,
}

/// This node's counters for one Raft group, since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct RaftCounts {
    /// Number of elections that this node has won.
    pub elections_won: u64,
    /// Number of Raft messages received.
    pub messages_received: u64,
    /// Number of Raft messages sent.
    pub messages_sent: u64,
    /// How often the Raft log was synced to disk (fsync).
    pub syncs: u64,
    /// Number of log entries that this node has applied.
    pub entries_applied: u64,
    /// Number of append messages from a leader that were dropped because this node's Raft log was
    /// full.
    pub appends_dropped: u64,
    /// Number of snapshots that this node has taken.
    pub snapshots_taken: u64,
    /// Number of failed attempts to take a snapshot.
    pub snapshots_failed: u64,
    /// Number of snapshots that this node has received from a leader and restored.
    pub snapshots_restored: u64,
    /// Number of commands that this node has proposed.
    pub proposed: u64,
    /// Number of this node's proposed commands that got a result.
    pub answered: u64,
    /// How often this node has resent a proposal.
    pub sent_again: u64,
    /// Number of commands that this node has proposed without getting a result. They timed out,
    /// found the queue full, or were refused.
    pub unanswered: u64,
}

/// A node with which this node cannot connect, because one side rejects the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Conflict {
    /// The other node's id, a MAC address.
    pub node: String,
    /// The other node's host name or address; null if that node is not in `[[peers]]`.
    pub host: Option<String>,
    /// Why the two nodes reject each other's connections.
    pub reason: String,
}

/// The state of one node in a Raft group. The fields about replication progress are null unless the
/// responding node is the leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Member {
    /// The member's node id, a MAC address.
    pub node: String,
    /// The member's host name or address; null if the member is not in `[[peers]]`.
    pub host: Option<String>,
    /// Whether this entry describes the responding node itself.
    pub own: bool,
    /// Whether the node is a member of the cluster; false for a configured peer that has not
    /// joined.
    pub belongs: bool,
    /// Whether the member has a vote in elections.
    pub votes: bool,
    /// Whether the member is connected to this node. Always true for this node's own entry.
    pub connected: bool,
    /// Whether the member is connected, but has not answered this node for [`HUNG_AFTER_MS`].
    #[serde(skip)]
    pub hung: bool,
    /// The highest index up to which the member's log is known to match the leader's log.
    pub matched: Option<u64>,
    /// The highest log index that the member has applied.
    pub applied: Option<u64>,
    /// Number of entries by which the member's log is behind the leader's log.
    pub lag: Option<u64>,
    /// How the leader currently sends log entries to the member.
    pub flow: Option<RaftFlow>,
    /// How many bytes of a snapshot the member has received; null unless a snapshot is being sent.
    pub snapshot_bytes: Option<u64>,
    /// Seconds since the leader last received a message from the member.
    pub silent_seconds: Option<f64>,
    /// The member's last known incarnation: the id of its data directory, and how often it has
    /// started.
    pub life: Option<String>,
    /// The newest format version of Raft log commands that the member supports; null until the
    /// member has reported it.
    pub version: Option<u16>,
    /// The connections between the member and this node; empty for this node's own entry.
    pub links: Vec<Link>,
    /// Why the member and this node reject each other's connections; null if there is no conflict.
    pub conflict: Option<String>,
}

/// How a leader sends log entries to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RaftFlow {
    /// The leader sends one message at a time, until it finds the index at which both logs match.
    Probe,
    /// The leader sends new entries immediately, without waiting for acknowledgements.
    Replicate,
    /// The leader sends no entries, because the member needs a snapshot first.
    Snapshot,
}

/// A connection between a peer and this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Link {
    /// Whether the connection carries Raft messages or proposals.
    pub purpose: LinkPurpose,
    /// Whether this node or the peer opens the connection.
    pub direction: LinkDirection,
    /// The address that this node connects to; null for an incoming connection.
    pub address: Option<String>,
    /// Whether the connection is down, being established, or established.
    pub state: LinkState,
    /// Seconds since the connection was established; null while it is not established.
    pub open_seconds: Option<f64>,
    /// Why the last connection ended or could not be opened; null if none has failed, or a new
    /// connection has opened since.
    pub last_error: Option<String>,
    /// Bytes sent on this connection and on the earlier connections that it replaced.
    pub sent_bytes: u64,
    /// Bytes received on this connection and on the earlier connections that it replaced.
    pub received_bytes: u64,
    /// Number of messages that were not sent, because there was no connection, the send queue was
    /// full, or the connection closed while they were queued.
    pub dropped_messages: u64,
}

/// What a connection between nodes carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkPurpose {
    /// The connection carries Raft messages.
    #[default]
    Logs,
    /// The connection carries proposals to the leader, and the leader's replies.
    Proposals,
}

/// Which side opens a connection between two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkDirection {
    /// This node opens the connection.
    #[default]
    Outgoing,
    /// The peer opens the connection.
    Incoming,
}

/// The state of a connection between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkState {
    /// There is no connection.
    #[default]
    Down,
    /// The connection is being established.
    Connecting,
    /// The connection is established.
    Connected,
}

impl RaftRole {
    pub const ALL: [RaftRole; 4] = [
        RaftRole::Leader,
        RaftRole::Follower,
        RaftRole::Candidate,
        RaftRole::Learner,
    ];

    /// Returns the role's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            RaftRole::Leader => "leader",
            RaftRole::Follower => "follower",
            RaftRole::Candidate => "candidate",
            RaftRole::Learner => "learner",
        }
    }
}

impl Statistics {
    /// Returns the state of this node's Raft groups, as `/api/v1/raft` shows it.
    pub fn raft(&self) -> Raft {
        let Some(cluster) = &self.sources.cluster else {
            return Raft {
                stick_table: None,
                healthchecks: None,
                node: None,
            };
        };
        let hosts = self.host_names();
        let group = |observed: &RaftMember| {
            let status = observed.status();
            RaftGroup::new(&status, observed.leader_changes(), &hosts, boot_time())
        };
        let replica = cluster.node.replica();
        let (agreed, differences) = (replica.agreed(), cluster.differences());
        let mut node = ClusterNode::new(cluster.node.stats(), &agreed, &differences, &hosts);
        let (generation, roles) = (self.sources.proxy.generation(), replica.roles());
        for group in &mut node.agreed.groups {
            group.id = shown_number(&generation.groups, &roles, StickId(group.id)).0;
        }
        Raft {
            stick_table: Some(group(&cluster.stick_table)),
            healthchecks: Some(group(&cluster.healthchecks)),
            node: Some(node),
        }
    }
}

impl RaftGroup {
    /// Converts the Raft driver's `status` to the API's form. `now` is the current time on the
    /// node's Raft clock, and is used to compute how long connections have been open.
    pub(super) fn new(
        status: &Status,
        leader_changes: u64,
        hosts: &HostNames,
        now: NodeTime,
    ) -> RaftGroup {
        let members = status.voters.iter().chain(&status.learners);
        let conflicts = status.conflicts.iter();
        RaftGroup {
            cluster: status.cluster.map(|cluster| cluster.to_string()),
            forming: with_hosts(status.bootstrap.to_string()),
            role: status.role.into(),
            term: status.term.0,
            leader: status.leader.map(|leader| leader.to_string()),
            leader_changes,
            life: status.incarnation.to_string(),
            commit: status.commit.0,
            applied: status.applied.0,
            persisted: status.persisted.0,
            first: status.first.0,
            last: status.last.index.0,
            log_entries: (status.last.index.0 + 1).saturating_sub(status.first.0),
            log_bytes: status.log_bytes as u64,
            time_seconds: in_seconds(status.time.0),
            version: status.version,
            snapshot: status.snapshot.map(|index| index.0),
            snapshot_bytes: status.snapshot_bytes,
            has_lease: status.lease_until.is_some(),
            takes_part: matches!(status.trouble, None | Some(Trouble::Snapshot(_))),
            trouble: status.trouble.as_ref().map(ToString::to_string),
            proposals_waiting: status.proposals_waiting as u64,
            proposals_at_leader: status.pending_replies as u64,
            counts: RaftCounts::new(status),
            conflicts: conflicts
                .map(|(&id, why)| Conflict {
                    node: id.to_string(),
                    host: hosts.get(&id).cloned(),
                    reason: with_hosts(why.to_string()),
                })
                .collect(),
            members: members
                .map(|&id| Member::new(status, id, hosts, now))
                .collect(),
        }
    }
}

impl From<Role> for RaftRole {
    fn from(role: Role) -> RaftRole {
        match role {
            Role::Leader => RaftRole::Leader,
            Role::Follower => RaftRole::Follower,
            Role::PreCandidate | Role::Candidate => RaftRole::Candidate,
            Role::Learner => RaftRole::Learner,
        }
    }
}

impl RaftCounts {
    fn new(status: &Status) -> RaftCounts {
        let (counters, proposals) = (&status.counters, &status.proposals);
        RaftCounts {
            elections_won: counters.elections_won,
            messages_received: counters.messages_received,
            messages_sent: counters.messages_sent,
            syncs: counters.syncs,
            entries_applied: counters.entries_applied,
            appends_dropped: counters.appends_dropped,
            snapshots_taken: counters.snapshots_taken,
            snapshots_failed: counters.snapshots_failed,
            snapshots_restored: counters.snapshots_restored,
            proposed: proposals.proposed,
            answered: proposals.answered,
            sent_again: proposals.sent_again,
            unanswered: proposals.timed_out + proposals.busy + proposals.refused,
        }
    }
}

/// A connected peer hangs if nothing has arrived from it for this long since this node wrote to it.
/// A running peer reports every 5 s, or answers this node's report. A hung process stays connected,
/// because its kernel keeps the connections open.
const HUNG_AFTER_MS: u64 = 60_000;

impl Member {
    /// Describes node `id` in the Raft group with this `status`. The node need not be a member of
    /// that group.
    pub(super) fn new(status: &Status, id: NodeId, hosts: &HostNames, now: NodeTime) -> Member {
        let is_node = |member: &&PeerProgress| member.id == id;
        let progress = status.members.iter().find(is_node);
        let own = id == status.node;
        // If this node is the leader, take its progress from `status` itself, because
        // `status.members` lists only the other nodes.
        let is_leader = own && status.role == Role::Leader;
        let of_leader = |value: u64| is_leader.then_some(value);
        let matched = progress.map(|member| member.matched.0);
        let matched = matched.or(of_leader(status.last.index.0));
        let applied = progress.map(|member| member.applied.0);
        let life = progress.and_then(|member| member.incarnation);
        let life = life.or(own.then_some(status.incarnation));
        let peer = status.peers.iter().find(|peer| peer.id == id);
        let links = peer.map_or_default(|peer| links(peer, now));
        let is_linked = links.iter().any(|it| it.state == LinkState::Connected);
        let votes = status.voters.contains(&id);
        let conflict = status.conflicts.get(&id);
        Member {
            node: id.to_string(),
            host: hosts.get(&id).cloned(),
            own,
            belongs: votes || status.learners.contains(&id),
            votes,
            connected: own || is_linked,
            hung: is_linked && peer.is_some_and(|it| it.unanswered_ms >= HUNG_AFTER_MS),
            matched,
            applied: applied.or(of_leader(status.applied.0)),
            lag: matched.map(|matched| status.last.index.0.saturating_sub(matched)),
            flow: progress.and_then(|member| flow(member.flow)),
            snapshot_bytes: progress.and_then(|member| member.snapshot_bytes),
            silent_seconds: progress.and_then(|member| member.silent_ms).map(in_seconds),
            life: life.map(|life| life.to_string()),
            version: status.versions.get(&id).copied(),
            links,
            conflict: conflict.map(|conflict| with_hosts(conflict.to_string())),
        }
    }
}

fn flow(name: &str) -> Option<RaftFlow> {
    Some(match name {
        "probe" => RaftFlow::Probe,
        "replicate" => RaftFlow::Replicate,
        "snapshot" => RaftFlow::Snapshot,
        _ => return None,
    })
}

fn links(peer: &PeerStatus, now: NodeTime) -> Vec<Link> {
    let outgoing = peer.outgoing.iter().zip(peer.addresses);
    let outgoing = outgoing.map(|(link, address)| {
        let address = Some(address.to_string());
        Link::new(link, LinkDirection::Outgoing, address, now)
    });
    let incoming = peer.incoming.iter();
    let incoming = incoming.map(|link| Link::new(link, LinkDirection::Incoming, None, now));
    outgoing.chain(incoming).collect()
}

impl Link {
    fn new(
        link: &LinkStatus,
        direction: LinkDirection,
        address: Option<String>,
        now: NodeTime,
    ) -> Link {
        let (state, since) = match link.state {
            transport::LinkState::Down { .. } => (LinkState::Down, None),
            transport::LinkState::Connecting => (LinkState::Connecting, None),
            transport::LinkState::Connected { since, .. } => (LinkState::Connected, Some(since)),
        };
        Link {
            purpose: match link.purpose {
                Purpose::Logs => LinkPurpose::Logs,
                Purpose::Proposals => LinkPurpose::Proposals,
            },
            direction,
            address,
            state,
            open_seconds: since.map(|since| in_seconds(now.since(since))),
            last_error: link.last_error.clone(),
            sent_bytes: link.counters.sent_bytes,
            received_bytes: link.counters.received_bytes,
            dropped_messages: link.counters.dropped_messages,
        }
    }
}

fn in_seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1_000.0
}

#[cfg(test)]
pub(super) mod tests;
