//! Tests that damage to a log never loses synced data without an error.

use proptest::prelude::*;

use super::files::SystemFiles;
use super::record::{HEADER_BYTES as RECORD_HEADER_BYTES, MARK_BYTES};
use super::segment::HEADER_BYTES;
use super::*;

/// A test log of several segments, in which each entry was written and synced as a separate batch.
struct TestLog {
    disk: MemoryDisk,
    entries: Vec<Entry>,
    /// Where each entry's record ends, as the segment's sequence number and a byte offset.
    ends: Vec<(u64, u64)>,
}

fn log_with(segments: u64) -> TestLog {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    store.identity.count_start().unwrap();
    let (mut entries, mut ends) = (Vec::new(), Vec::new());
    let mut index = 1;
    // Append entries until the last segment holds about 900 bytes of records.
    while store.log.position() < (segments, HEADER_BYTES as u64 + 900) {
        let entry = entry(index, 1, 100);
        let state = (index == 1).then(|| hard_state(1, None, 0));
        store
            .log
            .append(&[write(state, vec![entry.clone()])])
            .unwrap();
        store.log.sync().unwrap();
        entries.push(entry);
        ends.push(store.log.position());
        index += 1;
    }
    TestLog {
        disk,
        entries,
        ends,
    }
}

/// Copies the test log's disk, replaces the file at `path` by `bytes`, and opens the store on the
/// copy.
fn open_with(written: &TestLog, path: &Path, bytes: &[u8]) -> Result<Recovered, StoreError> {
    let disk = MemoryDisk::new();
    disk.restore(&written.disk.image());
    disk.plant(path, bytes).unwrap();
    open(&disk).map(|(_, _, recovered)| recovered)
}

fn damaged_at(error: &StoreError) -> Option<(&Path, u64)> {
    match error {
        StoreError::Damaged { path, offset, .. } => Some((path, *offset)),
        _ => None,
    }
}

#[test]
#[ignore = "takes long"]
fn damage_in_a_full_segment_is_an_error_with_file_and_offset() {
    let written = log_with(3);
    for sequence in [1, 2] {
        let path = segment_path(sequence);
        let bytes = written.disk.contents(&path).unwrap();
        let next = written.disk.contents(&segment_path(sequence + 1)).unwrap();
        let end = u64::from_le_bytes(next[42..50].try_into().unwrap());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            match open_with(&written, &path, &damaged) {
                Ok(recovered) => {
                    assert!(at as u64 >= end, "damage at {at} before {end} was missed");
                    assert_eq!(recovered.entries, written.entries);
                }
                Err(error) if at < HEADER_BYTES => assert!(!error.to_string().is_empty()),
                Err(error) => {
                    let (named, offset) = damaged_at(&error).unwrap();
                    assert_eq!(named, path);
                    assert!(offset <= at as u64 && (at as u64) < end, "{error}");
                    assert!(error.to_string().contains("move the folder"), "{error}");
                }
            }
        }
    }
}

#[test]
#[ignore = "takes long"]
fn damage_in_the_last_segment_is_an_error_if_a_mark_says_that_it_was_on_disk() {
    let written = log_with(2);
    let path = segment_path(2);
    let bytes = written.disk.contents(&path).unwrap();
    let end = written.ends.last().unwrap().1;
    // The last batch starts with a sync mark, a record which states that all earlier batches are on
    // disk.
    let synced = written.ends[written.ends.len() - 2].1;
    for at in 0..bytes.len() {
        for damage in [0x01, 0x80] {
            let mut damaged = bytes.clone();
            damaged[at] ^= damage;
            match open_with(&written, &path, &damaged) {
                Ok(recovered) => {
                    assert!(
                        at as u64 >= synced,
                        "damage at {at} before {synced} was missed"
                    );
                    let whole = written.entries.len() - usize::from((at as u64) < end);
                    assert_eq!(recovered.entries, written.entries[..whole]);
                }
                Err(error) if at < HEADER_BYTES => assert!(!error.to_string().is_empty()),
                Err(error) => {
                    assert!((at as u64) < synced, "a torn tail at {at}: {error}");
                    assert!(damaged_at(&error).unwrap().1 <= at as u64);
                }
            }
        }
    }
}

