//! Methods of groups and health checks from the public API of earlier releases, kept for
//! compatibility. They take the old `Config` type, or use a `GroupId` where the program now uses a
//! `StickId`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::config::{Config, GroupConfig};
use super::mirror::{Mirror, released};
use crate::config::{GroupId, Protocol};
use crate::groups::own_listeners::OwnListeners;
use crate::groups::saved_groups::{GroupUpdate, SavedGroups};
use crate::groups::{
    Group, GroupCounters, GroupRegistry, Groups, SharedStatus, Status, StickId, Target, Targets,
};
use crate::health::{HealthView, Plan};
use crate::net::address::Port;

impl Group {
    /// Creates a group from its configuration and its target for each listening port.
    pub fn new(
        config: &GroupConfig,
        targets: BTreeMap<Port, Target>,
        counters: Arc<GroupCounters>,
        health: Arc<SharedStatus>,
    ) -> Group {
        Group::configured_by(
            &Arc::new(config.private()),
            Targets::of_ports(targets),
            counters,
            health,
        )
    }

    /// Returns the group's target for each listening port.
    pub fn targets(&self) -> &BTreeMap<Port, Target> {
        let made = |port| Some((port, self.targets.get(port)?.clone()));
        self.targets.by_port.get_or_init(|| {
            self.targets
                .views()
                .filter_map(|it| made(it.port))
                .collect()
        })
    }

    /// Returns the id under which the stick table stores this group.
    pub fn stick_id(&self) -> GroupId {
        self.stick_id.as_number()
    }

    /// Returns a copy of this group. The copy shares the group's counters, its health status, and
    /// any drain or disable order from an operator.
    pub(super) fn copy(&self) -> Group {
        Group {
            name: self.name.clone(),
            counters: Arc::clone(&self.counters),
            health: Arc::clone(&self.health),
            status_override: Arc::clone(&self.status_override),
            settings: Arc::clone(&self.settings),
            targets: self.targets.clone(),
            ..*self
        }
    }
}

impl Groups {
    /// Returns the group that the stick table stores under this id.
    pub fn by_stick_id(&self, id: GroupId) -> Option<&Group> {
        self.of_stick(id.private())
    }

    /// Converts a group's id in the stick table to the id that operators see.
    pub fn id_for_stick_id(&self, id: GroupId) -> GroupId {
        self.number_for(id.private())
    }
}

impl GroupCounters {
    /// Returns the group's id in the stick table, if that differs from its configured id.
    pub fn stick_id(&self) -> Option<GroupId> {
        released(self.stick_id)
    }
}

impl GroupRegistry {
    /// Resets the `drain_timeout` timer of each group that `gone` selects. `gone` receives the
    /// group's id in the stick table.
    pub fn forget_draining(&self, gone: impl Fn(GroupId) -> bool) {
        self.end_draining(|id| gone(id.as_number()));
    }

    /// Sets the stick-table ids of renumbered groups. The map's keys are the configured ids.
    pub fn renumber(&self, stick_ids: HashMap<GroupId, GroupId>) {
        self.set_stick_ids(private_ids(&stick_ids));
    }

    /// Returns the counters of the group with this stick-table id, and creates them if necessary.
    pub fn counters(&self, id: GroupId) -> Arc<GroupCounters> {
        self.counters_of(id.private())
    }

    /// Returns the number of open connections to the group with this stick-table id.
    pub fn connections(&self, id: GroupId) -> u64 {
        self.connections_of(id.private())
    }
}

fn private_ids(ids: &HashMap<GroupId, GroupId>) -> HashMap<GroupId, StickId> {
    ids.iter()
        .map(|(&number, id)| (number, id.private()))
        .collect()
}

impl Plan {
    /// Sets the stick-table ids of renumbered groups. The map's keys are the configured ids.
    #[must_use]
    pub fn with_stick_ids(self, stick_ids: &HashMap<GroupId, GroupId>) -> Plan {
        self.with_standalone_ids(&private_ids(stick_ids))
    }
}

impl HealthView {
    /// Returns the stick-table id, status and reason of each group that is not Up because of its
    /// health checks, or because DNS no longer returns its discovered address.
    pub fn statuses(&self) -> Vec<(GroupId, Status, String)> {
        let groups = self.groups_not_up().into_iter();
        groups
            .map(|(id, status, reason)| (id.as_number(), status, reason))
            .collect()
    }
}

impl OwnListeners {
    /// Collects the addresses on which `config` listens for TCP, given this host's current IPs.
    pub fn of(config: &Config) -> OwnListeners {
        OwnListeners::new(&config.private(), Protocol::Tcp)
    }

    /// Collects the addresses on which `config` listens for UDP, given this host's current IPs.
    pub fn of_udp(config: &Config) -> OwnListeners {
        OwnListeners::new(&config.private(), Protocol::Udp)
    }
}

impl SavedGroups {
    /// Matches the current groups with those of a new configuration, without changing anything yet.
    pub fn compare(&self, config: &Config) -> GroupUpdate {
        self.update_for(&config.private())
    }

    /// Writes the groups' stick-table ids and operators' saved drain and disable orders into
    /// `registry`. They take effect when the groups are next rebuilt. `config` is the configuration
    /// currently in use.
    pub fn register(&self, config: &Config, registry: &GroupRegistry) {
        self.apply_to(&config.private(), registry);
    }
}

impl GroupUpdate {
    /// Returns the stick-table ids that a standalone node uses for renumbered groups, keyed by
    /// configured id.
    pub fn stick_ids(&self) -> HashMap<GroupId, GroupId> {
        let ids = self.standalone_ids().into_iter();
        ids.map(|(number, id)| (number, id.as_number())).collect()
    }

    /// Converts a group's id in a standalone node's stick table to its id in the cluster that takes
    /// over that table. Returns `None` if the group was removed and the cluster uses its id for
    /// another group.
    pub fn number_for_cluster(&self, stick_id: GroupId) -> Option<GroupId> {
        released(self.id_in_cluster(stick_id.private()))
    }

    /// Writes the groups' stick-table ids and operators' saved drain and disable orders into
    /// `registry`. They take effect when the groups are next rebuilt. `config` is the configuration
    /// that was passed to `SavedGroups::compare`.
    pub fn register(&self, config: &Config, registry: &GroupRegistry) {
        self.apply_to(&config.private(), registry);
    }
}
