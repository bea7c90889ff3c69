//! Serves `/api/v1/health`, which reports whether this node is healthy, with reasons and warnings.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::raft::Raft;
use super::virtual_ips::{UNHELD_ADVICE, keepalived_warning};
use super::{Sources, Statistics, cluster_health};
use crate::config;
use crate::groups::{Group, Status};
use crate::health::IgnoredPorts;
use crate::logging::Program;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::stats::request::{Access, Request};
#[cfg(test)]
use crate::stats::response::Problem;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::Refused;
use crate::stick_table::replicated::ops::VERSION;
use crate::util::clock::Millis;
use crate::util::counted;
use crate::util::node_hosts::with_hosts;

/// The maximum number of lines about one kind of problem. An extra line gives the number of omitted
/// lines.
const MAX_LINES: usize = 20;
/// The health page warns that the stick table is nearly full when it reaches this percentage of
/// `stick_table_max_entries`.
const NEARLY_FULL_PERCENT: u64 = 95;

/// Reports whether this node is healthy
///
/// This page is meant for monitoring. All nodes can be unhealthy at once and still serve clients,
/// so route traffic by `/api/v1/ready` instead. The page is also served for OPTIONS, including
/// `OPTIONS /`, which is HAProxy's default check. If the `Host` header is not an accepted name
/// (`stats_hosts`), the response shows only the status.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/health", tag = "node",
    responses(
        (status = 200, description = "It is healthy", body = Health),
        (status = 503, description = "It is unhealthy. As a problem document: the server is overloaded",
            content((Health = "application/json"), (Problem = "application/problem+json"))),
        Refused)))]
pub fn health(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let mut health = request.statistics.health();
    if request.access == Access::StatusOnly {
        health.warnings.clear();
        hide_reasons(&mut health.reasons);
    }
    Ok(probe_response(&health, health.status == HealthStatus::Ok))
}

/// Builds the JSON response of the health or readiness page. The HTTP status is 200 if `is_ok`, and
/// otherwise 503, because load balancers read only the status.
pub(super) fn probe_response(body: &impl Serialize, is_ok: bool) -> Response {
    let response = Response::json(body).with_status(if is_ok { 200 } else { 503 });
    response.with_header("Allow", "GET, HEAD, OPTIONS")
}

/// Replaces the reasons with a note that they are hidden. This is for requests whose `Host` header
/// is not an accepted name of this host ([`Access::StatusOnly`]).
pub(super) fn hide_reasons(reasons: &mut Vec<String>) {
    if !reasons.is_empty() {
        let text = "not shown, because the Host header names another server (see stats_hosts)";
        *reasons = vec![text.to_owned()];
    }
}

/// Whether this node is healthy, with reasons and warnings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Health {
    /// The node's health: `ok` (HTTP status 200) or `unhealthy` (HTTP status 503).
    pub status: HealthStatus,
    /// Why the node is unhealthy; empty if the node is healthy.
    pub reasons: Vec<String>,
    /// Problems that need an operator's attention, but do not make the node unhealthy.
    #[cfg_attr(test, schema(value_type = Vec<String>))]
    pub warnings: Vec<Warning>,
}

/// A warning of the health page. The API shows only its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Warning {
    pub text: String,
    #[serde(skip)]
    pub topic: Topic,
}

/// The subject of a warning, by which `tcpffee status` avoids repeating its table of groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Topic {
    /// The group with this id is not Up.
    StatusOfGroup(u32),
    /// A group fails its clients, or more groups have trouble than the page lists.
    Groups,
    /// Something that the table of groups does not show.
    #[default]
    #[serde(other)]
    Other,
}

/// Whether a node is healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum HealthStatus {
    /// The node is healthy, although it may have warnings.
    Ok,
    /// The node is unhealthy. The field `reasons` explains why.
    #[default]
    Unhealthy,
}

