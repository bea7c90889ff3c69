//! Tests of what the save and the journals contain at each moment, and of what is loaded from them.

use std::net::{IpAddr, Ipv6Addr};

use super::*;
use crate::groups::Status;
use crate::stick_table::StickTable;
use crate::stick_table::{ClientIp, Remaining};

#[test]
fn a_clean_stop_keeps_every_key_with_its_group_and_time_left() {
    let by_hand = ByHand::new();
    let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7);
    let keys = [
        key(1),
        slice_key(1, b""),
        slice_key(1, b"\0\xffuser/1"),
        KeyRef {
            ip: ClientIp::new(IpAddr::V6(v6), 128),
            slice: None,
        },
    ];
    for (at, &key) in (0..).zip(&keys) {
        by_hand.visit(key, second(at));
    }
    by_hand.save_clean(second(5));
    fs::remove_file(by_hand.paths.journal(1)).unwrap();

    let restored = load(by_hand.paths.save(), &SLICES, wall(2));
    assert!(restored.excused_downtime.is_some(), "{:?}", restored.notes);
    assert_eq!(groups_of(&restored), active(&by_hand.table, second(5)));
    let left: BTreeMap<Vec<u8>, Remaining> = restored
        .entries
        .iter()
        .map(|entry| (name(&entry.key), entry.remaining))
        .collect();
    for (at, key) in (0..).zip(keys) {
        // The stick expires 10 s after its activity at `at`. The save happened at second 5.
        let expected = Remaining::Left(Duration::from_secs(10 + at - 5));
        assert_eq!(left[key.to_string().as_bytes()], expected);
    }
}

#[test]
fn sticks_age_neither_in_a_stop_nor_in_the_first_ten_minutes_after_it() {
    let by_hand = ByHand::new();
    by_hand.visit(key(1), second(0)); // expires before the stop
    by_hand.visit(key(2), second(4));
    by_hand.table.stop_ageing(second(12));
    assert_eq!(by_hand.table.sweep(second(40)), 0);
    by_hand.save_clean(second(40));
    fs::remove_file(by_hand.paths.journal(1)).unwrap();
    for (downtime, excused, expected) in [
        (-5_000, 0, Some(2)),
        (1, 1, Some(2)),
        (600, 600, Some(2)),
        (601, 600, Some(1)),
        (602, 600, None),
        (1_000_000, 600, None),
    ] {
        let restored = load(by_hand.paths.save(), &SLICES, wall(downtime));
        let left = Vec::from_iter(restored.entries.iter().map(|it| it.remaining));
        let expected = expected.map(|it| Remaining::Left(Duration::from_secs(it)));
        assert_eq!(left, expected.as_slice(), "after {downtime} s");
        assert_eq!(
            restored.excused_downtime,
            Some(Duration::from_secs(excused))
        );
    }
}

#[test]
fn the_stick_of_everybody_outlasts_any_downtime() {
    let by_hand = ByHand::new();
    by_hand.visit(KeyRef::without_address(None), second(0));
    by_hand.save_clean(second(1));
    fs::remove_file(by_hand.paths.journal(1)).unwrap();
    let restored = load(by_hand.paths.save(), &SLICES, wall(100_000_000));
    assert!(restored.excused_downtime.is_some());
    assert_eq!(restored.entries.len(), 1);
}

#[test]
fn an_unclean_end_gives_every_entry_a_full_expiration() {
    let mut by_hand = ByHand::new();
    by_hand.visit(key(1), second(0));
    by_hand.save(second(9));
    by_hand.visit(key(2), second(9));
    by_hand.journal();
    let restored = load(by_hand.paths.save(), &SLICES, wall(3600));
    assert!(restored.excused_downtime.is_none());
    assert_eq!(restored.entries.len(), 2);
    let full = |entry: &crate::stick_table::standalone::restore::RestoredEntry| {
        entry.remaining == Remaining::Full
    };
    assert!(restored.entries.iter().all(full));
}

