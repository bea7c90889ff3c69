//! Membership changes (thesis, chapter 4, with the correction of single-server changes).

use tcpffee_raft::core::{Change, ChangeError, CoreEvent, Role};
use tcpffee_raft::ids::Index;
use tcpffee_raft::membership::Role as MemberRole;

use crate::cluster::{Cluster, Disk, id};

fn members(cluster: &Cluster, n: u64) -> Vec<u64> {
    cluster
        .core(n)
        .membership()
        .members
        .keys()
        .map(|id| id.0)
        .collect()
}

fn add_learner(n: u64) -> Change {
    Change::AddLearner {
        node: id(n),
        promote: true,
    }
}

#[test]
fn a_new_member_is_a_learner_before_it_votes() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.add(4, Disk::default());
    cluster.node(4).disk_hangs = true;
    cluster.change(1, add_learner(4));
    cluster.run(500);
    assert_eq!(cluster.core(1).membership().majority(), 2);
    assert!(!cluster.core(1).is_voter(id(4)));
    cluster.node(4).disk_hangs = false;
    cluster.run_until("it votes", |cluster| cluster.core(4).is_voter(id(4)));
    assert_eq!(cluster.applied(4), ["a"]);
}

#[test]
fn learners_do_not_count_towards_a_majority() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.add(4, Disk::default());
    cluster.change(
        1,
        Change::AddLearner {
            node: id(4),
            promote: false,
        },
    );
    cluster.run(200);
    cluster.crash(2);
    cluster.crash(3);
    let before = cluster.core(1).commit();
    cluster.propose(1, "a").expect("the leader accepts it");
    cluster.settle();
    assert_eq!(
        cluster.core(1).commit(),
        before,
        "a learner's copy does not count"
    );
    cluster.run(2000);
    assert_ne!(
        cluster.core(1).role(),
        Role::Leader,
        "its answers do not count either"
    );
    assert_eq!(cluster.core(4).role(), Role::Learner);
}

#[test]
fn a_learner_that_lags_is_not_promoted() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.add(4, Disk::default());
    cluster.node(4).disk_hangs = true;
    cluster.change(
        1,
        Change::AddLearner {
            node: id(4),
            promote: false,
        },
    );
    cluster.run(200);
    let refused = cluster.with(1, |core| core.change_membership(Change::Promote(id(4))));
    assert_eq!(refused, Err(ChangeError::NotCaughtUp(id(4))));
}

#[test]
fn only_one_voter_changes_at_a_time() {
    let mut cluster = Cluster::new(5);
    cluster.elect(1);
    cluster.settle();
    for n in [2, 3, 4, 5] {
        cluster.node(n).disk_hangs = true;
    }
    cluster.change(1, Change::Remove(id(5)));
    let at = cluster.core(1).last().index;
    let refused = cluster.with(1, |core| core.change_membership(Change::Remove(id(4))));
    assert_eq!(refused, Err(ChangeError::Pending(at)));
}

/// The bug in the original single-server changes: two leaders change the same membership
/// differently, before either has committed an entry of its term. Their majorities would not
/// overlap.
#[test]
fn a_change_waits_for_a_committed_entry_of_the_leaders_term() {
    let mut cluster = Cluster::new(4);
    for n in [2, 3, 4] {
        cluster.node(n).disk_hangs = true;
    }
    cluster.elect_by_votes(1, 2, &[2, 3]);
    assert_eq!(cluster.core(1).role(), Role::Leader);
    let refused = cluster.with(1, |core| core.change_membership(Change::Remove(id(4))));
    assert_eq!(refused, Err(ChangeError::NotReady));
    for n in [2, 3, 4] {
        cluster.node(n).disk_hangs = false;
    }
    cluster.run(1000);
    cluster.change(1, Change::Remove(id(4)));
}

#[test]
fn a_membership_is_in_force_while_it_is_in_the_log() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.isolate(1);
    cluster.change(1, Change::Remove(id(3)));
    assert_eq!(
        members(&cluster, 1),
        [1, 2],
        "in force before it is committed"
    );
    cluster.elect(2);
    cluster.heal();
    cluster.run(1000);
    assert_eq!(
        members(&cluster, 1),
        [1, 2, 3],
        "and dropped with its entry"
    );
}

