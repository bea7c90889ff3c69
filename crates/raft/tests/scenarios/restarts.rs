//! Crashes between each two of the steps write, send and apply.

use tcpffee_raft::core::Role;
use tcpffee_raft::ids::Index;
use tcpffee_raft::message::Message;

use crate::cluster::{Cluster, at};

fn with_leader() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.run(100);
    cluster
}

#[test]
fn a_proposal_on_no_disk_is_lost() {
    let mut cluster = with_leader();
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.crash(1);
    cluster.messages.clear();
    cluster.restart(1);
    cluster.run(3000);
    for n in cluster.ids() {
        assert!(cluster.applied(n).is_empty(), "node {n}");
    }
}

#[test]
fn a_proposal_on_one_disk_is_kept_or_lost_on_all_nodes() {
    for lose in [true, false] {
        let mut cluster = with_leader();
        cluster.propose(1, "a").expect("the leader accepts it");
        cluster.sync(1);
        cluster.crash(1);
        if lose {
            cluster.messages.clear();
        }
        cluster.run(2000);
        cluster.restart(1);
        cluster.run(2000);
        let kept = cluster.applied(2);
        for n in cluster.ids() {
            assert_eq!(cluster.applied(n), kept, "node {n}");
        }
    }
}

#[test]
fn an_entry_on_a_majority_of_disks_survives_a_crash_of_all_nodes() {
    let mut cluster = with_leader();
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.node(3).disk_hangs = true;
    cluster.settle();
    assert_eq!(cluster.applied(1), ["a"]);
    for n in cluster.ids() {
        cluster.crash(n);
    }
    cluster.messages.clear();
    cluster.node(3).disk_hangs = false;
    for n in cluster.ids() {
        cluster.restart(n);
    }
    cluster.run(3000);
    for n in cluster.ids() {
        assert_eq!(cluster.applied(n), ["a"], "node {n}");
    }
}

#[test]
fn a_crash_between_write_and_acknowledgement_loses_nothing() {
    let mut cluster = with_leader();
    let position = cluster.propose(1, "a").expect("the leader accepts it");
    for n in [2, 3] {
        cluster.node(n).disk_hangs = true;
    }
    cluster.settle();
    // It is on the disks of 2 and 3, but both crash before they acknowledge it.
    for n in [2, 3] {
        cluster.sync(n);
        cluster.crash(n);
    }
    cluster.messages.clear();
    assert!(cluster.core(1).commit() < position.index);
    for n in [2, 3] {
        cluster.node(n).disk_hangs = false;
        cluster.restart(n);
    }
    cluster.run(3000);
    for n in cluster.ids() {
        assert_eq!(cluster.applied(n), ["a"], "node {n}");
    }
}

#[test]
fn a_crash_between_commit_and_apply_loses_nothing() {
    let mut cluster = with_leader();
    cluster.node(2).machine_hangs = true;
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(200);
    assert!(cluster.applied(2).is_empty());
    cluster.crash(2);
    cluster.node(2).machine_hangs = false;
    cluster.restart(2);
    cluster.run(1000);
    assert_eq!(cluster.applied(2), ["a"]);
}

#[test]
fn an_entry_is_applied_once_after_a_restart() {
    let mut cluster = with_leader();
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(200);
    assert_eq!(cluster.applied(2), ["a"]);
    cluster.crash(2);
    cluster.restart(2);
    cluster.run(1000);
    assert_eq!(cluster.applied(2), ["a"]);
}

#[test]
fn a_candidate_requests_votes_only_after_its_own_is_on_disk() {
    let mut cluster = Cluster::new(3);
    cluster.node(1).disk_hangs = true;
    cluster.time_out(1);
    cluster.settle();
    assert_eq!(cluster.core(1).role(), Role::Candidate);
    assert!(cluster.in_flight(1, 2).is_empty());
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.core(1).term().0, 1);
}

