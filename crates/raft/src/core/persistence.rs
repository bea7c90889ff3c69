//! Tracks pending disk writes, and holds back the messages that must wait for them.
//!
//! Writes are numbered, and finish in the order of their numbers. All changes between two calls of
//! [`Core::output`] are combined into one write.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::durable::{HardState, Write, WriteId};
use crate::ids::{Index, NodeId, NodeTime, Term};
use crate::message::{Envelope, Message, SnapshotMeta};

use super::{Core, CoreEvent, RoleState};

/// A write is slow if it takes at least this long.
const SLOW_WRITE_MS: u64 = 200;

/// A leader hands over only if its own write takes this many times as long as the other voters
/// needed to commit it. Otherwise nodes on the same slow storage would pass leadership around.
const SLOWER_BY: u64 = 4;

/// A write that the disk has not finished yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct PendingWrite {
    id: WriteId,
    /// The last log index that will be on disk after this write.
    last: Index,
    began_at: NodeTime,
    /// How long the other voters needed to commit the write's entries, if they have done so.
    committed_after_ms: Option<u64>,
}

/// Tracks which of the core's changes are on disk, are being written, or still have to be written.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Persistence {
    /// The index up to which the current log is on disk.
    pub(super) persisted: Index,
    /// Whether a disk write has failed. After a failure, the node no longer votes or acknowledges
    /// entries, and keeps the log in memory only.
    pub(super) failed: bool,
    /// The id of the last write that the core has handed to the caller.
    newest: WriteId,
    /// The id of the last write that has finished.
    finished: WriteId,
    in_progress: VecDeque<PendingWrite>,
    /// The time since which every finished write has been slow. `None` if the last one was quick.
    slow_since: Option<NodeTime>,
    /// After a failure: the commit index behind which entries wait, and since when they do.
    stuck: Option<(Index, NodeTime)>,
    /// The start of the timeout for a hung disk: when a write last finished, or when the idle disk
    /// got a new write. `None` while no write is pending.
    busy_since: Option<NodeTime>,
    /// The id of the write that stores the current term and vote.
    term_write: WriteId,
    /// Whether the term or the vote has changed, and must be included in the next write.
    term_changed: bool,
    /// The index of the first log entry that the next write must include. `None` if there are no
    /// new entries.
    entries_from: Option<Index>,
    /// A snapshot that has replaced the log in memory. The next write must replace the log on disk
    /// too.
    reset: Option<Arc<SnapshotMeta>>,
    /// The messages that are held back until the term and vote are on disk, each with the id of the
    /// write that it waits for.
    delayed: VecDeque<(WriteId, Envelope)>,
}

impl Persistence {
    pub(super) fn new(persisted: Index) -> Persistence {
        Persistence {
            persisted,
            failed: false,
            newest: WriteId(0),
            finished: WriteId(0),
            in_progress: VecDeque::new(),
            busy_since: None,
            slow_since: None,
            stuck: None,
            term_write: WriteId(0),
            term_changed: false,
            entries_from: None,
            reset: None,
            delayed: VecDeque::new(),
        }
    }

    /// Returns whether the current term and vote are on disk.
    pub(super) fn has_stored_term(&self) -> bool {
        !self.term_changed && self.term_write <= self.finished
    }

    fn hangs(&self, now: NodeTime, timeout_ms: u64) -> bool {
        self.busy_since
            .is_some_and(|since| now.since(since) >= timeout_ms)
    }

    /// Returns whether this disk has been slow for `timeout_ms`, while the other voters commit
    /// entries much faster without it.
    pub(super) fn is_outrun(&self, now: NodeTime, timeout_ms: u64) -> bool {
        self.in_progress.front().is_some_and(|write| {
            let taken_ms = now.since(write.began_at);
            let is_slower = |others_ms: u64| taken_ms >= SLOW_WRITE_MS.max(SLOWER_BY * others_ms);
            write.committed_after_ms.is_some_and(is_slower)
                && now.since(self.slow_since.unwrap_or(write.began_at)) >= timeout_ms
        })
    }

