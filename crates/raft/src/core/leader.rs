//! The leader: its state, its timer, proposals, and the transfer of leadership.

use std::collections::{BTreeMap, VecDeque};

use crate::entry::{Command, Entry, Payload};
use crate::ids::{Incarnation, Index, LogTime, NodeId, NodeTime, Position};
use crate::membership::Statement;
use crate::message::Message;

use super::progress::{Flow, Progress};
use super::{Core, ProposeError, RoleState, TransferError};

/// The state that only a leader has.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct LeaderState {
    /// The replication state of each member other than the leader.
    pub(super) progress: BTreeMap<NodeId, Progress>,
    pub(super) elected_at: NodeTime,
    /// Before this time, the new leader does not step down for lack of replies from a majority.
    grace_until: NodeTime,
    /// The index of the first entry of this leader's term.
    pub(super) first: Index,
    /// The number of the last round of heartbeats that was sent.
    pub(super) round: u64,
    /// The heartbeat rounds that no majority has replied to yet: the number of each round, and when
    /// it was sent.
    pub(super) open_rounds: VecDeque<(u64, NodeTime)>,
    pub(super) heartbeat_due: NodeTime,
    /// The send time and the commit index of each recent heartbeat, oldest first. The history
    /// covers the length of one lease for local reads.
    pub(super) commit_history: VecDeque<(NodeTime, Index)>,
    /// The deadline for announcing a new commit index to the followers. If new entries are sent
    /// before then, their message carries the commit index, and no separate message is needed.
    pub(super) commit_notice_due: Option<NodeTime>,
    /// The leader's current log time (the cluster's shared clock). `None` until the leader has
    /// applied all entries of earlier terms.
    pub(super) time: Option<LogTime>,
    last_append_at: NodeTime,
    /// The total size of the command entries that are not committed yet.
    pub(super) uncommitted_bytes: usize,
    pub transfer: Option<Transfer>,
    /// The last index of the log when the last heartbeat was sent. A member that has stored this
    /// index is considered caught up.
    pub(super) caught_up_index: Index,
    /// The new runs of members that have started or restarted. The leader has yet to record these
    /// runs in the log.
    pub(super) new_incarnations: BTreeMap<NodeId, Incarnation>,
    /// The configured peers and supported command formats that members have newly reported. The
    /// leader has yet to record them in the log.
    pub(super) new_statements: BTreeMap<NodeId, Statement>,
    /// The members that have replied from a different store (data directory) than the log records.
    /// The leader will readmit them as learners.
    pub(super) new_stores: BTreeMap<NodeId, Incarnation>,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Transfer {
    to: NodeId,
    /// The deadline after which the leader abandons the transfer and continues to lead.
    until: NodeTime,
}

/// The maximum length of [`LeaderState::open_rounds`]. When the queue is full, the oldest round is
/// dropped.
const MAX_OPEN_ROUNDS: usize = 256;

impl LeaderState {
    pub(super) fn new(first: Index, now: NodeTime, grace_ms: u64) -> LeaderState {
        LeaderState {
            progress: BTreeMap::new(),
            elected_at: now,
            grace_until: now.plus(grace_ms),
            first,
            round: 0,
            open_rounds: VecDeque::new(),
            heartbeat_due: now,
            commit_history: VecDeque::new(),
            commit_notice_due: None,
            time: None,
            last_append_at: now,
            uncommitted_bytes: 0,
            transfer: None,
            caught_up_index: first,
            new_incarnations: BTreeMap::new(),
            new_statements: BTreeMap::new(),
            new_stores: BTreeMap::new(),
        }
    }

    /// Extends the leader's timeouts by `ms`, the time for which the process was paused.
    /// `elected_at` and the send times of heartbeats stay unchanged. They determine when leases for
    /// local reads end, and a pause does not extend a lease.
    pub(super) fn exclude_pause(&mut self, ms: u64) {
        self.grace_until = self.grace_until.plus(ms);
        if let Some(transfer) = &mut self.transfer {
            transfer.until = transfer.until.plus(ms);
        }
        for progress in self.progress.values_mut() {
            progress.exclude_pause(ms);
        }
    }

