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

/// Tracks which of the core's changes are on disk, are being written, or still have to be written.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Persistence {
    /// The index up to which the current log is on disk.
    pub(super) persisted: Index,
    /// Whether a disk write has failed. After a failure, the node no longer votes or acknowledges
    /// entries.
    pub(super) failed: bool,
    /// The id of the last write that the core has handed to the caller.
    newest: WriteId,
    /// The id of the last write that has finished.
    finished: WriteId,
    /// The unfinished writes, each with the last log index that will be on disk after that write.
    in_progress: VecDeque<(WriteId, Index)>,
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

    pub(super) fn exclude_pause(&mut self, ms: u64) {
        self.busy_since = self.busy_since.map(|since| since.plus(ms));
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
        for (_, last) in &mut self.in_progress {
            *last = (*last).min(kept);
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
        while let Some((id, last)) = self.in_progress.front() {
            if *id > write {
                break;
            }
            self.persisted = self.persisted.max(*last);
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
        self.release_committed();
    }

    /// Returns whether the disk hangs: it has pending writes, and has finished none for
    /// [`Settings::disk_timeout_ms`]. Until the disk finishes a write, this node starts no
    /// election, and gives up leadership if there is another voter.
    ///
    /// [`Settings::disk_timeout_ms`]: crate::settings::Settings::disk_timeout_ms
    pub fn disk_hangs(&self) -> bool {
        !self.disk.failed
            && self.disk.hangs(self.now, self.settings.disk_timeout_ms)
            && !mutated!(IgnoresHangingDisk)
    }

    /// Notifies the core that a disk write has failed. From then on, this node does not lead, vote
    /// or acknowledge entries.
    pub fn write_failed(&mut self) {
        if matches!(self.state, RoleState::Leader(_)) {
            self.step_down(None);
        }
        self.disk.failed = true;
        self.disk.delayed.clear();
        self.output.messages.clear();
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
        disk.in_progress
            .push_back((disk.newest, self.log.last().index));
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
