//! Tests the decision table in docs/UDP.md. Times are in milliseconds. The server's behaviour
//! changes at 60,000, its checks fail from 61,000 on, and the session is evaluated at 70,000.

use super::FlowStep::{Confirm, Continue, FailOver, Follow};
use super::*;

const CHANGE: u64 = 60_000;
const NOW: Millis = Millis(70_000);
const KEEP: FlowStep = Confirm { keeps: true };
const LOST: FlowStep = FlowStep::End(End::TargetLost);

/// Returns a session whose client sends a datagram every `gap` ms, from `from` until `NOW`. The
/// server answers the datagrams that are sent before `answered_until`.
fn session(from: u64, gap: usize, answered_until: u64) -> Flow {
    let mut exchange = Exchange::new(Millis(from));
    for at in (from..=NOW.0).step_by(gap) {
        exchange.note_datagram(Millis(at));
        if at < answered_until {
            exchange.note_answers(1, true, Millis(at));
        }
    }
    Flow {
        exchange,
        last_datagram: NOW,
        is_established: exchange.answered.is_some(),
        is_movable: false,
        udp_timeout: Duration::from_secs(30),
        connect_timeout: Duration::from_secs(5),
        expiration: Duration::from_secs(60),
        target_answered: exchange.last_answer(),
        target_refused: None,
        failing: None,
        is_served: true,
        has_other_service: false,
        can_follow: true,
        is_replaced: false,
        can_leave: true,
        holds_up_stop: false,
    }
}

fn fail(flow: &mut Flow, reply: Reply) {
    let passed_at = Millis(CHANGE);
    flow.exchange.note_checks(passed_at);
    flow.failing = Some(Failing {
        checks: Some(FailedChecks {
            passed_at,
            since: Millis(CHANGE + 1_000),
            reply,
        }),
        group_answered: flow.target_answered,
        port_expects_answers: flow.target_answered.is_some(),
        ignores_all: None,
    });
}

fn answer_others(flow: &mut Flow, at: Millis) {
    flow.target_answered = Some(at);
    fail(flow, Reply::Negative);
}

#[test]
fn each_kind_of_traffic_leaves_only_a_server_that_is_gone() {
    let question = Flow {
        target_answered: Some(Millis(CHANGE)),
        ..session(67_000, 5_000, 0)
    };
    let one_way = session(0, 100, 0);
    let answered_once = session(0, 100, 500);
    let two_way = session(0, 100, CHANGE);
    let keep_alives = session(0, 25_000, 1);
    let kinds = [question, one_way, answered_once, two_way, keep_alives];
    let stay = [KEEP, KEEP, Continue, Continue, Continue];
    let frozen = [FailOver, KEEP, Continue, FailOver, Continue];
    let follow = [Follow, Follow, LOST, LOST, LOST];
    type Change = fn(&mut Flow);
    let cases: [(&str, Change, _); 11] = [
        ("silent", |_| (), stay),
        (
            "silent, and the check is refused",
            |it| fail(it, Reply::Negative),
            frozen,
        ),
        ("frozen", |it| fail(it, Reply::Missing), frozen),
        ("switched off", |it| fail(it, Reply::Gone), [FailOver; 5]),
        ("it answers others", |it| answer_others(it, NOW), stay),
        (
            "crashed",
            |it| {
                fail(it, Reply::Negative);
                it.target_refused = Some(NOW);
            },
            [FailOver; 5],
        ),
        (
            "no other group",
            |it| {
                fail(it, Reply::Gone);
                it.can_leave = false;
            },
            stay,
        ),
        (
            "only other nodes fail it",
            |it| it.failing = Some(Failing::default()),
            stay,
        ),
        ("replaced", |it| it.is_replaced = true, follow),
        ("disabled", |it| it.is_served = false, follow),
        (
            "stop",
            |it| it.holds_up_stop = true,
            [FlowStep::End(End::Shutdown); 5],
        ),
    ];
    for (name, change, expected) in cases {
        for (mut flow, expected) in kinds.into_iter().zip(expected) {
            change(&mut flow);
            assert_eq!(flow.judge(NOW), expected, "{name}: {flow:?}");
            assert!(flow.next_look(NOW) > NOW, "{name}: {flow:?}");
        }
    }
}

