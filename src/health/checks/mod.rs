//! All checks of the configuration in force: the state of each target, and the status that follows
//! for each group.
//!
//! ```text
//! result → target's streak → check's state → verdict → group's status
//! ```
//!
//! A check is failing on this node if any of its targets is. Its verdict is what counts for the
//! group: the same on a standalone node, the cluster's vote otherwise. No threads and no clock are
//! involved; [`SharedChecks`] adds the locks.

mod falls; // what the supervisor needs to act on a verdict
mod first_results; // a server is not trusted before it has passed once
mod handover; // their state at an upgrade
mod own_verdicts; // when a node of a cluster goes by its own results
mod reload; // the checks of a new configuration, with the state of those before
mod shared; // locks for changing and for reading
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::config::{FallAction, GroupId, HealthCheck, TargetAddr};
use crate::groups::{FailedChecks, FirstCheck, SharedStatus, Status, StickId, TargetState};
use crate::util::clock::Millis;

use super::check_id::{CheckId, CheckKey};
use super::history::{Durations, TargetHistory};
use super::probe::{Outcome, Probe};
use super::save::SavedState;
use super::streak::{CheckState, Streak};
use super::votes::VoteState;

use falls::{Fall, LastRuns};
pub use handover::HandedChecks;
pub(super) use shared::{SharedChecks, Writer};

/// Called after a target or check has changed its state and the group's status was updated: with
/// the group, the reason, and the level for the log.
pub type OnChange = Arc<dyn Fn(GroupId, &str, Level) + Send + Sync>;

/// Identifies one target of one check while neither changes. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TargetKey(u64);

impl TargetKey {
    #[cfg(test)]
    pub fn numbered(number: u64) -> TargetKey {
        TargetKey(number)
    }
}

/// All checks of the configuration in force.
#[derive(Debug, Default)]
pub(super) struct Checks {
    groups: BTreeMap<GroupId, CheckedGroup>,
    positions: HashMap<TargetKey, Position>,
    /// The last key given to a target.
    last_key: u64,
    /// Whether verdicts come from the cluster's votes.
    follows_votes: bool,
    /// It is a node of a cluster, and decides without the others.
    is_alone: bool,
    pub cluster_ids: ClusterIds,
    /// Of all checks since the start, removed ones included.
    pub durations: Durations,
}

/// The ids by which the nodes of a cluster vote on groups, if they differ from those in the file.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterIds(pub HashMap<GroupId, StickId>);

impl ClusterIds {
    fn of(&self, group: GroupId) -> StickId {
        self.0
            .get(&group)
            .copied()
            .unwrap_or(StickId::same_as(group))
    }

    pub fn key(&self, group: GroupId, check: &Check) -> CheckKey {
        CheckKey {
            group: self.of(group),
            check: check.id,
        }
    }
}

/// Where a target is found in [`Checks::groups`].
#[derive(Clone, Copy, Debug)]
struct Position {
    group: GroupId,
    check: usize,
    target: usize,
}

#[derive(Debug)]
struct CheckedGroup {
    /// As in [`PlannedGroup`](super::plan::PlannedGroup).
    stick_id: StickId,
    has_left: bool,
    handle: String,
    status: Arc<SharedStatus>,
    checks: Vec<Check>,
}

/// One check of one group.
#[derive(Debug)]
pub(super) struct Check {
    pub id: CheckId,
    pub definition: Arc<HealthCheck>,
    /// What counts for the group.
    pub verdict: CheckState,
    /// The votes, if the cluster found the check failing; otherwise empty.
    votes: String,
    fall: Option<Fall>,
    pub targets: Vec<CheckedTarget>,
}

