//! Acts on health check results without waiting for a client to connect. A group that fails a check
//! with `rise = "manual"` is held out of service. The single stick of a `key = "everybody"` service
//! is moved off a failed group.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use log::Level;
use tcpffee_raft::ids::Index;

use super::groups::{GroupManager, Process};
use crate::config::{GroupId, KeyType, ProcessSettings, ServiceId, ServiceSettings};
use crate::groups::state::batch;
use crate::groups::{Group, Groups, Status, StickId};
use crate::health::Checks;
use crate::stick_table::replicated::node::Sending;
use crate::stick_table::{Key, TableReader, successor};
use crate::util::clock::Millis;
use crate::util::event_log::{EventKind, EventLog};

/// Holds the groups that fail a check with `rise = "manual"`, and moves the sticks of services with
/// `key = "everybody"`. Simulated clusters run the same code.
pub(crate) struct Failover {
    table: TableReader,
    key_type: KeyType,
    event_log: Arc<EventLog>,
    /// For each `key = "everybody"` service, the group that its stick pointed to at the last poll.
    active: HashMap<ServiceId, StickId>,
    /// The groups that worked before the restart. [`Failover::find_primaries`] empties the set.
    worked_before: HashSet<GroupId>,
    /// The index of the Raft log up to which this node has taken note of `enable` orders.
    orders_seen: Index,
    /// In a cluster, tracks the failover operations that have been proposed to the Raft log.
    moves: Sending,
}

impl Failover {
    /// Creates the state of a new process. In a cluster, `stored` is the last index of the Raft log
    /// that the previous process has left.
    pub fn new(
        table: TableReader,
        key_type: KeyType,
        restored: &Checks,
        stored: Index,
        event_log: Arc<EventLog>,
    ) -> Failover {
        Failover {
            table,
            key_type,
            event_log,
            active: HashMap::new(),
            worked_before: restored.passed_before_restart(),
            orders_seen: stored,
            moves: Sending::default(),
        }
    }

    /// Returns whether [`Failover::step`] must be called periodically.
    pub fn needs_polling(&self, config: &ProcessSettings) -> bool {
        config.groups.iter().any(|group| {
            group.healthchecks.iter().any(|it| it.rises_manually())
                || (group.has_deciding_check() && self.is_for_everybody(&group.service))
        })
    }

    pub fn step(&mut self, process: &dyn Process, manager: &mut GroupManager) {
        let generation = process.generation();
        self.find_primaries(process);
        if !self.needs_polling(&generation.config) {
            return;
        }
        self.fail_over_shared_sticks(process);
        self.follow_orders(process);
        let falls = process.checks().write().checks().falls();
        for fall in falls {
            let Some(group) = generation.groups.get(fall.group) else {
                continue;
            };
            let mut others = alternatives(&generation.groups, group);
            if !fall.is_in_restart || others.any(Group::has_served) {
                manager.hold(process, group.id, fall.status);
            } else if !fall.is_over {
                continue;
            }
            forget_falls(process, &[group]);
        }
    }

    /// Forgets the failures of groups that the Raft log shows as newly enabled. Otherwise a node
    /// that was away would undo the operator's order with a second hold.
    fn follow_orders(&mut self, process: &dyn Process) {
        let TableReader::Replicated(node) = &self.table else {
            return;
        };
        if node.has_lease() {
            let orders = &node.replica().roles().orders;
            for (group, identity) in process.generation().identified_groups() {
                if orders
                    .get(&identity)
                    .is_some_and(|it| it.at > self.orders_seen && !it.order.keeps_out())
                {
                    forget_falls(process, &[group]);
                }
            }
            self.orders_seen = orders.values().map(|it| it.at).max().unwrap_or_default();
        }
    }

