//! Tests idle checks, in which all nodes report a client's open connections. They precede an
//! eviction from a full table, and the move of a client whose server is dead.

use super::fixtures::*;
use crate::groups::{Status, StickId};
use crate::stick_table::Key;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::ops::*;
use crate::stick_table::replicated::snapshot::digest;

/// Creates a cluster whose table has room for `max_entries` sticks, and evicts when it is full.
fn small(max_entries: u64) -> TestLog {
    TestLog::with_idle_checks(&MemberConfig {
        max_entries,
        full: StickTableFull::Evict,
        ..config_of(&[1, 2, 3])
    })
}

/// Simulates one short connection of a client: assigns its stick, and reports the activity.
fn visit(log: &mut TestLog, key: &Key) {
    let given = log.given(A, key, 1);
    log.renew(A, key, given.version, log.time);
}

/// Simulates another connection of a known client, which node B routes by its replica.
fn return_to(log: &mut TestLog, key: &Key) {
    let version = log.look(key).unwrap().version;
    let key = key.clone();
    assert_eq!(log.op(B, Op::Returned { key, version }), Outcome::Done);
}

fn unreached(log: &mut TestLog, key: &Key) -> Outcome {
    let version = log.look(key).unwrap().version;
    let key = key.clone();
    log.op(A, Op::Unreached { key, version })
}

#[test]
fn a_full_table_evicts_as_soon_as_all_nodes_have_checked() {
    let mut log = small(2);
    visit(&mut log, &key(1));
    visit(&mut log, &key(2));
    assert_eq!(log.assign(A, &key(3), 1), Outcome::Fenced);
    for node in [A, B, C] {
        assert_eq!(log.asked(node), [key(1), key(2)]);
        assert_eq!(log.assign(A, &key(3), 1), Outcome::Fenced);
        log.checked(node);
        assert!(log.asked(node).is_empty());
    }
    assert!(log.given(A, &key(3), 1).created);
    assert!(log.look(&key(1)).is_none() && log.look(&key(2)).is_some());
    // Key 2 was checked together with key 1, so it can be evicted without waiting.
    assert!(log.given(B, &key(4), 1).created);
    let counts = log.state.entries.counts;
    assert_eq!((counts.evictions, counts.refusals), (2, 0));
}

#[test]
fn new_clients_do_not_wait_while_nodes_check_in_time() {
    let mut log = small(1_000);
    (0..1_000).for_each(|number| visit(&mut log, &key(number)));
    assert_eq!(log.assign(A, &key(1_000), 1), Outcome::Fenced);
    log.all_checked();
    for from in (1_000..3_000).step_by(100) {
        (from..from + 100).for_each(|number| visit(&mut log, &key(number)));
        // Only a few sticks may be under an idle check at once, because nodes cannot route those by
        // their replicas.
        assert!(log.asked(A).len() <= 256);
        log.all_checked();
    }
    assert_eq!(log.state.entries.counts.evictions, 2_000);
}

#[test]
fn an_entry_with_an_open_connection_on_any_node_stays() {
    let mut log = small(2);
    visit(&mut log, &key(1));
    visit(&mut log, &key(2));
    assert_eq!(log.assign(A, &key(3), 1), Outcome::Fenced);
    let version = log.look(&key(1)).unwrap().version;
    assert_eq!(log.retain_stick(C, &key(1), version), Outcome::Done);
    log.all_checked();
    assert!(log.given(A, &key(3), 1).created);
    assert!(log.look(&key(1)).is_some() && log.look(&key(2)).is_none());
    // Neither stick can be evicted now: key 1 has an open connection, and key 3 is still
    // connecting.
    assert_eq!(log.assign(A, &key(4), 1), Outcome::Full);
    assert_eq!(log.state.entries.counts.refusals, 1);
}

#[test]
fn clients_that_came_once_are_evicted_first() {
    let mut log = small(4);
    for number in 1..=4 {
        visit(&mut log, &key(number));
        log.pass(10);
    }
    return_to(&mut log, &key(1));
    log.given(B, &key(2), 1); // a lookup through the log also counts as a return visit
    let mut gone = Vec::new();
    for stranger in 10..14 {
        let there: Vec<u32> = (1..=4).filter(|&n| log.look(&key(n)).is_some()).collect();
        while log.assign(A, &key(stranger), 1) == Outcome::Fenced {
            log.all_checked();
        }
        gone.extend(there.into_iter().filter(|&n| log.look(&key(n)).is_none()));
    }
    assert_eq!(gone, [3, 4, 1, 2]);
}

