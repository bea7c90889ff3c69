//! Serves `/api/v1/groups`, which shows the server groups, their targets, and the progress of a
//! drain.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::failing::is_failing;
use super::healthchecks::Check;
use super::hosts::{GroupsByHost, HostsInUse};
use super::{Statistics, page_response, seconds};
use crate::config::GroupId;
use crate::groups::{self, Status, StickId};
use crate::proxy::generation::Generation;
use crate::proxy::{End, GroupTraffic};
use crate::stats::request::Request;
#[cfg(test)]
use crate::stats::response::Problem;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::Key;
use crate::stick_table::listing::RemainingSticks;
use crate::util::locks::Lock;
use crate::util::{listed, quoted};

/// The number of targets after which a page of groups ends. Each target of a health check is
/// weighted as 16 targets, because it is listed with its history of results.
const TARGETS_PER_PAGE: usize = 8_192;
/// The maximum number of targets listed for one group.
const MAX_TARGETS: usize = 1_000;
/// The maximum number of targets that are listed in the connect-failure metric although they have
/// had no failure. A target with a failed connect is included regardless of this limit.
const MAX_TARGETS_IN_METRICS: usize = 10_000;
/// How long the result of a scan of the stick table is cached. The scan finds when each draining
/// group's last stick expires.
const EXPIRIES_LIFETIME: Duration = Duration::from_secs(1);
/// The maximum number of hash table slots that are scanned to find when a draining group's last
/// stick expires. For a larger stick table, the service's `expiration` setting is reported instead,
/// as an upper bound. A cluster node then reports no time.
const MAX_SEARCHED_SLOTS: usize = 4 << 20;

/// Lists the server groups
///
/// Returns an array, sorted by id. If more groups follow, the `Link` header names the next page
/// (`rel="next"`).
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/groups", tag = "groups",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most groups on the page; 100 by default. Groups with very many targets make a page shorter."),
        ("after" = Option<u64>, Query, minimum = 0, maximum = 4294967295_u64,
            description = "Only groups with larger ids"),
    ),
    responses(
        (status = 200, description = "A page of groups", body = Vec<Group>,
            headers(("Link" = Option<String>, description = "The next page, if there is one"))),
        Refused, Busy)))]
pub fn groups(request: &Request<'_>) -> Result<Response, Response> {
    let read_page = Statistics::groups_page;
    page_response(request, "/api/v1/groups", read_page, |it| it.id)
}

/// Shows one server group
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/groups/{id}", tag = "groups",
    params(("id" = String, Path, description = "The group's id, its name, or `SERVICE/NAME`, as `/api/v1/groups` lists them")),
    responses(
        (status = 200, description = "The group", body = Group),
        (status = 404, description = "The configuration has no such group",
            body = Problem, content_type = "application/problem+json"),
        Refused, Busy)))]
pub fn group(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let statistics = request.statistics;
    let id = statistics.group_id(request.path_parameter).ok();
    match id.and_then(|id| statistics.group(id)) {
        Some(group) => Ok(Response::json(&group)),
        None => {
            let (id, expected) = (quoted(request.path_parameter), statistics.expected_group());
            let detail = format!("found {id}, expected {expected}");
            Err(Response::problem(404, detail))
        }
    }
}

