//! Rebuilds the Raft log from the records on disk, and combines it with the newest snapshot.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::{Damage, StoreError};
use super::log::{FullSegment, LogEnd};
use super::record::{self, Record};
use super::segment::{HEADER_BYTES, SegmentHeader};
use crate::durable::{HardState, Recovered};
use crate::entry::{Entry, Payload};
use crate::ids::{Index, Position, StoreId, Term};
use crate::message::SnapshotMeta;

/// The state of the log after the records that have been replayed so far.
pub(super) struct Replay {
    store: StoreId,
    /// The segments that have been replayed completely, oldest first.
    pub(super) full: VecDeque<FullSegment>,
    /// The sequence number of the segment that is being replayed. `None` before the first segment.
    sequence: Option<u64>,
    /// The highest index of any entry in the segment that is being replayed. It is reset to 0 when
    /// a snapshot replaces the whole log.
    pub(super) highest: Index,
    pub(super) end: LogEnd,
    entries: Vec<Entry>,
    before: EntryBefore,
    reset: Option<Position>,
}

/// The index and term of the entry that precedes the first replayed entry.
#[derive(Clone, Copy, Default)]
struct EntryBefore {
    index: Index,
    /// The term of the entry before the first replayed entry. `None` if it is unknown. That happens
    /// if a new leader has overwritten the log from an index that lay in an already deleted
    /// segment.
    term: Option<Term>,
}

/// Describes where the valid records of a segment end.
pub(super) struct RecordsEnd {
    pub(super) offset: usize,
    pub(super) checksum: u32,
    /// The offset up to which the segment is known to have been on disk, according to its last
    /// valid `SyncMark` record. `None` if the segment has no such record.
    pub(super) synced: Option<usize>,
}

impl Replay {
    pub(super) fn new(store: StoreId) -> Replay {
        Replay {
            store,
            full: VecDeque::new(),
            sequence: None,
            highest: Index(0),
            end: LogEnd::default(),
            entries: Vec::new(),
            before: EntryBefore::default(),
            reset: None,
        }
    }

    /// Starts replaying the segment with this header. For the oldest segment, the header provides
    /// the initial hard state and log position.
    pub(super) fn start_segment(&mut self, header: &SegmentHeader) {
        match self.sequence.replace(header.sequence) {
            Some(sequence) => self.full.push_back(FullSegment {
                sequence,
                highest: self.highest,
            }),
            None => {
                self.end = LogEnd {
                    hard_state: header.hard_state,
                    last: header.last,
                };
                self.before = EntryBefore {
                    index: header.last.index,
                    term: Some(header.last.term),
                };
            }
        }
        self.highest = Index(0);
    }

    /// Replays the records of the current segment until the first invalid record, and returns where
    /// they end. `checksum` is the checksum of the segment's header.
    pub(super) fn read_records(
        &mut self,
        bytes: &Bytes,
        checksum: u32,
        path: &Path,
    ) -> Result<RecordsEnd, StoreError> {
        let mut end = RecordsEnd {
            offset: HEADER_BYTES,
            checksum,
            synced: None,
        };
        loop {
            let damaged = |what| StoreError::damaged(path, end.offset as u64, what);
            let read = record::read(bytes, end.offset, end.checksum, self.store)
                .map_err(|malformed| damaged(malformed.into()))?;
            let Some(read) = read else {
                return Ok(end);
            };
            match read.record {
                Record::SyncMark(mark) if Some(mark.synced_sequence) == self.sequence => {
                    end.synced = Some(mark.synced_offset as usize);
                }
                Record::SyncMark(_) => {}
                Record::HardState(state) => self.end.hard_state = state,
                Record::Reset(meta) => self.reset(&meta),
                Record::Entry(entry) => self.append(copy_body(entry)).map_err(damaged)?,
            }
            end.offset = read.end;
            end.checksum = read.checksum;
        }
    }

    fn reset(&mut self, meta: &SnapshotMeta) {
        self.entries.clear();
        self.end.last = meta.last;
        self.before = EntryBefore {
            index: meta.last.index,
            term: Some(meta.last.term),
        };
        self.reset = Some(meta.last);
        self.highest = Index(0);
        for full in &mut self.full {
            full.highest = Index(0);
        }
    }

