//! `tcpffee check`: prints a summary of the configuration, or all of its errors. `tcpffee check-list`
//! does the same for one list of clients.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use super::Exit;
use super::output::{print, print_error};
use crate::config::{
    self, GroupId, GroupSettings, HealthCheck, IdleScope, KeyType, ListFile, Problems,
    ProcessSettings, Protocol, ServiceSettings, StateDir, show_ports, show_ranges,
};
use crate::groups::saved_groups::SavedGroups;
use crate::groups::{GroupRegistry, SharedStatus, Status};
use crate::logging;
use crate::proxy::generation::Generation;
use crate::stats::api::virtual_ips::keepalived_warning;
use crate::supervisor::{files, preflight};
use crate::util::{counted, joined};

/// Checks the configuration in the same way as a reload. Prints a summary to standard output, or
/// all errors to standard error.
pub fn check(state: &StateDir, config_path: Option<&Path>) -> ExitCode {
    let environment = state.environment_for_subcommand();
    // If the environment variables have errors, continue with the defaults, so that errors in the
    // file are reported too.
    let usable = environment.clone().unwrap_or_default();
    let path = config_path.unwrap_or(&usable.config_path);
    let loaded = config::read_file(path, &usable);
    if let Err(problems) = &environment {
        print_problems("the environment", problems);
    }
    if let Err(problems) = &loaded {
        print_problems(&path.display().to_string(), problems);
    }
    let (Ok(environment), Ok(loaded)) = (environment, loaded) else {
        return Exit::Refused.into();
    };
    if let Err(error) = files::check_distinct(&environment, path) {
        print_error(&error.to_string());
        return Exit::Refused.into();
    }
    let mut warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    if let Err(error) = logging::filter_of_variable(environment.rust_log.as_deref()) {
        warnings.push(error.to_string());
    }
    let registry = GroupRegistry::new(1);
    let all_up = |_| Arc::new(SharedStatus::up());
    let config = loaded.config.clone();
    let generation = Generation::new(1, config, &registry, &all_up, &|_| Vec::new());
    warnings.extend(generation.warnings());
    warnings.extend(keepalived_warning(&loaded.config));
    // Warn about differences from the groups that the last run saved next to its stick table. This
    // is skipped if this user may not read the saved file.
    let saved = SavedGroups::read(&environment.stick_table_save_path);
    warnings.extend_from_slice(saved.update_for(&loaded.config).warnings());
    // Report problems with this host only as warnings, because the file may be meant for another
    // host.
    let problems = preflight::problems(&loaded.config, path, &environment, state);
    warnings.extend(problems.iter().map(|it| format!("on this host: {it}")));
    print(&summary(
        path,
        &loaded.config,
        environment.key_type,
        &warnings,
    ));
    Exit::Done.into()
}

/// Checks a file for `allow_file` or `deny_file`. A file without entries is refused for both, because a
/// failed download looks like that.
pub(super) fn check_list(path: &Path) -> ExitCode {
    match ListFile::read(path).and_then(|list| list.expect_entries().map(|()| list)) {
        Ok(list) => {
            print(&format!("{list} is valid"));
            Exit::Done.into()
        }
        Err(why) => {
            print_error(&why);
            Exit::Refused.into()
        }
    }
}

fn print_problems(name: &str, problems: &Problems) {
    print_error(&problems.to_string());
    let count = counted_or_none(problems.error_count(), "error");
    print_error(&format!("{name} is refused: {count}"));
}

fn summary(
    path: &Path,
    config: &ProcessSettings,
    key_type: KeyType,
    warnings: &[String],
) -> String {
    let mut lines = vec![format!("{} is valid\n", path.display())];
    if config.is_witness {
        lines.push(row("role", "witness: it votes, and serves no clients"));
    } else if config.top_level().has_ports() {
        lines.extend(service_lines(config, config.top_level(), key_type));
    } else {
        lines.extend(peers(config).map(|(name, value)| row(name, &value)));
    }
    lines.extend(config.log.iter().map(|it| row("log", &it.spec)));
    let mut services = Vec::from_iter(config.named_services());
    services.sort_by_key(|service| &service.name);
    for service in services {
        if lines.len() > 1 {
            lines.push(String::new());
        }
        lines.extend(service.name.iter().map(|name| row("service", name)));
        lines.extend(service_lines(config, service, key_type));
    }
    lines.push(counted_or_none(warnings.len(), "warning"));
    lines.extend(warnings.iter().map(|warning| format!("  {warning}")));
    lines.join("\n")
}