#[test]
fn every_state_of_the_files_around_a_full_save_loads_completely() {
    let mut by_hand = ByHand::new();
    by_hand.visit(key(1), second(0));
    by_hand.journal();
    by_hand.expect_all(second(0)); // only journal 1 exists; there is no full save yet
    by_hand.save(second(0));
    by_hand.expect_all(second(0)); // the save points to journal 1, which exists
    by_hand.visit(key(2), second(0));
    by_hand.journal();
    by_hand.expect_all(second(0));

    by_hand.rotate();
    by_hand.expect_all(second(0)); // the save points to journal 1; journals 1 and 2 exist
    by_hand.visit(key(3), second(0));
    by_hand.journal();
    by_hand.expect_all(second(0));
    fs::write(by_hand.paths.new_save(), b"TCPF").unwrap();
    by_hand.expect_all(second(0)); // a half-written new save also exists
    by_hand.save(second(0));
    by_hand.expect_all(second(0)); // the save points to journal 2; journals 1 and 2 exist
    by_hand.visit(key(4), second(0));
    by_hand.journal();
    by_hand.expect_all(second(0));
    by_hand.paths.delete_journals_before(2).unwrap();
    by_hand.expect_all(second(0)); // the save points to journal 2, the only journal

    by_hand.save_clean(second(0));
    let stopped = by_hand.load();
    assert!(
        stopped.excused_downtime.is_some(),
        "the journal left is older than the save"
    );
    by_hand.expect_all(second(0));
    by_hand.paths.delete_journals_before(3).unwrap();
    assert!(by_hand.load().excused_downtime.is_some());
    by_hand.expect_all(second(0));

    // Simulate the next process, which has created its journal but has not written a save yet.
    by_hand.rotate();
    by_hand.rotate();
    assert!(by_hand.load().excused_downtime.is_none());
    by_hand.visit(key(5), second(0));
    by_hand.journal();
    by_hand.expect_all(second(0));
}

#[test]
fn a_key_given_to_another_group_after_the_save_is_found_there() {
    let mut by_hand = ByHand::new();
    assert_eq!(by_hand.visit(key(1), second(0)), 1);
    by_hand.save(second(0));
    by_hand.groups = by_hand
        .cluster
        .groups([up(1).status(Status::Disabled), up(2)]);
    assert_eq!(by_hand.visit(key(1), second(1)), 2);
    assert_eq!(by_hand.journal(), 1);
    by_hand.expect_all(second(1));
}

#[test]
fn a_later_renewal_needs_no_record_and_a_held_entry_is_saved() {
    let mut by_hand = ByHand::new();
    let held = route(&by_hand.table, key(1), &by_hand.groups, second(0));
    by_hand
        .table
        .established(held.stick, &by_hand.groups, second(0))
        .unwrap();
    by_hand.visit(key(2), second(0));
    assert_eq!(by_hand.journal(), 2);
    by_hand.visit(key(2), second(1));
    assert_eq!(by_hand.journal(), 1, "the client came again");
    by_hand.rotate();
    by_hand.save(second(9));
    by_hand.visit(key(2), second(9));
    assert_eq!(by_hand.journal(), 0);
    by_hand.table.sweep(second(12));
    assert_eq!(active(&by_hand.table, second(12)).len(), 2);
    by_hand.expect_all(second(12));
    by_hand.rotate();
    by_hand.save(second(100));
    assert_eq!(
        by_hand.load().entries.len(),
        1,
        "key 2 has expired, key 1 is held"
    );
}

