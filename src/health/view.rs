//! Read-only access to the health checks, for statistics and the cluster.

use std::sync::Arc;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::config::{FallAction, GroupId, HealthCheck, Protocol, TargetAddr};
use crate::groups::Group;
use crate::util::clock::{Clock, Millis};

use super::Health;
use super::check_id::CheckId;
use super::checks::{AwaitedChecks, Check, CheckedTarget, Checks, IgnoredPorts, SharedChecks};
use super::history::{CheckResult, Durations, PastCheck};
use super::streak::{CheckState, Streak};
use super::votes::{Offer, Offers, SharedVotes, Vote};

/// The time allowed for a changed check result to reach the Raft log, so that the other nodes can
/// see it.
const REPORT_LAG: Duration = Duration::from_secs(2);

/// A handle that reads the health checks from any thread, even after the checks have stopped. A
/// reload does not block it. Long listings lock the checks for only one group at a time.
#[derive(Clone, Debug)]
pub struct HealthView {
    checks: Arc<SharedChecks>,
    clock: Clock,
    /// The cluster's votes on health checks, or `None` on a standalone node.
    votes: Option<SharedVotes>,
}

/// A snapshot of one health check of one group.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckView {
    /// The checked group.
    pub group: GroupId,
    /// The hash that identifies the check's definition.
    pub id: CheckId,
    /// The check's settings.
    pub definition: Arc<HealthCheck>,
    /// The check's state according to this node's own results.
    pub observation: CheckState,
    /// The state that decides the group's status. In a cluster, it is normally the state that the
    /// nodes have agreed on by majority.
    pub verdict: CheckState,
    /// The state of the check on each node of the cluster that has reported it. Empty on a
    /// standalone node.
    pub votes: Vec<Vote>,
    /// The check's targets, up to the [`TargetLimits`].
    pub targets: Vec<TargetView>,
    /// The number of targets that are missing from `targets` because of the [`TargetLimits`].
    pub targets_left_out: usize,
}

/// Limits how many targets [`HealthView::checks_of`] lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetLimits {
    /// The maximum number of targets to list for each check.
    pub per_check: usize,
    /// The maximum number of targets to list for each group. It is divided equally among the
    /// group's checks.
    pub per_group: usize,
}

/// A snapshot of one target of a health check, with its results.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetView {
    /// The address that is checked, as configured.
    pub target: TargetAddr,
    /// The target's state on this node, and the number of results in a row that contradict it.
    pub streak: Streak,
    /// Whether the target's failures have no effect, because the servers have not opened its port yet.
    pub is_ignored: bool,
    /// The number of passed runs since the start, or since the target was added.
    pub passed: u64,
    /// The number of failed runs since the start, or since the target was added.
    pub failed: u64,
    /// The number of runs that this host could not perform, since the start or since the target was
    /// added.
    pub not_run: u64,
    /// The error message of the latest run that did not pass, if there has been such a run.
    pub last_error: Option<String>,
    /// The latest results, oldest first, at most `MAX_HISTORY`. [`HealthView::checks`] leaves this
    /// list empty.
    pub history: Vec<PastCheckView>,
}

/// One past run of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastCheckView {
    /// The result of the run.
    pub result: CheckResult,
    /// How long the run took.
    pub took: Duration,
    /// How long ago the run ended.
    pub ago: Duration,
}

impl Health {
    /// Returns a handle through which other threads can read the checks.
    pub fn view(&self) -> HealthView {
        HealthView {
            checks: Arc::clone(&self.checks),
            clock: self.clock,
            votes: self.votes.as_ref().map(|votes| votes.shared.clone()),
        }
    }
}

impl HealthView {
    /// Returns the stick id, status and reason of each group that is Draining or Disabled because
    /// of its health checks, or because DNS no longer returns its discovered address.
    #[cfg(test)]
    pub(crate) fn groups_not_up(
        &self,
    ) -> Vec<(crate::groups::StickId, crate::groups::Status, String)> {
        self.checks.read().statuses()
    }

    /// Returns a message for each check whose state on this node has differed from the cluster's
    /// agreed state for longer than `fall + rise` runs can take. A check is left out if its
    /// `fall_action` is `"Up"`, or if no other live node reports the agreed state. The list is
    /// empty on a standalone node.
    pub fn disagreements(&self) -> Vec<String> {
        let Some(votes) = &self.votes else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for group in self.checked_groups() {
            let checks = self.checks.read();
            let now = self.clock.now();
            found.extend(
                deciding_checks(checks.checks_of(group)).filter_map(|check| {
                    let key = checks.cluster_ids.key(group, check);
                    let message = votes.disagreement(key, &check.definition, check.state(), now)?;
                    Some(format!("group {}, {message}", checks.handle_of(group)))
                }),
            );
        }
        found
    }

