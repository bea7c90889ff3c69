//! The `Config` type and its parts from the public API of earlier releases, kept for compatibility.
//! `Config` combines the settings of the process and of one service in a single struct.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::config::addresses::IpRange;
use crate::config::group_settings::Origin;
use crate::config::peer_settings::RaftSockets;
use crate::config::*;
use crate::net::address::Port;
use crate::net::bind_source::SourceAddresses;
use crate::{health, stick_table};

/// The settings of a minimal configuration. They supply the value of any setting that `Config` has
/// no field for, unless the `Config` was read from a file.
static DEFAULTS: LazyLock<Arc<ProcessSettings>> = LazyLock::new(|| {
    let text = "ports = 1\nexpiration = 9\ngroups.0.portmap = '192.0.2.1'\npeers = [{ host = '127.0.0.1' }]";
    let checked = read_text(text, Path::new("defaults"), &Environment::default());
    Arc::new(checked.expect("a valid configuration").config)
});

/// Declares a public struct that combines fields of several private structs, under the same names.
///
/// Each `from NAME: TYPE` block lists the fields taken from one private struct, and the `and` block
/// lists additional fields. The generated `copy_of` builds the public struct from all of these. The
/// generated method `NAME` copies the block's fields back into a private struct.
macro_rules! flattened {
    (
        $(#[$attribute:meta])*
        pub struct $struct:ident
        $(from $part:ident: $private:ty { $($field:ident: $type:ty,)+ })+
        and { $($other:ident: $other_type:ty,)* }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $struct {
            $($(pub $field: $type,)+)+
            $(pub $other: $other_type,)*
        }

        impl $struct {
            fn copy_of($($part: &$private,)+ ($($other,)*): ($($other_type,)*)) -> $struct {
                $struct { $($($field: Clone::clone(&$part.$field).into(),)+)+ $($other,)* }
            }

            $(fn $part(&self, mut private: $private) -> $private {
                $(private.$field = Clone::clone(&self.$field).into();)+
                private
            })+
        }
    };
}

flattened! {
    /// A validated configuration: the values from the file, and defaults for the rest.
    pub struct Config
    from process_settings: ProcessSettings {
        listen_backlog: u32,
        workers: Option<usize>,
        max_connections: Option<usize>,
        max_buffered_bytes: u64,
        key_ipv6_prefix: u8,
        stick_table_max_entries: usize,
        stick_table_full: StickTableFull,
        stick_table_save_interval: Duration,
        shutdown_grace: Duration,
        transparent_listen: bool,
        stats_bind_socket: SocketAddr,
        stats_hosts: Vec<HostPattern>,
        raft_bind_addr: IpAddr,
        raft_heartbeat: Duration,
        raft_election_timeout: (Duration, Duration),
        peer_secret_file: Option<PathBuf>,
        no_quorum: NoQuorum,
        no_quorum_after: Duration,
        movable_addresses: Vec<IpAddr>,
        raft_sockets: RaftSockets,
        is_witness: bool,
    }
    from service_settings: ServiceSettings {
        bind_addrs: Vec<IpAddr>,
        freebind: bool,
        ports: Vec<u16>,
        udp_ports: Vec<u16>,
        key: Option<ClientKey>,
        expiration: Duration,
        sticky: bool,
        failback: bool,
        balance: Balance,
        first_message_timeout: Duration,
        first_message_ports: Option<Vec<u16>>,
        connect_timeout: Duration,
        idle_timeout: Option<Duration>,
        idle_timeout_scope: IdleScope,
        half_closed_timeout: Duration,
        udp_timeout: Duration,
        udp_responses: Option<u32>,
        tcp_keepalive: Duration,
        allow: Vec<IpNetwork>,
        deny: Vec<IpNetwork>,
        max_connections_per_client: Option<u32>,
        max_new_connections_per_second_per_client: Option<PerSecond>,
        queue_timeout: Duration,
        accept_proxy_from: Vec<IpNetwork>,
        accept_proxy_optional_from: Vec<IpNetwork>,
        accept_proxy_optional_timeout: Duration,
        bind_source: Vec<IpRange>,
        servers: Vec<String>,
        discover: Option<String>,
        single_ports: BTreeSet<u16>,
        single_udp_ports: BTreeSet<u16>,
        bind_scopes: BTreeMap<IpAddr, u32>,
    }
    and {
        service_name: Option<String>,
        service: ServiceId,
        discovery: Option<Box<WholeGroup>>,
        services: Vec<Config>,
        groups: Vec<GroupConfig>,
        group_udp: BTreeMap<GroupId, GroupUdp>,
        group_places: BTreeMap<GroupId, GroupPlace>,
        peers: Vec<Peer>,
        peer_roles: Vec<PeerRole>,
    }
}

flattened! {
    /// The settings of one `[groups.N]` table of the configuration file.
    pub struct GroupConfig
    from group_settings: GroupSettings {
        targets: BTreeMap<u16, TargetAddr>,
        name: Option<String>,
        weight: u32,
        drain: bool,
        disabled: bool,
        slow_start: Option<Duration>,
        on_disabled: OnDisabled,
        drain_timeout: Option<Duration>,
        udp_timeout: Option<Duration>,
        max_connections: Option<u64>,
        send_proxy: Option<ProxyHeader>,
        transparent: bool,
        id: GroupId,
        udp_targets: BTreeMap<u16, TargetAddr>,
        healthchecks: Vec<HealthCheck>,
    }
    and {
        backup: bool,
    }
}

flattened! {
    /// The settings of one `[[peers]]` entry of the configuration file.
    #[derive(Eq)]
    pub struct Peer
    from peer_settings: PeerSettings {
        host: String,
        mac_address: MacAddress,
        ports: PeerPorts,
    }
    and {}
}

/// The UDP settings of one `[groups.N]` table of the configuration file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupUdp {
    pub responses: Option<u32>,
    pub header: Option<UdpHeader>,
}

