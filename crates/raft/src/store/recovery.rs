//! Reads the log's segments at startup, and repairs what a crash has left.
//!
//! Each segment except the last must have valid records up to the offset that the next segment's
//! header records. The last segment ends at its first invalid record. Each batch of records starts
//! with a sync mark, which states how much was already on disk. If a later mark shows that the
//! invalid record had been synced, the log is damaged. Otherwise the remaining bytes are a torn
//! write, and are zeroed. A last segment that is shorter than its header specifies is also damaged,
//! unless the log ends before the point of truncation.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;

use super::error::{Damage, StoreError};
use super::files::{Files, OpenFile};
use super::folder::StoreFolder;
use super::log::{Log, OpenSegment};
use super::replay::{Replay, ReplayedLog};
use super::segment::{self, HEADER_BYTES, MAX_SEGMENT_BYTES, SegmentHeader};
use super::{MIN_SEGMENT_BYTES, record};

/// The maximum size of one write when a torn write is overwritten with zeros.
const ZEROED_BYTES: usize = 1024 * 1024;

/// Reads all segments, and opens the log for appending. Returns `None` if no segment with a header
/// exists. `was_used` means that the store is known to have had a log; if its only segment is then
/// empty, that is reported as damage.
pub(super) fn recover<F: Files>(
    folder: &StoreFolder<F>,
    segment_bytes: u64,
    was_used: bool,
) -> Result<Option<(Log<F>, ReplayedLog)>, StoreError> {
    let mut sequences = list_without_gaps(folder)?;
    let Some(last) = find_last(folder, &mut sequences, was_used)? else {
        return Ok(None);
    };
    let mut replay = Replay::new(folder.owner.store);
    // Read each segment's successor before replaying the segment, because the successor's header
    // records where the segment ends.
    let mut earlier = sequences.into_iter();
    if let Some(first) = earlier.next() {
        let mut segment = Segment::read(folder, first)?;
        for sequence in earlier {
            let next = Segment::read(folder, sequence)?;
            segment.replay_full(&next, &mut replay)?;
            segment = next;
        }
        segment.replay_full(&last, &mut replay)?;
    }
    let first = replay.full.front().map(|full| full.sequence);
    let first = segment::path(folder, first.unwrap_or(last.header.sequence));
    let current = last.replay_last(folder, &mut replay)?;
    let mut log = Log::continue_at(folder, segment_bytes, current);
    let (replayed, full, end) = replay.finish(first);
    log.full = full;
    log.end = end;
    Ok(Some((log, replayed)))
}

/// Returns the sequence numbers of all segment files in order. Fails if a number in between is
/// missing.
fn list_without_gaps<F: Files>(folder: &StoreFolder<F>) -> Result<Vec<u64>, StoreError> {
    let sequences = segment::list(folder)?;
    for &[sequence, next] in sequences.array_windows() {
        if sequence + 1 != next {
            return Err(StoreError::Missing {
                path: segment::path(folder, sequence + 1),
            });
        }
    }
    Ok(sequences)
}

/// Reads the newest segment that has a header, and removes its number from `sequences`. Returns
/// `None` if there is no such segment. Also deletes the unused segment file that may have been
/// created in advance.
fn find_last<F: Files>(
    folder: &StoreFolder<F>,
    sequences: &mut Vec<u64>,
    was_used: bool,
) -> Result<Option<Segment<F::File>>, StoreError> {
    let Some(newest) = sequences.pop() else {
        return Ok(None);
    };
    let newest = SegmentFile::read(folder, newest)?;
    if !newest.is_unused() {
        return newest.with_header(folder).map(Some);
    }
    let Some(before) = sequences.pop() else {
        if was_used {
            return Err(newest.damaged(0, Damage::Emptied));
        }
        newest.remove(folder)?;
        return Ok(None);
    };
    let before = Segment::read(folder, before)?;
    if newest.is_short() && before.header.capacity.is_some() {
        // Report the short, empty file as damage. The previous segment was written by a release
        // that always creates segments at full size, so this file was truncated and may have held
        // entries.
        return Err(newest.damaged(0, Damage::Emptied));
    }
    newest.remove(folder)?;
    Ok(Some(before))
}