    /// Records that the log is committed up to `index`, for [`Persistence::is_outrun`].
    pub(super) fn committed(&mut self, index: Index, now: NodeTime) {
        let end = self.in_progress.partition_point(|it| it.last <= index);
        let writes = self.in_progress.range_mut(..end).rev();
        for write in writes.take_while(|it| it.committed_after_ms.is_none()) {
            write.committed_after_ms = Some(now.since(write.began_at));
        }
    }

    pub(super) fn exclude_pause(&mut self, ms: u64) {
        self.busy_since = self.busy_since.map(|since| since.plus(ms));
        for write in &mut self.in_progress {
            write.began_at = write.began_at.plus(ms);
        }
    }

    /// Drops the vote requests that are still waiting for the disk. If they were sent after a long
    /// delay, they would only disturb the cluster.
    pub(super) fn drop_vote_requests(&mut self) {
        self.delayed
            .retain(|(_, envelope)| !matches!(envelope.message, Message::Vote { .. }));
    }

    /// Holds a message back until the current term and vote are on disk. Only the newest message of
    /// each type is kept for each receiver, so that the queue stays small while the disk hangs.
    pub(super) fn delay(&mut self, envelope: Envelope) {
        let message_type = std::mem::discriminant(&envelope.message);
        self.delayed.retain(|(_, older)| {
            older.to != envelope.to || std::mem::discriminant(&older.message) != message_type
        });
        let write = if self.term_changed {
            WriteId(self.newest.0 + 1)
        } else {
            self.term_write
        };
        self.delayed.push_back((write, envelope));
    }

    /// Records that the entry at `index` was appended to the log, so that the next write includes
    /// it.
    pub(super) fn appended(&mut self, index: Index) {
        self.entries_from = Some(self.entries_from.map_or(index, |from| from.min(index)));
    }

    /// Records that the log was truncated at `from`. Entries from that index on are no longer
    /// considered to be on disk.
    fn truncated(&mut self, from: Index) {
        let kept = from.previous();
        self.persisted = self.persisted.min(kept);
        for write in &mut self.in_progress {
            write.last = write.last.min(kept);
        }
    }

    /// Records that the snapshot `meta` has replaced the log, so that the next write discards the
    /// log on disk.
    pub(super) fn reset(&mut self, meta: Arc<SnapshotMeta>) {
        self.truncated(Index(1));
        self.entries_from = None;
        self.reset = Some(meta);
    }

    /// Marks `write` and all earlier writes as finished. Returns the held-back messages that may
    /// now be sent.
    fn finish(&mut self, write: WriteId, now: NodeTime) -> Vec<Envelope> {
        self.finished = self.finished.max(write);
        if let Some(oldest) = self.in_progress.front().filter(|it| it.id <= write) {
            let is_slow = now.since(oldest.began_at) >= SLOW_WRITE_MS;
            self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(oldest.began_at));
        }
        while let Some(done) = self.in_progress.front().filter(|it| it.id <= write) {
            self.persisted = self.persisted.max(done.last);
            self.in_progress.pop_front();
            self.busy_since = Some(now);
        }
        self.busy_since = self.busy_since.filter(|_| !self.in_progress.is_empty());
        let mut ready = Vec::new();
        while self.delayed.front().is_some_and(|(id, _)| *id <= write) {
            ready.extend(self.delayed.pop_front().map(|(_, envelope)| envelope));
        }
        ready
    }
}

impl Core {
    /// Notifies the core that `write` and all earlier writes are on disk.
    pub fn persisted(&mut self, write: WriteId) {
        if self.disk.failed {
            return;
        }
        let messages = self.disk.finish(write, self.now);
        if self.halted {
            return;
        }
        self.output.messages.extend(messages);
        match &self.state {
            RoleState::Candidate { .. } => self.count_own_vote(),
            RoleState::Leader(_) => self.advance_commit(),
            _ => self.acknowledge(),
        }
    }

    /// Returns whether the disk hangs: it has pending writes, and has finished none for
    /// [`Settings::disk_timeout_ms`]. Until the disk finishes a write, this node starts no
    /// election.
    ///
    /// [`Settings::disk_timeout_ms`]: crate::settings::Settings::disk_timeout_ms
    pub fn disk_hangs(&self) -> bool {
        !self.disk.failed
            && self.disk.hangs(self.now, self.settings.disk_timeout_ms)
            && !mutated!(IgnoresHangingDisk)
    }

