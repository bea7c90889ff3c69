//! Tests of the health-check votes with real checks in a real Raft cluster.

use tcpffee_raft::ids::NodeId;

use super::test_cluster::Cluster;
use crate::groups::{Status, StickId};
use crate::health::TargetLimits;
use crate::health::streak::CheckState::{Failing, Passing};
use crate::health::test_support::eventually;

const ALL: TargetLimits = TargetLimits {
    per_check: usize::MAX,
    per_group: usize::MAX,
};

#[test]
fn two_of_three_nodes_change_the_verdict_everywhere_and_back() {
    let mut cluster = Cluster::start(3);
    cluster.wait_for_status(Status::Up);
    cluster.set_server_up(0, false);
    cluster.set_server_up(1, false);
    cluster.wait_for_status(Status::Draining);
    cluster.wait_for_vote(0, Failing);
    cluster.wait_for_vote(1, Failing);
    let check = &cluster
        .health(2)
        .view()
        .checks_of(StickId(1).as_number(), ALL)[0];
    assert_eq!((check.observation, check.verdict), (Passing, Failing));
    let votes: Vec<_> = check
        .votes
        .iter()
        .map(|vote| (vote.node, vote.state))
        .collect();
    let expected = [
        (NodeId(1), Failing),
        (NodeId(2), Failing),
        (NodeId(3), Passing),
    ];
    assert_eq!(votes, expected);
    let words = "failing on 00:00:00:00:00:01, 00:00:00:00:00:02";
    eventually("the reason lists the votes", || {
        cluster.reason(2).contains(words)
    });
    assert!(cluster.has_change(2, "health check TCP is failing by vote"));
    let statuses = cluster.health(2).view().groups_not_up();
    assert_eq!(statuses.len(), 1);
    assert_eq!(
        (statuses[0].0, statuses[0].1),
        (StickId(1), Status::Draining)
    );
    assert!(
        statuses[0].2.contains("health check TCP is failing"),
        "{statuses:?}"
    );
    // Once one server is up again, the check passes on two of the three nodes, so the group comes
    // Up.
    cluster.set_server_up(1, true);
    cluster.wait_for_status(Status::Up);
    assert!(cluster.has_change(2, "health check TCP is passing by vote"));
    assert!(cluster.health(2).view().groups_not_up().is_empty());
}

#[test]
fn one_of_three_nodes_changes_nothing_and_reports_its_disagreement() {
    let mut cluster = Cluster::start(3);
    cluster.set_server_up(0, false);
    cluster.wait_for_vote(0, Failing);
    cluster.wait_for_status(Status::Up);
    let view = cluster.health(0).view();
    eventually("it has disagreed for long", || {
        !view.disagreements().is_empty()
    });
    let message = view.disagreements().remove(0);
    assert!(
        message.starts_with("group 1, health check TCP ("),
        "{message}"
    );
    assert!(
        message.contains("failing on this node") && message.contains("passing by the cluster"),
        "{message}"
    );
    assert!(cluster.health(1).view().disagreements().is_empty());
    cluster.wait_for_status(Status::Up);
    cluster.set_server_up(0, true);
    eventually("it agrees again", || view.disagreements().is_empty());
}

#[test]
#[ignore = "takes long"]
fn the_vote_of_a_stopped_node_does_not_count_after_three_seconds() {
    let mut cluster = Cluster::prepare(3);
    cluster.nodes[1].has_check = false;
    for number in 0..3 {
        cluster.run(number);
    }
    cluster.wait_for_votes();
    cluster.set_server_up(0, false);
    cluster.wait_for_vote(0, Failing);
    assert_eq!(
        cluster.status(0),
        Status::Up,
        "one of the two nodes with the check"
    );
    cluster.stop(2);
    eventually("the only live node with the check decides alone", || {
        cluster.status(0) == Status::Draining
    });
    let alive: Vec<u64> = cluster.votes(0).alive.iter().map(|node| node.0).collect();
    assert_eq!(alive, [1, 2]);
    // The restarted node reports the check as passing again. Only one of the two nodes with the
    // check does so, which is no majority. So the group stays Draining.
    cluster.run(2);
    cluster.wait_for_votes();
    cluster.wait_for_vote(2, Passing);
    assert_eq!(cluster.status(0), Status::Draining);
}

#[test]
#[ignore = "takes long"]
fn verdicts_survive_a_change_of_leader_and_a_restarted_node_applies_them() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    for &number in &others {
        cluster.set_server_up(number, false);
    }
    cluster.wait_for_status(Status::Draining);
    cluster.stop(leader);
    let next = cluster.leader();
    assert_ne!(next, leader);
    eventually("the next leader has reported the live nodes", || {
        cluster.votes(next).alive.len() == 2
    });
    cluster.wait_for_status(Status::Draining);
    cluster.run(leader);
    cluster.wait_for_votes();
    cluster.wait_for_status(Status::Draining);
    assert_eq!(
        cluster.health(leader).view().checks()[0].observation,
        Passing
    );
}

