//! Implements [`Process`] for the real proxy and health checks, and calls the [`GroupManager`] from
//! the supervisor's loop.

use std::net::IpAddr;
use std::sync::Arc;

use log::Level;

use super::groups::{Cause, GroupManager, Process};
use super::{ACTION_TIMEOUT, Supervisor, check_plan};
use crate::config::{GroupId, ProcessSettings};
use crate::groups::saved_groups::GroupUpdate;
use crate::groups::{Group, Groups};
use crate::health::{Health, SharedChecks};
use crate::net::resolve::{DISCOVERY_INTERVAL, Resolver};
use crate::proxy::generation::Generation;
use crate::proxy::{self, Proxy};
use crate::util::clock::{Clock, Millis};
use crate::util::event_log::EventKind;

pub(super) struct RunningProcess<'a> {
    pub proxy: &'a mut Proxy,
    pub health: &'a Health,
    pub names: &'a Resolver,
    pub clock: Clock,
}

impl Process for RunningProcess<'_> {
    fn generation(&self) -> Arc<Generation> {
        self.proxy.generation()
    }

    fn checks(&self) -> &SharedChecks {
        self.health.checks()
    }

    fn publish(
        &mut self,
        cause: Cause,
        config: ProcessSettings,
        groups: &GroupUpdate,
    ) -> Result<(), String> {
        let lookup = |host: &str| self.names.addresses_of(host);
        if cause == Cause::StickIds {
            self.health.set_cluster_ids(groups.cluster_ids());
            self.proxy.refresh_targets(&lookup);
            return Ok(());
        }
        let checks = self.health.prepare_reload(check_plan(&config, groups));
        let of = |id| checks.plan().status(id);
        if cause == Cause::Reload {
            let descriptors = checks.descriptors();
            let health = proxy::Health {
                of: &of,
                descriptors,
            };
            let applied = self.proxy.reload(config, health, &lookup);
            applied.map_err(|error| error.to_string())?;
        } else {
            self.proxy.change_groups(config, &of, &lookup);
        }
        checks.apply();
        Ok(())
    }

    fn report_change(&self, group: GroupId, cause: &str, level: Level) {
        self.proxy.statuses().report_change(group, cause, level);
    }

    fn report_changes(&self, changes: &[(GroupId, &str)], level: Level) {
        self.proxy.statuses().report_changes(changes, level);
    }

    fn listing(&self, host: &str) -> Option<Vec<IpAddr>> {
        self.names.listing(host)
    }

    fn has_failed(&self, group: &Group) -> bool {
        // Count the server as failed if this host has taken over its address, as after a restart of
        // Docker. No check or connect would show that, because own listeners get neither.
        if group.targets.firsts().all(|(_, it)| it.is_own_listener()) {
            return true;
        }
        group.settings.watch_check().is_some_and(|it| {
            // Count a client's recent failed connect as a failure too, because the server's outage
            // may have ended before its address left DNS.
            self.checks().read().has_failed(group.id, &it)
                || group.has_failed_recently(
                    (it.protocol, it.port),
                    2 * DISCOVERY_INTERVAL,
                    self.now(),
                )
        })
    }

    fn now(&self) -> Millis {
        self.clock.now()
    }
}

impl Supervisor {
    pub(super) fn groups_and_process(&mut self) -> (&mut GroupManager, RunningProcess<'_>) {
        let process = RunningProcess {
            proxy: &mut self.proxy,
            health: &self.health,
            names: &self.names,
            clock: self.clock,
        };
        (&mut self.groups, process)
    }

    /// Saves the drain and disable orders that came from the cluster. If the groups' ids differ
    /// from the cluster's, also gives the groups the cluster's ids.
    pub(super) fn follow_cluster(&mut self) {
        let _busy = self.watched.busy(ACTION_TIMEOUT);
        let (groups, mut process) = self.groups_and_process();
        groups.follow_cluster(&mut process);
        if let Some(cluster) = self.mode.cluster() {
            cluster.wake();
        }
    }

    pub(super) fn follow_verdicts(&mut self) {
        let _busy = self.watched.busy(ACTION_TIMEOUT);
        let process = RunningProcess {
            proxy: &mut self.proxy,
            health: &self.health,
            names: &self.names,
            clock: self.clock,
        };
        self.failover.step(&process, &mut self.groups);
    }

    /// Applies new `discover` results, publishes DNS warnings, and saves the server addresses in
    /// use.
    pub(super) fn poll_groups(&mut self) {
        let (before, _busy) = (self.proxy.generation(), self.watched.busy(ACTION_TIMEOUT));
        let (groups, mut process) = self.groups_and_process();
        if groups.discover(&mut process) {
            self.report_discovered(&before.groups);
        }
        self.groups
            .publish_warnings(&before.config, self.names.warnings());
        self.groups.save_addresses();
    }

    fn report_discovered(&self, before: &Groups) {
        let now = self.proxy.generation();
        for (list, other, what) in [
            (&now.groups, before, "is discovered"),
            (
                before,
                &now.groups,
                "has left and has no clients; it is forgotten",
            ),
        ] {
            for group in list.iter().filter(|it| other.get(it.id).is_none()) {
                let text = format!("{} {what}", group.title());
                log::info!("{text}");
                self.event_log.note(EventKind::Status, false, text);
            }
        }
    }
}
