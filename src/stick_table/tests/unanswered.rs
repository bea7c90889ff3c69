//! Tests of UDP clients whose servers do not answer. Such clients keep their groups, but a full
//! table evicts them first.

use super::fixtures::*;
use crate::config::StickTableFull;
use crate::groups::{Groups, Status, StickId};
use crate::stick_table::{Refusal, Settings, Silence, Table, TableCopy, Visits};
use crate::stick_table::{Route, StickTable};

const POLICIES: [StickTableFull; 2] = [StickTableFull::Refuse, StickTableFull::Evict];

fn small(max_entries: usize, full: StickTableFull) -> (Cluster, Table, Groups) {
    let cluster = Cluster::new();
    let table = cluster.table(Settings {
        max_entries,
        full,
        ..settings()
    });
    let groups = cluster.groups([up(1).with_udp(), up(2).with_udp()]);
    (cluster, table, groups)
}

fn roomy() -> (Cluster, Table, Groups) {
    small(100, StickTableFull::Refuse)
}

/// Returns the numbers of the clients in 0..100 that have a stick.
fn known(table: &Table) -> Vec<u32> {
    let has_entry = |&number: &u32| visits_of(table, key(number)).is_some();
    (0..100).filter(has_entry).collect()
}

#[test]
fn a_sender_keeps_its_group_for_an_expiration_after_its_session() {
    let (_, table, groups) = roomy();
    let first = begin_sending(&table, key(1), &groups, second(0));
    assert!(!table.is_movable(first));
    for at in [8, 16, 24] {
        table.sweep(second(at));
        assert!(table.note_unanswered(first.stick, &groups, second(at)));
    }
    let view = table.get(key(1), second(24)).unwrap();
    assert_eq!((view.provisional, view.connections), (false, 0));
    table.abandoned(first.stick, second(24));
    assert_eq!(table.sweep(second(33)), 0);
    let again = send(&table, key(1), &groups, second(33));
    assert_eq!((again.group, again.created), (first.group, false));
    assert_eq!(table.sweep(second(43)), 1);
}

#[test]
fn a_session_that_ends_on_trial_leaves_no_entry() {
    let (_, table, groups) = roomy();
    let session = group_of(table.route(&ask_udp(key(1), &groups, second(0))));
    assert!(table.prolong(session.stick, &groups, second(1)) && table.is_movable(session));
    table.abandoned(session.stick, second(1));
    assert_eq!(table.entries(), 0);
}

#[test]
fn only_established_connections_are_visits() {
    let (_, table, groups) = roomy();
    for expected in [Visits::Unanswered, Visits::Once, Visits::Twice] {
        send(&table, key(1), &groups, second(0));
        send(&table, key(1), &groups, second(0));
        assert_eq!(visits_of(&table, key(1)), Some(expected));
        visit(&table, key(1), &groups, second(0));
    }
}

#[test]
fn a_connection_that_fails_does_not_make_a_sender_answered() {
    let (_, table, groups) = roomy();
    let connection = route(&table, key(1), &groups, second(0));
    send(&table, key(1), &groups, second(0));
    table.abandoned(connection.stick, second(0));
    assert_eq!(visits_of(&table, key(1)), Some(Visits::Unanswered));
}

#[test]
fn the_end_of_a_silence_is_no_visit() {
    let (_, table, groups) = roomy();
    let stick = route(&table, key(1), &groups, second(0)).stick;
    table.established(stick, &groups, second(0)).unwrap();
    table.note_silence(stick, Silence::Begins, second(1));
    table.note_silence(stick, Silence::Ends, second(2));
    assert_eq!(visits_of(&table, key(1)), Some(Visits::Connected));
    assert_eq!(table.get(key(1), second(2)).unwrap().connections, 1);
}

#[test]
fn another_group_changes_nothing_about_answers() {
    let (cluster, table, _) = roomy();
    let only_first = cluster.groups([up(1).with_udp()]);
    let sender = begin_sending(&table, key(1), &only_first, second(0));
    visit(&table, key(2), &only_first, second(0));
    let groups = cluster.groups([up(1).status(Status::Disabled), up(2).with_udp()]);
    assert!(!table.note_unanswered(sender.stick, &groups, second(1)));
    for (number, is_answered) in [(1, false), (2, true)] {
        assert_eq!(
            send(&table, key(number), &groups, second(1)).group,
            StickId(2)
        );
        let visits = visits_of(&table, key(number)).unwrap();
        assert_eq!(visits.is_answered(), is_answered);
    }
}

