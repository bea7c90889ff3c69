//! Services: each is ports, groups and a kind of key.
//!
//! The top level of the file is the service without a name. `[services.NAME]` is read by the same
//! code into a [`Config`] of its own, from a table that takes what it lacks from the top level. The
//! groups of all services are in the top level's, as the process has one stick table.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::choices::Protocol;
use super::client_key::ClientKey;
use super::environment::Environment;
use super::group_settings::GroupId;
use super::groups::GroupReader;
use super::key_type::KeyType;
use super::settings::{Config, LONGEST_EXPIRATION};
use super::table::{Entry, Table};
use super::{checks, peers, sockets};
use crate::util::stable_hash;

const MAX_SERVICES: usize = 256;

/// The longest name of a service, which is a part of its clients' keys.
pub(crate) const MAX_SERVICE_NAME: usize = 64;

/// The keys that each service has for itself.
pub const OWN_KEYS: &[&str] = &[
    "ports",
    "udp_ports",
    "key",
    "sticky",
    "failback",
    "first_message_ports",
    "servers",
    "discover",
    "groups",
    "healthchecks",
    "weight",
    "drain",
    "disabled",
    "max_connections",
];

/// The keys that a named service takes from the top level, unless it sets them.
pub const INHERITED_KEYS: &[&str] = &[
    "bind_addr",
    "freebind",
    "bind_source",
    "balance",
    "first_message_timeout",
    "connect_timeout",
    "idle_timeout",
    "idle_timeout_scope",
    "half_closed_timeout",
    "udp_timeout",
    "udp_responses",
    "tcp_keepalive",
    "queue_timeout",
    "allow",
    "deny",
    "max_connections_per_client",
    "max_new_connections_per_second_per_client",
    "accept_proxy_from",
    "accept_proxy_optional_from",
    "accept_proxy_optional_timeout",
    "slow_start",
    "on_disabled",
    "drain_timeout",
    "send_proxy",
    "send_proxy_udp",
    "transparent",
];

/// A service, the same on all nodes. It is stored as a part of keys.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ServiceId(pub(crate) u32);

impl ServiceId {
    /// The top level of the file.
    pub(crate) const UNNAMED: ServiceId = ServiceId(0);

    pub(crate) fn of(name: &str) -> ServiceId {
        ServiceId((stable_hash(&format!("service {name}")) as u32).max(1))
    }
}

/// Whether a text can be the name of a service: it stands in keys, commands and log fields.
pub(crate) fn is_service_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MAX_SERVICE_NAME).contains(&name.len()) && name.bytes().all(is_plain)
}

/// What decides how a table is read into a [`Config`].
#[derive(Clone, Copy)]
pub(super) struct Role<'a> {
    pub is_witness: bool,
    /// Without ports, the top level only has settings for the process and for named services.
    pub has_ports: bool,
    /// Some service has sticks that expire.
    pub expires: bool,
    pub name: Option<&'a str>,
}

/// Reads and checks the file with all its services.
pub(super) fn read(top: &Table<'_>, env: &Environment) -> Option<Config> {
    let is_witness = peers::is_witness(top, env);
    let named = if is_witness {
        Vec::new()
    } else {
        named_tables(top)
    };
    let serving_keys = ["ports", "udp_ports", "servers", "discover", "groups"];
    let has_ports = !is_witness
        && (top.get("services").is_none() || serving_keys.iter().any(|key| top.get(key).is_some()));
    let tables = named.iter().map(|(_, table)| table);
    let expires = tables
        .chain(has_ports.then_some(top))
        .any(has_expiring_sticks);
    let role = Role {
        is_witness,
        has_ports,
        expires,
        name: None,
    };
    let mut groups = GroupReader::default();
    let mut config = Config::read(top, role)?;
    if config.key_type(env.key_type) == KeyType::None && named.is_empty() {
        // Otherwise a quiet night would bring everybody back to the former server.
        config.expiration = LONGEST_EXPIRATION;
    }
    if has_ports {
        let key = config.client_key(env.key_type).into_owned();
        groups.read(top, &mut config, &key);
        checks::check_service(top, &config, &key, groups.of(ServiceId::UNNAMED));
    } else if !is_witness {
        warn_of_unused(top);
    }
    let mut services = Vec::new();
    for (name, table) in &named {
        let (has_ports, name) = (true, Some(*name));
        let Some(mut service) = Config::read(
            table,
            Role {
                has_ports,
                name,
                ..role
            },
        ) else {
            continue;
        };
        // In its table, this key limits each group.
        service.max_connections = config.max_connections;
        service
            .movable_addresses
            .clone_from(&config.movable_addresses);
        let key = service.key.get_or_insert(ClientKey::ADDRESS).clone();
        groups.read(table, &mut service, &key);
        checks::check_service(table, &service, &key, groups.of(service.service));
        services.push((service, table));
    }
    sockets::report_conflicts(top, &config, &services);
    config.services = services.into_iter().map(|(service, _)| service).collect();
    config.services.sort_by_key(|service| service.service);
    groups.put_into(&mut config);
    checks::check(top, &config);
    Some(config)
}