    /// Increments the number of the heartbeat round, and records when the round was sent.
    pub(super) fn begin_round(&mut self, now: NodeTime) {
        self.round += 1;
        if self.open_rounds.len() == MAX_OPEN_ROUNDS {
            self.open_rounds.pop_front();
        }
        self.open_rounds.push_back((self.round, now));
    }
}

/// Returns how much `entry` adds to [`LeaderState::uncommitted_bytes`]: its size if it is a
/// command, and 0 otherwise.
pub(super) fn command_bytes(entry: &Entry) -> usize {
    match entry.payload {
        Payload::Command(_) => entry.size_bytes(),
        _ => 0,
    }
}

impl Core {
    /// Appends a command to the log, and returns the index and term of the new entry. The command
    /// has succeeded if the entry that is later applied at this index has the same term. Otherwise
    /// the command was lost.
    ///
    /// # Errors
    /// Fails without appending the command if this node is not the leader, is transferring
    /// leadership, or has reached a limit, or if a member does not support the command's version.
    pub fn propose(&mut self, command: Command) -> Result<Position, ProposeError> {
        let supported = self.version();
        let log_bytes = self.log.bytes();
        let settings = self.settings;
        let RoleState::Leader(leader) = &self.state else {
            return Err(ProposeError::NotLeader {
                leader: self.leader,
            });
        };
        if let Some(transfer) = leader.transfer
            && !mutated!(ProposesDuringTransfer)
        {
            return Err(ProposeError::Transferring { to: transfer.to });
        }
        let bytes = command.body.len();
        if bytes > settings.max_command_bytes {
            return Err(ProposeError::TooLarge {
                bytes,
                limit_bytes: settings.max_command_bytes,
            });
        }
        if command.version > supported {
            return Err(ProposeError::Version {
                version: command.version,
                supported,
            });
        }
        if log_bytes + bytes > settings.max_log_bytes {
            return Err(ProposeError::LogFull {
                log_bytes,
                limit_bytes: settings.max_log_bytes,
            });
        }
        let uncommitted_bytes = leader.uncommitted_bytes;
        if uncommitted_bytes > 0 && uncommitted_bytes + bytes > settings.max_uncommitted_bytes {
            return Err(ProposeError::Busy {
                uncommitted_bytes,
                limit_bytes: settings.max_uncommitted_bytes,
            });
        }
        Ok(self.append(Payload::Command(command)))
    }

    /// Appends an entry with the current term and timestamp, and returns its position. Panics if
    /// this node is not the leader.
    pub(super) fn append(&mut self, payload: Payload) -> Position {
        let last_time = self.log.last_time();
        let RoleState::Leader(leader) = &mut self.state else {
            unreachable!("only a leader creates entries");
        };
        let entry = Entry {
            index: self.log.last().index.next(),
            term: self.term,
            time: match leader.time {
                None if mutated!(TimeGoesBack) => LogTime(0),
                None => last_time,
                Some(time) => time.max(last_time),
            },
            payload,
        };
        leader.last_append_at = self.now;
        leader.uncommitted_bytes += command_bytes(&entry);
        let position = entry.position();
        self.disk.appended(entry.index);
        self.log.append(entry);
        position
    }

    /// Does the leader's periodic work. It advances the cluster's shared clock, and steps down if
    /// no majority replies or its disk is too slow. At each heartbeat interval, it also makes
    /// automatic membership changes, resends lost messages, and sends heartbeats.
    pub(super) fn tick_leader(&mut self, elapsed_ms: u64) {
        self.advance_log_time(elapsed_ms);
        let now = self.now;
        let has_majority = self.majority_heard_within(self.settings.election_min_ms);
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        if now >= leader.grace_until && !has_majority && !mutated!(LeadsWithoutMajority) {
            self.step_down(None);
            return;
        }
        if leader
            .transfer
            .is_some_and(|transfer| now >= transfer.until)
        {
            leader.transfer = None;
        }
        let idle = now.since(leader.last_append_at) >= self.settings.time_entry_ms;
        let (heartbeat_due, has_time) = (leader.heartbeat_due, leader.time.is_some());
        if self.is_too_slow_to_lead() {
            self.resign();
            return;
        }
        if idle && self.must_advance_time() && has_time && has_majority {
            self.append(Payload::Time);
        }
        if now >= heartbeat_due {
            self.record_own_statement();
            self.update_membership();
            if !mutated!(NeverResends) {
                self.resend_lost_appends();
                self.resend_lost_chunks();
            }
            self.send_heartbeats();
        }
    }

