//! Builds the checks of a new configuration. Checks that the reload leaves unchanged keep their
//! state. At the start of the process, the states are restored from the state file.

use std::collections::HashMap;
use std::sync::Arc;

use crate::config::{HealthCheck, PlannedTarget, TargetAddr};
use crate::groups::{FirstCheck, StickId};
use crate::health::check_id::{CheckId, ProbeId};
use crate::health::plan::{Plan, PlannedCheck};
use crate::health::probe::Probe;
use crate::health::save::SavedState;
use crate::health::streak::{CheckState, Streak};

use super::{
    Check, CheckedGroup, CheckedTarget, Checks, Position, ServicePort, TargetKey, TestedPorts,
    Watch, times_in_a_row,
};

impl Checks {
    /// Builds the checks for a new plan, carrying over the states of matching checks in `self`.
    /// Also sets the groups' statuses in `plan`.
    pub fn for_plan(&self, plan: &Plan) -> Checks {
        let mut next = Checks {
            last_key: self.last_key,
            source: self.source,
            cluster_ids: plan.cluster_ids.clone(),
            durations: self.durations.clone(),
            ..Checks::default()
        };
        let groups = self.groups.values();
        let before: HashMap<StickId, &CheckedGroup> =
            groups.map(|group| (group.stick_id, group)).collect();
        for (&id, planned) in &plan.groups {
            let before = before.get(&planned.stick_id);
            let not_counted_at = before.map_or_default(|group| group.not_counted_at.clone());
            let before = before.map_or(&[][..], |group| &group.checks);
            let checks = planned.checks.iter().map(|check| {
                let previous = find_previous(check, before, &planned.checks);
                Check {
                    former_id: former_id(check, before, &planned.checks),
                    ..next.new_check(check, previous)
                }
            });
            let group = CheckedGroup {
                stick_id: planned.stick_id,
                is_discovered: planned.is_discovered,
                has_left: planned.has_left,
                handle: planned.handle.clone(),
                status: Arc::clone(&planned.status),
                checks: checks.collect(),
                not_counted_at,
            };
            next.groups.insert(id, group);
        }
        next.positions = next.all_positions();
        next.find_unopened_ports_at_reload(self);
        next.update_all();
        next
    }

    fn new_check(&mut self, planned: &PlannedCheck, previous: Option<&Check>) -> Check {
        let targets = planned.targets.iter();
        let targets = targets.map(|target| self.new_target(planned, target, previous));
        let targets = targets.collect();
        let (verdict, votes) = match previous {
            Some(check) if check.id == planned.id => (check.verdict, check.votes.clone()),
            Some(check) => (check.verdict, String::new()),
            None => (CheckState::Passing, String::new()),
        };
        // A server at a new address has not passed yet, but a hold that is due stays due.
        let is_same_server = planned
            .targets
            .iter()
            .any(|it| target_in(previous, &it.target).is_some());
        let watch = previous
            .map(|it| it.watch)
            .filter(|it| is_same_server || *it == Watch::Fallen);
        Check {
            id: planned.id,
            former_id: None,
            definition: Arc::clone(&planned.definition),
            verdict,
            votes,
            watch: watch
                .filter(|_| planned.definition.rises_manually())
                .unwrap_or(Watch::Off),
            targets,
        }
    }

    fn new_target(
        &mut self,
        check: &PlannedCheck,
        planned: &PlannedTarget,
        previous: Option<&Check>,
    ) -> CheckedTarget {
        let PlannedTarget { target, serves, .. } = planned;
        let new_probe = || {
            let mut probe = Probe::new(&check.definition, target, planned.send_proxy);
            probe.repeats_header = check.repeats_header;
            Arc::new(probe)
        };
        let known = target_in(previous, target);
        let (key, probe, streak) = match (previous, known) {
            (Some(old), Some(known)) if old.id == check.id => {
                // Reuse the prepared check (`Probe`) only if all its settings are unchanged. An
                // equal check id is not enough: the id covers neither the group's PROXY protocol
                // header nor the content of a CA file.
                let is_same = known.probe.send_proxy == planned.send_proxy
                    && known.probe.repeats_header == check.repeats_header
                    && old.definition == check.definition;
                let probe = match is_same {
                    true => Arc::clone(&known.probe),
                    false => new_probe(),
                };
                (known.key, probe, known.streak)
            }
            (_, known) => {
                let state = known.map_or(CheckState::Passing, |known| known.streak.state);
                (self.new_key(), new_probe(), Streak::new(state))
            }
        };
        CheckedTarget {
            key,
            target: target.clone(),
            serves: serves.clone(),
            port: ServicePort::of(check, planned),
            is_ignored: false,
            probe,
            streak,
            history: known.map_or_default(|known| known.history.clone()),
            first: known.map_or(FirstCheck::Running, |known| known.first),
            addresses: known.and_then(|known| known.addresses.clone()),
            unreachable_since: known.and_then(|known| known.unreachable_since),
            passed_at: known.map_or_else(Default::default, |known| known.passed_at),
            changed_at: known.map_or_else(Default::default, |known| known.changed_at),
            failed: known.and_then(|known| known.failed),
            got_wrong_answer: known.is_some_and(|known| known.got_wrong_answer),
            last_runs: known.map_or_default(|known| known.last_runs.clone()),
            latest_run: known
                .filter(|known| known.key == key)
                .map_or_default(|known| known.latest_run.clone()),
            reason: known.map_or_default(|known| known.reason.clone()),
        }
    }