#[test]
fn a_truncated_segment_is_an_error_unless_the_log_ends_before_the_cut() {
    let written = log_with(2);
    let path = segment_path(2);
    let bytes = written.disk.contents(&path).unwrap();
    let end = written.ends.last().unwrap().1 as usize;
    for length in 0..bytes.len() {
        match open_with(&written, &path, &bytes[..length]) {
            Ok(recovered) => {
                assert!(length > end, "the cut at {length} was missed");
                assert_eq!(recovered.entries, written.entries);
            }
            Err(error) => {
                assert!(length < end + RECORD_HEADER_BYTES, "{error}");
                assert_eq!(damaged_at(&error).unwrap().0, path);
                assert!(error.to_string().contains("move the folder"), "{error}");
            }
        }
    }
}

#[test]
fn a_segment_truncated_behind_the_log_gets_its_size_back() {
    let written = log_with(2);
    let path = segment_path(2);
    let bytes = written.disk.contents(&path).unwrap();
    let end = written.ends.last().unwrap().1 as usize;
    written.disk.plant(&path, &bytes[..end + 100]).unwrap();
    drop(open(&written.disk).unwrap());
    written.disk.crash(&mut random(1));
    assert_eq!(written.disk.contents(&path).unwrap().len(), bytes.len());
}

#[test]
fn a_crash_while_a_torn_write_is_removed_does_no_harm() {
    let written = log_with(2);
    let path = segment_path(2);
    let mut bytes = written.disk.contents(&path).unwrap();
    let end = written.ends.last().unwrap().1 as usize;
    bytes[end..end + 1500].fill(7);
    for operations in 0..60 {
        let disk = MemoryDisk::new();
        disk.restore(&written.disk.image());
        disk.plant(&path, &bytes).unwrap();
        disk.fail_after(operations, memory_disk::Fault::Broken);
        drop(open(&disk));
        disk.heal();
        disk.crash(&mut random(operations));
        let (_store, _, found) = open(&disk).unwrap();
        assert_eq!(found.entries, written.entries, "after {operations}");
    }
}

#[test]
fn removed_records_never_come_back() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    store.identity.count_start().unwrap();
    let old: Vec<Entry> = (1..=6).map(|index| entry(index, 1, 100)).collect();
    let mut ends = Vec::new();
    for entry in &old {
        let state = (entry.index == Index(1)).then(|| hard_state(2, None, 0));
        let write = write(state, vec![entry.clone()]);
        store.log.append(&[write]).unwrap();
        ends.push(store.log.position().1 as usize);
    }
    drop(store);
    // Corrupt the second entry as a torn write would, and leave the later entries intact.
    let mut bytes = disk.contents(&segment_path(1)).unwrap();
    bytes[ends[1] - 3] ^= 1;
    disk.plant(&segment_path(1), &bytes).unwrap();
    let (mut store, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries, old[..1]);
    // Overwrite the torn entry with a record of the same length. The old entries after it must not
    // become valid again.
    let new = entry(2, 2, 100);
    store.log.append(&[write(None, vec![new.clone()])]).unwrap();
    store.log.sync().unwrap();
    let end = store.log.position().1 as usize;
    drop(store);
    let (_, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries, [old[0].clone(), new]);
    let tail = &disk.contents(&segment_path(1)).unwrap()[end..];
    assert!(tail.iter().all(|byte| *byte == 0), "the rest is zeroed");
}

#[test]
fn a_record_copied_to_another_place_is_ignored() {
    let written = log_with(1);
    let path = segment_path(1);
    let mut bytes = written.disk.contents(&path).unwrap();
    let (from, to) = (written.ends[0].1 as usize, written.ends[1].1 as usize);
    let end = written.ends.last().unwrap().1 as usize;
    bytes.copy_within(from..to, end);
    let recovered = open_with(&written, &path, &bytes).unwrap();
    assert_eq!(recovered.entries, written.entries);
}

