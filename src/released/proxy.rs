//! The `Generation` type (a snapshot of the running configuration) from the public API of earlier
//! releases, and the proxy's methods that use it. They are kept for compatibility. This
//! `Generation` has the top-level service's data in its own fields.

use std::sync::Arc;

use crossbeam_channel::Sender;

use super::config::Config;
use super::mirror::Mirror;
use super::stick_table::{OtherTable, Route, StickTable};
use crate::config::{GroupId, KeyType};
use crate::groups::{Group, GroupRegistry, Groups, TargetState};
use crate::net::address::Port;
use crate::net::bind_source::SourceAddresses;
use crate::proxy::generation::{self as private, HealthOf, Lookup};
use crate::proxy::limits::networks::{Access, Networks};
use crate::proxy::service::Service;
use crate::proxy::{
    Adoption, ApplyError, Completer, GroupTraffic, Health, InheritedListeners, Proxy, ProxyParts,
    View,
};
use crate::stick_table::Ticket;
use crate::util::clock::Clock;
use crate::util::event_log::EventLog;
use crate::util::watched_loops::WatchedLoops;

/// An immutable snapshot of the running configuration, with its groups. Each reload creates a new
/// one.
#[derive(Debug)]
pub struct Generation {
    pub number: u64,
    pub config: Config,
    pub groups: Groups,
    pub access: Access,
    pub balancers: Networks,
    pub optional_balancers: Networks,
    pub sources: SourceAddresses,
    pub(super) private: Arc<private::Generation>,
}

impl Generation {
    fn of(private: Arc<private::Generation>) -> Generation {
        let config = &private.config;
        let top_level = Service::new(config, Arc::clone(&config.services[0]), Arc::default());
        let groups = private.groups.iter().map(Group::copy).collect();
        Generation {
            number: private.number,
            config: Config::of(config),
            groups: Groups::of(groups, config),
            access: top_level.access,
            balancers: top_level.balancers,
            optional_balancers: top_level.optional_balancers,
            sources: top_level.sources,
            private,
        }
    }

    /// Builds a snapshot of the configuration `config`, including its groups and their targets.
    pub fn new(
        number: u64,
        config: Config,
        registry: &GroupRegistry,
        health: HealthOf<'_>,
        lookup: Lookup<'_>,
    ) -> Generation {
        let private = private::Generation::new(number, config.private(), registry, health, lookup);
        Generation {
            config,
            ..Generation::of(Arc::new(private))
        }
    }

    /// Builds a new configuration snapshot with the same groups as this one. The groups keep their
    /// health status and any drain or disable order from an operator.
    pub fn rebuilt(
        &self,
        number: u64,
        config: Config,
        registry: &GroupRegistry,
        lookup: Lookup<'_>,
    ) -> Generation {
        let private = self
            .private
            .rebuilt(number, config.private(), registry, lookup);
        Generation {
            config,
            ..Generation::of(Arc::new(private))
        }
    }

    /// Returns warnings about probable mistakes in the configured targets.
    pub fn warnings(&self) -> Vec<String> {
        self.private.warnings()
    }

    /// Converts a group's `id` in the older configuration `before` to its id in this configuration.
    /// The ids differ if a reload has renumbered the group.
    pub fn number_of(&self, id: GroupId, before: &Generation) -> GroupId {
        let group = before.groups.get(id);
        group.map_or(id, |group| self.groups.number_for(group.stick_id))
    }

    /// Returns whether the top-level service listens on this port.
    pub fn listens_on(&self, port: Port) -> bool {
        self.config
            .ports_of(port.protocol())
            .contains(&port.number())
    }
}

/// What the proxy needs besides its configuration.
pub struct Parts {
    pub workers: usize,
    pub key_type: KeyType,
    pub sticks: Arc<dyn StickTable>,
    pub registry: Arc<GroupRegistry>,
    pub clock: Clock,
    pub failed_targets: Sender<Arc<TargetState>>,
    pub descriptor_limit: usize,
    pub statistics_descriptors: usize,
    pub event_log: Arc<EventLog>,
    pub watched_loops: WatchedLoops,
    pub inherited: InheritedListeners,
}

impl Completer {
    /// Delivers the stick table's delayed routing decision to the connection that `ticket`
    /// identifies. Never blocks.
    pub fn complete(&self, ticket: Ticket, route: Route) {
        self.deliver(ticket, route.private());
    }
}

impl Proxy {
    /// Starts the workers and opens every port. Clients wait until [`Proxy::resume`] is called.
    pub fn start(
        config: Config,
        parts: Parts,
        health: Health<'_>,
        lookup: Lookup<'_>,
    ) -> Result<Proxy, ApplyError> {
        let parts = ProxyParts {
            workers: parts.workers,
            key_type: parts.key_type,
            sticks: Arc::new(OtherTable(parts.sticks)),
            registry: parts.registry,
            clock: parts.clock,
            failed_targets: parts.failed_targets,
            descriptor_limit: parts.descriptor_limit,
            statistics_descriptors: parts.statistics_descriptors,
            event_log: parts.event_log,
            watched_loops: parts.watched_loops,
            inherited: parts.inherited,
        };
        Proxy::open(config.private(), parts, health, lookup)
    }

    /// Applies a new configuration. If that fails, the current configuration stays in use.
    pub fn reload(
        &mut self,
        config: Config,
        health: Health<'_>,
        lookup: Lookup<'_>,
    ) -> Result<(), ApplyError> {
        self.apply(config.private(), health, lookup)
    }

    /// Returns a copy of the current generation (the running configuration and its groups).
    pub fn generation(&self) -> Arc<Generation> {
        Arc::new(Generation::of(self.in_force()))
    }
}

impl View {
    /// Returns a copy of the current generation (the running configuration and its groups).
    pub fn generation(&self) -> Arc<Generation> {
        Arc::new(Generation::of(self.in_force()))
    }

    /// Returns the total traffic counters of all groups that are missing from the configuration
    /// `generation`, such as removed groups. The number of open connections in the result is always
    /// zero.
    pub fn other_groups(&self, generation: &Generation) -> GroupTraffic {
        self.groups_except(&generation.groups)
    }
}

impl<'a> Adoption<'a> {
    /// Begins to take over sessions from another process. No session is adopted yet.
    pub fn new(proxy: &'a Proxy, _: Lookup<'a>) -> Adoption<'a> {
        Adoption::begin(proxy)
    }
}
