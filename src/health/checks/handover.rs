//! Passes the health checks' state to the new process at an upgrade, including the counts of
//! results in a row, the reasons and the statistics.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::falls::Watch;
use super::{Check, Checks, TestedPorts};
use crate::groups::{FirstCheck, StickId};
use crate::health::authority::Source;
use crate::health::history::TargetHistory;
use crate::health::streak::{CheckState, Streak};
use crate::util::histogram::Buckets;

/// The state of all health checks, as passed to the new process at an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedChecks {
    checks: Vec<HandedCheck>,
    follows_votes: bool,
    /// The histograms of the checks' durations, keyed by the kind of check, such as `tcp`.
    durations: BTreeMap<String, Buckets>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HandedCheck {
    stick_id: StickId,
    id: u64,
    verdict: CheckState,
    votes: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    watch: Option<Watch>,
    targets: BTreeMap<String, HandedTarget>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HandedTarget {
    state: CheckState,
    against: u32,
    reason: String,
    history: TargetHistory,
    first: FirstCheck,
    /// Whether the servers have not opened the target's port yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unopened: bool,
}

impl Checks {
    pub fn hand_over(&mut self) -> HandedChecks {
        // Confirm all falls now, because the times of the last runs are not handed over.
        self.falls();
        let checks = self.groups.values().flat_map(|group| {
            group
                .checks
                .iter()
                .map(|check| check.hand_over(group.stick_id, self))
        });
        let mut durations = self.durations.clone();
        let durations = durations
            .by_protocol()
            .map(|(name, times)| (name.to_owned(), times.buckets()));
        HandedChecks {
            checks: checks.collect(),
            follows_votes: !self.source.is_own(),
            durations: durations.into(),
        }
    }

    /// Applies the state received from the old process to the checks that are still configured.
    pub fn take_over(&mut self, handed: HandedChecks) {
        let checks = handed.checks.into_iter();
        let mut checks: HashMap<_, _> = checks.map(|it| ((it.stick_id, it.id), it)).collect();
        let mut tested = TestedPorts::default();
        for group in self.groups.values_mut() {
            for check in &mut group.checks {
                if let Some(handed) = checks.remove(&(group.stick_id, check.id.0)) {
                    check.take_over(handed, &mut tested);
                }
            }
        }
        for handed in checks.into_values() {
            add_unmatched(handed.targets, &mut tested);
        }
        for (name, times) in self.durations.by_protocol() {
            if let Some(before) = handed.durations.get(name) {
                times.add(before.counts.iter().copied(), before.sum_us);
            }
        }
        if handed.follows_votes {
            self.source = Source::Restored;
        }
        self.find_unopened_ports_at_start(&tested);
        self.update_all();
    }
}

impl Check {
    fn hand_over(&self, stick_id: StickId, all: &Checks) -> HandedCheck {
        let counted = self.targets.iter().filter(|it| !it.is_ignored);
        let targets = counted.map(|target| {
            let handed = HandedTarget {
                state: target.streak.state,
                against: target.streak.against,
                reason: target.reason.clone(),
                history: target.history.clone(),
                first: target.first,
                is_unopened: all.is_unopened(target),
            };
            (target.target.to_string(), handed)
        });
        HandedCheck {
            stick_id,
            id: self.id.0,
            verdict: self.verdict,
            votes: self.votes.clone(),
            watch: self.definition.rises_manually().then_some(self.watch),
            targets: targets.collect(),
        }
    }

    /// Applies the handed state, and adds the ports that were open in the old process to `tested`.
    fn take_over(&mut self, mut handed: HandedCheck, tested: &mut TestedPorts) {
        (self.verdict, self.votes) = (handed.verdict, handed.votes);
        let has_passed = handed.targets.values().any(|it| it.history.passed > 0);
        self.watch = match handed.watch {
            _ if !self.definition.rises_manually() || mutated!(ForgetsFallsInUpgrade) => Watch::Off,
            Some(watch) => watch,
            None if has_passed && self.verdict == CheckState::Passing => Watch::Passed,
            None => Watch::Off,
        };
        for target in &mut self.targets {
            if let Some(handed) = handed.targets.remove(&target.target.to_string()) {
                target.streak = Streak::restored(handed.state, handed.against, &self.definition);
                (target.reason, target.history) = (handed.reason, handed.history);
                target.first = handed.first;
                if !handed.is_unopened {
                    tested.add(target);
                }
            }
        }
        add_unmatched(handed.targets, tested);
    }
}

/// Records the addresses of handed `targets` that match no check of this process. Their ports stay
/// open, although a check was edited or the targets have moved to another service.
fn add_unmatched(targets: BTreeMap<String, HandedTarget>, tested: &mut TestedPorts) {
    for (address, target) in targets {
        if !target.is_unopened {
            tested.add_address(address);
        }
    }
}