    /// Forgets that a group passed its checks before the restart, unless it is a *primary*: the one
    /// group that gets the clients. A standby, or one of several equal servers, must not be held
    /// because it boots late. Runs once, as soon as the stick table is loaded.
    fn find_primaries(&mut self, process: &dyn Process) {
        if self.worked_before.is_empty()
            || matches!(&self.table, TableReader::Replicated(node) if !node.has_table())
        {
            return;
        }
        let worked = std::mem::take(&mut self.worked_before);
        let groups = &process.generation().groups;
        let was_up = |it: &&Group| worked.contains(&it.id) && it.intended_status() == Status::Up;
        let is_manual = |it: &&Group| {
            it.settings
                .healthchecks
                .iter()
                .any(|it| it.rises_manually())
        };
        for group in worked
            .iter()
            .filter_map(|&it| groups.get(it))
            .filter(is_manual)
        {
            let service = &group.settings.service;
            let mut others = alternatives(groups, group).filter(was_up);
            let is_primary = match self.stick_of_everybody(groups, service, process.now()) {
                Some((_, active)) if active.id == group.id => true,
                Some((_, active)) if was_up(&active) && !service.failback => false,
                _ => others.all(|it| it.backup_rank() > group.backup_rank()),
            };
            if !is_primary {
                forget_falls(process, &[group]);
            }
        }
    }

    /// Moves the stick of each `key = "everybody"` service off a failed group, without waiting for
    /// a client. Otherwise a primary that fails and recovers while no client connects would get all
    /// clients again.
    fn fail_over_shared_sticks(&mut self, process: &dyn Process) {
        let (generation, now) = (process.generation(), process.now());
        let mut ops = Vec::new();
        for service in &generation.config.services {
            let Some((key, from)) = self.stick_of_everybody(&generation.groups, service, now)
            else {
                continue;
            };
            self.log_move(&generation.groups, from);
            let to = needs_failover(process, from)
                .then(|| successor(&generation.groups, from, key.as_ref(), now));
            let Some(to) = to.flatten() else { continue };
            let (groups, is_disabled) = ((from.stick_id, to.stick_id), !from.status().is_usable());
            match &self.table {
                TableReader::Standalone(table) => {
                    table.fail_over(key.as_ref(), groups, is_disabled, now)
                }
                TableReader::Replicated(node) => {
                    ops.extend(node.operators().fail_over(&key, groups, is_disabled))
                }
            }
        }
        if let TableReader::Replicated(node) = &self.table {
            self.moves.send(node, ops);
        }
    }

    fn stick_of_everybody<'g>(
        &self,
        groups: &'g Groups,
        service: &ServiceSettings,
        now: Millis,
    ) -> Option<(Key, &'g Group)> {
        if !self.is_for_everybody(service) {
            return None;
        }
        let key = Key::of_everybody(service.name.as_deref());
        let stick = self.table.stick(key.as_ref(), now)?;
        Some((key, groups.by_stick_id(stick.group)?))
    }

    /// Logs a failover if the stick of a `key = "everybody"` service has moved to `group` since the
    /// last call.
    fn log_move(&mut self, groups: &Groups, group: &Group) {
        let before = self.active.insert(group.service, group.stick_id);
        if let Some(before) = before
            .filter(|it| *it != group.stick_id)
            .and_then(|it| groups.by_stick_id(it))
        {
            let text = format!(
                "everybody has moved from {} to {}",
                before.title(),
                group.title()
            );
            log::info!("{text}");
            self.event_log.note(EventKind::Status, false, text);
        }
    }

    fn is_for_everybody(&self, service: &ServiceSettings) -> bool {
        service.sticky && service.client_key(self.key_type).is_everybody()
    }
}

/// Returns the other groups of the service that have the same `clients` setting as `group`.
fn alternatives<'g>(groups: &'g Groups, group: &'g Group) -> impl Iterator<Item = &'g Group> {
    let others = groups
        .of_service(group.service)
        .filter(|it| it.id != group.id);
    others.filter(|it| it.settings.clients == group.settings.clients)
}

/// Returns whether a stick must leave `group` because health checks have disabled the group or
/// found its server dead.
fn needs_failover(process: &dyn Process, group: &Group) -> bool {
    let (state, checks) = (group.state(), process.checks().read());
    let is_out = if state.status.is_usable() {
        state.is_out_by_checks() && checks.finds_dead(group.id)
    } else {
        state.fails_checks || state.is_held
    };
    is_out && (state.is_held || checks.is_certain(group.id))
}

/// Keeps the current failures of the group's checks from causing a hold. The group may become Up.
pub(super) fn forget_falls(process: &dyn Process, groups: &[&Group]) {
    batch(|| {
        for group in groups {
            process.checks().write().checks().forget_falls(group.id);
        }
        let cause = "earlier failures of its checks are forgotten";
        let changes = Vec::from_iter(groups.iter().map(|it| (it.id, cause)));
        process.report_changes(&changes, Level::Debug);
    });
}
