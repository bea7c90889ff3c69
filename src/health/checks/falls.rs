//! Provides the facts that the supervisor needs to act on a failing check without waiting for a
//! client. The supervisor has two such actions:
//!
//! - It gives a group a *hold*, which keeps the group out until `tcpffee enable`
//!   (`rise = "manual"`).
//! - It moves the single stick that all clients of a service share (`key = "everybody"`).
//!
//! Both actions are lasting, and reach the other nodes. So a node that serves without a leader
//! first makes sure that the failure is not caused by its own network.

use super::{Check, CheckState, CheckedTarget, Checks};
use crate::config::{GroupId, HealthCheck};
use crate::groups::{Reply, Status};
use crate::health::probe::{Failure, NotRun, Outcome};
use crate::util::clock::Millis;

/// Marks a check with `rise = "manual"` that has gone from passing to failing. The mark stays until
/// the group gets a hold, which keeps it out until `tcpffee enable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fall {
    /// The failure is confirmed. Even if the check passes again, the group stays out until the
    /// supervisor has given it a hold (which lasts until `tcpffee enable`).
    Certain,
    /// This cluster node has seen the failure, but has no health-check votes from other nodes to
    /// confirm it. So the node's own network may be at fault.
    Doubtful,
}

/// Facts about a target's latest runs, used to tell a dead server from a fault of this node.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRuns {
    /// When the first run of the current series of passed runs ended, or `None` after a failure.
    passing_since: Option<Millis>,
    /// When the last run began, if that run failed.
    failed_at: Millis,
    /// Whether the last run failed in a way that would have failed a client's connect too.
    is_dead: bool,
    /// Why this host could not start the last run, if it could not.
    not_started: Option<NotRun>,
}

impl CheckedTarget {
    pub(super) fn note_run(&mut self, outcome: &Outcome, started: Millis, now: Millis) {
        let is_for_clients = self.covers(&self.target);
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

    /// Returns why this host could not start the last run, or `None` if it could.
    pub fn not_started(&self) -> Option<&NotRun> {
        self.last_runs.not_started.as_ref()
    }

    /// Returns whether this target kept passing while `other` was failing, which shows that this
    /// node's network works. This target's current series of passed runs must have begun before
    /// `other`'s last failed run, and must include a run that began after `other` first failed.
    fn passed_during_failure_of(&self, other: &CheckedTarget) -> bool {
        let both = self.last_runs.passing_since.zip(other.failed);
        both.is_some_and(|(passing, failed)| {
            passing <= other.last_runs.failed_at && failed.since < self.passed_at
        })
    }
}

impl Check {
    /// Sets the state that decides the group's status, and returns whether it has changed.
    ///
    /// If a check with `rise = "manual"` becomes failing, this also marks the group to be kept out
    /// until `tcpffee enable`. There are two exceptions:
    ///
    /// - The server has never passed. It may be a database replica, which must come into use when
    ///   it is promoted.
    /// - The server passes on this node. The cluster's health-check votes may then be outdated.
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
    /// Returns the groups that must now be kept out until `tcpffee enable`, because a check with
    /// `rise = "manual"` has failed. Each comes with the status that it must keep.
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

    /// Removes the group from the result of [`Checks::falls`]. Call this once the group has its
    /// hold, which keeps it out until `tcpffee enable`.
    pub fn clear_pending_hold(&mut self, group: GroupId) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.checks.iter_mut().for_each(|it| it.fall = None);
            group.update_status();
        }
    }

    /// Forgets the failures of checks with `rise = "manual"` that only this node has seen, so that
    /// they keep no group out permanently. Call this when the cluster's health-check votes apply
    /// again.
    pub(super) fn cancel_unconfirmed_holds(&mut self) {
        for check in self.groups.values_mut().flat_map(|it| &mut it.checks) {
            check.fall.take_if(|it| *it == Fall::Doubtful);
        }
    }

    /// Returns whether this node may trust that the group's checks fail because of the server, and
    /// not because of this node's own network.
    ///
    /// - True on a standalone node, and while the cluster's health-check votes apply.
    /// - False on a node that is in the cluster but receives no health-check votes.
    /// - On a node that serves without a leader: true only if another group's server kept passing
    ///   while this group's server failed.
    pub fn is_certain(&self, group: GroupId) -> bool {
        if self.replaces_votes() {
            return false; // without health-check votes, other nodes may still reach the server
        }
        let own = || self.checks_of(group).iter().flat_map(|it| &it.targets);
        let mut others = self.targets().filter(|(id, ..)| *id != group);
        !self.is_alone
            || others.any(|(.., other)| own().any(|it| other.passed_during_failure_of(it)))
    }

    /// Returns whether this cluster node may be cut off from the network: it uses only its own
    /// results, and no target has passed its last run.
    pub fn may_be_cut_off(&self) -> bool {
        let mut last_runs = self.targets().map(|(.., it)| &it.last_runs).peekable();
        self.is_alone
            && last_runs.peek().is_some()
            && last_runs.all(|it| it.passing_since.is_none())
    }

    /// Returns whether the last run of `check` has failed for the group, or any failing check keeps
    /// the group out.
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

    /// Returns whether a failing check has found that the group's server accepts no connections.
    pub fn finds_dead(&self, group: GroupId) -> bool {
        let checks = self.checks_of(group).iter();
        let failing = checks.filter(|it| it.verdict == CheckState::Failing);
        failing
            .flat_map(|it| &it.targets)
            .any(|it| it.last_runs.is_dead)
    }
}
