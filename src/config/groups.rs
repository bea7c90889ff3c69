//! Reads the groups of a service from its tables `[groups.N]` and `[groups.NAME]` and from
//! `servers`, and the template group for `discover`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::addresses::{Host, TargetAddr};
use super::certificates::CertificateFiles;
use super::client_key::{ClientKey, ClientPattern};
use super::group_checks::{check_group, warn_of_same_name, warn_of_same_server};
use super::group_settings::{GroupId, GroupSettings, Origin};
use super::healthchecks::HealthCheck;
use super::portmap::{Listened, Portmap};
use super::scopes::{is_for_all_groups, is_for_all_groups_at_top};
use super::service_settings::ServiceSettings;
use super::services::ServiceId;
use super::settings::{ProcessSettings, tables};
use super::slips;
use super::table::{Entry, Table};

/// The maximum number of groups in one configuration.
pub(crate) const MAX_GROUPS: usize = 4096;

/// The maximum number of targets of all groups together.
const MAX_TARGETS: usize = 1_000_000;

const EXPECTED_GROUPS: &str = "tables of groups such as [groups.0], at least one";
const EXPECTED_SERVERS: &str = "a line such as servers = [\"10.0.0.11\"], discover, or groups";
/// The warning about a service with `servers = []`.
const NO_SERVER: &str = "the service has no server, so its clients are reset";
const WITHOUT_SERVERS: &str = "write servers = [] for a service that has none for now";

/// Collects the groups of all services.
#[derive(Default)]
pub(super) struct GroupReader {
    groups: Vec<GroupSettings>,
    /// One template group for each service with `discover`. A template has the DNS name as its
    /// target, and is copied for each discovered address.
    models: Vec<GroupSettings>,
    targets: usize,
    certificates: CertificateFiles,
}

/// The TOML table and target entry that define one group, before its settings are read.
struct Source<'a> {
    table: Table<'a>,
    portmap: Option<Entry<'a>>,
    origin: Origin,
    number: Option<u32>,
    name: Option<String>,
}

impl GroupReader {
    /// Reads and checks the groups of one service.
    pub fn read(
        &mut self,
        service: &Table<'_>,
        process: &ProcessSettings,
        config: &Arc<ServiceSettings>,
        key: &ClientKey,
    ) {
        let sources = sources(service, config);
        let ports = config.ports.len() + config.udp_ports.len();
        let count = self.groups.len() + sources.len();
        self.targets += sources.len() * ports;
        let mut entries = ["groups", "servers"]
            .iter()
            .filter_map(|key| service.get(key));
        if let Some(entry) = entries.next() {
            if count > MAX_GROUPS {
                return entry
                    .error_at_key(format!("{count} groups, expected at most {MAX_GROUPS}"));
            }
            if self.targets > MAX_TARGETS {
                return entry.error_at_key(format!(
                    "{count} groups on {ports} ports, expected at most {MAX_TARGETS} targets in all"
                ));
            }
        }
        let (mut names, mut servers) = (BTreeMap::new(), HashMap::new());
        for source in &sources {
            let Some(group) = self.read_group(source, service, process, config, key) else {
                continue;
            };
            warn_of_same_name(&source.table, &group, &mut names);
            source
                .portmap
                .iter()
                .for_each(|it| warn_of_same_server(it, &group, &self.groups, &mut servers));
            self.groups.push(group);
        }
        if let Some(source) = discovered(service, config) {
            let model = self.read_group(&source, service, process, config, key);
            self.models.extend(model);
        }
        if let Some(entry) = entry_if_without_servers(service) {
            // Read the settings that the service's servers would get, and discard them. Otherwise
            // a wrong value would show only when the first server arrives.
            let table = in_service(&entry.as_empty_table(), service, config);
            let portmap = Portmap::default();
            let (_, checks) = self.read_checks([service, &table], &portmap);
            GroupSettings::read(
                &table,
                config,
                (GroupId(0), Origin::Listed),
                portmap,
                checks,
            );
        }
    }

    /// Reads the health checks in the tables of a service and of one of its groups. Returns the
    /// checks' own tables too.
    fn read_checks<'a>(
        &mut self,
        owners: [&Table<'a>; 2],
        portmap: &Portmap,
    ) -> (Vec<Table<'a>>, Vec<HealthCheck>) {
        let check_tables = owners.map(|it| tables(it, "healthchecks", |it| Some(it.clone())));
        let check_tables = check_tables.concat();
        let read_check = |table| HealthCheck::read(table, portmap);
        let mut checks: Vec<HealthCheck> = check_tables.iter().filter_map(read_check).collect();
        for (check, table) in checks.iter_mut().zip(&check_tables) {
            self.certificates.read(table, check);
        }
        (check_tables, checks)
    }