    /// Adds a replayed entry to the log. Any earlier replayed entries with the same or a higher
    /// index are dropped.
    fn append(&mut self, entry: Entry) -> Result<(), Damage> {
        if entry.index == Index(0) || entry.index.previous() > self.end.last.index {
            return Err(Damage::Gap);
        }
        if entry.index <= self.before.index {
            self.entries.clear();
            self.before = EntryBefore {
                index: entry.index.previous(),
                term: None,
            };
        }
        let kept = entry.index.0 - self.before.index.0 - 1;
        self.entries.truncate(kept as usize);
        self.highest = self.highest.max(entry.index);
        self.end.last = entry.position();
        self.entries.push(entry);
        Ok(())
    }

    /// Ends the replay. Returns the rebuilt log, the segments before the last, and the final hard
    /// state and log position.
    pub(super) fn finish(
        self,
        first_segment: PathBuf,
    ) -> (ReplayedLog, VecDeque<FullSegment>, LogEnd) {
        let log = ReplayedLog {
            first_segment,
            hard_state: self.end.hard_state,
            entries: self.entries,
            before: self.before,
            reset: self.reset,
        };
        (log, self.full, self.end)
    }
}

/// Gives a command's body its own allocation. As a slice of the segment's buffer, the body would
/// keep the whole segment in memory.
fn copy_body(mut entry: Entry) -> Entry {
    if let Payload::Command(command) = &mut entry.payload {
        command.body = Bytes::copy_from_slice(&command.body);
    }
    entry
}

/// The log as rebuilt from its segments, before it is combined with the newest snapshot.
pub(super) struct ReplayedLog {
    first_segment: PathBuf,
    hard_state: HardState,
    entries: Vec<Entry>,
    before: EntryBefore,
    /// The position of the last snapshot that replaced the whole log, if the segments contain such
    /// a reset record.
    reset: Option<Position>,
}

impl ReplayedLog {
    /// Combines the replayed log with the newest snapshot, and returns the state that the node
    /// starts with.
    ///
    /// The second value is `Some(snapshot)` if the log does not continue from the snapshot. This
    /// happens if the node received the snapshot completely, but crashed before resetting its log.
    /// The caller must then write that reset. No committed entry is lost with the old log, because
    /// that log either ends before the snapshot or conflicts with it (Raft paper, figure 13, step
    /// 7).
    ///
    /// # Errors
    /// Fails if entries or a required snapshot are missing.
    pub(super) fn with_snapshot(
        mut self,
        snapshot: Option<SnapshotMeta>,
        snapshot_path: impl FnOnce(Position) -> PathBuf,
    ) -> Result<(Recovered, Option<SnapshotMeta>), StoreError> {
        let last = snapshot.as_ref().map_or_default(|meta| meta.last);
        if let Some(reset) = self.reset.filter(|reset| reset.index > last.index) {
            return Err(StoreError::Missing {
                path: snapshot_path(reset),
            });
        }
        if self.before.index > last.index {
            return Err(StoreError::damaged(&self.first_segment, 0, Damage::Gap));
        }
        let continues = match (last.index.0 - self.before.index.0) as usize {
            0 => self.before.term.unwrap_or(last.term) == last.term,
            nth => self
                .entries
                .get(nth - 1)
                .is_some_and(|entry| entry.term == last.term),
        };
        if !continues {
            self.entries.clear();
        }
        let end = self.entries.last().map_or(last, Entry::position);
        let end = if end.index < last.index { last } else { end };
        let recovered = Recovered {
            hard_state: repair_hard_state(self.hard_state, last, end),
            snapshot: snapshot.clone(),
            entries: self.entries,
        };
        Ok((recovered, snapshot.filter(|_| !continues)))
    }
}

/// Makes the stored term, vote and commit index consistent with the snapshot and the end of the
/// log. After a crash, the commit index may point past the stored entries, or a received snapshot
/// may be newer than the stored term.
///
/// If the term has to be raised, the vote is cleared. That is safe: the node cannot have voted in
/// the newer term, because every vote is stored before it is sent.
fn repair_hard_state(found: HardState, snapshot: Position, end: Position) -> HardState {
    let term = found.term.max(snapshot.term).max(end.term);
    HardState {
        term,
        vote: found.vote.filter(|_| term == found.term),
        commit: found.commit.clamp(snapshot.index, end.index),
    }
}
