//! Decides which groups are shown as Failing, on all pages and in the metrics. Routing does not
//! depend on this.

use crate::groups::Group;
use crate::util::clock::Millis;

/// Returns whether the group's server is failing. That is the case if it fails its health checks,
/// has failed a check with `rise = "manual"` and was not enabled since, or has a target that has
/// recently failed clients.
pub(super) fn is_failing(group: &Group, now: Millis) -> bool {
    // The checks also drain a working server whose address has left the name of `discover`.
    let has_only_left = group.settings.has_left() && group.health.failed_checks().is_none();
    (group.state().fails_checks && !has_only_left)
        || group.state().is_held
        || group.fails_clients(now)
}

/// Returns the word that people see for a group: `Failing`, or else the group's status.
pub(super) fn shown_status(group: &Group, now: Millis) -> String {
    if is_failing(group, now) {
        "Failing".to_owned()
    } else {
        group.status().to_string()
    }
}
