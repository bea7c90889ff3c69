//! Snapshots: taking, sending, storing and restoring them.

use std::sync::Arc;

use bytes::Bytes;
use tcpffee_raft::core::{ChunkRead, ChunkWrite};
use tcpffee_raft::ids::Index;
use tcpffee_raft::message::SnapshotMeta;

use super::World;
use super::coverage::Situation;
use super::history::{Checked, Violation, ensure};
use super::machine::Machine;
use super::queue::Event;

impl World {
    pub(super) fn restore_snapshot(&mut self, at: usize, meta: &SnapshotMeta) -> Checked {
        let node = &mut self.nodes[at];
        let state = node.disk.snapshot(meta.last);
        let state = match state {
            Ok(state) => state,
            // The node cannot continue without the state.
            Err(_) if node.disk.is_to_fail() => {
                self.crash(at);
                return Ok(());
            }
            Err(error) => {
                return Err(Violation {
                    invariant: "a snapshot can be read when it is restored",
                    detail: format!("node {} at {}: {error}", at + 1, meta.last),
                });
            }
        };
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        ensure(
            meta.last.index > process.machine.last.index,
            "a snapshot is newer than the state that it replaces",
            || {
                format!(
                    "node {} is at {}, restores {}",
                    at + 1,
                    process.machine.last,
                    meta.last
                )
            },
        )?;
        process.machine = Machine::from_snapshot(meta, state);
        if meta.last.index > process.newest_snapshot.index {
            process.newest_snapshot = meta.last;
        }
        process
            .proposals
            .retain(|index, _| *index > meta.last.index);
        process.arriving = None;
        let chain = process.machine.chain;
        self.history.on_restored(meta.last, chain)?;
        self.cover(Situation::SnapshotRestored);
        self.log(|| format!("n{} has restored {}", at + 1, meta.last));
        Ok(())
    }

    /// How long until the next chunk can be read or stored.
    pub(super) fn chunk_slot(&mut self, at: usize) -> u64 {
        let takes_us = self.sync_us(at) / 4 + 1;
        let now_us = self.now_us;
        let Some(process) = &mut self.nodes[at].process else {
            return 0;
        };
        let free_us = process.chunks_free_us.max(now_us) + takes_us;
        process.chunks_free_us = free_us;
        free_us - now_us
    }

    /// Reads a chunk of a snapshot for a follower.
    pub(super) fn on_read_chunk(
        &mut self,
        at: usize,
        incarnation: u64,
        read: ChunkRead,
    ) -> Checked {
        if !self.is_running(at, incarnation) || self.step_crash(at) {
            return Ok(());
        }
        let position = read.snapshot.last;
        let data = self.nodes[at]
            .disk
            .read_chunk(position, read.offset, read.length);
        match data {
            Some(data) => self.input(at, |core| core.snapshot_chunk_read(read, data)),
            None => self.input(at, |core| core.snapshot_failed(position)),
        }
    }

    /// Stores a chunk of a received snapshot.
    pub(super) fn on_store_chunk(
        &mut self,
        at: usize,
        incarnation: u64,
        chunk: &ChunkWrite,
    ) -> Checked {
        if !self.is_running(at, incarnation) || self.step_crash(at) {
            return Ok(());
        }
        let position = chunk.snapshot.last;
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        let interrupted = process.arriving.is_some_and(|other| other != position) || {
            chunk.offset == 0 && process.arriving == Some(position)
        };
        process.arriving = Some(position);
        let stored = node.disk.store_chunk(chunk);
        if interrupted {
            self.cover(Situation::SnapshotInterrupted);
        }
        match stored {
            Ok(offset) => {
                if offset == chunk.snapshot.size_bytes {
                    self.cover(Situation::SnapshotArrived);
                }
                self.input(at, |core| {
                    core.snapshot_chunk_stored(&chunk.snapshot, offset)
                })
            }
            Err(error) => {
                self.log(|| format!("n{} cannot store a piece: {error}", at + 1));
                ensure(
                    self.nodes[at].disk.is_to_fail(),
                    "a store accepts chunks",
                    || format!("node {}: {error} at {}", at + 1, chunk.offset),
                )?;
                self.input(at, |core| core.snapshot_failed(position))
            }
        }
    }

    /// Takes a snapshot if the log exceeds half of its limit.
    pub(super) fn snapshot_if_large(&mut self, at: usize) {
        let bound = self.plan.settings.max_log_bytes / 2;
        let large = self.nodes[at]
            .process
            .as_ref()
            .is_some_and(|process| process.core.log_bytes() > bound);
        if large {
            self.take_snapshot(at);
        }
    }

    /// Begins a snapshot of the current state.
    pub(super) fn take_snapshot(&mut self, at: usize) {
        let incarnation = self.nodes[at].incarnation;
        let Some(process) = &mut self.nodes[at].process else {
            return;
        };
        let machine = &process.machine;
        if process.snapshot_under_way
            || process.failed
            || machine.last.index <= process.newest_snapshot.index
            || process.core.applied_index() != machine.last.index
        {
            return;
        }
        process.snapshot_under_way = true;
        let state = machine.to_bytes();
        let meta = Arc::new(SnapshotMeta {
            last: machine.last,
            time: machine.time,
            membership: machine.membership.clone(),
            membership_index: machine.membership_index,
            size_bytes: state.len() as u64,
            checksum: crc32fast::hash(&state),
        });
        let after_us = self.sync_us(at) * 4 + self.rng.gap(20_000);
        let event = Event::SnapshotDone {
            node: at,
            incarnation,
            meta,
            state,
        };
        self.later(after_us, event);
    }

    /// A snapshot that this node has taken is on disk.
    pub(super) fn on_snapshot_done(
        &mut self,
        at: usize,
        incarnation: u64,
        meta: Arc<SnapshotMeta>,
        state: &Bytes,
    ) -> Checked {
        if !self.is_running(at, incarnation) || self.step_crash(at) {
            return Ok(());
        }
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        process.snapshot_under_way = false;
        // A newer snapshot may have arrived meanwhile.
        if meta.last.index <= process.newest_snapshot.index || process.failed {
            return Ok(());
        }
        if let Err(error) = node.disk.store_snapshot(&meta, state) {
            return self.on_disk_failure(at, &error);
        }
        process.newest_snapshot = meta.last;
        self.cover(Situation::SnapshotTaken);
        let first_before = self.first_index(at);
        self.input(at, |core| core.snapshot_taken(meta))?;
        if self.first_index(at) > first_before {
            self.cover(Situation::Compaction);
        }
        self.compact(at)
    }

    pub(super) fn first_index(&self, at: usize) -> Index {
        let process = self.nodes[at].process.as_ref();
        process.map_or(Index(0), |process| process.core.first_index())
    }
}
