//! The file names and the header format of log segments.

use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};

use super::error::{Damage, StoreError};
use super::files::Files;
use super::folder::StoreFolder;
use super::header::{self, Owner};
use crate::codec;
use crate::durable::HardState;
use crate::ids::Position;

/// The length of a segment's header. It is exactly one sector, which a disk writes atomically.
pub(super) const HEADER_BYTES: usize = 512;

/// The maximum size of a segment file. Recovery treats a larger file as damaged.
pub(super) const MAX_SEGMENT_BYTES: u64 = 1 << 30;

const MAGIC: &[u8; 8] = b"tcpffWAL";

/// The current format version of segments. Unlike version 1, its header records the size of the
/// file.
const VERSION: u16 = 2;

const SUFFIX: &str = ".log";

/// The suffix that a segment's file name has until the file is allocated in full.
const NEW: &str = ".new";

/// The header of a log segment. It repeats the term, vote, commit index and last position from the
/// end of the previous segment, so that older segments can be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentHeader {
    /// The segment's sequence number. Segments are numbered consecutively, starting at 1.
    pub(super) sequence: u64,
    /// The offset at which the previous segment's records end; `previous_checksum` is the checksum
    /// of its last record. Both are 0 in the first segment.
    pub(super) previous_end: u64,
    pub(super) previous_checksum: u32,
    /// The position of the log's last entry at the end of the previous segment.
    pub(super) last: Position,
    /// The term, vote and commit index at the end of the previous segment.
    pub(super) hard_state: HardState,
    /// The size with which the segment file was created, used to detect truncation. `None` in
    /// headers of version 1.
    pub(super) capacity: Option<u64>,
}

impl SegmentHeader {
    /// Returns the header for the first segment of a new, empty log.
    pub(super) fn first(capacity: Option<u64>) -> SegmentHeader {
        SegmentHeader {
            sequence: 1,
            previous_end: 0,
            previous_checksum: 0,
            last: Position::default(),
            hard_state: HardState::default(),
            capacity,
        }
    }

    /// Returns the encoded header and its checksum. The checksum of the segment's first record
    /// builds on that checksum.
    pub(super) fn encode(&self, owner: Owner) -> (Vec<u8>, u32) {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        let version = self.capacity.map_or(1, |_| VERSION);
        header::put(&mut out, MAGIC, version, owner);
        out.put_u64_le(self.sequence);
        out.put_u64_le(self.previous_end);
        out.put_u32_le(self.previous_checksum);
        codec::put_position(&mut out, self.last);
        codec::put_hard_state(&mut out, &self.hard_state);
        out.extend(self.capacity.into_iter().flat_map(u64::to_le_bytes));
        out.resize(HEADER_BYTES - 4, 0);
        let checksum = crc32fast::hash(&out);
        out.put_u32_le(checksum);
        (out, checksum)
    }

    /// Decodes and verifies the header at the start of `bytes`. Returns the header and its
    /// checksum.
    pub(super) fn decode(
        bytes: &[u8],
        path: &Path,
        sequence: u64,
        owner: Owner,
    ) -> Result<(SegmentHeader, u32), StoreError> {
        let damaged = || StoreError::damaged(path, 0, Damage::Header);
        let bytes = bytes.get(..HEADER_BYTES).ok_or_else(damaged)?;
        let mut fields = Bytes::copy_from_slice(&bytes[..HEADER_BYTES - 4]);
        let checksum = crc32fast::hash(&fields);
        let version = header::get_version(&mut fields, MAGIC, 1..=VERSION, path)?;
        let version = version.ok_or_else(damaged)?;
        if checksum.to_le_bytes() != bytes[HEADER_BYTES - 4..] {
            return Err(damaged());
        }
        owner.check(&mut fields, path)?.ok_or_else(damaged)?;
        let read = |fields: &mut Bytes| {
            Ok::<_, codec::Malformed>(SegmentHeader {
                sequence: codec::get_u64(fields)?,
                previous_end: codec::get_u64(fields)?,
                previous_checksum: codec::get_u32(fields)?,
                last: codec::get_position(fields)?,
                hard_state: codec::get_hard_state(fields)?,
                capacity: match version {
                    1 => None,
                    _ => Some(codec::get_u64(fields)?),
                },
            })
        };
        match read(&mut fields) {
            Ok(header) if header.sequence == sequence => Ok((header, checksum)),
            _ => Err(damaged()),
        }
    }
}

/// Returns the path of the segment with this sequence number.
pub(super) fn path<F: Files>(folder: &StoreFolder<F>, sequence: u64) -> PathBuf {
    folder.path.join(name(sequence))
}

pub(super) fn name(sequence: u64) -> String {
    format!("{sequence:016x}{SUFFIX}")
}

/// Returns the temporary path that a segment file has until it is allocated in full.
pub(super) fn new_path<F: Files>(folder: &StoreFolder<F>, sequence: u64) -> PathBuf {
    folder.path.join(name(sequence) + NEW)
}

/// Parses a number in a file's name, which has 16 hexadecimal digits.
pub(super) fn parse_number(digits: &str) -> Option<u64> {
    match digits.len() {
        16 => u64::from_str_radix(digits, 16).ok(),
        _ => None,
    }
}

/// Returns the sequence numbers of all segment files, in ascending order.
pub(super) fn list<F: Files>(folder: &StoreFolder<F>) -> Result<Vec<u64>, StoreError> {
    let names = folder.list()?;
    let numbers = names.iter().filter_map(|name| name.strip_suffix(SUFFIX));
    Ok(numbers.filter_map(parse_number).collect())
}