    /// Returns whether this node could store a vote now.
    pub(super) fn can_store(&self) -> bool {
        !self.disk.failed && !self.disk_hangs()
    }

    /// Notifies the core that a disk write has failed. From then on, this node does not lead, vote
    /// or acknowledge entries. It still applies the entries that the other voters commit.
    pub fn write_failed(&mut self) {
        self.output.messages.clear();
        if matches!(self.state, RoleState::Leader(_)) {
            self.resign();
        }
        self.abandon_election();
        self.disk.failed = true;
        self.disk.delayed.clear();
        self.disk.in_progress = VecDeque::new();
        self.incoming_snapshot = None;
    }

    /// Returns whether this node's disk has failed, and the leader commits nothing without it.
    /// `commit` is the leader's commit index. The node then stops replying to heartbeats, so that
    /// it does not keep a leader in office that will never commit again.
    pub(super) fn is_missed_by_leader(&mut self, commit: Index) -> bool {
        let waits = self.disk.failed && commit < self.log.last().index;
        let before = self.disk.stuck.filter(|(index, _)| *index == commit);
        self.disk.stuck = waits.then(|| before.unwrap_or((commit, self.now)));
        self.disk
            .stuck
            .is_some_and(|(_, since)| self.now.since(since) >= self.settings.disk_timeout_ms)
    }

    /// Stops the core permanently, because its store or its state machine is unusable.
    pub(crate) fn shut_down(&mut self) {
        self.write_failed();
        self.halted = true;
    }

    /// Combines all changes since the last call into one [`Write`], and adds it to the output.
    pub(super) fn write_changes(&mut self) {
        let disk = &mut self.disk;
        if disk.failed {
            return;
        }
        let reset = disk.reset.take();
        let entries = disk.entries_from.take().map_or_else(Vec::new, |from| {
            self.log.slice(from, self.log.last().index, usize::MAX)
        });
        if reset.is_none() && entries.is_empty() && !disk.term_changed {
            return;
        }
        disk.newest = WriteId(disk.newest.0 + 1);
        if std::mem::take(&mut disk.term_changed) {
            disk.term_write = disk.newest;
        }
        disk.in_progress.push_back(PendingWrite {
            id: disk.newest,
            last: self.log.last().index,
            began_at: self.now,
            committed_after_ms: None,
        });
        disk.busy_since.get_or_insert(self.now);
        self.output.writes.push(Write {
            id: disk.newest,
            reset,
            hard_state: Some(HardState {
                term: self.term,
                vote: self.vote,
                // Limit the stored commit index to entries that are already on disk. If a crash
                // interrupts this write, old conflicting entries may remain at the higher indexes,
                // and they must not appear committed.
                commit: self.commit.min(disk.persisted),
            }),
            entries,
        });
    }

    /// Sets the term and the vote, and marks them for the next disk write. Within one term, the
    /// vote may be set only once.
    pub(super) fn set_term(&mut self, term: Term, vote: Option<NodeId>) {
        debug_assert!(term > self.term || (term == self.term && self.vote.is_none()));
        self.term = term;
        self.vote = vote;
        self.disk.term_changed = true;
    }

    /// Drops the entry at `from` and all later entries, because they conflict with the leader's
    /// log. The entries must be uncommitted.
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "committed entries are never dropped");
        assert!(
            !matches!(self.state, RoleState::Leader(_)),
            "a leader only appends to its log"
        );
        // Lower `matched`, in case it covers dropped entries. That happens only if a faulty leader
        // replaces entries that it has sent itself.
        self.matched = self.matched.min(from.previous());
        self.log.truncate(from);
        self.disk.truncated(from);
        let count = self.memberships.len();
        if !mutated!(TruncationKeepsMembership) {
            self.memberships.retain(|(index, _)| *index < from);
        }
        if self.memberships.len() != count {
            self.membership_changed();
        }
        self.report(CoreEvent::Truncated { from });
    }
}
