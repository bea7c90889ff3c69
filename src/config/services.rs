//! Reads the services. Each service has its own ports, groups and kind of client key.
//!
//! The top level of the file is the unnamed service. The same code reads each `[services.NAME]`,
//! from a table that falls back to the top level for missing keys. The groups of all services are
//! kept in one list, because the process has one stick table.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::choices::Protocol;
use super::client_key::ClientKey;
use super::environment::Environment;
use super::groups::{GroupReader, report_services_without_servers};
use super::key_type::KeyType;
use super::list_files::ListFiles;
use super::scopes::OWN_KEYS;
use super::service_settings::ServiceSettings;
use super::settings::ProcessSettings;
use super::table::{Entry, Table};
use super::{Balance, ClientPattern, GroupSettings};
use super::{access, checks, peers, service_checks, sockets};
use crate::logging::Program;
use crate::util::{listed, quoted, stable_hash};

const MAX_SERVICES: usize = 256;

/// The maximum length of a service's name in bytes. The name is stored in the stick table key of
/// each client.
pub(crate) const MAX_SERVICE_NAME: usize = 64;

/// The id of a service. It is a hash of the service's name, so it is the same on all nodes. It is
/// stored as part of stick table keys.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ServiceId(pub(crate) u32);

impl ServiceId {
    /// The id of the unnamed service, which is the top level of the file.
    pub(crate) const UNNAMED: ServiceId = ServiceId(0);

    pub(crate) fn of(name: &str) -> ServiceId {
        ServiceId((stable_hash(&format!("service {name}")) as u32).max(1))
    }

    /// Returns the position of this service in a list that is sorted by id.
    pub(crate) fn index_in(self, services: &[Arc<ServiceSettings>]) -> Option<usize> {
        services.binary_search_by_key(&self, |it| it.id).ok()
    }
}

/// Returns whether `name` is a valid service name. Only plain characters are allowed, because the
/// name appears in stick table keys, commands and log fields.
pub(crate) fn is_service_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MAX_SERVICE_NAME).contains(&name.len()) && name.bytes().all(is_plain)
}

/// Returns the error for a request that names a service which is not among the configured `names`.
pub(crate) fn no_such_service(name: &str, names: &[&str]) -> String {
    if names.is_empty() {
        return "the file has no named services".to_owned();
    }
    format!(
        "there is no service {}; services are {}",
        quoted(name),
        listed(names, 20)
    )
}

/// Reads and validates the whole file with all its services. Problems go to the table's report,
/// even if `Some` is returned.
pub(super) fn read(top: &Table<'_>, env: &Environment) -> Option<ProcessSettings> {
    let is_witness = peers::is_witness(top, env);
    let mut tables = vec![(None, top.clone())];
    if !is_witness {
        tables.extend(named_tables(top));
    }
    // Decide whether the top level serves clients. It does not if the file has named services and
    // the top level has none of these keys. The top level then only holds process settings and
    // defaults.
    let serving_keys = ["ports", "udp_ports", "servers", "discover", "groups"];
    let top_has_ports = !is_witness
        && (top.get("services").is_none() || serving_keys.iter().any(|key| top.get(key).is_some()));
    let has_ports = |name: &Option<&str>| name.is_some() || top_has_ports;
    let files = ListFiles::default();
    let mut services: Vec<(Arc<ServiceSettings>, _)> = Vec::new();
    for (name, table) in &tables {
        let top_level = services.first().map(|(it, _)| it.as_ref());
        let mut service = ServiceSettings::read(table, *name, has_ports(name), top_level, &files)?;
        if name.is_some() {
            // A named service's key defaults to the address. `TCPFFEE_KEY_TYPE` applies only to the
            // top level.
            service.key.get_or_insert(ClientKey::ADDRESS);
        }
        if !is_witness {
            access::check_allow_files(table, &service);
        }
        services.push((Arc::new(service), table));
    }
    let expiring = Vec::from_iter(services.iter().filter(|(it, _)| {
        let is_for_everybody = it.key.as_ref().is_some_and(ClientKey::is_everybody);
        has_ports(&it.name.as_deref()) && it.sticky && !is_for_everybody
    }));
    for (service, table) in expiring.iter().filter(|(it, _)| !it.has_expiration) {
        report_missing_expiration(table, service, &services[0].0);
    }
    // If the top level has no `expiration`, give it the longest `expiration` of all services. It
    // needs a value because sticks of removed services expire after the top level's `expiration`.
    let longest = expiring.iter().map(|(it, _)| it.expiration).max();
    if let Some(longest) = longest.filter(|_| !services[0].0.has_expiration) {
        Arc::make_mut(&mut services[0].0).expiration = longest;
    }
    let mut config = ProcessSettings::read(top, is_witness)?;
    let mut groups = GroupReader::default();
    for (service, table) in &services {
        let key = service.client_key(env.key_type);
        config.is_for_everybody = services.len() == 1 && key.is_everybody();
        if has_ports(&service.name.as_deref()) {
            groups.read(table, &config, service, &key);
            service_checks::check_service(table, &config, service, &key, &groups.of(service.id));
            access::warn_of_replaced_lists(table, service, &services[0].0);
            service_checks::warn_of_inherited_udp_responses(table, service, &services[0].0);
        } else if !is_witness {
            warn_of_unused(table);
        }
    }
    let serving = tables.iter().filter(|(name, _)| has_ports(name));
    report_services_without_servers(&Vec::from_iter(serving.map(|(_, table)| table)));
    sockets::report_conflicts(top, &config, &services);
    config.services = services.into_iter().map(|(service, _)| service).collect();
    config.services.sort_by_key(|service| service.id);
    groups.put_into(&mut config);
    checks::check(top, &config, env);
    Some(config)
}