fn row(name: &str, value: &str) -> String {
    format!("{name:<10}{value}")
}

/// Returns the summary lines for one service and its groups. `file` is the whole configuration.
fn service_lines(
    file: &ProcessSettings,
    config: &ServiceSettings,
    key_type: KeyType,
) -> Vec<String> {
    let mut addresses = joined(&config.bind_addrs);
    if config.ipv6_only && config.bind_addrs.iter().all(|it| it.is_ipv6()) {
        addresses.push_str(" (IPv6 only)");
    }
    let mut rows = vec![("addresses", addresses)];
    if !config.ports.is_empty() {
        rows.push(("ports", show_ports(config.ports.iter().copied())));
    }
    if !config.udp_ports.is_empty() {
        let ports = show_ports(config.udp_ports.iter().copied());
        let seconds = config.udp_timeout.as_secs_f64();
        let answers = match config.udp_responses {
            _ if file.balances_datagrams(config) => {
                "; each datagram is balanced by itself".to_owned()
            }
            Some(0) => "; no answers are expected, and a session keeps its server".to_owned(),
            Some(responses) => format!(", or {}", answers_per_datagram(responses)),
            None => String::new(),
        };
        rows.push((
            "UDP ports",
            format!("{ports}; sessions end after {seconds} s of silence{answers}"),
        ));
    }
    let key = config
        .key
        .as_ref()
        .map_or_else(|| key(key_type, file.key_ipv6_prefix), ToString::to_string);
    let sticks = if !config.sticky {
        "none: each connection is balanced".to_owned()
    } else if config.client_key(key_type).is_everybody() {
        "one, which does not expire".to_owned()
    } else {
        format!(
            "kept for {} s after the last activity, at most {}",
            config.expiration.as_secs_f64(),
            file.stick_table_max_entries
        )
    };
    rows.extend([
        ("key", key),
        ("sticks", sticks),
        ("balance", config.balance.to_string()),
    ]);
    rows.extend(connection_limits(file, config).map(|it| ("limits", it)));
    rows.extend(optional_rows(file, config));
    rows.extend(peers(file).filter(|_| config.name.is_none()));
    let groups = file.groups.iter().filter(|it| it.service.id == config.id);
    let mut groups = Vec::from_iter(groups);
    let number = |group: &GroupSettings| group.is_numbered().then_some(group.id);
    groups.sort_by_key(|group| (group.place_in_file(), &group.name));
    rows.push(("groups", groups.len().to_string()));
    let mut lines: Vec<String> = rows.iter().map(|(name, value)| row(name, value)).collect();
    for group in groups {
        let mut line = group_line(group, number(group));
        let clients = &group.clients;
        if !clients.is_empty() {
            let _ = write!(line, ", only for {}", first_of(clients));
        }
        lines.push(format!("  {line}"));
        let targets = Protocol::ALL
            .into_iter()
            .flat_map(|it| target_lines(group, it));
        let checks = group.healthchecks.iter().map(check_line);
        lines.extend(targets.chain(checks).map(|line| format!("      {line}")));
    }
    lines
}

/// Describes the connection limits of a service, or returns `None` if there is nothing to show. The
/// text points out that `max_connections` applies to each server, because operators mistake it for
/// the service's total.
fn connection_limits(file: &ProcessSettings, config: &ServiceSettings) -> Option<String> {
    let has_each = config.name.is_some()
        && file
            .groups_and_model(config.id)
            .any(|it| it.max_connections.is_some());
    let each = "max_connections counts for each server";
    match (config.max_service_connections, has_each) {
        (Some(max), true) => Some(format!("at most {max} connections in all; {each}")),
        (Some(max), false) => Some(format!("at most {max} connections in all")),
        (None, true) => Some(format!(
            "{each}; max_service_connections would limit their total"
        )),
        (None, false) => None,
    }
}

