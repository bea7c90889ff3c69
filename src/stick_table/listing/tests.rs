//! Tests of listing the stick table, also while sticks are added and removed.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::time::Instant;

use super::*;
use crate::stick_table::Remaining;
use crate::stick_table::StickTable;
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::tests::fixtures::*;

const WIDE: PageLimits = PageLimits {
    limit: 100,
    slice_bytes: usize::MAX,
    slots: 10_000,
};

/// Fetches all pages of a listing and returns their sticks. Asserts that no page exceeds
/// `search.limit`.
fn all(
    search: PageLimits,
    mut page: impl FnMut(Option<Cursor>) -> (Vec<EntryView>, Option<Cursor>),
) -> Vec<EntryView> {
    let (mut found, mut cursor) = (Vec::new(), None);
    for _ in 0..100_000 {
        let (entries, next) = page(cursor);
        assert!(entries.len() <= search.limit);
        found.extend(entries);
        match next {
            Some(next) => cursor = Some(Cursor::from_u64(next.to_u64())),
            None => return found,
        }
    }
    panic!("the pages never end");
}

#[test]
fn every_wanted_entry_is_found_once_with_any_page_size() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    for number in 0..5_000 {
        visit(&table, key(number), &groups, second(0));
    }
    for slots in [1, 70, 10_000] {
        let search = PageLimits { slots, ..WIDE };
        let wanted = |_: KeyRef<'_>, group| group == StickId(2);
        let found = all(search, |from| {
            table.search(from.unwrap_or_default(), search, second(1), wanted)
        });
        let keys: HashSet<Key> = found.iter().map(|entry| entry.key.clone()).collect();
        assert_eq!((found.len(), keys.len()), (2_500, 2_500), "{slots}");
        assert!(found.iter().all(|entry| entry.group == StickId(2)));
    }
}

#[test]
fn a_page_ends_at_the_limit_of_slice_bytes() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    for number in 0..50 {
        visit(
            &table,
            slice_key(number, &[b'x'; 1_000]),
            &groups,
            second(0),
        );
    }
    let search = PageLimits {
        slice_bytes: 3_000,
        ..WIDE
    };
    let mut longest = 0;
    let found = all(search, |from| {
        let page = table.search(from.unwrap_or_default(), search, second(1), |_, _| true);
        longest = longest.max(page.0.len());
        page
    });
    assert_eq!((found.len(), longest), (50, 3));
}

#[test]
fn all_entries_of_an_address_are_found_few_or_many() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    let slices: Vec<[u8; 4]> = (0..6_000_u32).map(u32::to_be_bytes).collect();
    for number in 0..2_000 {
        visit(&table, key(number), &groups, second(0));
    }
    for slice in &slices {
        visit(&table, slice_key(7, slice), &groups, second(0));
    }
    for slice in &slices[..30] {
        visit(&table, slice_key(8, slice), &groups, second(0));
    }
    for (number, expected) in [(1, 1), (7, 6_001), (8, 31), (5_000, 0)] {
        for limit in [10, 1_000] {
            let search = PageLimits { limit, ..WIDE };
            let found = all(search, |from| {
                table.search_address(ip(number), from, search, second(1), |_, _| true)
            });
            let keys: HashSet<Key> = found.iter().map(|entry| entry.key.clone()).collect();
            assert_eq!(
                (found.len(), keys.len()),
                (expected, expected),
                "{number} {limit}"
            );
            assert!(found.iter().all(|entry| entry.key.ip == ip(number)));
        }
    }
    // Whichever shard the cursor points to, no stick of another address is returned.
    for shard in 0..64_u64 {
        let from = Some(Cursor::from_u64(shard << 32));
        let (found, _) = table.search_address(ip(8), from, WIDE, second(1), |_, _| true);
        assert!(found.iter().all(|entry| entry.key.ip == ip(8)));
    }
}

#[test]
fn the_last_entry_of_each_group_is_found_or_nothing_is_reported() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let (one, two) = (cluster.groups([up(1)]), cluster.groups([up(2)]));
    for at in 0..5 {
        let groups = if at == 4 { &two } else { &one };
        for number in 0..200 {
            visit(
                &table,
                key(at * 1_000 + number),
                groups,
                second(u64::from(at)),
            );
        }
    }
    let ids = BTreeSet::from([StickId(1), StickId(2), StickId(3)]);
    let last = table.last_remaining(&ids, 100_000, second(4));
    let seconds: Vec<u64> = last.values().map(|it| it.left.as_secs()).collect();
    assert_eq!(seconds, [9, 10, 0]);
    assert!(table.last_remaining(&ids, 500, second(4)).is_empty());
}

