//! Decides which groups are shown as Failing, and with which error, on all pages and in the
//! metrics. Routing does not depend on this.

use super::Sources;
use crate::groups::{Group, Status};
use crate::util::clock::Millis;

/// Returns whether the group's server is failing. That is the case if it fails its health checks,
/// has failed a check with `rise = "manual"` and was not enabled since, or has a target that has
/// recently failed clients.
pub(super) fn is_failing(group: &Group, now: Millis) -> bool {
    // The checks also drain a working server whose address has left the name of `discover`.
    let has_only_left = group.settings.has_left() && group.health.failed_checks().is_none();
    (group.state().fails_checks && !has_only_left)
        || group.state().is_held
        || group.shows_failed_clients(now)
}

/// Returns the word that people see for a group: `Failing`, or else the group's status.
pub(super) fn shown_status(group: &Group, now: Millis) -> String {
    if is_failing(group, now) {
        "Failing".to_owned()
    } else {
        group.status().to_string()
    }
}

impl Sources {
    /// Describes a check of the group whose latest run has failed, unless the group's reason has that
    /// error. The reason dates from the moment when a check took the group out.
    pub(super) fn latest_check_error(&self, group: &Group) -> Option<String> {
        let reason = group.reason();
        let found = self
            .health
            .find_failed_run(group.id, |_, _, error| !reason.contains(error));
        found.map(|(target, error)| format!("latest check of {target}: {error}"))
    }

    /// Appends the [`Sources::latest_check_error`] to `text`, if the group is out and Failing.
    pub(super) fn with_latest_error(&self, group: &Group, text: String) -> String {
        if group.status() != Status::Up
            && is_failing(group, self.clock.now())
            && let Some(error) = self.latest_check_error(group)
        {
            return format!("{text}; {error}");
        }
        text
    }
}
