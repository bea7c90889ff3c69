//! A generation: one configuration with its groups, which never changes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::config::{Config, GroupConfig, GroupId, ServiceId, TargetAddr};
use crate::groups::own_listeners::OwnListeners;
use crate::groups::{Group, GroupRegistry, Groups, Membership, SharedStatus, Target, TargetState};
use crate::net::address::Port;
use crate::net::bind_source::SourceAddresses;

use super::limits::networks::{Access, Networks};

/// One configuration in force. A connection keeps the generation by which it was routed.
#[derive(Debug)]
pub struct Generation {
    /// Counts the generations since the start, from 1.
    pub number: u64,
    /// The configuration file.
    pub config: Config,
    /// The groups, with the addresses of their targets.
    pub groups: Groups,
    /// Which clients are accepted.
    pub access: Access,
    /// Load balancers whose connections begin with a PROXY protocol header.
    pub balancers: Networks,
    /// Those of them that may leave the header out.
    pub optional_balancers: Networks,
    /// The source addresses of connections to targets.
    pub sources: SourceAddresses,
    /// The same for each named service, in the order of `config.services`. Their groups are above.
    services: Vec<Generation>,
}

impl Generation {
    /// Probable mistakes: targets that are this proxy's own listeners, targets that cannot see any
    /// client's address although they should, and targets without a source in `bind_source`.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (group, config) in self.groups.iter().zip(&self.config.groups) {
            let service = self.service(group.membership.service);
            let path =
                || self.config.path_of(config) + if group.is_numbered() { ".portmap" } else { "" };
            let mut addresses = group.targets().values().flat_map(Target::addresses);
            let has_no_source = |address: &&SocketAddr| service.sources.leave_out(**address);
            if let Some(address) = addresses.find(has_no_source)
                && !group.transparent
            {
                let path = path();
                warnings.push(format!(
                    "{path}: no address of bind_source has the IP family of {address}; \
                     the kernel chooses the source of connections there"
                ));
            }
            for (port, target) in group.targets() {
                let addresses = target.addresses();
                let is_unseen = |&address: &SocketAddr| !service.has_clients_like(address);
                let problem = if target.is_own_listener() {
                    "which is a listener of this proxy itself; it is never connected to"
                } else if group.transparent
                    && !addresses.is_empty()
                    && addresses.iter().all(is_unseen)
                {
                    "which sees no client's address (transparent): no listener is of its IP \
                     family, and clients are reset"
                } else {
                    continue;
                };
                let (path, configured) = (path(), &target.configured);
                warnings.push(format!(
                    "{path}: port {port} leads to {configured}, {problem}"
                ));
            }
        }
        warnings
    }

    /// Whether there may be clients with the IP family of `target`.
    fn has_clients_like(&self, target: SocketAddr) -> bool {
        let config = &self.config;
        let is_ipv4 = target.ip().to_canonical().is_ipv4();
        let is_alike = |bound: &IpAddr| {
            bound.to_canonical().is_ipv4() == is_ipv4 || (bound.is_unspecified() && is_ipv4)
        };
        // A PROXY protocol header names clients of either family.
        !config.accept_proxy_from.is_empty()
            || !config.accept_proxy_optional_from.is_empty()
            || config.bind_addrs.iter().any(is_alike)
    }
}

/// A generation as the sessions of one worker share it. They hold it by an `Rc`, whose count is on no
/// cache line of another worker.
#[derive(Debug)]
pub struct LocalGeneration(pub Arc<Generation>);

impl std::ops::Deref for LocalGeneration {
    type Target = Generation;
    fn deref(&self) -> &Generation {
        &self.0
    }
}

/// Returns the addresses of a host name, the preferred one first; none while it is not resolved.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Vec<IpAddr>;

/// Returns the status that the health checks give a group, and will update.
pub type HealthOf<'a> = &'a dyn Fn(GroupId) -> Arc<SharedStatus>;

