//! `Generation`, which has the top level's service in its own fields, and the methods that take it.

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

/// One configuration in force.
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

    /// Builds the groups and their targets.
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

    /// A generation with the same groups, which keep their health and their operators' orders.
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

    /// Probable mistakes in the targets.
    pub fn warnings(&self) -> Vec<String> {
        self.private.warnings()
    }

    /// The id in this generation of the group that had `id` in `before`.
    pub fn number_of(&self, id: GroupId, before: &Generation) -> GroupId {
        let group = before.groups.get(id);
        group.map_or(id, |group| self.groups.number_for(group.stick_id))
    }

    /// Whether the top level has the port.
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
    /// Delivers the answer to the connection that the ticket names. Never blocks.
    pub fn complete(&self, ticket: Ticket, route: Route) {
        self.deliver(ticket, route.private());
    }
}

impl Proxy {
    /// Starts the workers, and opens every port. Clients wait until [`Proxy::resume`].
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

    /// Applies a new configuration. If that fails, the one in force stays.
    pub fn reload(
        &mut self,
        config: Config,
        health: Health<'_>,
        lookup: Lookup<'_>,
    ) -> Result<(), ApplyError> {
        self.apply(config.private(), health, lookup)
    }

    /// A copy of the generation in force.
    pub fn generation(&self) -> Arc<Generation> {
        Arc::new(Generation::of(self.in_force()))
    }
}

impl View {
    /// A copy of the generation in force.
    pub fn generation(&self) -> Arc<Generation> {
        Arc::new(Generation::of(self.in_force()))
    }

    /// Connections of all groups that a generation does not have, without those that are open now.
    pub fn other_groups(&self, generation: &Generation) -> GroupTraffic {
        self.groups_except(&generation.groups)
    }
}

impl<'a> Adoption<'a> {
    /// No session yet.
    pub fn new(proxy: &'a Proxy, _: Lookup<'a>) -> Adoption<'a> {
        Adoption::begin(proxy)
    }
}