#[test]
fn a_restarted_leader_is_a_follower_in_the_same_term() {
    let mut cluster = with_leader();
    let term = cluster.core(1).term();
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(
        (cluster.core(1).role(), cluster.core(1).term()),
        (Role::Follower, term)
    );
    // It votes for no other node in this term.
    let vote = Message::Vote {
        last: at(99, 99),
        transfer: false,
    };
    cluster.deliver(2, 1, term.0, vote);
    assert_eq!(
        cluster.in_flight(1, 2).last(),
        Some(&&Message::VoteReply { granted: false })
    );
}

#[test]
fn the_commit_index_survives_a_crash() {
    let mut cluster = with_leader();
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(100);
    cluster.propose(1, "b").expect("the leader accepts it");
    cluster.run(100);
    for n in cluster.ids() {
        cluster.crash(n);
    }
    cluster.restart(2);
    assert!(cluster.core(2).commit() > Index(1));
    cluster.settle();
    assert!(!cluster.applied(2).is_empty(), "without any message");
}

#[test]
fn a_node_with_a_failed_disk_neither_leads_nor_votes_nor_acknowledges() {
    let mut cluster = with_leader();
    cluster.with(1, |core| core.write_failed());
    assert_ne!(cluster.core(1).role(), Role::Leader);
    cluster.run(3000);
    let leader = cluster.leader().expect("another leads");
    assert_ne!(leader, 1);
    assert!(cluster.propose(1, "a").is_err());
    cluster.propose(leader, "b").expect("the leader accepts it");
    cluster.run(500);
    assert_eq!(cluster.applied(1), ["b"]);
    assert_eq!(cluster.applied(leader), ["b"]);
    cluster.crash(5 - leader);
    cluster.run(100);
    cluster.propose(leader, "c").expect("it still leads");
    cluster.run(2000);
    assert_eq!(
        cluster.applied(leader),
        ["b"],
        "one working node of three is not a majority"
    );
}

#[test]
fn an_unfinished_write_does_not_commit_the_entries_that_it_replaces() {
    // Node 3 has entries of term 2 that were never committed. A write that replaces them is cut
    // short: its hard state is on disk, its entries are not.
    let mut cluster = Cluster::with_logs(&[1, 2, 3], &[(3, &[2, 2, 2])]);
    let entries = (2..=4)
        .map(|index| crate::cluster::entry(index, 3, tcpffee_raft::entry::Payload::Empty))
        .collect();
    let append = Message::Append {
        previous: at(1, 1),
        commit: Index(4),
        entries,
    };
    cluster.deliver(1, 3, 3, append);
    assert_eq!(cluster.core(3).commit(), Index(4));
    cluster.tear_writes(3);
    cluster.crash(3);
    cluster.restart(3);
    assert_eq!(
        cluster.terms(3),
        [1, 2, 2, 2],
        "the old entries are still there"
    );
    assert_eq!(cluster.core(3).commit(), Index(1), "and are not committed");
}

#[test]
fn a_leader_that_halts_steps_down() {
    let mut cluster = with_leader();
    let beat = Message::Heartbeat {
        round: 1,
        commit: Index(0),
        time: tcpffee_raft::ids::LogTime(0),
        lease: None,
    };
    let term = cluster.core(1).term().0;
    cluster.deliver(2, 1, term, beat);
    assert!(cluster.core(1).is_stopped());
    assert_ne!(cluster.core(1).role(), Role::Leader);
    assert!(cluster.propose(1, "a").is_err());
    assert!(!cluster.core(1).fence(Index(1)));
}

#[test]
fn a_candidate_with_a_slow_disk_starts_no_second_election() {
    let mut cluster = Cluster::new(3);
    cluster.node(1).disk_hangs = true;
    cluster.time_out(1);
    cluster.settle();
    let term = cluster.core(1).term();
    for _ in 0..3 {
        cluster.time_out(1);
        cluster.settle();
    }
    assert_eq!(cluster.core(1).term(), term);
    cluster.node(1).disk_hangs = false;
    cluster.settle();
    assert_eq!(cluster.core(1).role(), Role::Leader);
}