/// A segment file that has been read into memory, but whose header has not been checked yet.
struct SegmentFile<H> {
    file: H,
    path: PathBuf,
    sequence: u64,
    bytes: Bytes,
}

impl<H: OpenFile> SegmentFile<H> {
    fn read<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        sequence: u64,
    ) -> Result<Self, StoreError> {
        let path = segment::path(folder, sequence);
        let io = || StoreError::io("read", &path);
        let file = folder.files.open(&path).map_err(io())?;
        let length = file.length().map_err(io())?;
        if length > MAX_SEGMENT_BYTES {
            return Err(StoreError::damaged(
                &path,
                MAX_SEGMENT_BYTES,
                Damage::TooLarge,
            ));
        }
        let mut bytes = vec![0; length as usize];
        file.read_at(0, &mut bytes).map_err(io())?;
        Ok(SegmentFile {
            file,
            path,
            sequence,
            bytes: bytes.into(),
        })
    }

    /// Returns whether the file is smaller than the minimum size of a segment.
    fn is_short(&self) -> bool {
        (self.bytes.len() as u64) < MIN_SEGMENT_BYTES
    }

    /// Returns whether the segment was created in advance but never used: it has no valid header,
    /// and the rest of the file is all zeros. A used segment always has a header, because the
    /// header is synced before any record is written.
    fn is_unused(&self) -> bool {
        if self.is_short() {
            return used_length(&self.bytes) == 0;
        }
        let (header, rest) = self.bytes.split_at(HEADER_BYTES);
        let has_header = header
            .split_last_chunk::<4>()
            .is_some_and(|(header, checksum)| crc32fast::hash(header).to_le_bytes() == *checksum);
        !has_header && used_length(rest) == 0
    }

    fn with_header<F: Files<File = H>>(
        self,
        folder: &StoreFolder<F>,
    ) -> Result<Segment<H>, StoreError> {
        let (header, checksum) =
            SegmentHeader::decode(&self.bytes, &self.path, self.sequence, folder.owner)?;
        Ok(Segment {
            content: self,
            header,
            checksum,
        })
    }

    fn remove<F: Files<File = H>>(&self, folder: &StoreFolder<F>) -> Result<(), StoreError> {
        folder.remove(&self.path)?;
        folder.sync()
    }

    fn damaged(&self, offset: u64, what: Damage) -> StoreError {
        StoreError::damaged(&self.path, offset, what)
    }
}

/// A segment that has been read into memory, with its decoded and verified header.
struct Segment<H> {
    content: SegmentFile<H>,
    header: SegmentHeader,
    /// The header's checksum, which the checksum of the first record builds on.
    checksum: u32,
}