#[test]
fn a_client_that_returns_during_the_check_stays() {
    let mut log = small(1);
    visit(&mut log, &key(1));
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced);
    let asked_at = log.look(&key(1)).unwrap().asked_at;
    assert_eq!(asked_at.0, log.index);
    log.all_checked();
    let back = log.given(B, &key(1), 2);
    assert_eq!((back.group, back.created), (StickId(1), false));
    assert_eq!(log.look(&key(1)).unwrap().asked_at.0, 0);
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced, "asked again");
}

#[test]
fn the_wait_for_a_node_that_never_checks_is_limited() {
    let mut log = small(1);
    visit(&mut log, &key(1));
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced);
    log.checked(A);
    log.checked(B);
    log.pass(2_000 + EXPIRATION / 4 - 1);
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced);
    log.pass(1);
    assert!(log.given(A, &key(2), 1).created);
}

#[test]
fn an_unregistered_node_is_not_waited_for() {
    let mut log = small(1);
    visit(&mut log, &key(1));
    log.op(A, Op::Unregister { node: C, boot: 1 });
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced);
    log.checked(A);
    log.checked(B);
    assert!(log.given(A, &key(2), 1).created);
}

#[test]
fn checks_of_an_earlier_process_do_not_count() {
    let mut log = small(1);
    visit(&mut log, &key(1));
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Fenced);
    log.boots.insert(C, 2);
    assert_eq!(log.checked(C), Outcome::Stale);
    // A newly registered process has no older connections, so it has no sticks to check.
    log.set_config(C, &config_of(&[1, 2, 3]));
    assert!(log.asked(C).is_empty());
}

#[test]
fn a_client_of_a_dead_server_gets_another_group_when_it_is_idle() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    visit(&mut log, &key(1));
    log.found(&[1], Status::Draining);
    assert_eq!(
        log.given(B, &key(1), 2).group,
        StickId(1),
        "Draining keeps it"
    );
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Done);
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Done);
    assert_eq!(log.asked(C), [key(1)]);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    log.all_checked();
    let moved = log.given(B, &key(1), 2);
    assert_eq!((moved.group, moved.created), (StickId(2), true));
    assert!(log.look(&key(1)).unwrap().returned);
    assert_eq!(log.state.entries.counts.reassignments, 1);
}

#[test]
fn a_client_stays_if_it_is_connected_or_its_server_is_not_dead() {
    let drained = MemberConfig {
        groups: vec![MemberGroup {
            status: Status::Draining,
            ..config_of(&[1]).groups[0]
        }],
        ..config_of(&[1])
    };
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    visit(&mut log, &key(1));
    assert_eq!(
        unreached(&mut log, &key(1)),
        Outcome::Stale,
        "its group is up"
    );
    log.found(&[1], Status::Draining);
    let version = log.look(&key(1)).unwrap().version;
    log.retain_stick(B, &key(1), version);
    assert_eq!(
        unreached(&mut log, &key(1)),
        Outcome::Stale,
        "B has a connection"
    );
    log.release(B, &key(1), version, log.time);
    log.set_config(C, &drained);
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Stale, "C drains it");
    log.set_config(C, &config_of(&[1, 2, 3]));
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Done);
    // Node C answers the idle check with an `Op::Retain`, for an open connection that it had not
    // reported yet.
    log.retain_stick(C, &key(1), version);
    log.all_checked();
    assert_eq!(log.given(A, &key(1), 2).group, StickId(1));
}

#[test]
fn a_client_stays_if_its_server_recovers_in_time() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    visit(&mut log, &key(1));
    log.found(&[1], Status::Draining);
    unreached(&mut log, &key(1));
    log.found(&[], Status::Up);
    let back = log.given(B, &key(1), 2);
    assert_eq!((back.group, back.created), (StickId(1), false));
    assert!(log.asked(A).is_empty());
}

#[test]
fn idle_checks_have_no_effect_in_a_log_of_version_1() {
    let mut log = TestLog::new();
    visit(&mut log, &key(1));
    log.found(&[1], Status::Draining);
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Stale);
    assert_eq!(log.checked(A), Outcome::Stale);
    assert!(log.look(&key(1)).unwrap().returned);
    let bytes = try_read(&mut *log.state.snapshot()).unwrap();
    assert_eq!(bytes[0], 1, "every release reads it");
}

