//! When entries are committed (Raft paper, sections 5.3 and 5.4, figure 8).

use tcpffee_raft::core::Role;
use tcpffee_raft::entry::Payload;
use tcpffee_raft::ids::{Index, Term};
use tcpffee_raft::message::Message;
use tcpffee_raft::settings::Settings;

use crate::cluster::{Cluster, at};
use crate::fixtures::settings;

#[test]
fn an_entry_is_committed_when_a_majority_has_it_on_disk() {
    let mut cluster = Cluster::new(5);
    cluster.elect(1);
    cluster.settle();
    let before = cluster.core(1).commit();
    for n in [2, 3, 4, 5] {
        cluster.node(n).disk_hangs = true;
    }
    let position = cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), before, "one of five");
    cluster.node(2).disk_hangs = false;
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), before, "two of five");
    cluster.node(3).disk_hangs = false;
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), position.index, "three of five");
}

#[test]
fn a_leader_sends_entries_before_its_own_write_finishes() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.node(1).disk_hangs = true;
    cluster.node(3).disk_hangs = true;
    let position = cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(cluster.core(2).persisted_index(), position.index);
    assert!(cluster.core(1).commit() < position.index);
    cluster.node(1).disk_hangs = false;
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), position.index);
}

#[test]
fn two_followers_can_commit_an_entry_before_the_leader_has_it_on_disk() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.node(1).disk_hangs = true;
    let position = cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), position.index);
    assert_eq!(cluster.applied(1), ["a"]);
}

/// A cluster with a leader, in which a new commit index waits for other entries.
fn with_delayed_commit_notice() -> Cluster {
    let commit_notice_ms = Settings::default().commit_notice_ms;
    let mut cluster = Cluster::with_settings(
        3,
        Settings {
            commit_notice_ms,
            ..settings()
        },
    );
    cluster.elect(1);
    cluster.run(100);
    cluster
}

#[test]
fn a_new_commit_index_is_sent_with_the_next_entries() {
    let mut cluster = with_delayed_commit_notice();
    let first = cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(cluster.core(1).commit(), first.index);
    assert!(cluster.core(2).commit() < first.index && cluster.core(3).commit() < first.index);
    cluster.propose(1, "b").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(cluster.core(2).commit(), first.index);
    assert_eq!(cluster.core(3).commit(), first.index);
}

#[test]
fn a_new_commit_index_is_sent_alone_if_there_are_no_entries() {
    let mut cluster = with_delayed_commit_notice();
    let position = cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert!(cluster.core(2).commit() < position.index);
    let due = cluster.core(1).next_deadline();
    let wait = due.since(cluster.now(1));
    assert!((1..=2).contains(&wait), "{wait} ms");
    cluster.tick(1, wait);
    cluster.settle();
    assert_eq!(cluster.core(2).commit(), position.index);
    assert_eq!(cluster.core(3).commit(), position.index);
    assert!(cluster.core(1).next_deadline() > cluster.now(1));
}

/// Figure 8: the leader of term 4 finds an entry of term 2 on a majority. If it committed the entry
/// by counting copies, a node with an entry of term 3 could still be elected and replace it.
#[test]
fn an_entry_of_an_earlier_term_is_not_committed_by_counting() {
    let mut cluster = Cluster::with_logs(
        &[1, 2, 3, 4, 5],
        &[(1, &[2]), (2, &[2]), (3, &[]), (4, &[]), (5, &[3])],
    );
    cluster.crash(5);
    cluster.crash(4);
    // The leader's first entry is lost.
    cluster.elect_by_votes(1, 4, &[2, 3]);
    assert_eq!(cluster.core(1).role(), Role::Leader);
    let term = cluster.core(1).term();
    cluster.messages.clear();
    cluster.deliver(2, 1, term.0, Message::Appended { matched: Index(2) });
    cluster.deliver(3, 1, term.0, Message::Appended { matched: Index(2) });
    cluster.sync(1);
    assert_eq!(cluster.core(1).term_at(Index(2)), Some(Term(2)));
    assert_eq!(
        cluster.core(1).commit(),
        Index(1),
        "on three of five, of term 2"
    );
    // With an entry of its own term on a majority, both are committed.
    let last = cluster.core(1).last().index;
    cluster.deliver(2, 1, term.0, Message::Appended { matched: last });
    cluster.deliver(3, 1, term.0, Message::Appended { matched: last });
    assert_eq!(cluster.core(1).commit(), last);
}

/// The other case in figure 8: the node with the entry of term 3 is elected and replaces the entry.
#[test]
fn an_uncommitted_entry_can_be_replaced() {
    let mut cluster = Cluster::with_logs(
        &[1, 2, 3, 4, 5],
        &[(1, &[2]), (2, &[2]), (3, &[2]), (4, &[]), (5, &[3])],
    );
    cluster.crash(1);
    cluster.elect(5);
    cluster.run(200);
    for n in [2, 3, 4, 5] {
        assert_eq!(cluster.terms(n)[..2], [1, 3], "node {n}");
    }
    cluster.restart(1);
    cluster.run(1000);
    assert_eq!(cluster.terms(1)[..2], [1, 3]);
}

#[test]
fn a_new_leader_commits_earlier_entries_with_one_of_its_own_term() {
    let mut cluster = Cluster::with_logs(&[1, 2, 3], &[(1, &[2, 2]), (2, &[2, 2]), (3, &[])]);
    cluster.elect(1);
    let first = cluster
        .core(1)
        .entry(Index(4))
        .expect("the first of the term");
    assert_eq!(first.payload, Payload::Empty);
    assert!(cluster.core(1).commit() >= Index(4));
    assert_eq!(cluster.applied(1).len(), 2);
}

#[test]
fn a_new_leader_has_all_committed_entries() {
    let mut cluster = Cluster::new(5);
    cluster.elect(1);
    cluster.cut(1, 4);
    cluster.cut(1, 5);
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    let commit = cluster.core(1).commit();
    cluster.crash(1);
    cluster.run_until("another leads", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().expect("checked above");
    assert!(
        [2, 3].contains(&leader),
        "node {leader} lacks what is committed"
    );
    assert!(cluster.core(leader).last().index >= commit);
    cluster.run(500);
    for n in [2, 3, 4, 5] {
        assert_eq!(cluster.applied(n), ["a"], "node {n}");
    }
}

#[test]
fn a_follower_commits_only_entries_that_match() {
    let mut cluster = Cluster::with_logs(&[1, 2, 3], &[(3, &[2, 2])]);
    let append = Message::Append {
        previous: at(1, 1),
        commit: Index(3),
        entries: Vec::new(),
    };
    cluster.deliver(1, 3, 5, append);
    assert_eq!(cluster.core(3).commit(), Index(1));
}
