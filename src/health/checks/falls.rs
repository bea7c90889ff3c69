//! Provides the facts that the supervisor needs to act on a failing check without waiting for a
//! client. The supervisor has two such actions:
//!
//! - It gives a group a *hold*, which keeps the group out until `tcpffee enable`
//!   (`rise = "manual"`).
//! - It moves the single stick that all clients of a service share (`key = "everybody"`).
//!
//! Both actions are lasting, and reach the other nodes. So a node that serves without a leader
//! first makes sure that the failure is not caused by its own network.

use std::collections::HashSet;
use std::time::Duration;

use super::{Check, CheckState, CheckedTarget, Checks};
use crate::config::{GroupId, HealthCheck};
use crate::groups::{FirstCheck, Reply, Status};
use crate::health::authority::Source;
use crate::health::probe::{Failure, NotRun, Outcome};
use crate::util::clock::Millis;

/// The past results of a check with `rise = "manual"` that decide whether its group gets a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Watch {
    /// The check has not passed yet, or not since its last failure was handled. A failure causes no
    /// hold, because the server may be a replica that must come into use when it is promoted.
    Off,
    Passed,
    /// The check has passed and then failed, and the failure is not caused by this node's network.
    Fallen,
    /// The check passed before the process was restarted, but has not passed since.
    PassedBeforeRestart,
    /// The check passed before the process was restarted, and has been failing since.
    FallenInRestart,
}

impl Watch {
    /// Returns whether the group stays out, even if the check passes again, until the supervisor
    /// has decided on a hold.
    pub fn keeps_out(self) -> bool {
        matches!(self, Watch::Fallen | Watch::FallenInRestart)
    }
}

/// A group's failure of checks with `rise = "manual"`, for which the supervisor may hold the group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fall {
    pub group: GroupId,
    /// The status that a hold gives the group.
    pub status: Status,
    /// Whether the server has failed across a restart, and so may merely boot later than the proxy.
    pub is_in_restart: bool,
    /// Whether the failed checks pass again.
    pub is_over: bool,
}

/// Facts about a target's latest runs, used to tell a dead server from a fault of this node.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRuns {
    /// When the first run of the current series of passed runs ended, or `None` after a failure.
    passing_since: Option<Millis>,
    /// When the last run began, if that run failed.
    failed_at: Millis,
    /// How long the last run took, if that run failed.
    failed_after: Duration,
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
                    failed_after: now.since(started),
                    is_dead: (is_closed && is_for_clients)
                        || self.probe.last_reply() == Reply::Gone,
                    ..LastRuns::default()
                };
            }
            Outcome::NotRun(NotRun::Paused(_) | NotRun::IcmpLimit | NotRun::OwnListener) => {}
            // Forget the earlier runs, because the source address may stay away for months.
            Outcome::NotRun(why @ NotRun::NotHere(_)) => {
                *last = LastRuns {
                    not_started: Some(why.clone()),
                    ..LastRuns::default()
                };
            }
            Outcome::NotRun(why) => last.not_started = Some(why.clone()),
        }
    }

    pub(super) fn has_passed_last_run(&self) -> bool {
        self.last_runs.passing_since.is_some()
    }

    /// Returns why this host could not start the last run, or `None` if it could.
    pub fn not_started(&self) -> Option<&NotRun> {
        self.last_runs.not_started.as_ref()
    }

    /// Returns whether this target kept passing while `other` failed its `check`, which shows that
    /// this node's network works. If this target began to pass only during that failure, `other`
    /// must fail `fall` more times, because servers return one by one after a network outage.
    fn passed_during_failure_of(&self, other: &CheckedTarget, check: &HealthCheck) -> bool {
        let took = other.last_runs.failed_after;
        let between_runs = took.clamp(check.interval, check.longest_interval());
        let further_runs = between_runs.saturating_mul(check.fall.saturating_sub(1));
        let both = self.last_runs.passing_since.zip(other.failed);
        both.is_some_and(|(passing, failed)| {
            failed.since < self.passed_at
                && (passing <= failed.since || passing + further_runs <= other.last_runs.failed_at)
        })
    }
}

impl Check {
    /// Returns whether the check's program could not be started in the last run of every target.
    pub(super) fn lacks_program(&self) -> bool {
        self.starts_no_run(|why| matches!(why, NotRun::Command(_)))
    }

    /// Returns whether the last run of every target could not start, for a reason that `is_reason` accepts.
    pub(super) fn starts_no_run(&self, is_reason: fn(&NotRun) -> bool) -> bool {
        let mut reasons = self.targets.iter().map(CheckedTarget::not_started);
        !self.targets.is_empty() && reasons.all(|it| it.is_some_and(is_reason))
    }

    /// Returns whether the verdict and the last runs on this node all find the server working. A
    /// target that is never checked, such as a listener of this process, is left out, and so is a
    /// target whose port the servers have not opened yet.
    fn passes(&self) -> bool {
        let targets = || self.targets.iter().filter(|it| !it.is_ignored);
        self.verdict == CheckState::Passing
            && targets().all(|it| it.first == FirstCheck::Passed && it.failed.is_none())
            && targets().any(CheckedTarget::has_passed_last_run)
    }
}

