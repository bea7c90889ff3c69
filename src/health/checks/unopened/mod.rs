//! Keeps a port that was added before the servers listen there from taking them all out. A check
//! tests such a port as usual, but *ignores* its failures if the check also tests an open port.
//!
//! A port is *added* only if the checks before a reload, upgrade or restart are known to have tested
//! other ports of its service, and none of its targets. Every other port is *open*.
//!
//! An added port opens, for the whole service and for good, once its latest run has passed on half of
//! the servers, and on at least one. Deciding for each server alone would keep a server in use that is
//! broken on that port. A server is left out of this count while it has been failing at an open port
//! ever since the port was added, or since the process started.
//!
//! The state file has no list of added ports: it lacks their targets. Each node of a cluster decides
//! by its own results, and then votes as usual.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use super::falls::LastRuns;
use super::{CheckState, CheckedGroup, CheckedTarget, Checks, Position, Streak, first_results};
use crate::config::{FallAction, PlannedTarget, Protocol, ServiceId};
use crate::health::history::CheckResult;
use crate::health::plan::PlannedCheck;
use crate::health::probe::Outcome;
use crate::util::clock::Millis;

/// A listening port of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ServicePort {
    service: ServiceId,
    protocol: Protocol,
    number: u16,
}

impl ServicePort {
    /// Returns the first listening port that leads to `target`. Returns `None` if the check has a
    /// `port` of its own, or takes no server out. Such a check neither opens nor ignores a port.
    pub fn of(check: &PlannedCheck, target: &PlannedTarget) -> Option<ServicePort> {
        let definition = &check.definition;
        let takes_part = definition.port.is_none() && definition.fall_action != FallAction::Up;
        takes_part.then_some(ServicePort {
            service: check.service,
            protocol: definition.protocol,
            number: target.serves.first()?.first,
        })
    }
}

/// The open ports that the checks tested before a reload, upgrade or restart.
#[derive(Default)]
pub(super) struct TestedPorts {
    services: HashSet<ServiceId>,
    ports: HashSet<ServicePort>,
    /// The tested addresses, as text. The protocol is `None` if it is unknown.
    targets: HashSet<(Option<Protocol>, String)>,
}

impl TestedPorts {
    /// Records that `target` was tested, and with it its port and its service.
    pub fn add(&mut self, target: &CheckedTarget) {
        if let Some(port) = target.port {
            self.services.insert(port.service);
            self.ports.insert(port);
            let address = target.target.to_string();
            self.targets.insert((Some(port.protocol), address));
        }
    }

    /// Records a saved or handed-over address that its check no longer tests, or whose check is gone.
    /// The service and the protocol of such an address are unknown.
    pub fn add_address(&mut self, address: String) {
        self.targets.insert((None, address));
    }

    fn has(&self, port: ServicePort, target: &CheckedTarget) -> bool {
        let was_tested_by = |it| self.targets.contains(&(it, target.target.to_string()));
        self.ports.contains(&port) || was_tested_by(Some(port.protocol)) || was_tested_by(None)
    }
}

/// The listening ports of one service and protocol whose failures are being ignored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct IgnoredPorts {
    pub service: ServiceId,
    pub protocol: Protocol,
    pub ports: BTreeSet<u16>,
    /// One of the ignored failures, with its target.
    pub example: String,
}

impl Checks {
    /// Returns whether the target's port was added, and has not opened yet.
    pub(super) fn is_unopened(&self, target: &CheckedTarget) -> bool {
        let port = target.port;
        port.is_some_and(|it| self.unopened.contains_key(&it))
    }

    /// Iterates over the targets that can open a port or be ignored, each with its port.
    fn port_targets(&self) -> impl Iterator<Item = (ServicePort, &CheckedTarget)> {
        self.targets().filter_map(|(.., it)| Some((it.port?, it)))
    }

    /// Finds the unopened ports of a new process. The caller updates the groups' statuses.
    pub(super) fn find_unopened_ports_at_start(&mut self, tested: &TestedPorts) {
        self.ignore_ports(&self.added_ports(tested), &HashSet::new());
        // The next process must learn which ports were tested, even after a crash.
        let has_ports = self.port_targets().next().is_some();
        self.is_unsaved |= has_ports;
    }

    /// Finds the unopened ports after a reload that replaces the checks `before`. The caller updates
    /// the groups' statuses.
    pub(super) fn find_unopened_ports_at_reload(&mut self, before: &Checks) {
        let services: HashSet<_> = self.port_targets().map(|(it, _)| it.service).collect();
        let (mut tested, mut of_removed_services) = (TestedPorts::default(), HashSet::new());
        for (port, target) in before.port_targets() {
            if !before.is_unopened(target) {
                tested.add(target);
                if !services.contains(&port.service) {
                    of_removed_services.insert(&target.target);
                }
            }
        }
        // A service that has a target of a removed service is that service under a new name.
        for (port, target) in self.port_targets() {
            if of_removed_services.contains(&target.target) {
                tested.services.insert(port.service);
            }
        }
        let added_earlier: HashSet<_> = before.unopened.keys().copied().collect();
        let added_now = &self.added_ports(&tested) - &added_earlier;
        self.ignore_ports(&added_now, &added_earlier);
    }