/// One target of one check.
#[derive(Debug)]
pub(super) struct CheckedTarget {
    pub key: TargetKey,
    pub target: TargetAddr,
    /// The targets of the portmap that it stands for.
    pub serves: Vec<crate::config::PortRange>,
    pub probe: Arc<Probe>,
    pub streak: Streak,
    pub history: TargetHistory,
    first: FirstCheck,
    /// The addresses of its host name that `first` is about; `None` until they are known.
    addresses: Option<Vec<IpAddr>>,
    /// Since when its host has not answered.
    unreachable_since: Option<Millis>,
    /// When the last run began that has passed.
    passed_at: Millis,
    /// If the last run has failed.
    failed: Option<FailedChecks>,
    last_runs: LastRuns,
    /// Why it has its state; empty if it was never failing.
    reason: String,
}

/// A target, or a whole check, has changed its state.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateChange {
    pub group: GroupId,
    pub state: CheckState,
    /// For the log.
    pub reason: String,
}

impl StateChange {
    /// Reports the change to the proxy.
    pub fn report(&self, on_change: &OnChange) {
        let level = match self.state {
            CheckState::Failing => Level::Warn,
            CheckState::Passing => Level::Info,
        };
        on_change(self.group, &self.reason, level);
    }
}

/// What [`Checks::saved`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SaveMode {
    /// The process stops. The next one continues each streak.
    Stop,
    /// More results will follow, and not every result is saved. Streaks are left out: by the time
    /// the file is read, a later result may have broken them.
    Running,
}

impl Checks {
    /// Counts a result of a target. Returns the change if the target's state changed. A target that
    /// a reload has removed is ignored.
    pub fn note(
        &mut self,
        key: TargetKey,
        outcome: &Outcome,
        took: Duration,
        now: Millis,
    ) -> Option<StateChange> {
        let position = *self.positions.get(&key)?;
        let group = self.groups.get_mut(&position.group)?;
        if group.checks[position.check].targets[position.target].observe(outcome, now - took) {
            group.update_observations();
        }
        let check = &mut group.checks[position.check];
        let target = &mut check.targets[position.target];
        target.history.note(outcome, took, now);
        target.note_run(outcome, now - took, now);
        if matches!(outcome, Outcome::NotRun(_)) {
            return None;
        }
        // Nothing was sent if the name did not resolve.
        if !took.is_zero() {
            self.durations.note(&check.definition, took);
        }
        let passed = *outcome == Outcome::Passed;
        let state = target.streak.note(passed, &check.definition)?;
        let title = target.title(&check.definition);
        target.reason = match outcome {
            Outcome::Failed(why) => {
                let times = times_in_a_row(check.definition.fall);
                format!("{title} has failed {times}: {why}")
            }
            _ => format!(
                "{title} has passed {}",
                times_in_a_row(check.definition.successes_needed())
            ),
        };
        let change = StateChange {
            group: position.group,
            state,
            reason: target.reason.clone(),
        };
        if !self.follows_votes {
            check.set_verdict(check.state(), self.is_alone);
        }
        // Even with the same verdict the reason may name another target now.
        group.update_status();
        Some(change)
    }

    /// Takes over the verdicts that the cluster has agreed on. Returns those that changed.
    pub fn apply_votes(&mut self, votes: &VoteState) -> Vec<StateChange> {
        let mut changes = Vec::new();
        for (&id, group) in &mut self.groups {
            let mut has_news = false;
            for check in &mut group.checks {
                let key = self.cluster_ids.key(id, check);
                let Some(verdict) = votes.verdict(key) else {
                    continue;
                };
                let has_changed = check.set_verdict(verdict, false);
                if !has_changed && verdict == CheckState::Passing {
                    continue;
                }

                let summary = votes.summary(key);
                if has_changed {
                    let (title, state) = (check.definition.title(), verdict.as_str());
                    changes.push(StateChange {
                        group: id,
                        state: verdict,
                        reason: format!("health check {title} is {state} by vote: {summary}"),
                    });
                }
                check.votes = match verdict {
                    CheckState::Failing => summary,
                    CheckState::Passing => String::new(),
                };
                has_news = true;
            }
            if has_news {
                group.update_status();
            }
        }
        changes
    }