#[test]
fn a_missing_segment_is_an_error_with_its_name() {
    let written = log_with(4);
    for (missing, named) in [(2, 2), (3, 3)] {
        let disk = MemoryDisk::new();
        disk.restore(&written.disk.image());
        disk.remove(&segment_path(missing)).unwrap();
        let error = open(&disk).err().unwrap();
        assert!(
            matches!(&error, StoreError::Missing { path } if *path == segment_path(named)),
            "{error}"
        );
    }
    // Deleting the first segment is reported as damage in the second segment, whose preceding
    // entries are missing.
    let disk = MemoryDisk::new();
    disk.restore(&written.disk.image());
    disk.remove(&segment_path(1)).unwrap();
    let error = open(&disk).err().unwrap();
    assert_eq!(damaged_at(&error).unwrap().0, segment_path(2));
    // Deleting all segments is an error too, because a store that has been started must have a log.
    let disk = MemoryDisk::new();
    disk.restore(&written.disk.image());
    for sequence in 1..=4 {
        disk.remove(&segment_path(sequence)).unwrap();
    }
    assert!(matches!(open(&disk), Err(StoreError::Missing { .. })));
}

#[test]
fn an_emptied_log_is_an_error_and_stays_on_disk() {
    let written = log_with(1);
    let path = segment_path(1);
    for length in [0, 1, HEADER_BYTES, 4096] {
        let disk = MemoryDisk::new();
        disk.restore(&written.disk.image());
        disk.plant(&path, &vec![0; length]).unwrap();
        for _ in 0..2 {
            let error = open(&disk).err().unwrap();
            assert_eq!(damaged_at(&error), Some((path.as_path(), 0)), "{error}");
            let text = error.to_string();
            assert!(text.contains("all its content is lost"), "{text}");
            assert!(
                text.contains("move the folder /var/raft/store away"),
                "{text}"
            );
        }
        assert_eq!(disk.contents(&path).unwrap().len(), length);
    }
}

#[test]
fn a_folder_with_the_name_of_a_file_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let open = || Store::open(SystemFiles, folder.path(), NODE, small(), NEW_ID);
    let (mut store, ..) = open().unwrap();
    store.identity.count_start().unwrap();
    drop(store);
    let store = folder.path().join("store");
    let files = [
        store.join(segment::name(1)),
        store.join(format!("{:016x}-{:016x}.snapshot", 8, 1)),
        store.join("identity"),
    ];
    for path in files {
        let _ = std::fs::remove_file(&path);
        std::fs::create_dir(&path).unwrap();
        let text = open().err().unwrap().to_string();
        let expected = format!("{} is a folder, but must be a file", path.display());
        assert!(text.contains(&expected), "{text}");
        let way_out = format!("move the folder {} away", store.display());
        assert!(text.contains(&way_out), "{text}");
        std::fs::remove_dir(&path).unwrap();
        drop(std::fs::File::create(&path).unwrap());
    }
}

#[test]
fn segments_of_other_nodes_stores_and_versions_are_errors() {
    let ours = log_with(2);
    let theirs = MemoryDisk::new();
    let theirs_folder = folder();
    for (node, store) in [(NodeId(9), NEW_ID), (NODE, StoreId(78))] {
        theirs.wipe();
        drop(Store::open(theirs.clone(), theirs_folder, node, small(), store).unwrap());
        let foreign = theirs.contents(&segment_path(1)).unwrap();
        let error = open_with(&ours, &segment_path(1), &foreign).unwrap_err();
        assert!(
            matches!(
                error,
                StoreError::ForeignNode { .. } | StoreError::ForeignStore { .. }
            ),
            "{error}"
        );
    }
    let mut newer = ours.disk.contents(&segment_path(1)).unwrap();
    newer[8] = 3;
    let error = open_with(&ours, &segment_path(1), &newer).unwrap_err();
    assert!(
        matches!(
            error,
            StoreError::ForeignVersion {
                found: 3,
                known: 2,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn a_mark_has_the_stated_length() {
    let (mut out, mut checksum) = (Vec::new(), 0);
    let mark = record::SyncMark {
        sequence: 1,
        offset: 512,
        synced_sequence: 1,
        synced_offset: 512,
    };
    mark.put(&mut out, &mut checksum, NEW_ID);
    assert_eq!(out.len(), MARK_BYTES);
    assert_eq!(&out[RECORD_HEADER_BYTES - 1..RECORD_HEADER_BYTES], [1]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..Default::default() })]

    #[test]
    #[ignore = "takes long"]
    fn damaged_stores_open_without_loss_or_with_an_error(
        data in prop::collection::vec(any::<u8>(), 0..600)
    ) {
        fuzz::open_damaged(&data);
    }
}
