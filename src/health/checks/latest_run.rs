//! Finds the checked targets that `tcpffee enable --wait` must still wait for.
//!
//! A target's state cannot tell, because a server that has just stopped stays passing for `fall`
//! runs. So each target also keeps its latest run. The group's status does not depend on that run.

use std::sync::Arc;

use super::{CheckState, CheckedTarget, Checks, TargetKey};
use crate::config::HealthCheck;
use crate::groups::Group;
use crate::health::probe::{NotRun, Outcome};
use crate::health::view::deciding_checks;
use crate::util::clock::Millis;

/// The latest run of a check against one target in this process. Inconclusive runs are left out.
#[derive(Clone, Debug, Default)]
pub(super) enum LatestRun {
    /// No run has ended since the target was added, or since its host name got another address.
    #[default]
    Pending,
    Passed {
        /// When the check's thread began the run. The result may reach the scheduler much later.
        began: Millis,
    },
    Failed,
    /// This host could not start the run.
    NotRun(NotRun),
}

/// What the checks of one group still lack. Each list has one message for each target.
#[derive(Debug, Default)]
pub(crate) struct AwaitedChecks {
    /// The targets that this host cannot check.
    pub not_run: Vec<String>,
    /// The targets whose latest run has failed.
    pub failed: Vec<String>,
    /// The targets that have no run yet that began late enough.
    pub pending: Vec<String>,
    /// The targets that have passed, but not yet as often as `rise` demands.
    pub rising: Vec<String>,
}

impl AwaitedChecks {
    fn add(&mut self, check: &HealthCheck, target: &CheckedTarget, since: Millis) {
        let error = target.history.last_error.as_deref().unwrap_or("none");
        let (list, result) = match &target.latest_run {
            LatestRun::NotRun(why) => (&mut self.not_run, format!("cannot run here: {why}")),
            LatestRun::Failed => (&mut self.failed, format!("has failed: {error}")),
            LatestRun::Passed { began } if *began > since => {
                if target.streak.state == CheckState::Passing {
                    return;
                }
                let (passes, needed) = (target.streak.against, check.successes_needed());
                let result = format!("has passed {passes} of {needed} times (last error: {error})");
                (&mut self.rising, result)
            }
            LatestRun::Passed { .. } | LatestRun::Pending => {
                (&mut self.pending, "has no new result yet".to_owned())
            }
        };
        list.push(format!("{} {result}", target.title(check)));
    }
}

impl Checks {
    /// Sorts the targets of the checks that can take `group` out by their latest run. A pass counts
    /// only if it began after `since`.
    pub fn awaited(&self, group: &Group, since: Millis) -> AwaitedChecks {
        let mut awaited = AwaitedChecks::default();
        // A reload replaces the checks and the groups one after the other. In between, the group's
        // id may lead to no checks, or to those of another group.
        let checked = self.groups.get(&group.id);
        let Some(checked) = checked.filter(|it| Arc::ptr_eq(&it.status, &group.health)) else {
            awaited.pending.push("a reload is under way".to_owned());
            return awaited;
        };
        for check in deciding_checks(&checked.checks) {
            for target in &check.targets {
                awaited.add(&check.definition, target, since);
            }
        }
        awaited
    }

    /// Records the outcome of a run that started at the time `began`, as its target's latest run.
    pub fn note_latest_run(&mut self, key: TargetKey, outcome: &Outcome, began: Millis) {
        let run = match outcome {
            Outcome::Passed => LatestRun::Passed { began },
            Outcome::Failed(_) => LatestRun::Failed,
            Outcome::NotRun(NotRun::Paused(_) | NotRun::IcmpLimit) => return,
            Outcome::NotRun(why) => LatestRun::NotRun(why.clone()),
        };
        if let Some(at) = self.positions.get(&key)
            && let Some(group) = self.groups.get_mut(&at.group)
        {
            group.checks[at.check].targets[at.target].latest_run = run;
        }
    }
}
