//! Tracks whether a server has passed its checks at least once ([`FirstCheck`]). Until it has, the
//! balancer prefers other servers for new clients. This applies after a start, after a check was
//! edited, and at a new address.

use std::net::IpAddr;

use crate::config::TargetAddr;
use crate::groups::FirstCheck;
use crate::health::probe::{NotRun, Outcome};

use super::{Checks, LatestRun, TargetKey};

/// Returns a target's new [`FirstCheck`] (whether it has ever passed) after one more run with this
/// `outcome`.
pub(super) fn after(before: FirstCheck, outcome: &Outcome) -> FirstCheck {
    match (before, outcome) {
        // If the target is one of this process's own listeners, treat it as passed. Such a target
        // gets no clients anyway, and must not keep clients away from the group's other targets.
        (FirstCheck::Passed, _) | (_, Outcome::Passed | Outcome::NotRun(NotRun::OwnListener)) => {
            FirstCheck::Passed
        }
        // A program that is missing on this host must not send clients to a backup.
        (_, Outcome::NotRun(NotRun::Command(_))) => FirstCheck::Passed,
        (_, Outcome::NotRun(NotRun::Paused(_))) => before, // the check is repeated at once
        (_, Outcome::Failed(_) | Outcome::NotRun(_)) => FirstCheck::Failed,
    }
}

impl Checks {
    /// Changes every target whose first check is still running to `FirstCheck::Slow`, which means
    /// that its result is no longer expected soon.
    pub fn note_slow(&mut self) {
        for group in self.groups.values_mut() {
            let targets = group.checks.iter_mut().flat_map(|check| &mut check.targets);
            for target in targets.filter(|target| target.first == FirstCheck::Running) {
                target.first = FirstCheck::Slow;
            }
            group.update_observations();
        }
    }

    /// Records the current addresses of the targets' host names.
    ///
    /// If a name has lost an address, or had no address before, clients may now reach a server that
    /// was never checked. Each target with that name then gets a new [`TargetKey`], so that the
    /// scheduler checks it at once and ignores a late result for the old address.
    pub fn follow_names(&mut self, lookup: impl Fn(&str) -> Vec<IpAddr>) {
        for group in self.groups.values_mut() {
            for target in group.checks.iter_mut().flat_map(|check| &mut check.targets) {
                let TargetAddr::Name { host, .. } = &target.target else {
                    continue;
                };
                let now = lookup(host);
                let has_moved = target.addresses.as_ref().is_some_and(|before| {
                    let has_lost_one = before.iter().any(|ip| !now.contains(ip));
                    has_lost_one || (before.is_empty() && !now.is_empty())
                });
                target.addresses = Some(now);
                // Do not restart a first check that is still running. Otherwise the target would
                // never get a result if its addresses changed faster than a check finishes.
                if has_moved && !target.first.is_pending() {
                    self.last_key += 1;
                    target.key = TargetKey(self.last_key);
                    target.first = FirstCheck::Running;
                    target.unreachable_since = None;
                    target.failed = None;
                    target.latest_run = LatestRun::Pending;
                }
            }
            group.update_observations();
        }
        self.positions = self.all_positions();
    }
}
