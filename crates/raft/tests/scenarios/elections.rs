//! Terms, votes, and which nodes can lead (Raft paper, figure 2, sections 5.1, 5.2 and 5.4.1).

use tcpffee_raft::core::Role;
use tcpffee_raft::ids::{Index, Term};
use tcpffee_raft::message::Message;

use crate::cluster::{Cluster, at, id};

#[test]
fn a_follower_without_a_leader_is_elected_by_a_majority() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    assert_eq!(cluster.core(1).term(), Term(2));
    for n in [2, 3] {
        assert_eq!(cluster.core(n).role(), Role::Follower);
        assert_eq!(cluster.core(n).leader(), Some(id(1)));
    }
}

#[test]
fn without_a_majority_there_is_no_leader_and_no_new_term() {
    let mut cluster = Cluster::new(5);
    for n in [3, 4, 5] {
        cluster.crash(n);
    }
    cluster.run(5000);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.core(1).term(), Term(1), "pre-vote uses no terms");
}

#[test]
fn a_single_voter_leads_once_its_own_vote_is_on_disk() {
    let mut cluster = Cluster::new(1);
    cluster.node(1).disk_hangs = true;
    cluster.time_out(1);
    assert_eq!(cluster.core(1).role(), Role::Candidate);
    cluster.node(1).disk_hangs = false;
    cluster.settle();
    assert_eq!(cluster.core(1).role(), Role::Leader);
}

#[test]
fn a_node_votes_once_in_a_term() {
    let mut cluster = Cluster::new(3);
    let vote = Message::Vote {
        last: at(9, 9),
        transfer: false,
    };
    cluster.deliver(1, 3, 7, vote.clone());
    cluster.sync(3);
    assert_eq!(
        cluster.in_flight(3, 1),
        [&Message::VoteReply { granted: true }]
    );
    cluster.deliver(2, 3, 7, vote.clone());
    assert_eq!(
        cluster.in_flight(3, 2),
        [&Message::VoteReply { granted: false }]
    );
    cluster.deliver(1, 3, 7, vote);
    assert_eq!(
        cluster.in_flight(3, 1).len(),
        2,
        "the same vote is sent again"
    );
}

#[test]
fn a_vote_survives_a_crash() {
    let mut cluster = Cluster::new(3);
    let vote = Message::Vote {
        last: at(9, 9),
        transfer: false,
    };
    cluster.deliver(1, 3, 7, vote.clone());
    cluster.sync(3);
    cluster.crash(3);
    cluster.restart(3);
    cluster.messages.clear();
    cluster.deliver(2, 3, 7, vote);
    assert_eq!(
        cluster.in_flight(3, 2),
        [&Message::VoteReply { granted: false }]
    );
}

#[test]
fn a_vote_is_on_disk_before_it_is_sent() {
    let mut cluster = Cluster::new(3);
    let vote = Message::Vote {
        last: at(9, 9),
        transfer: false,
    };
    cluster.deliver(1, 3, 7, vote);
    assert!(cluster.in_flight(3, 1).is_empty());
    cluster.sync(3);
    assert_eq!(
        cluster.in_flight(3, 1),
        [&Message::VoteReply { granted: true }]
    );
}

#[test]
fn only_an_up_to_date_log_gets_a_vote() {
    // The newer last term wins, whatever the length. If the terms are equal, the longer log wins.
    for (last, granted) in [
        (at(4, 3), true),
        (at(5, 3), true),
        (at(2, 4), true),
        (at(3, 3), false),
        (at(9, 2), false),
    ] {
        let mut cluster = Cluster::with_logs(&[1, 2, 3], &[(3, &[1, 3, 3])]);
        let vote = Message::Vote {
            last,
            transfer: false,
        };
        cluster.deliver(1, 3, 7, vote);
        cluster.sync(3);
        assert_eq!(
            cluster.in_flight(3, 1),
            [&Message::VoteReply { granted }],
            "{last}"
        );
    }
}

#[test]
fn a_candidate_of_an_old_term_learns_the_new_one() {
    let mut cluster = Cluster::with_logs(&[1, 2, 3], &[(3, &[5])]);
    let vote = Message::Vote {
        last: at(9, 9),
        transfer: false,
    };
    cluster.deliver(1, 3, 4, vote);
    assert_eq!(
        cluster.in_flight(3, 1),
        [&Message::VoteReply { granted: false }]
    );
    assert_eq!(cluster.core(3).term(), Term(5));
}

