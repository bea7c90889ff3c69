//! Tests of a full stick table: refusal and eviction.

use super::fixtures::*;
use crate::config::StickTableFull;
use crate::stick_table::StickTable;
use crate::stick_table::{Refusal, Settings};

#[test]
fn a_full_table_refuses_new_keys_and_serves_known_ones() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 3,
        ..settings()
    });
    let groups = cluster.groups([up(1)]);
    for number in 0..3 {
        visit(&table, key(number), &groups, second(0));
    }
    let late = ask(key(9), &groups, second(5));
    assert_eq!(refusal(&table, &late), Refusal::TableFull);
    assert!(!visit(&table, key(1), &groups, second(5)).created);
    // Expired sticks make room for a new client, even before a sweep has removed them.
    assert!(visit(&table, key(9), &groups, second(11)).created);
    assert_eq!(table.counts().entries, 3);
    assert_eq!(cluster.sticks(1), 3);
}

#[test]
fn a_full_table_evicts_the_idle_entry_closest_to_expiry() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 4,
        full: StickTableFull::Evict,
        ..settings()
    });
    let groups = cluster.groups([up(1)]);
    let open = route(&table, key(0), &groups, second(0));
    table.established(open.stick, &groups, second(0)).unwrap();
    for number in 1..4 {
        visit(&table, key(number), &groups, second(u64::from(number)));
    }
    let pending = route(&table, key(1), &groups, second(4));
    // Key 2 is the oldest stick that can be evicted, because key 0 is open and key 1 is connecting.
    visit(&table, key(10), &groups, second(5));
    assert_eq!(table.counts().evictions, 1);
    assert!(!visit(&table, key(3), &groups, second(5)).created);
    assert!(!visit(&table, key(0), &groups, second(5)).created);
    table.abandoned(pending.stick, second(5));
    // Key 1, last active at second 1, is now the oldest stick that can be evicted.
    assert!(visit(&table, key(2), &groups, second(6)).created);
    assert_eq!(table.counts().evictions, 2);
    assert!(visit(&table, key(1), &groups, second(7)).created);
    assert_eq!(table.counts().entries, 4);
    assert_eq!(cluster.sticks(1), 4);
}

#[test]
fn a_table_full_of_open_connections_refuses_new_keys() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 2,
        full: StickTableFull::Evict,
        ..settings()
    });
    let groups = cluster.groups([up(1)]);
    let pending = route(&table, key(0), &groups, second(0));
    let open = route(&table, key(1), &groups, second(0));
    table.established(open.stick, &groups, second(0)).unwrap();
    let new = ask(key(2), &groups, second(100));
    assert_eq!(refusal(&table, &new), Refusal::TableFull);
    table.abandoned(pending.stick, second(100));
    assert!(route(&table, key(2), &groups, second(100)).created);
}

#[test]
fn a_lower_limit_removes_nothing() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    for number in 0..10 {
        visit(&table, key(number), &groups, second(0));
    }
    table.apply(Settings {
        max_entries: 2,
        ..settings()
    });
    for number in 0..10 {
        assert!(!visit(&table, key(number), &groups, second(1)).created);
    }
    let new = ask(key(11), &groups, second(1));
    assert_eq!(refusal(&table, &new), Refusal::TableFull);
    assert_eq!(table.counts().entries, 10);
}

#[test]
fn a_scan_displaces_no_returning_client() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 100,
        full: StickTableFull::Evict,
        ..settings()
    });
    let groups = cluster.groups([up(1), up(2)]);
    let known = 0..60;
    for number in known.clone().chain(known.clone()) {
        visit(&table, key(number), &groups, second(0));
    }
    for stranger in 1_000..11_000 {
        assert!(visit(&table, key(stranger), &groups, second(5)).created);
    }
    for number in known {
        let answer = visit(&table, key(number), &groups, second(6));
        assert!(!answer.created, "client {number} is known");
    }
    let counts = table.counts();
    assert_eq!((counts.entries, counts.refusals), (100, 0));
    assert_eq!(counts.evictions, 10_000 - 40);
}

#[test]
fn among_returning_clients_the_one_closest_to_expiry_is_evicted() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 3,
        full: StickTableFull::Evict,
        ..settings()
    });
    let groups = cluster.groups([up(1)]);
    for (number, at) in [(1, 0), (2, 0), (3, 0), (2, 1), (1, 2), (3, 3)] {
        visit(&table, key(number), &groups, second(at));
    }
    visit(&table, key(4), &groups, second(4));
    assert!(table.get(key(2), second(4)).is_none());
    visit(&table, key(5), &groups, second(5));
    assert!(table.get(key(4), second(5)).is_none(), "it came only once");
    assert!(table.get(key(1), second(5)).is_some());
}

#[test]
fn expired_entries_are_removed_before_anything_is_evicted() {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries: 2,
        full: StickTableFull::Evict,
        ..settings()
    });
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    visit(&table, key(1), &groups, second(0));
    visit(&table, key(2), &groups, second(8));
    visit(&table, key(3), &groups, second(11));
    assert!(table.get(key(2), second(11)).is_some());
    assert_eq!((table.counts().expiries, table.counts().evictions), (1, 0));
}