/// The role of a node in `[[peers]]`: a witness, or a node that serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRole {
    pub witness: bool,
}

/// The complete settings from which a `Config` was made. They include newer settings for which
/// `Config` has no field.
#[derive(Clone)]
struct Source(Arc<ProcessSettings>);

impl PartialEq for Source {
    fn eq(&self, _: &Source) -> bool {
        true
    }
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

/// A group's service, its origin in the configuration file, and its `clients` patterns.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupPlace {
    service: ServiceId,
    origin: Origin,
    clients: Vec<ClientPattern>,
    source: Source,
}

impl Default for GroupPlace {
    fn default() -> GroupPlace {
        GroupPlace::of(&DEFAULTS.groups[0], Source(Arc::clone(&DEFAULTS)))
    }
}

impl GroupPlace {
    fn of(group: &GroupSettings, source: Source) -> GroupPlace {
        GroupPlace {
            service: group.service.id,
            origin: group.origin,
            clients: group.clients.clone(),
            source,
        }
    }
}

/// The template for the groups that `discover` creates.
#[derive(Clone, Debug, PartialEq)]
pub struct WholeGroup(GroupSettings, Source);

impl Config {
    pub(super) fn of(file: &ProcessSettings) -> Config {
        let source = Source(Arc::new(file.clone()));
        let of_service = |service: &ServiceSettings| {
            let model = file.group_model(service.id);
            let model = model.map(|it| Box::new(WholeGroup(it.clone(), source.clone())));
            let (name, id) = (service.name.clone(), service.id);
            let (udp, places) = Default::default();
            Config::copy_of(
                file,
                service,
                (name, id, model, vec![], vec![], udp, places, vec![], vec![]),
            )
        };
        let mut config = of_service(file.top_level());
        config.expiration = crate::cluster::raft_group::stated_expiration(file);
        config.services = file
            .named_services()
            .iter()
            .map(|it| of_service(it))
            .collect();
        for group in &file.groups {
            let (responses, header) = (group.udp_responses, group.udp_header);
            config
                .groups
                .push(GroupConfig::copy_of(group, (group.backup.is_backup(),)));
            config
                .group_udp
                .insert(group.id, GroupUdp { responses, header });
            config
                .group_places
                .insert(group.id, GroupPlace::of(group, source.clone()));
        }
        for peer in &file.peers {
            config.peers.push(Peer::copy_of(peer, ()));
            config.peer_roles.push(PeerRole {
                witness: peer.witness,
            });
        }
        config
    }

