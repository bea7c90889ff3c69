//! Tests UDP clients that no server has answered. They keep their groups, but a full table evicts
//! them before all other clients.

use proptest::prelude::*;
use tcpffee_raft::ids::LogTime;

use super::fixtures::*;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::ops::*;
use crate::stick_table::replicated::snapshot::digest;

const POLICIES: [StickTableFull; 2] = [StickTableFull::Refuse, StickTableFull::Evict];

/// The idle time in milliseconds after which a stick beyond the table's limit gets an idle check.
const CHECK_DELAY_MS: u64 = 3_000;

fn limit(max_entries: u64, full: StickTableFull) -> MemberConfig {
    MemberConfig {
        max_entries,
        full,
        ..config_of(&[1, 2, 3])
    }
}

fn small(max_entries: u64, full: StickTableFull) -> TestLog {
    let mut log = TestLog::with_idle_checks(&limit(max_entries, full));
    log.state.use_version(Capability::UnansweredClients.since());
    log
}

/// Helpers that simulate the actions of clients. Each client is identified by a number.
impl TestLog {
    fn ask_udp(&mut self, number: u32, group: u32) -> Outcome {
        let (client, group) = (ClientKey::Key(key(number)), Some(StickId(group)));
        self.op(A, Op::AssignUnanswered { client, group })
    }

    fn deliver(&mut self, number: u32) -> Option<Outcome> {
        let key = key(number);
        let (version, activity) = (self.look(&key)?.version, LogTime(self.time));
        Some(self.op(
            A,
            Op::RenewUnanswered {
                key,
                version,
                activity,
            },
        ))
    }

    fn answer(&mut self, number: u32) -> Option<Outcome> {
        let version = self.look(&key(number))?.version;
        Some(self.renew(A, &key(number), version, self.time))
    }

    fn send(&mut self, number: u32) {
        std::assert_matches!(self.ask_udp(number, 1), Outcome::Entry(_));
        assert_eq!(self.deliver(number), Some(Outcome::Done));
    }

    fn visit(&mut self, number: u32) {
        self.given(A, &key(number), 1);
        assert_eq!(self.answer(number), Some(Outcome::Done));
    }

    fn is_unanswered(&self, number: u32) -> bool {
        self.state
            .entries
            .replica
            .is_unanswered(key(number).as_ref())
    }

    /// Returns the numbers of the clients from 0 to 99 that have a stick.
    fn known(&self) -> Vec<u32> {
        let has_entry = |&number: &u32| self.look(&key(number)).is_some();
        (0..100).filter(has_entry).collect()
    }

    /// Replaces the state with one restored from its own snapshot, and asserts that nothing has
    /// changed.
    fn restart(&mut self) {
        let was = digest(&self.state);
        let bytes = try_read(&mut *self.state.snapshot()).unwrap();
        self.state = TestLog::empty().state;
        self.state.restore(&mut &bytes[..]).unwrap();
        assert_eq!(digest(&self.state), was);
    }
}

#[test]
fn a_sender_keeps_its_group_for_an_expiration_and_retains_nothing() {
    let mut log = small(10, StickTableFull::Refuse);
    log.send(1);
    let version = log.look(&key(1)).unwrap().version;
    assert_eq!(log.move_to(A, &key(1), version, 2), Outcome::Stale);
    log.give_up(A, &key(1), version);
    log.pass(EXPIRATION - 1);
    log.deliver(1);
    log.restart();
    log.pass(EXPIRATION - 1);
    let view = log.view(&key(1)).unwrap();
    assert_eq!((view.provisional, view.connections), (false, 0));
    assert!(log.is_unanswered(1));
    log.pass(1);
    assert_eq!(log.look(&key(1)), None);
}