#[test]
fn a_snapshot_contains_the_idle_checks() {
    let mut log = small(2);
    visit(&mut log, &key(1));
    visit(&mut log, &key(2));
    return_to(&mut log, &key(1));
    assert_eq!(log.assign(A, &key(3), 1), Outcome::Fenced);
    log.checked(A);
    let bytes = try_read(&mut *log.state.snapshot()).unwrap();
    assert_eq!(bytes[0], 2);
    let mut other = TestLog::empty();
    other.state.restore(&mut &bytes[..]).unwrap();
    (other.index, other.time) = (log.index, log.time);
    assert_eq!(digest(&other.state), digest(&log.state));
    assert_eq!(other.asked(A), [] as [Key; 0]);
    assert_eq!(other.asked(B), [key(1), key(2)]);
    for log in [&mut log, &mut other] {
        log.checked(B);
        log.checked(C);
        assert!(log.given(A, &key(3), 1).created);
    }
    assert_eq!(digest(&other.state), digest(&log.state));
}

#[test]
fn a_new_client_with_several_connects_leaves_a_dead_server() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    log.given(A, &key(1), 1);
    log.given(B, &key(1), 1);
    log.found(&[1], Status::Draining);
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Stale, "older rules");
    log.state.use_version(Capability::StatusHistory.since());
    assert_eq!(unreached(&mut log, &key(1)), Outcome::Done);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    log.all_checked();
    assert_eq!(log.given(B, &key(1), 2).group, StickId(2));
}

#[test]
fn a_failover_without_a_connection_waits_as_long_as_a_connection_would() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    log.state.use_version(Capability::Failovers.since());
    visit(&mut log, &key(1));
    let fail_over = |log: &mut TestLog, version, to| {
        let (key, to) = (key(1), StickId(to));
        log.op(B, Op::FailOver { key, version, to })
    };
    let first = log.look(&key(1)).unwrap().version;
    assert_eq!(fail_over(&mut log, first, 2), Outcome::Fenced, "it is Up");
    log.found(&[1], Status::Draining);
    unreached(&mut log, &key(1));
    assert_eq!(fail_over(&mut log, first, 2), Outcome::Fenced);
    log.all_checked();
    assert_eq!(fail_over(&mut log, first, 2), Outcome::Done);
    let moved = log.look(&key(1)).unwrap();
    assert_eq!((moved.group, moved.made_by), (StickId(2), None));
    log.found(&[2], Status::Disabled);
    assert_eq!(fail_over(&mut log, moved.version, 3), Outcome::Fenced);
    log.passed();
    assert_eq!(fail_over(&mut log, first, 3), Outcome::Stale, "it is late");
    assert_eq!(fail_over(&mut log, moved.version, 3), Outcome::Done);
    assert_eq!([1, 2, 3].map(|it| log.sticks(it)), [0, 0, 1]);
}

#[test]
fn a_hang_up_removes_a_stick_unless_another_node_uses_it() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    log.state.use_version(Capability::HangUps.since());
    let versions = [0, 1, 2, 3].map(|it| log.given(A, &key(it), 1).version);
    log.given(B, &key(1), 2);
    log.retain_stick(A, &key(2), versions[2]);
    log.retain_stick(A, &key(3), versions[3]);
    for (key, version) in (0..).map(key).zip(versions) {
        assert_eq!(log.op(A, Op::HungUp { key, version }), Outcome::Done);
    }
    assert_eq!(log.assign(B, &key(2), 2), Outcome::Fenced);
    log.retain_stick(B, &key(3), versions[3]);
    log.all_checked();
    assert_eq!(
        [0, 1, 2, 3].map(|it| log.look(&key(it)).is_some()),
        [false, true, false, true]
    );
}

#[test]
fn a_stick_does_not_expire_when_a_hang_up_ends_its_retention() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    log.state.use_version(Capability::HangUps.since());
    let version = log.given(A, &key(1), 1).version;
    log.retain_stick(A, &key(1), version);
    log.pass(2 * EXPIRATION);
    let hung_up = Op::HungUp {
        key: key(1),
        version,
    };
    assert_eq!(log.op(A, hung_up), Outcome::Done);
    log.pass(50);
    // Node B routed a connection just before the hang-up, and reports it only now.
    assert_eq!(log.retain_stick(B, &key(1), version), Outcome::Done);
    log.all_checked();
    assert_eq!(log.look(&key(1)).unwrap().version, version);
}
