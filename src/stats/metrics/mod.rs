//! `/metrics`: the statistics for Prometheus, in its text format 0.0.4.
//!
//! Each metric is one row of a table: its name, its meaning, and how it is read from the types of the
//! [`api`](super::api). `docs/METRICS.md` is written from these rows.

mod checks; // health checks
mod cluster; // the Raft groups, and how this node serves clients in the cluster
mod format; // the text format, and what a row is
mod groups; // groups and their targets
mod node; // the node as a whole

use std::collections::BTreeMap;

use super::api::Statistics;
use super::api::groups::Group;
use super::api::health::HealthStatus;
use super::api::healthchecks::Check;
use super::api::overview::Overview;
use super::api::raft::Raft;
use super::request::Request;
use super::response::Response;
#[cfg(test)]
use super::spec::document::{Busy, Refused};
use crate::health::Durations;
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::proxy::{End, GroupTraffic, PortTraffic, View};
use format::Text;

pub use format::MAX_SERIES;

/// Metrics for Prometheus
#[cfg_attr(test, utoipa::path(get, path = "/metrics", tag = "node",
    responses(
        (status = 200, description = "Prometheus' text format 0.0.4", body = String,
            content_type = "text/plain; version=0.0.4; charset=utf-8"),
        Refused, Busy)))]
pub(super) fn metrics(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let is_ready = request.statistics.decide_ready().ready;
    let text = Snapshot::take(request.statistics).text(is_ready, Some(request.statistics));
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(Response::ok(content_type, text.into_bytes()))
}

/// Everything that metrics are read from, at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// `/api/v1/`.
    pub overview: Overview,
    /// The status of `/api/v1/health`.
    pub is_healthy: bool,
    /// Connections by port. [`OTHER_PORT`](crate::proxy::OTHER_PORT) has the sum of those that are not
    /// counted one by one.
    pub ports: BTreeMap<Port, PortTraffic>,
    /// Connections that ended before they had a group, in the order of [`End::ALL`].
    pub ended_without_group: [u64; End::ALL.len()],
    /// The groups, without their lists of targets and checks.
    pub groups: Vec<Group>,
    /// The traffic of groups that are not configured any more.
    pub other_groups: GroupTraffic,
    /// The health checks, without their last results.
    pub checks: Vec<Check>,
    /// How long health checks took.
    pub check_durations: Durations,
    /// `/api/v1/raft`.
    pub raft: Raft,
}

impl Snapshot {
    fn take(statistics: &Statistics) -> Snapshot {
        let proxy = &statistics.sources.proxy;
        let generation = proxy.in_force();
        Snapshot {
            overview: statistics.overview(),
            is_healthy: statistics.health().status == HealthStatus::Ok,
            ports: proxy.ports(),
            ended_without_group: End::ALL.map(|end| proxy.ended_without_group(end)),
            groups: statistics.group_counts(&generation),
            other_groups: proxy.groups_except(&generation.groups),
            checks: statistics.check_counts(),
            check_durations: statistics.sources.health.durations(),
            raft: statistics.raft(),
        }
    }

    /// The metrics in Prometheus' text format. Readiness is no part of a snapshot, as it depends on
    /// the past: here a healthy node counts as ready.
    pub fn to_text(&self) -> String {
        self.text(self.is_healthy, None)
    }

    fn text(&self, is_ready: bool, statistics: Option<&Statistics>) -> String {
        let mut text = Text::default();
        let proxy = statistics.map(|it| &it.sources.proxy);
        text.names
            .extend(proxy.iter().flat_map(|it| names(&it.in_force())));
        let services = statistics.map_or_else(
            || vec![(&self.overview.totals).into()],
            Statistics::services,
        );
        text.write(node::READY, &[(&[], &is_ready)]);
        text.write(node::METRICS, &[(&[], self)]);
        text.write(
            node::KEYS_MISSING,
            &[(&[], &proxy.map_or(0, View::keys_missing))],
        );
        text.write(groups::SERVICES, &[(&[], &services)]);
        groups::write(self, &mut text);
        text.write(checks::METRICS, &[(&[], self)]);
        cluster::write(&self.raft, &mut text);
        text.finish()
    }
}

/// For [`Text::names`].
fn names(generation: &Generation) -> Vec<(String, Vec<(&'static str, String)>)> {
    let groups = generation.groups.iter().map(|group| {
        let name = group.name.clone().filter(|_| !group.settings.is_numbered());
        let labels = [
            ("name", name),
            ("service", group.settings.service.name.clone()),
        ];
        (
            group.id.to_string(),
            labels
                .into_iter()
                .filter_map(|(label, it)| Some((label, it?)))
                .collect(),
        )
    });
    let peers = generation.config.peers.iter();
    groups
        .chain(peers.map(|it| (it.mac_address.to_string(), vec![("host", it.host.clone())])))
        .collect()
}
