//! The fuzz target `store_recovery`, which opens stores whose files are built or damaged from
//! arbitrary bytes. A property test also runs it.
//!
//! Compiled only for tests and with the feature `testing`.

mod log; // a reference log, with its expected state after each record
mod snapshots; // fuzz cases for complete and partly received snapshots

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::files::Files;
use super::header::Owner;
use super::memory_disk::{DiskImage, MemoryDisk};
use super::segment::SegmentHeader;
use super::{Limits, MIN_SEGMENT_BYTES, Store, StoreError, record, segment};
use crate::durable::Recovered;
use crate::ids::{NodeId, StoreId};
use log::known_log;

const NODE: NodeId = NodeId(1);
const STORE: StoreId = StoreId(2);
const FOLDER: &str = "/raft";

/// The size of a disk sector, the unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Builds damaged store files from the fuzzer's input `data`, and opens the store.
///
/// # Panics
/// Panics if the store opens but has lost or changed data from before the first damage, or if
/// opening it twice gives different results.
pub fn open_damaged(data: &[u8]) {
    let Some((kind, data)) = data.split_first() else {
        return;
    };
    match kind % 8 {
        0 => arbitrary_segments(data),
        1 => arbitrary_records(data),
        2 => arbitrary_snapshot(data),
        3 => damaged_log(data),
        4 => snapshots::arbitrary_partial(data),
        5 => snapshots::damaged_partial(data),
        6 => snapshots::damaged_complete(data),
        _ => snapshots::in_any_order(data),
    }
}

/// Builds the fixtures that all inputs share. Call this before fuzzing, so that their memory is not
/// attributed to any input.
pub fn prepare() {
    known_log();
    empty();
    snapshots::prepare();
}

/// Opens a store whose two log segments consist of the fuzzer's bytes.
fn arbitrary_segments(data: &[u8]) {
    let disk = empty();
    let Some((cut, data)) = data.split_first() else {
        return;
    };
    let (first, second) = data.split_at((*cut as usize * 8).min(data.len()));
    plant(&disk, &segment_path(1), first);
    plant(&disk, &segment_path(2), second);
    open_twice(&disk);
}

/// Opens a store whose log has records with valid checksums, but types and bodies from the fuzzer.
fn arbitrary_records(mut data: &[u8]) {
    let (mut bytes, mut checksum) = SegmentHeader::first(None).encode(OWNER);
    while let Some(([kind, length], rest)) = data.split_first_chunk::<2>() {
        let (body, rest) = rest.split_at((*length as usize).min(rest.len()));
        record::put_any(&mut bytes, &mut checksum, kind % 6, body);
        data = rest;
    }
    bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 0);
    let disk = empty();
    plant(&disk, &segment_path(1), &bytes);
    open_twice(&disk);
}

/// Opens a store that has a complete, valid log and a snapshot file consisting of the fuzzer's
/// bytes.
fn arbitrary_snapshot(data: &[u8]) {
    let known = known_log();
    let disk = MemoryDisk::new();
    disk.restore(&known.image);
    let name = format!("{:016x}-{:016x}.snapshot", 1, 1);
    plant(&disk, &store_path().join(name), data);
    open_twice(&disk);
}

/// Damages the reference log at up to eight places, and checks that recovery either fails or keeps
/// everything before the first damage.
fn damaged_log(data: &[u8]) {
    let known = known_log();
    let mut files = known.segments.clone();
    let mut first_damage = (usize::MAX, usize::MAX);
    for [segment, change @ ..] in data.as_chunks::<5>().0.iter().take(8) {
        let segment = *segment as usize % files.len();
        let bytes = &mut files[segment];
        let before = bytes.clone();
        damage(bytes, *change);
        let differs = before
            .iter()
            .zip(bytes.iter())
            .position(|(old, new)| old != new);
        let differs = differs.or((before.len() != bytes.len()).then_some(bytes.len()));
        if let Some(at) = differs {
            first_damage = first_damage.min((segment, at));
        }
    }
    let disk = MemoryDisk::new();
    disk.restore(&known.image);
    for (path, bytes) in known.paths().zip(&files) {
        plant(&disk, &path, bytes);
    }
    if let Some(found) = open_twice(&disk) {
        known.check(&found, first_damage);
    }
}

/// Damages `bytes` in one of four ways: flips bits, zeroes a range, truncates, or overwrites a
/// sector with another. The four bytes from the fuzzer select the kind of damage, its offset and
/// its extent.
fn damage(bytes: &mut Vec<u8>, [kind, low, high, how]: [u8; 4]) {
    if bytes.is_empty() {
        return;
    }
    let at = usize::from(u16::from_le_bytes([low, high])) % bytes.len();
    let how = usize::from(how);
    match kind % 4 {
        0 => bytes[at] ^= how as u8,
        1 => {
            let end = (at + how * 8).min(bytes.len());
            bytes[at..end].fill(0);
        }
        2 => bytes.truncate(at),
        // Simulate a sector that the disk has written to the wrong place.
        _ => {
            let from = how * SECTOR_BYTES % bytes.len();
            let length = SECTOR_BYTES.min(bytes.len() - from).min(bytes.len() - at);
            bytes.copy_within(from..from + length, at);
        }
    }
}

const OWNER: Owner = Owner {
    node: NODE,
    store: STORE,
};

fn store_path() -> PathBuf {
    super::store_path(Path::new(FOLDER))
}

fn segment_path(sequence: u64) -> PathBuf {
    store_path().join(segment::name(sequence))
}

fn open(disk: &MemoryDisk) -> Result<(Store<MemoryDisk>, Recovered), StoreError> {
    let limits = Limits {
        segment_bytes: MIN_SEGMENT_BYTES,
    };
    Store::open(disk.clone(), Path::new(FOLDER), NODE, limits, STORE)
        .map(|(store, _, found)| (store, found))
}

fn plant(disk: &MemoryDisk, path: &Path, bytes: &[u8]) {
    disk.plant(path, bytes).expect("nothing fails here");
}

/// Returns a disk whose store has an identity file but no log segment.
fn empty() -> MemoryDisk {
    static EMPTY: OnceLock<DiskImage> = OnceLock::new();
    let image = EMPTY.get_or_init(|| {
        let disk = MemoryDisk::new();
        drop(open(&disk).expect("an empty disk"));
        disk.remove(&segment_path(1))
            .expect("it was created before");
        disk.image()
    });
    let disk = MemoryDisk::new();
    disk.restore(image);
    disk
}

/// Opens the store twice, and asserts that both starts read the same state. Returns that state, or
/// `None` if the first start fails.
fn open_twice(disk: &MemoryDisk) -> Option<Recovered> {
    let (store, found) = open(disk).ok()?;
    drop(store);
    let (_, again) = open(disk).expect("it was opened before");
    assert_eq!(found, again, "the second start finds another log");
    Some(found)
}
