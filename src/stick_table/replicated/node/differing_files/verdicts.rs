//! Lets the vote on a missing group count.
//!
//! The leader writes the verdicts of its own groups only, because a vote does not show the check's
//! `fall_action`. So a node that has the group reports it as Disabled in its own configuration. A
//! verdict of Draining is not written at all, because it would look like `drain = true`, which keeps
//! clients at a dead server. Each node uses its own copy of that verdict instead.

use crate::groups::{Status, StickId};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::node::context::Context;
use crate::stick_table::replicated::node::leaving::LeaveReason;
use crate::stick_table::replicated::ops::{HealthStatus, MemberConfig};

/// Returns whether a node must report `group`, which the vote has disabled, as Disabled in its
/// configuration. `stated` is the node's configuration in the log. When the files agree again, the
/// report stays until the leader has written the verdict.
pub(crate) fn must_state_disabled(
    agreed: &Agreed,
    stated: Option<&MemberConfig>,
    group: StickId,
) -> bool {
    let is_stated = stated.is_some_and(|it| disables(it, group));
    (agreed.is_missing(group) || (is_stated && agreed.checked(group) != Status::Disabled))
        && !mutated!(IgnoresVotesOnMissingGroups)
}

/// Returns the log's verdicts of Disabled that no node's configuration repeats yet. A leader whose
/// file has lost such a group keeps the verdict, because the server would otherwise get clients for a
/// moment.
pub(crate) fn unstated_disables(agreed: &Agreed) -> impl Iterator<Item = &HealthStatus> {
    agreed.health_statuses.iter().filter(|verdict| {
        let mut present = agreed.members.values().filter(|it| it.present);
        verdict.status == Status::Disabled
            && agreed.is_configured(verdict.group)
            && !present.any(|it| disables(&it.config, verdict.group))
    })
}

fn disables(config: &MemberConfig, group: StickId) -> bool {
    config
        .group(group)
        .is_some_and(|it| it.status == Status::Disabled)
}

impl Context {
    /// Returns whether failing health checks have taken the group out, and no file or operator has.
    /// The group's clients may then get another group.
    pub(in super::super) fn is_dead(&self, group: StickId) -> bool {
        self.replica.peek_agreed().is_out_by_checks(group) || self.is_missing_and_dead(group)
    }

    fn is_missing_and_dead(&self, group: StickId) -> bool {
        self.replica.peek_agreed().is_only_missing(group)
            && self.with_groups(|it| Some(it.by_stick_id(group)?.state().may_be_dead))
                == Some(Some(true))
            && !mutated!(IgnoresVotesOnMissingGroups)
    }

    /// Returns the reason with which a client without connections can leave its dead `group`. The log
    /// ignores `Op::Unreached` for a missing group.
    pub(in super::super) fn reason_to_leave_dead(&self, group: StickId) -> LeaveReason {
        if self.is_missing_and_dead(group) {
            LeaveReason::DeadAndMissing
        } else {
            LeaveReason::Dead
        }
    }
}
