//! Nodes without a leader, with `no_quorum = "assign"`.

use std::time::Duration;

use crate::support::cluster::{ClusterConfig, TestCluster, api};
use crate::support::eventually;

const TIMEOUT: Duration = Duration::from_secs(15);

#[test]
#[ignore = "takes long, needs root"]
fn nodes_without_a_leader_assign_a_new_key_to_the_same_group() {
    let all = [1, 2, 3, 4, 5];
    let config = ClusterConfig::new(&all, 4)
        .set("expiration", 600)
        .set("no_quorum", "assign")
        .set("no_quorum_after", 1);
    let mut cluster = TestCluster::started_with(config, 5);
    let known: Vec<u32> = (0..50).map(|key| cluster.group_of(key, 1)).collect();
    let minority = [4, 5];
    for node in minority {
        let node = cluster.node(node);
        eventually("the node has all known keys", || node.entries() >= 50);
    }
    cluster.cut_off(&minority);
    // Known clients keep their groups. From the end of the lease to the end of `no_quorum_after`
    // they have to wait.
    let began = cluster.timeline.now();
    let mut was_lost = false;
    while !was_lost || cluster.timeline.now() - began < Duration::from_secs(4) {
        for (key, group) in (0..50).zip(&known) {
            for answer in cluster.ask(key, &minority, TIMEOUT) {
                assert_eq!(answer.group(), Some(*group), "a known key: {answer}");
            }
        }
        was_lost = minority
            .into_iter()
            .all(|node| !cluster.node(node).is_healthy());
    }
    let mut groups = Vec::new();
    for key in 1_000..1_200 {
        let answers = cluster.ask(key, &minority, TIMEOUT);
        let group = answers[0].group();
        assert!(group.is_some(), "{}", answers[0]);
        assert_eq!(group, answers[1].group(), "{} {}", answers[0], answers[1]);
        groups.extend(group);
    }
    for group in 0..4 {
        assert!(groups.contains(&group), "no new key at group {group}");
    }
    // If the cluster assigns another group in the meantime, that one applies later.
    let agreed: Vec<u32> = (1_000..1_100).map(|key| cluster.group_of(key, 1)).collect();
    let differ = agreed
        .iter()
        .zip(&groups)
        .filter(|(one, other)| one != other);
    let differ = differ.count() as u64;
    assert!(differ > 0, "the majority does not choose by hash");
    cluster.heal();
    for (key, group) in (1_000..1_100).zip(agreed) {
        for node in all {
            assert_eq!(
                cluster.group_of(key, node),
                group,
                "key {key} at node {node}"
            );
        }
    }
    // If not, the group stays.
    for (key, group) in (1_100..1_200).zip(&groups[100..]) {
        let answer = cluster.group_of(key, 1);
        assert_eq!(answer, *group, "key {key}");
    }
    for node in minority {
        let node = cluster.node(node);
        eventually("the changed assignments are counted", || {
            let counted = api::fallback_counts(node.host(), node.number);
            counted.is_none_or(|counted| counted == (200, differ))
        });
        let log = &node.process().log;
        log.wait("that a key got another group", |line| {
            line.contains("without a leader; the cluster has agreed on")
        });
    }
}
