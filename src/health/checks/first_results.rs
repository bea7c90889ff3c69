//! A server is not trusted before it has passed its checks once: after a start, after a check was
//! edited, and at a new address. The balancer reads the result ([`FirstCheck`]).

use std::net::IpAddr;

use crate::config::TargetAddr;
use crate::groups::FirstCheck;
use crate::health::probe::{NotRun, Outcome};

use super::{Checks, TargetKey};

/// What a target has shown after one more result.
pub(super) fn after(before: FirstCheck, outcome: &Outcome) -> FirstCheck {
    match (before, outcome) {
        // A listener of this process gets no clients, and must not keep them from the other targets.
        (FirstCheck::Passed, _) | (_, Outcome::Passed | Outcome::NotRun(NotRun::OwnListener)) => {
            FirstCheck::Passed
        }
        (_, Outcome::NotRun(NotRun::Paused(_))) => before, // it runs again at once
        (_, Outcome::Failed(_) | Outcome::NotRun(_)) => FirstCheck::Failed,
    }
}

impl Checks {
    /// The first results that are still missing are not expected soon.
    pub fn note_slow(&mut self) {
        for group in self.groups.values_mut() {
            let targets = group.checks.iter_mut().flat_map(|check| &mut check.targets);
            for target in targets.filter(|target| target.first == FirstCheck::Running) {
                target.first = FirstCheck::Slow;
            }
            group.update_observations();
        }
    }

    /// Takes note of the addresses that host names have now. If a name has lost one, or had none,
    /// clients may reach a server that was never checked. Its targets then get new keys, so that they
    /// are checked at once, and a late result of the old address is ignored.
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
                // A name that changes faster than its check ends must get a result too.
                if has_moved && !target.first.is_pending() {
                    self.last_key += 1;
                    target.key = TargetKey(self.last_key);
                    target.first = FirstCheck::Running;
                    target.unreachable_since = None;
                    target.failed = None;
                }
            }
            group.update_observations();
        }
        self.positions = self.all_positions();
    }
}
