//! Tests that logs written by earlier releases can be opened.

use super::record::{MARK_BYTES, NewRecord, SyncMark};
use super::segment::{HEADER_BYTES, SegmentHeader};
use super::*;

/// The byte offset of the format version in a segment's header.
const VERSION_AT: usize = 8;

/// Returns a disk whose log is a single segment of version 1, and the entries in that segment.
fn version_1() -> (MemoryDisk, Vec<Entry>) {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    store.identity.count_start().unwrap();
    drop(store);
    let owner = Owner {
        node: NODE,
        store: NEW_ID,
    };
    let entries: Vec<Entry> = (1..=6).map(|index| entry(index, 1, 100)).collect();
    let (mut bytes, mut checksum) = SegmentHeader::first(None).encode(owner);
    let mark = SyncMark {
        sequence: 1,
        offset: HEADER_BYTES as u64,
        synced_sequence: 1,
        synced_offset: HEADER_BYTES as u64,
    };
    mark.put(&mut bytes, &mut checksum, NEW_ID);
    assert_eq!(bytes.len(), HEADER_BYTES + MARK_BYTES);
    NewRecord::HardState(&hard_state(1, None, 0)).put(&mut bytes, &mut checksum);
    for entry in &entries {
        NewRecord::Entry(entry).put(&mut bytes, &mut checksum);
    }
    bytes.resize(MIN_SEGMENT_BYTES as usize, 0);
    assert_eq!(bytes[VERSION_AT], 1);
    disk.plant(&segment_path(1), &bytes).unwrap();
    (disk, entries)
}

#[test]
fn a_log_of_version_1_opens_and_goes_on_in_version_2() {
    let (disk, mut entries) = version_1();
    let (mut store, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries, entries);
    while store.log.segments() < 3 {
        let next = entry(entries.len() as u64 + 1, 1, 300);
        store
            .log
            .append(&[write(None, vec![next.clone()])])
            .unwrap();
        entries.push(next);
    }
    store.log.sync().unwrap();
    drop(store);
    disk.crash(&mut random(1));
    let versions = [1, 2, 3].map(|at| disk.contents(&segment_path(at)).unwrap()[VERSION_AT]);
    assert_eq!(versions, [1, 2, 2]);
    assert_eq!(open(&disk).unwrap().2.entries, entries);
}

#[test]
fn incomplete_segments_of_an_earlier_release_are_repaired() {
    let (disk, entries) = version_1();
    // Simulate an old release that crashed after creating the next segment file, before allocating
    // its space.
    disk.plant(&segment_path(2), &[]).unwrap();
    let (store, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries, entries);
    drop(store);
    // Simulate an old release that crashed after truncating a segment to remove a torn write,
    // before restoring the file's size.
    let mut bytes = disk.contents(&segment_path(1)).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    bytes.truncate(end);
    disk.plant(&segment_path(1), &bytes).unwrap();
    assert_eq!(open(&disk).unwrap().2.entries, entries);
}
