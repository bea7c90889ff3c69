//! Defines the metrics of this node's Raft groups and of its work in the cluster. On a standalone
//! node, these metrics have no series.

use super::format::{Metric, Text, counter, gauge, histogram};
use crate::stats::api::cluster_node::ClusterNode;
use crate::stats::api::raft::{Raft, RaftGroup, RaftRole};

/// The metrics that exist once for each Raft group. The label `raft` holds the Raft group's name.
const RAFT: &[Metric<RaftGroup>] = &[
    gauge(
        "tcpffee_raft_role",
        "1 for this node's current role in a Raft group, 0 for the other roles.",
        |group, out| {
            for role in RaftRole::ALL {
                out.add(&[("role", role.as_str())], group.role == role);
            }
        },
    ),
    gauge(
        "tcpffee_raft_has_leader",
        "Whether this node knows a leader.",
        |group, out| out.value(group.leader.is_some()),
    ),
    gauge(
        "tcpffee_raft_has_lease",
        "Whether this node has a lease, and so may use its own copy of the data.",
        |group, out| out.value(group.has_lease),
    ),
    gauge(
        "tcpffee_raft_trouble",
        "Whether this node has a Raft problem; /api/v1/raft describes it.",
        |group, out| out.value(group.trouble.is_some()),
    ),
    gauge(
        "tcpffee_raft_term",
        "The newest term that this node knows.",
        |group, out| out.value(group.term),
    ),
    gauge(
        "tcpffee_raft_commit_index",
        "The highest committed index that this node knows.",
        |group, out| out.value(group.commit),
    ),
    gauge(
        "tcpffee_raft_applied_index",
        "The highest index that this node has applied.",
        |group, out| out.value(group.applied),
    ),
    gauge(
        "tcpffee_raft_log_bytes",
        "Bytes of the log in memory.",
        |group, out| out.value(group.log_bytes),
    ),
    gauge(
        "tcpffee_raft_log_entries",
        "Entries in the log.",
        |group, out| out.value(group.log_entries),
    ),
    gauge(
        "tcpffee_raft_snapshot_bytes",
        "The size of the newest snapshot; 0 without a snapshot.",
        |group, out| out.value(group.snapshot_bytes.unwrap_or(0)),
    ),
    gauge(
        "tcpffee_raft_command_version",
        "Newest version of the commands in the Raft log that all nodes support.",
        |group, out| out.value(u64::from(group.version)),
    ),
    gauge(
        "tcpffee_raft_conflicts",
        "Peers that reject this node, or that this node rejects; /api/v1/raft says why.",
        |group, out| out.value(group.conflicts.len() as u64),
    ),
    counter(
        "tcpffee_raft_leader_changes_total",
        "How often this node has seen a new leader.",
        |group, out| out.value(group.leader_changes),
    ),
    counter(
        "tcpffee_raft_elections_won_total",
        "Elections won by this node.",
        |group, out| out.value(group.counts.elections_won),
    ),
    counter(
        "tcpffee_raft_log_syncs_total",
        "Writes of the log to disk (fsync).",
        |group, out| out.value(group.counts.syncs),
    ),
    counter(
        "tcpffee_raft_entries_applied_total",
        "Entries applied by this node.",
        |group, out| out.value(group.counts.entries_applied),
    ),
    counter(
        "tcpffee_raft_proposals_total",
        "Commands proposed by this node.",
        |group, out| out.value(group.counts.proposed),
    ),
    counter(
        "tcpffee_raft_proposals_unanswered_total",
        "Proposed commands that timed out or were refused.",
        |group, out| out.value(group.counts.unanswered),
    ),
    counter(
        "tcpffee_raft_snapshots_total",
        "Snapshots that this node took, failed to take, or restored from a leader.",
        |group, out| {
            let counts = &group.counts;
            out.add(&[("outcome", "taken")], counts.snapshots_taken);
            out.add(&[("outcome", "failed")], counts.snapshots_failed);
            out.add(&[("outcome", "restored")], counts.snapshots_restored);
        },
    ),
    gauge(
        "tcpffee_raft_proposals_waiting",
        "Proposals that wait to be sent (queue 'to_send'), or that the leader has yet to answer \
         (queue 'at_leader').",
        |group, out| {
            out.add(&[("queue", "to_send")], group.proposals_waiting);
            out.add(&[("queue", "at_leader")], group.proposals_at_leader);
        },
    ),
    gauge(
        "tcpffee_raft_member_connected",
        "Whether a cluster member is connected, and has not been silent for 60 s; always 1 for this node itself.",
        |group, out| {
            for member in &group.members {
                let answers = member.connected && !member.hung;
                out.add(&[("member", &member.node)], answers);
            }
        },
    ),
    gauge(
        "tcpffee_raft_member_lag_entries",
        "Leader only: a node's replication lag, in log entries.",
        |group, out| {
            for member in &group.members {
                out.add(&[("member", &member.node)], member.lag);
            }
        },
    ),
    gauge(
        "tcpffee_raft_member_silent_seconds",
        "Leader only: seconds since a node's last message.",
        |group, out| {
            for member in &group.members {
                out.add(&[("member", &member.node)], member.silent_seconds);
            }
        },
    ),
    gauge(
        "tcpffee_raft_member_snapshot_bytes",
        "Leader only: bytes that a node has received of the snapshot being sent to it.",
        |group, out| {
            for member in &group.members {
                out.add(&[("member", &member.node)], member.snapshot_bytes);
            }
        },
    ),
];

