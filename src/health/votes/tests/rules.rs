//! Tests of each rule by which the nodes' health-check votes decide the state of a check.

use super::*;

#[test]
fn a_verdict_changes_with_more_than_half_of_the_live_nodes() {
    for (count, needed) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
        let mut votes = Votes::all_passing(count);
        for (to, before) in [(Failing, Passing), (Passing, Failing)] {
            for node in 1..=count {
                votes.vote(node, check(1), to);
                let expected = if node >= needed { to } else { before };
                let what = format!("{node} of {count} vote {to:?}");
                assert_eq!(votes.verdict(check(1)), Some(expected), "{what}");
            }
        }
    }
}

#[test]
fn half_of_the_nodes_change_nothing() {
    let mut votes = Votes::all_passing(4);
    votes.vote(1, check(1), Failing);
    votes.vote(2, check(1), Failing);
    assert_eq!(votes.verdict(check(1)), Some(Passing));
    votes.vote(3, check(1), Failing);
    votes.vote(3, check(1), Passing);
    votes.vote(2, check(1), Failing);
    assert_eq!(
        votes.verdict(check(1)),
        Some(Failing),
        "half is not enough to change back either"
    );
}

#[test]
fn nodes_without_the_check_do_not_count() {
    let mut votes = Votes::of_nodes(5);
    votes.register(1, &[(check(1), Passing), (check(2), Passing)]);
    votes.register(2, &[(check(2), Passing)]);
    votes.register(3, &[]);
    votes.vote(1, check(1), Failing);
    assert_eq!(
        votes.verdict(check(1)),
        Some(Failing),
        "the only node with the check decides alone"
    );
    votes.vote(1, check(2), Failing);
    assert_eq!(votes.verdict(check(2)), Some(Passing), "one of two");
}

#[test]
fn votes_of_nodes_that_are_not_alive_do_not_count() {
    let mut votes = Votes::all_passing(3);
    votes.vote(1, check(1), Failing);
    votes.set_alive(&[1, 2]);
    assert_eq!(votes.verdict(check(1)), Some(Passing), "one of two");
    votes.set_alive(&[1, 3]);
    assert_eq!(
        votes.verdict(check(1)),
        Some(Passing),
        "node 3 is alive without being registered"
    );
    votes.set_alive(&[1]);
    assert_eq!(votes.verdict(check(1)), Some(Failing), "one of one");
}

#[test]
fn a_node_that_was_not_alive_has_to_register_again() {
    let mut votes = Votes::all_passing(3);
    votes.vote(3, check(1), Failing);
    votes.set_alive(&[1, 2]);
    votes.set_alive(&[1, 2, 3]);
    assert_eq!(votes.vote(2, check(1), Failing), ReplyStatus::Done);
    assert_eq!(
        votes.verdict(check(1)),
        Some(Passing),
        "the vote of node 3 is outdated"
    );
    assert_eq!(votes.vote(3, check(1), Failing), ReplyStatus::NotRegistered);
    votes.register(3, &[(check(1), Failing)]);
    assert_eq!(votes.verdict(check(1)), Some(Failing));
}

#[test]
fn a_restarted_node_has_to_register_again() {
    let mut votes = Votes::all_passing(1);
    let fail = |boot| Command::ChangeVotes {
        node: NodeId(1),
        boot,
        changes: vec![(check(1), Some(Failing))],
    };
    assert_eq!(votes.0.apply(fail(BOOT + 1)), ReplyStatus::NotRegistered);
    assert_eq!(votes.verdict(check(1)), Some(Passing));
    let register = Command::Register {
        node: NodeId(1),
        boot: BOOT + 1,
        checks: vec![(check(1), Passing)],
    };
    assert_eq!(votes.0.apply(register), ReplyStatus::Done);
    assert_eq!(
        votes.0.apply(fail(BOOT)),
        ReplyStatus::NotRegistered,
        "a late command of the process before"
    );
    assert_eq!(votes.0.apply(fail(BOOT + 1)), ReplyStatus::Done);
    assert_eq!(votes.verdict(check(1)), Some(Failing));
}

#[test]
fn the_first_report_gives_the_first_verdict() {
    let mut votes = Votes::of_nodes(3);
    votes.register(1, &[(check(1), Failing)]);
    assert_eq!(votes.verdict(check(1)), Some(Failing), "never Up between");
    votes.register(2, &[(check(1), Passing)]);
    assert_eq!(votes.verdict(check(1)), Some(Failing), "one of two");
    votes.register(3, &[(check(1), Passing)]);
    assert_eq!(votes.verdict(check(1)), Some(Passing), "two of three");
}

