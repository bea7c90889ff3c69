//! Tests of which check states a node reports, which nodes a leader considers alive, and when a
//! node warns that it disagrees with the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::config::HealthCheck;
use crate::health::test_support::tcp_check;
use crate::health::votes::command::MAX_CHECKS;
use crate::health::votes::node::{Disagreements, live_members, pending_votes};
use crate::util::clock::{Clock, Millis};
use crate::util::liveness::Liveness;

const THIS_NODE: NodeId = NodeId(1);

fn states(checks: &[(CheckKey, CheckState)]) -> BTreeMap<CheckKey, CheckState> {
    checks.iter().copied().collect()
}

fn pending(votes: &Votes, own: &BTreeMap<CheckKey, CheckState>) -> Option<Command> {
    pending_votes(&votes.0, THIS_NODE, BOOT, own)
}

#[test]
fn a_node_registers_once_and_again_after_it_was_not_alive() {
    let own = states(&[(check(1), Failing)]);
    let mut votes = Votes::of_nodes(2);
    for _ in 0..2 {
        let command = pending(&votes, &own).expect("it is not registered yet");
        assert!(matches!(command, Command::Register { .. }), "{command:?}");
        votes.0.apply(command);
        assert_eq!(pending(&votes, &own), None);
        votes.set_alive(&[2]);
    }
    votes.set_alive(&[1, 2]);
    let command = pending(&votes, &own).expect("it was unregistered");
    assert!(matches!(command, Command::Register { .. }), "{command:?}");
}

#[test]
fn a_node_without_checks_registers_too() {
    let mut votes = Votes::of_nodes(1);
    let command = pending(&votes, &states(&[])).expect("it is not registered yet");
    votes.0.apply(command);
    assert_eq!(pending(&votes, &states(&[])), None);
}

#[test]
fn only_changes_are_reported() {
    let mut votes = Votes::of_nodes(1);
    votes.register(
        1,
        &[
            (check(1), Passing),
            (check(2), Passing),
            (check(3), Failing),
        ],
    );
    let own = states(&[
        (check(2), Failing),
        (check(3), Failing),
        (check(4), Passing),
    ]);
    let expected = Command::ChangeVotes {
        node: THIS_NODE,
        boot: BOOT,
        changes: vec![
            (check(1), None),
            (check(2), Some(Failing)),
            (check(4), Some(Passing)),
        ],
    };
    assert_eq!(pending(&votes, &own), Some(expected.clone()));
    votes.0.apply(expected);
    assert_eq!(pending(&votes, &own), None);
}

#[test]
fn a_node_that_is_not_a_member_reports_nothing() {
    let mut votes = Votes::of_nodes(1);
    votes.set_members(&[2]);
    assert_eq!(pending(&votes, &states(&[(check(1), Failing)])), None);
}

#[test]
fn many_checks_are_reported_in_several_commands() {
    let checks = (0..2 * MAX_CHECKS as u64 + 5).map(|number| (check(number), Failing));
    let own: BTreeMap<_, _> = checks.collect();
    let mut votes = Votes::of_nodes(1);
    let mut commands = 0;
    while let Some(command) = pending(&votes, &own) {
        assert_eq!(votes.0.apply(command), ReplyStatus::Done);
        commands += 1;
    }
    assert_eq!(commands, 3);
    assert_eq!(votes.0.verdicts.len(), own.len());
}

/// Returns the members that node 1 considers alive after it has been leader for `led_ms`.
/// `silent_ms` gives each node's time since its last Raft message, or `None` if it has sent none.
fn live(votes: &Votes, led_ms: u64, silent_ms: &[(u64, Option<u64>)]) -> BTreeSet<NodeId> {
    let mut liveness = Liveness::default();
    let silent = || silent_ms.iter().map(|&(node, ms)| (NodeId(node), ms));
    liveness.update(Millis(0), silent());
    liveness.update(Millis(led_ms), silent());
    live_members(&votes.0, THIS_NODE, &liveness)
}