/// The tables of the named services, with the top level's values as defaults.
fn named_tables<'a>(top: &Table<'a>) -> Vec<(&'a str, Table<'a>)> {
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
        Some((name, table.with_defaults(top, is_inherited)))
    };
    members.into_iter().filter_map(read).collect()
}

fn has_expiring_sticks(service: &Table<'_>) -> bool {
    let value = |key| service.get(key).map(|entry| entry.value.get_ref());
    value("sticky").and_then(|it| it.as_bool()) != Some(false)
        && !value("key")
            .and_then(|it| it.as_str())
            .is_some_and(|it| it.eq_ignore_ascii_case("everybody"))
}

fn warn_of_unused(top: &Table<'_>) {
    let keys = OWN_KEYS.iter().filter(|&&key| key != "max_connections");
    for entry in keys.filter_map(|key| top.get(key)) {
        entry.warn_at_key("without effect: the top level has no ports; set it in each service");
    }
}

/// The services of a file.
impl Config {
    /// The top level, then the named services.
    pub(crate) fn all_services(&self) -> impl Iterator<Item = &Config> + Clone {
        std::iter::once(self).chain(&self.services)
    }

    /// The settings of a service; those of the top level if there is no such service.
    pub(crate) fn of_service(&self, id: ServiceId) -> &Config {
        let at = self.services.binary_search_by_key(&id, |it| it.service);
        at.map_or(self, |at| &self.services[at])
    }

    /// The settings of a group's service.
    pub(crate) fn service_of(&self, group: GroupId) -> &Config {
        self.of_service(self.place_of(group).service)
    }

    /// The service that listens at an address, or at a wildcard address that covers it.
    pub(crate) fn service_at(&self, protocol: Protocol, address: SocketAddr) -> Option<&Config> {
        let has_port = |it: &&Config| it.ports_of(protocol).binary_search(&address.port()).is_ok();
        let mut services = self.all_services().filter(has_port);
        services.find(|service| service.covers(address.ip()))
    }

    /// Whether any service has ports of this protocol.
    pub(crate) fn has_ports(&self, protocol: Protocol) -> bool {
        self.all_services()
            .any(|it| !it.ports_of(protocol).is_empty())
    }

    /// Whether this service's `bind_addr` has an address, or a wildcard for it.
    pub(crate) fn covers(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.bind_addrs.iter().any(|bound| match bound {
            _ if !bound.is_unspecified() => bound.to_canonical() == ip,
            IpAddr::V4(_) => ip.is_ipv4(),
            IpAddr::V6(_) => ip.is_ipv6() || !self.is_v6only(),
        })
    }

    /// The key of this service's clients. `variable`: `TCPFFEE_KEY_TYPE`.
    pub(crate) fn client_key(&self, variable: KeyType) -> Cow<'_, ClientKey> {
        let key = self.key.as_ref();
        key.map_or_else(|| Cow::Owned(variable.into()), Cow::Borrowed)
    }

    /// How the keys of the top level are stored.
    pub(crate) fn key_type(&self, variable: KeyType) -> KeyType {
        self.key.as_ref().map_or(variable, ClientKey::key_type)
    }

    /// For each named service with sticks, a hash of the settings that make its keys.
    pub(crate) fn service_keys(&self) -> Vec<(ServiceId, u64)> {
        let hash = |service: &Config| {
            let key = service.client_key(KeyType::Ip);
            let lists = [
                &service.accept_proxy_from,
                &service.accept_proxy_optional_from,
            ];
            let lists = lists.map(|it| BTreeSet::from_iter(it.iter().map(ToString::to_string)));
            stable_hash(&format!("{key} {}", serde_json::json!(lists)))
        };
        let sticky = self.services.iter().filter(|it| it.sticky);
        sticky.map(|it| (it.service, hash(it))).collect()
    }

    /// Warns of each port with sticks that belongs to another service in `new`.
    pub(crate) fn renamed_services(&self, new: &Config) -> Vec<String> {
        let title = |it: &Config| {
            let name = it.service_name.as_ref();
            name.map_or_else(
                || "the top level".to_owned(),
                |name| format!("service {name}"),
            )
        };
        let warning =
            |old: &Config| {
                let ports = Protocol::ALL
                    .into_iter()
                    .flat_map(|it| old.ports_of(it).iter().map(move |&port| (it, port)));
                let mut places = ports.flat_map(|(protocol, port)| {
                    old.bind_addrs
                        .iter()
                        .map(move |&ip| (protocol, SocketAddr::new(ip, port)))
                });
                places.find_map(|(protocol, address)| {
                let now = new.service_at(protocol, address).filter(|it| it.service != old.service)?;
                Some(format!(
                    "port {} has moved from {} to {}: its clients get new groups, while their open \
                     connections stay with the old ones; `tcpffee connections` lists those",
                    address.port(),
                    title(old),
                    title(now)
                ))
            })
            };
        self.all_services()
            .filter(|it| it.sticky)
            .filter_map(warning)
            .collect()
    }

    /// What the names of this service's keys begin with: `services.mail.`, or nothing.
    pub(crate) fn prefix(&self) -> String {
        let name = self.service_name.as_ref();
        name.map_or_else(String::new, |name| format!("services.{name}."))
    }
}
