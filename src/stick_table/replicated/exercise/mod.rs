//! What must hold for any bytes in the log or in a snapshot. Driven by a fuzz target, and by
//! property tests in every test run.

mod generate; // values from random bytes
mod replicas; // equal logs lead to equal states
#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes};
use tcpffee_raft::wire::source::Source;

use super::codec::{MAX_GROUPS, MAX_OPS, encode};
use super::entry::Entry;
use super::ops::{Batch, BatchResult, MAX_REASON_BYTES};
use super::snapshot::{FORMAT, MAX_HEADER_BYTES, MAX_PAGE_BYTES, put_first_header};
use crate::config::MAX_SLICE_END;
use crate::stick_table::store::{PAGE_SLOTS, SHARDS};
use crate::util::bytes::{Malformed, put_varint};
use generate::Generator;
use replicas::Node;

/// Most tables that exist at the same time.
pub const STATES: usize = 4;

/// Bytes of a table's first pages, when it has an entry in each of its shards.
pub const FIRST_PAGES_BYTES: usize = SHARDS * FIRST_PAGE_BYTES;

/// Bytes of one page, which are allocated at once.
pub const FIRST_PAGE_BYTES: usize = PAGE_SLOTS * size_of::<Entry>();

/// Runs one of the checks in this module. The first byte chooses which, the others are its input.
///
/// # Panics
/// Commands, the state or its snapshots are broken.
pub fn log(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else {
        return;
    };
    match kind % 8 {
        0 => {
            decode_and_encode_batch(bytes);
            decode_and_encode_result(bytes);
        }
        1 => encode_and_decode(bytes),
        2 => exceed_limit(bytes),
        3 => replicas::restore_any_snapshot(bytes),
        _ => replicas::run_log(bytes),
    }
}

/// A batch is decoded as it was encoded.
fn decode_and_encode_batch(bytes: &[u8]) {
    if let Ok(batch) = Batch::decode(bytes) {
        assert_eq!(Batch::decode(&encode(&batch)), Ok(batch));
    }
}

/// A result is decoded as it was encoded.
fn decode_and_encode_result(bytes: &[u8]) {
    if let Ok(result) = BatchResult::decode(bytes) {
        assert_eq!(BatchResult::decode(&result.encode()), Ok(result));
    }
}

/// Any batch and result is decoded as it was encoded, and only if the bytes are complete.
fn encode_and_decode(bytes: &[u8]) {
    let mut generator = Generator::new(bytes);
    let (cut, damage) = (generator.source.short(), generator.source.damage());
    let batch = generator.batch();
    let encoded = encode(&batch);
    assert_eq!(Batch::decode(&encoded), Ok(batch));
    only_whole(&encoded, cut, |bytes| Batch::decode(bytes).err());
    decode_and_encode_batch(&damage.apply_to(&encoded));

    let result = generator.result();
    let encoded = result.encode();
    assert_eq!(BatchResult::decode(&encoded), Ok(result));
    only_whole(&encoded, cut, |bytes| BatchResult::decode(bytes).err());
    decode_and_encode_result(&damage.apply_to(&encoded));
}

/// Truncated bytes, and bytes that are too long, are errors.
fn only_whole(encoded: &Bytes, cut: u16, error: impl Fn(&[u8]) -> Option<Malformed>) {
    let cut = usize::from(cut) % encoded.len();
    assert!(error(&encoded[..cut]).is_some(), "{cut} bytes");
    let longer = [&encoded[..], &[0]].concat();
    assert_eq!(error(&longer), Some(Malformed::Trailing(1)));
}

/// A count or length above its limit is an error, whatever follows.
fn exceed_limit(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let (which, more) = (source.byte(), u64::from(source.short()) + 1);
    let follows = source.slice(usize::MAX);
    let mut out = Vec::new();
    let limit = match which % 9 {
        0 => {
            out.put_bytes(1, 16);
            MAX_OPS
        }
        1 => {
            out.put_u8(1);
            MAX_OPS
        }
        2 => {
            begin_operation(&mut out, &[7, 3, 10, 0, 0, 1]);
            MAX_SLICE_END
        }
        3 => {
            out.put_slice(&[1, 1, 5, 1, 1, 1, 1]);
            MAX_SLICE_END
        }
        4 => {
            begin_operation(&mut out, &[11]);
            MAX_GROUPS
        }
        5 => {
            begin_operation(&mut out, &[11, 1, 1, 2]);
            MAX_REASON_BYTES
        }
        6 => {
            begin_operation(&mut out, &[8, 1, 1, 0]);
            MAX_GROUPS
        }
        7 => return exceed_snapshot_limit(vec![FORMAT], MAX_HEADER_BYTES, more, follows),
        _ => {
            out.put_u8(FORMAT);
            put_first_header(&mut out);
            return exceed_snapshot_limit(out, MAX_PAGE_BYTES, more, follows);
        }
    };
    let count = limit as u64 + more;
    put_varint(&mut out, count);
    out.put_slice(follows);
    let error = match which % 9 {
        1 | 3 => BatchResult::decode(&out).err(),
        _ => Batch::decode(&out).err(),
    };
    assert_eq!(error, Some(Malformed::TooLong(count)));
}

/// A batch with the beginning of one operation.
fn begin_operation(out: &mut Vec<u8>, operation: &[u8]) {
    out.put_bytes(1, 17);
    out.put_slice(operation);
}

fn exceed_snapshot_limit(mut snapshot: Vec<u8>, limit: u32, more: u64, follows: &[u8]) {
    snapshot.put_u32_le(limit.saturating_add(more as u32));
    snapshot.put_slice(follows);
    let error = Node::new().restore(&snapshot).err();
    let text = error.map(|error| error.to_string()).unwrap_or_default();
    assert!(text.contains("longer than allowed"), "{text:?}");
}
