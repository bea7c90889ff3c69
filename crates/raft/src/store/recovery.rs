//! Reads the segments of the log after a start.
//!
//! Each segment must have valid records up to the end that the next one states. The last segment ends
//! where no valid record follows. If a sync mark behind this place says that it was on disk, the log is
//! damaged. Otherwise the rest is what a crash has left of the last writes, and is removed. A segment
//! that is smaller than its header says is damaged too, unless the log ends before the cut.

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

/// Bytes zeroed at once.
const ZEROED_BYTES: usize = 1024 * 1024;

/// Reads the log and opens it. Returns `None` if no segment has been started. `was_used` says whether
/// there must have been one.
pub(super) fn recover<F: Files>(
    folder: &StoreFolder<F>,
    segment_bytes: u64,
    was_used: bool,
) -> Result<Option<(Log<F>, ReplayedLog)>, StoreError> {
    let mut sequences = check_sequences(folder)?;
    let Some(last) = find_last(folder, &mut sequences, was_used)? else {
        return Ok(None);
    };
    let mut replay = Replay::new(folder.owner.store);
    // Each segment is replayed after the header of the next one is read, which states its end.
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

/// The numbers of all segments. There must be no gap.
fn check_sequences<F: Files>(folder: &StoreFolder<F>) -> Result<Vec<u64>, StoreError> {
    let sequences = segment::list(folder)?;
    for pair in sequences.windows(2) {
        if pair[0] + 1 != pair[1] {
            return Err(StoreError::Missing {
                path: segment::path(folder, pair[0] + 1),
            });
        }
    }
    Ok(sequences)
}

/// Takes the last segment that has a header from the list. Removes a segment that was created ahead
/// of time and not started; there is at most one.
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
        // Releases that write such headers create no short files, so it may have contained anything.
        return Err(newest.damaged(0, Damage::Emptied));
    }
    newest.remove(folder)?;
    Ok(Some(before))
}

/// The content of a segment.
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
            return Err(StoreError::Damaged {
                path,
                offset: MAX_SEGMENT_BYTES,
                what: Damage::TooLarge,
            });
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

    /// Whether it is smaller than any complete segment.
    fn is_short(&self) -> bool {
        (self.bytes.len() as u64) < MIN_SEGMENT_BYTES
    }

    /// Whether nothing was written to it. The header is on disk before any record. So if there is no
    /// valid header and nothing behind it, the segment was not needed yet.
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
        StoreError::Damaged {
            path: self.path.clone(),
            offset,
            what,
        }
    }
}

/// A segment with a valid header.
struct Segment<H> {
    content: SegmentFile<H>,
    header: SegmentHeader,
    /// The checksum of the header.
    checksum: u32,
}

impl<H: OpenFile> Segment<H> {
    fn read<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        sequence: u64,
    ) -> Result<Self, StoreError> {
        SegmentFile::read(folder, sequence)?.with_header(folder)
    }

    /// Replays a segment that is followed by another one.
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

    /// Replays the last segment, and removes what a crash has left behind its end.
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
            // The next record would not start with zeros.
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
        // An earlier process may have written records that it could not sync. After a failed sync, the
        // kernel shows such data but never writes it. So write again what is not known to be on disk.
        // Without a mark, that includes the header.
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

/// Writes zeros instead of truncating the file: after a crash it would look as if someone had
/// truncated it.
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

/// The length without the zeros at the end, rounded up to 16 bytes.
fn used_length(bytes: &[u8]) -> usize {
    // In pages and words, because this reads most of a segment at each start.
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
