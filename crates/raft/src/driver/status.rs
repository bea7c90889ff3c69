//! The status that a node publishes, and the problems that it reports to operators.

use std::collections::BTreeMap;

use super::config::NodeEvent;
use super::node::Node;
use super::peers::Conflict;
use crate::bootstrap::BootstrapState;
use crate::core::{PeerProgress, Role};
use crate::ids::{ClusterId, Incarnation, Index, LogTime, NodeId, NodeTime, Position, Term};
use crate::proposals::{ProposalError, client};
use crate::store::files::Files;
use crate::transport::PeerStatus;

/// The status of one node in one Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// This node's id.
    pub node: NodeId,
    /// Identifies the current run of this node. It changes at every restart.
    pub incarnation: Incarnation,
    /// The id of this node's cluster. `None` until the node has created or joined a cluster.
    pub cluster: Option<ClusterId>,
    /// The node's progress in creating or joining a cluster.
    pub bootstrap: BootstrapState,
    /// This node's current Raft role.
    pub role: Role,
    /// This node's current Raft term.
    pub term: Term,
    /// The current leader, or `None` if no leader is known.
    pub leader: Option<NodeId>,
    /// The highest log index that this node has seen committed.
    pub commit: Index,
    /// The index of the last entry that this node's state machine has applied.
    pub applied: Index,
    /// The index up to which this node's log is on disk.
    pub persisted: Index,
    /// The index of the oldest log entry that this node has not compacted.
    pub first: Index,
    /// The index and term of the last entry in this node's log.
    pub last: Position,
    /// The total size of this node's log entries in memory.
    pub log_bytes: usize,
    /// The newest reading of the cluster's shared clock that this node has.
    pub time: LogTime,
    /// The newest version of the command format that all members support.
    pub version: u16,
    /// The newest version of the command format that each member supports. Members that have not
    /// reported a version are missing.
    pub versions: BTreeMap<NodeId, u16>,
    /// The last log index that this node's newest snapshot includes. `None` if the node has no
    /// snapshot.
    pub snapshot: Option<Index>,
    /// The size of this node's newest snapshot. `None` if the node has no snapshot.
    pub snapshot_bytes: Option<u64>,
    /// When this node's lease for local reads ends, by the node's own clock. `None` if the node has
    /// no valid lease.
    pub lease_until: Option<NodeTime>,
    /// The ids of the cluster's voters, in ascending order.
    pub voters: Vec<NodeId>,
    /// The ids of the cluster's non-voting members, in ascending order.
    pub learners: Vec<NodeId>,
    /// The replication state of each other member. Empty if this node is not the leader.
    pub members: Vec<PeerProgress>,
    /// The state of the connections to each configured peer.
    pub peers: Vec<PeerStatus>,
    /// The peers that cannot connect to this node because of a misconfiguration, each with the
    /// reason. The node must not serve clients while any reason is [`Conflict::SharedSettings`],
    /// [`Conflict::Cluster`] or [`Conflict::DuplicateId`].
    pub conflicts: BTreeMap<NodeId, Conflict>,
    /// The problem that currently keeps this node from working normally, if there is any.
    pub trouble: Option<Trouble>,
    /// The node's event counters, counted since the node started.
    pub counters: Counters,
    /// The counters for this node's own proposals, counted since the node started.
    pub proposals: client::Counters,
    /// The number of this node's own proposals that are waiting to be sent to the leader.
    pub proposals_waiting: usize,
    /// The number of commands, from any node, for which this node as leader has yet to return a
    /// result.
    pub pending_replies: usize,
}

/// A problem that keeps a node from working normally in its cluster, or soon will.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Trouble {
    /// The log could not be written, or the store could not be reopened, with this error message.
    /// The node does not lead, vote or acknowledge entries until it is restarted.
    #[error(
        "the log cannot be written: {0}; this node no longer votes, leads or stores changes: \
         repair the disk, then restart tcpffee"
    )]
    Disk(String),
    /// A write to the log hangs. Until the write finishes, the node starts no election, and gives
    /// up leadership if the other voters form a majority.
    #[error("the disk hangs while writing the log: this node takes no part until it responds")]
    DiskHangs,
    /// The node has stopped permanently, because its log contradicts another node's log or a
    /// snapshot could not be restored.
    #[error("halted at {at}: {what}")]
    Halted {
        /// The log position at which the problem was found.
        at: Position,
        /// A description of the problem.
        what: String,
    },
    /// The cluster has removed this node.
    #[error("the cluster has removed this node")]
    Removed,
    /// `tcpffee cluster form` was interrupted while it turned this node's log into a new cluster
    /// with this id. The command must be run again.
    #[error(
        "`tcpffee cluster form` was interrupted while it created cluster {0}, and the old \
         membership still applies: run it again"
    )]
    Unfinished(ClusterId),
    /// The last attempt to write a snapshot has failed, or the disk is nearly full. The node keeps
    /// running, and tries again later.
    #[error("the disk may lack space for the log and its snapshots: {0}")]
    Snapshot(String),
}