    fn read_group(
        &mut self,
        source: &Source<'_>,
        service: &Table<'_>,
        process: &ProcessSettings,
        config: &Arc<ServiceSettings>,
        key: &ClientKey,
    ) -> Option<GroupSettings> {
        let table = &source.table;
        let (tcp, udp) = (&config.ports[..], &config.udp_ports[..]);
        let portmap = match &source.portmap {
            Some(entry) => Portmap::read(entry, Listened { tcp, udp }),
            None if source.name.is_some() && service.get("servers").is_some() => {
                table.missing(
                    "portmap",
                    "a line such as portmap = \"192.0.2.20\", or the table's name in servers, letter for letter",
                );
                Portmap::default()
            }
            None => {
                table.missing_setting("portmap");
                Portmap::default()
            }
        };
        let (check_tables, checks) = self.read_checks([service, table], &portmap);
        let id = GroupId(source.number.unwrap_or_default());
        let mut group = GroupSettings::read(table, config, (id, source.origin), portmap, checks)?;
        if source.name.is_some() {
            if let Some(entry) = table.get("name") {
                entry.error("the group has the name of its table; remove this key");
            }
            group.name.clone_from(&source.name);
        }
        if let Some(entry) = source.portmap.as_ref().filter(|_| key.is_everybody()) {
            group.position = entry.span().start;
        }
        if key.message.as_ref().is_some_and(|it| it.ignores_case()) {
            for pattern in &mut group.clients {
                if let ClientPattern::Key(pattern) = pattern {
                    *pattern = pattern.trim_end_matches('.').to_lowercase();
                }
            }
        }
        check_group((service, table), &check_tables, process, key, &group);
        Some(group)
    }

    /// Returns the groups read so far for `service`. If the service has `discover`, the result
    /// includes the template from which its discovered groups are copied.
    pub fn of(&self, service: ServiceId) -> Vec<&GroupSettings> {
        let all = self.groups.iter().chain(&self.models);
        all.filter(|group| group.service.id == service).collect()
    }

    pub fn put_into(self, config: &mut ProcessSettings) {
        config.group_models = self.models;
        config.add_groups(self.groups);
    }
}

/// Returns the definitions of a service's groups: its tables under `groups`, and the entries of
/// `servers`.
fn sources<'a>(service: &Table<'a>, config: &ServiceSettings) -> Vec<Source<'a>> {
    let mut sources = Vec::new();
    let has_others = ["servers", "discover"]
        .iter()
        .any(|it| service.get(it).is_some());
    match service.get("groups") {
        None if has_others => {}
        None if config.name.is_some() => {
            service.missing(
                "servers",
                format!("{EXPECTED_SERVERS}; each service has its own, so {WITHOUT_SERVERS}"),
            );
        }
        None => service.missing(
            "servers",
            format!("{EXPECTED_SERVERS}; if another service has servers, {WITHOUT_SERVERS}"),
        ),
        Some(entry) => {
            let members = entry.members(EXPECTED_GROUPS);
            if members.is_empty() && entry.value.get_ref().is_table() {
                entry.reject_for(format!("{EXPECTED_GROUPS}, or only servers"));
            }
            let read = |(name, member): &(&str, Entry<'a>)| of_table(name, member, service, config);
            sources.extend(members.iter().filter_map(read));
        }
    }
    add_listed_servers(&mut sources, service, config);
    sources
}

/// Adds the entries of `servers` to `sources`, which holds the service's group tables. A table
/// `[groups.NAME]` without a `portmap` adds settings to the listed server of that name.
fn add_listed_servers<'a>(
    sources: &mut Vec<Source<'a>>,
    service: &Table<'a>,
    config: &ServiceSettings,
) {
    if empty_server_list(service).is_some() {
        return;
    }
    let named = sources
        .iter()
        .zip(0..)
        .filter_map(|(it, at)| Some((it.name.clone()?, at)));
    let (tables, mut listed) = (BTreeMap::<String, usize>::from_iter(named), HashSet::new());
    let servers = service.with_keys(ServiceSettings::KEYS).get("servers");
    for element in servers.iter().flat_map(Entry::one_or_more) {
        let Some(text) = element.text() else { continue };
        let name = canonical_server(text);
        if !listed.insert(name.clone()) {
            let table = format!("[{}groups.{name:?}]", config.prefix());
            element.error(format!(
                "the service has this server already; list each once, or set weight in {table}"
            ));
            continue;
        }
        let table = tables.get(&name).or(tables
            .get(text)
            .filter(|&&at| sources[at].portmap.is_none()));
        match table.map(|&at| &mut sources[at]) {
            Some(source) if source.portmap.is_some() => element.error(
                "the service has this server already, as a group; remove it here, or remove that \
                 group's portmap",
            ),
            Some(source) => {
                source.portmap = Some(element);
                source.origin = Origin::Listed;
                source.name = Some(name);
            }
            None => sources.push(of_entry(
                element,
                Origin::Listed,
                Some(name),
                service,
                config,
            )),
        }
    }
}

