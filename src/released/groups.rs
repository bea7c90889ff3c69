//! Methods of groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::config::{Config, GroupConfig};
use crate::config::Protocol;
use crate::groups::own_listeners::OwnListeners;
use crate::groups::saved_groups::{GroupUpdate, SavedGroups};
use crate::groups::{Group, GroupCounters, GroupRegistry, SharedStatus, Target};
use crate::net::address::Port;

impl Group {
    /// A group as configured, with its targets by listened port.
    pub fn new(
        config: &GroupConfig,
        targets: BTreeMap<Port, Target>,
        counters: Arc<GroupCounters>,
        health: Arc<SharedStatus>,
    ) -> Group {
        Group::configured_by(&Arc::new(config.private()), targets, counters, health)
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
    /// Sets the stick ids and lasting orders for the next generation of the compared configuration.
    pub fn register(&self, config: &Config, registry: &GroupRegistry) {
        self.apply_to(&config.private(), registry);
    }
}