const NODE: &[Metric<ClusterNode>] = &[
    gauge(
        "tcpffee_cluster_has_lease",
        "Whether this node has a lease, and so may use its own copy of the stick table.",
        |node, out| out.value(node.has_lease),
    ),
    gauge(
        "tcpffee_cluster_stated",
        "Whether the cluster has recorded this node's configuration.",
        |node, out| out.value(node.stated),
    ),
    gauge(
        "tcpffee_cluster_quorum_lost",
        "1 while no_quorum is in effect on this node, normally because no leader answers.",
        |node, out| out.value(node.quorum_lost),
    ),
    gauge(
        "tcpffee_cluster_barred",
        "Whether the cluster bars this node from serving clients; /api/v1/health says why.",
        |node, out| out.value(node.barred.is_some()),
    ),
    gauge(
        "tcpffee_cluster_file_differences",
        "Number of this node's settings that differ from the cluster's (at most 101); /api/v1/raft lists them.",
        |node, out| out.value(node.differences.len() as u64),
    ),
    gauge(
        "tcpffee_cluster_operations_waiting",
        "Stick table operations not yet sent to the leader.",
        |node, out| out.value(node.operations_waiting),
    ),
    gauge(
        "tcpffee_cluster_batches_out",
        "Batches of stick table operations that wait for the leader's answer.",
        |node, out| out.value(node.batches_out),
    ),
    gauge(
        "tcpffee_cluster_records",
        "Connected or recently active clients that this node tracks.",
        |node, out| out.value(node.records),
    ),
    gauge(
        "tcpffee_cluster_snapshot_held_bytes",
        "Extra memory used while a snapshot of the stick table is being written.",
        |node, out| out.value(node.snapshot_held_bytes),
    ),
    gauge(
        "tcpffee_cluster_groups",
        "Groups configured on at least one node.",
        |node, out| out.value(node.agreed.groups_total),
    ),
    gauge(
        "tcpffee_cluster_groups_taking_new",
        "Groups that take new clients.",
        |node, out| out.value(node.agreed.groups_taking_new),
    ),
    gauge(
        "tcpffee_cluster_fences",
        "Changes that are still spreading to all nodes, such as disabling a group. The affected \
         clients wait meanwhile.",
        |node, out| out.value(node.agreed.fences),
    ),
    counter(
        "tcpffee_cluster_waits_total",
        "Connections that waited for the cluster's answer.",
        |node, out| out.value(node.counts.waits),
    ),
    counter(
        "tcpffee_cluster_asks_total",
        "Group assignments that this node requested from the cluster.",
        |node, out| out.value(node.counts.asks),
    ),
    counter(
        "tcpffee_cluster_alone_assignments_total",
        "Group assignments that this node made without a leader (no_quorum).",
        |node, out| out.value(node.counts.alone),
    ),
    counter(
        "tcpffee_cluster_alone_yielded_total",
        "Sticks from serving alone that caused a conflict when this node rejoined, or that the \
         cluster could not store.",
        |node, out| out.value(node.counts.yielded),
    ),
    counter(
        "tcpffee_cluster_renewals_total",
        "Sticks that the cluster renewed after activity.",
        |node, out| out.value(node.counts.renewals),
    ),
    counter(
        "tcpffee_cluster_holds_total",
        "Sticks that the cluster kept alive because their clients had open connections.",
        |node, out| out.value(node.counts.holds),
    ),
    counter(
        "tcpffee_cluster_releases_total",
        "How often this node told the cluster that a client's last connection had ended.",
        |node, out| out.value(node.counts.releases),
    ),
    counter(
        "tcpffee_cluster_entries_lost_total",
        "How often this node tried to renew a stick that the cluster had already removed.",
        |node, out| out.value(node.counts.lost),
    ),
    counter(
        "tcpffee_cluster_batches_total",
        "Proposed batches of operations.",
        |node, out| out.value(node.counts.batches),
    ),
    counter(
        "tcpffee_cluster_operations_total",
        "Operations in proposed batches.",
        |node, out| out.value(node.counts.operations),
    ),
    counter(
        "tcpffee_cluster_batch_failures_total",
        "Batches of operations that got no answer.",
        |node, out| out.value(node.counts.failures),
    ),
    counter(
        "tcpffee_cluster_quorum_losses_total",
        "How often this node had no leader for longer than no_quorum_after.",
        |node, out| out.value(node.counts.quorum_losses),
    ),
    gauge(
        "tcpffee_cluster_member_present",
        "Whether a node was reachable recently. An absent node's configuration does not affect \
         any group's status.",
        |node, out| {
            for member in &node.agreed.members {
                out.add(&[("member", &member.node)], member.present);
            }
        },
    ),
    histogram(
        "tcpffee_cluster_commit_duration_seconds",
        "Time from proposing a batch of operations until its answer.",
        |node, out| out.durations(&[], &node.commit_latency.histogram),
    ),
];

pub fn write(raft: &Raft, text: &mut Text) {
    let stick_table = raft.stick_table.iter();
    let stick_table = stick_table.map(|group| (&[("raft", "stick_table")][..], group));
    let healthchecks = raft.healthchecks.iter();
    let healthchecks = healthchecks.map(|group| (&[("raft", "healthchecks")][..], group));
    let groups: Vec<_> = stick_table.chain(healthchecks).collect();
    text.write(RAFT, &groups);
    let node: Vec<_> = raft.node.iter().map(|node| (&[][..], node)).collect();
    text.write(NODE, &node);
}
