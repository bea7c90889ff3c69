//! Checks of properties that must hold for arbitrary bytes in a command or a snapshot. A fuzz
//! target runs these checks, and so do property tests in every test run.

mod generate; // generates commands and memberships from random bytes
mod replicas; // checks that equal logs lead to equal states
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

/// The maximum number of stick tables that one check keeps in memory at the same time.
#[allow(dead_code, reason = "only the fuzz targets read it")]
pub const STATES: usize = 4;

/// The memory that a table allocates once each of its shards has one stick: one page per shard.
#[allow(dead_code, reason = "only the fuzz targets read it")]
pub const FIRST_PAGES_BYTES: usize = SHARDS * FIRST_PAGE_BYTES;

/// The size of one page of sticks. A page is allocated in full for its first stick.
pub const FIRST_PAGE_BYTES: usize = PAGE_SLOTS * size_of::<Entry>();

/// Runs one check of the stick table's commands, state or snapshots. The first byte selects the
/// check, and the remaining bytes are its input.
///
/// # Panics
/// Panics if the check finds a bug.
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

/// Checks that, if `bytes` decode as a batch, encoding and decoding that batch again yields the
/// same batch.
fn decode_and_encode_batch(bytes: &[u8]) {
    if let Ok(batch) = Batch::decode(bytes) {
        assert_eq!(Batch::decode(&encode(&batch)), Ok(batch));
    }
}

/// Checks that, if `bytes` decode as a batch result, encoding and decoding that result again yields
/// the same result.
fn decode_and_encode_result(bytes: &[u8]) {
    if let Ok(result) = BatchResult::decode(bytes) {
        assert_eq!(BatchResult::decode(&result.encode()), Ok(result));
    }
}

/// Generates a batch and a result from `bytes`, and checks that both survive encoding and decoding.
/// Also checks truncated, extended and damaged encodings.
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

/// Asserts that decoding fails if `encoded` is truncated, and if it has an extra byte at the end.
fn only_whole(encoded: &Bytes, cut: u16, error: impl Fn(&[u8]) -> Option<Malformed>) {
    let cut = usize::from(cut) % encoded.len();
    assert!(error(&encoded[..cut]).is_some(), "{cut} bytes");
    let longer = [&encoded[..], &[0]].concat();
    assert_eq!(error(&longer), Some(Malformed::Trailing(1)));
}

/// Checks that decoding rejects a count or length above its limit, whatever bytes follow it.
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

/// Appends the header of a batch with one operation, followed by `operation`, the first bytes of
/// that operation.
fn begin_operation(out: &mut Vec<u8>, operation: &[u8]) {
    out.put_bytes(1, 17);
    out.put_slice(operation);
}

fn exceed_snapshot_limit(mut snapshot: Vec<u8>, limit: u32, more: u64, follows: &[u8]) {
    snapshot.put_u32_le(limit.saturating_add(more as u32));
    snapshot.put_slice(follows);
    let error = Node::new().restore(&snapshot).err();
    let text = error.map_or_default(|error| error.to_string());
    assert!(text.contains("longer than allowed"), "{text:?}");
}