impl Checks {
    /// Advances the [`Watch`] of each of the group's checks that has `rise = "manual"`.
    pub(super) fn watch_falls(&mut self, id: GroupId) {
        for at in 0..self.checks_of(id).len() {
            let check = &self.checks_of(id)[at];
            let is_failing = check.verdict == CheckState::Failing;
            let next = match check.watch {
                _ if !check.definition.rises_manually() => continue,
                Watch::Off | Watch::PassedBeforeRestart if check.passes() => Watch::Passed,
                Watch::Passed if is_failing && self.has_fallen(id, check) => Watch::Fallen,
                Watch::PassedBeforeRestart if is_failing && self.has_fallen(id, check) => {
                    Watch::FallenInRestart
                }
                _ => continue,
            };
            self.is_unsaved |= check.watch == Watch::Off;
            self.groups
                .entry(id)
                .and_modify(|it| it.checks[at].watch = next);
        }
    }

    /// Returns whether a target of `check` that once passed has failed its last run on this node,
    /// and this node's network is not to blame.
    fn has_fallen(&self, group: GroupId, check: &Check) -> bool {
        let has_passed =
            |it: &&CheckedTarget| it.history.passed > 0 || check.watch != Watch::Passed;
        let mut targets = check.targets.iter().filter(has_passed);
        let has_others = || self.targets().any(|(id, ..)| id != group);
        targets.any(|it| match (self.source, it.failed) {
            (Source::Restored, _) | (_, None) => false,
            // A failure that began while the votes were interrupted may be an outage of the
            // network.
            (Source::Votes(since), Some(failed)) if failed.since < since && has_others() => {
                self.has_other_passed(group)
            }
            (Source::Votes(since), _) => it.last_runs.failed_at >= since,
            _ => self.is_certain(group),
        })
    }

    /// Returns whether another group's server kept passing while this group's server failed.
    fn has_other_passed(&self, group: GroupId) -> bool {
        let mut others = self.targets().filter(|(id, ..)| *id != group);
        others.any(|(.., other)| {
            self.checks_of(group).iter().any(|check| {
                let mut own = check.targets.iter();
                own.any(|it| other.passed_during_failure_of(it, &check.definition))
            })
        })
    }

    /// Returns the failures for which groups may have to stay out until `tcpffee enable`.
    pub fn falls(&mut self) -> Vec<Fall> {
        let ids = Vec::from_iter(self.groups.keys().copied());
        let of_groups = ids.into_iter().filter_map(|group| {
            self.watch_falls(group);
            let fallen = || {
                self.checks_of(group)
                    .iter()
                    .filter(|it| it.watch.keeps_out())
            };
            Some(Fall {
                group,
                status: fallen().map(Check::status_if_failing).max()?,
                is_in_restart: fallen().all(|it| it.watch == Watch::FallenInRestart),
                is_over: fallen().all(|it| it.verdict == CheckState::Passing),
            })
        });
        of_groups.collect()
    }

    /// Returns the groups whose servers were in working order according to the restored states.
    /// Call this before the first check runs.
    pub fn passed_before_restart(&self) -> HashSet<GroupId> {
        let passed = |it: &Check| {
            it.state() == CheckState::Passing
                && (it.watch == Watch::PassedBeforeRestart || !it.definition.rises_manually())
        };
        let groups = self.groups.iter().filter(|(_, group)| {
            group
                .checks
                .iter()
                .all(|it| passed(it) || it.status_if_failing() == Status::Up)
        });
        groups.map(|(&id, _)| id).collect()
    }

    /// Forgets the current failures of the group's checks with `rise = "manual"`, because the group
    /// has its hold or needs none. Only a failure after the next pass causes another hold.
    pub fn forget_falls(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            for check in &mut group.checks {
                if check.watch != Watch::Passed
                    || check.verdict == CheckState::Failing
                    || check.state() == CheckState::Failing
                {
                    self.is_unsaved |=
                        std::mem::replace(&mut check.watch, Watch::Off) != Watch::Off;
                }
            }
            group.update_observations();
            group.update_status();
        }
        self.watch_falls(id);
    }

    /// Returns whether this node may trust that the group's checks fail because of the server, and
    /// not because of this node's own network.
    pub fn is_certain(&self, group: GroupId) -> bool {
        match self.source {
            Source::Standalone | Source::Restored | Source::Votes(_) => true,
            Source::Substitute => false, // other nodes may still reach the server
            Source::Alone => self.has_other_passed(group),
        }
    }

    /// Returns whether this node may be cut off from the servers: it uses its own results, and no
    /// target has passed its last run.
    pub(super) fn may_be_cut_off(&self) -> bool {
        let mut last_runs = self.targets().map(|(.., it)| &it.last_runs).peekable();
        self.source.is_unconfirmed()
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