/// Returns the service's entry `servers = []`, if it has one.
fn empty_server_list<'a>(service: &Table<'a>) -> Option<Entry<'a>> {
    let entry = service.get("servers")?;
    entry.elements()?.is_empty().then_some(entry)
}

/// Returns the entry `servers = []` of a service that has neither groups nor `discover`.
fn entry_if_without_servers<'a>(service: &Table<'a>) -> Option<Entry<'a>> {
    let has_others = service.get("groups").or(service.get("discover")).is_some();
    empty_server_list(service).filter(|_| !has_others)
}

/// Warns of each service without servers. Reports an error instead if none of the file's `services`
/// has a server, because a broken template writes such a file.
pub(super) fn report_services_without_servers(services: &[&Table<'_>]) {
    let empty = Vec::from_iter(
        services
            .iter()
            .copied()
            .filter_map(entry_if_without_servers),
    );
    match empty.first() {
        Some(first) if empty.len() == services.len() => first.error(
            "no service has a server, a group or discover; at least one service needs a server",
        ),
        _ => empty.iter().for_each(|it| it.warn(NO_SERVER)),
    }
}

fn of_table<'a>(
    name: &str,
    member: &Entry<'a>,
    service: &Table<'a>,
    config: &ServiceSettings,
) -> Option<Source<'a>> {
    if let Some(address) = slips::dotted_address(name, member) {
        member.error_at_key(format!(
            "{address} needs quotes: write [{}groups.{address:?}]",
            config.prefix()
        ));
        return None;
    }
    let number = name.parse::<u32>().ok().filter(|id| id.to_string() == name);
    let is_name = !name
        .trim_start_matches(['-', '+'])
        .bytes()
        .all(|it| it.is_ascii_digit())
        && name.chars().count() <= 64
        && name
            .chars()
            .all(|it| it.is_alphanumeric() || "-_.:".contains(it));
    if number.is_none() && !is_name {
        let expected = format!(
            "a group's id, an integer from 0 to {}, or a name of up to 64 letters, digits, and - _ . :",
            u32::MAX
        );
        member.reject_name(name, expected);
        return None;
    }
    let number = number.filter(|_| config.name.is_none());
    let expected = "a group's table, such as [groups.0] with portmap = \"192.0.2.20\"";
    let table = in_service(&member.expect_table(expected)?, service, config);
    Some(Source {
        portmap: table.get("portmap"),
        table,
        origin: number.map_or(Origin::Named, |_| Origin::Numbered),
        number,
        name: number.is_none().then(|| name.to_owned()),
    })
}

/// Returns the definition of a group that is given only as an entry of `servers` or `discover`,
/// without a `[groups.NAME]` table. The group takes all other settings from its service.
fn of_entry<'a>(
    entry: Entry<'a>,
    origin: Origin,
    name: Option<String>,
    service: &Table<'a>,
    config: &ServiceSettings,
) -> Source<'a> {
    Source {
        table: in_service(&entry.as_empty_table(), service, config),
        portmap: Some(entry),
        origin,
        number: None,
        name,
    }
}

fn in_service<'a>(group: &Table<'a>, service: &Table<'a>, config: &ServiceSettings) -> Table<'a> {
    let is_shared: fn(&str) -> bool = match config.name {
        Some(_) => is_for_all_groups,
        None => is_for_all_groups_at_top,
    };
    group
        .with_defaults(service, is_shared)
        .with_keys(GroupSettings::KEYS)
}

/// Returns the canonical spelling of a server's address or host name, so that equal servers compare
/// equal.
pub(super) fn canonical_server(text: &str) -> String {
    match (Host::parse(text), TargetAddr::parse(text)) {
        (Some(Host::Ip(ip)), _) => ip.to_canonical().to_string(),
        (_, Some(TargetAddr::Socket(address))) if !text.contains('%') => address.to_string(),
        (Some(Host::Name(_)), _) | (_, Some(TargetAddr::Name { .. })) => text.to_ascii_lowercase(),
        _ => text.to_owned(),
    }
}

fn discovered<'a>(service: &Table<'a>, config: &ServiceSettings) -> Option<Source<'a>> {
    let name = config.discover.as_deref().map(canonical_server)?;
    Some(of_entry(
        service.get("discover")?,
        Origin::Listed,
        Some(name),
        service,
        config,
    ))
}

impl ProcessSettings {
    /// Returns a warning for each service that has ports, but only `servers = []`.
    pub fn warnings_without_servers(&self) -> impl Iterator<Item = String> {
        let services = self.services.iter();
        services
            .filter(|it| it.has_ports() && self.groups_and_model(it.id).next().is_none())
            .map(|it| format!("{}servers: {NO_SERVER}", it.prefix()))
    }
}