#[test]
fn a_removed_node_is_told_and_does_not_disturb() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.isolate(3);
    cluster.change(1, Change::Remove(id(3)));
    cluster.run(2000);
    let term = cluster.core(1).term();
    cluster.heal();
    cluster.run(5000);
    assert!(cluster.core(3).is_removed());
    assert!(cluster.has_event(3, |event| *event == CoreEvent::Removed));
    assert_eq!(
        (cluster.core(1).role(), cluster.core(1).term()),
        (Role::Leader, term)
    );
}

#[test]
fn a_leader_that_removes_itself_leads_until_the_change_is_committed() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    for n in [2, 3] {
        cluster.node(n).disk_hangs = true;
    }
    cluster.change(1, Change::Remove(id(1)));
    cluster.settle();
    assert_eq!(cluster.core(1).role(), Role::Leader);
    cluster.node(2).disk_hangs = false;
    cluster.settle();
    assert_eq!(
        cluster.core(1).role(),
        Role::Leader,
        "its own copy no longer counts"
    );
    cluster.node(3).disk_hangs = false;
    cluster.settle();
    assert_ne!(cluster.core(1).role(), Role::Leader);
    assert!(cluster.core(1).is_removed());
    let leader = cluster
        .leader()
        .expect("the next leader starts its election at once");
    assert!([2, 3].contains(&leader));
    cluster
        .propose(leader, "a")
        .expect("the next leader accepts it");
    cluster.run(100);
    assert_eq!(cluster.applied(5 - leader), ["a"]);
}

#[test]
fn a_leaving_voter_with_the_longest_log_is_elected() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.settle();
    cluster.isolate(1);
    cluster.change(1, Change::Remove(id(1)));
    cluster.settle();
    cluster.crash(1);
    cluster.restart(1);
    cluster.heal();
    cluster.run_until("node 2 leads alone", |it| it.leader() == Some(2));
    assert_eq!(members(&cluster, 2), [2]);
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut cluster = Cluster::new(1);
    cluster.time_out(1);
    cluster.settle();
    let refused = cluster.with(1, |core| core.change_membership(Change::Remove(id(1))));
    assert_eq!(refused, Err(ChangeError::LastVoter(id(1))));
}

#[test]
fn a_cluster_grows_and_shrinks_to_match_the_configured_peers() {
    let mut cluster = Cluster::new(1);
    cluster.set_peers(1, &[1, 2, 3, 4, 5]);
    for n in 2..=5 {
        cluster.add(n, Disk::default());
        cluster.set_peers(n, &[1, 2, 3, 4, 5]);
    }
    cluster.run_until("all five vote", |cluster| {
        cluster
            .leader()
            .is_some_and(|n| cluster.core(n).membership().voters().count() == 5)
    });
    for n in 1..=5 {
        cluster.set_peers(n, &[3, 4, 5]);
    }
    cluster.run_until("three are left", |cluster| {
        cluster
            .leader()
            .is_some_and(|n| members(cluster, n) == [3, 4, 5])
    });
    cluster.run(3000);
    assert!(cluster.core(1).is_removed() && cluster.core(2).is_removed());
}

#[test]
fn members_change_only_when_a_majority_has_the_same_peers() {
    let mut cluster = Cluster::new(3);
    for n in [1, 2, 3] {
        cluster.set_peers(n, &[1, 2, 3]);
    }
    cluster.elect(1);
    cluster.run(500);
    cluster.set_peers(1, &[1, 2]);
    cluster.run(2000);
    assert_eq!(members(&cluster, 1), [1, 2, 3], "one of three");
    cluster.set_peers(2, &[2, 1, 9]);
    cluster.run(2000);
    assert_eq!(
        members(&cluster, 1),
        [1, 2, 3],
        "two, but with different peers"
    );
    cluster.set_peers(2, &[1, 2]);
    cluster.run_until("the third has left", |cluster| {
        members(cluster, 1) == [1, 2]
    });
}

