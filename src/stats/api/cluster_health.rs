//! Computes the cluster's part of `/api/v1/health`: the reasons why this node is unhealthy, and the
//! warnings. For a standalone node, both lists are empty.

use super::cluster_node::ClusterNode;
use super::health::limited;
use super::peers::{Peer, Peers};
use super::raft::{Raft, RaftGroup, RaftRole};
use crate::cluster::ClusterView;
use crate::config::NoQuorum;
use crate::stick_table::replicated::node::QUICK_FOR;
use crate::util::disk_watch;

/// The names by which health messages refer to the two Raft groups.
const STICK_TABLE: &str = "Raft of the stick table";
const HEALTH_CHECKS: &str = "Raft of the health checks";

/// Returns the cluster-related reasons why this node is unhealthy. `is_unsteady` means that the
/// cluster has not been answering quickly.
pub(super) fn reasons(raft: &Raft, is_unsteady: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    let stick_table = raft.stick_table.as_ref();
    let trouble = stick_table.and_then(|group| group.trouble.as_ref());
    // Report why the cluster rejects this node, unless that reason is also the `trouble` of the
    // stick table's Raft group, which the loop below reports.
    if let Some(node) = &raft.node
        && let Some(why) = node.barred.as_ref().filter(|why| Some(*why) != trouble)
    {
        reasons.push(format!("this node must not serve clients: {why}"));
    }
    for (name, group) in groups(raft) {
        if let Some(trouble) = group.trouble.as_ref().filter(|_| !group.takes_part) {
            reasons.push(format!("{name}: {trouble}"));
        } else if group.cluster.is_none() {
            reasons.push(format!("{name}: {}", group.forming));
        }
    }
    if let (Some(node), Some(group)) = (&raft.node, stick_table) {
        reasons.extend(no_leader_reason(node, group, is_unsteady));
    }
    if let Some(group) = &raft.healthchecks
        && group.takes_part
        && group.cluster.is_some()
        && !group.has_lease
    {
        reasons.push(format!("{HEALTH_CHECKS}: no leader answers"));
    }
    reasons
}

/// Returns the cluster-related warnings for the health page: differing settings, Raft trouble that
/// does not stop this node from taking part, and nodes that reject each other.
pub(super) fn warnings(raft: &Raft) -> Vec<String> {
    let node = raft.node.as_ref();
    let differences = node.map_or(&[][..], |node| &node.differences);
    let more = "settings in this node's file differ from the cluster's";
    let mut warnings = limited(differences, String::clone, more);
    let barred = node.and_then(|node| node.barred.as_ref());
    for (name, group) in groups(raft) {
        if let Some(trouble) = group.trouble.as_ref().filter(|_| group.takes_part) {
            warnings.push(format!("{name}: {trouble}"));
        }
        let conflicts = group.conflicts.iter();
        let others = conflicts.filter(|conflict| Some(&conflict.reason) != barred);
        warnings.extend(others.map(|conflict| {
            let host = conflict.host.as_ref();
            let host = host.map_or_default(|host| format!(" ({host})"));
            format!("{name}, {}{host}: {}", conflict.node, conflict.reason)
        }));
    }
    warnings
}

/// Returns a warning for each cluster member that hangs, or that is not connected to this node and
/// has not been in recent contact with a leader either.
pub(super) fn lost_members(raft: &Raft, peers: &Peers) -> Vec<String> {
    let has_leader = raft.stick_table.as_ref().is_some_and(|it| it.has_lease);
    let lost = peers.peers.iter().filter(|peer| {
        let is_heard = (peer.connected && !peer.hung) || (peer.has_session && has_leader);
        peer.stick_table.belongs && peer.conflict.is_none() && !is_heard
    });
    let line = |peer: &Peer| {
        let host = peer.host.as_ref().map(|host| format!(" ({host})"));
        let (node, host) = (&peer.node, host.unwrap_or_default());
        format!("node {node}{host} does not answer")
    };
    lost.map(line).collect()
}

/// Returns a warning for each node whose disk is slow, hangs or has failed. If clients keep waiting
/// for the cluster and no disk explains that, returns a warning about the link.
pub(super) fn slow_parts(cluster: Option<&ClusterView>) -> Vec<String> {
    let mut lines =
        Vec::from_iter(disk_watch::trouble().map(|it| format!("the disk of this node {it}")));
    let Some(cluster) = cluster else { return lines };
    let others = cluster.notes.troubled_disks().into_iter();
    lines.extend(others.map(|(node, it)| format!("the disk of node {} {it}", cluster.name(node))));
    if lines.is_empty() && cluster.node.speed().link_stalls {
        let status = cluster.stick_table.status();
        let leader = status.leader.filter(|&it| it != status.node);
        let others = status
            .voters
            .iter()
            .filter(|&&it| it != status.node && leader.is_none_or(|leader| it == leader));
        lines.extend(others.map(|&node| {
            format!(
                "the cluster keeps answering late: check the link to node {}",
                cluster.name(node)
            )
        }));
    }
    lines
}

fn groups(raft: &Raft) -> impl Iterator<Item = (&'static str, &RaftGroup)> {
    let stick_table = raft.stick_table.iter().map(|group| (STICK_TABLE, group));
    let healthchecks = raft.healthchecks.iter();
    stick_table.chain(healthchecks.map(|group| (HEALTH_CHECKS, group)))
}

/// Returns a reason for the health page if clients must wait for the cluster, or if this node has
/// lost its quorum and applies the `no_quorum` policy. Otherwise returns `None`.
fn no_leader_reason(node: &ClusterNode, group: &RaftGroup, is_unsteady: bool) -> Option<String> {
    if node.barred.is_some() {
        // A removed or rejected node resets all clients, whatever `no_quorum` says.
        return None;
    }
    if node.quorum_lost && node.has_lease && node.no_quorum == NoQuorum::Assign {
        let until = if is_unsteady {
            format!("has answered quickly for up to {} s", QUICK_FOR.as_secs())
        } else {
            "agrees with it on the groups' statuses".to_owned()
        };
        return Some(format!("this node serves alone until the cluster {until}"));
    }
    if node.quorum_lost {
        let policy = match node.no_quorum {
            NoQuorum::Assign => {
                "known clients are served, new ones get a group by rendezvous hash \
                 (no_quorum = \"assign\")"
            }
            NoQuorum::Refuse => {
                "in services with sticks, clients are reset until one does (no_quorum = \"refuse\")"
            }
        };
        let after = node.no_quorum_after_seconds;
        return Some(format!(
            "no leader of the stick table has answered for {after} s or longer: {policy}"
        ));
    }
    if group.cluster.is_none() || !group.takes_part {
        // `reasons` already reports that the node has not joined, or does not take part
        return None;
    }
    if !node.has_lease {
        let who = match group.role {
            RaftRole::Learner => "this node is joining the cluster",
            _ => "this node has no lease",
        };
        return Some(format!(
            "{who}: no leader permits it to answer from its own stick table yet; clients wait"
        ));
    }
    (!node.stated).then(|| {
        "the cluster has not recorded this node's configuration yet: new clients wait".to_owned()
    })
}

#[cfg(test)]
mod tests;