#[test]
fn a_candidate_follows_the_leader_of_its_term() {
    let mut cluster = Cluster::new(3);
    cluster.cut(1, 2);
    cluster.time_out(1);
    // Node 1 becomes a candidate in term 2 with node 3's pre-vote. Its requests for votes are lost.
    cluster.settle_once();
    cluster.isolate(1);
    cluster.deliver(2, 1, cluster.core(1).term().0.max(2), heartbeat());
    assert_eq!(cluster.core(1).role(), Role::Follower);
    assert_eq!(cluster.core(1).leader(), Some(id(2)));
}

#[test]
fn a_split_vote_leads_to_another_election() {
    let mut cluster = Cluster::new(4);
    cluster.time_out(1);
    cluster.time_out(2);
    cluster.settle();
    cluster.run_until("one of them leads", |cluster| cluster.leader().is_some());
}

#[test]
fn a_newer_term_makes_any_node_a_follower() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.deliver(2, 1, 9, Message::VoteReply { granted: false });
    assert_eq!(cluster.core(1).role(), Role::Follower);
    assert_eq!(cluster.core(1).term(), Term(9));
}

#[test]
fn a_leader_of_an_old_term_learns_the_new_one() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.deliver(2, 3, 1, heartbeat());
    assert_eq!(cluster.core(3).leader(), Some(id(1)));
    std::assert_matches!(
        cluster.in_flight(3, 2)[..],
        [Message::AppendRejected { .. }]
    );
}

#[test]
fn no_node_votes_while_the_leader_is_alive() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    let vote = Message::Vote {
        last: at(99, 99),
        transfer: false,
    };
    cluster.deliver(2, 3, 50, vote.clone());
    assert!(cluster.in_flight(3, 2).is_empty());
    assert_eq!(
        cluster.core(3).term(),
        Term(2),
        "not even the term is taken"
    );
    cluster.tick(3, 299);
    cluster.deliver(2, 3, 50, vote.clone());
    assert_eq!(cluster.core(3).term(), Term(2));
    cluster.tick(3, 1);
    cluster.deliver(2, 3, 50, vote);
    assert_eq!(cluster.core(3).term(), Term(50));
}

#[test]
fn a_pre_vote_changes_no_state() {
    let mut cluster = Cluster::new(3);
    let before = cluster.core(3).hard_state();
    cluster.deliver(1, 3, 2, Message::PreVote { last: at(1, 1) });
    cluster.deliver(2, 3, 2, Message::PreVote { last: at(1, 1) });
    assert_eq!(
        cluster.in_flight(3, 1),
        [&Message::PreVoteReply { granted: true }]
    );
    assert_eq!(
        cluster.in_flight(3, 2),
        [&Message::PreVoteReply { granted: true }]
    );
    assert_eq!(cluster.core(3).hard_state(), before);
}

#[test]
fn election_timeouts_are_random_and_within_their_limits() {
    let cluster = Cluster::new(5);
    let waits: Vec<u64> = cluster
        .ids()
        .into_iter()
        .map(|n| cluster.core(n).next_deadline().0 - 1_000_000 * n)
        .collect();
    assert!(
        waits.iter().all(|wait| (300..=600).contains(wait)),
        "{waits:?}"
    );
    assert!(waits.iter().any(|wait| *wait != waits[0]), "{waits:?}");
}

fn heartbeat() -> Message {
    Message::Heartbeat {
        round: 1,
        commit: Index(0),
        time: tcpffee_raft::ids::LogTime(0),
        lease: None,
    }
}

#[test]
fn an_impossibly_high_term_is_ignored() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    let far = 1 << 40;
    cluster.deliver(2, 1, far, Message::VoteReply { granted: false });
    cluster.deliver(2, 3, far, heartbeat());
    let vote = Message::Vote {
        last: at(99, far),
        transfer: true,
    };
    cluster.deliver(2, 3, far, vote);
    for n in cluster.ids() {
        assert_eq!(cluster.core(n).term(), Term(2), "node {n}");
    }
    cluster.run(1000);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_pre_vote_that_came_too_early_is_soon_repeated() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.run(200);
    cluster.crash(1);
    // Node 2's timeout passes while node 3 still expects the leader to be alive.
    cluster.tick(2, 600);
    cluster.settle();
    assert_eq!(cluster.leader(), None);
    cluster.run(420);
    assert!(
        cluster.leader().is_some(),
        "within the shortest time-out and two heartbeats"
    );
}
