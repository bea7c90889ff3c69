//! Snapshots, for followers that need entries the leader has already removed from its log.
//!
//! A snapshot travels in chunks. The leader sends the next one when the follower has stored the
//! one before.

use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{NodeId, Position};
use crate::message::{Message, SnapshotMeta};

use super::log::Log;
use super::progress::{ChunkState, Flow};
use super::{ChunkRead, ChunkWrite, Core, CoreEvent, RoleState};

/// A snapshot that is being received.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct IncomingSnapshot {
    meta: Arc<SnapshotMeta>,
    stored_bytes: u64,
    /// Whether a chunk is being written to disk.
    is_writing: bool,
}

/// Taking snapshots.
impl Core {
    /// A snapshot that this node has taken is on disk. Removes the entries in it from the log,
    /// except for the newest [`Settings::tail_bytes`].
    ///
    /// [`Settings::tail_bytes`]: crate::settings::Settings::tail_bytes
    pub fn snapshot_taken(&mut self, meta: Arc<SnapshotMeta>) {
        if self
            .snapshot
            .as_ref()
            .is_some_and(|newest| newest.last.index >= meta.last.index)
        {
            return;
        }
        assert!(
            meta.last.index <= self.applied && meta.last.index <= self.disk.persisted,
            "a snapshot contains only applied entries that are on disk"
        );
        let for_its_size = (meta.size_bytes as usize).min(self.settings.max_log_bytes) / 8;
        let tail_bytes = self.settings.tail_bytes.max(for_its_size);
        self.log.compact(meta.last.index, tail_bytes);
        self.snapshot = Some(meta);
    }

    /// A chunk could not be read or written, or the checksum of a received snapshot is wrong. The
    /// transfer starts again with the newest snapshot.
    pub fn snapshot_failed(&mut self, position: Position) {
        if self
            .incoming_snapshot
            .as_ref()
            .is_some_and(|incoming| incoming.meta.last == position)
        {
            self.incoming_snapshot = None;
        }
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        for progress in leader.progress.values_mut() {
            if let Flow::Snapshot {
                snapshot, chunk, ..
            } = &mut progress.flow
                && snapshot.last == position
            {
                // As if the chunk was lost: it is sent again after the timeout.
                *chunk = ChunkState::Sent(now);
            }
        }
    }
}

/// The leader's side.
impl Core {
    /// Begins to send the newest snapshot to a member.
    pub(super) fn send_snapshot(&mut self, to: NodeId) {
        let Some(snapshot) = self.snapshot.clone() else {
            debug_assert!(false, "only entries in a snapshot are removed from the log");
            return;
        };
        let now = self.now;
        if let Some(progress) = self.progress_mut(to) {
            progress.advanced_at = now;
            progress.flow = Flow::Snapshot {
                snapshot,
                offset: 0,
                chunk: ChunkState::Reading,
            };
            self.read_chunk(to);
        }
    }

    /// Requests the chunk that a member needs next from the disk.
    fn read_chunk(&mut self, to: NodeId) {
        let length = self.settings.snapshot_chunk_bytes;
        if let Some(progress) = self.progress_mut(to)
            && let Flow::Snapshot {
                snapshot,
                offset,
                chunk,
            } = &mut progress.flow
        {
            *chunk = ChunkState::Reading;
            let read = ChunkRead {
                to,
                snapshot: Arc::clone(snapshot),
                offset: *offset,
                length,
            };
            self.output.chunk_reads.push(read);
        }
    }

    /// The chunk was read from disk.
    pub fn snapshot_chunk_read(&mut self, read: ChunkRead, data: Bytes) {
        let now = self.now;
        if self.is_stopped() {
            return;
        }
        let Some(progress) = self.progress_mut(read.to) else {
            return;
        };
        if let Flow::Snapshot {
            snapshot,
            offset,
            chunk: chunk @ ChunkState::Reading,
        } = &mut progress.flow
            && snapshot.last == read.snapshot.last
            && *offset == read.offset
        {
            *chunk = ChunkState::Sent(now);
            let message = Message::SnapshotChunk {
                snapshot: read.snapshot,
                offset: read.offset,
                data,
            };
            self.send(read.to, self.term, message);
        }
    }

    /// A member has stored this many bytes of the snapshot.
    pub(super) fn on_snapshot_progress(&mut self, from: NodeId, position: Position, stored: u64) {
        let now = self.now;
        let Some(progress) = self.progress_mut(from) else {
            return;
        };
        let Flow::Snapshot {
            snapshot,
            offset,
            chunk: ChunkState::Sent(_),
        } = &mut progress.flow
        else {
            return;
        };
        if snapshot.last != position || stored > snapshot.size_bytes {
            return;
        }
        let is_complete = stored == snapshot.size_bytes && *offset == stored;
        *offset = stored;
        progress.advanced_at = now;
        if !is_complete {
            self.read_chunk(from);
        }
    }

