//! Tests of how the Raft log stores each node's report that it can serve clients ([`Offer`]).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::proposals::ReplyCallback;

use super::*;
use crate::health::checks::{Checks, SharedChecks};
use crate::health::votes::codec::decode_command;
use crate::health::votes::node::pending_votes;
use crate::health::votes::{Offer, Offers, SharedVotes, VoteLog, Voter};
use crate::util::clock::Millis;

fn report(votes: &mut Votes, node: u64, boot: u64, offer: &Offer) {
    let mut own = BTreeMap::from([(check(1), Passing)]);
    offer.add_to(&mut own, &votes.0, NodeId(node));
    let command = pending_votes(&votes.0, NodeId(node), boot, &own);
    let status = votes.0.apply(command.expect("the log lacks it"));
    assert_eq!(status, ReplyStatus::Done);
}

/// Returns the health-check votes of three nodes. Only node 1 reports that it can serve clients, as
/// if the other nodes ran an older version. Also returns the expected result of
/// `VoteState::offers`.
fn one_offer() -> (Votes, Offers) {
    let mut votes = Votes::all_passing(3);
    let unreachable = BTreeSet::from([StickId(1), StickId(u32::MAX)]);
    let offers = Offers::from([(NodeId(1), unreachable.clone())]);
    report(&mut votes, 1, BOOT, &Offer::Serves { unreachable });
    (votes, offers)
}

#[test]
fn an_offer_changes_no_verdict_and_can_be_withdrawn() {
    let (mut votes, offers) = one_offer();
    assert_eq!(votes.0.offers(NodeId(2)), offers);
    assert_eq!(votes.verdict(check(1)), Some(Passing));
    report(&mut votes, 1, BOOT, &Offer::Withdrawn);
    assert_eq!(votes.0, Votes::all_passing(3).0);
}

#[test]
fn the_offer_of_a_silent_node_counts_only_for_itself_until_it_is_repeated() {
    let (mut votes, offers) = one_offer();
    for alive in [&[2, 3][..], &[1, 2, 3]] {
        votes.set_alive(alive);
        assert_eq!(votes.0.offers(NodeId(1)), offers);
        assert_eq!(votes.0.offers(NodeId(2)), Offers::new());
    }
}

#[test]
fn a_new_process_keeps_the_offer_unless_its_version_makes_none() {
    let (mut votes, offers) = one_offer();
    report(&mut votes, 1, BOOT + 1, &Offer::Undecided);
    assert_eq!(votes.0.offers(NodeId(2)), offers);
    votes.register(1, &[(check(1), Passing)]);
    assert_eq!(votes.0.offers(NodeId(2)), Offers::new());
}

/// A Raft log whose leader applies each proposal at once, and sends no reply.
struct Log {
    leader: RefCell<Votes>,
    has_lease: bool,
}

impl VoteLog for Log {
    fn is_current(&self) -> bool {
        self.has_lease
    }

    fn propose(&self, body: Bytes, _: Duration, _: ReplyCallback) {
        let command = decode_command(&body).unwrap();
        self.leader.borrow_mut().0.apply(command);
    }

    fn silent_ms(&self, _: NodeId) -> Option<u64> {
        None
    }
}

#[test]
fn a_new_process_keeps_the_offer_while_it_reads_older_entries_of_the_log() {
    let (votes, offers) = one_offer();
    let shared = SharedVotes::new(NodeId(1), Default::default());
    let checks = Arc::new(SharedChecks::new(Checks::default()));
    let mut voter = Voter::new(shared.clone(), BOOT + 1, checks, Arc::new(|_, _, _| ()));
    let steps = [(Votes::all_passing(3).0, false), (votes.0.clone(), true)];
    let mut log = Log {
        leader: RefCell::new(votes),
        has_lease: false,
    };
    for (state, has_lease) in steps {
        shared.set_state(state);
        log.has_lease = has_lease;
        voter.step(&log, Millis(0));
        assert_eq!(log.leader.borrow().0.offers(NodeId(2)), offers);
    }
    assert_eq!(log.leader.borrow().0.reports[&NodeId(1)].boot, BOOT + 1);
}
