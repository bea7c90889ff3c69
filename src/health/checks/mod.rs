//! Holds all health checks of the running configuration: the state of each target, and the
//! resulting status of each group.
//!
//! ```text
//! result → target's streak → check's state → verdict → group's status
//! ```
//!
//! A target's *streak* counts its results in a row, for `rise` and `fall`. A check is failing on
//! this node if any of its targets is failing. The check's *verdict* is the state that decides the
//! group's status. On a standalone node the verdict is the check's own state, and in a cluster it
//! is the result of the nodes' vote. This module uses no threads and no clock; [`SharedChecks`]
//! adds the locks.

mod falls; // finds failed checks with `rise = "manual"`, and servers that are dead
mod first_results; // tracks whether a server has passed its first check
mod handover; // passes the checks' state to the new process at an upgrade
mod latest_run; // finds the targets that `enable --wait` must still wait for
mod missing_source; // follows the vote while this host lacks its `bind_source` address
mod one_pass; // brings a group back after one pass, while its service has no working group
mod reload; // builds the checks of a new configuration, keeping existing states
mod shared; // the locks through which threads share the checks
#[cfg(test)]
mod tests;
mod unopened; // ignores an added port that the servers have not opened yet
mod verdicts; // takes the verdicts from the cluster's votes or from this node's results

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::config::{FallAction, GroupId, HealthCheck, KindOfCheck, Protocol, Step, TargetAddr};
use crate::groups::{FailedChecks, FirstCheck, SharedStatus, Status, StickId, TargetState};
use crate::util::clock::Millis;

use super::authority::Source;
use super::check_id::{CheckId, CheckKey};
use super::history::{Durations, TargetHistory};
use super::probe::{Outcome, Probe};
use super::save::SavedState;
use super::streak::{CheckState, Streak};

use falls::{LastRuns, Watch};
pub use handover::HandedChecks;
pub(crate) use latest_run::AwaitedChecks;
use latest_run::LatestRun;
pub(crate) use shared::{SharedChecks, Writer};
pub(crate) use unopened::IgnoredPorts;
use unopened::{ServicePort, TestedPorts};

/// A callback that runs after a target or check has changed its state and the group's status has
/// been updated. It also runs, at the debug level, when a group's latest runs begin or cease to fail.
/// Its arguments are the group, the reason for the change, and the log level.
pub type OnChange = Arc<dyn Fn(GroupId, &str, Level) + Send + Sync>;

/// Identifies one target of one check. The target gets a new key if the check or the target's
/// address changes. Keys are never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TargetKey(u64);

impl TargetKey {
    #[cfg(test)]
    pub fn numbered(number: u64) -> TargetKey {
        TargetKey(number)
    }
}

/// The states of all health checks of the running configuration.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    groups: BTreeMap<GroupId, CheckedGroup>,
    positions: HashMap<TargetKey, Position>,
    /// The added ports that the servers have not opened yet, each with its ignored targets, sorted by
    /// group.
    unopened: HashMap<ServicePort, Vec<Position>>,
    /// The number of the most recently assigned `TargetKey`.
    last_key: u64,
    /// The results from which the current verdicts were taken.
    source: Source,
    /// Whether the result of [`Checks::saved`] has changed since the last save.
    pub is_unsaved: bool,
    pub cluster_ids: ClusterIds,
    /// The durations of all checks since the start, including checks that have been removed.
    pub durations: Durations,
}

/// Maps a group's configured id to the stick id that identifies the group in the cluster's
/// health-check votes. It contains only groups for which the two ids differ.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterIds(pub HashMap<GroupId, StickId>);

impl ClusterIds {
    fn of(&self, group: GroupId) -> StickId {
        self.0
            .get(&group)
            .copied()
            .unwrap_or(StickId::same_as(group))
    }

    /// Returns the key under which this node votes on the check, and finds its verdict.
    pub fn key(&self, group: GroupId, check: &Check) -> CheckKey {
        CheckKey {
            group: self.of(group),
            check: check.former_id.unwrap_or(check.id),
        }
    }
}

/// The group id and the indices by which a target is found in [`Checks::groups`].
#[derive(Clone, Copy, Debug)]
struct Position {
    group: GroupId,
    check: usize,
    target: usize,
}