/// Asserts the limits on scanned storage slots and returned sticks. Durations depend on the
/// machine, so they are only printed. The goals are 10 ms for a page and 1 ms for one lock of a
/// shard.
#[test]
#[ignore = "takes long"]
fn a_page_of_a_table_of_a_million_entries_looks_at_a_bounded_part_of_it() {
    // The most sticks of one address that are listed without scanning the shard.
    const SLICES: u32 = SLOTS_PER_LOCK as u32 - 1;
    const BUSY: u32 = 2_000_000;
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let plain = (0..990_000).map(|number| (number, None));
    let slices = (0..SLICES).map(|slice| (BUSY, Some(slice)));
    let entries = plain.chain(slices).map(|(number, slice)| RestoredEntry {
        key: Key {
            ip: ip(number),
            slice: slice.map(|slice: u32| slice.to_be_bytes().into()),
        },
        group: StickId(number % 3),
        remaining: Remaining::Full,
        visits: crate::stick_table::Visits::Regular,
    });
    let entries: Vec<_> = entries.collect();
    let count = entries.len();
    assert_eq!(table.restore_sticks(entries, second(0)), count);
    let search = PageLimits {
        limit: 1_000,
        slice_bytes: usize::MAX,
        slots: 131_072,
    };
    let wide = PageLimits {
        limit: 10_000,
        ..search
    };
    let middle = Cursor::from_u64(30 << 32 | 4_000);
    let looked = Cell::new(0);
    let anything = |_: KeyRef<'_>, _| {
        looked.set(looked.get() + 1);
        true
    };
    let nothing = |_: KeyRef<'_>, _| {
        looked.set(looked.get() + 1);
        false
    };
    let measured = |what: &str, expected: usize, most_looked: usize, page: &dyn Fn() -> usize| {
        let mut best = Duration::MAX;
        for _ in 0..5 {
            looked.set(0);
            let begun = Instant::now();
            assert_eq!(page(), expected, "{what}");
            best = best.min(begun.elapsed());
            let looked = looked.get();
            assert!((1..=most_looked).contains(&looked), "{what}: {looked}");
        }
        println!("{what}: {best:?}, {} entries", looked.get());
    };
    measured("a page of 1,000", 1_000, 1_000, &|| {
        table.search(middle, search, second(1), anything).0.len()
    });
    measured("a look that finds nothing", 0, search.slots, &|| {
        table.search(middle, search, second(1), nothing).0.len()
    });
    measured("one lock of a shard", 0, SLOTS_PER_LOCK, &|| {
        let mut page = Page::new(search, table.moment(second(1)));
        table.visit(middle, SLOTS_PER_LOCK, |shard, slot| {
            page.add(&shard.store[slot], &nothing)
        });
        page.entries.len()
    });
    let of = |number, search| {
        let found = table.search_address(ip(number), None, search, second(1), anything);
        found.0.len()
    };
    measured("an address", 1, 1, &|| of(77_777, search));
    let all = SLICES as usize;
    measured("all slices of an address, one hold", all, all, &|| {
        of(BUSY, wide)
    });
    // Up to 2,000 sticks are examined. The direct look-up reads 1,000 and gives up, because the
    // address's sticks do not fit on one page. The scan of the shard then reads another 1,000.
    measured("a page of its slices", 1_000, 2_000, &|| of(BUSY, search));
}

#[test]
fn every_entry_that_stays_is_listed_once_while_others_come_and_go() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    for number in 0..3_000 {
        let at = if number % 3 == 0 { 0 } else { 9 };
        visit(&table, key(number), &groups, second(at));
    }
    let mut seen: HashMap<Key, u32> = HashMap::new();
    let mut cursor = Some(Cursor::START);
    let mut new_keys = 10_000..;
    while let Some(from) = cursor {
        let from = Cursor::from_u64(from.to_u64());
        let (entries, next) = table.page(from, 100, second(12));
        assert!(entries.len() <= 100);
        for entry in entries {
            *seen.entry(entry.key).or_insert(0) += 1;
        }
        table.sweep(second(12)); // the first sweep removes a third of the sticks
        for number in new_keys.by_ref().take(20) {
            visit(&table, key(number), &groups, second(12));
        }
        cursor = next;
    }
    assert!(seen.values().all(|&times| times == 1));
    for number in (0..3_000).filter(|number| number % 3 != 0) {
        assert_eq!(seen.get(&owned(number)), Some(&1), "key {number}");
    }
}

#[test]
fn an_entry_is_shown_at_each_moment_of_its_life() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    assert_eq!(table.get(key(1), second(0)), None);
    let answer = route(&table, key(1), &groups, second(0));
    assert!(table.get(key(1), second(0)).unwrap().provisional);
    table.established(answer.stick, &groups, second(1)).unwrap();
    let open = table.get(key(1), second(50)).unwrap();
    assert_eq!((open.connections, open.expires_in), (1, None));
    table.closed(answer.stick, second(60));
    let idle = table.get(key(1), second(64)).unwrap();
    assert_eq!(idle.expires_in, Some(Duration::from_secs(6)));
    assert_eq!((idle.key, idle.group), (owned(1), StickId(1)));
    let expired = table.get(key(1), second(90)).unwrap();
    assert_eq!(expired.expires_in, Some(Duration::ZERO));
}

#[test]
fn any_number_can_be_used_as_a_cursor() {
    let table = Cluster::new().table(settings());
    for number in [u64::MAX, 1 << 63, 255 << 32 | 7, 77] {
        let (entries, _) = table.page(Cursor::from_u64(number), 10, second(0));
        assert!(entries.is_empty());
    }
}

fn owned(number: u32) -> Key {
    Key {
        ip: ip(number),
        slice: None,
    }
}