/// The state and counters of a server group. Counters begin when the node starts, and continue
/// across reloads and upgrades.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Group {
    /// The group's id: the N of `[groups.N]`.
    pub id: u32,
    /// The group's name; null if it has none.
    pub name: Option<String>,
    /// Which clients the group serves: all (`Up`), only known clients (`Draining`) or none
    /// (`Disabled`).
    pub status: Status,
    /// The reason for the group's status; empty if the group is Up.
    pub reason: String,
    /// The error of a health check whose latest run has failed; null if there is none, or `reason` has
    /// that error. `reason` keeps the error that took the group out.
    pub latest_check_error: Option<String>,
    /// The group's share of the clients, relative to the other groups.
    pub weight: u32,
    /// Seconds until `slow_start` ends and the group gets its full share of new clients; null if
    /// the group is not in slow start.
    pub slow_start_seconds_left: Option<f64>,
    /// Whether the group is a backup, which gets new clients only if no main group is available.
    pub backup: bool,
    /// The group's target for each listening port, at most 1,000.
    pub targets: Vec<Target>,
    /// Number of targets that are omitted from `targets`.
    pub targets_left_out: u64,
    /// Number of sticks that point to this group.
    pub sticks: u64,
    /// Number of open connections to this group through this node.
    pub connections: u64,
    /// The maximum number of connections to this group through this node (`max_connections`); null
    /// without a limit.
    pub max_connections: Option<u64>,
    /// Number of `max_connections` slots in use, including connections that are still being
    /// established; null without a limit. It can exceed a limit that was just lowered.
    pub places_taken: Option<u64>,
    /// Number of connections that wait because the group has reached `max_connections`.
    pub queued: u64,
    /// Total number of connections that were assigned to this group.
    pub connections_total: u64,
    /// Bytes relayed from clients to the group's targets.
    pub bytes_in: u64,
    /// Bytes relayed from the group's targets to clients.
    pub bytes_out: u64,
    /// Number of the group's ended connections for each reason. Only reasons that have occurred are
    /// listed.
    pub ended: BTreeMap<String, u64>,
    /// Whether the group is Draining or Disabled, for whatever reason, and has no sticks left and
    /// no connections through this node.
    pub drained: bool,
    /// Whether the group is drained, and its server certainly has no other clients of this proxy.
    /// Always false in a cluster, where `tcpffee drain --wait` asks the other nodes.
    pub server_unused: bool,
    /// If the group is drained, the label of another group that still uses the same host; otherwise
    /// null.
    pub server_used_by: Option<String>,
    /// Whether an operator or the configuration has drained or disabled the group.
    pub out_on_purpose: bool,
    /// The progress of the drain; null unless the group is Draining.
    pub draining: Option<Draining>,
    /// The group's health checks, with their results.
    pub healthchecks: Vec<Check>,
    /// The name of the group's service; absent for the service at the top level of the
    /// configuration file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The name by which messages refer to the group, such as `mail/192.0.2.20` or `1 (birch)`.
    pub label: String,
    /// Whether the group's server is failing. Either health checks have taken the group out of
    /// service, or a connect to one of its targets has failed in the last minute, and neither a
    /// connect nor a health check has succeeded at that target since.
    pub failing: bool,
    /// Seconds until `slow_start` ends, rounded up, for the metrics. 0 if the group is not in slow
    /// start, and `None` if `slow_start` is not set.
    #[serde(skip)]
    pub slow_start_seconds: Option<u64>,
    /// Whether the group is a standby, such as a database's replica. Filled only for the metrics, and
    /// only in a service with `key = "everybody"`.
    #[serde(skip)]
    pub standby: Option<bool>,
    /// The number of failed connects for each distinct target. Filled only for the metrics.
    #[serde(skip)]
    pub connect_failures: BTreeMap<String, u64>,
    /// The group's raw traffic counters and histograms, for the metrics.
    #[serde(skip)]
    pub traffic: GroupTraffic,
}

/// The progress of a group that is Draining.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Draining {
    /// Seconds since the group began to drain, or since this node started if that was later.
    pub for_seconds: f64,
    /// Whether the drain may be older than `for_seconds`, because this node found it at its start.
    pub may_be_older: bool,
    /// Number of sticks that still point to the group.
    pub sticks: u64,
    /// Number of connections to the group that are still open on this node.
    pub connections: u64,
    /// Whether another node holds a stick of the group, because that node has reported an open
    /// connection. A report takes up to a sixth of the shortest `expiration`.
    pub held_elsewhere: bool,
    /// The longest time until the group has no sticks or connections, provided that no client
    /// returns. Null if there is no such bound: connections are open and there is no
    /// `drain_timeout`, another node holds a stick, or the group has the stick of
    /// `key = "everybody"`, which never expires.
    pub drained_in_at_most_seconds: Option<f64>,
}