#[test]
fn a_session_stays_with_a_server_that_still_answers_it() {
    let mut flow = session(0, 100, NOW.0);
    (flow.is_replaced, flow.is_served, flow.holds_up_stop) = (true, false, true);
    fail(&mut flow, Reply::Gone);
    assert_eq!(flow.judge(NOW), Continue);
    assert_eq!(flow.judge(Millis(100_000)), FlowStep::End(End::UdpTimeout));
}

#[test]
fn a_question_gets_time_for_its_answer() {
    let mut flow = session(69_000, 5_000, 0);
    answer_others(&mut flow, Millis(CHANGE));
    assert_eq!(
        [70_999, 71_000].map(|at| flow.judge(Millis(at))),
        [KEEP, FailOver]
    );
    flow.failing.as_mut().unwrap().ignores_all = Some(Millis(65_000));
    assert_eq!(
        flow.judge(NOW),
        FailOver,
        "no other question was answered either"
    );
    (flow.failing, flow.is_replaced) = (None, true);
    assert_eq!(
        [70_999, 71_000].map(|at| flow.judge(Millis(at))),
        [Continue, Follow]
    );
}

#[test]
fn a_stream_that_begins_at_a_working_server_that_fails_its_check_stays() {
    let mut flow = session(66_000, 20, 0);
    answer_others(&mut flow, Millis(65_000));
    assert_eq!(flow.judge(NOW), KEEP);
    fail(&mut flow, Reply::Missing);
    assert_eq!(flow.judge(NOW), FailOver, "it has frozen since");
}

#[test]
fn a_server_that_answers_seldom_gets_more_time() {
    let mut flow = session(0, 100, 55_000);
    flow.exchange.note_answers(1, true, Millis(CHANGE));
    for at in [CHANGE + 1_000, CHANGE + 2_000] {
        flow.exchange.note_datagram(Millis(at));
    }
    fail(&mut flow, Reply::Missing);
    assert_eq!(
        [70_499, 70_500].map(|at| flow.judge(Millis(at))),
        [Continue, FailOver]
    );
}

#[test]
fn a_new_client_is_not_tied_to_a_server_that_refuses_others() {
    let mut flow = session(NOW.0, 100, 0);
    let on_trial = Confirm { keeps: false };
    assert_eq!(
        [NOW, NOW + TRIAL].map(|at| flow.judge(at)),
        [on_trial, KEEP]
    );
    flow.target_refused = Some(Millis(69_000));
    assert_eq!(flow.judge(NOW + TRIAL), on_trial);
    flow.is_movable = true;
    assert_eq!(
        [NOW, Millis(71_200)].map(|at| flow.judge(at)),
        [FailOver, KEEP]
    );
}

#[test]
fn slow_questions_leave_a_server_whose_check_fails_long_after_it_has_hung() {
    for (from, gap, answered_until) in [
        (50_000, 3_000, 51_000),
        (52_000, 3_000, 0),
        (0, 12_000, 45_000),
    ] {
        let mut flow = session(from, gap, answered_until);
        answer_others(&mut flow, Millis(50_000));
        assert_eq!(flow.judge(NOW), FailOver, "{flow:?}");
    }
    let mut sender = session(0, 12_000, 0);
    answer_others(&mut sender, Millis(50_000));
    assert_eq!(
        sender.judge(NOW),
        KEEP,
        "it was never answered while all was well"
    );
}

#[test]
fn keep_alives_neither_delay_a_failover_nor_cause_one() {
    let tunnel = |events: &[(u64, bool)]| {
        let mut flow = session(0, 100_000, 1);
        for &(at, is_answered) in events {
            flow.exchange.note_datagram(Millis(at));
            if is_answered {
                flow.exchange.note_answers(1, true, Millis(at));
            }
        }
        answer_others(&mut flow, Millis(50_000));
        flow.judge(NOW)
    };
    assert_eq!(
        tunnel(&[
            (30_000, false),
            (39_500, true),
            (63_000, false),
            (68_000, false)
        ]),
        FailOver
    );
    assert_eq!(
        tunnel(&[
            (15_000, false),
            (30_000, true),
            (45_000, false),
            (60_000, false)
        ]),
        Continue
    );
}
