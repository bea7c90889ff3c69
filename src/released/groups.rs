//! Methods of groups and their checks that take a `Config`, or a `GroupId` for a stick id.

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
    /// A group as configured, with its targets by listened port.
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

    /// Its targets by listened port.
    pub fn targets(&self) -> &BTreeMap<Port, Target> {
        let made = |port| Some((port, self.targets.get(port)?.clone()));
        self.targets.by_port.get_or_init(|| {
            self.targets
                .views()
                .filter_map(|it| made(it.port))
                .collect()
        })
    }

    /// Its id in the stick table.
    pub fn stick_id(&self) -> GroupId {
        self.stick_id.as_number()
    }

    /// The same group once more, with the same counters, health and orders.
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
    /// The group with this stick id.
    pub fn by_stick_id(&self, id: GroupId) -> Option<&Group> {
        self.of_stick(id.private())
    }

    /// The id to show for a stick id.
    pub fn id_for_stick_id(&self, id: GroupId) -> GroupId {
        self.number_for(id.private())
    }
}

impl GroupCounters {
    /// Its id in the stick table, if it differs from the configured one.
    pub fn stick_id(&self) -> Option<GroupId> {
        released(self.stick_id)
    }
}

impl GroupRegistry {
    /// Ends the draining of groups that are `gone`.
    pub fn forget_draining(&self, gone: impl Fn(GroupId) -> bool) {
        self.end_draining(|id| gone(id.as_number()));
    }

    /// Sets the stick ids of renumbered groups, by their configured ids.
    pub fn renumber(&self, stick_ids: HashMap<GroupId, GroupId>) {
        self.set_stick_ids(private_ids(&stick_ids));
    }

    /// The counters of the group with this stick id, created if missing.
    pub fn counters(&self, id: GroupId) -> Arc<GroupCounters> {
        self.counters_of(id.private())
    }

    /// Open connections with the group with this stick id.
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
    /// Sets the groups' ids in the stick table, if they differ from those in the file.
    #[must_use]
    pub fn with_stick_ids(self, stick_ids: &HashMap<GroupId, GroupId>) -> Plan {
        self.with_standalone_ids(&private_ids(stick_ids))
    }
}

impl HealthView {
    /// The groups that are not Up because of their checks, each with the reason.
    pub fn statuses(&self) -> Vec<(GroupId, Status, String)> {
        let groups = self.groups_not_up().into_iter();
        groups
            .map(|(id, status, reason)| (id.as_number(), status, reason))
            .collect()
    }
}

impl OwnListeners {
    /// The TCP listeners of a configuration, on the addresses that this host has now.
    pub fn of(config: &Config) -> OwnListeners {
        OwnListeners::new(&config.private(), Protocol::Tcp)
    }

    /// The same for UDP.
    pub fn of_udp(config: &Config) -> OwnListeners {
        OwnListeners::new(&config.private(), Protocol::Udp)
    }
}

impl SavedGroups {
    /// Finds the present groups in another configuration, without changing anything yet.
    pub fn compare(&self, config: &Config) -> GroupUpdate {
        self.update_for(&config.private())
    }

    /// Sets the stick ids and lasting orders for the next generation of the configuration in force.
    pub fn register(&self, config: &Config, registry: &GroupRegistry) {
        self.apply_to(&config.private(), registry);
    }
}

impl GroupUpdate {
    /// The stick ids that differ from the configured ids, on a standalone node.
    pub fn stick_ids(&self) -> HashMap<GroupId, GroupId> {
        let ids = self.standalone_ids().into_iter();
        ids.map(|(number, id)| (number, id.as_number())).collect()
    }

    /// Converts a stick id of a standalone node's table to that of a cluster that takes over the table.
    pub fn number_for_cluster(&self, stick_id: GroupId) -> Option<GroupId> {
        released(self.id_in_cluster(stick_id.private()))
    }

    /// Sets the stick ids and lasting orders for the next generation of the compared configuration.
    pub fn register(&self, config: &Config, registry: &GroupRegistry) {
        self.apply_to(&config.private(), registry);
    }
}
