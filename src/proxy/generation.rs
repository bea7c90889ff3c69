//! A generation is one immutable version of the configuration, with its services and groups. Each
//! reload creates a new generation, and so does a change of the addresses that DNS returns.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use crate::config::{
    ClientKey, GroupId, GroupSettings, PortRange, ProcessSettings, Protocol, ServiceId,
    ServiceSettings, TargetAddr,
};
use crate::groups::own_listeners::OwnListeners;
use crate::groups::saved_groups::{self, Label};
use crate::groups::{
    Group, GroupRegistry, Groups, SharedStatus, StickId, Target, TargetRange, TargetState,
    with_port,
};
use crate::net::address::Port;
use crate::stick_table::ClientIp;

use super::service::Service;

/// One immutable version of the configuration, with its services and groups. A connection keeps the
/// generation that routed it, even after a reload.
#[derive(Debug)]
pub(crate) struct Generation {
    /// The sequence number of this generation. The configuration at process start has number 1.
    pub number: u64,
    /// The settings from the configuration file.
    pub config: ProcessSettings,
    /// The groups, with the addresses of their targets.
    pub groups: Groups,
    /// The services, in the same order as `config.services`.
    pub services: Vec<Arc<Service>>,
    /// For each named sticky service, a hash of the settings that determine its clients' keys
    /// ([`ProcessSettings::service_keys`]). It is cached because a cluster needs it several times a
    /// second.
    pub service_keys: Vec<(ServiceId, u64)>,
    /// For each group, two values that are computed on first use, because only a cluster needs
    /// them:
    /// - the [`Label`] by which other nodes recognise the group;
    /// - the hash under which an operator's drain or disable order for the group is stored.
    labels: OnceLock<Vec<(Label, u64)>>,
}

/// A function that returns the addresses of a host name, the preferred address first. The list is
/// empty if the name is not resolved yet.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Vec<IpAddr>;

/// A function that returns a group's health status, as a shared value that the health checks keep
/// updating.
pub type HealthOf<'a> = &'a dyn Fn(GroupId) -> Arc<SharedStatus>;

impl Generation {
    /// Builds the services, groups and targets of a configuration.
    pub fn new(
        number: u64,
        config: ProcessSettings,
        registry: &GroupRegistry,
        health: HealthOf<'_>,
        lookup: Lookup<'_>,
    ) -> Generation {
        let [own_tcp, own_udp] =
            [Protocol::Tcp, Protocol::Udp].map(|it| OwnListeners::new(&config, it));
        let build = |group: &Arc<GroupSettings>| {
            let mut ranges = Vec::new();
            for (protocol, own) in [(Protocol::Tcp, &own_tcp), (Protocol::Udp, &own_udp)] {
                for ports in group
                    .targets_of(protocol)
                    .split_at(group.service.single_ports_of(protocol))
                {
                    let addresses = addresses_of(&ports.target, lookup);
                    ranges.extend(split_at_listeners(ports, &addresses, own).into_iter().map(
                        |part| {
                            let first =
                                target(registry.target(group.id, &part.target), &addresses, own);
                            TargetRange::new(protocol, part, first)
                        },
                    ));
                }
            }
            Group::new(
                group,
                registry.targets_of(group.id, ranges),
                registry.of_configured(group.id),
                health(group.id),
            )
            .with_order(registry.saved_order(group.id))
        };
        let service = |it: &Arc<ServiceSettings>| {
            Arc::new(Service::new(
                &config,
                Arc::clone(it),
                registry.load_of(it.id),
            ))
        };
        Generation {
            number,
            groups: Groups::of(config.groups.iter().map(build).collect(), &config, registry),
            services: config.services.iter().map(service).collect(),
            service_keys: config.service_keys(),
            labels: OnceLock::new(),
            config,
        }
    }