#[test]
fn a_lost_member_is_removed_before_its_replacement_is_added() {
    let mut cluster = Cluster::new(3);
    for n in [1, 2, 3] {
        cluster.set_peers(n, &[1, 2, 3]);
    }
    cluster.elect(1);
    cluster.run(500);
    cluster.crash(3);
    cluster.add(4, Disk::default());
    cluster.node(4).disk_hangs = true;
    for n in [1, 2, 4] {
        cluster.set_peers(n, &[1, 2, 4]);
    }
    cluster.run_until("the lost one is gone", |cluster| {
        members(cluster, 1) == [1, 2, 4]
    });
    assert_eq!(
        cluster.core(1).membership().members[&id(4)].role,
        MemberRole::Learner { promote: true }
    );
    cluster.node(4).disk_hangs = false;
    cluster.run_until("the new one votes", |cluster| {
        cluster.core(1).is_voter(id(4))
    });
}

#[test]
fn the_command_version_is_one_that_all_members_support() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for n in [1, 2] {
        cluster.set_peers(n, &[1, 2, 3]);
    }
    cluster.run(500);
    assert_eq!(cluster.core(1).version(), 1);
    let newer = |version| {
        let mut command = crate::cluster::command("a");
        command.version = version;
        command
    };
    assert!(cluster.with(1, |core| core.propose(newer(1))).is_ok());
    assert!(cluster.with(1, |core| core.propose(newer(2))).is_err());
}

#[test]
fn a_membership_survives_a_restart_and_a_snapshot() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.change(1, Change::Remove(id(3)));
    cluster.run(200);
    cluster.snapshot(1, 0);
    for n in [1, 2] {
        cluster.crash(n);
        cluster.restart(n);
        assert_eq!(members(&cluster, n), [1, 2], "node {n}");
    }
    assert!(cluster.core(1).first_index() > Index(1));
}

/// Nodes 1 to `count`, of which `leader` leads. The last one is to be replaced by node 9, which it does not know.
fn with_last_node_replaced(count: u64, leader: u64) -> (Cluster, Vec<u64>) {
    let mut cluster = Cluster::new(count);
    let (old, new) = (
        Vec::from_iter(1..=count),
        Vec::from_iter((1..count).chain([9])),
    );
    for &n in &old {
        cluster.set_peers(n, &old);
    }
    cluster.elect(leader);
    cluster.run(500);
    cluster.add(9, Disk::default());
    cluster.cut(count, 9);
    cluster.cut(9, count);
    for &n in &new {
        cluster.set_peers(n, &new);
    }
    (cluster, new)
}

#[test]
fn a_running_node_is_replaced_whichever_node_leads() {
    for (count, leader) in [(2, 1), (2, 2), (3, 1), (3, 3)] {
        let (mut cluster, new) = with_last_node_replaced(count, leader);
        for peer in [2, 9] {
            cluster.with(1, |core| core.reachable(id(peer)));
        }
        cluster.run_until("it is replaced", |cluster| {
            cluster
                .core(1)
                .membership()
                .voters()
                .eq(new.iter().map(|&n| id(n)))
                && members(cluster, 1) == new
        });
    }
}

#[test]
fn one_node_of_a_pair_changes_nothing_without_a_replacement_that_is_there() {
    let (mut cluster, _) = with_last_node_replaced(2, 1);
    cluster.run(3000);
    assert_eq!(members(&cluster, 1), [1, 2]);
    cluster.set_peers(1, &[1]);
    cluster.run(3000);
    assert_eq!(members(&cluster, 1), [1, 2]);
}

#[test]
fn a_replacement_stays_empty_if_the_partner_has_just_gone() {
    let (mut cluster, _) = with_last_node_replaced(2, 1);
    cluster.run(500);
    cluster.with(1, |core| core.reachable(id(2)));
    cluster.cut(1, 2);
    cluster.with(1, |core| core.unreachable(id(2)));
    cluster.with(1, |core| core.reachable(id(9)));
    cluster.run(3000);
    assert_eq!(members(&cluster, 1), [1, 2]);
}
