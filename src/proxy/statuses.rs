//! The statuses of the groups: logs each change once, and applies it to open connections.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use log::Level;

use crate::config::GroupId;
use crate::groups::{Group, Status, StickId};
use crate::util::event_log::{EventKind, EventLog};

use super::generation::Generation;
use super::shared::Shared;

/// The last logged status of each group. The configuration, health checks and operators change a
/// status; all changes come here, so that each is logged once and in order.
pub struct Statuses {
    shared: Arc<Shared>,
    event_log: Arc<EventLog>,
    /// By the stick table's numbers, which stay when the configuration renumbers the groups.
    logged: Mutex<HashMap<StickId, Status>>,
}

/// The log target of all lines about statuses, wherever they are written.
const TARGET: &str = "tcpffee::groups";
/// Why a group may be Up again without a health check that has passed.
const CONFIGURED_UP: &str = "neither the configuration nor a health check keeps it out";

impl Statuses {
    pub(super) fn new(shared: Arc<Shared>, event_log: Arc<EventLog>) -> Statuses {
        Statuses {
            shared,
            event_log,
            logged: Mutex::default(),
        }
    }

    /// Call this after a check, an operator or the cluster may have changed a group's status. The
    /// change is logged and applied to open connections. If the status stays, that is logged at
    /// `level`. Never blocks. Must not be called while a generation is being published.
    pub fn report_change(&self, id: GroupId, cause: &str, level: Level) {
        let generation = self.shared.generation.load_full();
        let Some(group) = generation.groups.get(id) else {
            return;
        };
        if !self.update(&mut self.logged(), group, Some(cause), false) {
            log::log!(target: TARGET, level, "{} stays {}: {cause}", group.title(), group.status());
        }
        // Connections depend on the verdict too, which can change while the status stays: a drained
        // server can die.
        self.enforce();
    }

    /// Has every worker apply the groups' statuses to its open connections. Never blocks.
    pub fn enforce(&self) {
        for worker in &self.shared.workers {
            worker.enforce_statuses();
        }
    }

    /// The checks have their states from an earlier process. In an upgrade, these may be newer than the
    /// statuses that came with the connections.
    pub(crate) fn report_restored_checks(&self) {
        self.report_all(&self.shared.generation.load());
        self.enforce();
    }

    /// Logs what a new generation changes. Whoever publishes it informs the workers.
    pub(super) fn report_all(&self, generation: &Generation) {
        let mut logged = self.logged();
        let is_start = logged.is_empty();
        logged.retain(|&id, _| generation.groups.of_stick(id).is_some());
        for group in generation.groups.iter() {
            self.update(&mut logged, group, None, is_start);
        }
    }

    /// The groups have their statuses from the old process of an upgrade, which has logged them.
    pub(super) fn accept_as_logged(&self, generation: &Generation) {
        let (mut logged, now) = (self.logged(), self.shared.clock.now());
        for group in generation.groups.iter() {
            group.counters.note_status(group.status(), now);
            logged.insert(group.stick_id, group.status());
        }
    }

    /// Logs the group's status if it is a new one, and returns whether it is. A group that comes back
    /// starts slowly, and so does a new one, unless the process has just started (`is_start`).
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
            (Some(cause), reason) if cause == reason => cause.to_owned(),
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

    fn logged(&self) -> MutexGuard<'_, HashMap<StickId, Status>> {
        self.logged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Statuses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.logged().iter()).finish()
    }
}