#[test]
fn only_an_established_connection_makes_a_client_answered() {
    let mut log = small(10, StickTableFull::Refuse);
    (1..=3).for_each(|number| log.send(number));
    let versions = [1, 2, 3].map(|number| log.given(B, &key(number), 1).version);
    let (returning, version) = (key(1), versions[0]);
    log.op(
        B,
        Op::Returned {
            key: returning,
            version,
        },
    );
    assert!((1..=3).all(|number| log.is_unanswered(number)));
    log.answer(1);
    log.retain_stick(A, &key(2), versions[1]);
    log.release(A, &key(3), versions[2], 0);
    for number in 1..=3 {
        log.deliver(number);
        assert!(!log.is_unanswered(number) && !log.look(&key(number)).unwrap().returned);
    }
}

#[test]
fn another_group_changes_nothing_about_answers() {
    let mut log = small(10, StickTableFull::Refuse);
    log.send(1);
    log.visit(2);
    log.down(&[1]);
    log.passed();
    for (number, is_unanswered) in [(1, true), (2, false)] {
        log.ask_udp(number, 2);
        log.deliver(number);
        assert_eq!(log.look(&key(number)).unwrap().group, StickId(2));
        assert_eq!(log.is_unanswered(number), is_unanswered);
    }
}

#[test]
fn a_sender_does_not_tie_its_client_to_a_dead_server() {
    let mut log = small(10, StickTableFull::Refuse);
    log.send(1);
    log.found(&[1], Status::Draining);
    let version = log.look(&key(1)).unwrap().version;
    log.op(
        B,
        Op::Unreached {
            key: key(1),
            version,
        },
    );
    log.deliver(1);
    log.all_checked();
    assert_eq!(log.given(B, &key(1), 2).group, StickId(2));
}

#[test]
fn new_clients_do_not_wait_for_the_eviction_of_senders() {
    for full in POLICIES {
        let mut log = small(3, full);
        log.visit(1);
        log.send(2);
        log.send(3);
        log.pass(CHECK_DELAY_MS);
        log.visit(4);
        assert_eq!(log.known(), [1, 2, 3, 4]);
        assert_eq!(log.asked(B), [key(2), key(3)]);
        log.all_checked();
        assert_eq!(log.known(), [1, 3, 4]);
        log.send(5);
        assert_eq!(log.known(), [1, 4, 5], "the next one was known to be idle");
    }
}

#[test]
fn a_sender_that_goes_on_stays_and_is_left_alone_for_a_while() {
    let mut log = small(1, StickTableFull::Evict);
    log.visit(1);
    log.send(2);
    for _ in 0..3 {
        log.pass(CHECK_DELAY_MS - 1);
        assert_eq!(log.asked(A), []);
        log.pass(1);
        assert_eq!(log.asked(A), [key(2)]);
        log.deliver(2);
        log.all_checked();
        assert_eq!(log.known(), [1, 2]);
    }
    log.pass(CHECK_DELAY_MS);
    log.all_checked();
    assert_eq!(log.known(), [1]);
}

#[test]
fn a_session_evicts_an_answered_client_only_when_it_is_answered() {
    let mut log = small(2, StickTableFull::Evict);
    log.visit(1);
    log.visit(2);
    log.send(3);
    log.all_checked();
    assert_eq!(log.known(), [1, 2, 3]);
    log.answer(3);
    log.restart();
    log.pass(CHECK_DELAY_MS);
    log.all_checked();
    assert_eq!(log.known(), [2, 3]);
}

#[test]
fn a_table_full_of_answered_clients_refuses_sessions() {
    let mut log = small(1, StickTableFull::Refuse);
    log.send(1);
    log.visit(2);
    assert_eq!(log.ask_udp(3, 1), Outcome::Full);
    assert_eq!(log.assign(A, &key(3), 1), Outcome::Full);
}

#[test]
fn under_a_lower_limit_each_first_answer_evicts_one_client() {
    let mut log = small(10, StickTableFull::Evict);
    (1..=5).for_each(|number| log.visit(number));
    for node in [A, B, C] {
        log.set_config(node, &limit(2, StickTableFull::Evict));
    }
    log.send(6);
    log.answer(6);
    log.pass(CHECK_DELAY_MS);
    log.all_checked();
    log.all_checked();
    assert_eq!(log.known(), [2, 3, 4, 5, 6]);
}

