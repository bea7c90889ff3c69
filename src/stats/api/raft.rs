//! `/api/v1/raft`: the Raft groups of this node.

use serde::Serialize;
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

/// The Raft groups of this node
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/raft", tag = "cluster",
    responses((status = 200, description = "The Raft groups; null for a standalone node", body = Raft), Refused, Busy)))]
pub fn raft(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.raft()))
}

/// The Raft groups of this node. All fields are null for a standalone node.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Raft {
    /// The Raft group that replicates the stick table.
    pub stick_table: Option<RaftGroup>,
    /// The Raft group that replicates the results of health checks.
    pub healthchecks: Option<RaftGroup>,
    /// How this node serves clients in the cluster.
    pub node: Option<ClusterNode>,
}

/// A Raft group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct RaftGroup {
    /// The cluster's id; null before this node belongs to a cluster.
    pub cluster: Option<String>,
    /// Progress of creating or joining the cluster, as text.
    pub forming: String,
    /// This node's role.
    pub role: RaftRole,
    /// The newest term that this node knows.
    pub term: u64,
    /// The leader's id; null if this node knows none.
    pub leader: Option<String>,
    /// How often this node has seen a new leader since the start.
    pub leader_changes: u64,
    /// This node's incarnation: the id of its data directory, and how often it was started.
    pub life: String,
    /// The highest committed index that this node knows.
    pub commit: u64,
    /// The highest index that this node has applied.
    pub applied: u64,
    /// The highest index that is on this node's disk.
    pub persisted: u64,
    /// The index of the first entry in the log.
    pub first: u64,
    /// The index of the last entry in the log.
    pub last: u64,
    /// Entries in the log.
    pub log_entries: u64,
    /// Bytes of the log in memory.
    pub log_bytes: u64,
    /// The cluster's clock in seconds. It is part of the log, so all nodes have the same time.
    pub time_seconds: f64,
    /// The newest version of commands that all members understand.
    pub version: u16,
    /// The last index that the newest snapshot contains; null without a snapshot.
    pub snapshot: Option<u64>,
    /// The size of the newest snapshot.
    pub snapshot_bytes: Option<u64>,
    /// Whether this node has a lease: it may answer from its own copy of the data.
    pub has_lease: bool,
    /// Whether this node takes part in the Raft group; if not, `trouble` says why.
    pub takes_part: bool,
    /// What is wrong on this node, as text; null if nothing is.
    pub trouble: Option<String>,
    /// Proposals of this node that wait to be sent to the leader.
    pub proposals_waiting: u64,
    /// Proposals that wait at this node for the log, while it is the leader.
    pub proposals_at_leader: u64,
    /// Counters since the start.
    pub counts: RaftCounts,
    /// Nodes that refuse each other. This node's own id is among them if another node uses it too.
    pub conflicts: Vec<Conflict>,
    /// The members of the cluster, including this node.
    pub members: Vec<Member>,
}

/// The role of a node in a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    /// It leads.
    Leader,
    /// It follows the leader and votes.
    Follower,
    /// It is a candidate in an election.
    Candidate,
    /// It follows the leader and does not vote yet.
    Learner,
}

/// Counters of a Raft group since the start of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct RaftCounts {
    /// Elections won by this node.
    pub elections_won: u64,
    /// Received Raft messages.
    pub messages_received: u64,
    /// Sent Raft messages.
    pub messages_sent: u64,
    /// Writes of the log to disk (fsync).
    pub syncs: u64,
    /// Applied entries.
    pub entries_applied: u64,
    /// Messages of a leader dropped because the log was full.
    pub appends_dropped: u64,
    /// Snapshots taken.
    pub snapshots_taken: u64,
    /// Snapshots that could not be taken.
    pub snapshots_failed: u64,
    /// Snapshots received from a leader and restored.
    pub snapshots_restored: u64,
    /// Commands proposed by this node.
    pub proposed: u64,
    /// Proposed commands that were answered.
    pub answered: u64,
    /// Repeated proposals.
    pub sent_again: u64,
    /// Proposed commands without an answer: timed out or refused.
    pub unanswered: u64,
}

/// Two nodes that refuse each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Conflict {
    /// The other node's id, a MAC address.
    pub node: String,
    /// Its host name or address, if it is configured.
    pub host: Option<String>,
    /// Why they refuse each other, as text.
    pub reason: String,
}

