//! Tests the operator's commands that move a client to another group.

use super::fixtures::*;
use crate::groups::StickId;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::ops::{Op, Outcome};

/// Creates a cluster in which client 1 has group 1. If `is_retained`, the client has an open connection
/// on node B; otherwise that connection has closed.
fn with_client(is_retained: bool) -> TestLog {
    let mut log = TestLog::with_idle_checks(&config_of(&[1, 2, 3]));
    log.state.use_version(Capability::Questions.since());
    let version = log.given(B, &key(1), 1).version;
    if is_retained {
        log.retain_stick(B, &key(1), version);
    } else {
        log.renew(B, &key(1), version, 0);
    }
    log
}

fn place(log: &mut TestLog, client: u32, group: u32, close: bool) -> Result<u32, Outcome> {
    let (key, group) = (key(client), StickId(group));
    match log.op(A, Op::Place { key, group, close }) {
        Outcome::Entry(entry) => Ok(entry.group.0),
        other => Err(other),
    }
}

#[test]
fn an_idle_client_moves_when_all_nodes_have_checked() {
    let mut log = with_client(false);
    assert_eq!(place(&mut log, 1, 2, false), Err(Outcome::Fenced));
    log.checked(A);
    log.checked(B);
    assert_eq!(place(&mut log, 1, 2, false), Err(Outcome::Fenced));
    log.checked(C);
    assert_eq!(place(&mut log, 1, 2, false), Ok(2));
    assert_eq!(log.given(C, &key(1), 3).group, StickId(2));
    assert_eq!((log.sticks(1), log.sticks(2)), (0, 1));
}

#[test]
fn a_connection_that_begins_meanwhile_keeps_the_client_where_it_is() {
    let mut log = with_client(false);
    assert_eq!(place(&mut log, 1, 2, false), Err(Outcome::Fenced));
    let given = log.given(C, &key(1), 3);
    assert_eq!(given.group, StickId(1));
    log.retain_stick(C, &key(1), given.version);
    log.all_checked();
    assert_eq!(place(&mut log, 1, 2, false), Err(Outcome::Stale));
    assert_eq!(place(&mut log, 1, 1, false), Ok(1));
}

#[test]
fn with_close_the_client_waits_for_all_nodes_even_if_the_operator_is_gone() {
    let mut log = with_client(true);
    let old = log.look(&key(1)).unwrap().version;
    assert_eq!(place(&mut log, 1, 2, true), Err(Outcome::Fenced));
    assert_eq!(log.retain_stick(B, &key(1), old), Outcome::Stale);
    log.checked(A);
    log.checked(C);
    assert_eq!(log.assign(C, &key(1), 3), Outcome::Fenced);
    log.checked(B);
    assert_eq!(log.given(C, &key(1), 3).group, StickId(2));
}

#[test]
fn an_unknown_client_gets_a_stick_but_only_of_a_usable_group() {
    let mut log = with_client(false);
    assert_eq!(place(&mut log, 2, 9, false), Err(Outcome::NotUp));
    assert_eq!(place(&mut log, 2, 3, false), Ok(3));
    assert_eq!(log.given(B, &key(2), 1).group, StickId(3));
}

#[test]
fn the_new_process_of_an_upgrade_has_to_close_the_connections() {
    let mut log = with_client(true);
    assert_eq!(place(&mut log, 1, 2, true), Err(Outcome::Fenced));
    log.boots.insert(B, 2);
    log.set_config(B, &config_of(&[1, 2, 3]));
    log.checked(A);
    log.checked(C);
    assert_eq!(log.assign(C, &key(1), 3), Outcome::Fenced);
    log.checked(B);
    assert_eq!(log.given(C, &key(1), 3).group, StickId(2));
}