#[derive(Debug)]
struct CheckedGroup {
    /// The group's id in the stick table. It stays the same when a reload renumbers the group.
    stick_id: StickId,
    is_discovered: bool,
    has_left: bool,
    handle: String,
    status: Arc<SharedStatus>,
    checks: Vec<Check>,
    /// The added ports at which this server does not count towards the half that opens them. It has
    /// been failing at an open port ever since they were added, or since the process started.
    not_counted_at: HashSet<ServicePort>,
}

/// The state of one health check of one group.
#[derive(Debug)]
pub(crate) struct Check {
    pub id: CheckId,
    /// The id that the check had before a reload changed it. This node votes under that id until
    /// the other nodes have the change too. Otherwise each version of the check would have fewer
    /// voters, and one node with a broken link could take a healthy server out.
    ///
    /// The former id is lost at a restart or upgrade. Each version of the check then has its own
    /// vote.
    former_id: Option<CheckId>,
    pub definition: Arc<HealthCheck>,
    /// The state that decides the group's status: the state that the cluster has agreed on, or else
    /// this node's own state of the check.
    pub verdict: CheckState,
    /// Text that lists the nodes on which the check is failing and passing, if the cluster has
    /// agreed that it is failing. Otherwise empty.
    votes: String,
    watch: Watch,
    pub targets: Vec<CheckedTarget>,
}

/// The state of one address that a health check runs against.
#[derive(Debug)]
pub(crate) struct CheckedTarget {
    pub key: TargetKey,
    pub target: TargetAddr,
    /// The portmap targets that this checked address stands for. A client's failed connect to any
    /// of them triggers an early check.
    pub serves: Vec<crate::config::PortRange>,
    /// The listening port that this target helps to open, if its check takes part in that.
    port: Option<ServicePort>,
    /// Whether the target's failures have no effect, because the servers have not opened its port yet.
    pub is_ignored: bool,
    pub probe: Arc<Probe>,
    pub streak: Streak,
    pub history: TargetHistory,
    first: FirstCheck,
    /// The addresses that the target's host name had at the last look-up, or `None` before the
    /// first look-up. They are used to detect that the name has moved to an unchecked server.
    addresses: Option<Vec<IpAddr>>,
    /// The time since which the target's host has not responded at all.
    unreachable_since: Option<Millis>,
    /// The start time of the last run that passed.
    passed_at: Millis,
    /// When the target last changed between passing and failing in this process.
    changed_at: Millis,
    /// Details of the current series of failed runs, or `None` if the last run did not fail.
    failed: Option<FailedChecks>,
    /// Whether the last run that failed got a wrong answer. Later passes do not reset this.
    got_wrong_answer: bool,
    last_runs: LastRuns,
    latest_run: LatestRun,
    /// The message that explains the target's last change of state. It is empty if the target has
    /// never been failing.
    reason: String,
}

/// A change of a target, or of a whole check, between passing and failing.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateChange {
    pub group: GroupId,
    pub state: CheckState,
    /// The message that explains the change in the log.
    pub reason: String,
}

impl StateChange {
    /// Passes the change to `on_change`, as a warning if the new state is failing.
    pub fn report(&self, on_change: &OnChange) {
        let level = match self.state {
            CheckState::Failing => Level::Warn,
            CheckState::Passing => Level::Info,
        };
        on_change(self.group, &self.reason, level);
    }
}

/// The occasion on which [`Checks::saved`] collects the states, which decides what is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveMode {
    /// The process is stopping. The counts of results in a row are saved too, so that the next
    /// process can continue them.
    Stop,
    /// The process keeps running. The counts of results in a row are saved as 0, because not every
    /// result is saved, so the counts could be outdated when the file is read.
    Running,
}

impl Checks {
    /// Records the result of one run against a target. Returns the change if the target's state has
    /// changed. A result for a target that a reload has removed is ignored.
    pub fn note(
        &mut self,
        key: TargetKey,
        outcome: &Outcome,
        took: Duration,
        now: Millis,
    ) -> Option<StateChange> {
        let position = *self.positions.get(&key)?;
        // Look for a fall before the result too, because a pass erases the evidence of the failure.
        self.watch_falls(position.group);
        let change = self.count_result(position, outcome, took, now);
        self.open_due_ports(position);
        self.watch_falls(position.group);
        change
    }

    fn at(&self, position: Position) -> &CheckedTarget {
        &self.groups[&position.group].checks[position.check].targets[position.target]
    }

    fn at_mut(&mut self, position: Position) -> &mut CheckedTarget {
        let group = self.groups.get_mut(&position.group);
        &mut group.expect("a position has a group").checks[position.check].targets[position.target]
    }