impl Statistics {
    /// Returns this node's health status, with the reasons and warnings.
    pub fn health(&self) -> Health {
        let generation = self.sources.proxy.generation();
        let is_rejoining = self.is_rejoining();
        let raft = self.raft();
        let mut reasons = Vec::new();
        if self.sources.proxy.is_stopping() {
            reasons.push("the process is stopping".to_owned());
        }
        if !generation.config.is_witness {
            reasons.extend(unserved_ports(&generation));
        }
        if !is_rejoining {
            let cluster = self.sources.cluster.as_ref();
            let is_unsteady = cluster.is_some_and(|it| it.node.speed().is_unsteady);
            reasons.extend(cluster_health::reasons(&raft, is_unsteady));
            reasons.extend(cluster.and_then(|it| it.lost_majority()));
            let resets = cluster.map(|it| it.resets_by_missing_groups(&generation.groups));
            reasons.extend(limited(
                resets.unwrap_or_default(),
                |line| line,
                "groups differ",
            ));
        }
        let node = self.sources.cluster.as_ref().map(|cluster| &cluster.node);
        if node.is_some_and(|node| node.fallback().has_claims() && !node.phase().is_alone()) {
            reasons.push("the cluster lacks clients that this node has served alone".to_owned());
        }
        if node.is_some_and(|node| node.is_behind_others()) {
            reasons.push("another node has not passed on what it has served alone".to_owned());
        }
        if node.is_some_and(|node| node.replica().newest_version() > VERSION)
            || self.sources.health.has_skipped_commands()
        {
            let text = "this node has skipped commands of a newer tcpffee, so its clients may get wrong \
                        servers: stop it, move its Raft directory away, and install the newer version";
            reasons.push(text.to_owned());
        }
        let disagreements = self.sources.health.disagreements();
        reasons.extend(limited(disagreements, |line| line, "health checks"));
        Health {
            status: if reasons.is_empty() {
                HealthStatus::Ok
            } else {
                HealthStatus::Unhealthy
            },
            reasons: reasons.into_iter().map(with_hosts).collect(),
            warnings: self.warnings(&generation, &raft),
        }
    }

    fn warnings(&self, generation: &Generation, raft: &Raft) -> Vec<Warning> {
        let failed = failed_targets(generation, self.sources.clock.now()).into_iter();
        let others = self.other_warnings(generation, raft).into_iter();
        groups_not_up(&self.sources, generation)
            .chain(failed.map(|text| (text, Topic::Groups)))
            .chain(others.map(|text| (text, Topic::Other)))
            .map(|(text, topic)| Warning {
                text: with_hosts(text),
                topic,
            })
            .collect()
    }

    fn other_warnings(&self, generation: &Generation, raft: &Raft) -> Vec<String> {
        let mut warnings = Vec::new();
        let not_running = self.sources.health.not_running();
        warnings.extend(limited(
            not_running,
            |line| line,
            "health checks cannot start",
        ));
        warnings.extend(limited(
            self.sources.health.ignored_ports(),
            |ignored| ignored_ports_warning(generation, ignored),
            "services have ports that the health checks ignore",
        ));
        warnings.extend(unresolved_names(generation));
        warnings.extend(limited(
            generation.config.warnings_without_servers(),
            |line| line,
            "services have no server",
        ));
        warnings.extend(limited(
            self.sources.proxy.address_warnings(),
            |line| line,
            "warnings about names",
        ));
        warnings.extend(generation.warnings());
        let unheld = self.watch_virtual_ips().into_iter();
        warnings.extend(unheld.map(|(_, line)| format!("{line}; {UNHELD_ADVICE}")));
        warnings.extend(keepalived_warning(&generation.config));
        warnings.extend(self.evacuation.warnings());
        let last_problems = self.reloads().last_problems.clone();
        if let Some(first) = last_problems.first() {
            let more = match last_problems.len() {
                1 => String::new(),
                count => format!(" (and {} more)", count - 1),
            };
            warnings.push(format!("the last reload was refused: {first}{more}"));
        }
        let path = self.sources.config_path.as_ref();
        warnings.extend(path.and_then(|it| self.file.warning(it, self.sources.proxy.generation())));
        if let Some(error) = self.saves().last_error {
            warnings.push(format!("the last save of the stick table failed: {error}"));
        }
        let table = &self.sources.table;
        warnings.extend(
            full_table_warning(table.entries(), table.settings().max_entries as u64).map(|line| {
                line + &largest_service_suffix(generation, |it| {
                    generation
                        .groups
                        .of_service(it.config.id)
                        .map(|it| it.counters.sticks())
                        .sum()
                })
            }),
        );
        let proxy = &self.sources.proxy;
        let (open, most) = (proxy.connections(), proxy.max_connections());
        // Warn if the process has reached `max_connections`. Do not count the busiest service's UDP
        // sessions that have had just one exchange, because they are closed to make room for new
        // clients. These are the only sessions that a new client of that service can replace.
        let largest = generation.services.iter().max_by_key(|it| it.load.open());
        if open >= most + largest.map_or(0, |it| it.udp_finished() as u64) {
            warnings.push(format!(
                "max_connections is reached ({open} open connections): new clients wait{}",
                largest_service_suffix(generation, |it| it.load.open() as u64)
            ));
        }
        warnings.extend(full_services(generation));
        warnings.extend(full_groups(generation));
        warnings.extend(self.recent_warnings());
        let peers = self
            .sources
            .cluster
            .iter()
            .flat_map(|it| it.unresolved_peers());
        warnings.extend(peers.map(|peer| format!("the name of node {peer} does not resolve")));
        warnings.extend(cluster_health::slow_parts(self.sources.cluster.as_ref()));
        warnings.extend(cluster_health::warnings(raft));
        warnings.extend(cluster_health::lost_members(raft, &self.peers()));
        warnings.extend(generation.config.missing_secret_warning().map(String::from));
        warnings
    }
}

