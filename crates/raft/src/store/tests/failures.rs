//! Tests of the store on disks that fail, are full, or ignore syncs.

use super::memory_disk::Fault;
use super::model::{Step, StoreWithModel, Then};
use super::*;

/// Returns a fixed workload that appends, overwrites, syncs and compacts entries, and takes and
/// receives snapshots.
fn work() -> Vec<Step> {
    let append = |commit| Step::Append {
        count: 6,
        body_bytes: 300,
        commit,
    };
    let then = Then::Reset;
    vec![
        append(true),
        Step::Sync,
        append(true),
        append(false),
        Step::Prepare,
        Step::Sync,
        Step::Replace { keep: 1, count: 3 },
        Step::Sync,
        Step::Snapshot {
            back: 1,
            bytes: 2000,
        },
        append(true),
        Step::Compact { tail: 0 },
        append(true),
        Step::Sync,
        Step::Receive {
            ahead: 3,
            bytes: 1500,
            restart: false,
            then,
        },
        append(true),
        Step::Sync,
        Step::Compact { tail: 0 },
        append(true),
        Step::Sync,
    ]
}

#[test]
fn a_failure_of_any_operation_loses_nothing_that_was_synced() {
    let mut healthy = StoreWithModel::new();
    let before = healthy.disk.operations();
    healthy.run(&work()).unwrap();
    let operations = healthy.disk.operations() - before;
    assert!(operations > 80, "{operations}");
    for after in 0..operations.min(255) {
        for full in [false, true] {
            for crash in [None, Some(after)] {
                let mut harness = StoreWithModel::new();
                let mut steps = work();
                steps.insert(
                    0,
                    Step::Fail {
                        after: after as u8,
                        full,
                    },
                );
                harness
                    .run(&steps)
                    .and_then(|()| harness.restart(crash))
                    .unwrap_or_else(|what| panic!("failure after {after} operations: {what}"));
            }
        }
    }
}

#[test]
fn a_disk_that_does_not_sync_is_detected() {
    let detected = (0..20)
        .filter(|seed| {
            let mut harness = StoreWithModel::new();
            harness.disk.skip_sync(true);
            harness.run(&work()).unwrap();
            harness.restart(Some(*seed)).is_err()
        })
        .count();
    assert!(detected >= 10, "only {detected} of 20 crashes showed it");
}

#[test]
fn after_a_failure_the_log_accepts_nothing() {
    let faults = [
        (Fault::Broken, "Input/output"),
        (Fault::Full, "No space left"),
    ];
    for (fault, text) in faults {
        let disk = MemoryDisk::new();
        let (mut store, _, _) = open(&disk).unwrap();
        store
            .log
            .append(&[write(None, vec![entry(1, 1, 10)])])
            .unwrap();
        disk.fail_after(0, fault);
        let error = match fault {
            Fault::Broken => store.log.sync().unwrap_err(),
            Fault::Full => store
                .log
                .append(&[write(None, vec![entry(2, 1, 10)])])
                .unwrap_err(),
        };
        let path = segment_path(1);
        assert!(error.to_string().contains(text), "{error}");
        assert!(
            error.to_string().contains(path.to_str().unwrap()),
            "{error}"
        );
        disk.heal();
        for result in [
            store.log.sync(),
            store.log.append(&[write(None, vec![entry(2, 1, 10)])]),
            store.log.prepare(),
            store.log.compact(Index(1)),
        ] {
            assert!(
                matches!(result, Err(StoreError::Broken { .. })),
                "{result:?}"
            );
        }
    }
}

#[test]
fn a_full_disk_only_prevents_creating_segments_ahead() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    store
        .log
        .append(&[write(None, vec![entry(1, 1, 2), entry(2, 1, 2500)])])
        .unwrap();
    disk.fail_after(0, Fault::Full);
    assert!(store.log.prepare().is_err());
    let before = disk.operations();
    store.log.prepare().expect("it was reported once");
    assert_eq!(disk.operations(), before, "not tried again");
    disk.heal();
    store.log.sync().unwrap();
    let entries: Vec<Entry> = (3..20).map(|index| entry(index, 1, 400)).collect();
    store.log.append(&[write(None, entries)]).unwrap();
    store.log.sync().unwrap();
    drop(store);
    disk.crash(&mut random(1));
    assert_eq!(open(&disk).unwrap().2.entries.len(), 19);
}

#[test]
fn data_of_a_failed_sync_is_written_again_after_a_start() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    store
        .log
        .append(&[write(None, vec![entry(1, 1, 10)])])
        .unwrap();
    disk.fail_after(0, Fault::Broken);
    assert!(store.log.sync().is_err());
    drop(store);
    disk.heal();
    disk.kill();
    let (store, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries.len(), 1, "the kernel still shows it");
    drop(store);
    disk.crash(&mut || 0);
    assert_eq!(open(&disk).unwrap().2, found);
}

#[test]
fn every_batch_starts_with_a_mark_even_at_the_end_of_a_segment() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    let vote = |term| write(Some(hard_state(term, None, 0)), Vec::new());
    for term in 1..200 {
        let (sequence, before) = store.log.position();
        store.log.append(&[vote(term)]).unwrap();
        store.log.sync().unwrap();
        let (now, end) = store.log.position();
        let before = if now == sequence {
            before
        } else {
            segment::HEADER_BYTES as u64
        };
        assert!(end - before > record::MARK_BYTES as u64, "term {term}");
    }
    drop(store);
    disk.crash(&mut random(1));
    assert_eq!(open(&disk).unwrap().2.hard_state, hard_state(199, None, 0));
}

#[test]
fn recovered_entries_do_not_keep_segments_in_memory() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    let entries = (1..=6).map(|index| entry(index, 1, 100)).collect();
    store.log.append(&[write(None, entries)]).unwrap();
    store.log.sync().unwrap();
    drop(store);
    disk.kill();
    let (_store, _, found) = open(&disk).unwrap();
    assert_eq!(found.entries.len(), 6);
    for entry in found.entries {
        if let Payload::Command(command) = entry.payload {
            assert!(command.body.is_unique(), "it shares its memory");
        }
    }
}

#[test]
fn opening_syncs_the_folders() {
    let disk = MemoryDisk::new();
    drop(open(&disk).unwrap());
    let failures = (0..20).filter_map(|after| {
        disk.fail_after(after, Fault::Broken);
        let failed = open(&disk).err();
        disk.heal();
        failed.map(|error| error.to_string())
    });
    let failures: Vec<String> = failures.collect();
    for folder in [folder().to_owned(), folder().join("store")] {
        let sync = format!("cannot sync {}: ", folder.display());
        assert!(
            failures.iter().any(|text| text.starts_with(&sync)),
            "{failures:?}"
        );
    }
}

#[test]
fn an_entry_larger_than_a_segment_gets_one_of_its_own() {
    let disk = MemoryDisk::new();
    let (mut store, _, _) = open(&disk).unwrap();
    let entries = vec![entry(2, 1, 5), entry(3, 1, 50_000), entry(4, 1, 5)];
    let mut all = vec![entry(1, 1, 0)];
    all.extend(entries);
    store
        .log
        .append(&[write(Some(hard_state(1, None, 0)), all.clone())])
        .unwrap();
    store.log.sync().unwrap();
    drop(store);
    disk.crash(&mut random(1));
    assert_eq!(open(&disk).unwrap().2.entries, all);
}