    fn count_result(
        &mut self,
        position: Position,
        outcome: &Outcome,
        took: Duration,
        now: Millis,
    ) -> Option<StateChange> {
        let group = self.groups.get_mut(&position.group)?;
        let target = &mut group.checks[position.check].targets[position.target];
        if target.is_ignored && matches!(outcome, Outcome::Failed(_)) {
            if target.note_ignored(outcome, took, now) {
                group.update_observations();
            }
            return None;
        }
        if target.observe(outcome, now - took) {
            group.update_observations();
        }
        let check = &mut group.checks[position.check];
        let target = &mut check.targets[position.target];
        target.history.note(outcome, took, now);
        target.note_run(outcome, now - took, now);
        if matches!(outcome, Outcome::NotRun(_)) {
            self.is_unsaved |= group.adopt_verdicts(self.source);
            return None;
        }
        // Leave a zero duration out of the histogram: it means that nothing was sent, because the
        // name did not resolve.
        if !took.is_zero() {
            self.durations.note(&check.definition, took);
        }
        let passed = *outcome == Outcome::Passed;
        target.share_result(passed, &check.definition, &group.status, now);
        let definition = &check.definition;
        let result = match (target.streak.note(passed, definition), outcome) {
            (Some(_), Outcome::Failed(why)) => {
                format!("has failed {}: {why}", times_in_a_row(definition.fall))
            }
            (Some(_), _) => format!(
                "has passed {}",
                times_in_a_row(definition.successes_needed())
            ),
            (None, _) => return self.rise_if_awaited(position, now),
        };
        self.publish_state(position, &result, now)
    }

    /// Passes a target's new state on to its check and its group. `result` explains the change, and
    /// follows the check's title in messages.
    fn publish_state(
        &mut self,
        position: Position,
        result: &str,
        now: Millis,
    ) -> Option<StateChange> {
        let group = self.groups.get_mut(&position.group)?;
        let check = &mut group.checks[position.check];
        let target = &mut check.targets[position.target];
        target.changed_at = now;
        target.reason = format!("{} {result}", target.title(&check.definition));
        self.is_unsaved = true;
        let change = StateChange {
            group: position.group,
            state: target.streak.state,
            reason: target.reason.clone(),
        };
        if self.source.is_own() {
            check.verdict = check.state();
        }
        // Update the status even if the check's overall state is unchanged, because the reason may
        // now name another target.
        group.update_status();
        group.update_observations();
        Some(change)
    }

    /// Returns the state of every check according to this node's own results. A check that lacks its
    /// program or its source address is left out, so that its old state does not outvote other nodes.
    pub fn states(&self) -> BTreeMap<CheckKey, CheckState> {
        let groups = self.groups.iter();
        let checks = groups.flat_map(|(&id, group)| group.checks.iter().map(move |it| (id, it)));
        let mut states = BTreeMap::new();
        for (group, check) in checks.filter(|(_, it)| !it.lacks_program() && !it.lacks_source()) {
            let key = self.cluster_ids.key(group, check);
            if check.former_id.is_some() {
                // Make the vote under the new id start from the present verdict.
                states.insert(key.with(check.id), check.verdict);
            }
            states.insert(key, check.state());
        }
        states
    }

    /// Returns each group that is Draining or Disabled because of its health checks, or because DNS
    /// no longer returns its discovered address. Each entry has the group's id in the cluster's
    /// stick table, its status, and the reason.
    pub fn statuses(&self) -> Vec<(StickId, Status, String)> {
        let groups = self.groups.iter().map(|(&id, group)| {
            let (status, reason) = group.status.with_reason();
            (self.cluster_ids.of(id), status, reason.to_string())
        });
        groups
            .filter(|(_, status, _)| *status != Status::Up)
            .collect()
    }

    /// Returns the states of the checked targets, to be written to the state file. The next process
    /// takes a saved target's port for open, so the targets of unopened ports are left out.
    pub fn saved(&self, mode: SaveMode) -> Vec<SavedState> {
        let mut saved = Vec::new();
        for group in self.groups.values() {
            for check in &group.checks {
                for target in check.targets.iter().filter(|it| !self.is_unopened(it)) {
                    let Streak { state, against } = target.streak;
                    let run = if mode == SaveMode::Stop { against } else { 0 };
                    let line = |state| SavedState {
                        group: group.stick_id,
                        check: check.id,
                        target: target.target.clone(),
                        state,
                        run,
                    };
                    let is_passing = if check.definition.rises_manually() {
                        check.watch != Watch::Off
                    } else {
                        state == CheckState::Passing
                    };
                    saved.extend(is_passing.then(|| line(CheckState::Passing)));
                    saved.extend((state == CheckState::Failing).then(|| line(state)));
                }
            }
        }
        saved
    }

