//! The write-ahead log: appends batches to preallocated segments, and syncs them together.

use std::collections::VecDeque;
use std::io;

use super::error::StoreError;
use super::files::{Files, OpenFile};
use super::folder::StoreFolder;
use super::header::Owner;
use super::record::{MARK_BYTES, NewRecord, SyncMark};
use super::segment::{self, HEADER_BYTES, SegmentHeader};
use super::snapshots;
use crate::durable::{HardState, Write};
use crate::ids::{Index, Position};

/// The write-ahead log on disk, which a single thread writes.
///
/// After a failed write or sync, the content on disk is unknown, so all later attempts to change
/// the log fail too.
pub struct Log<F: Files> {
    folder: StoreFolder<F>,
    segment_bytes: u64,
    current: OpenSegment<F::File>,
    /// The segments before the current segment, oldest first.
    pub(super) full: VecDeque<FullSegment>,
    next: NextSegment<F::File>,
    pub(super) end: LogEnd,
    /// The offset up to which the current segment has been synced to disk.
    synced: u64,
    /// Encoded records that have not been written to the current segment yet.
    buffer: Vec<u8>,
    /// The number of record bytes written since the log was opened.
    written_bytes: u64,
    /// The message of the first disk error. Once this is set, the log rejects all calls.
    error: Option<String>,
}

/// The term, vote and commit index, and the position of the last entry, after all records in the
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct LogEnd {
    pub(super) hard_state: HardState,
    pub(super) last: Position,
}

/// The newest log segment, to which records are appended.
pub(super) struct OpenSegment<H> {
    pub(super) file: H,
    pub(super) sequence: u64,
    pub(super) capacity: u64,
    /// The file offset at which the next record will be written.
    pub(super) end: u64,
    /// The checksum of the last record, which the next record's checksum builds on.
    pub(super) checksum: u32,
    /// The highest index of any entry in this segment. It is reset to 0 when a snapshot replaces
    /// the whole log. Compaction uses it to decide when the segment can be deleted.
    pub(super) highest: Index,
}

/// An older log segment, to which nothing more is appended.
pub(super) struct FullSegment {
    pub(super) sequence: u64,
    /// The highest index of any entry in this segment. It is reset to 0 when a snapshot replaces
    /// the whole log. Compaction deletes the segment once the log starts after this index.
    pub(super) highest: Index,
}

/// The state of the segment file that is created in advance, to be used when the current segment is
/// full.
enum NextSegment<H> {
    /// The next segment's file has not been created yet.
    Missing,
    /// The next segment's file is allocated, but its header has not been written yet.
    Created { file: H, capacity: u64 },
    /// Creating the next segment in advance has failed. It is tried again at the latest when the
    /// segment is needed.
    Failed,
}

impl<F: Files> Log<F> {
    /// Creates the empty log of a new store, with its first segment file.
    pub(super) fn create(
        folder: &StoreFolder<F>,
        segment_bytes: u64,
    ) -> Result<Log<F>, StoreError> {
        let header = SegmentHeader::first(Some(segment_bytes));
        let file = create_segment(folder, header.sequence, segment_bytes)?;
        let first = start_segment(file, segment_bytes, &header, folder.owner);
        let path = segment::path(folder, header.sequence);
        let first = first.map_err(StoreError::io("write", &path))?;
        Ok(Log::continue_at(folder, segment_bytes, first))
    }

    /// Creates a `Log` that appends to the existing segment `current`. That segment must be
    /// completely synced to disk.
    pub(super) fn continue_at(
        folder: &StoreFolder<F>,
        segment_bytes: u64,
        current: OpenSegment<F::File>,
    ) -> Log<F> {
        Log {
            folder: folder.clone(),
            segment_bytes,
            synced: current.end,
            current,
            full: VecDeque::new(),
            next: NextSegment::Missing,
            end: LogEnd::default(),
            buffer: Vec::new(),
            written_bytes: 0,
            error: None,
        }
    }