#[test]
fn a_revived_entry_that_is_not_in_the_save_is_journalled() {
    for lapse in [false, true] {
        for queued in [false, true] {
            let mut by_hand = ByHand::new();
            by_hand.visit(key(1), second(0));
            if !queued {
                assert_eq!(by_hand.journal(), 1);
            }
            let late = route(&by_hand.table, key(1), &by_hand.groups, second(9));
            if lapse {
                by_hand.table.sweep(second(11));
            }
            if lapse && queued {
                assert_eq!(by_hand.journal(), 0, "lapsed when its turn came");
            }
            by_hand.rotate();
            by_hand.save(second(11));
            assert_eq!(by_hand.load().entries.len(), 0);
            let revived = by_hand
                .table
                .established(late.stick, &by_hand.groups, second(12));
            assert_eq!(revived, Ok(()));
            assert_eq!(by_hand.journal(), 1, "lapse {lapse}, queued {queued}");
            by_hand.expect_all(second(12));
        }
    }
}

/// Returns, for each restored key, whether its eviction rank shows that the client connected more
/// than once.
fn returned(restored: &Restored) -> BTreeMap<Vec<u8>, bool> {
    let entries = restored.entries.iter();
    entries
        .map(|entry| {
            (
                name(&entry.key),
                entry.visits > Visits::Once || entry.visits == Visits::Reconnected,
            )
        })
        .collect()
}

#[test]
fn clients_that_came_only_once_are_known_after_a_stop_and_after_a_crash() {
    let mut by_hand = ByHand::new();
    for (number, visits) in [(1, 1), (2, 2), (3, 1)] {
        for _ in 0..visits {
            by_hand.visit(key(number), second(0));
        }
    }
    by_hand.save(second(0));
    by_hand.journal();
    by_hand.visit(key(3), second(1)); // this visit is only in the journal, not in the save
    by_hand.journal();
    let expected: BTreeMap<_, _> = [(1, false), (2, true), (3, true)]
        .map(|(number, returned)| (key(number).to_string().into_bytes(), returned))
        .into();
    assert_eq!(returned(&by_hand.load()), expected, "after a crash");
    by_hand.save_clean(second(1));
    by_hand.paths.delete_journals_before(2).unwrap();
    let stopped = by_hand.load();
    assert!(stopped.excused_downtime.is_some());
    assert_eq!(returned(&stopped), expected, "after a stop");
}

#[test]
fn clients_in_files_of_version_1_count_as_returning() {
    let mut by_hand = ByHand::new();
    for number in 1..=3 {
        by_hand.visit(key(number), second(0));
    }
    by_hand.visit(key(4), second(0));
    for number in 1..=3 {
        by_hand.visit(key(number), second(1));
    }
    by_hand.save(second(1));
    by_hand.visit(key(4), second(1));
    by_hand.journal();
    by_hand.set_version(1); // records of returning clients are identical in version 1
    by_hand.expect_all(second(1));
    assert!(returned(&by_hand.load()).values().all(|&returned| returned));
}

#[test]
fn clients_in_files_of_version_2_count_as_answered() {
    let mut by_hand = ByHand::new();
    for (number, at) in [(1, 0), (2, 0), (2, 1)] {
        by_hand.visit(key(number), second(at));
    }
    by_hand.save(second(1));
    for (number, at) in [(3, 1), (4, 1), (4, 2)] {
        by_hand.visit(key(number), second(at));
    }
    by_hand.journal();
    by_hand.set_version(2); // the ranks `Once` and `Regular` are encoded alike in version 2
    let expected = [Visits::Once, Visits::Regular, Visits::Once, Visits::Regular];
    assert_eq!(by_hand.restored_visits(), expected.map(Some));
}

