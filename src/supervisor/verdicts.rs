//! Acts on health check results without waiting for a client to connect. A group that fails a check
//! with `rise = "manual"` is held out of service. The single stick of a `key = "everybody"` service
//! is moved off a failed group.

use std::collections::HashMap;
use std::time::Duration;

use super::Supervisor;
use super::mode::Mode;
use super::process::RunningProcess;
use crate::config::{GroupSettings, ServiceId, ServiceSettings};
use crate::groups::{Group, Groups, StickId};
use crate::stick_table::replicated::node::Sending;
use crate::stick_table::{Key, KeyParts, successor};
use crate::util::event_log::EventKind;

/// The failover state of the services with `key = "everybody"`, in which all clients share one
/// stick.
#[derive(Debug, Default)]
pub(super) struct Everybody {
    /// For each `key = "everybody"` service, the group that its stick pointed to at the last poll.
    /// It is kept so that a change can be logged.
    groups: HashMap<ServiceId, StickId>,
    /// In a cluster, tracks the failover operations that have been proposed to the Raft log.
    moves: Sending,
}

impl Supervisor {
    /// Returns whether [`Supervisor::follow_verdicts`] must be called periodically. That is so if a
    /// check has `rise = "manual"`, or if checks can take out a group of a `key = "everybody"`
    /// service.
    pub(super) fn has_verdicts_to_follow(&self) -> bool {
        let has_some = |group: &GroupSettings| {
            group.healthchecks.iter().any(|it| it.rises_manually())
                || (group.has_deciding_check() && self.is_for_everybody(&group.service))
        };
        self.proxy
            .in_force()
            .config
            .groups
            .iter()
            .any(|it| has_some(it))
    }

    pub(super) fn follow_verdicts(&mut self) {
        if !self.has_verdicts_to_follow() {
            return;
        }
        // Exempt this work from the watchdog. A hanging disk must not get the process killed, with
        // all its connections.
        let _busy = self.watched.busy(Duration::MAX);
        let process = RunningProcess {
            proxy: &mut self.proxy,
            health: &self.health,
            names: &self.names,
            clock: self.clock,
        };
        self.health
            .give_pending_holds(|group, status| self.groups.hold(&process, group, status));
        self.fail_over_shared_sticks();
    }

    /// Moves the stick of each `key = "everybody"` service off a failed group, without waiting for
    /// a client. Otherwise a primary that fails and recovers while no client connects would get all
    /// clients again.
    fn fail_over_shared_sticks(&mut self) {
        let (generation, now) = (self.proxy.in_force(), self.clock.now());
        let mut ops = Vec::new();
        for service in &generation.config.services {
            let Some((key, from)) = self.stick_of_everybody(&generation.groups, service) else {
                continue;
            };
            self.log_move(&generation.groups, from);
            let to = self
                .needs_failover_from(from)
                .then(|| successor(&generation.groups, from, key.as_ref(), now));
            let Some(to) = to.flatten() else { continue };
            let (groups, is_disabled) = ((from.stick_id, to.stick_id), !from.status().is_usable());
            match &self.mode {
                Mode::Standalone { table, .. } => {
                    table.fail_over(key.as_ref(), groups, is_disabled, now)
                }
                Mode::Clustered(cluster) => {
                    ops.extend(
                        cluster
                            .node()
                            .operators()
                            .fail_over(&key, groups, is_disabled),
                    );
                }
            }
        }
        if let Some(cluster) = self.mode.cluster() {
            self.everybody.moves.send(&cluster.node(), ops);
        }
    }

    fn stick_of_everybody<'g>(
        &self,
        groups: &'g Groups,
        service: &ServiceSettings,
    ) -> Option<(Key, &'g Group)> {
        if !self.is_for_everybody(service) {
            return None;
        }
        let key = KeyParts {
            service: service.name.as_deref(),
            address: None,
            message: None,
        }
        .to_key();
        let stick = self
            .mode
            .table_reader()
            .stick(key.as_ref(), self.clock.now())?;
        Some((key, groups.of_stick(stick.group)?))
    }

    /// Logs a failover if the stick of a `key = "everybody"` service has moved to `group` since the
    /// last call.
    fn log_move(&mut self, groups: &Groups, group: &Group) {
        let before = self.everybody.groups.insert(group.service, group.stick_id);
        if let Some(before) = before
            .filter(|it| *it != group.stick_id)
            .and_then(|it| groups.of_stick(it))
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

    /// Returns whether a stick must leave `group` because health checks have disabled the group or
    /// found its server dead.
    fn needs_failover_from(&self, group: &Group) -> bool {
        let is_out = if group.status().is_usable() {
            group.state().is_out_by_checks() && self.health.finds_dead(group.id)
        } else {
            group.state().fails_checks || group.state().is_held
        };
        is_out && (group.state().is_held || self.health.is_certain(group.id))
    }

    fn is_for_everybody(&self, service: &ServiceSettings) -> bool {
        service.sticky && service.client_key(self.environment.key_type).is_everybody()
    }
}