#[test]
fn idle_senders_give_way_to_any_new_client_and_the_oldest_first() {
    for full in POLICIES {
        let (_, table, groups) = small(3, full);
        visit(&table, key(1), &groups, second(0));
        send(&table, key(2), &groups, second(1));
        send(&table, key(3), &groups, second(2));
        send(&table, key(4), &groups, second(3));
        assert_eq!(known(&table), [1, 3, 4]);
        visit(&table, key(5), &groups, second(4));
        assert_eq!(known(&table), [1, 4, 5]);
        assert_eq!((table.counts().evictions, table.counts().refusals), (2, 0));
    }
}

#[test]
#[ignore = "takes long"]
fn a_flood_displaces_no_answered_client_and_keeps_none_out() {
    for full in POLICIES {
        let (_, table, groups) = small(100, full);
        for number in 0..100 {
            for forged in 0..200 {
                send(
                    &table,
                    key(1_000 + number * 200 + forged),
                    &groups,
                    second(1),
                );
                assert!(table.entries() <= 100);
            }
            visit(&table, key(number), &groups, second(1));
        }
        assert_eq!(known(&table).len(), 100);
    }
}

#[test]
fn senders_stay_beyond_the_limit_until_their_sessions_end() {
    for full in POLICIES {
        let (cluster, table, groups) = small(2, full);
        let sender = begin_sending(&table, key(1), &groups, second(0));
        visit(&table, key(2), &groups, second(1));
        visit(&table, key(3), &groups, second(2));
        table.sweep(second(3));
        assert_eq!(known(&table), [1, 2, 3]);
        table.abandoned(sender.stick, second(3));
        assert_eq!(table.sweep(second(3)), 1);
        assert_eq!(known(&table), [2, 3]);
        assert_eq!(cluster.sticks(1) + cluster.sticks(2), 2);
    }
}

#[test]
fn a_session_evicts_an_answered_client_only_when_it_is_answered() {
    let (_, table, groups) = small(2, StickTableFull::Evict);
    visit(&table, key(1), &groups, second(0));
    visit(&table, key(2), &groups, second(1));
    let session = begin_sending(&table, key(3), &groups, second(2));
    assert_eq!(known(&table), [1, 2, 3]);
    table
        .established(session.stick, &groups, second(2))
        .unwrap();
    assert_eq!(known(&table), [2, 3]);
    assert_eq!(table.entries(), 2);
}

#[test]
fn surplus_senders_make_no_room_for_more_answered_clients_than_the_limit() {
    let (_, table, groups) = small(2, StickTableFull::Refuse);
    let sender = begin_sending(&table, key(1), &groups, second(0));
    visit(&table, key(2), &groups, second(0));
    visit(&table, key(3), &groups, second(0));
    table.abandoned(sender.stick, second(0));
    for ask in [ask, ask_udp] {
        let route = table.route(&ask(key(4), &groups, second(1)));
        assert_eq!(route, Route::Refuse(Refusal::TableFull));
    }
    assert!(
        send(&table, key(4), &groups, second(10)).created,
        "others have expired"
    );
}

#[test]
fn a_session_keeps_the_entry_of_an_answered_client_from_eviction() {
    let (_, table, groups) = small(2, StickTableFull::Evict);
    visit(&table, key(1), &groups, second(0));
    begin_sending(&table, key(1), &groups, second(0));
    visit(&table, key(2), &groups, second(1));
    visit(&table, key(3), &groups, second(2));
    assert_eq!(known(&table), [1, 3]);
}

#[test]
fn an_upgrade_keeps_senders_unanswered() {
    let (_, old, groups) = roomy();
    send(&old, key(1), &groups, second(0));
    let mut copy = TableCopy::default();
    old.copy_all(|block| copy.read(block).map_err(std::io::Error::other))
        .unwrap();
    let sending = begin_sending(&old, key(2), &groups, second(1));
    let on_trial = group_of(old.route(&ask_udp(key(3), &groups, second(1))));
    let mut changes = TableCopy::default();
    changes.read(&old.take_changes()).unwrap();
    let (_, new, groups) = small(1, StickTableFull::Refuse);
    new.apply_copy(copy);
    new.apply_copy(changes);
    for session in [sending, on_trial] {
        let text = serde_json::to_string(&old.describe(session.stick)).unwrap();
        new.adopt(&serde_json::from_str(&text).unwrap(), false, second(2));
    }
    for number in 1..=3 {
        assert_eq!(visits_of(&new, key(number)), Some(Visits::Unanswered));
    }
    visit(&new, key(4), &groups, second(2));
    assert_eq!(known(&new), [2, 3, 4]);
}