/// The server address to which a group sends the connections of one listening port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Target {
    /// The listening port that clients connect to.
    pub port: u16,
    /// The port's protocol: `tcp` or `udp`.
    #[cfg_attr(test, schema(example = "tcp"))]
    pub protocol: String,
    /// The server's address, as written in the configuration.
    #[cfg_attr(test, schema(example = "192.0.2.7:5280"))]
    pub target: String,
    /// The resolved address or Unix socket that a new connection tries first; null if the host name
    /// does not resolve, or resolves to this proxy itself.
    pub address: Option<String>,
    /// Number of failed connects to this target.
    pub connect_failures: u64,
}

impl Statistics {
    /// Resolves a request parameter that holds a group's id or name to the group's id. The error
    /// describes the valid values.
    pub(super) fn group_id(&self, text: &str) -> Result<u32, String> {
        let found = self
            .sources
            .proxy
            .generation()
            .groups
            .find_id(text)
            .ok()
            .filter(|_| !text.starts_with('+'));
        found.map(|id| id.0).ok_or_else(|| self.expected_group())
    }

    /// Describes the valid ways to name a group, for an error message.
    fn expected_group(&self) -> String {
        let generation = self.sources.proxy.generation();
        let labels = generation.groups.iter().map(groups::Group::label);
        match labels.len() {
            0 => "a group, but the configuration has none".to_owned(),
            _ => format!(
                "the id or name of one group; groups are {}",
                listed(labels, 20)
            ),
        }
    }

    /// Returns the statistics of the group with this id, or `None` if no such group is configured.
    pub fn group(&self, id: u32) -> Option<Group> {
        let generation = self.sources.proxy.generation();
        let group = generation.groups.get(GroupId(id))?;
        Some(self.describer(&generation)(group))
    }

    /// Returns at most `limit` groups with ids above `after`, and whether more groups follow.
    /// Groups with very many targets make a page shorter, but never empty.
    pub fn groups_page(&self, limit: usize, after: Option<u32>) -> (Vec<Group>, bool) {
        let generation = self.sources.proxy.generation();
        let groups = generation.groups.iter();
        let mut following = groups
            .filter(|group| after.is_none_or(|after| group.id.0 > after))
            .peekable();
        let (mut page, mut targets) = (Vec::new(), 0);
        let describe = self.describer(&generation);
        while page.len() < limit
            && targets < TARGETS_PER_PAGE
            && let Some(group) = following.next()
        {
            let group = describe(group);
            let checks = group.healthchecks.iter();
            targets +=
                group.targets.len() + checks.map(|check| check.targets.len() * 16).sum::<usize>();
            page.push(group);
        }
        (page, following.peek().is_some())
    }

    /// Returns all groups, with only the fields filled that the metrics need.
    pub(in crate::stats) fn group_counts(&self, generation: &Generation) -> Vec<Group> {
        let groups = generation.groups.iter();
        let mut room = MAX_TARGETS_IN_METRICS;
        let now = self.sources.clock.now();
        let is_well =
            |it: &&groups::Group| !it.settings.healthchecks.is_empty() && !is_failing(it, now);
        let well = LazyCell::new(|| GroupsByHost::new(generation.groups.iter().filter(is_well)));
        let counts = groups.map(|group| {
            let all = group
                .targets
                .views()
                .take(room)
                .map(|it| (it.configured.to_string(), 0));
            room = room.saturating_sub(group.targets.count());
            let used = group
                .targets
                .all_used()
                .map(|(_, it)| it)
                .filter(|it| it.state.failed_connects() > 0);
            let key = group.settings.service.client_key(self.sources.key_type);
            Group {
                standby: key
                    .is_everybody()
                    .then(|| self.is_standby(group, generation, &well)),
                connect_failures: all
                    .chain(used.map(|it| (it.configured.to_string(), it.state.failed_connects())))
                    .collect(),
                ..self.counts_of(group)
            }
        });
        counts.collect()
    }

