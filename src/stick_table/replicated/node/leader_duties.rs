//! The operations that only the leader of the stick table proposes.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::{Status, StickId};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::ops::{HealthStatus, MemberConfig, Op};

/// The time of silence after which the leader unregisters a node. From then on, that node's open
/// connections no longer keep sticks from expiring.
pub(super) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time of silence after which the leader declares a node absent, so that the node's
/// configuration is ignored. If only silent nodes still have a group, [`REGISTRATION_TIMEOUT`] applies.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the operations that the leader must propose now:
///
/// - `Unregister`, and later `Absent`, for silent nodes. `silence` returns the time since the
///   leader last received a message from a node.
/// - `HealthStatuses`, if `health_statuses` is given and the status of a group has changed.
/// - `Passed`, if `applied` is given. Every node has either applied the log up to that index, or
///   has lost its lease, so no node routes by an older state. The clients of groups that were
///   disabled up to that index may then get other groups.
pub(crate) fn due_ops(
    agreed: &Agreed,
    leader: NodeId,
    silence: impl Fn(NodeId) -> Duration,
    health_statuses: Option<Vec<HealthStatus>>,
    applied: Option<Index>,
) -> Vec<Op> {
    let mut ops = Vec::new();
    let is_heard = |node| node == leader || silence(node) < REGISTRATION_TIMEOUT;
    for (&node, member) in agreed.members.iter().filter(|(node, _)| !is_heard(**node)) {
        if member.present
            && (silence(node) >= ABSENCE_TIMEOUT
                || keeps_removed_group(agreed, &member.config, is_heard))
        {
            ops.push(Op::Absent { node });
        } else if member.is_registered {
            let boot = member.boot;
            ops.push(Op::Unregister { node, boot });
        }
    }
    if let Some(new) = health_statuses
        && statuses(&new) != statuses(&agreed.health_statuses)
    {
        ops.push(Op::HealthStatuses(new));
    }
    ops.extend(applied.map(Op::Passed));
    ops
}

/// Returns whether a silent node's `config` has a usable group that all other proxies have removed.
/// Those proxies reset the group's clients for as long as that configuration counts.
fn keeps_removed_group(
    agreed: &Agreed,
    config: &MemberConfig,
    is_heard: impl Fn(NodeId) -> bool,
) -> bool {
    let heard = Vec::from_iter(agreed.members.iter().filter(|(node, _)| is_heard(**node)));
    let is_removed = |id| heard.iter().all(|(_, it)| it.config.group(id).is_none());
    let mut groups = config.groups.iter();
    !heard.is_empty() && groups.any(|it| agreed.is_usable(it.id) && is_removed(it.id))
}

fn statuses(health_statuses: &[HealthStatus]) -> Vec<(StickId, Status)> {
    let health_statuses = health_statuses.iter();
    health_statuses
        .map(|health| (health.group, health.status))
        .collect()
}