#[test]
#[ignore = "takes long"]
fn without_idle_checks_a_flood_is_stopped_and_connections_are_not() {
    let mut log = small(10, StickTableFull::Refuse);
    log.visit(1);
    let stopped_at = (1_000..10_000).find(|&number| {
        let is_stopped = log.ask_udp(number, 1) == Outcome::Fenced;
        log.deliver(number);
        is_stopped
    });
    assert!(stopped_at.is_some_and(|number| number < 6_000));
    log.visit(2);
    for _ in 0..4 {
        log.all_checked();
        log.pass(CHECK_DELAY_MS);
    }
    assert_eq!(
        (log.known(), log.state.entries.counts.entries),
        (vec![1, 2], 10)
    );
}

#[test]
fn older_versions_have_no_unanswered_clients() {
    let mut log = TestLog::with_idle_checks(&config_of(&[1]));
    assert_eq!(log.ask_udp(1, 1), Outcome::Stale);
    log.given(A, &key(1), 1);
    assert_eq!(log.deliver(1), Some(Outcome::Stale));
    log.state.use_version(Capability::UnansweredClients.since());
    log.deliver(1);
    assert!(log.is_unanswered(1));
    log.state.rules = Capability::IdleChecks.since();
    let bytes = try_read(&mut *log.state.snapshot()).unwrap();
    assert!(TestLog::empty().state.restore(&mut &bytes[..]).is_err());
}

const MOST: usize = 4;

/// Applies random client actions to a small table, and checks the table after each. The whole run
/// takes much less than one `expiration`, so no stick expires.
fn run(full: StickTableFull, steps: Vec<(u8, u32)>) {
    let mut log = small(MOST as u64, full);
    let answered = |log: &TestLog| {
        let known = log.known().into_iter();
        Vec::from_iter(known.filter(|&number| !log.is_unanswered(number)))
    };
    for (step, number) in steps {
        let mut expected = answered(&log);
        let is_new = log.look(&key(number)).is_none();
        match step {
            0..=2 => {
                let is_refused = log.ask_udp(number, 1) == Outcome::Full;
                let is_full = expected.len() >= MOST && full == StickTableFull::Refuse;
                assert_eq!(is_refused, is_new && is_full);
                log.deliver(number);
            }
            3 => {
                let is_given = matches!(log.assign(A, &key(number), 1), Outcome::Entry(_));
                assert!(is_given || expected.len() >= MOST);
                expected.extend(log.answer(number).map(|_| number));
            }
            4 => expected.extend(log.answer(number).map(|_| number)),
            5 => log.pass(500),
            6 => log.restart(),
            _ => drop(log.checked([A, B, C][number as usize % 3])),
        }
        expected.sort_unstable();
        expected.dedup();
        let found = answered(&log);
        assert!(found.iter().all(|number| expected.contains(number)));
        match full {
            StickTableFull::Refuse => assert_eq!(found, expected),
            StickTableFull::Evict => assert!(found.len() >= expected.len().min(MOST)),
        }
        assert_eq!(log.state.entries.answered(), found.len() as u64);
    }
    for _ in 0..3 {
        log.pass(CHECK_DELAY_MS);
        log.all_checked();
    }
    let most = match full {
        StickTableFull::Refuse => answered(&log).len().max(MOST),
        StickTableFull::Evict => MOST,
    };
    assert!(log.known().len() <= most, "{:?}", log.known());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn answered_clients_give_way_only_to_each_other_and_the_table_returns_to_its_limit(
        full in prop::sample::select(&POLICIES[..]),
        steps in prop::collection::vec((0_u8..10, 0_u32..12), 1..100),
    ) {
        run(full, steps);
    }
}