/// Returns the name and table of each `[services.NAME]`. Each table falls back to the top level for
/// inherited keys.
fn named_tables<'a>(top: &Table<'a>) -> Vec<(Option<&'a str>, Table<'a>)> {
    const EXPECTED: &str = "tables of services such as [services.mail], at least one";
    let Some(entry) = top.get("services") else {
        return Vec::new();
    };
    let members = entry.members(EXPECTED);
    if members.is_empty() && entry.value.get_ref().is_table() {
        entry.reject_for(EXPECTED);
    }
    if members.len() > MAX_SERVICES {
        let count = members.len();
        entry.error_at_key(format!("{count} services, expected at most {MAX_SERVICES}"));
        return Vec::new();
    }
    let mut ids = BTreeSet::new();
    let read = |(name, member): (&'a str, Entry<'a>)| {
        if !is_service_name(name) {
            member.reject_name(
                name,
                "a name of 1 to 64 letters (a to z), digits, and - _ .",
            );
            return None;
        }
        if !ids.insert(ServiceId::of(name)) {
            member
                .error_at_key("the hash of this name is that of another service; change the name");
        }
        let table = member.expect_table("a service's table, with ports and servers")?;
        let is_inherited = |key: &str| !OWN_KEYS.contains(&key) && key != "peers";
        Some((Some(name), table.with_defaults(top, is_inherited)))
    };
    members.into_iter().filter_map(read).collect()
}

fn report_missing_expiration(table: &Table<'_>, service: &ServiceSettings, top: &ServiceSettings) {
    let place = match service.name {
        None => "",
        Some(_) if top.sticky => " in this service",
        Some(_) => " in this service (it is not inherited)",
    };
    let expected = format!(
        "a line such as expiration = 10, or sticky = false{place} to balance each connection by itself"
    );
    table.missing("expiration", expected);
}

fn warn_of_unused(top: &Table<'_>) {
    let keys = OWN_KEYS.iter().filter(|&&key| key != "max_connections");
    for entry in keys.filter_map(|key| top.get(key)) {
        entry.warn_at_key("without effect: the top level has no ports; set it in each service");
    }
}

/// Methods that look up services, or combine the settings of all services.
impl ProcessSettings {
    pub fn service(&self, id: ServiceId) -> Option<&Arc<ServiceSettings>> {
        Some(&self.services[id.index_in(&self.services)?])
    }

    /// Returns the unnamed service at the top level of the file. Its settings need not be those of
    /// the named services, so use this only if a single value is needed for the whole process, as
    /// in a stored format.
    pub fn top_level(&self) -> &ServiceSettings {
        &self.services[0]
    }

    /// Returns the services from `[services.NAME]`, in ascending order of their ids.
    pub fn named_services(&self) -> &[Arc<ServiceSettings>] {
        &self.services[1..]
    }

    /// Returns the service that listens at `address`, directly or through a wildcard address.
    pub fn service_at(&self, protocol: Protocol, address: SocketAddr) -> Option<&ServiceSettings> {
        let mut services = self.services.iter().map(Arc::as_ref);
        services.find(|it| it.has_port(protocol, address.port()) && it.covers(address.ip()))
    }

    /// Returns the groups of a service, followed by the template for its discovered groups if it
    /// has `discover`.
    pub fn groups_and_model(&self, service: ServiceId) -> impl Iterator<Item = &GroupSettings> {
        let all = self
            .groups
            .iter()
            .map(Arc::as_ref)
            .chain(&self.group_models);
        all.filter(move |it| it.service.id == service)
    }