/// Returns a reason for the health page if a listening port has no group that is Up. New clients of
/// such a port would be refused.
fn unserved_ports(generation: &Generation) -> Option<String> {
    let mut groups = generation.groups.iter();
    if groups.all(|group| group.status() != Status::Up) {
        return Some("no group is Up".to_owned());
    }
    let (ports, counts): (Vec<_>, Vec<_>) = generation.unserved().into_iter().unzip();
    let (ports, count) = (ports.join("; "), counts.into_iter().sum::<usize>());
    if count == 0 {
        return None;
    }
    let ports = match ports.char_indices().nth(200) {
        Some((cut, _)) => format!("{}… ({count} in all)", &ports[..cut]),
        None => ports,
    };
    let word = if count == 1 { "port" } else { "ports" };
    Some(format!(
        "no group that is Up has a target for {word} {ports}"
    ))
}

fn groups_not_up(
    sources: &Sources,
    generation: &Generation,
) -> impl Iterator<Item = (String, Topic)> {
    let groups = generation.groups.iter();
    let with_status = groups.map(|group| (group, group.status()));
    let not_up = Vec::from_iter(with_status.filter(|&(_, status)| status != Status::Up));
    let line = |&(group, status): &(&Group, _)| {
        let text = format!("{} is {status}: {}", group.title(), group.reason());
        sources.with_latest_error(group, text)
    };
    let lines = limited(&not_up, line, "groups are not Up");
    let listed = not_up.into_iter().take(MAX_LINES);
    let topics = listed.map(|(group, _)| Topic::StatusOfGroup(group.id.0));
    lines.into_iter().zip(topics.chain([Topic::Groups]))
}

/// Returns a warning for each group with a target that has recently refused a connect or let it
/// time out, and has accepted no client and passed no check since. Another warning names a target
/// that hangs up.
fn failed_targets(generation: &Generation, now: Millis) -> Vec<String> {
    let line = |group: &Group| {
        let mut recent = group.shown_failed_targets(now);
        let (port, target, failure) = recent.next()?;
        let (title, target) = (group.title(), &target.configured);
        let what = if failure.is_silence() {
            "does not answer"
        } else {
            "refuses"
        };
        let more = match recent.count() as u64 {
            0 => String::new(),
            count => format!("; {} too", counted(count, "other port")),
        };
        Some(format!(
            "{title}: {target} {what} the clients of port {port}: {}{more}{}",
            failure.error,
            generation
                .groups
                .stranded_advice(group, 0, Program::Plain, now)
        ))
    };
    let hang_up = |group: &Group| {
        let (port, target) = group.hanging_up(now).next()?;
        Some(format!(
            "{}: {} hangs up on the clients of port {port}: it closes their connections without a byte",
            group.title(),
            target.configured
        ))
    };
    limited(
        generation
            .groups
            .iter()
            .flat_map(|it| [line(it), hang_up(it)])
            .flatten(),
        |line| line,
        "groups fail their clients",
    )
}