/// A node of a Raft group. Only the leader knows the progress of the others: those fields are null on
/// other nodes.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Member {
    /// The node's id, a MAC address.
    pub node: String,
    /// Its host name or address, if it is configured.
    pub host: Option<String>,
    /// Whether it is this node.
    pub own: bool,
    /// Whether it is a member of the cluster; false for a configured peer that has not joined.
    pub belongs: bool,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it is connected; true for this node.
    pub connected: bool,
    /// The highest index up to which its log is known to equal the leader's.
    pub matched: Option<u64>,
    /// The highest index that it has applied.
    pub applied: Option<u64>,
    /// How many entries it is behind the leader's log.
    pub lag: Option<u64>,
    /// How the leader sends entries to it.
    pub flow: Option<RaftFlow>,
    /// How much of a snapshot it has received; null unless one is being sent.
    pub snapshot_bytes: Option<u64>,
    /// Seconds since its last message.
    pub silent_seconds: Option<f64>,
    /// Its last known incarnation.
    pub life: Option<String>,
    /// The newest version of commands that it understands; null before it has reported one.
    pub version: Option<u16>,
    /// The connections between it and this node; none for this node itself.
    pub links: Vec<Link>,
    /// Why it and this node refuse each other, as text; null if they do not.
    pub conflict: Option<String>,
}

/// How a leader sends entries to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RaftFlow {
    /// One message at a time, until the leader knows where the logs agree.
    Probe,
    /// As entries arrive, without waiting for acknowledgements.
    Replicate,
    /// No entries: the member needs a snapshot first.
    Snapshot,
}

/// A connection between a peer and this node.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Link {
    /// What it carries.
    pub purpose: LinkPurpose,
    /// Which side connects.
    pub direction: LinkDirection,
    /// The address that this node connects to; null for an incoming connection.
    pub address: Option<String>,
    /// Its state.
    pub state: LinkState,
    /// Seconds since it was established; null unless it is.
    pub open_seconds: Option<f64>,
    /// Why the last connection ended or failed; null if none has.
    pub last_error: Option<String>,
    /// Sent bytes, including those of earlier connections.
    pub sent_bytes: u64,
    /// Received bytes, including those of earlier connections.
    pub received_bytes: u64,
    /// Messages that were not sent: without a connection, with a full queue, or lost with a connection.
    pub dropped_messages: u64,
}

/// What a connection between nodes carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkPurpose {
    /// Raft messages.
    Logs,
    /// Proposals to the leader, and their answers.
    Proposals,
}

/// Which side connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkDirection {
    /// This node.
    Outgoing,
    /// The peer.
    Incoming,
}

/// The state of a connection between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkState {
    /// Not connected.
    Down,
    /// Being established.
    Connecting,
    /// Established.
    Connected,
}

impl Statistics {
    /// The Raft groups of this node, and how it serves clients.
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
        let (agreed, differences) = (replica.load_agreed(), cluster.differences());
        let mut node = ClusterNode::new(cluster.node.stats(), &agreed, &differences, &hosts);
        let (generation, roles) = (self.sources.proxy.in_force(), replica.roles());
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
    /// A Raft group at the time `now` of the node's clock.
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

impl Member {
    /// A node, whether it is a member or not.
    pub(super) fn new(status: &Status, id: NodeId, hosts: &HostNames, now: NodeTime) -> Member {
        let is_node = |member: &&PeerProgress| member.id == id;
        let progress = status.members.iter().find(is_node);
        let own = id == status.node;
        // A leader's own progress is not among that of the others.
        let is_leader = own && status.role == Role::Leader;
        let of_leader = |value: u64| is_leader.then_some(value);
        let matched = progress.map(|member| member.matched.0);
        let matched = matched.or(of_leader(status.last.index.0));
        let applied = progress.map(|member| member.applied.0);
        let life = progress.and_then(|member| member.incarnation);
        let life = life.or(own.then_some(status.incarnation));
        let peer = status.peers.iter().find(|peer| peer.id == id);
        let links = peer.map(|peer| links(peer, now)).unwrap_or_default();
        let is_open = |link: &Link| link.state == LinkState::Connected;
        let votes = status.voters.contains(&id);
        let conflict = status.conflicts.get(&id);
        Member {
            node: id.to_string(),
            host: hosts.get(&id).cloned(),
            own,
            belongs: votes || status.learners.contains(&id),
            votes,
            connected: own || links.iter().any(is_open),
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
