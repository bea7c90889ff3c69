//! The Raft algorithm: a deterministic state machine without I/O, clock or threads.
//!
//! The owner passes in messages, ticks, proposals and reports from the disk, and carries out the
//! [`Output`]. Random numbers come from a seed. A message that depends on a new term or vote stays
//! in the core until the disk has stored that term and vote (`persistence`). So the owner may send
//! all messages at once, and write at the disk's pace.
//!
//! `replication`, `snapshot` and `lease` each have both sides: the leader's and the follower's.

mod election; // pre-vote, votes, terms
mod leader; // the leader's state and timer, proposals, leadership transfer
mod replication; // the leader sends entries, followers append them

mod commit; // what a majority has stored, and what can be applied
mod snapshot; // for followers that need entries the leader no longer has

mod incarnation; // restarts, wiped disks and restored backups
mod lease; // heartbeats, leases for local reads, log time
mod membership; // adding and removing members

mod log; // the entries in memory
mod output; // what the owner has to do, events, errors
mod persistence; // writes in progress, and messages that wait for them
mod progress; // what a leader knows about each follower
mod status; // read access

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

/// One node of one Raft group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Core {
    id: NodeId,
    incarnation: Incarnation,
    settings: Settings,
    random: SplitMix64,
    now: NodeTime,
    last_tick: NodeTime,
    started_at: NodeTime,
    /// What this node's configuration states.
    statement: Option<Statement>,
    /// The peers that this node has a connection with, members or not.
    connected: BTreeSet<NodeId>,

    term: Term,
    vote: Option<NodeId>,
    log: Log,
    commit: Index,
    /// The newest committed membership, and all later ones in the log. The last one is in force.
    memberships: Vec<(Index, Arc<Membership>)>,
    /// The newest snapshot on this node's disk.
    snapshot: Option<Arc<SnapshotMeta>>,

    state: RoleState,
    /// The role and term in the last [`CoreEvent::Role`].
    reported_role: (Role, Term),
    leader: Option<NodeId>,
    /// When the last message from the leader arrived.
    leader_contact: Option<NodeTime>,
    election_due: NodeTime,
    /// The log matches that of this term's leader up to here.
    matched: Index,
    /// The newest log time received from a leader.
    known_time: LogTime,
    /// As the state machine has last said.
    needs_time: bool,
    /// A lease that begins once its commit index is applied.
    lease_pending: Option<LeaseGrant>,
    lease: Option<LeaseGrant>,
    /// Removed nodes may hold a lease until then, by this leader's clock.
    former_leases_until: NodeTime,
    incoming_snapshot: Option<IncomingSnapshot>,

    /// Entries up to here were passed to the owner to be applied.
    applying: Index,
    applied: Index,
    disk: Persistence,
    /// Whether the cluster has removed this node.
    removed: bool,
    halted: bool,
    output: Output,
}

/// The role, with the state that only this role needs.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum RoleState {
    Follower,
    PreCandidate { votes: BTreeMap<NodeId, bool> },
    Candidate { votes: BTreeMap<NodeId, bool> },
    Leader(Box<LeaderState>),
}

/// What a core starts with.
#[derive(Clone, Debug)]
pub struct Start {
    /// This node.
    pub id: NodeId,
    /// Its incarnation. The start counter in it is already on disk.
    pub incarnation: Incarnation,
    /// Timeouts and limits.
    pub settings: Settings,
    /// The seed for random numbers.
    pub seed: u64,
    /// The current time.
    pub now: NodeTime,
    /// What this node's configuration states.
    pub statement: Option<Statement>,
    /// What the disk contains. The state machine has been restored from this snapshot.
    pub recovered: Recovered,
}

impl Core {
    /// Starts a node as a follower.
    pub fn new(start: Start) -> Core {
        let Recovered {
            hard_state,
            snapshot,
            entries,
        } = start.recovered;
        let snapshot = snapshot.map(Arc::new);
        let (log, memberships) = recovered_log(snapshot.as_deref(), entries);
        let applied = snapshot.as_ref().map_or(Index(0), |meta| meta.last.index);
        // After a crash, the hard state of a batch may be on disk without the batch's entries.
        // Such entries were never acknowledged, and the leader sends the commit index again.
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

    /// Sets the clock without handling timeouts. Messages that have arrived can then be passed in
    /// before [`Core::tick`] decides who has been silent.
    pub fn set_time(&mut self, now: NodeTime) {
        self.now = self.now.max(now);
    }

    /// The process did not run for this long: it was stopped, its machine was suspended, or it got
    /// no CPU time. The pause counts for no timeout of members or of the disk. It does count for
    /// leases, the fence and log time. Call this before the next [`Core::set_time`].
    pub fn exclude_pause(&mut self, ms: u64) {
        self.election_due = self.election_due.plus(ms);
        self.leader_contact = self.leader_contact.map(|at| at.plus(ms));
        self.disk.exclude_pause(ms);
        if let RoleState::Leader(leader) = &mut self.state {
            leader.exclude_pause(ms);
        }
    }

    /// Sets the clock and handles timeouts.
    pub fn tick(&mut self, now: NodeTime) {
        self.set_time(now);
        let elapsed_ms = self.now.since(self.last_tick);
        self.last_tick = self.now;
        if self.is_stopped() {
            return;
        }
        match self.state {
            RoleState::Leader(_) => self.tick_leader(elapsed_ms),
            _ if self.now >= self.election_due => self.on_election_timeout(),
            _ => {}
        }
    }

    /// Handles a message. The content is not trusted: no message can break a guarantee.
    pub fn receive(&mut self, envelope: Envelope) {
        if self.is_stopped() || envelope.to != self.id {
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

    /// This node's configuration has changed.
    pub fn set_statement(&mut self, statement: Statement) {
        self.statement = Some(statement);
    }

    /// Returns everything to do since the last call. This also sends new entries: all proposals
    /// since the last call travel together.
    pub fn output(&mut self) -> Output {
        if !self.is_stopped() {
            self.send_appends();
        }
        self.write_changes();
        self.release_committed();
        std::mem::take(&mut self.output)
    }

    /// Sends a message, once the current term and vote are on disk.
    fn send(&mut self, to: NodeId, term: Term, message: Message) {
        let envelope = Envelope {
            from: self.id,
            incarnation: self.incarnation,
            to,
            term,
            message,
        };
        if self.disk.has_stored_term() || mutated!(SendsBeforeTermIsStored) {
            self.output.messages.push(envelope);
        } else {
            self.disk.delay(envelope);
        }
    }

    fn report(&mut self, event: CoreEvent) {
        self.output.events.push(event);
    }

    /// Stops for good, because of something that Raft excludes.
    fn halt(&mut self, at: Position, what: &'static str) {
        self.stop(CoreEvent::Halted { at, what });
    }

    /// Stops for good, and reports why.
    fn stop(&mut self, reason: CoreEvent) {
        if matches!(self.state, RoleState::Leader(_)) {
            self.step_down(None);
        }
        self.halted = true;
        self.report(reason);
    }
}

/// The log and its memberships, from what is on disk.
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
            // The snapshot came from a leader, and the log that it replaces is still on disk.
            entries.clear();
        } else if first <= base.index {
            // The log begins after its first entry on disk.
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
