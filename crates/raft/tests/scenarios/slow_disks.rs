//! A node whose disk is slow, hangs or has failed follows the log in memory. It leads only if the
//! majority needs its disk.

use tcpffee_raft::core::Role;
use tcpffee_raft::message::Message;

use crate::cluster::{Cluster, id, settings};

/// Node 1 leads, and its disk hangs from now on.
fn with_leader_on_hanging_disk() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.run(300);
    cluster.node(1).disk_hangs = true;
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_after_a_timeout() {
    let timeout = settings().disk_timeout_ms;
    let mut cluster = with_leader_on_hanging_disk();
    cluster.run(timeout - 50);
    assert_eq!(cluster.leader(), Some(1));
    assert!(!cluster.core(1).disk_hangs());
    // The next leader is told to start an election, and does not wait for a timeout.
    cluster.run(100);
    assert!(cluster.core(1).disk_hangs());
    let leader = cluster.leader().expect("another leads at once");
    assert_ne!(leader, 1);
    cluster.propose(leader, "b").expect("it accepts proposals");
    cluster.run(300);
    assert_eq!(cluster.applied(leader), ["a", "b"]);
}

#[test]
fn a_node_whose_disk_hangs_requests_no_votes() {
    let mut cluster = with_leader_on_hanging_disk();
    cluster.run(3000);
    let leader = cluster.leader().expect("another leads");
    let other = 5 - leader;
    cluster.isolate(leader);
    // Each of the two could only win with the other's vote.
    for _ in 0..300 {
        cluster.run(10);
        std::assert_matches!(cluster.core(1).role(), Role::Follower);
        assert_ne!(
            cluster.core(other).role(),
            Role::Candidate,
            "no votes are possible"
        );
    }
    cluster.node(1).disk_hangs = false;
    cluster.run_until("one of them leads", |cluster| {
        [1, other]
            .map(|n| cluster.core(n).role())
            .contains(&Role::Leader)
    });
    assert!(!cluster.core(1).disk_hangs());
}

#[test]
fn a_node_whose_disk_hangs_accepts_no_leadership_transfer() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.run(300);
    cluster.node(3).disk_hangs = true;
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(2500);
    assert!(cluster.core(3).disk_hangs());
    let term = cluster.core(3).term();
    cluster.deliver(1, 3, term.0, Message::TimeoutNow);
    assert_eq!(
        (cluster.core(3).role(), cluster.core(3).term()),
        (Role::Follower, term)
    );
}

#[test]
fn messages_do_not_pile_up_while_a_disk_hangs() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.run(300);
    cluster.node(3).disk_hangs = true;
    cluster
        .with(1, |core| core.transfer_leadership(id(2)))
        .expect("a voter");
    // Node 3 cannot store the new term, so it must not acknowledge anything in it.
    cluster.run(60_000);
    assert_eq!(cluster.leader(), Some(2));
    cluster.sync_batch(3);
    assert!(
        cluster.in_flight(3, 2).len() < 10,
        "{:?}",
        cluster.in_flight(3, 2)
    );
    cluster.node(3).disk_hangs = false;
    cluster.propose(2, "a").expect("the leader accepts it");
    cluster.run(1000);
    assert_eq!(cluster.applied(3), ["a"]);
}

#[test]
fn the_only_voter_leads_on_although_its_disk_hangs() {
    let mut cluster = Cluster::new(1);
    cluster.elect(1);
    cluster.run(300);
    cluster.node(1).disk_hangs = true;
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(5000);
    assert!(cluster.core(1).disk_hangs());
    assert_eq!(cluster.leader(), Some(1), "no other node could lead");
    cluster.node(1).disk_hangs = false;
    cluster.run(10);
    assert_eq!(cluster.applied(1), ["a"]);
}

