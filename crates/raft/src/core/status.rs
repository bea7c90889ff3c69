//! Getters for the core's state.

use std::sync::Arc;

use crate::durable::HardState;
use crate::entry::Entry;
use crate::ids::{Incarnation, Index, NodeId, NodeTime, Position, Term};
use crate::membership::Membership;
use crate::message::LeaseGrant;
use crate::settings::Settings;

use super::progress::Flow;
use super::{Core, Role, RoleState};

/// The leader's view of one other member, for status displays.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerProgress {
    /// The member's node id.
    pub id: NodeId,
    /// The index up to which the member has stored the leader's log.
    pub matched: Index,
    /// The index up to which the member has applied the log.
    pub applied: Index,
    /// The mode in which the leader replicates to the member: `probe` (searching for the point at
    /// which the logs match), `replicate` or `snapshot`.
    pub flow: &'static str,
    /// The number of snapshot bytes that the member has received. `None` if no snapshot is being
    /// sent.
    pub snapshot_bytes: Option<u64>,
    /// The milliseconds since the member's last reply. `None` if it has not replied to this leader
    /// yet.
    pub silent_ms: Option<u64>,
    /// The run of the member's process that sent the last reply. `None` if the member has not
    /// replied yet.
    pub incarnation: Option<Incarnation>,
}

impl Core {
    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the [`Incarnation`] that identifies the current run of this node.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the timeouts and limits that the core was started with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns this node's current Raft role.
    pub fn role(&self) -> Role {
        match self.state {
            RoleState::Follower if self.membership().is_voter(self.id) => Role::Follower,
            RoleState::Follower => Role::Learner,
            RoleState::PreCandidate { .. } => Role::PreCandidate,
            RoleState::Candidate { .. } => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns this node's current Raft term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the current leader, or `None` if no leader is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the highest index that this node has seen committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the last index that the state machine has applied.
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// Returns the index up to which the log is on disk.
    pub fn persisted_index(&self) -> Index {
        self.disk.persisted
    }

    /// Returns the index of the oldest log entry that has not been compacted.
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Returns the index and term of the last log entry.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, or `None` if the log does not have that entry. The
    /// term of the last compacted entry is still available.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the log entry at `index`, or `None` if it was compacted or does not exist yet.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// Returns the total size of the log entries in memory.
    pub fn log_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Returns the total size of the log entries that no snapshot includes yet.
    pub fn uncovered_bytes(&self) -> usize {
        self.log.uncovered_bytes()
    }

    /// Returns the current membership: the newest in the log, whether committed or not.
    pub fn membership(&self) -> &Arc<Membership> {
        self.in_force().1
    }

    /// Returns the log index of the current membership, and the membership itself. The current
    /// membership is always the newest in the log, whether committed or not.
    pub fn in_force(&self) -> (Index, &Arc<Membership>) {
        if mutated!(MembershipWaitsForCommit)
            && let Some((index, membership)) = self
                .memberships
                .iter()
                .rfind(|(index, _)| *index <= self.commit)
        {
            return (*index, membership);
        }
        let (index, membership) = self
            .memberships
            .last()
            .expect("there is always a membership, if only an empty one");
        (*index, membership)
    }

    /// Returns the current term, vote and commit index, which may not be on disk yet.
    pub fn hard_state(&self) -> HardState {
        HardState {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
        }
    }

    /// Returns this node's most recent lease for local reads. The lease may have expired.
    pub fn lease(&self) -> Option<LeaseGrant> {
        self.lease
    }

    /// Returns the newest version of the command format that all members support, but at least
    /// [`Settings::oldest_version`]. Returns 0 if no member has reported a version.
    pub fn version(&self) -> u16 {
        match self.membership().version() {
            0 => 0,
            stated => stated.max(self.settings.oldest_version),
        }
    }

    /// Returns whether the cluster has removed this node.
    pub fn is_removed(&self) -> bool {
        self.removed
    }

    /// Returns whether the core no longer even follows a leader.
    pub(crate) fn is_halted(&self) -> bool {
        self.halted
    }

    /// Returns whether the core has stopped voting for good, because a Raft invariant was violated,
    /// the cluster has banned this node's data directory, or a disk write has failed.
    pub fn is_stopped(&self) -> bool {
        self.halted || self.disk.failed
    }

    /// Returns `true` if this node has not created or joined a cluster yet.
    pub fn is_blank(&self) -> bool {
        self.membership().members.is_empty()
    }

    /// Returns whether this node is receiving a snapshot from the leader.
    pub fn is_receiving(&self) -> bool {
        self.incoming_snapshot.is_some()
    }

    /// Returns the last index that the newest snapshot on disk includes, or `None` if there is no
    /// snapshot.
    pub fn newest_snapshot(&self) -> Option<Index> {
        self.snapshot.as_ref().map(|meta| meta.last.index)
    }

    /// Returns the size of the newest snapshot on disk, or `None` if there is no snapshot.
    pub fn newest_snapshot_bytes(&self) -> Option<u64> {
        self.snapshot.as_ref().map(|meta| meta.size_bytes)
    }

    /// Returns whether the node `id` is a voter in the current membership.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.membership().is_voter(id)
    }

    /// Returns the time at which [`Core::tick`] must be called next.
    pub fn next_deadline(&self) -> NodeTime {
        match &self.state {
            RoleState::Leader(leader) => leader
                .commit_notice_due
                .map_or(leader.heartbeat_due, |due| due.min(leader.heartbeat_due)),
            _ => self.election_due,
        }
    }

    /// Returns the replication state of all other members. The list is empty if this node is not
    /// the leader.
    pub fn peers(&self) -> Vec<PeerProgress> {
        let RoleState::Leader(leader) = &self.state else {
            return Vec::new();
        };
        leader
            .progress
            .iter()
            .map(|(id, progress)| PeerProgress {
                id: *id,
                matched: progress.matched,
                applied: progress.applied,
                flow: match progress.flow {
                    Flow::Probe { .. } => "probe",
                    Flow::Replicate { .. } => "replicate",
                    Flow::Snapshot { .. } => "snapshot",
                },
                snapshot_bytes: match progress.flow {
                    Flow::Snapshot { offset, .. } => Some(offset),
                    _ => None,
                },
                silent_ms: progress.heard_at.map(|at| self.now.since(at)),
                incarnation: progress.incarnation,
            })
            .collect()
    }
}