/// Returns the warning about ports that the servers have not opened yet. The node stays healthy and
/// ready, because the other ports work, and another node would do no better.
fn ignored_ports_warning(generation: &Generation, ignored: IgnoredPorts) -> String {
    let mut services = generation.config.services.iter();
    let service = services.find(|it| it.id == ignored.service);
    let (word, pronoun) = match ignored.ports.len() {
        1 => ("port", "it"),
        _ => ("ports", "them"),
    };
    format!(
        "health checks ignore {}{word} {}{} until half of the servers have opened {pronoun} ({})",
        ignored.protocol.label(),
        config::show_ports(ignored.ports),
        service.map_or_default(|it| it.suffix()),
        ignored.example
    )
}

/// Returns a warning for each host name that has not resolved to an address yet. The names are
/// those of targets, and those in the `discover` settings of services.
fn unresolved_names(generation: &Generation) -> Vec<String> {
    let mut lines = BTreeSet::new();
    for service in &generation.config.services {
        let mut groups = generation.groups.of_service(service.id);
        if let Some(host) = service.discovered_name()
            && !groups.any(|it| it.settings.discovered_ip().is_some())
        {
            lines.insert(format!(
                "{}discover: {host} does not resolve",
                service.prefix()
            ));
        }
    }
    for group in generation.groups.iter() {
        let targets = group.targets.firsts().map(|(_, it)| it);
        let without_address =
            targets.filter(|target| !target.has_endpoint() && !target.is_own_listener());
        for target in without_address {
            if let config::TargetAddr::Name { host, .. } = &target.configured {
                lines.insert(format!("{}: {host} does not resolve", group.title()));
            }
        }
    }
    limited(lines, |line| line, "names do not resolve")
}

fn full_table_warning(entries: u64, most: u64) -> Option<String> {
    if most == 0 {
        return None; // the cluster has not agreed on a limit yet
    }
    if entries >= most {
        return Some(format!(
            "the stick table is full ({most} sticks): new clients are refused or replace others \
             (stick_table_full); raise stick_table_max_entries"
        ));
    }
    let is_nearly_full = entries.saturating_mul(100) >= most.saturating_mul(NEARLY_FULL_PERCENT);
    is_nearly_full.then(|| {
        format!(
            "the stick table is nearly full: {entries} of {most} sticks; raise \
             stick_table_max_entries"
        )
    })
}

/// Returns a suffix for a warning about a limit that all services share. The suffix names the
/// service with the highest `usage`. It is empty if there is only one service.
fn largest_service_suffix(generation: &Generation, usage: impl Fn(&Service) -> u64) -> String {
    let largest = generation.services.iter().max_by_key(|it| usage(it));
    let Some(service) = largest.filter(|_| generation.config.has_several_services()) else {
        return String::new();
    };
    format!(
        "; {} has {}, and gives way to the others",
        service.config.title(),
        usage(service)
    )
}

fn full_services(generation: &Generation) -> Vec<String> {
    let line = |service: &Arc<Service>| {
        let max = service.reached_limit()?;
        Some(format!(
            "{} is full (max_service_connections = {max}): new clients wait",
            service.config.title()
        ))
    };
    limited(
        generation.services.iter().filter_map(line),
        |line| line,
        "services are full",
    )
}

/// Returns a warning for each group that has reached `max_connections` and has connections waiting.
fn full_groups(generation: &Generation) -> Vec<String> {
    let has_waiting = |group: &&Group| group.counters.slots.queued() > 0;
    let line = |group: &Group| {
        let (title, max) = (group.title(), group.settings.max_connections.unwrap_or(0));
        let queued = group.counters.slots.queued();
        format!("{title} is full (max_connections = {max}); waiting connections: {queued}")
    };
    let full = generation.groups.iter().filter(has_waiting);
    limited(full, line, "groups are full")
}

/// Formats the first [`MAX_LINES`] items with `line`. If items are omitted, appends a line with
/// their number and the text `more`, such as "3 more groups are full".
pub(super) fn limited<T>(
    items: impl IntoIterator<Item = T>,
    line: impl Fn(T) -> String,
    more: &str,
) -> Vec<String> {
    let mut items = items.into_iter();
    let mut lines: Vec<String> = items.by_ref().take(MAX_LINES).map(line).collect();
    let left_out = items.count();
    if left_out > 0 {
        lines.push(format!("{left_out} more {more}"));
    }
    lines
}