    /// Returns the lowest id above `after` of a group that has checks. With `None`, the search
    /// starts at the first group.
    pub fn next_checked_group(&self, after: Option<GroupId>) -> Option<GroupId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut groups = self.groups.range((from, Bound::Unbounded));
        let next = groups.find(|(_, group)| !group.checks.is_empty());
        next.map(|(&id, _)| id)
    }

    /// Returns the checks of a group, or an empty slice if there is no such group.
    pub fn checks_of(&self, group: GroupId) -> &[Check] {
        let group = self.groups.get(&group);
        group.map_or(&[], |group| &group.checks)
    }

    /// Returns whether the target with this key is still checked.
    pub fn has(&self, key: TargetKey) -> bool {
        self.positions.contains_key(&key)
    }

    /// Returns a group's number or name, as shown in messages.
    pub fn handle_of(&self, group: GroupId) -> &str {
        self.groups.get(&group).map_or("", |it| &it.handle)
    }

    /// Returns whether the target with this key belongs to a group that `discover` has created, or
    /// `None` if the target is no longer checked.
    pub fn is_discovered(&self, key: TargetKey) -> Option<bool> {
        Some(
            self.groups
                .get(&self.positions.get(&key)?.group)?
                .is_discovered,
        )
    }

    /// Returns the target with this key, together with its group and the definition of its check.
    pub fn target(&self, key: TargetKey) -> Option<(GroupId, &Arc<HealthCheck>, &CheckedTarget)> {
        let position = self.positions.get(&key)?;
        let check = &self.groups.get(&position.group)?.checks[position.check];
        let target = &check.targets[position.target];
        Some((position.group, &check.definition, target))
    }

    /// Returns the state of the group's UDP target at the `checked` address, or else of its first
    /// UDP target on the same host.
    pub fn udp_target(&self, group: GroupId, checked: &TargetAddr) -> Option<Arc<TargetState>> {
        self.groups.get(&group)?.status.udp_target_at(checked)
    }

    /// Returns the keys of the checked targets that stand for `configured`, a target in the group's
    /// portmap.
    pub fn keys_serving(&self, group: GroupId, configured: &TargetAddr) -> Vec<TargetKey> {
        let checks = self.checks_of(group).iter();
        let targets = checks.flat_map(|check| &check.targets);
        targets
            .filter(|target| target.covers(configured))
            .map(|target| target.key)
            .collect()
    }

    /// Iterates over all checked targets, each with its group and the definition of its check.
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
    /// Sets the group's status to the most severe `fall_action` of its failing checks. A group
    /// created by `discover` is at least Draining once DNS no longer returns its address.
    fn update_status(&self) {
        let (status, reason) = self.status_by(self.checks.iter());
        self.status.set(status, &reason);
    }

    /// Returns the status and the reason that the group has if only these of its checks count.
    fn status_by<'c>(&self, checks: impl Iterator<Item = &'c Check>) -> (Status, String) {
        let failing =
            checks.filter(|check| check.verdict == CheckState::Failing || check.watch.keeps_out());
        let mut worst: (Status, Option<&Check>) = (Status::Up, None);
        // If several failing checks are equally severe, the first check provides the reason.
        for check in failing {
            let status = check.status_if_failing();
            if status > worst.0 {
                worst = (status, Some(check));
            }
        }
        if self.has_left && worst.0 < Status::Disabled {
            return (
                Status::Draining,
                "its address has left the name of discover".to_owned(),
            );
        }
        (worst.0, worst.1.map_or_default(Check::reason))
    }

    /// Publishes this node's own observations to the proxy: whether the first check has passed,
    /// which checks failed last, and since when the host is unreachable. Checks with
    /// `fall_action = "Up"` are ignored.
    fn update_observations(&self) {
        let checks = self.checks.iter();
        let deciding = checks.filter(|check| check.definition.fall_action != FallAction::Up);
        let targets = deciding.clone().flat_map(|check| &check.targets);
        let wrong = deciding.clone().filter(|it| it.fails_by_wrong_answers());
        let wrong = wrong.map(|check| {
            if check.definition.rises_manually() {
                Status::Disabled
            } else {
                check.status_if_failing()
            }
        });
        self.status
            .set_status_by_wrong_answers(wrong.max().unwrap_or(Status::Up));
        // After a restart, treat a primary with `rise = "manual"` as passed until it has failed
        // `fall` times. Otherwise one failed or slow run would send writes to a backup, without a
        // hold.
        let first = deciding.flat_map(|check| {
            let is_trusted =
                check.watch == Watch::PassedBeforeRestart && check.state() == CheckState::Passing;
            let counts = move |it: &&CheckedTarget| {
                !(is_trusted || it.is_ignored) || it.first == FirstCheck::Running
            };
            check.targets.iter().filter(counts).map(|it| it.first)
        });
        self.status.set_first_check(first.max().unwrap_or_default());
        let failed = targets.clone().filter_map(|target| target.failed);
        self.status
            .set_failed_checks(failed.reduce(FailedChecks::merge));
        let unreachable = targets.filter_map(|target| target.unreachable_since);
        self.status.set_unreachable_since(unreachable.min());
    }
}

