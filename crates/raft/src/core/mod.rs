//! The Raft algorithm: a deterministic state machine without I/O, clock or threads.
//!
//! The caller passes in messages, ticks, proposals and the results of disk writes, and carries out
//! the [`Output`]. Random numbers come from a seed. The core holds back a message that depends on a
//! new term or vote until that term and vote are on disk (see `persistence`). The caller may
//! therefore send all output messages immediately, without waiting for the disk.
//!
//! The modules `replication`, `snapshot` and `lease` each contain both the leader's and the
//! follower's side.

mod election; // pre-votes, votes and changes of term
mod leader; // the leader's state and timer, proposals, and leadership transfer
mod replication; // the leader sends entries, followers append them

mod commit; // commits entries that a majority has stored, and outputs them to be applied
mod snapshot; // sends snapshots to followers that need compacted entries

mod incarnation; // detects restarts, wiped disks and restored backups
mod lease; // heartbeats, leases for local reads, and the cluster's shared clock
mod membership; // adds and removes members

mod log; // the log entries in memory
mod output; // the actions, events and errors that the core returns
mod persistence; // tracks pending disk writes, and the messages that wait for them
mod progress; // the leader's replication state for each follower
mod status; // getters for the core's state

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::durable::Recovered;
use crate::entry::{Entry, Payload};
use crate::ids::{Incarnation, Index, LogTime, NodeId, NodeTime, Position, Term};
use crate::membership::{Membership, Statement};
use crate::message::{Envelope, LeaseGrant, Message, SnapshotMeta};
use crate::random::SplitMix64;
use crate::settings::Settings;

use self::leader::LeaderState;
use self::log::Log;
use self::persistence::Persistence;
use self::snapshot::IncomingSnapshot;

pub use self::membership::{Change, ChangeError};
pub use self::output::{
    ChunkRead, ChunkWrite, CoreEvent, Output, ProposeError, Role, TransferError,
};
pub use self::status::PeerProgress;

/// The Raft algorithm for one node of one Raft group, as a state machine without I/O.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Core {
    id: NodeId,
    incarnation: Incarnation,
    settings: Settings,
    random: SplitMix64,
    now: NodeTime,
    last_tick: NodeTime,
    started_at: NodeTime,
    /// This node's configured peers and the newest command format that it supports. The node
    /// reports both to the leader.
    statement: Option<Statement>,
    /// The peers that this node is connected to, including peers that are not members.
    connected: BTreeSet<NodeId>,

    term: Term,
    vote: Option<NodeId>,
    log: Log,
    commit: Index,
    /// The newest committed membership and all later memberships in the log, each with its index.
    /// The last element is the membership in use.
    memberships: Vec<(Index, Arc<Membership>)>,
    /// The newest snapshot on this node's disk.
    snapshot: Option<Arc<SnapshotMeta>>,

    state: RoleState,
    /// The role and term that were last reported in a [`CoreEvent::Role`].
    reported_role: (Role, Term),
    leader: Option<NodeId>,
    /// When the last message from the leader arrived.
    leader_contact: Option<NodeTime>,
    election_due: NodeTime,
    /// The index up to which this node's log is known to match the log of the current term's
    /// leader.
    matched: Index,
    /// The newest reading of the cluster's shared clock that this node has received from a leader,
    /// or has had as leader itself.
    known_time: LogTime,
    /// Whether the passing of time can change the replicated state, as last reported by the caller.
    /// If so, a leader must keep the cluster's shared clock running.
    needs_time: bool,
    /// A lease for local reads that was granted but is not usable yet, because this node has not
    /// applied the log up to the lease's commit index.
    lease_pending: Option<LeaseGrant>,
    lease: Option<LeaseGrant>,
    /// The time, by this node's clock, until which removed members may still have a lease that lets
    /// them serve reads.
    former_leases_until: NodeTime,
    incoming_snapshot: Option<IncomingSnapshot>,

    /// The index of the last committed entry that the core has handed to the caller for applying.
    applying: Index,
    applied: Index,
    disk: Persistence,
    /// Whether the cluster has removed this node.
    removed: bool,
    halted: bool,
    output: Output,
}

/// The node's Raft role, with the state that exists only in that role.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum RoleState {
    Follower,
    PreCandidate {
        votes: BTreeMap<NodeId, bool>,
        /// The votes of this node's election in the current term, if that election has timed out
        /// undecided. A voter with a slow disk can still decide it.
        open_election: Option<BTreeMap<NodeId, bool>>,
    },
    Candidate {
        votes: BTreeMap<NodeId, bool>,
    },
    Leader(Box<LeaderState>),
}