    /// Sends a chunk again if the answer takes too long. If there is a newer snapshot, begins with
    /// that one. The receiver's answer says how much of it is already there.
    pub(super) fn resend_lost_chunks(&mut self) {
        let now = self.now;
        let timeout_ms = 2 * self.settings.election_max_ms;
        let Some(newest) = self.snapshot.clone() else {
            return;
        };
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        let mut overdue = Vec::new();
        for (id, progress) in &mut leader.progress {
            let is_alive = progress.heard_within(timeout_ms, now);
            let Flow::Snapshot {
                snapshot,
                offset,
                chunk: ChunkState::Sent(at),
            } = &mut progress.flow
            else {
                continue;
            };
            if is_alive && now.since(*at) >= timeout_ms {
                if snapshot.last != newest.last {
                    *snapshot = Arc::clone(&newest);
                    *offset = 0;
                }
                overdue.push(*id);
            }
        }
        for id in overdue {
            self.read_chunk(id);
        }
    }
}

/// The follower's side.
impl Core {
    pub(super) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        meta: Arc<SnapshotMeta>,
        offset: u64,
        data: Bytes,
    ) {
        if !self.accept_leader(from) {
            return;
        }
        if meta.last.index <= self.commit && !mutated!(SnapshotLowersCommit) {
            self.matched = self.matched.max(self.commit);
            self.acknowledge();
            return;
        }
        let is_known = self
            .incoming_snapshot
            .as_ref()
            .is_some_and(|incoming| incoming.meta == meta);
        if !is_known {
            // Part of it may be on disk from an earlier attempt: the store reports that after the
            // first chunk.
            self.incoming_snapshot = Some(IncomingSnapshot {
                meta: Arc::clone(&meta),
                stored_bytes: 0,
                is_writing: false,
            });
        }
        let Some(incoming) = &mut self.incoming_snapshot else {
            return;
        };
        if incoming.is_writing {
            return;
        }
        if offset != incoming.stored_bytes {
            let (snapshot, offset) = (meta.last, incoming.stored_bytes);
            let reply = Message::SnapshotProgress { snapshot, offset };
            self.send(from, self.term, reply);
            return;
        }
        incoming.is_writing = true;
        self.output.chunk_writes.push(ChunkWrite {
            snapshot: meta,
            offset,
            data,
        });
    }

    /// A chunk of a received snapshot was written, and everything before `offset` is there. At the
    /// snapshot's end, the whole file is on disk, and its checksum is right.
    ///
    /// Two leaders' snapshots of the same position are different files, so `snapshot` must be the
    /// one that was written.
    pub fn snapshot_chunk_stored(&mut self, snapshot: &SnapshotMeta, offset: u64) {
        if self.is_stopped() {
            return;
        }
        let Some(incoming) = &mut self.incoming_snapshot else {
            return;
        };
        if *incoming.meta != *snapshot {
            return;
        }
        incoming.stored_bytes = offset;
        incoming.is_writing = false;
        if offset >= incoming.meta.size_bytes {
            let meta = Arc::clone(&incoming.meta);
            self.incoming_snapshot = None;
            self.install_snapshot(meta);
        } else if let Some(leader) = self.leader.filter(|leader| *leader != self.id) {
            let snapshot = snapshot.last;
            let reply = Message::SnapshotProgress { snapshot, offset };
            self.send(leader, self.term, reply);
        }
    }

    /// Replaces the state and the log by a complete snapshot, if it is ahead of the commit index.
    fn install_snapshot(&mut self, meta: Arc<SnapshotMeta>) {
        let last = meta.last;
        if last.index <= self.commit && !mutated!(SnapshotLowersCommit) {
            return;
        }
        let always = mutated!(SnapshotReplacesLongerLog) || mutated!(SnapshotLowersCommit);
        if self.log.holds(last) && !always {
            // The log has all these entries. They only have to be committed.
            self.commit_to(last.index);
        } else {
            if self.log.last().index > self.commit {
                let from = self.commit.next();
                self.report(CoreEvent::Truncated { from });
            }
            self.log = Log::new(last, meta.time);
            self.memberships = vec![(meta.membership_index, Arc::clone(&meta.membership))];
            self.commit = last.index;
            self.applying = last.index;
            self.disk.reset(Arc::clone(&meta));
            self.snapshot = Some(Arc::clone(&meta));
            // No local reads while the state is being replaced.
            self.lease = None;
            self.lease_pending = None;
            self.output.committed.clear();
            self.output.restore = Some(meta);
            self.membership_changed();
            self.on_membership_committed();
        }
        self.matched = self.matched.max(last.index);
        self.acknowledge();
    }
}