    /// Returns whether each UDP datagram of the service is balanced separately. This requires
    /// `udp_responses = 0` for all its groups. Also, nothing may tie a sender to one group: the
    /// service must not be sticky or balanced by hash, and the groups' `clients` may list only
    /// networks.
    pub fn balances_datagrams(&self, service: &ServiceSettings) -> bool {
        let mut groups = self.groups_and_model(service.id).peekable();
        !service.sticky
            && service.balance != Balance::Hash
            && (groups.peek().is_some() || service.udp_responses == Some(0))
            && groups.all(|group| {
                group.udp_responses.or(service.udp_responses) == Some(0)
                    && group
                        .clients
                        .iter()
                        .all(|it| matches!(it, ClientPattern::Network(_)))
            })
    }

    /// Returns whether there is more than one service. The top level is counted only if it has
    /// ports.
    pub fn has_several_services(&self) -> bool {
        self.named_services().len() + usize::from(self.top_level().has_ports()) > 1
    }

    /// Returns whether any service listens on a port of `protocol`.
    pub fn has_ports(&self, protocol: Protocol) -> bool {
        self.services
            .iter()
            .any(|it| !it.ports_of(protocol).is_empty())
    }

    /// Returns the listening ports of all services for `protocol`.
    pub fn all_ports(&self, protocol: Protocol) -> BTreeSet<u16> {
        let ports = self.services.iter().flat_map(|it| it.ports_of(protocol));
        ports.copied().collect()
    }

    /// Returns the [listeners](ServiceSettings::listeners) of all services: each address, and
    /// whether it is IPv6-only.
    pub fn listeners(&self, protocol: Protocol) -> Vec<(SocketAddr, bool)> {
        self.services
            .iter()
            .flat_map(|it| it.listeners(protocol))
            .collect()
    }

    /// Returns every socket address on which any service listens for `protocol`.
    pub fn listen_addresses(&self, protocol: Protocol) -> Vec<SocketAddr> {
        let listeners = self.listeners(protocol).into_iter();
        listeners.map(|(address, _)| address).collect()
    }

    /// Returns the `KeyType` under which the top level's client keys are stored. If the top level
    /// has no `key` setting, this is `variable`, which must be the value of `TCPFFEE_KEY_TYPE`.
    pub fn key_type(&self, variable: KeyType) -> KeyType {
        let key = self.top_level().key.as_ref();
        key.map_or(variable, ClientKey::key_type)
    }

    /// Returns, for each named sticky service, a hash of the settings that determine its client
    /// keys: `key` and the two `accept_proxy` lists.
    pub fn service_keys(&self) -> Vec<(ServiceId, u64)> {
        let hash = |service: &ServiceSettings| {
            let key = service.client_key(KeyType::Ip);
            let lists = [
                &service.accept_proxy_from,
                &service.accept_proxy_optional_from,
            ];
            let lists = lists.map(|it| BTreeSet::from_iter(it.iter().map(ToString::to_string)));
            stable_hash(&format!("{key} {}", serde_json::json!(lists)))
        };
        let sticky = self.named_services().iter().filter(|it| it.sticky);
        sticky.map(|it| (it.id, hash(it))).collect()
    }

    /// Returns a warning for each sticky service that loses a port to another service in `new`, as
    /// happens when a service is renamed. Sticks belong to one service, so the port's clients will
    /// be balanced again.
    pub fn renamed_services(&self, new: &ProcessSettings) -> Vec<String> {
        let sticky = self.services.iter().filter(|it| it.sticky);
        let line = |old: &Arc<ServiceSettings>| {
            let (port, now) = new.moved_port(old)?;
            Some(format!(
                "port {port} has moved from {} to {}: its clients get new groups, while their open \
                 connections stay with the old ones; `{} connections` lists those",
                old.title(),
                now.title(),
                Program::ThisProcess
            ))
        };
        sticky.filter_map(line).collect()
    }

    /// Finds a port of `old`, a service of an earlier configuration, that now belongs to a
    /// different service. Returns the port and its new service.
    pub fn moved_port(&self, old: &ServiceSettings) -> Option<(u16, &ServiceSettings)> {
        Protocol::ALL.into_iter().find_map(|protocol| {
            old.listeners(protocol).find_map(|(address, _)| {
                let now: &ServiceSettings = self.service_at(protocol, address)?;
                (now.id != old.id).then_some((address.port(), now))
            })
        })
    }
}
