use super::fixtures::*;
use crate::stick_table::replicated::ops::*;
use tcpffee_raft::ids::NodeId;

#[test]
fn operations_of_other_nodes_are_ignored() {
    let mut log = TestLog::new();
    let stranger = NodeId(99);
    assert_eq!(
        log.set_config(stranger, &config_of(&[1, 9])),
        Outcome::Stale
    );
    assert_eq!(log.assign(stranger, &key(1), 1), Outcome::Stale);
    let down = Op::HealthStatuses(Vec::new());
    assert_eq!(log.op(stranger, down), Outcome::Stale);
    assert!(!log.state.agreed().members.contains_key(&stranger));
}

#[test]
fn before_the_first_membership_every_node_with_a_configuration_is_a_member() {
    let mut log = TestLog::empty();
    assert_eq!(log.assign(A, &key(1), 1), Outcome::Stale);
    assert_eq!(log.set_config(A, &config_of(&[1])), Outcome::Done);
    log.given(A, &key(1), 1);
    log.membership(&[A, B]);
    assert_eq!(log.set_config(C, &config_of(&[1])), Outcome::Stale);
    assert_eq!(log.state.agreed().members.len(), 1);
}

#[test]
fn retentions_expire_after_the_node_is_unregistered_and_a_new_retention_registers_it() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    log.pass(5000);
    let end = |boot| Op::Unregister { node: A, boot };
    assert_eq!(log.op(B, end(7)), Outcome::Stale, "another process");
    assert_eq!(log.expires(&key(1)), u64::MAX);
    assert_eq!(log.op(B, end(1)), Outcome::Done);
    let ended_at = log.index;
    assert_eq!(log.expires(&key(1)), 5000 + EXPIRATION);
    let member = log.state.agreed().members[&A].clone();
    assert_eq!(
        (member.unregistered_at.0, member.is_registered),
        (ended_at, false)
    );
    assert!(member.present);
    log.op(B, end(1));
    let again = log.state.agreed().members[&A].unregistered_at.0;
    assert_eq!(again, ended_at, "what has ended does not end again");
    log.retain_stick(A, &key(1), given.version);
    assert_eq!(log.expires(&key(1)), u64::MAX);
    assert!(log.state.agreed().members[&A].is_registered);
}

#[test]
fn a_member_that_leaves_retains_nothing_and_frees_its_bit() {
    let mut log = TestLog::new();
    let retained = log.given(C, &key(1), 1);
    log.retain_stick(C, &key(1), retained.version);
    log.given(C, &key(2), 1);
    let shared = log.given(C, &key(3), 1);
    log.given(A, &key(3), 1);
    log.pass(1000);
    log.membership(&[A, B]);
    assert_eq!(log.expires(&key(1)), 1000 + EXPIRATION);
    // The new stick of key 2 becomes active, because C may have connected without noticing its
    // removal.
    assert_eq!(log.look(&key(2)).unwrap().made_by, None);
    assert_eq!(log.expires(&key(2)), 1000 + EXPIRATION);
    assert_eq!(log.look(&key(3)).unwrap().made_by, Some(A));
    assert!(!log.state.agreed().members.contains_key(&C));
    // The new member D reuses C's bit in `Entry::nodes`, but must not inherit C's open connections
    // or connection attempts.
    let d = NodeId(20);
    log.membership(&[A, B, d]);
    log.set_config(d, &config_of(&[1, 2, 3]));
    let view = log.view(&key(1)).unwrap();
    assert_eq!(view.connections, 0);
    assert_eq!(log.give_up(d, &key(3), shared.version), Outcome::Done);
    assert!(log.look(&key(3)).is_some());
}

#[test]
fn an_absent_member_counts_again_after_it_sends_its_configuration() {
    let mut log = TestLog::new();
    log.set_config(C, &config_of(&[1, 2]));
    assert!(!log.group(3).takes_new);
    log.op(A, Op::Absent { node: C });
    assert!(!log.state.agreed().members[&C].present);
    assert!(log.group(3).takes_new);
    log.set_config(C, &config_of(&[1, 2]));
    assert!(!log.group(3).takes_new);
    let stranger = NodeId(99);
    let absent = Op::Absent { node: stranger };
    assert_eq!(log.op(A, absent), Outcome::Stale);
}

#[test]
fn sixty_four_members_have_a_bit_each() {
    let mut log = TestLog::empty();
    let nodes: Vec<NodeId> = (0..64).map(NodeId).collect();
    log.membership(&nodes);
    for &node in &nodes {
        log.set_config(node, &config_of(&[1]));
    }
    let given = log.given(nodes[0], &key(1), 1);
    for &node in &nodes {
        assert_eq!(
            log.retain_stick(node, &key(1), given.version),
            Outcome::Done
        );
    }
    let view = log.view(&key(1)).unwrap();
    assert_eq!(view.connections, 64);
    log.membership(&nodes[..1]);
    let next: Vec<NodeId> = (0..1).chain(100..163).map(NodeId).collect();
    log.membership(&next);
    let view = log.view(&key(1)).unwrap();
    assert_eq!(view.connections, 1);
}