    /// The state of every check on this node.
    pub fn states(&self) -> BTreeMap<CheckKey, CheckState> {
        let groups = self.groups.iter();
        let checks = groups.flat_map(|(&id, group)| group.checks.iter().map(move |it| (id, it)));
        checks
            .map(|(group, check)| (self.cluster_ids.key(group, check), check.state()))
            .collect()
    }

    /// The groups that are not Up because of their checks, by their ids in the cluster, each with
    /// the reason.
    pub fn statuses(&self) -> Vec<(StickId, Status, String)> {
        let groups = self.groups.iter().map(|(&id, group)| {
            let (status, reason) = group.status.with_reason();
            (self.cluster_ids.of(id), status, reason.to_string())
        });
        groups
            .filter(|(_, status, _)| *status != Status::Up)
            .collect()
    }

    /// What the state file holds.
    pub fn saved(&self, mode: SaveMode) -> Vec<SavedState> {
        let mut saved = Vec::new();
        for group in self.groups.values() {
            for check in &group.checks {
                saved.extend(check.targets.iter().map(|target| SavedState {
                    group: group.stick_id,
                    check: check.id,
                    target: target.target.clone(),
                    state: target.streak.state,
                    run: match mode {
                        SaveMode::Stop => target.streak.against,
                        SaveMode::Running => 0,
                    },
                }));
            }
        }
        saved
    }

    /// The first group after this one that has checks.
    pub fn next_checked_group(&self, after: Option<GroupId>) -> Option<GroupId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut groups = self.groups.range((from, Bound::Unbounded));
        let next = groups.find(|(_, group)| !group.checks.is_empty());
        next.map(|(&id, _)| id)
    }

    /// The checks of a group; empty if there is no such group.
    pub fn checks_of(&self, group: GroupId) -> &[Check] {
        let group = self.groups.get(&group);
        group.map_or(&[], |group| &group.checks)
    }

    /// Whether this target is still checked.
    pub fn has(&self, key: TargetKey) -> bool {
        self.positions.contains_key(&key)
    }

    /// What messages call a group.
    pub fn handle_of(&self, group: GroupId) -> &str {
        self.groups.get(&group).map_or("", |it| &it.handle)
    }

    /// A target with its group and the definition of its check.
    pub fn target(&self, key: TargetKey) -> Option<(GroupId, &Arc<HealthCheck>, &CheckedTarget)> {
        let position = self.positions.get(&key)?;
        let check = &self.groups.get(&position.group)?.checks[position.check];
        let target = &check.targets[position.target];
        Some((position.group, &check.definition, target))
    }

    /// The UDP target of a group at this address, or else its first one on the same host.
    pub fn udp_target(&self, group: GroupId, checked: &TargetAddr) -> Option<Arc<TargetState>> {
        self.groups.get(&group)?.status.udp_target_at(checked)
    }

    /// The checked targets that stand for a configured target of a group.
    pub fn keys_serving(&self, group: GroupId, configured: &TargetAddr) -> Vec<TargetKey> {
        let checks = self.checks_of(group).iter();
        let targets = checks.flat_map(|check| &check.targets);
        targets
            .filter(|target| target.stands_for(configured))
            .map(|target| target.key)
            .collect()
    }

    /// All targets, each with its group and the definition of its check.
    pub fn targets(&self) -> impl Iterator<Item = (GroupId, &Arc<HealthCheck>, &CheckedTarget)> {
        self.groups.iter().flat_map(|(&id, group)| {
            group.checks.iter().flat_map(move |check| {
                let definition = &check.definition;
                let targets = check.targets.iter();
                targets.map(move |target| (id, definition, target))
            })
        })
    }
}