/// Returns summary rows (label and value) for those rarely used settings that this service has.
fn optional_rows(file: &ProcessSettings, config: &ServiceSettings) -> Vec<(&'static str, String)> {
    let mut clients = Vec::new();
    for (words, list, file) in [
        ("only from", &config.allow, &config.allow_file),
        ("not from", &config.deny, &config.deny_file),
    ] {
        let listed = (!list.is_empty()).then(|| first_of(&list.get().networks));
        let parts = Vec::from_iter(
            listed
                .into_iter()
                .chain(file.iter().map(ToString::to_string)),
        );
        if !parts.is_empty() {
            clients.push(format!("{words} {}", parts.join(" and ")));
        }
    }
    if !config.deny_file.is_empty() && !config.deny_file_except.is_empty() {
        let exempt = first_of(&config.deny_file_except.get().networks);
        clients.push(format!("no deny_file for {exempt}"));
    }
    if let Some(max) = config.max_connections_per_client {
        clients.push(format!("at most {max} connections each"));
    }
    if let Some(rate) = config.max_new_connections_per_second_per_client {
        clients.push(format!("at most {rate} new connections each per second"));
    }
    if !config.unlimited_clients.is_empty() {
        let exempt = first_of(&config.unlimited_clients.get().networks);
        clients.push(format!("no limit for {exempt}"));
    }
    let mut rows = Vec::new();
    if !clients.is_empty() {
        rows.push(("clients", clients.join(", ")));
    }
    if !config.accept_proxy_from.is_empty() {
        let from = first_of(&config.accept_proxy_from);
        rows.push(("header", format!("PROXY protocol, from {from}")));
    }
    if !config.accept_proxy_optional_from.is_empty() {
        let from = first_of(&config.accept_proxy_optional_from);
        rows.push(("header", format!("PROXY protocol or none, from {from}")));
    }
    if let (Some(idle), IdleScope::Client) = (config.idle_timeout, config.idle_timeout_scope) {
        let seconds = idle.as_secs_f64();
        rows.push((
            "idle",
            format!("closed when the whole client is silent for {seconds} s"),
        ));
    }
    if file.transparent_listen {
        rows.push(("listeners", "transparent".to_owned()));
    }
    if !config.bind_source.is_empty() {
        rows.push(("source", first_of(&config.bind_source)));
    }
    if config.failback {
        rows.push((
            "failback",
            "clients leave backup groups when another is Up".to_owned(),
        ));
    }
    if config.strict_clients {
        rows.push((
            "strict",
            "clients of a reserved group are refused while it is out".to_owned(),
        ));
    }
    if let Some(name) = &config.discover {
        let checks = file
            .group_model(config.id)
            .map_or(0, |it| it.healthchecks.len());
        let checks = counted_or_none(checks, "health check");
        rows.push((
            "discover",
            format!("a group for each address of {name}, {checks}"),
        ));
    }
    rows
}

fn peers(config: &ProcessSettings) -> Option<(&'static str, String)> {
    let hosts: Vec<&str> = config.peers.iter().map(|peer| peer.host.as_str()).collect();
    (!hosts.is_empty()).then(|| ("peers", joined(&hosts)))
}

fn first_of(values: &[impl Display]) -> String {
    const SHOWN: usize = 4;
    match values.len().checked_sub(SHOWN) {
        None | Some(0) => joined(values),
        Some(more) => format!("{}, {more} more", joined(&values[..SHOWN])),
    }
}

fn key(key_type: KeyType, ipv6_prefix: u8) -> String {
    let ip = match ipv6_prefix {
        128 => "client IP".to_owned(),
        bits => format!("client IP (of IPv6 the first {bits} bits)"),
    };
    match key_type {
        KeyType::Ip => ip,
        KeyType::None => "none: everybody is one client, whatever expiration is".to_owned(),
        KeyType::FirstMessageSlice { start, end } => {
            format!("bytes {start} to {end} (exclusive) of the first message, from any address")
        }
        KeyType::IpWithFirstMessageSlice { start, end } => {
            format!("{ip} with bytes {start} to {end} (exclusive) of the first message")
        }
    }
}