    /// Returns whether the other voters may be better off without this leader's disk. Either they
    /// commit much faster, or the disk hangs and this leader cannot bring one of them up to date.
    /// The leader of a pair stays, because an election would need its disk too.
    fn is_too_slow_to_lead(&self) -> bool {
        let others = || {
            self.membership()
                .voters()
                .filter_map(|id| self.progress(id))
        };
        let is_left_out = |it: &Progress| {
            matches!(it.flow, Flow::Snapshot { .. })
                || !it.heard_within(self.settings.election_min_ms, self.now)
        };
        let blocks_others = self.disk_hangs()
            && others().count() >= self.membership().majority()
            && others().any(is_left_out);
        blocks_others
            || (self.disk.is_outrun(self.now, self.settings.disk_timeout_ms)
                && !mutated!(IgnoresHangingDisk))
    }

    /// Handles a member's reply to an append, a heartbeat or a snapshot chunk from this leader.
    pub(super) fn on_reply(&mut self, from: NodeId, incarnation: Incarnation, message: Message) {
        if !self.accept_reply(from, incarnation) {
            return;
        }
        match message {
            Message::Appended { matched } => self.on_appended(from, matched),
            Message::AppendRejected { previous, hint } => {
                self.on_append_rejected(from, previous, hint);
            }
            Message::HeartbeatReply {
                round,
                stamp,
                applied,
                statement,
            } => self.on_heartbeat_reply(from, round, stamp, applied, statement),
            Message::SnapshotProgress { snapshot, offset } => {
                self.on_snapshot_progress(from, snapshot, offset);
            }
            _ => unreachable!("`receive` passes only replies"),
        }
        self.record_members();
    }

    /// Transfers leadership to the voter `to` as soon as that voter has the whole log. Proposals
    /// are rejected during the transfer. If the transfer takes longer than the maximum election
    /// timeout, it is abandoned and this node remains leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if `to` is this node or not a voter.
    pub fn transfer_leadership(&mut self, to: NodeId) -> Result<(), TransferError> {
        let is_eligible = to != self.id && self.membership().is_voter(to);
        let until = self.now.plus(self.settings.election_max_ms);
        let RoleState::Leader(leader) = &mut self.state else {
            return Err(TransferError::NotLeader);
        };
        if !is_eligible {
            return Err(TransferError::NotEligible(to));
        }
        leader.transfer = Some(Transfer { to, until });
        self.finish_transfer();
        Ok(())
    }

    /// Sends [`Message::TimeoutNow`] to the target of a leadership transfer, if the target has the
    /// whole log.
    pub(super) fn finish_transfer(&mut self) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &self.state else {
            return;
        };
        let Some(Transfer { to, .. }) = leader.transfer else {
            return;
        };
        if leader.progress.get(&to).is_some_and(|p| p.matched == last) {
            self.send(to, self.term, Message::TimeoutNow);
        }
    }

    /// Steps down, and makes another voter start an election immediately. Prefers voters that have
    /// replied recently, and among them the voter with the longest log.
    pub(super) fn resign(&mut self) {
        let rank = |id| {
            let progress = self.progress(id)?;
            let is_alive = progress.heard_within(self.settings.election_min_ms, self.now);
            Some((is_alive, progress.matched, id))
        };
        let best = self.membership().voters().filter_map(rank).max();
        if let Some((_, _, to)) = best {
            self.send(to, self.term, Message::TimeoutNow);
        }
        self.step_down(None);
    }

    pub(super) fn progress(&self, id: NodeId) -> Option<&Progress> {
        match &self.state {
            RoleState::Leader(leader) => leader.progress.get(&id),
            _ => None,
        }
    }

    pub(super) fn progress_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        match &mut self.state {
            RoleState::Leader(leader) => leader.progress.get_mut(&id),
            _ => None,
        }
    }
}
