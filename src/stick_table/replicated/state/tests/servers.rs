//! Tests how the log stores the numbers and names of groups (their labels), and the addresses of
//! host names.

use std::net::IpAddr;

use tcpffee_raft::ids::Index;

use super::claims::newest;
use super::fixtures::*;
use crate::groups::StickId;
use crate::groups::saved_groups::Label;
use crate::stick_table::replicated::ops::{GroupName, Op, Outcome};

#[test]
fn of_two_proposals_for_an_address_the_first_wins() {
    let mut log = newest();
    let (group, host, seen) = (StickId(1), 7, Index(0));
    let name = GroupName { group, host };
    let ips = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
    let outcomes =
        [(A, ips[0]), (C, ips[1])].map(|(node, ip)| log.op(node, Op::Address { name, ip, seen }));
    assert_eq!(outcomes, [Outcome::Done, Outcome::Stale]);
    let logged = log.state.entries.replica.roles().addresses[&name];
    assert_eq!(logged.value, ips[0]);
    let (ip, seen) = (ips[1], logged.at);
    assert_eq!(log.op(C, Op::Address { name, ip, seen }), Outcome::Done);
}

#[test]
fn labels_and_addresses_end_with_their_group() {
    let mut log = newest();
    let label = |id: u32| Label {
        number: StickId(id + 10).as_number(),
        name: None,
        targets: id.into(),
    };
    log.op(
        A,
        Op::Labels([1, 3, 9].map(|id| (StickId(id), label(id))).into()),
    );
    let (group, host) = (StickId(3), 7);
    let (name, ip) = (GroupName { group, host }, IpAddr::from([192, 0, 2, 1]));
    log.op(
        A,
        Op::Address {
            name,
            ip,
            seen: Index(0),
        },
    );
    let left = |log: &TestLog| {
        let roles = log.state.entries.replica.roles();
        (
            Vec::from_iter(roles.labels.keys().map(|id| id.0)),
            roles.addresses.len(),
        )
    };
    for node in [A, B, C] {
        assert_eq!(left(&log), (vec![1, 3], 1));
        log.set_config(node, &config_of(&[1, 2]));
    }
    log.op(A, Op::Passed(Index(u64::MAX)));
    assert_eq!(left(&log), (vec![1], 0));
}
