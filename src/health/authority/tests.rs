//! Tests of the times at which a node gives up the health-check votes, and returns to them.

use super::Votes::*;
use super::*;

/// Simulates 1,000 s without health-check votes, with an election timeout of 10 s. Returns each
/// new state in which the node uses its own results, with the second at which the state began.
fn changes(has_lease: fn(u64) -> bool, leads: fn(u64) -> bool) -> Vec<(u64, Votes)> {
    let mut authority = Authority::default();
    let changes = (0..1_000).filter_map(|at| {
        let table = TableFacts {
            needs_votes: has_lease(at),
            leads: leads(at),
            has_resigned: authority.must_resign(),
            longest_election: Duration::from_secs(10),
        };
        let before = authority;
        authority = authority.next(
            Facts {
                table,
                ..Facts::default()
            },
            Millis(at * 1_000),
        );
        (authority != before && authority.source == Source::Substitute)
            .then_some((at, authority.votes))
    });
    changes.collect()
}

#[test]
fn votes_are_not_missing_while_the_node_is_cut_off_or_an_election_may_run() {
    assert_eq!(changes(|at| at > 100, |_| false), [(124, Missing)]);
}

#[test]
fn votes_that_are_back_count_when_they_are_renewed_or_have_had_time_for_that() {
    let [outdated, renewed] = [true, false].map(|votes_disable_passing| Facts {
        has_votes: true,
        votes_disable_passing,
        ..Facts::default()
    });
    let back = Replaced.next(outdated, Millis(0));
    assert_eq!(back.next(outdated, Millis(29_000)), Outdated(Millis(0)));
    assert_eq!(back.next(outdated, Millis(30_000)), Current);
    assert_eq!(back.next(renewed, Millis(1)), Current);
    assert_eq!(Current.next(outdated, Millis(0)), Current);
}

#[test]
fn a_leader_that_is_elected_again_at_once_stays() {
    assert_eq!(
        changes(|_| true, |at| at != 26),
        [
            (24, Missing),
            (25, Resigning),
            (26, Resigned(Millis(26_000))),
            (46, Replaced)
        ]
    );
}

#[test]
fn a_leader_that_is_elected_again_much_later_resigns_again() {
    let changes = changes(|_| true, |at| at <= 25 || at == 999);
    assert_eq!(changes[3..], [(122, Missing), (999, Resigning)]);
}