/// Counts a node's events since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The number of iterations of the node's event loop.
    pub turns: u64,
    /// The number of Raft messages received from peers.
    pub messages_received: u64,
    /// The number of Raft messages sent to peers.
    pub messages_sent: u64,
    /// The number of write batches that were passed to the log writer thread.
    pub writes: u64,
    /// The number of times that a batch of log writes was synced to disk.
    pub syncs: u64,
    /// The number of committed entries that were passed to the state machine.
    pub entries_applied: u64,
    /// The number of proposed commands that other nodes have sent to this node.
    pub commands_received: u64,
    /// The number of snapshots that this node has written of its own state.
    pub snapshots_taken: u64,
    /// The number of failed attempts to write a snapshot of this node's state.
    pub snapshots_failed: u64,
    /// The number of snapshots that this node has received from a leader and restored.
    pub snapshots_restored: u64,
    /// The number of elections that this node has won.
    pub elections_won: u64,
    /// The number of append messages whose entries were dropped, wholly or partly, because this
    /// node's log was full.
    pub appends_dropped: u64,
}

impl<F: Files> Node<F> {
    pub(super) fn publish_status(&mut self) {
        if self.trouble == Some(Trouble::Removed) && !self.instance.core.is_removed() {
            self.trouble = None;
        }
        let status = self.current_status();
        self.status_at = self.now;
        self.is_status_old = false;
        *crate::unpoisoned(self.status.lock()) = Some(status);
    }

    fn current_status(&self) -> Status {
        let core = &self.instance.core;
        let membership = core.membership();
        let members = membership.members.keys().copied();
        let (voters, learners) = members.partition(|id| membership.is_voter(*id));
        Status {
            node: self.config.node,
            incarnation: core.incarnation(),
            cluster: self.cluster,
            bootstrap: self.bootstrap.state(),
            role: core.role(),
            term: core.term(),
            leader: core.leader(),
            commit: core.commit(),
            applied: core.applied_index(),
            persisted: core.persisted_index(),
            first: core.first_index(),
            last: core.last(),
            log_bytes: core.log_bytes(),
            time: core.log_time(),
            version: core.version(),
            versions: membership.versions().collect(),
            snapshot: core.newest_snapshot(),
            snapshot_bytes: core.newest_snapshot_bytes(),
            lease_until: self.lease.reader().until(self.now),
            voters,
            learners,
            members: core.peers(),
            peers: self.transport.status(),
            conflicts: self.conflicts.list(),
            trouble: self.trouble.clone(),
            counters: self.counters,
            proposals: self.client.counters(),
            proposals_waiting: self.client.waiting(),
            pending_replies: self.pending.len(),
        }
    }

    /// Logs a problem as an error, and shows it in the status in place of any earlier problem.
    pub(super) fn report_trouble(&mut self, trouble: Trouble) {
        log::error!("raft {}: {trouble}", self.config.group);
        self.trouble = Some(trouble);
    }

    /// Reports that the log cannot be written. The node keeps following the leader in memory.
    pub(super) fn disk_failed(&mut self, error: String) {
        self.instance.core.write_failed();
        self.report_trouble(Trouble::Disk(error.clone()));
        self.notify(NodeEvent::DiskFailed(error));
    }

    /// Stops the node's Raft work, because its store cannot be created or opened.
    pub(super) fn store_failed(&mut self, error: String) {
        self.instance.core.shut_down();
        self.lease.end();
        self.client.stop(ProposalError::DiskFailed);
        self.disk_failed(error);
    }

    /// Reports that the core has stopped permanently because of the problem `what` at position
    /// `at`. Also ends the lease for local reads.
    pub(super) fn halted(&mut self, at: Position, what: String) {
        self.lease.end();
        self.client.stop(ProposalError::Halted);
        self.report_trouble(Trouble::Halted {
            at,
            what: what.clone(),
        });
        self.notify(NodeEvent::Halted { at, what });
    }
}