    /// Returns one message for each checked target whose last run could not start on this host. The
    /// message includes the reason.
    pub(crate) fn not_running(&self) -> Vec<String> {
        let checks = self.checks.read();
        let line = |(group, definition, target): (GroupId, &Arc<HealthCheck>, &CheckedTarget)| {
            let why = target.not_started()?;
            let (group, title) = (checks.handle_of(group), target.title(definition));
            Some(format!(
                "group {group}, {title} cannot start, so it notices no failure: {why}"
            ))
        };
        checks.targets().filter_map(line).collect()
    }

    /// Returns the ports whose failures are being ignored, because the servers have not opened them yet.
    pub(crate) fn ignored_ports(&self) -> Vec<IgnoredPorts> {
        self.checks.read().ignored_ports()
    }

    /// If a check of the group is failing on this node but passing on a live node, returns the
    /// longest time for which the checks' different timing can explain that. Otherwise returns
    /// `None`. Checks with `fall_action = "Up"` are ignored, and with `accepts_any_answer` also those
    /// that fail by a wrong answer.
    pub(crate) fn failing_here(
        &self,
        group: GroupId,
        accepts_any_answer: bool,
    ) -> Option<Duration> {
        let state = self.votes.as_ref()?.state();
        let passes = |vote: Vote| vote.counts && vote.state == CheckState::Passing;
        let checks = self.checks.read();
        deciding_checks(checks.checks_of(group))
            .filter(|check| check.state() == CheckState::Failing)
            .filter(|check| !(accepts_any_answer && check.fails_by_wrong_answers()))
            .filter(|check| {
                state
                    .votes(checks.cluster_ids.key(group, check))
                    .any(passes)
            })
            .map(|check| longest_lag(&check.definition))
            .min()
    }

    /// Returns the group's checked targets that have not passed a run that began after `since`, and
    /// those that still need passes for `rise`.
    pub(crate) fn awaited_checks(&self, group: &Group, since: Millis) -> AwaitedChecks {
        self.checks.read().awaited(group, since)
    }

    /// Returns the target and the error of a check of the group whose latest run has failed, and
    /// that `is_wanted` accepts. Failures without effect on the group's status count too.
    pub(crate) fn find_failed_run(
        &self,
        group: GroupId,
        is_wanted: impl Fn(Protocol, &TargetAddr, &str) -> bool,
    ) -> Option<(TargetAddr, String)> {
        let checks = self.checks.read();
        let mut targets = checks.checks_of(group).iter().flat_map(|it| &it.targets);
        targets.find_map(|it| {
            let has_failed = it.history.recent.back()?.result == CheckResult::Failed;
            let error = it.history.last_error.as_deref()?;
            (has_failed && is_wanted(it.probe.protocol, &it.target, error))
                .then(|| (it.target.clone(), error.to_owned()))
        })
    }

    /// Returns whether a failing check has found that the group's server accepts no connections.
    pub(crate) fn finds_dead(&self, group: GroupId) -> bool {
        self.checks.read().finds_dead(group)
    }

    /// Returns whether the group has failing checks on this node, and its server answers all of them.
    pub(crate) fn fails_only_by_wrong_answers(&self, group: GroupId) -> bool {
        let checks = self.checks.read();
        let all = checks.checks_of(group).iter();
        let mut failing = all
            .filter(|it| it.state() == CheckState::Failing)
            .peekable();
        failing.peek().is_some() && failing.all(Check::fails_by_wrong_answers)
    }

    /// Returns whether this node has skipped a command of a newer version in the log of the votes.
    pub(crate) fn has_skipped_commands(&self) -> bool {
        self.votes.as_ref().is_some_and(SharedVotes::has_skipped)
    }

    /// Returns the nodes that have reported that they can serve clients, each with the groups that
    /// it cannot reach. Only live nodes and this node, `own`, are included.
    pub(crate) fn offers(&self, own: NodeId) -> Offers {
        let votes = self.votes.as_ref();
        votes.map_or_else(Offers::new, |votes| votes.state().offers(own))
    }

    /// Reports to the cluster whether this node can serve clients, and which groups it cannot
    /// reach. Does nothing on a standalone node.
    pub(crate) fn set_offer(&self, offer: Offer) {
        if let Some(votes) = &self.votes {
            votes.set_offer(offer);
        }
    }

    /// Returns all checks, sorted by group and check id. All targets are included, but without
    /// their `history`.
    pub fn checks(&self) -> Vec<CheckView> {
        let groups = self.checked_groups();
        groups.flat_map(|it| self.views(it, None)).collect()
    }

