//! Serves `/metrics`: the statistics in Prometheus' text format 0.0.4.
//!
//! Each metric is one row in a constant table, with a name, a help text, and a function that reads
//! the value from the types of the [`api`](super::api). `docs/METRICS.md` is generated from these
//! rows.

mod checks; // metrics of the health checks
mod cluster; // metrics of the Raft groups, and of this node's work in the cluster
mod format; // writes Prometheus' text format, and defines `Metric`
mod groups; // metrics of services, groups and targets
mod node; // metrics of the proxy, the stick table and the process

#[cfg(test)]
mod tests;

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

/// Returns the metrics for Prometheus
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

/// A copy of the statistics, taken at one moment, from which the metrics are read.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The node's totals, as `/api/v1/` shows them.
    pub overview: Overview,
    /// Whether `/api/v1/health` reports the node as healthy.
    pub is_healthy: bool,
    /// The connection counters of each listening port. The entry
    /// [`OTHER_PORT`](crate::proxy::OTHER_PORT) holds the sum for all ports that are not counted
    /// separately.
    pub ports: BTreeMap<Port, PortTraffic>,
    /// The number of connections that ended before they got a group, for each reason in the order
    /// of [`End::ALL`].
    pub ended_without_group: [u64; End::ALL.len()],
    /// The counters of each group, without its lists of targets and health checks.
    pub groups: Vec<Group>,
    /// The summed traffic of the groups that are no longer configured.
    pub other_groups: GroupTraffic,
    /// The health checks with their targets, without the history of results.
    pub checks: Vec<Check>,
    /// Histograms of how long health checks took, for each kind of check.
    pub check_durations: Durations,
    /// The state of the Raft groups, as `/api/v1/raft` shows it.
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

    /// Returns the metrics in Prometheus' text format. A snapshot does not contain the node's
    /// readiness, so `tcpffee_ready` gets the value of `is_healthy`.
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
        text.write_one(node::READY, &is_ready);
        text.write_one(node::METRICS, self);
        text.write_one(node::KEYS_MISSING, &proxy.map_or(0, View::keys_missing));
        text.write_one(
            node::LOST_SESSIONS,
            proxy.map_or(&Default::default(), |it| &it.lasting().recovered),
        );
        let virtual_ips = statistics.map(Statistics::virtual_ip_states);
        text.write_one(node::VIRTUAL_IPS, &virtual_ips.unwrap_or_default());
        text.write_one(groups::SERVICES, &services);
        let failing = groups::failing(self, statistics);
        text.write_one(groups::FAILING, &failing);
        groups::write(self, &mut text);
        text.write_one(checks::METRICS, self);
        cluster::write(&self.raft, &mut text);
        text.finish()
    }
}

/// Returns the extra labels for [`Text::names`]: the name and service of each group, and the host
/// of each peer.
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