/// The arguments of [`Core::new`].
#[derive(Clone, Debug)]
pub struct Start {
    /// This node's id.
    pub id: NodeId,
    /// Identifies this run of the node. Its start counter (`incarnation.start`) must already be on
    /// disk.
    pub incarnation: Incarnation,
    /// The timeouts and limits that the core uses.
    pub settings: Settings,
    /// The seed for the core's random choices, such as election timeouts.
    pub seed: u64,
    /// The current reading of this node's clock.
    pub now: NodeTime,
    /// This node's configured peers and the newest command format that it supports. The node
    /// reports both to the leader.
    pub statement: Option<Statement>,
    /// The state that was read from disk. If it has a snapshot, the state machine must already have
    /// been restored from that snapshot.
    pub recovered: Recovered,
}

impl Core {
    /// Creates a core from the state on disk. The node starts as a follower.
    pub fn new(start: Start) -> Core {
        let Recovered {
            hard_state,
            snapshot,
            entries,
        } = start.recovered;
        let snapshot = snapshot.map(Arc::new);
        let (log, memberships) = recovered_log(snapshot.as_deref(), entries);
        let applied = snapshot.as_ref().map_or(Index(0), |meta| meta.last.index);
        // Limit the stored commit index to the end of the log. A crash can leave a batch's hard
        // state on disk without the batch's entries. The lost entries were never acknowledged, and
        // the leader will send the commit index again.
        let commit = hard_state.commit.min(log.last().index).max(applied);
        let mut core = Core {
            id: start.id,
            incarnation: start.incarnation,
            settings: start.settings,
            random: SplitMix64::new(start.seed),
            connected: BTreeSet::new(),
            now: start.now,
            last_tick: start.now,
            started_at: start.now,
            statement: start.statement,
            term: hard_state.term,
            vote: hard_state.vote.filter(|_| !mutated!(ForgetsVoteAtStart)),
            commit,
            memberships,
            snapshot,
            state: RoleState::Follower,
            reported_role: (Role::Follower, hard_state.term),
            leader: None,
            leader_contact: None,
            election_due: start.now,
            matched: Index(0),
            known_time: log.last_time(),
            needs_time: true,
            lease_pending: None,
            lease: None,
            former_leases_until: NodeTime(0),
            incoming_snapshot: None,
            applying: applied,
            applied,
            disk: Persistence::new(log.last().index),
            log,
            removed: false,
            halted: false,
            output: Output::default(),
        };
        core.drop_old_memberships();
        core.reset_election_timer();
        core
    }

    /// Advances the core's clock without handling timeouts. This lets the caller pass in all
    /// received messages before [`Core::tick`] checks which peers have timed out.
    pub fn set_time(&mut self, now: NodeTime) {
        self.now = self.now.max(now);
    }

    /// Extends the timeouts for peers and for the disk by `ms`, the time for which the process did
    /// not run (it was stopped, suspended, or starved of CPU). Leases for local reads are not
    /// extended. Call this before the next [`Core::set_time`].
    pub fn exclude_pause(&mut self, ms: u64) {
        self.election_due = self.election_due.plus(ms);
        self.leader_contact = self.leader_contact.map(|at| at.plus(ms));
        self.disk.exclude_pause(ms);
        if let RoleState::Leader(leader) = &mut self.state {
            leader.exclude_pause(ms);
        }
    }

    /// Advances the core's clock to `now`, and handles the timeouts that have expired.
    pub fn tick(&mut self, now: NodeTime) {
        self.set_time(now);
        let elapsed_ms = self.now.since(self.last_tick);
        self.last_tick = self.now;
        if self.halted {
            return;
        }
        match self.state {
            RoleState::Leader(_) => self.tick_leader(elapsed_ms),
            _ if self.now >= self.election_due => self.on_election_timeout(),
            _ => {}
        }
    }