impl Generation {
    /// Builds the groups and their targets.
    pub fn new(
        number: u64,
        config: Config,
        registry: &GroupRegistry,
        health: HealthOf<'_>,
        lookup: Lookup<'_>,
    ) -> Generation {
        let (own_tcp, own_udp) = (OwnListeners::of(&config), OwnListeners::of_udp(&config));
        let build = |group: &GroupConfig| {
            let targets = Port::targets_of(group).map(|(port, configured)| {
                let own = if port.is_udp() { &own_udp } else { &own_tcp };
                let state = registry.target(group.id, configured);
                (port, target(state, own, lookup))
            });
            let mut built = Group::new(
                group,
                targets.collect::<BTreeMap<_, _>>(),
                registry.of_configured(group.id),
                health(group.id),
            );
            built.membership = Membership::of(&config, group.id);
            built
        };
        let groups = Groups::new(config.groups.iter().map(build).collect());
        Generation::with_groups(number, config, groups)
    }

    fn with_groups(number: u64, config: Config, groups: Groups) -> Generation {
        let service = |it: &Config| Generation::with_groups(number, it.clone(), Groups::default());
        Generation {
            number,
            services: config.services.iter().map(service).collect(),
            access: Access::new(&config.allow, &config.deny),
            balancers: Networks::new(
                &[
                    &config.accept_proxy_from[..],
                    &config.accept_proxy_optional_from,
                ]
                .concat(),
            ),
            optional_balancers: Networks::new(&config.accept_proxy_optional_from),
            sources: SourceAddresses::of(&config),
            config,
            groups,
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
        let health = |id| match self.groups.get(id) {
            Some(group) => Arc::clone(&group.health),
            None => Arc::new(SharedStatus::up()),
        };
        let mut generation = Generation::new(number, config, registry, &health, lookup);
        generation.groups.keep_overrides_of(&self.groups);
        generation
    }

    /// The id in this generation of the group that had `id` in `before`: a reload may renumber
    /// groups. If the group is gone, it is an id that no group has.
    pub fn number_of(&self, id: GroupId, before: &Generation) -> GroupId {
        match before.groups.get(id) {
            Some(group) => self.groups.id_for_stick_id(group.stick_id()),
            None => id,
        }
    }

    /// Whether the top level has the port. Groups have targets for their service's ports only.
    pub fn listens_on(&self, port: Port) -> bool {
        let ports = self.config.ports_of(port.protocol());
        ports.binary_search(&port.number()).is_ok()
    }

    /// The settings of a service; those of the top level if there is no such service.
    pub(crate) fn service(&self, id: ServiceId) -> &Generation {
        let at = self
            .services
            .binary_search_by_key(&id, |it| it.config.service);
        at.map_or(self, |at| &self.services[at])
    }

    /// Whether this service exists, and has the port.
    pub(crate) fn serves(&self, service: ServiceId, port: Port) -> bool {
        let found = self.service(service);
        found.config.service == service && found.listens_on(port)
    }

    /// For each service, the ports for which no group that is Up has a target, and their number:
    /// `21, udp/53`, `5432 of service db`.
    pub(crate) fn unserved(&self) -> Vec<(String, usize)> {
        let of_service = |service: &Config| {
            let ports = self
                .groups
                .unserved_in(service.service, Port::all_of(service));
            let name = service
                .service_name
                .as_ref()
                .map(|name| format!(" of service {name}"));
            let count = ports.len();
            (count > 0).then(|| (Port::show(ports) + &name.unwrap_or_default(), count))
        };
        self.config.all_services().filter_map(of_service).collect()
    }
}

fn target(state: Arc<TargetState>, own: &OwnListeners, lookup: Lookup<'_>) -> Target {
    let mut addresses = match &state.configured {
        TargetAddr::Socket(address) => vec![*address],
        TargetAddr::Name { host, port } => {
            let ips = lookup(host).into_iter();
            ips.map(|ip| SocketAddr::new(ip.to_canonical(), *port))
                .collect()
        }
        TargetAddr::Unix(path) => {
            let path = path.clone();
            return Target::unix(state, path);
        }
    };
    state.note_listed(&addresses);
    let found = addresses.len();
    addresses.retain(|&address| !own.contains(address));
    if addresses.is_empty() && found > 0 {
        return Target::own_listener(state);
    }
    Target::new(state, &addresses)
}