#[test]
fn unanswered_clients_are_known_after_a_stop_and_after_a_crash() {
    let mut by_hand = ByHand::new();
    by_hand.send(key(1));
    by_hand.send(key(2));
    by_hand.journal();
    by_hand.rotate();
    by_hand.save(second(0));
    // Key 2 gets its first answer from a server. This change is only in the journal.
    by_hand.visit(key(2), second(0));
    by_hand.send(key(3));
    begin_sending(&by_hand.table, key(4), &by_hand.groups, second(0));
    assert_eq!(by_hand.journal(), 3);
    by_hand.send(key(3));
    assert_eq!(by_hand.journal(), 0, "a further session changes nothing");
    let mut expected = [Some(Visits::Unanswered); 4];
    expected[1] = Some(Visits::Once);
    assert_eq!(by_hand.restored_visits(), expected, "after a crash");
    by_hand.expect_all(second(0));
    by_hand.save_clean(second(1));
    assert!(by_hand.load().excused_downtime.is_some());
    assert_eq!(by_hand.restored_visits(), expected, "after a stop");
}

#[test]
fn provisional_entries_are_neither_saved_nor_journalled() {
    let mut by_hand = ByHand::new();
    route(&by_hand.table, key(1), &by_hand.groups, second(0));
    assert_eq!(by_hand.journal(), 0);
    by_hand.save(second(0));
    assert_eq!(by_hand.load().entries.len(), 0);
}

#[test]
fn a_slot_that_is_reused_while_queued_is_journalled_once() {
    let mut by_hand = ByHand::new();
    by_hand.visit(key(1), second(0));
    assert_eq!(by_hand.table.sweep(second(20)), 1);
    assert_eq!(by_hand.journal(), 1, "only its removal");
    by_hand.visit(key(1), second(20));
    by_hand.table.sweep(second(40));
    by_hand.visit(key(1), second(40));
    assert_eq!(by_hand.journal(), 1);
    by_hand.expect_all(second(40));
}

#[test]
fn no_files_mean_a_first_start() {
    let folder = tempfile::tempdir().unwrap();
    for path in [
        sticks_path(&folder),
        folder.path().join("no/such/folder/sticks"),
    ] {
        let restored = load(&path, &SLICES, wall(0));
        assert!(
            restored.excused_downtime.is_some()
                && restored.entries.is_empty()
                && restored.notes.is_empty()
        );
    }
}

#[test]
#[ignore = "takes long"]
fn many_blocks_are_read_back() {
    let by_hand = ByHand::new();
    for number in 0..30_000 {
        by_hand.visit(key(number), second(0));
    }
    let slice = [7; 4096];
    for number in 0..300 {
        by_hand.visit(slice_key(number, &slice), second(0));
    }
    by_hand.save(second(0));
    assert!(fs::metadata(by_hand.paths.save()).unwrap().len() > 1_000_000);
    by_hand.expect_all(second(0));
    fs::remove_file(by_hand.paths.save()).unwrap();
    let mut by_hand = by_hand;
    assert_eq!(by_hand.journal(), 30_300);
    by_hand.expect_all(second(0));
}

#[test]
fn a_save_replaces_a_journal_that_cannot_be_written() {
    let mut by_hand = ByHand::new();
    let journal = by_hand.paths.journal(2);
    std::os::unix::fs::symlink("/dev/full", &journal).unwrap();
    let header = ByHand::header(2, false);
    assert!(Journal::create(&by_hand.paths, &header).is_err());

    fs::remove_file(&journal).unwrap();
    by_hand.visit(key(1), second(0));
    by_hand.journal.fail_writes();
    assert!(by_hand.journal.append_queued(&by_hand.table).is_err());
    assert!(by_hand.journal.is_broken());
    by_hand.visit(key(2), second(0));
    assert_eq!(by_hand.journal(), 0, "a broken journal takes nothing more");
    by_hand.rotate();
    by_hand.save(second(0));
    by_hand.expect_all(second(0));
}

#[test]
fn nothing_is_queued_if_nobody_writes_a_journal() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    assert!(!table.has_queued());
    let mut queued = 0;
    for shard in 0..crate::stick_table::store::SHARDS {
        table.take_queued(shard, |_| {
            queued += 1;
            std::ops::ControlFlow::Continue(())
        });
    }
    assert_eq!(queued, 0);
}