    /// Returns whether checks keep the group out only because another server has the active role. The
    /// group's server must answer these checks, and pass the checks of another service. Without that
    /// second proof, a wrong answer may come from a broken server. `well` has the groups that pass.
    fn is_standby(
        &self,
        group: &groups::Group,
        generation: &Generation,
        well: &GroupsByHost<'_>,
    ) -> bool {
        let mut of_service = generation.groups.of_service(group.service);
        !group.is_out_on_purpose_anywhere()
            && !group.state().is_held
            && self.sources.health.fails_only_by_wrong_answers(group.id)
            && of_service.any(|it| it.id != group.id && it.status() == Status::Up)
            && well
                .sharing_with(group)
                .any(|it| it.service != group.service)
    }

    /// Returns a function that gives all statistics of a group. The function examines the other groups
    /// and the open sessions at most once, and only for a drained group.
    fn describer(&self, generation: &Generation) -> impl Fn(&groups::Group) -> Group {
        let in_use = LazyCell::new(|| {
            let groups = generation.groups.iter();
            GroupsByHost::new(
                groups.filter(|it| it.status() == Status::Up || !self.counts_of(it).drained),
            )
        });
        // A connection outlives a reload that removes its group, or gives the group another address.
        let connected = LazyCell::new(|| self.sources.proxy.servers_in_use().map(HostsInUse::new));
        move |group| {
            let mut whole = self.whole_group(group, generation);
            if whole.drained {
                whole.server_used_by = in_use.sharing_with(group).next().map(groups::Group::label);
                whole.server_unused = whole.server_used_by.is_none()
                    && self.sources.cluster.is_none()
                    && connected.as_ref().is_ok_and(|it| !it.has_host_of(group));
            }
            whole
        }
    }

    fn whole_group(&self, group: &groups::Group, generation: &Generation) -> Group {
        let counts = self.counts_of(group);
        let ended = End::ALL.into_iter().zip(counts.traffic.ended);
        let ended = ended.filter(|&(_, count)| count > 0);
        Group {
            reason: group.reason(),
            latest_check_error: self.sources.latest_check_error(group),
            targets: targets(group),
            targets_left_out: group.targets.count().saturating_sub(MAX_TARGETS) as u64,
            ended: ended.map(|(end, count)| (end.to_string(), count)).collect(),
            draining: self.draining(group, generation, &counts),
            healthchecks: self.checks_of(group.id),
            ..counts
        }
    }

    /// Returns a group's statistics with only the fields that are cheap to read. The lists and
    /// `reason` stay empty.
    fn counts_of(&self, group: &groups::Group) -> Group {
        let status = group.status();
        let counters = &group.counters;
        let sticks = counters.sticks();
        let traffic = self.sources.proxy.group(group.id);
        let now = self.sources.clock.now();
        let slow_start_left = group.slow_start_left(now);
        Group {
            id: group.id.0,
            name: group.settings.name.clone(),
            status,
            reason: String::new(),
            latest_check_error: None,
            weight: group.share(),
            slow_start_seconds_left: slow_start_left
                .filter(|_| status == Status::Up)
                .map(|left| left.as_secs_f64()),
            backup: group.is_backup(),
            targets: Vec::new(),
            targets_left_out: 0,
            sticks,
            connections: traffic.connections,
            max_connections: group.settings.max_connections,
            places_taken: group
                .settings
                .max_connections
                .map(|_| counters.slots.taken()),
            queued: counters.slots.queued(),
            connections_total: traffic.connections_total,
            bytes_in: traffic.bytes_in,
            bytes_out: traffic.bytes_out,
            ended: BTreeMap::new(),
            drained: status != Status::Up && sticks == 0 && traffic.connections == 0,
            server_unused: false,
            server_used_by: None,
            out_on_purpose: group.is_out_on_purpose_anywhere(),
            draining: None,
            healthchecks: Vec::new(),
            service: group.settings.service.name.clone(),
            label: group.label(),
            failing: is_failing(group, now),
            slow_start_seconds: group
                .settings
                .slow_start
                .map(|_| slow_start_left.unwrap_or_default().as_secs_f64().ceil() as u64),
            standby: None,
            connect_failures: BTreeMap::new(),
            traffic,
        }
    }

