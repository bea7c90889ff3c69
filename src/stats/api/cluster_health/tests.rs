//! Tests the reasons and warnings that the health page shows for a node in a cluster.

use tcpffee_raft::bootstrap::{BootstrapState, Obstacle};
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{Conflict, Status, Trouble};
use tcpffee_raft::ids::NodeId;

use super::super::cluster_node::tests::serving_node;
use super::super::raft::tests::{NOW, hosts, leader};
use super::*;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::node::NodeStats;

/// Returns the Raft status of a leader without conflicts or trouble.
fn sound() -> Status {
    Status {
        conflicts: Default::default(),
        trouble: None,
        ..leader()
    }
}

fn raft(status: Status, node: NodeStats, differences: &[&str]) -> Raft {
    let differences: Vec<String> = differences.iter().map(|&line| line.to_owned()).collect();
    let node = ClusterNode::new(node, &Agreed::default(), &differences, &hosts());
    Raft {
        stick_table: Some(RaftGroup::new(&status, 0, &hosts(), NOW)),
        healthchecks: None,
        node: Some(node),
    }
}

fn reasons(raft: &Raft) -> Vec<String> {
    super::reasons(raft, false)
}

#[test]
fn a_node_with_a_lease_is_healthy() {
    let raft = raft(sound(), serving_node(), &[]);
    assert!(reasons(&raft).is_empty() && warnings(&raft).is_empty());
}

#[test]
fn without_a_quorum_the_reason_names_the_policy() {
    let mut lost = serving_node();
    (lost.has_lost_quorum, lost.has_lease) = (true, false);
    assert_eq!(
        reasons(&raft(sound(), lost.clone(), &[])),
        [
            "no leader of the stick table has answered for 3 s or longer: known clients are served, \
             new ones get a group by rendezvous hash (no_quorum = \"assign\")"
        ]
    );
    let mut returning = lost.clone();
    returning.has_lease = true;
    assert!(reasons(&raft(sound(), returning, &[]))[0].starts_with("this node serves alone until"));
    lost.policy.no_quorum = NoQuorum::Refuse;
    let reasons = reasons(&raft(sound(), lost, &[]));
    assert!(reasons[0].ends_with("clients are reset until one does (no_quorum = \"refuse\")"));
}

#[test]
fn a_joining_node_reports_its_progress() {
    let mut fresh = serving_node();
    (fresh.has_lease, fresh.is_stated) = (false, false);
    let forming = Status {
        cluster: None,
        bootstrap: BootstrapState::Blocked(vec![Obstacle::Waiting(NodeId(2))]),
        ..sound()
    };
    assert_eq!(
        reasons(&raft(forming, fresh.clone(), &[])),
        ["Raft of the stick table: no cluster yet: waiting for peer 00:00:00:00:00:02"]
    );
    let learner = Status {
        role: Role::Learner,
        ..sound()
    };
    let found = reasons(&raft(learner, fresh.clone(), &[]));
    assert!(
        found[0].starts_with("this node is joining the cluster: "),
        "{found:?}"
    );
    let found = reasons(&raft(sound(), fresh.clone(), &[]));
    assert!(
        found[0].starts_with("this node has no lease: "),
        "{found:?}"
    );
    fresh.has_lease = true;
    let found = reasons(&raft(sound(), fresh, &[]));
    assert!(
        found[0].contains("has not recorded this node's configuration yet"),
        "{found:?}"
    );
    assert_eq!(found.len(), 1);
}

#[test]
fn the_reason_of_a_rejected_node_appears_once() {
    let conflict = Conflict::SharedSettings {
        ours: "keys by IP".to_owned(),
        theirs: "keys by slice".to_owned(),
    };
    let mut rejected = serving_node();
    rejected.rejected = Some(conflict.to_string());
    let apart = Status {
        conflicts: [(NodeId(2), conflict)].into(),
        ..sound()
    };
    let apart = raft(apart, rejected, &[]);
    assert_eq!(
        reasons(&apart),
        [
            "this node must not serve clients: settings that must be the same on all nodes differ: keys \
             by IP on this node, keys by slice on the peer"
        ]
    );
    assert!(warnings(&apart).is_empty());
    let trouble = Trouble::Removed;
    let mut dismissed = serving_node();
    dismissed.rejected = Some(trouble.to_string());
    // No leader answers a removed node, but its `no_quorum` policy does not apply.
    (dismissed.has_lost_quorum, dismissed.has_lease) = (true, false);
    let out = Status {
        trouble: Some(trouble),
        ..sound()
    };
    assert_eq!(
        reasons(&raft(out, dismissed, &[])),
        ["Raft of the stick table: the cluster has removed this node"]
    );
}

#[test]
fn a_failed_disk_is_a_reason_and_a_failed_snapshot_a_warning() {
    let failed = |trouble| Status {
        trouble: Some(trouble),
        ..sound()
    };
    let disk = failed(Trouble::Disk("no space".to_owned()));
    let found = reasons(&raft(disk, serving_node(), &[]));
    assert!(
        found[0].contains("the log cannot be written: no space"),
        "{found:?}"
    );
    let snapshot = failed(Trouble::Snapshot("no space".to_owned()));
    let snapshot = raft(snapshot, serving_node(), &[]);
    assert!(reasons(&snapshot).is_empty());
    assert_eq!(
        warnings(&snapshot),
        [
            "Raft of the stick table: the disk may lack space for the log and its snapshots: no space"
        ]
    );
}

#[test]
fn different_configurations_and_conflicts_of_peers_are_warnings() {
    let apart = Status {
        conflicts: [(NodeId(2), Conflict::Secret)].into(),
        ..sound()
    };
    let differences = ["expiration is 1 s in this node's file"];
    let apart = raft(apart, serving_node(), &differences);
    assert!(reasons(&apart).is_empty());
    assert_eq!(
        warnings(&apart),
        [
            "expiration is 1 s in this node's file",
            "Raft of the stick table, 00:00:00:00:00:02 (b.example): the peer secrets differ: \
             compare peer_secret_file on both",
        ]
    );
}