    /// Handles a message from a peer. The content is treated as untrusted, and is checked so that
    /// it cannot break this node's invariants.
    pub fn receive(&mut self, envelope: Envelope) {
        if self.halted || envelope.to != self.id {
            return;
        }
        if envelope.from == self.id {
            if envelope.incarnation != self.incarnation {
                self.report(CoreEvent::DuplicateId(self.id));
            }
            return;
        }
        let Envelope {
            from,
            incarnation,
            term,
            message,
            ..
        } = envelope;
        if !self.check_term(from, term, &message) {
            return;
        }
        match message {
            Message::PreVote { last } => self.on_pre_vote(from, incarnation, term, last),
            Message::PreVoteReply { granted } => {
                self.on_pre_vote_reply(from, incarnation, term, granted);
            }
            Message::Vote { last, .. } => self.on_vote(from, incarnation, last),
            Message::VoteReply { granted } => self.on_vote_reply(from, incarnation, granted),
            Message::Append {
                previous,
                commit,
                entries,
            } => self.on_append(from, previous, commit, entries),
            Message::Heartbeat {
                round,
                commit,
                time,
                lease,
            } => self.on_heartbeat(from, round, commit, time, lease),
            Message::SnapshotChunk {
                snapshot,
                offset,
                data,
            } => self.on_snapshot_chunk(from, snapshot, offset, data),
            Message::TimeoutNow => self.on_timeout_now(from),
            Message::Excluded(exclusion) => self.on_excluded(exclusion),
            Message::Appended { .. }
            | Message::AppendRejected { .. }
            | Message::HeartbeatReply { .. }
            | Message::SnapshotProgress { .. } => self.on_reply(from, incarnation, message),
        }
    }

    /// Sets the configured peers and the supported command format that this node reports to the
    /// leader. Call this when the configuration changes.
    pub fn set_statement(&mut self, statement: Statement) {
        self.statement = Some(statement);
    }

    /// Returns all work that has accumulated since the last call. New entries are put into append
    /// messages only here, so that all proposals since the last call are sent as one batch.
    pub fn output(&mut self) -> Output {
        if !self.halted {
            self.send_appends();
        }
        self.write_changes();
        self.release_committed();
        std::mem::take(&mut self.output)
    }

    /// Queues a message for output. If the current term and vote are not on disk yet, the message
    /// is held back until they are, unless it promises nothing. A follower's replies to heartbeats
    /// and its rejections promise nothing, so it can follow a new leader without its disk.
    fn send(&mut self, to: NodeId, term: Term, message: Message) {
        let promises_nothing = self.state == RoleState::Follower
            && matches!(
                message,
                Message::HeartbeatReply { .. } | Message::AppendRejected { .. }
            );
        if self.disk.failed && !promises_nothing {
            return;
        }
        let envelope = Envelope {
            from: self.id,
            incarnation: self.incarnation,
            to,
            term,
            message,
        };
        if promises_nothing || self.disk.has_stored_term() || mutated!(SendsBeforeTermIsStored) {
            self.output.messages.push(envelope);
        } else {
            self.disk.delay(envelope);
        }
    }

    fn report(&mut self, event: CoreEvent) {
        self.output.events.push(event);
    }

    /// Stops the core permanently, because a Raft invariant is violated at the position `at`.
    /// `what` describes the violation.
    fn halt(&mut self, at: Position, what: &'static str) {
        self.stop(CoreEvent::Halted { at, what });
    }

    /// Stops the core permanently, and reports `reason` as an event.
    fn stop(&mut self, reason: CoreEvent) {
        if matches!(self.state, RoleState::Leader(_)) {
            self.step_down(None);
        }
        self.halted = true;
        self.report(reason);
    }
}

/// Builds the in-memory log from the snapshot and the entries on disk. Also returns the snapshot's
/// membership and all later memberships, each with its index.
fn recovered_log(
    snapshot: Option<&SnapshotMeta>,
    mut entries: Vec<Entry>,
) -> (Log, Vec<(Index, Arc<Membership>)>) {
    let (mut base, mut base_time) = (Position::default(), LogTime(0));
    let mut memberships = vec![(Index(0), Arc::new(Membership::default()))];
    if let Some(meta) = snapshot {
        (base, base_time) = (meta.last, meta.time);
        memberships = vec![(meta.membership_index, Arc::clone(&meta.membership))];
        let first = entries
            .first()
            .map_or(base.index.next(), |entry| entry.index);
        let agrees =
            first == base.index.next() || entries.iter().any(|entry| entry.position() == meta.last);
        if !agrees {
            // Discard the entries. They are left over from an old log that a snapshot from the
            // leader has replaced.
            entries.clear();
        } else if first <= base.index {
            // The entries overlap with the snapshot. Use the first entry as the log's base, because
            // the term of the entry before it is unknown.
            let begin = entries.remove(0);
            (base, base_time) = (begin.position(), begin.time);
        }
    }
    let mut log = Log::new(base, base_time);
    let covered = snapshot.map_or(Index(0), |meta| meta.last.index);
    for entry in entries {
        let newer = snapshot.is_none_or(|meta| entry.index > meta.last.index);
        if let (Payload::Membership(membership), true) = (&entry.payload, newer) {
            memberships.push((entry.index, Arc::clone(membership)));
        }
        log.append(entry);
    }
    log.cover(covered);
    (log, memberships)
}