impl CheckedGroup {
    /// The status is the most severe `fall_action` of the failing checks.
    fn update_status(&self) {
        let checks = self.checks.iter();
        let failing = checks.filter(|check| {
            check.verdict == CheckState::Failing || check.fall == Some(Fall::Certain)
        });
        let mut worst: (Status, Option<&Check>) = (Status::Up, None);
        // Of equally severe checks the first gives the reason.
        for check in failing {
            let status = check.status_if_failing();
            if status > worst.0 {
                worst = (status, Some(check));
            }
        }
        if self.has_left && worst.0 < Status::Disabled {
            return self.status.set(
                Status::Draining,
                "its address has left the name of discover",
            );
        }
        let reason = worst.1.map(Check::reason).unwrap_or_default();
        self.status.set(worst.0, &reason);
    }

    /// Publishes what this node's own checks have seen, except those that only watch.
    fn update_observations(&self) {
        let checks = self.checks.iter();
        let deciding = checks.filter(|check| check.definition.fall_action != FallAction::Up);
        let targets = deciding.flat_map(|check| &check.targets);
        let first = targets.clone().map(|target| target.first).max();
        self.status.set_first_check(first.unwrap_or_default());
        let failed = targets.clone().filter_map(|target| target.failed);
        self.status
            .set_failed_checks(failed.reduce(FailedChecks::merge));
        let unreachable = targets.filter_map(|target| target.unreachable_since);
        self.status.set_unreachable_since(unreachable.min());
    }
}

impl Check {
    /// The state on this node: failing if any target is.
    pub fn state(&self) -> CheckState {
        match self.failing_target() {
            Some(_) => CheckState::Failing,
            None => CheckState::Passing,
        }
    }

    fn status_if_failing(&self) -> Status {
        match self.definition.fall_action {
            FallAction::Up => Status::Up,
            FallAction::Draining => Status::Draining,
            FallAction::Disabled => Status::Disabled,
        }
    }

    fn failing_target(&self) -> Option<&CheckedTarget> {
        let mut targets = self.targets.iter();
        targets.find(|target| target.streak.state == CheckState::Failing)
    }

    /// Why the check is failing: the first failing target, and the votes.
    fn reason(&self) -> String {
        let reason = match self.failing_target() {
            Some(target) => target.reason.clone(),
            None => format!("health check {} is failing", self.definition.title()),
        };
        match self.votes.as_str() {
            "" => reason,
            votes => format!("{reason} (by vote: {votes})"),
        }
    }
}

impl CheckedTarget {
    fn stands_for(&self, configured: &TargetAddr) -> bool {
        self.serves
            .iter()
            .any(|it| it.port_of(configured).is_some())
    }

    /// Notes what a result shows apart from rise and fall. Returns whether that is new.
    fn observe(&mut self, outcome: &Outcome, started: Millis) -> bool {
        let before = (self.first, self.unreachable_since, self.failed);
        self.first = first_results::after(self.first, outcome);
        self.unreachable_since = match outcome {
            Outcome::Failed(why) if why.is_unreachable() => before.1.or(Some(started)),
            Outcome::Failed(_) | Outcome::Passed => None,
            Outcome::NotRun(_) => before.1,
        };
        match outcome {
            Outcome::Passed => (self.passed_at, self.failed) = (started, None),
            Outcome::Failed(_) => {
                self.failed = Some(FailedChecks {
                    passed_at: self.passed_at,
                    since: self.failed.map_or(started, |failed| failed.since),
                    reply: self.probe.last_reply(),
                });
            }
            Outcome::NotRun(_) => {}
        }
        before != (self.first, self.unreachable_since, self.failed)
    }

    /// The name of the check and its target in the log.
    pub fn title(&self, check: &HealthCheck) -> String {
        format!("health check {} at {}", check.title(), self.target)
    }
}

/// `once`, `3 times in a row`.
fn times_in_a_row(count: u32) -> String {
    match count {
        1 => "once".to_owned(),
        count => format!("{count} times in a row"),
    }
}