    fn checked_groups(&self) -> impl Iterator<Item = GroupId> {
        let first = self.next_checked_group(None);
        std::iter::successors(first, |&it| self.next_checked_group(Some(it)))
    }

    /// Returns the lowest id above `after` of a group that has checks. With `None`, the search
    /// starts at the first group.
    pub fn next_checked_group(&self, after: Option<GroupId>) -> Option<GroupId> {
        self.checks.read().next_checked_group(after)
    }

    /// Returns the checks of one group, sorted by check id, including each target's `history`.
    pub fn checks_of(&self, group: GroupId, limits: TargetLimits) -> Vec<CheckView> {
        self.views(group, Some(limits))
    }

    /// Returns the state of all checks, to send to the new process at an upgrade.
    pub fn hand_over(&self) -> super::HandedChecks {
        self.checks.read().hand_over()
    }

    /// Returns histograms of the durations of all checks since the start, including checks that
    /// have been removed.
    pub fn durations(&self) -> Durations {
        self.checks.read().durations.clone()
    }

    /// Returns snapshots of a group's checks. If `limits` is `None`, all targets are listed, but
    /// without their `history`.
    fn views(&self, group: GroupId, limits: Option<TargetLimits>) -> Vec<CheckView> {
        let checks = self.checks.read();
        let checks_of_group = checks.checks_of(group);
        let most = limits.map_or(usize::MAX, |limits| {
            let share = limits.per_group / checks_of_group.len().max(1);
            limits.per_check.min(share)
        });
        let views = checks_of_group.iter();
        let mut views: Vec<CheckView> = views
            .map(|check| self.check(&checks, group, check, most, limits.is_some()))
            .collect();
        drop(checks);
        views.sort_by_key(|check| check.id);
        views
    }

    fn check(
        &self,
        checks: &Checks,
        group: GroupId,
        check: &Check,
        most: usize,
        with_history: bool,
    ) -> CheckView {
        let key = checks.cluster_ids.key(group, check);
        let votes = self.votes.as_ref().map(|votes| votes.state());
        let targets = check.targets.iter().take(most);
        CheckView {
            group,
            id: check.id,
            definition: Arc::clone(&check.definition),
            observation: check.state(),
            verdict: check.verdict,
            votes: votes.map_or_else(Vec::new, |votes| votes.votes(key).collect()),
            targets: targets
                .map(|target| self.target(target, with_history))
                .collect(),
            targets_left_out: check.targets.len().saturating_sub(most),
        }
    }

    fn target(&self, target: &CheckedTarget, with_history: bool) -> TargetView {
        let now = self.clock.now();
        let history = &target.history;
        let past = |check: &PastCheck| PastCheckView {
            result: check.result,
            took: check.took,
            ago: now.since(check.at),
        };
        TargetView {
            target: target.target.clone(),
            streak: target.streak,
            is_ignored: target.is_ignored,
            passed: history.passed,
            failed: history.failed,
            not_run: history.not_run,
            last_error: history.last_error.clone(),
            history: match with_history {
                true => history.recent.iter().map(past).collect(),
                false => Vec::new(),
            },
        }
    }
}

/// Returns the checks that can change a group's status, which are those whose `fall_action` is not
/// `"Up"`.
pub(super) fn deciding_checks(checks: &[Check]) -> impl Iterator<Item = &Check> {
    let checks = checks.iter();
    checks.filter(|check| check.definition.fall_action != FallAction::Up)
}

