//! The operations that only the leader of the stick table proposes.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::{Status, StickId};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::ops::{HealthStatus, Op};

/// The time of silence after which the leader unregisters a node. From then on, that node's open
/// connections no longer keep sticks from expiring.
pub(super) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time of silence after which the leader declares a node absent, so that the node's
/// configuration is ignored.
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
    for (&node, member) in agreed.members.iter().filter(|(node, _)| **node != leader) {
        let silence = silence(node);
        if member.present && silence >= ABSENCE_TIMEOUT {
            ops.push(Op::Absent { node });
        } else if member.is_registered && silence >= REGISTRATION_TIMEOUT {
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

fn statuses(health_statuses: &[HealthStatus]) -> Vec<(StickId, Status)> {
    let health_statuses = health_statuses.iter();
    health_statuses
        .map(|health| (health.group, health.status))
        .collect()
}