/// Runs the cluster while the disks of `slow` sync every `sync_ms`, and the leader gets proposals.
fn run_with_slow_disks(cluster: &mut Cluster, slow: &[u64], sync_ms: u64, lasts_ms: u64) {
    for now in (0..lasts_ms).step_by(50) {
        for &n in slow {
            cluster.node(n).disk_hangs = true;
            if (now + n * 100) % sync_ms == 0 {
                cluster.sync_batch(n);
            }
        }
        if let Some(leader) = cluster.leader() {
            cluster.propose(leader, "a").expect("the leader accepts it");
        }
        cluster.run(50);
    }
}

fn has_fresh_lease(cluster: &Cluster, n: u64) -> bool {
    let lease = cluster.core(n).lease();
    lease.is_some_and(|it| cluster.now(n).since(it.stamp) < 300)
}

#[test]
fn a_node_without_a_working_disk_applies_the_log_of_a_new_leader_and_keeps_its_lease() {
    for has_failed in [false, true] {
        let mut cluster = with_leader_on_hanging_disk();
        if has_failed {
            cluster.with(1, |core| core.write_failed());
        }
        cluster.run(2_500);
        let (leader, stored) = (
            cluster.leader().expect("another leads"),
            cluster.core(1).persisted_index(),
        );

        for _ in 0..10 * settings().max_inflight_messages {
            cluster.propose(leader, "b").expect("the leader accepts it");
            cluster.run(10);
            assert!(has_fresh_lease(&cluster, 1));
        }
        cluster.run(100);
        assert_eq!(cluster.applied(1), cluster.applied(leader));
        assert!(cluster.core(leader).peers()[0].matched <= stored);
    }
}

#[test]
fn the_log_of_a_node_with_a_failed_disk_does_not_grow() {
    let mut small = settings();
    small.tail_bytes = 1_000;
    let mut cluster = Cluster::with_settings(3, small);
    cluster.elect(1);
    cluster.with(3, |core| core.write_failed());
    run_with_slow_disks(&mut cluster, &[], 0, 20_000);
    assert_eq!(cluster.applied(3).len(), 400);
    assert!(cluster.core(3).log_bytes() < 2_000);
}

#[test]
fn a_slow_leader_hands_over_only_if_the_others_are_a_quick_majority() {
    for (nodes, slow, sync_ms, stays) in [
        (3, &[1][..], 500, false),
        (3, &[1], 50, true),
        (3, &[1, 2, 3], 500, true),
        (2, &[1], 5_000, true),
    ] {
        let mut cluster = Cluster::new(nodes);
        cluster.elect(1);
        cluster.run(300);
        let term = cluster.core(1).term().0;
        run_with_slow_disks(&mut cluster, slow, sync_ms, 20_000);
        assert_eq!(
            (cluster.leader() == Some(1), cluster.core(2).term().0 - term),
            (stays, u64::from(!stays)),
            "{slow:?} of {nodes}, {sync_ms} ms"
        );
    }
}

#[test]
fn a_vote_that_takes_longer_than_the_election_timeout_still_elects_a_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.cut(1, 3);
    cluster
        .propose(1, "only node 2 can lead")
        .expect("the leader accepts it");
    cluster.settle();
    cluster.crash(1);
    run_with_slow_disks(&mut cluster, &[3], 1_500, 4_000);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn time_entries_do_not_pile_up_while_nothing_can_be_committed() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.node(2).disk_hangs = true;
    cluster.run(10_000);
    let last = cluster.core(1).last();
    cluster.run(10_000);
    assert_eq!(cluster.core(1).last(), last);
}

#[test]
fn a_leader_that_needs_a_failed_disk_steps_down() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.with(2, |core| core.write_failed());
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.run(settings().disk_timeout_ms + 1_000);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_leader_whose_disk_hangs_makes_way_for_a_majority_that_it_cannot_reach() {
    let mut cluster = with_leader_on_hanging_disk();
    cluster.cut(1, 3);
    cluster.cut(3, 1);
    cluster.run(4_000);
    assert_eq!(cluster.applied(3), ["a"]);
}