fn answers_per_datagram(responses: u32) -> String {
    let answers = counted(responses.into(), "answer");
    format!("{answers} to each datagram")
}

fn group_line(group: &GroupSettings, number: Option<GroupId>) -> String {
    let words = number
        .map(|id| id.to_string())
        .into_iter()
        .chain(group.name.clone());
    let mut line = Vec::from_iter(words).join(" ");
    let status = Status::configured_by(group);
    let _ = write!(line, ": {status}, weight {}", group.weight);
    match group.backup.0 {
        0 => {}
        1 => line.push_str(", backup"),
        rank => _ = write!(line, ", backup {rank}"),
    }
    if let Some(over) = group.slow_start {
        let _ = write!(line, ", slow start over {} s", over.as_secs_f64());
    }
    if let Some(max) = group.max_connections {
        let _ = write!(line, ", at most {max} connections");
    }
    if let Some(timeout) = group.udp_timeout {
        let _ = write!(line, ", UDP timeout {} s", timeout.as_secs_f64());
    }
    if let Some(responses) = group.udp_responses {
        let _ = write!(line, ", {}", answers_per_datagram(responses));
    }
    if let Some(version) = group.send_proxy {
        let _ = write!(line, ", PROXY header {version}");
        if let Some(ports) = &group.service.send_proxy_ports {
            let _ = write!(line, " only for {}", show_ports(ports.iter().copied()));
        }
        if group.udp_header == Some(config::UdpHeader::Every) {
            line.push_str(" in every datagram");
        }
    }
    if group.transparent {
        line.push_str(", transparent");
    }
    let _ = write!(
        line,
        ", {}",
        counted_or_none(group.healthchecks.len(), "health check")
    );
    line
}

/// Returns the summary lines for a group's targets. Ports that lead to the same port number share
/// one line per host. Each port or range that is mapped to a different port gets its own line.
fn target_lines(group: &GroupSettings, protocol: Protocol) -> Vec<String> {
    let mut by_host: BTreeMap<String, Vec<u16>> = BTreeMap::new();
    let mut mapped = Vec::new();
    let targets = BTreeMap::from(group.targets_of(protocol).clone());
    for (port, target) in &targets {
        match target.host_for(*port) {
            Some(host) => by_host.entry(host).or_default().push(*port),
            None => mapped.push((port, target)),
        }
    }
    let shown = by_host
        .into_iter()
        .map(|(host, ports)| (show_ports(ports), host));
    let line = |(ports, target)| format!("{}{ports} → {target}", protocol.label());
    shown.chain(show_ranges(mapped)).map(line).collect()
}

fn check_line(check: &HealthCheck) -> String {
    let mut line = format!("check {}", check.title());
    if let Some(port) = check.port {
        let _ = write!(line, " at port {port}");
    }
    let _ = write!(line, " every {} s", check.interval.as_secs_f64());
    if check.rises_manually() {
        line.push_str(", out until enabled after a failure");
    }
    if !check.steps.is_empty() {
        let _ = write!(line, ": {}", joined(&check.steps));
    }
    let tls = &check.tls;
    if tls.is_on {
        if let Some(name) = &tls.name {
            let _ = write!(line, ", name {name}");
        }
        if let Some(path) = &tls.cert_file {
            let _ = write!(line, ", client certificate {}", path.display());
        }
        let _ = match (tls.verify, &tls.ca_file) {
            (false, _) => write!(line, ", certificate not verified"),
            (true, None) => write!(line, ", verified by the system's authorities"),
            (true, Some(path)) => write!(line, ", verified by {}", path.display()),
        };
    }
    line
}

fn counted_or_none(count: usize, what: &str) -> String {
    match count {
        0 => format!("no {what}s"),
        _ => counted(count as u64, what),
    }
}