/// Returns how long two nodes can disagree about a server merely because their checks run at
/// different times.
///
/// In the worst case, a node with clients notices an outage at once, and the outage ends just
/// before the other node has counted `fall` failures. The first node then still needs `rise`
/// successes.
fn longest_lag(check: &HealthCheck) -> Duration {
    // Allow two intervals for each failure if a run can take the whole interval, because the
    // scheduler may then skip the next run.
    let intervals_per_failure = if check.timeout < check.interval { 1 } else { 2 };
    let intervals = check.fall * intervals_per_failure + check.successes_needed();
    check.longest_interval() * intervals + REPORT_LAG
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::config::valid;
    use crate::health::checks::Checks;
    use crate::health::plan::Plan;
    use crate::health::probe::{Failure, NotRun, Outcome};

    const ALL: TargetLimits = TargetLimits {
        per_check: usize::MAX,
        per_group: usize::MAX,
    };

    fn plan(fall: u32) -> Plan {
        let text = format!(
            "ports = [1000]\nexpiration = 10\n\
             [groups.2]\nportmap = \"192.0.2.2\"\n\
             [[groups.2.healthchecks]]\nhttp_target = \"/health\"\nfall = {fall}\n\
             [groups.1]\nportmap = \"192.0.2.1\"\n[[groups.1.healthchecks]]\n"
        );
        Plan::from(&valid(&text))
    }

    fn view() -> HealthView {
        let checks = Checks::default().for_plan(&plan(1));
        HealthView {
            checks: Arc::new(SharedChecks::new(checks)),
            clock: Clock::start(),
            votes: None,
        }
    }

    #[test]
    fn results_are_listed_and_kept_by_a_reload() {
        let view = view();
        let note = |group, outcome, took_ms: u64| {
            let writer = view.checks.write();
            let mut checks = writer.checks();
            let mut targets = checks.targets();
            let target = targets.find(|(id, _, _)| *id == GroupId(group));
            let key = target.expect("the group has a check").2.key;
            drop(targets);
            let took = Duration::from_millis(took_ms);
            checks.note(key, &outcome, took, view.clock.now());
        };
        note(2, Outcome::Passed, 3);
        note(2, Outcome::Failed(Failure::Refused), 2_000);
        note(1, Outcome::NotRun(NotRun::Local(Errno::NOMEM)), 0);
        let reloaded = view.checks.read().for_plan(&plan(2));
        *view.checks.write().checks() = reloaded;

        let groups = std::iter::successors(view.next_checked_group(None), |&last| {
            view.next_checked_group(Some(last))
        });
        let checks: Vec<CheckView> = groups.flat_map(|id| view.checks_of(id, ALL)).collect();
        let groups: Vec<u32> = checks.iter().map(|check| check.group.0).collect();
        assert_eq!(groups, [1, 2]);
        assert_eq!(checks[0].targets[0].not_run, 1);
        assert_eq!(checks[0].observation, CheckState::Passing);
        let (check, target) = (&checks[1], &checks[1].targets[0]);
        assert_eq!(check.definition.fall, 2);
        assert_eq!(
            (check.observation, check.verdict),
            (CheckState::Failing, CheckState::Failing)
        );
        assert_eq!(target.streak, Streak::new(CheckState::Failing));
        assert_eq!((target.passed, target.failed, target.not_run), (1, 1, 0));
        assert_eq!(target.last_error.as_deref(), Some("connection refused"));
        let history: Vec<_> = target.history.iter().map(|past| past.result).collect();
        assert_eq!(history, [CheckResult::Passed, CheckResult::Failed]);
        assert_eq!(target.history[1].took, Duration::from_secs(2));
        assert!(target.history[1].ago < Duration::from_secs(600));
        let durations = view.durations();
        assert_eq!((durations.http.count(), durations.tcp.count()), (2, 0));

        let checks = view.checks();
        let groups: Vec<u32> = checks.iter().map(|check| check.group.0).collect();
        assert_eq!((groups, checks[1].targets[0].failed), (vec![1, 2], 1));
        assert!(checks[1].targets[0].history.is_empty());
        for (per_check, per_group, left_out) in [(1, 1, 0), (0, 1, 1), (1, 0, 1)] {
            let limits = TargetLimits {
                per_check,
                per_group,
            };
            let limited = &view.checks_of(GroupId(2), limits)[0];
            assert_eq!(limited.targets_left_out, left_out, "{limits:?}");
            assert_eq!(limited.targets.len() + left_out, 1, "{limits:?}");
        }
        assert_eq!(view.checks_of(GroupId(3), ALL), []);
    }

    #[test]
    fn nodes_may_disagree_until_a_check_has_fallen_and_risen() {
        for (timeout, expected) in [(2, 42), (5, 57), (10, 112)] {
            let check = HealthCheck {
                interval: Duration::from_secs(5),
                ..crate::health::test_support::tcp_check(Duration::from_secs(timeout))
            };
            assert_eq!(longest_lag(&check), Duration::from_secs(expected));
        }
    }

    #[test]
    fn checks_can_be_read_during_a_reload() {
        let view = view();
        let checks = Arc::clone(&view.checks);
        let writer = checks.write();
        let next = writer.checks().for_plan(&plan(2));
        // Read from another thread while the write lock is held. If reading waited for that lock,
        // the test would hang.
        let reader = std::thread::spawn(move || {
            view.durations();
            (view.checks(), view.checks_of(GroupId(2), ALL))
        });
        let (all, of_group) = reader.join().expect("reading cannot fail");
        assert_eq!((all.len(), of_group[0].definition.fall), (2, 1));
        *writer.checks() = next;
        assert_eq!(checks.read().checks_of(GroupId(2))[0].definition.fall, 2);
    }
}
