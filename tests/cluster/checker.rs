//! The checker accepts what a correct cluster can do, and finds small violations.

use std::time::Duration;

use crate::support::cluster::checker::check_history;
use crate::support::cluster::history::{ConnectionResult, Fault, History, NEVER, Outage, Outcome};

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// A connection of key 7 at node 1, which is closed as soon as it has its group.
fn result(started: f64, finished: f64, group: u32) -> ConnectionResult {
    ConnectionResult {
        key: 7,
        node: 1,
        started: seconds(started),
        finished: seconds(finished),
        active_until: seconds(finished),
        outcome: Outcome::Group(group),
    }
}

/// A history with an expiration of 10 s.
fn history(results: &[ConnectionResult]) -> History {
    History {
        expiration: seconds(10.0),
        results: results.to_vec(),
        ..History::default()
    }
}

fn outage(group: u32, from: f64, until: f64) -> Outage {
    Outage {
        group,
        from: seconds(from),
        until: seconds(until),
    }
}

fn violations(history: &History) -> usize {
    check_history(history).violations.len()
}

#[test]
fn one_group_all_the_time_is_correct() {
    let report = check_history(&history(&[result(0.0, 1.0, 2), result(3.0, 3.1, 2)]));
    assert_eq!((report.violations.len(), report.moves), (0, 0));
    assert_eq!((report.keys, report.served), (1, 2));
}

#[test]
fn two_groups_at_the_same_time_are_a_violation() {
    assert_eq!(
        violations(&history(&[result(0.0, 1.0, 1), result(0.1, 0.9, 2)])),
        1
    );
}

#[test]
fn two_keys_may_have_two_groups() {
    let other = ConnectionResult {
        key: 8,
        ..result(0.0, 1.0, 1)
    };
    assert_eq!(violations(&history(&[other, result(0.0, 1.0, 2)])), 0);
}

#[test]
fn another_group_after_expiration_is_correct() {
    let report = check_history(&history(&[result(0.0, 1.0, 1), result(11.1, 11.2, 2)]));
    assert_eq!((report.violations.len(), report.moves), (0, 1));
}

#[test]
fn another_group_just_before_expiration_is_a_violation() {
    assert_eq!(
        violations(&history(&[result(0.0, 1.0, 1), result(10.5, 10.9, 2)])),
        1
    );
}

#[test]
fn a_connection_that_spans_the_expiration_may_have_either_group() {
    assert_eq!(
        violations(&history(&[result(0.0, 1.0, 1), result(10.5, 11.5, 2)])),
        0
    );
}

#[test]
fn an_open_connection_keeps_the_entry() {
    let open = ConnectionResult {
        active_until: seconds(30.0),
        ..result(0.0, 1.0, 1)
    };
    assert_eq!(violations(&history(&[open, result(39.0, 39.5, 2)])), 1);
    assert_eq!(violations(&history(&[open, result(40.1, 40.5, 2)])), 0);
}

#[test]
fn another_group_while_the_first_was_out_is_correct() {
    let mut history = history(&[result(0.0, 1.0, 1), result(3.0, 3.5, 2)]);
    history.outages = vec![outage(1, 2.0, NEVER.as_secs_f64() / 2.0)];
    assert_eq!(violations(&history), 0);
    history.outages = vec![outage(2, 2.0, 4.0)];
    assert_eq!(violations(&history), 1, "another group was out");
    history.outages = vec![outage(1, 3.6, 4.0)];
    assert_eq!(violations(&history), 1, "it was out too late");
}

#[test]
fn an_outage_that_ended_earlier_does_not_excuse_another_group() {
    let mut history = history(&[result(2.0, 3.0, 1), result(4.0, 4.5, 2)]);
    history.outages = vec![outage(1, 0.5, 1.5)];
    assert_eq!(violations(&history), 1);
}

#[test]
fn a_key_that_was_moved_must_not_return() {
    let mut history = history(&[
        result(0.0, 1.0, 1),
        result(3.0, 3.5, 2),
        result(4.0, 4.5, 1),
    ]);
    history.outages = vec![outage(1, 2.0, 3.2)];
    let report = check_history(&history);
    assert_eq!(report.violations.len(), 1);
    assert_eq!(report.violations[0].results.len(), 3);
}

#[test]
fn overlapping_connections_are_correct_if_any_order_explains_them() {
    let mut history = history(&[
        result(0.0, 1.0, 1),
        result(2.0, 6.0, 2),
        result(2.1, 6.1, 1),
        result(7.0, 8.0, 2),
    ]);
    history.outages = vec![outage(1, 3.0, 5.0)];
    assert_eq!(violations(&history), 0, "1, 1, out, 2, 2");
    history.results[3] = result(7.0, 8.0, 1);
    assert_eq!(violations(&history), 1, "2 was never out");
}

#[test]
fn connections_just_before_a_node_was_lost_count_for_half_of_expiration() {
    let mut history = history(&[result(0.0, 1.0, 1), result(6.0, 6.5, 2)]);
    assert_eq!(violations(&history), 1);
    let fault = |node| Fault {
        node,
        from: seconds(1.5),
        until: seconds(3.0),
    };
    history.faults = vec![fault(2)];
    assert_eq!(violations(&history), 1, "another node was lost");
    history.faults = vec![fault(1)];
    assert_eq!(violations(&history), 0);
    history.results[1] = result(4.0, 4.5, 2);
    assert_eq!(violations(&history), 1, "too early for half of it");
}

#[test]
fn connections_without_a_group_are_ignored() {
    let refused = ConnectionResult {
        outcome: Outcome::Reset,
        ..result(0.0, 1.0, 0)
    };
    let history = history(&[refused, result(2.0, 3.0, 1)]);
    assert_eq!(check_history(&history).served, 1);
    assert_eq!(history.count(|outcome| outcome == Outcome::Reset), 1);
}
