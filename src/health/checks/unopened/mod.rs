//! Keeps a port that the servers have not opened yet from taking them all out. A check tests such a
//! port as usual, but *ignores* its failures if the check also tests a port that is open.
//!
//! A port is *open*, for the whole service and for good, once it has passed on half of the servers that
//! have another open port, and on at least one. Deciding for each server alone would keep a server in
//! use that is broken on that port.
//!
//! The state file has no list of open ports: a port is open if the file has one of its targets. Each
//! node of a cluster decides by its own results, and then votes as usual.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use super::falls::LastRuns;
use super::{CheckState, CheckedTarget, Checks, Position, StateChange, Streak, first_results};
use crate::config::{FallAction, GroupId, PlannedTarget, Protocol, ServiceId, TargetAddr};
use crate::groups::FirstCheck;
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

/// The progress of a port that is not open yet.
#[derive(Debug, Default)]
pub(super) struct UnopenedPort {
    /// The port's targets, sorted by group.
    targets: Vec<Position>,
    /// The servers that have another open port, and on which this port has not passed yet.
    awaited: HashSet<GroupId>,
    /// The number of servers that have another open port, and on which this port has passed.
    passed: usize,
}

impl UnopenedPort {
    pub fn is_ignored_anywhere(&self) -> bool {
        !self.awaited.is_empty()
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
    /// Returns the progress of the target's port, unless that port is open.
    pub(super) fn unopened_port_of(&self, target: &CheckedTarget) -> Option<&UnopenedPort> {
        self.unopened.get(&target.port?)
    }

    /// Returns the ports that are open in `next`, the checks after a reload. A new service may be a
    /// renamed one, so its ports are open if they lead to the target of an open port.
    pub(super) fn open_ports_in(&self, next: &Checks) -> HashSet<ServicePort> {
        let (mut open, mut targets, mut services) =
            (HashSet::new(), HashSet::new(), HashSet::new());
        for (.., target) in self.targets() {
            services.extend(target.port.map(|it| it.service));
            if let Some(port) = target.port.filter(|it| !self.unopened.contains_key(it)) {
                open.insert(port);
                targets.insert((port.protocol, &target.target));
            }
        }
        open.extend(next.ports_where(|port, target| {
            !services.contains(&port.service) && targets.contains(&(port.protocol, target))
        }));
        open
    }

    /// Returns the ports that have a target for which `is_wanted` is true.
    pub(super) fn ports_where(
        &self,
        is_wanted: impl Fn(ServicePort, &TargetAddr) -> bool,
    ) -> Vec<ServicePort> {
        let port = |it: &CheckedTarget| it.port.filter(|&port| is_wanted(port, &it.target));
        self.targets().filter_map(|(.., it)| port(it)).collect()
    }

    /// Determines the ports that are not open and the targets that are ignored, from the ports that are
    /// known to be `open` and from the targets' past results. The caller updates the groups' statuses.
    pub(super) fn find_unopened_ports(&mut self, open: &HashSet<ServicePort>) {
        let mut positions = Vec::from_iter(self.positions.values().copied());
        positions.sort_unstable();
        self.unopened.clear();
        let mut with_open_port = BTreeSet::new();
        for &position in &positions {
            let target = self.at_mut(position);
            target.is_ignored = false;
            match target.port {
                Some(port) if open.contains(&port) => {
                    with_open_port.insert((position.group, position.check));
                }
                Some(port) => self
                    .unopened
                    .entry(port)
                    .or_default()
                    .targets
                    .push(position),
                None => {}
            }
        }
        for (group, check) in with_open_port {
            self.ignore_unopened_ports_of(group, check);
        }
        for &position in &positions {
            self.open_if_due(position);
        }
        for position in positions {
            self.at_mut(position).forget_ignored_failures();
        }
    }

    /// Counts a pass of the target towards opening its port. If the port opens, its checks begin to
    /// ignore their other ports. Returns the targets that thereby stop failing.
    pub(super) fn count_opening(&mut self, position: Position, now: Millis) -> Vec<StateChange> {
        let mut changes = Vec::new();
        for position in self.open_if_due(position) {
            if self.at_mut(position).forget_ignored_failures() {
                let result = "is ignored until half of the servers have opened that port";
                changes.extend(self.publish_state(position, result, now));
            } else if let Some(group) = self.groups.get(&position.group) {
                group.update_observations();
            }
        }
        changes
    }

    /// Opens the port of the target at `position`, if the target's server has passed there and
    /// completes the half. Returns the targets with past failures that begin or cease to be ignored.
    fn open_if_due(&mut self, position: Position) -> Vec<Position> {
        let Some(opened) = self.take_if_due(position) else {
            return Vec::new();
        };
        self.is_unsaved = true;
        let mut affected = Vec::new();
        for position in opened.targets {
            if std::mem::take(&mut self.at_mut(position).is_ignored) {
                affected.push(position);
            } else {
                affected.extend(self.ignore_unopened_ports_of(position.group, position.check));
            }
        }
        affected.retain(|&it| !self.at(it).is_blameless());
        affected
    }

    fn take_if_due(&mut self, position: Position) -> Option<UnopenedPort> {
        let (port, group) = (self.at(position).port?, position.group);
        let targets = &self.unopened.get(&port)?.targets;
        let from_group = targets[targets.partition_point(|it| it.group < group)..].iter();
        // Ask all checks of the server: a port may accept connections long before it answers.
        let mut of_group = from_group.take_while(|it| it.group == group);
        if !of_group.all(|&it| self.at(it).history.passed > 0) {
            return None;
        }
        let unopened = self.unopened.get_mut(&port)?;
        unopened.passed += usize::from(unopened.awaited.remove(&group));
        if unopened.passed < unopened.awaited.len() {
            return None;
        }
        self.unopened.remove(&port)
    }

    /// Lets a check that has got its first open port ignore its other ports. Returns their targets.
    fn ignore_unopened_ports_of(&mut self, group: GroupId, check: usize) -> Vec<Position> {
        let checks = self.groups.get_mut(&group).map(|it| &mut it.checks);
        let targets = checks.into_iter().flat_map(|it| &mut it[check].targets);
        let ignored = targets.enumerate().filter_map(|(at, target)| {
            self.unopened.get_mut(&target.port?)?.awaited.insert(group);
            target.is_ignored = true;
            Some(Position {
                group,
                check,
                target: at,
            })
        });
        ignored.collect()
    }

    /// Returns the ports at which the latest run against some server has failed and was ignored.
    pub fn ignored_ports(&self) -> Vec<IgnoredPorts> {
        let mut found = BTreeMap::new();
        for (.., target) in self.targets().filter(|(.., it)| it.is_ignored) {
            let latest = target.history.recent.back().map(|it| it.result);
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

impl CheckedTarget {
    /// Records a failure that must have no effect while the target is ignored. Returns whether the
    /// failure is the target's first result.
    pub(super) fn note_ignored(&mut self, outcome: &Outcome, took: Duration, now: Millis) -> bool {
        self.history.note(outcome, took, now);
        self.last_runs = LastRuns::default();
        let first = first_results::after(self.first, outcome);
        std::mem::replace(&mut self.first, first) != first
    }

    /// Returns whether it makes no difference to the group that the target is ignored.
    fn is_blameless(&self) -> bool {
        self.first <= FirstCheck::Running
            && self.failed.is_none()
            && self.streak == Streak::new(CheckState::Passing)
    }

    /// If the target is ignored, forgets the failures that were counted before. Returns whether the
    /// target thereby stops failing.
    fn forget_ignored_failures(&mut self) -> bool {
        if !self.is_ignored {
            return false;
        }
        if self.failed.take().is_some() {
            self.last_runs = LastRuns::default();
        }
        (self.unreachable_since, self.got_wrong_answer) = (None, false);
        let before = std::mem::replace(&mut self.streak, Streak::new(CheckState::Passing));
        before.state == CheckState::Failing
    }
}

#[cfg(test)]
mod tests;
