//! Tests of a store's identity file (its ids and start counter), of its lock, and of moving a store
//! aside to start with an empty one.

use super::*;
use crate::ids::ClusterId;

#[test]
fn a_new_store_keeps_its_id() {
    let disk = MemoryDisk::new();
    let (store, identity, recovered) = open(&disk).unwrap();
    assert!(recovered.is_blank());
    assert_eq!(
        (identity.node, identity.store, identity.start),
        (NODE, NEW_ID, 0)
    );
    drop(store);
    disk.crash(&mut random(1));
    let (_, identity, recovered) = Store::open(disk, folder(), NODE, small(), StoreId(99)).unwrap();
    assert!(recovered.is_blank());
    assert_eq!(identity.store, NEW_ID, "the new id is ignored");
}

#[test]
fn starts_are_counted_in_spite_of_crashes() {
    let disk = MemoryDisk::new();
    for start in 1..=20 {
        let (mut store, identity, _) = open(&disk).unwrap();
        assert_eq!(identity.start, start - 1);
        assert_eq!(store.identity.count_start().unwrap().start, start);
        assert_eq!(store.identity.get().incarnation(7).start, start);
        drop(store);
        disk.crash(&mut random(start));
    }
}

#[test]
fn after_a_crash_in_the_first_start_the_store_opens() {
    for operations in 0..60 {
        let disk = MemoryDisk::new();
        disk.fail_after(operations, memory_disk::Fault::Broken);
        let opened = open(&disk);
        let started = opened.and_then(|(mut store, _, _)| store.identity.count_start());
        disk.heal();
        disk.crash(&mut random(operations));
        let (_, identity, recovered) = open(&disk).unwrap();
        assert!(recovered.is_blank());
        match started {
            Ok(started) => assert_eq!(identity, started),
            Err(_) => assert!(identity.start <= 1),
        }
    }
}

#[test]
fn the_cluster_of_a_store_is_durable() {
    let disk = MemoryDisk::new();
    let (mut store, identity, _) = open(&disk).unwrap();
    assert_eq!(identity.cluster, None);
    let cluster = Some(ClusterId(5));
    assert_eq!(
        store.identity.set_cluster(ClusterId(5)).unwrap().cluster,
        cluster
    );
    drop(store);
    disk.crash(&mut random(3));
    let (mut store, identity, _) = open(&disk).unwrap();
    assert_eq!(identity.cluster, cluster);
    store.identity.set_cluster(ClusterId(6)).unwrap();
    drop(store);
    disk.crash(&mut random(4));
    let (_, identity, _) = open(&disk).unwrap();
    assert_eq!(identity.cluster, Some(ClusterId(6)));
}

#[test]
fn a_store_is_locked_until_its_last_part_is_dropped() {
    let disk = MemoryDisk::new();
    let (store, _, _) = open(&disk).unwrap();
    let Store {
        identity,
        log,
        snapshots,
    } = store;
    drop(identity);
    for part in [Box::new(log) as Box<dyn std::any::Any>, Box::new(snapshots)] {
        let error = open(&disk).err().unwrap();
        assert!(
            matches!(&error, StoreError::Locked { folder: at } if at == folder()),
            "{error}"
        );
        std::assert_matches!(set_aside(&disk, folder()), Err(StoreError::Locked { .. }));
        drop(part);
    }
    open(&disk).unwrap();
}

#[test]
fn the_store_of_another_node_is_an_error() {
    let disk = MemoryDisk::new();
    drop(open(&disk).unwrap());
    let other = NodeId(0x0200_0000_0002);
    let error = Store::open(disk, folder(), other, small(), NEW_ID)
        .err()
        .unwrap();
    let text = error.to_string();
    std::assert_matches!(error, StoreError::ForeignNode { .. });
    assert!(
        text.contains("02:00:00:00:00:01") && text.contains("02:00:00:00:00:02"),
        "{text}"
    );
}

#[test]
fn a_damaged_missing_or_newer_identity_is_an_error() {
    let disk = MemoryDisk::new();
    drop(open(&disk).unwrap());
    let path = in_store("identity");
    let bytes = disk.contents(&path).unwrap();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        disk.plant(&path, &damaged).unwrap();
        assert!(open(&disk).is_err(), "damage at {at} was missed");
        disk.plant(&path, &bytes[..at]).unwrap();
        assert!(open(&disk).is_err(), "cut at {at} was missed");
    }
    let mut newer = bytes.clone();
    newer[8] = 3;
    disk.plant(&path, &newer).unwrap();
    let error = open(&disk).err().unwrap();
    assert!(
        matches!(error, StoreError::ForeignVersion { found: 3, .. }),
        "{error}"
    );
    disk.remove(&path).unwrap();
    let error = open(&disk).err().unwrap();
    assert!(
        matches!(&error, StoreError::Missing { path: missing } if *missing == path),
        "{error}"
    );
    disk.plant(&path, &bytes).unwrap();
    open(&disk).unwrap();
}

#[test]
fn a_store_that_was_set_aside_is_kept() {
    let disk = MemoryDisk::new();
    for (number, id) in [(1, 77), (2, 78)] {
        let (mut store, identity, recovered) =
            Store::open(disk.clone(), folder(), NODE, small(), StoreId(id)).unwrap();
        assert!(recovered.is_blank());
        assert_eq!((identity.store, identity.start), (StoreId(id), 0));
        store.identity.count_start().unwrap();
        store
            .log
            .append(&[write(None, vec![entry(1, 1, 10)])])
            .unwrap();
        store.log.sync().unwrap();
        drop(store);
        let aside = set_aside(&disk, folder()).unwrap();
        assert_eq!(aside, folder().join(format!("set-aside-{number}")));
        disk.crash(&mut random(number));
        assert!(disk.contents(&aside.join("identity")).is_ok());
    }
}