impl<H: OpenFile> Segment<H> {
    fn read<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        sequence: u64,
    ) -> Result<Self, StoreError> {
        SegmentFile::read(folder, sequence)?.with_header(folder)
    }

    /// Replays the records of a segment that is not the last, and checks that they end exactly as
    /// the header of `next` specifies.
    fn replay_full(&self, next: &Segment<H>, replay: &mut Replay) -> Result<(), StoreError> {
        let content = &self.content;
        let (end, header) = (next.header.previous_end, &next.header);
        let length = content.bytes.len() as u64;
        if !(HEADER_BYTES as u64..=length).contains(&end) {
            return Err(content.damaged(length, Damage::Length));
        }
        replay.start_segment(&self.header);
        let bytes = content.bytes.slice(..end as usize);
        let stop = replay.read_records(&bytes, self.checksum, &content.path)?;
        if stop.offset as u64 != end {
            return Err(content.damaged(stop.offset as u64, Damage::Record));
        }
        if (stop.checksum, replay.end.last, replay.end.hard_state)
            != (header.previous_checksum, header.last, header.hard_state)
        {
            return Err(next.content.damaged(0, Damage::Discontinued));
        }
        Ok(())
    }

    /// Replays the records of the last segment, zeroes any torn write after them, and returns the
    /// segment ready for appending.
    fn replay_last<F: Files<File = H>>(
        self,
        folder: &StoreFolder<F>,
        replay: &mut Replay,
    ) -> Result<OpenSegment<H>, StoreError> {
        let content = self.content;
        let bytes = &content.bytes;
        replay.start_segment(&self.header);
        let stop = replay.read_records(bytes, self.checksum, &content.path)?;
        let end = stop.offset as u64;
        let store = folder.owner.store;
        let rest = &bytes[stop.offset..];
        let left = used_length(rest);
        let synced = if left > 0 {
            record::synced_by_marks(bytes, stop.offset, content.sequence, store)
        } else {
            None
        };
        if synced.is_some_and(|synced| synced > end) {
            return Err(content.damaged(end, Damage::Record));
        }
        let length = bytes.len() as u64;
        let capacity = self.header.capacity.unwrap_or(length).max(length);
        if length < capacity {
            // The file was truncated. Accept that only if the last record is followed by nothing
            // but zeros, at least as many as a record header has bytes. This proves that no record
            // was cut off.
            let ended_before = rest.len() >= record::HEADER_BYTES && left == 0;
            if !ended_before {
                return Err(content.damaged(length, Damage::Truncated));
            }
            log::warn!(
                "{} was truncated to {length} of {capacity} bytes. The log ends before that, so \
                 nothing is lost",
                content.path.display()
            );
        }
        // Rewrite and sync all data that is not known to be on disk, including the header if the
        // segment has no sync mark. An earlier process may have failed to sync this data. After a
        // failed sync, the kernel still returns the data on reads, but never writes it to disk.
        let unsynced = stop.synced.unwrap_or(0).min(stop.offset);
        let repair = || {
            content
                .file
                .write_at(unsynced as u64, &bytes[unsynced..stop.offset])?;
            if left > 0 {
                log::warn!(
                    "{}: removed {left} bytes from byte {end} on: a crash has interrupted this write. \
                     No data that was confirmed is lost",
                    content.path.display(),
                );
                write_zeros(&content.file, end, left)?;
            }
            if length < capacity {
                content.file.allocate(capacity)?;
            }
            content.file.sync()
        };
        if !content.file.ignores_writes() {
            repair().map_err(StoreError::io("repair", &content.path))?;
        }
        Ok(OpenSegment {
            file: content.file,
            sequence: content.sequence,
            capacity,
            end,
            checksum: stop.checksum,
            highest: replay.highest,
        })
    }
}

/// Overwrites `length` bytes at `start` with zeros. Truncating the file instead would not be safe:
/// after a crash, recovery would take the short file for damage.
fn write_zeros<H: OpenFile>(file: &H, start: u64, length: usize) -> io::Result<()> {
    let zeros = vec![0; length.min(ZEROED_BYTES)];
    let mut done = 0;
    while done < length {
        let piece = &zeros[..(length - done).min(zeros.len())];
        file.write_at(start + done as u64, piece)?;
        done += piece.len();
    }
    Ok(())
}

/// Returns the length of `bytes` without its trailing zeros. The result may be rounded up to a
/// multiple of 16.
fn used_length(bytes: &[u8]) -> usize {
    // Compare whole pages and then 16-byte words, for speed: this scans most of a segment at each
    // start.
    static ZEROS: [u8; 4096] = [0; 4096];
    let last_page = bytes
        .chunks(ZEROS.len())
        .rposition(|page| page != &ZEROS[..page.len()]);
    let end = last_page.map_or(0, |at| (at + 1) * ZEROS.len());
    let bytes = &bytes[..end.min(bytes.len())];
    let (words, rest) = bytes.as_chunks::<16>();
    if let Some(at) = rest.iter().rposition(|byte| *byte != 0) {
        return words.len() * 16 + at + 1;
    }
    let last = words
        .iter()
        .rposition(|word| u128::from_ne_bytes(*word) != 0);
    last.map_or(0, |at| (at + 1) * 16)
}
