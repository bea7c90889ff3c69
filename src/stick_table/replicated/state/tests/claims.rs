//! Tests claims (requests to add clients that were served without a leader), operators' drain and
//! enable commands, and witnesses.

use tcpffee_raft::ids::LogTime;

use super::fixtures::*;
use crate::groups::{Status, StickId};
use crate::stick_table::Visits;
use crate::stick_table::replicated::ops::{Claim, GroupOrder, Op, Outcome, VERSION};

pub(super) fn newest() -> TestLog {
    let mut log = TestLog::new();
    log.state.use_version(VERSION);
    log
}

/// Makes client 1 connect to group 1 through node B, and reports that activity.
fn connect(log: &mut TestLog) {
    let version = log.given(B, &key(1), 1).version;
    let (key, activity) = (key(1), LogTime(log.time));
    let renew = Op::Renew {
        key,
        version,
        activity,
    };
    assert_eq!(log.op(B, renew), Outcome::Done);
}

/// Returns a claim for client 1 with group 2, from a node that lost the leader at the log's current
/// position and has just served the client.
fn claim(log: &TestLog, has_majority: bool) -> Claim {
    Claim {
        key: key(1),
        group: StickId(2),
        visits: Visits::Regular,
        idle_ms: Some(0),
        first_unseen: log.state.entries.next_serial,
        majority_since: has_majority.then_some(LogTime(log.time)),
    }
}

fn decided(log: &mut TestLog, claim: Claim) -> u32 {
    match log.op(A, Op::Claim(Box::new(claim))) {
        Outcome::Entry(given) => given.group.0,
        other => panic!("{other:?} in place of an entry"),
    }
}

#[test]
fn a_claim_replaces_an_entry_unless_a_majority_has_used_it_since() {
    for (is_known_before, is_used_since, expected) in [
        (false, false, 2),
        (true, false, 2),
        (false, true, 1),
        (true, true, 1),
    ] {
        let mut log = newest();
        if is_known_before {
            connect(&mut log);
        }
        let claim = claim(&log, true);
        log.pass(100);
        if is_used_since {
            connect(&mut log);
        }
        log.pass(100);
        let case = (is_known_before, is_used_since);
        assert_eq!(decided(&mut log, claim), expected, "{case:?}");
    }
}

#[test]
fn a_claim_beats_the_node_s_own_proposal_that_has_waited_for_a_leader() {
    for has_majority in [false, true] {
        let mut log = newest();
        let claim = claim(&log, has_majority);
        log.given(A, &key(1), 1);
        assert_eq!(decided(&mut log, claim), 2);
    }
}

#[test]
fn a_claim_for_a_disabled_group_leaves_a_usable_entry() {
    let mut log = newest();
    connect(&mut log);
    let mut config = config_of(&[1, 2, 3]);
    config.groups[1].status = Status::Disabled;
    log.set_config(C, &config);
    let claim = claim(&log, false);
    assert_eq!(decided(&mut log, claim), 1);
}

#[test]
fn an_entry_that_has_expired_on_a_node_alone_ends_soon_unless_it_is_used() {
    for is_used in [false, true] {
        let mut log = newest();
        connect(&mut log);
        let expires = |log: &TestLog| {
            let replica = &log.state.entries.replica;
            replica.stick(key(1).as_ref()).map(|seen| seen.expires)
        };
        let before = expires(&log).unwrap();
        let expire = Op::Expire {
            key: key(1),
            serial: log.state.entries.next_serial - 1,
            expires: before,
        };
        assert_eq!(log.op(A, expire), Outcome::Done);
        log.pass(before.0 / 6);
        if is_used {
            connect(&mut log);
        }
        log.pass(before.0 / 2);
        assert_eq!(expires(&log).is_some(), is_used);
    }
}

#[test]
fn enable_overrides_what_a_dead_node_has_stated() {
    let mut log = newest();
    let mut config = config_of(&[1, 2, 3]);
    config.groups[0].status = Status::Draining;
    log.set_config(C, &config);
    assert!(!log.state.agreed().takes_new(StickId(1)));
    let order = GroupOrder {
        is_hold: false,
        group: 77,
        status: Some(Status::Up),
        kept: None,
    };
    let number = StickId(1);
    log.op(A, Op::Order { order, number });
    assert!(log.state.agreed().takes_new(StickId(1)));
    assert_eq!(log.state.entries.replica.roles().orders[&77].order, order);
}

#[test]
fn a_witness_has_no_say_even_if_it_was_a_proxy() {
    let mut log = newest();
    log.membership(&[A, C]);
    log.set_config(C, &config_of(&[1]));
    log.op(C, Op::Witness);
    let mut config = config_of(&[1, 2, 3]);
    config.expiration_ms += 1;
    config.groups[2].backup = true;
    log.set_config(A, &config);
    let agreed = log.state.agreed();
    assert_eq!(agreed.expiration_ms, config.expiration_ms);
    assert!(agreed.takes_new(StickId(2)) && agreed.groups[&StickId(3)].backup);
}