    /// Builds a new generation for the same groups. Each group keeps its health status, and stays
    /// drained or disabled if an operator has ordered that.
    pub fn rebuilt(
        &self,
        number: u64,
        config: ProcessSettings,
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

    fn described_groups(&self) -> impl Iterator<Item = (&Group, &(Label, u64))> {
        let labels = self.labels.get_or_init(|| {
            let labels = saved_groups::labels(&self.config);
            let identities = saved_groups::identities(&labels);
            labels.into_iter().zip(identities).collect()
        });
        self.groups.iter().zip(labels)
    }

    /// Returns each group's stick id and [`Label`] (the group's number, and hashes of its name and
    /// targets). The nodes of a cluster use the labels to recognise each other's groups.
    pub fn labels(&self) -> impl Iterator<Item = (StickId, Label)> {
        self.described_groups()
            .map(|(group, it)| (group.stick_id, it.0))
    }

    /// Returns each group with a hash that identifies it, usually by its name or targets. A cluster
    /// stores an operator's drain or disable order for the group under this hash.
    pub fn identified_groups(&self) -> impl Iterator<Item = (&Group, u64)> {
        self.described_groups().map(|(group, it)| (group, it.1))
    }

    pub fn service(&self, id: ServiceId) -> Option<&Service> {
        Some(&self.services[id.index_in(&self.config.services)?])
    }

    /// Returns whether a client's address is part of its key. Even if `rule` leaves the address
    /// out, it is included in two cases:
    /// - The key needs a part of the first message, and the client did not send that part.
    /// - The client's network has reserved groups, so the client must not share a stick with
    ///   clients of other networks.
    pub fn key_has_address(
        &self,
        service: ServiceId,
        rule: &ClientKey,
        ip: ClientIp,
        has_message: bool,
    ) -> bool {
        rule.has_address
            || (!has_message && !rule.is_everybody())
            || self.groups.has_group_reserved_for(service, ip.ip())
    }

    /// Lists the listening ports for which no Up group has a target. For each affected service,
    /// returns the ports as text (`21, udp/53` or `5432 of service db`) and the number of ports.
    pub fn unserved(&self) -> Vec<(String, usize)> {
        let of_service = |service: &Arc<ServiceSettings>| {
            let ports = self.groups.unserved(service.id, Port::of_service(service));
            let count = ports.len();
            (count > 0).then(|| (Port::show(ports) + &service.suffix(), count))
        };
        self.config.services.iter().filter_map(of_service).collect()
    }

    /// Returns warnings about probable configuration mistakes:
    /// - targets that are this proxy's own listeners;
    /// - `transparent` targets of an IP family that no client can have;
    /// - targets for whose IP family `bind_source` has no address.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for group in self.groups.iter() {
            let Some(service) = self.service(group.service) else {
                continue;
            };
            let path = || {
                group.settings.path()
                    + if group.settings.is_numbered() {
                        ".portmap"
                    } else {
                        ""
                    }
            };
            let mut addresses = group.targets.firsts().flat_map(|(_, it)| it.addresses());
            let has_no_source = |address: &&SocketAddr| service.sources.leave_out(**address);
            if let Some(address) = addresses.find(has_no_source)
                && !group.settings.transparent
            {
                let path = path();
                warnings.push(format!(
                    "{path}: no address of bind_source has the IP family of {address}; \
                     the kernel chooses the source of connections there"
                ));
            }
            let unusable = unusable_targets(service, group);
            warnings.extend(unusable.map(|it| format!("{}: {it}", path())));
        }
        warnings
    }
}

/// Returns warnings about the targets of a group that can never be used. Ports with the same
/// problem share one warning.
fn unusable_targets(service: &Service, group: &Group) -> impl Iterator<Item = String> {
    let problem_of = |target: &Target| {
        let (config, addresses) = (&service.config, target.addresses());
        let is_unseen = |&address: &SocketAddr| !service.has_clients_like(address);
        if target.is_own_listener() {
            let is_ipv4 = matches!(target.configured, TargetAddr::Socket(it) if it.is_ipv4());
            let is_dual_stack =
                !config.is_v6only() && config.bind_addrs.iter().any(|it| it.is_unspecified());
            let hint = if is_ipv4 && is_dual_stack {
                "; ipv6_only = true leaves IPv4 to the server"
            } else {
                ""
            };
            Some((
                "which is a listener of this proxy itself; it is never connected to",
                hint,
            ))
        } else if group.settings.transparent
            && !addresses.is_empty()
            && addresses.iter().all(is_unseen)
        {
            Some((
                "which sees no client's address (transparent): no listener is of its IP family, and clients are reset",
                "",
            ))
        } else {
            None
        }
    };
    let mut firsts = BTreeMap::new();
    for (port, target) in group.targets.firsts() {
        if let Some(problem) = problem_of(target) {
            firsts.entry(problem).or_insert((port, &target.configured));
        }
    }
    firsts
        .into_iter()
        .map(move |(problem @ (what, hint), (first, target))| {
            let has_problem = |&port: &Port| {
                port != first && group.targets.like(port).and_then(problem_of) == Some(problem)
            };
            let others = Vec::from_iter(Port::of_service(&service.config).filter(has_problem));
            let others = if others.is_empty() {
                String::new()
            } else {
                format!(" (the same for {})", Port::show(others))
            };
            format!("port {first} leads to {target}, {what}{others}{hint}")
        })
}

