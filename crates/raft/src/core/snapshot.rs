//! Sends and installs snapshots, for followers that need entries that the leader has already
//! compacted.
//!
//! A snapshot is sent in chunks. The leader sends the next chunk only when the follower has stored
//! the previous chunk.

use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{NodeId, Position};
use crate::message::{Message, SnapshotMeta};

use super::log::Log;
use super::progress::{ChunkState, Flow};
use super::{ChunkRead, ChunkWrite, Core, CoreEvent, RoleState};

/// The state of a snapshot that this follower is receiving from the leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct IncomingSnapshot {
    meta: Arc<SnapshotMeta>,
    stored_bytes: u64,
    /// Whether a received chunk is currently being written to disk.
    is_writing: bool,
}

/// Methods that notify the core of a new snapshot or of a failed snapshot transfer.
impl Core {
    /// Notifies the core that a snapshot of this node's state is on disk. The core drops the log
    /// entries that the snapshot includes, but keeps the newest of them (see
    /// [`Settings::tail_bytes`]).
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
            meta.last.index <= self.applied,
            "a snapshot contains only applied entries"
        );
        let for_its_size = (meta.size_bytes as usize).min(self.settings.max_log_bytes) / 8;
        let tail_bytes = self.settings.tail_bytes.max(for_its_size);
        self.log.compact(meta.last.index, tail_bytes);
        self.snapshot = Some(meta);
    }

    /// Notifies the core that transferring the snapshot at `position` has failed: a chunk could not
    /// be read or written, or the checksum is wrong. The transfer is retried later with the newest
    /// snapshot.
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
                // Treat the chunk as sent and lost, so that it is read and sent again after the
                // timeout.
                *chunk = ChunkState::Sent(now);
            }
        }
    }
}

/// The leader's side of a snapshot transfer.
impl Core {
    /// Starts sending the newest snapshot to the member `to`.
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

    /// Outputs a request to read the snapshot chunk that the member `to` needs next.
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

    /// Sends the follower a snapshot chunk that the caller has read from disk. The chunk is dropped
    /// if the follower no longer needs it.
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

    /// Handles a member's report that it has `stored` bytes of the snapshot on disk, and requests
    /// the next chunk.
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

    /// Resends the current snapshot chunk to each member that still replies to heartbeats but has
    /// not acknowledged the chunk in time. If a newer snapshot exists by now, starts sending that
    /// snapshot instead.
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

/// The follower's side of a snapshot transfer: receiving and installing the snapshot.
impl Core {
    pub(super) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        meta: Arc<SnapshotMeta>,
        offset: u64,
        data: Bytes,
    ) {
        if !self.accept_leader(from) || self.disk.failed {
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
            // Start at offset 0. If an earlier attempt left part of this snapshot on disk, the
            // store reports the real offset after the first chunk.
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

    /// Notifies the core that a received chunk was written, and that the first `offset` bytes of
    /// the snapshot are stored. If `offset` is the snapshot's size, the whole file must be on disk
    /// with a verified checksum, and the core installs the snapshot.
    ///
    /// `snapshot` must be the metadata of the written chunk. The position alone is not enough,
    /// because two leaders' snapshots of the same position are different files.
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

    /// Replaces the state machine's state and the log by a completely received snapshot. If the log
    /// already has the snapshot's last entry, only commits up to that entry. Does nothing unless
    /// the snapshot is ahead of the commit index.
    fn install_snapshot(&mut self, meta: Arc<SnapshotMeta>) {
        let last = meta.last;
        if last.index <= self.commit && !mutated!(SnapshotLowersCommit) {
            return;
        }
        let always = mutated!(SnapshotReplacesLongerLog) || mutated!(SnapshotLowersCommit);
        if self.log.holds(last) && !always {
            // The log already has all entries that the snapshot includes, so just commit them.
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
            // Drop all leases for local reads, because the state is about to be replaced.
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
