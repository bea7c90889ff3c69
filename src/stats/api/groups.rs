//! `/api/v1/groups`: server groups, their targets, and how far they have drained.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use serde::Serialize;
#[cfg(test)]
use utoipa::ToSchema;

use super::health::is_failing;
use super::healthchecks::Check;
use super::{Statistics, page_response, seconds};
use crate::config::GroupId;
use crate::groups::{self, Status, StickId};
use crate::proxy::generation::Generation;
use crate::proxy::{End, GroupTraffic};
use crate::stats::request::{Query, Request, quoted};
#[cfg(test)]
use crate::stats::response::Problem;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::KeyParts;

/// A page ends after this many targets; those of health checks count 16 times.
const TARGETS_PER_PAGE: usize = 8_192;
/// Most targets that are listed of one group.
const MAX_TARGETS: usize = 1_000;
/// Beyond so many targets, metrics count only those that have failed.
const MAX_TARGETS_IN_METRICS: usize = 10_000;
/// How long the result of a search for the last sticks is used.
const EXPIRIES_LIFETIME: Duration = Duration::from_secs(1);
/// Most slots of the stick table that such a search reads. In a larger table the last stick is assumed
/// to be new.
const MAX_SEARCHED_SLOTS: usize = 4 << 20;

/// Server groups
///
/// An array, by id. If more follow, the `Link` header names the next page (`rel="next"`).
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/groups", tag = "groups",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most groups on the page; 100 by default. Groups with very many targets make a page shorter."),
        ("after" = Option<u64>, Query, minimum = 0, maximum = 4294967295_u64,
            description = "Only groups with larger ids"),
    ),
    responses(
        (status = 200, description = "A page of groups", body = Vec<ServiceGroup>,
            headers(("Link" = Option<String>, description = "The next page, if there is one"))),
        Refused, Busy)))]
pub fn groups(request: &Request<'_>) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let (limit, after) = (
        query.limit()?,
        query.take("after", |it| request.statistics.group_id(it))?,
    );
    query.finish()?;
    let page = request.statistics.groups_with_services(limit, after);
    Ok(page_response("/api/v1/groups", page, limit, |group| {
        group.group.id
    }))
}

/// One server group
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/groups/{id}", tag = "groups",
    params(("id" = String, Path, example = "0", description = "The group's id, its name, or `SERVICE/NAME`")),
    responses(
        (status = 200, description = "The group", body = ServiceGroup),
        (status = 404, description = "The configuration has no such group",
            body = Problem, content_type = "application/problem+json"),
        Refused, Busy)))]
pub fn group(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let id = request.statistics.group_id(request.path_parameter).ok();
    match id
        .and_then(|id| request.statistics.group(id))
        .map(|it| request.statistics.with_service(it))
    {
        Some(group) => Ok(Response::json(&group)),
        None => {
            let id = quoted(request.path_parameter);
            let detail = format!("the configuration has no group {id}");
            Err(Response::problem(404, detail))
        }
    }
}

/// A server group. Counters begin at the start of the process and continue over reloads.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Group {
    /// N of `[groups.N]`.
    pub id: u32,
    /// Its name; null if it has none.
    pub name: Option<String>,
    /// Which clients it serves: all (`Up`), known ones (`Draining`) or none (`Disabled`).
    pub status: Status,
    /// Why it has this status; empty if it is Up.
    pub reason: String,
    /// Its share of new clients, compared to other groups.
    pub weight: u32,
    /// How long its share of new clients still grows (`slow_start`); null once it has its full share.
    pub slow_start_seconds_left: Option<f64>,
    /// Whether it gets new clients only if no other group is Up.
    pub backup: bool,
    /// Its targets by listened port, at most 1,000.
    pub targets: Vec<Target>,
    /// How many further targets there are.
    pub targets_left_out: u64,
    /// Sticks of this group.
    pub sticks: u64,
    /// Open connections.
    pub connections: u64,
    /// Most connections through this node (`max_connections`); null without a limit.
    pub max_connections: Option<u64>,
    /// Used connection slots, including connections that are being made; null without a limit. After
    /// the limit was lowered, this may be more than the limit.
    pub places_taken: Option<u64>,
    /// Connections that wait for a slot.
    pub queued: u64,
    /// Connections assigned to this group.
    pub connections_total: u64,
    /// Bytes from clients to its targets.
    pub bytes_in: u64,
    /// Bytes from its targets to clients.
    pub bytes_out: u64,
    /// Its ended connections by reason; only reasons that occurred.
    pub ended: BTreeMap<String, u64>,
    /// Whether it is out of service with no sticks and connections left, for whatever reason.
    pub drained: bool,
    /// How far it has drained; null unless it is Draining.
    pub draining: Option<Draining>,
    /// Its health checks.
    pub healthchecks: Vec<Check>,
    /// Seconds until it has its full share of new clients: 0 from then on; null without `slow_start`.
    #[serde(skip)]
    pub slow_start_seconds: Option<u64>,
    /// Failed connects by distinct target. Only filled for metrics.
    #[serde(skip)]
    pub connect_failures: BTreeMap<String, u64>,
    /// The source of its traffic counters, with histograms.
    #[serde(skip)]
    pub traffic: GroupTraffic,
}