#[test]
fn nodes_heard_within_three_seconds_are_alive_and_so_is_the_leader() {
    let votes = Votes::of_nodes(4);
    let silent = [(2, Some(2_999)), (3, Some(3_000)), (4, None)];
    assert_eq!(live(&votes, 60_000, &silent), nodes(&[1, 2]));
}

#[test]
fn with_a_new_leader_silent_nodes_keep_their_status_at_first() {
    let mut votes = Votes::of_nodes(3);
    votes.set_alive(&[1, 2]);
    let silent = [(2, None), (3, None)];
    assert_eq!(live(&votes, 2_999, &silent), nodes(&[1, 2]));
    assert_eq!(live(&votes, 3_000, &silent), nodes(&[1]));
}

#[test]
fn after_a_pause_of_the_leader_silent_nodes_keep_their_status_at_first() {
    let mut votes = Votes::of_nodes(3);
    votes.set_alive(&[1, 2, 3]);
    // The leader was paused for a minute, and has since received messages only from node 2.
    let alive = |ran_ms: u64| live(&votes, ran_ms, &[(2, Some(10)), (3, Some(60_000 + ran_ms))]);
    assert_eq!(alive(0), nodes(&[1, 2, 3]));
    assert_eq!(alive(2_999), nodes(&[1, 2, 3]));
    assert_eq!(alive(3_000), nodes(&[1, 2]));
}

#[test]
fn only_members_are_alive() {
    let votes = Votes::of_nodes(1);
    assert_eq!(live(&votes, 0, &[(9, Some(1))]), nodes(&[1]));
}

#[test]
fn a_node_reports_a_long_disagreement_with_other_live_nodes() {
    let definition = HealthCheck {
        interval: Duration::from_secs(2),
        ..tcp_check(Duration::from_secs(1))
    };
    let mut votes = Votes::all_passing(3);
    votes.vote(1, check(1), Failing);
    let (start, mut disagreements) = (Clock::start().now(), Disagreements::default());
    let after = |seconds| start + Duration::from_secs(seconds);
    let message = |disagreements: &Disagreements, votes: &Votes, seconds| {
        let check = (check(1), &definition);
        disagreements.message(&votes.0, THIS_NODE, check, Failing, after(seconds))
    };
    let own = states(&[(check(1), Failing)]);
    disagreements.update(&votes.0, &own, start);
    disagreements.update(&votes.0, &own, after(9));
    assert_eq!(
        message(&disagreements, &votes, 16),
        None,
        "not longer than (3 + 5) × 2 s"
    );
    assert_eq!(
        message(&disagreements, &votes, 17).as_deref(),
        Some(
            "health check TCP (0000000000000001): failing on this node for 17 s, but \
             passing by the cluster's vote (failing on 00:00:00:00:00:01; passing on \
             00:00:00:00:00:02, 00:00:00:00:00:03); check the connection from this node to the \
             server"
        )
    );
    let slow = HealthCheck {
        timeout: Duration::from_secs(10),
        ..definition.clone()
    };
    for (seconds, is_reported) in [(80, false), (81, true)] {
        let check = (check(1), &slow);
        let found = disagreements.message(&votes.0, THIS_NODE, check, Failing, after(seconds));
        assert_eq!(found.is_some(), is_reported, "a run may take 10 s");
    }
    votes.set_alive(&[1]);
    votes.set_alive(&[1, 2, 3]);
    votes.0.verdicts = Arc::new(states(&[(check(1), Passing)]));
    assert_eq!(
        message(&disagreements, &votes, 17),
        None,
        "no other node's vote counts"
    );
    votes.register(2, &[(check(1), Passing)]);
    assert!(message(&disagreements, &votes, 17).is_some());
    disagreements.update(&votes.0, &states(&[(check(1), Passing)]), after(18));
    disagreements.update(&votes.0, &own, after(19));
    assert_eq!(
        message(&disagreements, &votes, 20),
        None,
        "it has agreed in between"
    );
    disagreements.update(&votes.0, &states(&[]), after(40));
    assert_eq!(
        message(&disagreements, &votes, 40),
        None,
        "it no longer has the check"
    );
}
