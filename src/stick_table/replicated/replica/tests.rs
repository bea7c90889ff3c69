use std::collections::BTreeSet;
use std::time::Duration;

use crate::groups::StickId;
use crate::stick_table::replicated::ops::{ClientKey, MemberConfig, Op};
use crate::stick_table::replicated::state::tests::fixtures::*;
use crate::stick_table::{Cursor, Key, PageLimits};
use crate::util::clock::Millis;

/// A dummy time. The replica ignores the caller's clock, and uses log time.
const NOW: Millis = Millis(0);

fn many(entries: u32) -> TestLog {
    let mut log = TestLog::new();
    let large = MemberConfig {
        max_entries: 100_000,
        ..config_of(&[1, 2, 3])
    };
    for node in [A, B, C] {
        log.set_config(node, &large);
    }
    let assign = |number| Op::Assign {
        client: ClientKey::Key(match number % 2 {
            0 => key(number),
            _ => sliced(7, &number.to_string()),
        }),
        group: Some(StickId(1 + number % 2)),
    };
    for from in (0..entries).step_by(4000) {
        log.batch(A, 1, (from..entries.min(from + 4000)).map(assign).collect());
    }
    log
}

fn search(limit: usize) -> PageLimits {
    PageLimits {
        limit,
        slice_bytes: 1000,
        slots: 2000,
    }
}

#[test]
fn every_entry_is_on_one_page() {
    let log = many(9_000);
    let replica = &log.state.entries.replica;
    let (mut seen, mut next) = (Vec::new(), Some(Cursor::START));
    while let Some(from) = next {
        let (entries, after) =
            replica.search(from, search(100), NOW, |_, group| group == StickId(1));
        assert!(entries.len() <= 100);
        seen.extend(entries.into_iter().map(|entry| entry.key));
        next = after;
    }
    assert_eq!(seen.len(), 4500);
    assert!(seen.iter().all(|key| key.slice.is_none()));
    let (all, next) = replica.page(Cursor::START, usize::MAX, NOW);
    assert_eq!((all.len(), next), (9_000, None));
    let beyond = Cursor::from_u64(u64::MAX);
    assert_eq!(replica.page(beyond, 10, NOW), (Vec::new(), None));
}

#[test]
fn all_entries_of_an_address_are_found_few_or_many() {
    for entries in [100, 12_000] {
        let log = many(entries);
        let replica = &log.state.entries.replica;
        let (mut seen, mut next, mut first) = (BTreeSet::new(), None, true);
        while first || next.is_some() {
            first = false;
            let page = replica.search_address(ip(7), next, search(1000), NOW, |_, _| true);
            seen.extend(page.0.into_iter().filter_map(|entry| entry.key.slice));
            next = page.1;
        }
        assert_eq!(seen.len() as u32, entries / 2);
    }
}

#[test]
fn the_time_left_is_by_the_log() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.pass(1000);
    let view = log.view(&key(1)).unwrap();
    assert_eq!(
        view.expires_in,
        Some(Duration::from_millis(EXPIRATION - 1000))
    );
    assert!(view.provisional);
    log.retain_stick(A, &key(1), given.version);
    log.retain_stick(B, &key(1), given.version);
    let view = log.view(&key(1)).unwrap();
    assert_eq!((view.expires_in, view.connections), (None, 2));
    let unknown = Key { ..key(2) };
    assert_eq!(log.view(&unknown), None);
}

#[test]
fn the_last_entry_of_each_group_is_found_or_nothing_is_reported() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    log.pass(1000);
    let given = log.given(A, &key(2), 2);
    log.retain_stick(A, &key(2), given.version);
    let replica = &log.state.entries.replica;
    let groups: BTreeSet<StickId> = [StickId(1), StickId(2), StickId(3)].into();
    let last = replica.last_remaining(&groups, 100_000, NOW);
    let left: Vec<u64> = last.values().map(|it| it.left.as_millis() as u64).collect();
    assert_eq!(left, [EXPIRATION - 1000, EXPIRATION, 0]);
    let retainers = Vec::from_iter(last.values().map(|it| it.retainers));
    assert_eq!(retainers, [0, replica.bit_of(A), 0]);
    assert!(replica.last_remaining(&groups, 0, NOW).is_empty());
}
