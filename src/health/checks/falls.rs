//! What the supervisor needs to act on a verdict by itself: to hold a group (`rise = "manual"`), and to move
//! everybody.
//!
//! Both last, and reach the other nodes. So a node that serves alone first makes sure that it is not the one
//! that is cut off.

use super::{Check, CheckState, CheckedTarget, Checks};
use crate::config::{GroupId, HealthCheck};
use crate::groups::{Reply, Status};
use crate::health::probe::{Failure, NotRun, Outcome};
use crate::util::clock::Millis;

/// A check with `rise = "manual"` has passed before and is failing now, and its group has no hold yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fall {
    /// The group stays out until it has the hold, even if the check passes again.
    Certain,
    /// This node has found that alone.
    Doubtful,
}

/// What the latest runs of a target have shown.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRuns {
    /// When the first one ended of those that have passed in a row; `None` after a failure.
    passing_since: Option<Millis>,
    /// When the last one began that has failed.
    failed_at: Millis,
    /// A client's connect would have failed too.
    is_dead: bool,
    /// Why this host could not start the last one.
    not_started: Option<NotRun>,
}

impl CheckedTarget {
    pub(super) fn note_run(&mut self, outcome: &Outcome, started: Millis, now: Millis) {
        let is_for_clients = self.stands_for(&self.target);
        let last = &mut self.last_runs;
        match outcome {
            Outcome::Passed => {
                *last = LastRuns {
                    passing_since: last.passing_since.or(Some(now)),
                    ..LastRuns::default()
                };
            }
            Outcome::Failed(why) => {
                let is_closed = *why == Failure::Refused || why.is_unreachable();

                *last = LastRuns {
                    failed_at: started,
                    is_dead: (is_closed && is_for_clients)
                        || self.probe.last_reply() == Reply::Gone,
                    ..LastRuns::default()
                };
            }
            Outcome::NotRun(NotRun::Paused(_) | NotRun::IcmpLimit | NotRun::OwnListener) => {}
            Outcome::NotRun(why) => last.not_started = Some(why.clone()),
        }
    }

    /// Why this host could not start the last run.
    pub fn not_started(&self) -> Option<&NotRun> {
        self.last_runs.not_started.as_ref()
    }

    /// Whether it has passed before a failed run of the other target began, and since that one fails.
    fn passes_beside(&self, other: &CheckedTarget) -> bool {
        let both = self.last_runs.passing_since.zip(other.failed);
        both.is_some_and(|(passing, failed)| {
            passing <= other.last_runs.failed_at && failed.since < self.passed_at
        })
    }
}

impl Check {
    /// Changes the verdict, and returns whether it is a new one.
    ///
    /// A server that has never passed does not fall: a replica has to come in when it is promoted. Nor does one
    /// that passes here, as the verdict may be old.
    pub(super) fn set_verdict(&mut self, verdict: CheckState, is_alone: bool) -> bool {
        if std::mem::replace(&mut self.verdict, verdict) == verdict {
            return false;
        }
        let has_fallen = |it: &CheckedTarget| it.history.passed > 0 && it.failed.is_some();
        let falls = verdict == CheckState::Failing
            && self.definition.rises_manually()
            && self.targets.iter().any(has_fallen);
        if self.fall != Some(Fall::Certain) {
            self.fall = falls.then_some(if is_alone {
                Fall::Doubtful
            } else {
                Fall::Certain
            });
        }
        true
    }
}

impl Checks {
    /// The groups that are due for a hold, each with the status that it is to keep.
    pub fn falls(&self) -> Vec<(GroupId, Status)> {
        let of_groups = self.groups.iter().filter_map(|(&id, group)| {
            let is_due = |check: &&Check| {
                check
                    .fall
                    .is_some_and(|it| it == Fall::Certain || self.is_certain(id))
            };
            let worst = group
                .checks
                .iter()
                .filter(is_due)
                .map(Check::status_if_failing)
                .max()?;
            Some((id, worst))
        });
        of_groups.collect()
    }

    /// The group has its hold.
    pub fn forget_falls(&mut self, group: GroupId) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.checks.iter_mut().for_each(|it| it.fall = None);
            group.update_status();
        }
    }

    /// The cluster decides again.
    pub(super) fn forget_doubtful_falls(&mut self) {
        for check in self.groups.values_mut().flat_map(|it| &mut it.checks) {
            check.fall.take_if(|it| *it == Fall::Doubtful);
        }
    }

    /// Whether the group's failure is not that of this node's network: other nodes have voted on it, or
    /// another server has passed meanwhile.
    pub fn is_certain(&self, group: GroupId) -> bool {
        if self.replaces_votes() {
            return false; // the other nodes may know better
        }
        let own = || self.checks_of(group).iter().flat_map(|it| &it.targets);
        let mut others = self.targets().filter(|(id, ..)| *id != group);
        !self.is_alone || others.any(|(.., other)| own().any(|it| other.passes_beside(it)))
    }

    /// Whether this node decides alone, and no target has passed its last run.
    pub fn may_be_cut_off(&self) -> bool {
        let mut last_runs = self.targets().map(|(.., it)| &it.last_runs).peekable();
        self.is_alone
            && last_runs.peek().is_some()
            && last_runs.all(|it| it.passing_since.is_none())
    }

    /// Whether the last run of this check has failed, or another check takes the group out.
    pub fn has_failed(&self, group: GroupId, check: &HealthCheck) -> bool {
        let same = self
            .checks_of(group)
            .iter()
            .filter(|it| *it.definition == *check);
        let takes_out =
            |it: &Check| it.verdict == CheckState::Failing && it.status_if_failing() != Status::Up;
        same.flat_map(|it| &it.targets)
            .any(|it| it.failed.is_some())
            || self.checks_of(group).iter().any(takes_out)
    }

    /// Whether a failing check has found that the group's server takes no connections.
    pub fn finds_dead(&self, group: GroupId) -> bool {
        let checks = self.checks_of(group).iter();
        let failing = checks.filter(|it| it.verdict == CheckState::Failing);
        failing
            .flat_map(|it| &it.targets)
            .any(|it| it.last_runs.is_dead)
    }
}
