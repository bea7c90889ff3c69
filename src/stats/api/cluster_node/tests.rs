//! Tests what `/api/v1/raft` shows about a node and about its cluster's agreed state.

use std::collections::BTreeMap;
use std::sync::Arc;

use tcpffee_raft::ids::NodeId;

use super::*;
use crate::config::StickTableFull;
use crate::groups::StickId;
use crate::stick_table::replicated;
use crate::stick_table::replicated::node::Policy;
use crate::stick_table::replicated::ops::{MemberConfig, MemberGroup};

/// Returns an agreed cluster state with one member and the groups 1 to `groups`. The last group is
/// Draining.
fn agreed(groups: u32) -> Agreed {
    let group = |id: u32| {
        let is_last = id == groups;
        replicated::AgreedGroup {
            status: if is_last {
                Status::Draining
            } else {
                Status::Up
            },
            takes_new: !is_last,
            weight: 1,
            backup: false,
            reason: if is_last { "drain = true" } else { "" }.to_owned(),
        }
    };
    let configured = |id| MemberGroup {
        id: StickId(id),
        identity: None,
        status: Status::Up,
        weight: 1,
        backup: false,
        backup_rank: Default::default(),
    };
    let member = replicated::agreed::AgreedMember {
        boot: 0xab,
        present: true,
        unregistered_at: Index(0),
        is_registered: true,
        config: Arc::new(MemberConfig {
            groups: [1, 2].map(configured).into(),
            ..MemberConfig::default()
        }),
    };
    Agreed {
        index: Index(7),
        expiration_ms: 2_500,
        max_entries: 100,
        full: StickTableFull::Evict,
        groups: (1..=groups).map(|id| (StickId(id), group(id))).collect(),
        members: BTreeMap::from([(NodeId(2), member)]),
        fences: vec![Index(3)],
        ..Agreed::default()
    }
}

/// Returns the statistics of a node that serves clients normally. Each counter has a different
/// value, so that tests notice swapped fields.
pub(in super::super) fn serving_node() -> NodeStats {
    let mut latency = Histogram::new(&[1_000, 10_000]);
    latency.add([98, 2, 0], 100_000);
    NodeStats {
        has_lease: true,
        without_lease_for: Duration::ZERO,
        is_stated: true,
        has_lost_quorum: false,
        rejected: None,
        policy: Policy {
            no_quorum: NoQuorum::Assign,
            no_quorum_after_ms: 3_000,
            connect_timeout_ms: 5_000,
            max_entries: 100,
        },
        operations_waiting: 1,
        batches_out: 2,
        records: 3,
        snapshot_held_bytes: 4,
        counts: NodeCounts {
            alone: 5,
            ..NodeCounts::default()
        },
        latency,
    }
}

#[test]
fn a_node_is_shown_with_what_the_cluster_agreed_on() {
    let hosts = BTreeMap::from([(NodeId(2), "b.example".to_owned())]);
    let node = ClusterNode::new(serving_node(), &agreed(2), &["apart".to_owned()], &hosts);
    assert!(node.has_lease && node.stated && !node.quorum_lost);
    assert_eq!((node.records, node.counts.alone), (3, 5));
    let p99 = node.commit_latency.p99_seconds.unwrap();
    assert!((p99 - 0.005_5).abs() < 1e-9, "{p99}");
    assert_eq!(node.differences, ["apart"]);
    let agreed = node.agreed;
    assert_eq!((agreed.index, agreed.expiration_seconds), (7, 2.5));
    assert_eq!((agreed.full.as_str(), agreed.fences), ("evict", 1));
    assert_eq!((agreed.groups_total, agreed.groups_taking_new), (2, 1));
    assert_eq!(agreed.groups[1].reason, "drain = true");
    let [member] = &agreed.members[..] else {
        panic!("{:?}", agreed.members);
    };
    assert_eq!(member.host.as_deref(), Some("b.example"));
    assert!(member.boot.ends_with("00ab") && member.session_ended_at.is_none());
}

#[test]
fn of_very_many_groups_those_that_take_no_new_keys_are_listed_first() {
    let state = AgreedState::new(&agreed(1_000), &BTreeMap::new());
    assert_eq!((state.groups.len(), state.groups_left_out), (200, 800));
    assert_eq!((state.groups[0].id, state.groups[1].id), (1_000, 1));
}

#[test]
fn groups_that_no_file_has_are_listed_but_not_counted() {
    let state = AgreedState::new(&agreed(5), &BTreeMap::new());
    assert_eq!((state.groups_total, state.groups.len()), (2, 5));
}