    /// Appends the writes to the log in order, without syncing. Pass all queued writes in one call,
    /// so that a single [`Log::sync`] covers them.
    ///
    /// # Errors
    /// Fails if the disk fails or is full. The log then rejects all further calls.
    pub fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        self.close_on_error(|log| {
            for write in writes {
                // Write the hard state first, so that a crash cannot leave an entry on disk whose
                // term is newer than the stored term.
                if let Some(state) = &write.hard_state {
                    log.put(NewRecord::HardState(state))?;
                    log.end.hard_state = *state;
                }
                if let Some(meta) = &write.reset {
                    log.put(NewRecord::Reset(meta))?;
                    log.end.last = meta.last;
                    log.current.highest = Index(0);
                    for full in &mut log.full {
                        full.highest = Index(0);
                    }
                }
                for entry in &write.entries {
                    log.put(NewRecord::Entry(entry))?;
                    log.end.last = entry.position();
                    log.current.highest = log.current.highest.max(entry.index);
                }
            }
            log.flush()
        })
    }

    /// Waits until all appended writes are on disk.
    ///
    /// # Errors
    /// Fails if the disk fails. The log then rejects all further calls, because a failed sync must
    /// not be retried.
    pub fn sync(&mut self) -> Result<(), StoreError> {
        self.close_on_error(Log::sync_current)
    }

    /// Creates the next segment file in advance if the current segment is more than half full, so
    /// that no append has to wait for its creation. This can be slow, so report any finished sync
    /// first.
    ///
    /// # Errors
    /// Fails if the file cannot be created. Later calls then do nothing until the next segment is
    /// needed, when creating it is tried again. No data is lost.
    pub fn prepare(&mut self) -> Result<(), StoreError> {
        self.check_open()?;
        let is_half_full = self.current.end > self.current.capacity / 2;
        if matches!(self.next, NextSegment::Missing) && is_half_full {
            self.next = NextSegment::Failed;
            let capacity = self.segment_bytes;
            let file = create_segment(&self.folder, self.current.sequence + 1, capacity)?;
            self.next = NextSegment::Created { file, capacity };
        }
        Ok(())
    }

    /// Calls [`Log::prepare`], and lets it try again even if it has already failed for this
    /// segment.
    ///
    /// # Errors
    /// Fails if the segment file still cannot be created.
    pub fn prepare_again(&mut self) -> Result<(), StoreError> {
        if matches!(self.next, NextSegment::Failed) {
            self.next = NextSegment::Missing;
        }
        self.prepare()
    }

    /// Deletes the old segments that contain only entries before the index `first`.
    ///
    /// # Errors
    /// Fails if the disk fails; the log then rejects all further calls. Also fails if a file cannot
    /// be deleted; the next call then tries again.
    ///
    /// # Panics
    /// Panics if no snapshot on disk includes the entries before `first`.
    pub fn compact(&mut self, first: Index) -> Result<(), StoreError> {
        let mut not_removed = None;
        self.close_on_error(|log| {
            let is_removable = |full: &&FullSegment| full.highest < first;
            if log.full.front().filter(is_removable).is_none() {
                return Ok(());
            }
            // Sync the log and the folder first, so that the snapshot and the records that replace
            // these segments survive a crash.
            log.sync_current()?;
            log.folder.sync()?;
            let newest = snapshots::newest(&log.folder)?.unwrap_or_default();
            assert!(
                newest.index >= first.previous(),
                "the log would start at {first}, but the newest snapshot is {newest}"
            );
            while let Some(full) = log.full.front().filter(is_removable) {
                let path = segment::path(&log.folder, full.sequence);
                if let Err(error) = log.folder.remove(&path) {
                    not_removed = Some(error);
                    return Ok(());
                }
                // Sync the folder after each deletion, so that a crash cannot leave a gap between
                // segments.
                log.folder.sync()?;
                log.full.pop_front();
            }
            Ok(())
        })?;
        not_removed.map_or(Ok(()), Err)
    }

    /// Returns the number of record bytes written since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the number of segments in use. A segment that was created in advance is not counted.
    #[cfg(test)]
    pub(super) fn segments(&self) -> usize {
        self.full.len() + 1
    }

    /// Returns the end of the log as the current segment's sequence number and the byte offset in
    /// that segment.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn position(&self) -> (u64, u64) {
        (self.current.sequence, self.current.end)
    }

    fn check_open(&self) -> Result<(), StoreError> {
        match &self.error {
            None => Ok(()),
            Some(first) => Err(StoreError::Broken {
                first: first.clone(),
            }),
        }
    }

    fn close_on_error(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.check_open()?;
        let result = run(self);
        if let Err(error) = &result {
            self.error = Some(error.to_string());
        }
        result
    }

    /// Encodes a record into the write buffer. If the record does not fit into the current segment,
    /// switches to the next segment first.
    fn put(&mut self, record: NewRecord<'_>) -> Result<(), StoreError> {
        // Start a new batch with a sync mark, which records how much of the segment is already on
        // disk. If even the mark does not fit, the segment is full.
        let has_mark = !self.buffer.is_empty() || self.put_mark();
        let (start, checksum) = (self.buffer.len(), self.current.checksum);
        record.put(&mut self.buffer, &mut self.current.checksum);
        if has_mark && self.current.end + self.buffer.len() as u64 <= self.current.capacity {
            return Ok(());
        }
        let record_bytes = self.buffer.len() - start;
        self.buffer.truncate(start);
        self.current.checksum = checksum;
        self.flush()?;
        self.start_next_segment((HEADER_BYTES + MARK_BYTES + record_bytes) as u64)?;
        self.put_mark();
        record.put(&mut self.buffer, &mut self.current.checksum);
        Ok(())
    }

    /// Adds a [`SyncMark`] record to the write buffer. Returns `false` if the current segment has
    /// no room for it.
    fn put_mark(&mut self) -> bool {
        let segment = &mut self.current;
        let offset = segment.end + self.buffer.len() as u64;
        if segment.capacity < offset + MARK_BYTES as u64 {
            return false;
        }
        let mark = SyncMark {
            sequence: segment.sequence,
            offset,
            synced_sequence: segment.sequence,
            synced_offset: self.synced,
        };
        let store = self.folder.owner.store;
        mark.put(&mut self.buffer, &mut segment.checksum, store);
        true
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written = self.current.file.write_at(self.current.end, &self.buffer);
        written.map_err(|source| self.current_segment_error("write", source))?;
        self.current.end += self.buffer.len() as u64;
        self.written_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn sync_current(&mut self) -> Result<(), StoreError> {
        if self.synced < self.current.end {
            let synced = self.current.file.sync();
            synced.map_err(|source| self.current_segment_error("sync", source))?;
            self.synced = self.current.end;
        }
        Ok(())
    }

    fn current_segment_error(&self, action: &'static str, source: io::Error) -> StoreError {
        let path = segment::path(&self.folder, self.current.sequence);
        StoreError::io(action, &path)(source)
    }

    /// Switches to the next segment, which gets a size of at least `needed_bytes`. The current
    /// segment is synced first, because the new header records where the current segment ends.
    fn start_next_segment(&mut self, needed_bytes: u64) -> Result<(), StoreError> {
        self.sync_current()?;
        let sequence = self.current.sequence + 1;
        let needed = needed_bytes.max(self.segment_bytes);
        let (file, capacity) = match std::mem::replace(&mut self.next, NextSegment::Missing) {
            NextSegment::Created { file, capacity } if capacity >= needed => (file, capacity),
            _ => (create_segment(&self.folder, sequence, needed)?, needed),
        };
        let header = SegmentHeader {
            sequence,
            previous_end: self.current.end,
            previous_checksum: self.current.checksum,
            last: self.end.last,
            hard_state: self.end.hard_state,
            capacity: Some(capacity),
        };
        let next = start_segment(file, capacity, &header, self.folder.owner);
        let path = segment::path(&self.folder, sequence);
        let next = next.map_err(StoreError::io("write", &path))?;
        let full = std::mem::replace(&mut self.current, next);
        self.synced = self.current.end;
        self.full.push_back(FullSegment {
            sequence: full.sequence,
            highest: full.highest,
        });
        Ok(())
    }
}

