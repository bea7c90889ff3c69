//! What the leader of the stick table writes into the log, besides the operations of connections.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::{Status, StickId};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::ops::{HealthStatus, Op};

/// A node that has been silent for this long is unregistered, and holds no entries.
pub(super) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The configuration of a node that has been silent for this long does not count any more.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// What the leader has to put into the log:
///
/// - that silent nodes are unregistered, and later absent; `silence` is the time since the leader
///   last heard from a node;
/// - the `health_statuses`, if they are known and a status has changed;
/// - the newest change that all nodes have `applied`, or cannot contradict. Entries of groups that
///   the change made unusable may be assigned anew from then on.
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