#[test]
fn without_a_leader_verdicts_stay_and_votes_are_reported_later() {
    let mut cluster = Cluster::start(3);
    cluster.stop(0);
    cluster.stop(1);
    eventually("there is no leader", || {
        cluster.handle(2).status().leader.is_none()
    });
    cluster.set_server_up(2, false);
    cluster.set_server_up(0, false);
    eventually("the check fails on this node", || {
        cluster.health(2).view().checks()[0].observation == Failing
    });
    assert_eq!(cluster.status(2), Status::Up);
    cluster.run(0);
    cluster.run(1);
    cluster.wait_for_votes();
    cluster.wait_for_vote(2, Failing);
    cluster.wait_for_status(Status::Draining);
}

#[test]
fn a_reload_keeps_verdicts_and_reports_new_checks() {
    let mut cluster = Cluster::start(3);
    cluster.set_server_up(0, false);
    cluster.set_server_up(1, false);
    cluster.wait_for_status(Status::Draining);
    // The check passes on the reloaded node itself. Even so, the reload must keep the cluster's
    // result, and not make the group Up for a moment.
    let more = "[[groups.1.healthchecks]]\nfall = 7\nrise = 1\ninterval = 0.1\ntimeout = 0.1\n";
    cluster.reload(2, more);
    assert_eq!(cluster.status(2), Status::Draining);
    eventually("the other check has a verdict", || {
        (0..3).all(|number| cluster.votes(number).verdicts.len() == 2)
    });
    cluster.reload(2, "");
    eventually("the other verdict is forgotten", || {
        (0..3).all(|number| cluster.votes(number).verdicts.len() == 1)
    });
    cluster.wait_for_status(Status::Draining);
}

/// Changes a node's only check by a reload, and waits until both nodes of the pair follow votes
/// on that many versions of the check.
fn change_check(cluster: &mut Cluster, number: usize, keys: &str, versions: usize) {
    cluster.nodes[number].has_check = false;
    let check = "[[groups.1.healthchecks]]\nrise = 1\ninterval = 0.1\ntimeout = 0.1";
    cluster.reload(number, &format!("{check}\n{keys}"));
    eventually("both nodes know the change", || {
        (0..2).all(|it| cluster.votes(it).verdicts.len() == versions && cluster.is_up_to_date(it))
    });
}

#[test]
fn a_rolling_change_of_a_check_gives_no_node_of_a_pair_the_majority() {
    for order in [[0, 1], [1, 0]] {
        let mut cluster = Cluster::start(2);
        cluster.set_server_up(0, false);
        cluster.wait_for_vote(0, Failing);
        for (number, versions) in order.into_iter().zip([2, 1]) {
            change_check(&mut cluster, number, "fall = 2", versions);
            cluster.wait_for_vote(0, Failing);
        }
        let has_fallen = (0..2).any(|it| cluster.has_change(it, "by vote"));
        assert!(!has_fallen, "in the order {order:?}");
        cluster.wait_for_status(Status::Up);
        cluster.set_server_up(1, false);
        cluster.wait_for_status(Status::Draining);
    }
}

#[test]
fn a_check_with_another_request_or_effect_has_its_own_vote() {
    for (keys, status) in [
        ("fall = 1\nport = 5281", Status::Draining),
        ("fall = 1\nfall_action = 'Disabled'", Status::Disabled),
    ] {
        let mut cluster = Cluster::start(2);
        change_check(&mut cluster, 0, keys, 2);
        cluster.set_server_up(0, false);
        eventually("the new check fails", || cluster.status(0) == status);
        assert_eq!(cluster.status(1), Status::Up);
    }
}

#[test]
fn a_server_falls_and_rises_while_the_nodes_have_two_versions_of_its_check() {
    let mut cluster = Cluster::start(2);
    change_check(&mut cluster, 0, "fall = 2", 2);
    for status in [Status::Draining, Status::Up, Status::Draining] {
        (0..2).for_each(|it| cluster.set_server_up(it, status == Status::Up));
        cluster.wait_for_status(status);
    }
    cluster.nodes.iter().for_each(|it| it.clear_changes());
    change_check(&mut cluster, 1, "fall = 2", 1);
    assert!(!(0..2).any(|it| cluster.has_change(it, "passing by vote")));
    cluster.wait_for_status(Status::Draining);
}

#[test]
fn a_cluster_of_one_decides_alone() {
    let mut cluster = Cluster::start(1);
    cluster.set_server_up(0, false);
    cluster.wait_for_status(Status::Draining);
    cluster.set_server_up(0, true);
    cluster.wait_for_status(Status::Up);
    // A node that replays its log after a restart must not apply the outdated check states that the
    // log's earlier entries produce.
    cluster.stop(0);
    cluster.nodes[0].clear_changes();
    cluster.run(0);
    cluster.wait_for_votes();
    eventually("the latest verdict is applied", || cluster.is_up_to_date(0));
    assert!(!cluster.has_change(0, "by vote"));
    assert_eq!(cluster.status(0), Status::Up);
    // After a restart, the saved check states give the group its status at once, before any
    // health-check votes arrive.
    cluster.set_server_up(0, false);
    cluster.wait_for_status(Status::Draining);
    cluster.stop(0);
    cluster.run(0);
    assert_eq!(cluster.status(0), Status::Draining);
    cluster.wait_for_votes();
    cluster.wait_for_status(Status::Draining);
}
