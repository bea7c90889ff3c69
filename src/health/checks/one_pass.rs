//! Brings a group back after one passed check, however high `rise` is, while its service has no working
//! group. The proxy decides which groups are awaited in that way (`Statuses::note_outage`).

use std::time::Duration;

use super::{CheckState, Checks, Position, StateChange, Streak, TargetKey};
use crate::config::{FallAction, GroupId};
use crate::groups::FirstCheck;
use crate::util::clock::Millis;

/// After an outage of a whole service, one pass brings the other groups back for three runs of
/// their checks, but at least for this time. Otherwise the first server back would get all clients.
const MIN_RETURN_GRACE: Duration = Duration::from_secs(5);

impl Checks {
    /// Returns the group of a target, and whether the latest run of any of that group's checks has failed.
    pub fn latest_result_of_group(&self, key: TargetKey) -> Option<(GroupId, bool)> {
        let id = self.positions.get(&key)?.group;
        Some((id, self.groups.get(&id)?.status.failed_checks().is_some()))
    }

    /// Counts the passes that groups already had when they became awaited. Returns the changes.
    pub fn rise_all_awaited(&mut self, now: Millis) -> Vec<StateChange> {
        let failing = self
            .targets()
            .filter(|(.., it)| it.streak.state == CheckState::Failing);
        let positions = Vec::from_iter(failing.map(|(.., it)| self.positions[&it.key]));
        let changes = positions
            .into_iter()
            .filter_map(|it| self.rise_if_awaited(it, now));
        changes.collect()
    }

    /// Ends the failure of a target whose latest run has passed, if its group is awaited or just was.
    pub(super) fn rise_if_awaited(
        &mut self,
        position: Position,
        now: Millis,
    ) -> Option<StateChange> {
        let group = self.groups.get_mut(&position.group)?;
        let awaited_at = group.status.awaited_at(now)?;
        let check = &mut group.checks[position.check];
        let target = &mut check.targets[position.target];
        let has_passed = target.first == FirstCheck::Passed && target.has_passed_last_run();
        let grace = (check.definition.longest_interval() * 3).max(MIN_RETURN_GRACE);
        let rises = has_passed
            && target.streak.state == CheckState::Failing
            && check.definition.fall_action != FallAction::Up
            && target.changed_at <= awaited_at
            && now < awaited_at + grace;
        if !rises {
            return None;
        }
        target.streak = Streak::new(CheckState::Passing);
        let result = "has passed, and no group of the service was Up and working";
        self.publish_state(position, result, now)
    }
}
