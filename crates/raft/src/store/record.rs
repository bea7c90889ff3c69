//! The format of the records in a log segment.
//!
//! ```text
//! crc-32 (4)   of the remaining fields, continued from the previous record's crc-32
//! length (4)   of the body
//! type (1)
//! body
//! ```
//!
//! Each checksum includes the previous record's checksum. A record is therefore valid only if it
//! still follows the same record as when it was written.

use bytes::{BufMut, Bytes};
use crc32fast::Hasher;

use crate::codec::{self, Malformed};
use crate::durable::HardState;
use crate::entry::Entry;
use crate::ids::StoreId;
use crate::message::SnapshotMeta;

/// The length of a record's header: checksum, body length and type.
pub(super) const HEADER_BYTES: usize = 9;

const SYNC_MARK: u8 = 1;
const HARD_STATE: u8 = 2;
const RESET: u8 = 3;
const ENTRY: u8 = 4;

/// A decoded record from a log segment.
pub(super) enum Record {
    SyncMark(SyncMark),
    HardState(HardState),
    /// This snapshot replaces all earlier entries, and the log continues after it.
    Reset(SnapshotMeta),
    Entry(Entry),
}

/// A record to be appended to the log. [`SyncMark`] records have their own encoder, and so have no
/// variant here.
#[derive(Clone, Copy)]
pub(super) enum NewRecord<'a> {
    HardState(&'a HardState),
    Reset(&'a SnapshotMeta),
    Entry(&'a Entry),
}

impl NewRecord<'_> {
    /// Encodes the record and appends it to `out`. `checksum` must hold the previous record's
    /// checksum, and is updated to this record's checksum.
    pub(super) fn put(&self, out: &mut Vec<u8>, checksum: &mut u32) {
        match self {
            NewRecord::HardState(state) => put(out, checksum, HARD_STATE, |out| {
                codec::put_hard_state(out, state);
            }),
            NewRecord::Reset(meta) => put(out, checksum, RESET, |out| {
                codec::put_snapshot_meta(out, meta);
            }),
            NewRecord::Entry(entry) => {
                put(out, checksum, ENTRY, |out| codec::put_entry(out, entry));
            }
        }
    }
}

fn put(out: &mut Vec<u8>, checksum: &mut u32, kind: u8, put_body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    put_body(out);
    let length = (out.len() - start - HEADER_BYTES) as u32;
    out[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
    out[start + 8] = kind;
    *checksum = next_checksum(*checksum, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Appends a record with an arbitrary type and body, but a valid checksum, for fuzzing.
#[cfg(any(test, feature = "testing"))]
pub(super) fn put_any(out: &mut Vec<u8>, checksum: &mut u32, kind: u8, body: &[u8]) {
    put(out, checksum, kind, |out| out.put_slice(body));
}

fn next_checksum(checksum: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(checksum);
    hasher.update(bytes);
    hasher.finalize()
}

/// The first record of each batch of writes. It records how much of the log was already synced,
/// which lets recovery distinguish corruption from a torn write. It has an additional checksum of
/// its own, so that it can be found even after damaged records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SyncMark {
    /// The sequence number of the segment that contains the mark.
    pub(super) sequence: u64,
    /// The mark's own byte offset in its segment.
    pub(super) offset: u64,
    /// The sequence number of the segment that was on disk up to `synced_offset` when this mark was
    /// written.
    pub(super) synced_sequence: u64,
    pub(super) synced_offset: u64,
}

const MARK_MAGIC: u64 = 0x5b6d_7e1c_a90f_d3e5;
const MARK_BODY_BYTES: usize = 44;

/// The total length of a [`SyncMark`] record, including the record header.
pub(super) const MARK_BYTES: usize = HEADER_BYTES + MARK_BODY_BYTES;

impl SyncMark {
    pub(super) fn put(&self, out: &mut Vec<u8>, checksum: &mut u32, store: StoreId) {
        put(out, checksum, SYNC_MARK, |out| {
            let start = out.len();
            out.put_u64_le(MARK_MAGIC);
            out.put_u64_le(self.sequence);
            out.put_u64_le(self.offset);
            out.put_u64_le(self.synced_sequence);
            out.put_u64_le(self.synced_offset);
            let own = mark_checksum(&out[start..], store);
            out.put_u32_le(own);
        });
    }

    fn get(mut body: Bytes, store: StoreId) -> Option<SyncMark> {
        let checked = body.get(..MARK_BODY_BYTES - 4)?.to_vec();
        let magic = codec::get_u64(&mut body).ok()?;
        let mark = SyncMark {
            sequence: codec::get_u64(&mut body).ok()?,
            offset: codec::get_u64(&mut body).ok()?,
            synced_sequence: codec::get_u64(&mut body).ok()?,
            synced_offset: codec::get_u64(&mut body).ok()?,
        };
        let own = codec::get_u32(&mut body).ok()?;
        (magic == MARK_MAGIC && own == mark_checksum(&checked, store)).then_some(mark)
    }
}

fn mark_checksum(body: &[u8], store: StoreId) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&store.0.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// A decoded record, with the offset and the checksum that are needed to read the following record.
pub(super) struct ReadRecord {
    pub(super) record: Record,
    /// The byte offset at which the following record starts.
    pub(super) end: usize,
    pub(super) checksum: u32,
}

/// Reads the record at `offset`. `checksum` must be the previous record's checksum. Returns `None`
/// if the bytes there are not a valid successor of that record, as at the end of the log.
///
/// # Errors
/// Fails if the checksum is valid but the record cannot be decoded. A crash cannot cause that.
pub(super) fn read(
    bytes: &Bytes,
    offset: usize,
    checksum: u32,
    store: StoreId,
) -> Result<Option<ReadRecord>, Malformed> {
    let left = bytes.get(offset..);
    let Some((header, rest)) = left.and_then(|left| left.split_first_chunk::<HEADER_BYTES>())
    else {
        return Ok(None);
    };
    let found = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]) as usize;
    let kind = header[8];
    if kind == 0 || length > rest.len() {
        return Ok(None);
    }
    let end = offset + HEADER_BYTES + length;
    if next_checksum(checksum, &bytes[offset + 4..end]) != found {
        return Ok(None);
    }
    let mut body = bytes.slice(offset + HEADER_BYTES..end);
    let record = match kind {
        SYNC_MARK => {
            let mark = SyncMark::get(body, store).ok_or(Malformed::UnknownKind(kind))?;
            Record::SyncMark(mark)
        }
        HARD_STATE => {
            let state = codec::get_hard_state(&mut body)?;
            codec::finished(&body)?;
            Record::HardState(state)
        }
        RESET => {
            let meta = codec::get_snapshot_meta(&mut body)?;
            codec::finished(&body)?;
            Record::Reset(meta)
        }
        ENTRY => Record::Entry(codec::get_entry(body)?),
        other => return Err(Malformed::UnknownKind(other)),
    };
    Ok(Some(ReadRecord {
        record,
        end,
        checksum: found,
    }))
}

/// Scans a segment from `start` for intact [`SyncMark`] records, skipping over damaged bytes. Each
/// mark records up to which offset the segment was already on disk. Returns the highest such
/// offset, or `None` if there is no mark.
pub(super) fn synced_by_marks(
    bytes: &Bytes,
    start: usize,
    sequence: u64,
    store: StoreId,
) -> Option<u64> {
    let magic = MARK_MAGIC.to_le_bytes();
    let mut synced = None;
    let mut at = start;
    while let Some(left) = bytes.get(at..) {
        // Search for the first byte of the mark's magic number. The rest of a segment is nearly
        // always zeros, which this search skips quickly.
        let Some(found) = left.iter().position(|byte| *byte == magic[0]) else {
            break;
        };
        let body = at + found;
        at = body + 1;
        if bytes.get(body..body + magic.len()) != Some(magic.as_slice()) {
            continue;
        }
        let Some(mark) = SyncMark::get(bytes.slice(body..), store) else {
            continue;
        };
        if mark.sequence == sequence
            && mark.offset + HEADER_BYTES as u64 == body as u64
            && mark.synced_sequence == sequence
        {
            synced = synced.max(Some(mark.synced_offset));
        }
    }
    synced
}