fn addresses_of(target: &TargetAddr, lookup: Lookup<'_>) -> Vec<SocketAddr> {
    match target {
        TargetAddr::Socket(address) => vec![*address],
        TargetAddr::Name { host, port } => lookup(host)
            .iter()
            .map(|ip| SocketAddr::new(ip.to_canonical(), *port))
            .collect(),
        TargetAddr::Unix(_) => Vec::new(),
    }
}

/// Splits a port range so that, in each part, either all ports or no ports lead to this proxy's own
/// listeners. `addresses` are the addresses of the range's target host.
fn split_at_listeners(
    range: PortRange,
    addresses: &[SocketAddr],
    own: &OwnListeners,
) -> Vec<PortRange> {
    if !range.counts_up || !addresses.iter().any(|it| own.has_address(it.ip())) {
        return vec![range];
    }
    let is_own = |address, port| own.contains(with_port(address, range.target_port(port)));
    let are_alike = |&one: &u16, &next: &u16| {
        addresses
            .iter()
            .all(|&it| is_own(it, one) == is_own(it, next))
    };
    let ports = Vec::from_iter(range.first..=range.last);
    ports
        .chunk_by(are_alike)
        .map(|row| range.part(row[0], row[row.len() - 1]))
        .collect()
}

/// Builds a target, leaving out addresses that are this proxy's own listeners. `of_host` has the
/// addresses of the target's host; their ports are ignored.
fn target(state: Arc<TargetState>, of_host: &[SocketAddr], own: &OwnListeners) -> Target {
    if let TargetAddr::Unix(path) = state.configured.clone() {
        return Target::unix(state, path);
    }
    let port = state.configured.port().unwrap_or_default();
    let mut addresses = Vec::from_iter(of_host.iter().map(|&it| with_port(it, port)));
    state.note_listed(&addresses);
    let found = addresses.len();
    addresses.retain(|&address| !own.contains(address));
    if addresses.is_empty() && found > 0 {
        return Target::own_listener(state);
    }
    Target::new(state, &addresses)
}

/// One worker's handle to a [`Generation`]. Sessions clone the worker's `Rc`s instead of the shared
/// `Arc`, so that workers do not contend for the cache line of a reference count.
#[derive(Debug)]
pub(crate) struct LocalGeneration {
    pub shared: Arc<Generation>,
    /// A view of each service, in the order of [`Generation::services`].
    views: Vec<Rc<ServiceView>>,
}

impl LocalGeneration {
    pub fn new(shared: Arc<Generation>) -> Rc<LocalGeneration> {
        let view = |service| ServiceView::new(Arc::clone(&shared), Arc::clone(service));
        let views = shared.services.iter().map(view).collect();
        Rc::new(LocalGeneration { shared, views })
    }

    pub fn view_of(&self, service: ServiceId) -> Option<&Rc<ServiceView>> {
        Some(&self.views[service.index_in(&self.config.services)?])
    }

    pub fn top_level_view(&self) -> &Rc<ServiceView> {
        &self.views[0]
    }

    /// Returns the view of the service that listens at `address`, if there is one.
    pub fn view_at(&self, protocol: Protocol, address: SocketAddr) -> Option<&Rc<ServiceView>> {
        self.view_of(self.config.service_at(protocol, address)?.id)
    }
}

impl std::ops::Deref for LocalGeneration {
    type Target = Generation;
    fn deref(&self) -> &Generation {
        &self.shared
    }
}

/// One service together with the [`Generation`] that it belongs to. Listeners and sessions hold a
/// view, so they keep their service's settings even after a reload has removed the service.
#[derive(Debug)]
pub(crate) struct ServiceView {
    generation: Arc<Generation>,
    pub service: Arc<Service>,
}

impl ServiceView {
    pub fn new(generation: Arc<Generation>, service: Arc<Service>) -> Rc<ServiceView> {
        Rc::new(ServiceView {
            generation,
            service,
        })
    }
}

impl std::ops::Deref for ServiceView {
    type Target = Generation;
    fn deref(&self) -> &Generation {
        &self.generation
    }
}
