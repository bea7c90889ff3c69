//! Logs each change of a group's status once, and starts the timers that depend on the status.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use log::Level;

use crate::config::{GroupId, ServiceId, ServiceSettings};
use crate::groups::state::{self, Reviewer};
use crate::groups::{Group, Status, StickId};
use crate::stick_table::history;
use crate::util::event_log::{EventKind, EventLog};
use crate::util::locks::Lock;

use super::generation::Generation;
use super::shared::Shared;

/// Tracks the last logged status of each group. Reloads, health checks and operator commands all
/// report their status changes here, so that each change is logged once and in order.
pub struct Statuses {
    shared: Arc<Shared>,
    event_log: Arc<EventLog>,
    /// The last logged status of each group. The key is the stick id, which stays the same when a
    /// reload renumbers the groups.
    logged: Mutex<HashMap<StickId, Status>>,
    /// The services in which no group is Up and has passed its latest checks.
    outages: Mutex<HashSet<ServiceId>>,
}

/// The log target of all log lines about group statuses, whichever module writes them.
const TARGET: &str = "tcpffee::groups";
/// The reason that is logged when a group becomes Up without a specific cause, for example after a
/// reload.
const CONFIGURED_UP: &str = "neither the configuration nor a health check keeps it out";

impl Statuses {
    pub(super) fn new(shared: Arc<Shared>, event_log: Arc<EventLog>) -> Statuses {
        state::subscribe(Arc::<Shared>::downgrade(&shared));
        Statuses {
            shared,
            event_log,
            logged: Mutex::default(),
            outages: Mutex::default(),
        }
    }

    /// Logs a change of the group's status, and starts its `drain_timeout` or slow start. Call this
    /// after a health check, an operator or the cluster may have changed the status. If the status
    /// is unchanged, `cause` is logged at `level`.
    ///
    /// Never blocks. Must not be called while a new configuration is being published.
    pub fn report_change(&self, id: GroupId, cause: &str, level: Level) {
        self.report_changes(&[(id, cause)], level);
    }

    /// Works like [`Statuses::report_change`] for many groups, and examines each service only once.
    pub fn report_changes(&self, changes: &[(GroupId, &str)], level: Level) {
        let generation = self.shared.generation.load_full();
        let (mut logged, mut services) = (self.logged.locked(), HashSet::new());
        for &(id, cause) in changes {
            let Some(group) = generation.groups.get(id) else {
                continue;
            };
            history::note_group(group);
            if services.insert(group.service) {
                self.note_outage(&generation, &group.settings.service);
            }
            if !self.update(&mut logged, group, Some(cause), false) {
                log::log!(target: TARGET, level, "{} stays {}: {cause}", group.title(), group.status());
            }
        }
    }

    /// Makes every worker apply the groups' statuses to its open connections. Never blocks.
    pub fn enforce(&self) {
        self.shared.start_review();
    }

    /// Logs the status changes that a new configuration or restored health checks have caused.
    pub(crate) fn report_all(&self, generation: &Generation) {
        let mut logged = self.logged.locked();
        let is_start = logged.is_empty();
        logged.retain(|&id, _| generation.groups.by_stick_id(id).is_some());
        for group in generation.groups.iter() {
            self.update(&mut logged, group, None, is_start);
        }
        history::note_groups(&generation.groups);
        for service in &generation.config.services {
            self.note_outage(generation, service);
        }
    }

    /// Records the groups' current statuses without logging them. This is for an upgrade, in which
    /// the old process has already logged them.
    pub(super) fn accept_as_logged(&self, generation: &Generation) {
        let (mut logged, now) = (self.logged.locked(), self.shared.clock.now());
        for group in generation.groups.iter() {
            group.counters.note_status(group.status(), now);
            logged.insert(group.stick_id, group.status());
        }
        history::note_groups(&generation.groups);
        for service in &generation.config.services {
            self.note_outage(generation, service);
        }
    }

    /// Tells the health checks whether the service has no group that is Up and has passed its latest
    /// checks, so that one pass brings a group back. `key = "everybody"` keeps its `rise`, as the first
    /// group back gets all clients.
    fn note_outage(&self, generation: &Generation, service: &ServiceSettings) {
        let groups = || generation.groups.of_service(service.id);
        let now = self.shared.clock.now();
        // A group that `clients` reserves is no help to all other clients.
        let are_all_reserved = groups().all(|it| it.settings.is_reserved());
        let helps = |it: &Group| {
            it.status() == Status::Up
                && it.health.failed_checks().is_none()
                && (are_all_reserved || !it.settings.is_reserved())
        };
        let is_outage =
            !service.client_key(self.shared.key_type).is_everybody() && !groups().any(helps);
        let mut outages = self.outages.locked();
        if is_outage {
            outages.insert(service.id);
        } else if !outages.remove(&service.id) {
            return;
        }
        state::batch(|| {
            for group in groups() {
                // An awaited group comes back after one successful check. A group that an order
                // or a hold keeps out is not awaited.
                let is_awaited = is_outage && group.intended_status() == Status::Up;
                group.health.set_awaited(is_awaited, now);
            }
        });
    }

    /// Logs the group's status if it has changed, and returns whether it has. Also begins the slow
    /// start of a group that comes back Up. A newly added group gets a slow start too, unless the
    /// process has just started (`is_start`).
    fn update(
        &self,
        logged: &mut HashMap<StickId, Status>,
        group: &Group,
        cause: Option<&str>,
        is_start: bool,
    ) -> bool {
        let (status, reason) = (group.status(), group.reason());
        let now = self.shared.clock.now();
        group.counters.note_status(status, now);
        let before = logged.get(&group.stick_id).copied();
        let was_down = before.map_or(!is_start, |before| before != Status::Up);
        if status == Status::Up && was_down {
            group.counters.note_up(now);
            group.forget_failures(now);
        }
        let title = group.title();
        let before = match logged.entry(group.stick_id) {
            Entry::Vacant(entry) => {
                entry.insert(status);
                if status != Status::Up {
                    self.log(Level::Warn, format!("{title} is {status}: {reason}"));
                }
                return status != Status::Up;
            }
            Entry::Occupied(mut entry) => entry.insert(status),
        };
        if before == status {
            return false;
        }
        if status == Status::Disabled {
            group.counters.note_disabled();
        }
        let why = match (cause, reason.as_str()) {
            (Some(cause), "") => cause.to_owned(),
            (Some(cause), reason) if cause == reason => reason.to_owned(),
            (Some(cause), reason) => format!("{cause}; {reason}"),
            (None, "") => CONFIGURED_UP.to_owned(),
            (None, reason) => reason.to_owned(),
        };
        let level = match status > before {
            true => Level::Warn,
            false => Level::Info,
        };
        self.log(level, format!("{title}: {before} -> {status}: {why}"));
        true
    }

    fn log(&self, level: Level, text: String) {
        log::log!(target: TARGET, level, "{text}");
        self.event_log
            .note(EventKind::Status, level == Level::Warn, text);
    }
}

impl Reviewer for Shared {
    fn start_review(&self) {
        for worker in &self.workers {
            worker.enforce_statuses();
        }
    }
}

impl std::fmt::Debug for Statuses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.logged.locked().iter()).finish()
    }
}