/// Creates a zero-filled segment file of `capacity` bytes. The file gets its final name only after
/// it has its full size, so recovery can treat a shorter segment as truncated.
fn create_segment<F: Files>(
    folder: &StoreFolder<F>,
    sequence: u64,
    capacity: u64,
) -> Result<F::File, StoreError> {
    let files = &folder.files;
    let path = segment::path(folder, sequence);
    let new = segment::new_path(folder, sequence);
    let create = || {
        let file = files.create(&new)?;
        file.allocate(capacity)?;
        file.sync()?;
        files.rename(&new, &path)?;
        files.sync_folder(&folder.path)?;
        Ok(file)
    };
    create().map_err(|error| {
        // Delete the incomplete file to free its space. The next attempt creates it again.
        let _ = files.remove(&new);
        StoreError::io("create", &path)(error)
    })
}

/// Writes and syncs the header of an allocated segment file, and returns the segment ready for
/// appending.
fn start_segment<H: OpenFile>(
    file: H,
    capacity: u64,
    header: &SegmentHeader,
    owner: Owner,
) -> io::Result<OpenSegment<H>> {
    let (bytes, checksum) = header.encode(owner);
    file.write_at(0, &bytes)?;
    file.sync()?;
    Ok(OpenSegment {
        file,
        sequence: header.sequence,
        capacity,
        end: HEADER_BYTES as u64,
        checksum,
        highest: Index(0),
    })
}