    pub(super) fn private(&self) -> ProcessSettings {
        let source = self.source();
        let mut file = self.process_settings(source.clone());
        // Clear `is_for_everybody`, which would make the node report a fixed `expiration` to its
        // cluster. `Config::of` has already put that value into `Config::expiration`.
        file.is_for_everybody = false;
        (file.services, file.group_models) = (Vec::new(), Vec::new());
        for config in [self].into_iter().chain(&self.services) {
            let service = Arc::new(config.private_service(source));
            if let Some(WholeGroup(model, _)) = config.discovery.as_deref().cloned() {
                file.group_models.push(GroupSettings {
                    service: Arc::clone(&service),
                    ..model
                });
            }
            file.services.push(service);
        }
        let group = |group: &GroupConfig| {
            let udp = self.udp_of(group.id);
            let at = source.groups.binary_search_by_key(&group.id, |it| it.id);
            let as_read = at.map_or(&DEFAULTS.groups[0], |at| &source.groups[at]);
            let place = self
                .group_places
                .get(&group.id)
                .cloned()
                .unwrap_or_default();
            Arc::new(GroupSettings {
                service: Arc::clone(file.service(place.service).unwrap_or(&file.services[0])),
                origin: place.origin,
                clients: place.clients,
                udp_responses: udp.responses,
                udp_header: udp.header,
                backup: as_read.backup.with_backup(group.backup),
                ..group.group_settings((**as_read).clone())
            })
        };
        file.groups = self.groups.iter().map(group).collect();
        file.peers = Peer::private(&self.peers);
        for (peer, role) in file.peers.iter_mut().zip(&self.peer_roles) {
            peer.witness = role.witness;
        }
        file
    }

    /// Returns the complete settings from which this `Config` was made, or the defaults if it has
    /// no groups and no `discover`.
    ///
    /// The settings are stored in `GroupPlace` and `WholeGroup`. All fields of `Config` itself are
    /// public, so adding a field there would break compatibility.
    fn source(&self) -> &ProcessSettings {
        let of_groups = self.group_places.values().map(|it| &it.source);
        let services = [self].into_iter().chain(&self.services);
        let of_models = services.filter_map(|it| Some(&it.discovery.as_ref()?.1));
        of_groups
            .chain(of_models)
            .next()
            .map_or(&DEFAULTS, |it| &it.0)
    }

    fn private_service(&self, source: &ProcessSettings) -> ServiceSettings {
        let as_read = source
            .service(self.service)
            .unwrap_or(&DEFAULTS.services[0]);
        ServiceSettings {
            id: self.service,
            name: self.service_name.clone(),
            has_expiration: as_read.has_expiration || self.expiration != as_read.expiration,
            ..self.service_settings((**as_read).clone())
        }
    }

    /// Returns the listening ports of a protocol, in ascending order.
    pub fn ports_of(&self, protocol: Protocol) -> &[u16] {
        match protocol {
            Protocol::Tcp => &self.ports,
            Protocol::Udp => &self.udp_ports,
        }
    }

    /// Returns the listening ports of a protocol that the file lists individually, not in a range.
    pub fn single_ports_of(&self, protocol: Protocol) -> &BTreeSet<u16> {
        match protocol {
            Protocol::Tcp => &self.single_ports,
            Protocol::Udp => &self.single_udp_ports,
        }
    }

    /// Returns every TCP address and port to listen on, for all services.
    pub fn listen_addresses(&self) -> Vec<SocketAddr> {
        self.private().listen_addresses(Protocol::Tcp)
    }

    /// Returns every UDP address and port to listen on, for all services.
    pub fn udp_listen_addresses(&self) -> Vec<SocketAddr> {
        self.private().listen_addresses(Protocol::Udp)
    }