/// How far a Draining group has drained.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Draining {
    /// Seconds since it began to drain.
    pub for_seconds: f64,
    /// Sticks that are left.
    pub sticks: u64,
    /// Connections that are left.
    pub connections: u64,
    /// When nothing will be left if none of its clients comes back; null if connections may stay open
    /// for any time, or if it has the stick of `key = "everybody"`.
    pub drained_in_at_most_seconds: Option<f64>,
}

/// Where connections to a listened port go.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Target {
    /// The listened port.
    pub port: u16,
    /// Its protocol: `tcp` or `udp`.
    #[cfg_attr(test, schema(example = "tcp"))]
    pub protocol: String,
    /// The target, as configured.
    #[cfg_attr(test, schema(example = "192.0.2.7:5280"))]
    pub target: String,
    /// The address or Unix socket that is tried first now; null if the name does not resolve, or if
    /// it resolves to this proxy itself.
    pub address: Option<String>,
    /// Failed connects to this target.
    pub connect_failures: u64,
}

/// A group with its service.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub(crate) struct ServiceGroup {
    #[serde(flatten)]
    pub group: Group,
    /// The name of its service; absent for the top level of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// How messages name it: `mail/192.0.2.20`, `1 (birch)`.
    label: String,
    /// Whether its health checks have taken it out, or a client's connect has failed in the last minute and none
    /// has worked since.
    failing: bool,
}

impl Statistics {
    /// The id for a parameter that names a group. The error is what was expected.
    pub(super) fn group_id(&self, text: &str) -> Result<u32, String> {
        let found = self
            .sources
            .proxy
            .in_force()
            .groups
            .find_id(text)
            .ok()
            .filter(|_| !text.starts_with('+'));
        found.map(|id| id.0).ok_or_else(|| {
            format!(
                "an integer from 0 to {}, or the name of one group",
                u32::MAX
            )
        })
    }

    fn with_service(&self, group: Group) -> ServiceGroup {
        let generation = self.sources.proxy.in_force();
        let found = generation.groups.get(GroupId(group.id));
        let service = found.and_then(|it| it.settings.service.name.clone());
        let label = found.map_or_else(|| group.id.to_string(), groups::Group::label);
        let failing = found.is_some_and(|it| is_failing(it, self.sources.clock.now()));
        ServiceGroup {
            group,
            service,
            label,
            failing,
        }
    }

    /// [`Statistics::groups_page`] as the API shows it.
    pub(in crate::stats) fn groups_with_services(
        &self,
        limit: usize,
        after: Option<u32>,
    ) -> (Vec<ServiceGroup>, bool) {
        let (groups, has_more) = self.groups_page(limit, after);
        (
            groups.into_iter().map(|it| self.with_service(it)).collect(),
            has_more,
        )
    }

    /// One group.
    pub fn group(&self, id: u32) -> Option<Group> {
        let generation = self.sources.proxy.in_force();
        let group = generation.groups.get(GroupId(id))?;
        Some(self.whole_group(group, &generation))
    }

    /// At most `limit` groups with larger ids than `after`, and whether more follow. Groups with very
    /// many targets make a page shorter, but never empty.
    pub fn groups_page(&self, limit: usize, after: Option<u32>) -> (Vec<Group>, bool) {
        let generation = self.sources.proxy.in_force();
        let groups = generation.groups.iter();
        let mut following = groups
            .filter(|group| after.is_none_or(|after| group.id.0 > after))
            .peekable();
        let (mut page, mut targets) = (Vec::new(), 0);
        while page.len() < limit
            && targets < TARGETS_PER_PAGE
            && let Some(group) = following.next()
        {
            let group = self.whole_group(group, &generation);
            let checks = group.healthchecks.iter();
            targets +=
                group.targets.len() + checks.map(|check| check.targets.len() * 16).sum::<usize>();
            page.push(group);
        }
        (page, following.peek().is_some())
    }