    fn draining(
        &self,
        group: &groups::Group,
        generation: &Generation,
        counts: &Group,
    ) -> Option<Draining> {
        if counts.status != Status::Draining {
            return None;
        }
        let now = self.sources.clock.now();
        let since = group.counters.draining_since().unwrap_or(now);
        let lasted = now.since(since);
        let timeout_left = group
            .settings
            .drain_timeout
            .map(|timeout| timeout.saturating_sub(lasted));
        let is_cluster = self.sources.cluster.is_some();
        let needs_scan = counts.sticks > 0 && (is_cluster || counts.connections == 0);
        let sticks = needs_scan
            .then(|| self.remaining_sticks(group, generation))
            .flatten();
        let held_elsewhere = sticks.is_some_and(|it| it.retainers != 0);
        let expiration = group.settings.service.expiration;
        let left = match (counts.connections, counts.sticks) {
            (0, 0) => Some(Duration::ZERO),
            // Without a scan, it is unknown whether another node holds a stick.
            (_, 1..) if held_elsewhere || (is_cluster && sticks.is_none()) => None,
            (_, 1..) if self.has_endless_stick(group) => None,
            (0, _) => Some(sticks.map_or(expiration, |it| it.left)),
            (_, 0) => timeout_left,
            // After `drain_timeout` has cut the connections, their sticks live for another
            // `expiration`.
            _ => timeout_left.map(|left| left + expiration),
        };
        Some(Draining {
            for_seconds: seconds(lasted),
            may_be_older: !self.milestones.locked().has_seen_begin(since),
            sticks: counts.sticks,
            connections: counts.connections,
            held_elsewhere,
            drained_in_at_most_seconds: left.map(seconds),
        })
    }

    /// Returns whether the group has a stick that never expires. With `key = "everybody"`, all
    /// clients of a service share one such stick.
    fn has_endless_stick(&self, group: &groups::Group) -> bool {
        let key = Key::of_everybody(group.settings.service.name.as_deref());
        let stick = self
            .sources
            .table
            .stick(key.as_ref(), self.sources.clock.now());
        stick.is_some_and(|it| it.group == group.stick_id && it.key.ip.has_endless_stick())
    }

    /// Returns when the last stick of a draining group expires, and which other nodes hold its sticks.
    /// Returns `None` if the table is too large, or the drain is newer than the last scan.
    ///
    /// The stick table is scanned at most once a second, for all draining groups together. The age of
    /// a cached result is not subtracted, because a client may have renewed its stick since, and the
    /// API promises an upper bound.
    fn remaining_sticks(
        &self,
        group: &groups::Group,
        generation: &Generation,
    ) -> Option<RemainingSticks> {
        let mut expiries = self.last_stick_expiries.locked();
        let is_recent = |(at, _): &(Instant, _)| at.elapsed() < EXPIRIES_LIFETIME;
        if !expiries.0.as_ref().is_some_and(is_recent) {
            let groups = generation.groups.iter();
            let draining = groups.filter(|group| group.status() == Status::Draining);
            let ids: BTreeSet<StickId> = draining.map(|it| it.stick_id).collect();
            let now = self.sources.clock.now();
            let table = &self.sources.table;
            let found = table.last_remaining(&ids, MAX_SEARCHED_SLOTS, now);
            expiries.0 = Some((Instant::now(), found));
        }
        let found = expiries.0.as_ref();
        found.and_then(|(_, by_group)| by_group.get(&group.stick_id).copied())
    }
}

/// Caches the time until each Draining group's last stick expires, together with the time at which
/// the stick table was scanned.
#[derive(Default)]
pub(super) struct LastStickExpiries(Option<(Instant, BTreeMap<StickId, RemainingSticks>)>);

fn targets(group: &groups::Group) -> Vec<Target> {
    let targets = group.targets.views().take(MAX_TARGETS);
    targets
        .map(|it| Target {
            port: it.port.number(),
            protocol: it.port.protocol().as_str().to_owned(),
            target: it.configured.to_string(),
            address: it.endpoint.map(|endpoint| endpoint.to_string()),
            connect_failures: it.failed_connects,
        })
        .collect()
}