#[test]
fn no_verdict_changes_before_the_leader_reports_live_nodes() {
    let mut votes = Votes(VoteState::default());
    votes.set_members(&[1, 2, 3]);
    for node in 1..=3 {
        votes.register(node, &[(check(1), Passing)]);
        votes.vote(node, check(1), Failing);
    }
    assert_eq!(votes.verdict(check(1)), Some(Passing));
    votes.set_alive(&[1, 2, 3]);
    assert_eq!(votes.verdict(check(1)), Some(Failing));
}

#[test]
fn a_verdict_is_forgotten_when_no_member_has_the_check() {
    let mut votes = Votes::of_nodes(2);
    votes.register(1, &[(check(1), Failing), (check(2), Passing)]);
    votes.register(2, &[(check(1), Failing)]);
    votes.set_alive(&[2]);
    votes.register(2, &[]);
    assert_eq!(
        votes.verdict(check(1)),
        Some(Failing),
        "node 1 still has it, alive or not"
    );
    votes.set_members(&[2]);
    let verdicts = (votes.verdict(check(1)), votes.verdict(check(2)));
    assert_eq!(verdicts, (None, None));
}

#[test]
fn a_node_that_drops_a_check_has_no_vote_on_it() {
    let mut votes = Votes::all_passing(2);
    votes.vote(1, check(1), Failing);
    let drop_check = Command::ChangeVotes {
        node: NodeId(2),
        boot: BOOT,
        changes: vec![(check(1), None), (check(2), Some(Failing))],
    };
    assert_eq!(votes.0.apply(drop_check), ReplyStatus::Done);
    assert_eq!(votes.verdict(check(1)), Some(Failing), "one of one");
    assert_eq!(
        votes.verdict(check(2)),
        Some(Failing),
        "the first vote on a new check"
    );
}

#[test]
fn removed_members_lose_their_votes() {
    let mut votes = Votes::all_passing(3);
    votes.vote(1, check(1), Failing);
    votes.set_members(&[1, 2]);
    assert_eq!(votes.verdict(check(1)), Some(Passing), "one of two");
    votes.set_members(&[1]);
    assert_eq!(votes.verdict(check(1)), Some(Failing), "one of one");
    assert_eq!(votes.0.alive, nodes(&[1]));
    let register = Command::Register {
        node: NodeId(2),
        boot: BOOT,
        checks: vec![(check(1), Passing)],
    };
    assert_eq!(votes.0.apply(register), ReplyStatus::NotRegistered);
    votes.set_alive(&[1, 2]);
    assert_eq!(votes.0.alive, nodes(&[1]));
}

#[test]
fn equal_checks_of_two_groups_have_their_own_verdicts() {
    let mut votes = Votes::of_nodes(1);
    let other = CheckKey {
        group: StickId(2),
        ..check(1)
    };
    votes.register(1, &[(check(1), Passing), (other, Passing)]);
    votes.vote(1, other, Failing);
    assert_eq!(
        (votes.verdict(check(1)), votes.verdict(other)),
        (Some(Passing), Some(Failing))
    );
}

#[test]
fn the_summary_lists_the_nodes() {
    let mut votes = Votes::all_passing(3);
    votes.vote(2, check(1), Failing);
    assert_eq!(
        votes.0.summary(check(1)),
        "failing on 00:00:00:00:00:02; passing on 00:00:00:00:00:01, 00:00:00:00:00:03"
    );
    votes.set_alive(&[]);
    assert_eq!(votes.0.summary(check(1)), "no node votes at present");
    assert_eq!(votes.0.votes(check(1)).count(), 3);
}

#[test]
fn clones_share_what_has_not_changed() {
    let mut votes = Votes::all_passing(3);
    let before = votes.0.clone();
    assert_eq!(before, votes.0);
    votes.vote(1, check(1), Failing);
    assert!(
        Arc::ptr_eq(&before.verdicts, &votes.0.verdicts),
        "no verdict has changed"
    );
    assert!(Arc::ptr_eq(
        &before.reports[&NodeId(2)],
        &votes.0.reports[&NodeId(2)]
    ));
    assert_eq!(
        before.votes(check(1)).next().map(|vote| vote.state),
        Some(Passing)
    );
}