    /// All groups with what metrics show of them.
    pub(in crate::stats) fn group_counts(&self, generation: &Generation) -> Vec<Group> {
        let groups = generation.groups.iter();
        let mut room = MAX_TARGETS_IN_METRICS;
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
            Group {
                connect_failures: all
                    .chain(used.map(|it| (it.configured.to_string(), it.state.failed_connects())))
                    .collect(),
                ..self.counts_of(group)
            }
        });
        counts.collect()
    }

    fn whole_group(&self, group: &groups::Group, generation: &Generation) -> Group {
        let counts = self.counts_of(group);
        let ended = End::ALL.into_iter().zip(counts.traffic.ended);
        let ended = ended.filter(|&(_, count)| count > 0);
        Group {
            reason: group.reason(),
            targets: targets(group),
            targets_left_out: group.targets.count().saturating_sub(MAX_TARGETS) as u64,
            ended: ended.map(|(end, count)| (end.to_string(), count)).collect(),
            draining: self.draining(group, generation, &counts),
            healthchecks: self.checks_of(group.id),
            ..counts
        }
    }

    /// The fields that are cheap to read; lists and the reason stay empty.
    fn counts_of(&self, group: &groups::Group) -> Group {
        let status = group.status();
        let counters = &group.counters;
        let sticks = counters.sticks();
        let traffic = self.sources.proxy.group(group.id);
        let slow_start_left = group.slow_start_left(self.sources.clock.now());
        Group {
            id: group.id.0,
            name: group.name.clone(),
            status,
            reason: String::new(),
            weight: group.share(),
            slow_start_seconds_left: slow_start_left
                .filter(|_| status == Status::Up)
                .map(|left| left.as_secs_f64()),
            backup: group.is_backup(),
            targets: Vec::new(),
            targets_left_out: 0,
            sticks,
            connections: traffic.connections,
            max_connections: group.max_connections,
            places_taken: group.max_connections.map(|_| counters.slots.taken()),
            queued: counters.slots.queued(),
            connections_total: traffic.connections_total,
            bytes_in: traffic.bytes_in,
            bytes_out: traffic.bytes_out,
            ended: BTreeMap::new(),
            drained: status != Status::Up && sticks == 0 && traffic.connections == 0,
            draining: None,
            healthchecks: Vec::new(),
            slow_start_seconds: group
                .slow_start
                .map(|_| slow_start_left.unwrap_or_default().as_secs_f64().ceil() as u64),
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
            .drain_timeout
            .map(|timeout| timeout.saturating_sub(lasted));
        let left = match (counts.connections, counts.sticks) {
            (0, 0) => Some(Duration::ZERO),
            (_, 1..) if self.has_endless_stick(group) => None,
            (0, _) => Some(self.last_stick_expiry(group, generation)),
            (_, 0) => timeout_left,
            // The entries of connections that are cut live for one more `expiration`.
            _ => timeout_left.map(|left| left + group.settings.service.expiration),
        };
        Some(Draining {
            for_seconds: seconds(lasted),
            sticks: counts.sticks,
            connections: counts.connections,
            drained_in_at_most_seconds: left.map(seconds),
        })
    }

    /// Whether the group has the stick that all clients of its service share.
    fn has_endless_stick(&self, group: &groups::Group) -> bool {
        let service = group.settings.service.name.as_deref();
        let key = KeyParts {
            service,
            address: None,
            message: None,
        }
        .to_key();
        let stick = self
            .sources
            .table
            .stick(key.as_ref(), self.sources.clock.now());
        stick.is_some_and(|it| it.group == group.stick_id && it.key.ip.has_endless_stick())
    }

    /// When the last stick of a group without connections expires. The table is searched at most
    /// once a second, for all such groups at once. The age of the result is not subtracted: a client
    /// may have come back meanwhile, and the API says "at most".
    fn last_stick_expiry(&self, group: &groups::Group, generation: &Generation) -> Duration {
        let mut expiries = self
            .last_stick_expiries
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let is_recent = |(at, _): &(Instant, _)| at.elapsed() < EXPIRIES_LIFETIME;
        if !expiries.0.as_ref().is_some_and(is_recent) {
            let groups = generation.groups.iter();
            let draining = groups.filter(|group| group.status() == Status::Draining);
            let ids: BTreeSet<StickId> = draining.map(|it| it.stick_id).collect();
            let now = self.sources.clock.now();
            let table = &self.sources.table;
            let found = table.last_expiries(&ids, MAX_SEARCHED_SLOTS, now);
            expiries.0 = Some((Instant::now(), found));
        }
        let found = expiries.0.as_ref();
        let left = found.and_then(|(_, by_group)| by_group.get(&group.stick_id).copied());
        left.unwrap_or(group.settings.service.expiration)
    }
}

/// When the last sticks of Draining groups expire, and when that was found out.
#[derive(Default)]
pub(super) struct LastStickExpiries(Option<(Instant, BTreeMap<StickId, Duration>)>);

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