    fn new_key(&mut self) -> TargetKey {
        self.last_key += 1;
        TargetKey(self.last_key)
    }

    pub(super) fn all_positions(&self) -> HashMap<TargetKey, Position> {
        let mut positions = HashMap::new();
        for (&group, checked) in &self.groups {
            for (check, checked) in checked.checks.iter().enumerate() {
                for (target, checked) in checked.targets.iter().enumerate() {
                    let position = Position {
                        group,
                        check,
                        target,
                    };
                    positions.insert(checked.key, position);
                }
            }
        }
        positions
    }

    /// Restores the targets' states from the state file, skipping checks that are no longer
    /// configured. Returns the number of failing targets.
    pub fn restore(&mut self, saved: &[SavedState]) -> usize {
        let (mut failing, mut tested) = (0, TestedPorts::default());
        let groups = self.groups.values_mut();
        let mut groups: HashMap<StickId, &mut CheckedGroup> =
            groups.map(|group| (group.stick_id, group)).collect();
        for state in saved {
            let group = groups.get_mut(&state.group);
            let mut checks = group.into_iter().flat_map(|group| &mut group.checks);
            let Some(check) = checks.find(|check| check.id == state.check) else {
                tested.add_address(state.target.to_string());
                continue;
            };
            let definition = &check.definition;
            let mut targets = check.targets.iter_mut();
            let Some(target) = targets.find(|target| target.target == state.target) else {
                tested.add_address(state.target.to_string());
                continue;
            };
            tested.add(target);
            target.streak = Streak::restored(state.state, state.run, definition);
            if state.state == CheckState::Failing {
                failing += 1;
                target.reason = format!(
                    "{} was failing when its state was saved; it is out until it has passed {}",
                    target.title(definition),
                    times_in_a_row(definition.successes_needed())
                );
            } else if definition.rises_manually() && !mutated!(ForgetsPassesInRestart) {
                check.watch = Watch::PassedBeforeRestart;
            }
        }
        self.find_unopened_ports_at_start(&tested);
        self.update_all();
        failing
    }

    /// Recomputes the status of every group. The statuses follow this node's own results, unless
    /// the cluster's health-check votes apply.
    pub(super) fn update_all(&mut self) {
        for group in self.groups.values_mut() {
            if self.source.is_own() {
                for check in &mut group.checks {
                    check.verdict = check.state();
                }
            }
            group.update_observations();
            group.update_status();
        }
    }
}

/// Finds the check of the previous configuration that `check` continues. With the same definition,
/// the whole state continues. If only `rise`, `fall`, `interval`, `timeout` or `fall_action` differ,
/// the targets keep their states, but their counts of results in a row restart.
fn find_previous<'a>(
    check: &PlannedCheck,
    before: &'a [Check],
    planned: &[PlannedCheck],
) -> Option<&'a Check> {
    before.iter().find(|old| old.id == check.id).or_else(|| {
        let probe = ProbeId::of(&check.definition);
        let is_gone = |old: &&Check| planned.iter().all(|planned| planned.id != old.id);
        let mut gone = before.iter().filter(is_gone);
        gone.find(|old| ProbeId::of(&old.definition) == probe)
    })
}

/// Returns the id of the earlier version of `check` whose vote it continues. Only a version that
/// differs in thresholds or times qualifies: any other version may fail for another reason, or
/// have another effect on clients.
fn former_id(check: &PlannedCheck, before: &[Check], planned: &[PlannedCheck]) -> Option<CheckId> {
    let is_gone = |id: &CheckId| planned.iter().all(|it| it.id != *id);
    let kind = |it: &HealthCheck| (ProbeId::of(it), it.fall_action, it.rises_manually());
    let old = before.iter().find(|old| old.id == check.id).or_else(|| {
        let mut gone = before.iter().filter(|old| is_gone(&old.id));
        gone.find(|old| kind(&old.definition) == kind(&check.definition))
    })?;
    old.former_id.or(Some(old.id)).filter(is_gone)
}

fn target_in<'a>(check: Option<&'a Check>, target: &TargetAddr) -> Option<&'a CheckedTarget> {
    check?.targets.iter().find(|it| it.target == *target)
}
