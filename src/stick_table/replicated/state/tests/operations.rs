use tcpffee_raft::ids::Index;

use super::fixtures::*;
use crate::groups::StickId;
use crate::stick_table::replicated::ops::*;

#[test]
fn only_its_maker_moves_an_entry_and_only_while_no_other_node_uses_it() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    assert_eq!(log.move_to(B, &key(1), given.version, 2), Outcome::Stale);
    assert_eq!(log.move_to(A, &key(1), Index(1), 2), Outcome::Stale);
    assert_eq!(log.move_to(A, &key(1), given.version, 77), Outcome::Stale);
    let Outcome::Entry(moved) = log.move_to(A, &key(1), given.version, 2) else {
        panic!("it is A's");
    };
    assert_eq!((moved.group, moved.version.0), (StickId(2), log.index));
    assert!(moved.provisional && !moved.created);
    assert_eq!(log.move_to(A, &key(1), given.version, 3), Outcome::Stale);
    assert_eq!((log.sticks(1), log.sticks(2)), (0, 1));
    log.given(B, &key(1), 1);
    assert_eq!(log.move_to(A, &key(1), moved.version, 3), Outcome::Stale);
    assert_eq!(log.state.entries.counts.moves, 1);
}

#[test]
fn a_second_connection_of_the_maker_pins_the_entry() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.given(A, &key(1), 1);
    assert_eq!(log.move_to(A, &key(1), given.version, 2), Outcome::Stale);
}

#[test]
fn an_active_entry_is_not_moved() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    assert_eq!(log.look(&key(1)).unwrap().made_by, Some(A));
    log.renew(A, &key(1), given.version, 0);
    assert_eq!(log.look(&key(1)).unwrap().made_by, None);
    assert_eq!(log.move_to(A, &key(1), given.version, 2), Outcome::Stale);
}

#[test]
fn an_entry_is_removed_when_all_its_users_have_given_up() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.given(B, &key(1), 1);
    assert_eq!(log.give_up(C, &key(1), given.version), Outcome::Done);
    assert_eq!(log.give_up(A, &key(1), given.version), Outcome::Done);
    assert_eq!(log.look(&key(1)).unwrap().made_by, Some(B), "B stands in");
    assert_eq!(log.give_up(B, &key(1), Index(1)), Outcome::Stale);
    assert_eq!(log.give_up(B, &key(1), given.version), Outcome::Done);
    assert!(log.look(&key(1)).is_none());
    assert_eq!(log.sticks(1), 0);
    let active = log.given(A, &key(2), 1);
    log.renew(A, &key(2), active.version, 0);
    log.give_up(A, &key(2), active.version);
    assert!(log.look(&key(2)).is_some());
}

#[test]
fn a_retained_entry_does_not_expire() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    log.retain_stick(B, &key(1), given.version);
    assert_eq!(log.expires(&key(1)), u64::MAX);
    log.pass(10 * EXPIRATION);
    log.release(A, &key(1), given.version, log.time);
    assert_eq!(log.expires(&key(1)), u64::MAX);
    let view = log.view(&key(1)).unwrap();
    assert_eq!((view.connections, view.expires_in), (1, None));
    log.release(B, &key(1), given.version, log.time);
    assert_eq!(log.expires(&key(1)), log.time + EXPIRATION);
}

#[test]
fn a_released_entry_lives_for_at_least_five_sixths_of_the_expiration() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    log.pass(10 * EXPIRATION);
    log.release(A, &key(1), given.version, 5);
    assert_eq!(log.expires(&key(1)), log.time + EXPIRATION / 6 * 5);
}

#[test]
fn activity_is_capped_at_now_and_never_shortens_a_life() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.pass(1000);
    log.renew(B, &key(1), given.version, 400);
    assert_eq!(log.expires(&key(1)), 400 + EXPIRATION);
    log.renew(A, &key(1), given.version, 300);
    assert_eq!(log.expires(&key(1)), 400 + EXPIRATION);
    log.renew(A, &key(1), given.version, u64::MAX);
    assert_eq!(log.expires(&key(1)), 1000 + EXPIRATION);
    assert_eq!(log.renew(A, &key(1), Index(1), 1000), Outcome::Stale);
    assert_eq!(log.renew(A, &key(2), given.version, 1000), Outcome::Stale);
}

#[test]
fn retentions_and_releases_of_an_earlier_process_do_not_count() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    let (key, version) = (key(1), given.version);
    log.retain_stick(A, &key, version);
    log.boots.insert(A, 2);
    let early = log.retain_stick(A, &key, version);
    assert_eq!(early, Outcome::Stale, "it has not stated anything yet");
    log.pass(1000);
    log.set_config(A, &config_of(&[1, 2, 3]));
    assert_eq!(log.expires(&key), 1000 + EXPIRATION);
    log.retain_stick(A, &key, version);
    log.boots.insert(A, 1);
    assert_eq!(log.retain_stick(A, &key, version), Outcome::Stale);
    assert_eq!(log.release(A, &key, version, 0), Outcome::Stale);
    assert_eq!(log.expires(&key), u64::MAX);
}

#[test]
fn a_removed_entry_disappears_when_every_node_knows() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    assert_eq!(log.remove(&key(1)), Outcome::Done);
    let removed_at = log.index;
    assert!(log.look(&key(1)).unwrap().removed);
    assert_eq!(log.fences(), [removed_at]);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    assert_eq!(log.retain_stick(B, &key(1), given.version), Outcome::Stale);
    assert_eq!(log.renew(B, &key(1), given.version, 0), Outcome::Stale);
    assert_eq!(log.remove(&key(1)), Outcome::Done);
    assert_eq!(log.fences(), [removed_at], "removed once");
    assert_eq!(log.release(A, &key(1), given.version, 0), Outcome::Done);
    log.passed();
    assert!(log.look(&key(1)).is_none() && log.fences().is_empty());
    assert!(log.given(B, &key(1), 2).created);
    assert_eq!(log.remove(&key(5)), Outcome::Done);
}

#[test]
fn the_fence_of_a_removal_ends_when_the_entry_expires() {
    let mut log = TestLog::new();
    log.given(A, &sliced(1, "x"), 1);
    log.remove(&sliced(1, "x"));
    assert!(log.state.entries.replica.latest_stick(ip(1)).is_none());
    log.pass(EXPIRATION);
    assert!(log.fences().is_empty());
}