    /// Returns the ports that were not tested, although other ports of their service were.
    fn added_ports(&self, tested: &TestedPorts) -> HashSet<ServicePort> {
        let mut added: HashSet<_> = self.port_targets().map(|(port, _)| port).collect();
        added.retain(|port| tested.services.contains(&port.service));
        for (port, target) in self.port_targets() {
            if added.contains(&port) && tested.has(port, target) {
                added.remove(&port);
            }
        }
        added
    }

    /// Lets each check that has an open port ignore the added ports. An added port that no check
    /// ignores is open from now on.
    fn ignore_ports(
        &mut self,
        added_now: &HashSet<ServicePort>,
        added_earlier: &HashSet<ServicePort>,
    ) {
        let is_added = |it: &ServicePort| added_now.contains(it) || added_earlier.contains(it);
        for (&id, group) in &mut self.groups {
            for (check_index, check) in group.checks.iter_mut().enumerate() {
                let mut ports = check.targets.iter().filter_map(|it| it.port);
                if ports.all(|it| is_added(&it)) {
                    continue;
                }
                for (target_index, target) in check.targets.iter_mut().enumerate() {
                    if let Some(port) = target.port.filter(is_added) {
                        target.ignore();
                        self.unopened.entry(port).or_default().push(Position {
                            group: id,
                            check: check_index,
                            target: target_index,
                        });
                    }
                }
            }
            if group.fails_at_open_port() {
                group.not_counted_at.retain(is_added);
                group.not_counted_at.extend(added_now);
            } else {
                group.not_counted_at.clear();
            }
        }
        for port in Vec::from_iter(self.unopened.keys().copied()) {
            self.open_if_due(port);
        }
    }

    /// Opens the ports for which the latest result of the target at `position` completes the half.
    pub(super) fn open_due_ports(&mut self, position: Position) {
        let Some(group) = self.groups.get_mut(&position.group) else {
            return;
        };
        if !group.not_counted_at.is_empty() && !group.fails_at_open_port() {
            for port in std::mem::take(&mut group.not_counted_at) {
                self.open_if_due(port);
            }
        }
        let target = self.at(position);
        if let Some(port) = target.port
            && target.is_ignored
            && target.history.has_begun_to_pass()
        {
            self.open_if_due(port);
        }
    }

    fn open_if_due(&mut self, port: ServicePort) {
        if !self.has_passed_on_half(port) {
            return;
        }
        self.is_unsaved = true;
        for position in self.unopened.remove(&port).unwrap_or_default() {
            self.at_mut(position).is_ignored = false;
            self.groups[&position.group].update_observations();
        }
    }

    fn has_passed_on_half(&self, port: ServicePort) -> bool {
        let Some(targets) = self.unopened.get(&port) else {
            return false;
        };
        let servers = targets.chunk_by(|a, b| a.group == b.group);
        let counted =
            servers.filter(|it| !self.groups[&it[0].group].not_counted_at.contains(&port));
        let has_passed = |&it: &Position| self.at(it).history.latest() == Some(CheckResult::Passed);
        // Ask all checks of a server: a port may accept connections long before it answers.
        let passed = counted.clone().filter(|it| it.iter().all(has_passed));
        passed.count() >= counted.count().div_ceil(2).max(1)
    }

    /// Returns the ports at which the latest run against some server has failed and was ignored.
    pub fn ignored_ports(&self) -> Vec<IgnoredPorts> {
        let mut found = BTreeMap::new();
        for (.., target) in self.targets().filter(|(.., it)| it.is_ignored) {
            let latest = target.history.latest();
            if let (Some(port), Some(CheckResult::Failed), Some(error)) =
                (target.port, latest, &target.history.last_error)
            {
                let entry = found.entry((port.service, port.protocol));
                let ignored = entry.or_insert_with(|| IgnoredPorts {
                    service: port.service,
                    protocol: port.protocol,
                    ports: BTreeSet::new(),
                    example: format!("{}: {error}", target.target),
                });
                ignored.ports.insert(port.number);
            }
        }
        found.into_values().collect()
    }
}

impl CheckedGroup {
    fn fails_at_open_port(&self) -> bool {
        let mut targets = self.checks.iter().flat_map(|it| &it.targets);
        targets.any(|it| it.port.is_some() && it.streak.state == CheckState::Failing)
    }
}

impl CheckedTarget {
    /// Ignores the target's failures, including those that were counted before a reload. A check may
    /// have counted them while it had `fall_action = "Up"`, or no open port.
    fn ignore(&mut self) {
        self.is_ignored = true;
        self.streak = Streak::new(CheckState::Passing);
        if self.failed.take().is_some() {
            self.last_runs = LastRuns::default();
        }
        (self.unreachable_since, self.got_wrong_answer) = (None, false);
    }

    /// Records a failure that must have no effect while the target is ignored. Returns whether the
    /// failure is the target's first result.
    pub(super) fn note_ignored(&mut self, outcome: &Outcome, took: Duration, now: Millis) -> bool {
        self.history.note(outcome, took, now);
        self.last_runs = LastRuns::default();
        let first = first_results::after(self.first, outcome);
        std::mem::replace(&mut self.first, first) != first
    }
}

#[cfg(test)]
mod tests;