    /// Returns the UDP settings of a group, or the defaults if the group is unknown.
    pub fn udp_of(&self, group: GroupId) -> GroupUdp {
        self.group_udp.get(&group).copied().unwrap_or_default()
    }

    /// Returns whether IPv6 listeners refuse IPv4 connections. They do if there are IPv4 listeners
    /// too, or if `ipv6_only` is set.
    pub fn is_v6only(&self) -> bool {
        self.private_service(self.source()).is_v6only()
    }
}

impl GroupConfig {
    pub(super) fn private(&self) -> GroupSettings {
        GroupSettings {
            backup: BackupRank(self.backup.into()),
            ..self.group_settings((*DEFAULTS.groups[0]).clone())
        }
    }

    /// Returns this group's target for each listening port of a protocol.
    pub fn targets_of(&self, protocol: Protocol) -> &BTreeMap<u16, TargetAddr> {
        match protocol {
            Protocol::Tcp => &self.targets,
            Protocol::Udp => &self.udp_targets,
        }
    }
}

impl Peer {
    pub(super) fn private(peers: &[Peer]) -> Vec<PeerSettings> {
        let private = |peer: &Peer| peer.peer_settings(DEFAULTS.peers[0].clone());
        peers.iter().map(private).collect()
    }
}

/// A validated configuration, with the warnings that were found while reading it.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    pub warnings: Vec<Problem>,
}

impl Loaded {
    pub(super) fn of(Checked { config, warnings }: Checked) -> Loaded {
        let config = Config::of(&config);
        Loaded { config, warnings }
    }
}

/// Reads and checks a configuration file.
pub fn read(path: &Path, env: &Environment) -> Result<Loaded, Problems> {
    read_file(path, env).map(Loaded::of)
}

/// Parses and validates the text of a configuration file. `file` is the path shown in errors.
pub fn load(text: &str, file: &Path, env: &Environment) -> Result<Loaded, Problems> {
    read_text(text, file, env).map(Loaded::of)
}

/// Returns the changes that a reload from `old` to `new` would make.
pub fn diff(old: &Config, new: &Config) -> Changes {
    changes(&old.private(), &new.private())
}

/// Returns the name and value of each setting in effect, except the top level's `ports`. Secrets
/// are hidden, so logs and status pages may show the result.
pub fn shown_settings(config: &Config) -> Vec<(String, String)> {
    config.private().shown()
}

impl HealthCheck {
    /// Returns the group's server addresses that this health check tests, by listening port. These
    /// are the addresses for the check's protocol (TCP or UDP), or for the other protocol if there
    /// are none.
    pub fn targets<'g>(&self, group: &'g GroupConfig) -> &'g BTreeMap<u16, TargetAddr> {
        match group.targets_of(self.protocol) {
            none if none.is_empty() => group.targets_of(self.protocol.other()),
            targets => targets,
        }
    }
}

impl Port {
    /// Returns all ports of one service in ascending order, TCP before UDP.
    pub fn all_of(config: &Config) -> impl Iterator<Item = Port> {
        Vec::from_iter(Port::of_service(&config.private_service(&DEFAULTS))).into_iter()
    }

    /// Returns all TCP and UDP targets of a group, each with its listening port.
    pub fn targets_of(group: &GroupConfig) -> impl Iterator<Item = (Port, &TargetAddr)> {
        let tcp = group
            .targets
            .iter()
            .map(|(&port, to)| (Port::Tcp(port), to));
        tcp.chain(
            group
                .udp_targets
                .iter()
                .map(|(&port, to)| (Port::Udp(port), to)),
        )
    }
}

impl SourceAddresses {
    /// Collects the source addresses from the `bind_source` setting of `config`.
    pub fn of(config: &Config) -> SourceAddresses {
        SourceAddresses::new(&config.private(), &config.private_service(&DEFAULTS))
    }
}

impl From<&Config> for health::Plan {
    fn from(config: &Config) -> health::Plan {
        health::Plan::from(&config.private())
    }
}

impl From<&Config> for stick_table::Settings {
    fn from(config: &Config) -> stick_table::Settings {
        stick_table::Settings::from(&config.private())
    }
}
