//! Tests of the store on a real file system, including a measurement of its speed.

use std::time::Instant;

use super::files::SystemFiles;
use super::*;

fn open_in(folder: &Path) -> Result<(Store<SystemFiles>, Identity, Recovered), StoreError> {
    Store::open(SystemFiles, folder, NODE, Limits::default(), NEW_ID)
}

#[test]
fn a_store_on_a_real_disk_is_locked_and_found_again() {
    let place = tempfile::tempdir().unwrap();
    let folder = place.path().join("var/raft");
    let (mut store, _, recovered) = open_in(&folder).unwrap();
    assert!(recovered.is_blank());
    store.identity.count_start().unwrap();
    assert!(matches!(open_in(&folder), Err(StoreError::Locked { .. })));
    let entries: Vec<Entry> = (1..=100).map(|index| entry(index, 1, 50)).collect();
    let state = hard_state(1, Some(NODE), 100);
    store
        .log
        .append(&[write(Some(state), entries.clone())])
        .unwrap();
    store.log.sync().unwrap();
    let mut writer = store.snapshots.begin(meta(position(50, 1), &[])).unwrap();
    writer.write(b"state").unwrap();
    let snapshot = writer.finish().unwrap();
    drop(store);

    let (store, identity, found) = open_in(&folder).unwrap();
    assert_eq!(identity.start, 1);
    assert_eq!(found.entries, entries);
    assert_eq!(found.hard_state, state);
    assert_eq!(found.snapshot, Some(snapshot));
    drop(store);
    set_aside(&SystemFiles, &folder).unwrap();
    assert!(open_in(&folder).unwrap().2.is_blank());
}

/// The copy of the descriptor stands for the one in a child process, such as a check's program,
/// that has not called exec(2) yet.
#[test]
fn a_copy_of_the_lock_descriptor_does_not_keep_a_closed_store_locked() {
    let place = tempfile::tempdir().unwrap();
    let held = lock(&SystemFiles, place.path()).unwrap();
    let _copy = held.0.try_clone().unwrap();
    drop(held);
    open_in(place.path()).unwrap();
}

/// Measures writing and recovering a million entries. Run it with
/// `--release -- --ignored --nocapture`. Recovering the log should take at most 2 s.
#[test]
#[ignore = "a measurement"]
fn a_million_entries_written_and_recovered() {
    const ENTRIES: u64 = 1_000_000;
    const BATCH: u64 = 100;
    let place = tempfile::tempdir_in(".").unwrap();
    let (mut store, _, _) = open_in(place.path()).unwrap();
    store.identity.count_start().unwrap();
    let command = |index| Entry {
        payload: Payload::Command(Command {
            client: ClientId {
                node: NODE,
                boot: 5,
            },
            sequence: index,
            answered_below: index,
            issued: LogTime(index),
            version: 1,
            body: Bytes::from_static(&[7; 64]),
        }),
        ..entry(index, 1, 0)
    };
    let (mut appending, mut syncing, mut longest) = (0.0, 0.0, 0.0f64);
    for first in (1..=ENTRIES).step_by(BATCH as usize) {
        let entries = (first..first + BATCH).map(command).collect();
        let start = Instant::now();
        store.log.append(&[write(None, entries)]).unwrap();
        let appended = start.elapsed().as_secs_f64();
        appending += appended;
        // Sync only every tenth batch, because syncing would otherwise take most of the time.
        if (first / BATCH).is_multiple_of(10) {
            let start = Instant::now();
            store.log.sync().unwrap();
            syncing += start.elapsed().as_secs_f64();
            store.log.prepare().unwrap();
        }
        longest = longest.max(appended);
    }
    store.log.sync().unwrap();
    let segments = store.log.segments();
    drop(store);
    println!(
        "{ENTRIES} entries in {segments} segments: appending {appending:.3} s \
         (longest batch of {BATCH} {:.1} ms), 1000 syncs {syncing:.3} s",
        longest * 1e3
    );
    for _ in 0..3 {
        let start = Instant::now();
        let (_, _, found) = open_in(place.path()).unwrap();
        println!(
            "recovered {} entries in {:?}",
            found.entries.len(),
            start.elapsed()
        );
        assert_eq!(found.entries.len() as u64, ENTRIES);
    }
}