impl Check {
    /// Returns the check's state according to this node's own results: failing if any of its
    /// targets is failing.
    pub fn state(&self) -> CheckState {
        match self.failing_target() {
            Some(_) => CheckState::Failing,
            None => CheckState::Passing,
        }
    }

    /// Returns whether the check is failing on this node, and each failing target has answered it wrongly.
    pub fn fails_by_wrong_answers(&self) -> bool {
        let is_reached =
            |it: &CheckedTarget| it.streak.state == CheckState::Passing || it.got_wrong_answer;
        self.state() == CheckState::Failing && self.targets.iter().all(is_reached)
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

    /// Returns why the check is failing: the reason of its first failing target. In a cluster, the
    /// text also lists the nodes on which the check is failing and passing.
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
    /// Passes a result on to the proxy, which weighs it against the failures that clients meet. A UDP
    /// check that expects no answer proves nothing.
    fn share_result(&self, passed: bool, check: &HealthCheck, group: &SharedStatus, now: Millis) {
        let is_udp = self.probe.protocol == Protocol::Udp;
        let expects = check.steps.iter().any(|it| matches!(it, Step::Expect(_)));
        let needs_answer = match &check.kind {
            KindOfCheck::Tcp | KindOfCheck::Udp => expects,
            KindOfCheck::Http(_) => true,
            KindOfCheck::Command(_) => false,
        };
        if (!is_udp || expects)
            && let Some(target) = group.target_at(self.probe.protocol, &self.target)
        {
            if passed && check.command().is_none() {
                target.note_passed_check(self.passed_at);
            }
            if passed && needs_answer {
                target.misses.clear();
            }
            if is_udp {
                target.note_udp_check(passed, check.interval * 2 + check.timeout, now);
            }
        }
    }

    fn covers(&self, configured: &TargetAddr) -> bool {
        self.serves
            .iter()
            .any(|it| it.port_of(configured).is_some())
    }

    /// Updates the facts that do not wait for `rise` and `fall`: whether the target has ever
    /// passed, whether its host is unreachable, and its last failure. Returns whether any of them
    /// has changed.
    fn observe(&mut self, outcome: &Outcome, started: Millis) -> bool {
        let facts = |it: &Self| {
            (
                it.first,
                it.unreachable_since,
                it.failed,
                it.got_wrong_answer,
            )
        };
        let before = facts(self);
        self.first = first_results::after(self.first, outcome);
        self.unreachable_since = match outcome {
            Outcome::Failed(why) if why.is_unreachable() => before.1.or(Some(started)),
            Outcome::Failed(_) | Outcome::Passed => None,
            Outcome::NotRun(_) => before.1,
        };
        match outcome {
            Outcome::Passed => (self.passed_at, self.failed) = (started, None),
            Outcome::Failed(why) => {
                self.got_wrong_answer = why.is_wrong_answer();
                self.failed = Some(FailedChecks {
                    passed_at: self.passed_at,
                    since: self.failed.map_or(started, |failed| failed.since),
                    reply: self.probe.last_reply(),
                });
            }
            Outcome::NotRun(_) => {}
        }
        before != facts(self)
    }

    /// Returns the name of the check and this target for log lines.
    pub fn title(&self, check: &HealthCheck) -> String {
        format!("health check {} at {}", check.title(), self.target)
    }
}

/// Formats a count for messages, as `once` or as `3 times in a row`.
fn times_in_a_row(count: u32) -> String {
    match count {
        1 => "once".to_owned(),
        count => format!("{count} times in a row"),
    }
}
