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
use std::sync::atomic::Ordering;

use super::api::Statistics;
use super::api::groups::Group;
use super::api::health::HealthStatus;
use super::api::healthchecks::Check;
use super::api::overview::Overview;
use super::api::raft::Raft;
use super::api::services::ServiceSummary;
use super::api::virtual_ips::VirtualIpState;
use super::request::Request;
use super::response::Response;
#[cfg(test)]
use super::spec::document::{Busy, Refused};
use crate::config::ListFile;
use crate::health::Durations;
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::proxy::{End, GroupTraffic, PortTraffic};
use crate::util::event_log::Timestamp;
use format::{Names, Text};

/// Returns the metrics for Prometheus
#[cfg_attr(test, utoipa::path(get, path = "/metrics", tag = "node",
    responses(
        (status = 200, description = "Prometheus' text format 0.0.4", body = String,
            content_type = "text/plain; version=0.0.4; charset=utf-8"),
        Refused, Busy)))]
pub(super) fn metrics(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let text = Snapshot::take(request.statistics).to_text();
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(Response::ok(content_type, text.into_bytes()))
}

/// A copy of the statistics, taken at one moment, from which the metrics are read.
#[derive(Clone, Debug)]
struct Snapshot {
    /// The node's totals, as `/api/v1/` shows them.
    pub overview: Overview,
    /// Whether `/api/v1/health` reports the node as healthy.
    pub is_healthy: bool,
    /// Whether `/api/v1/ready` reports that the node should get traffic.
    pub is_ready: bool,
    /// The number of sessions that a crash has left behind, for each action that this node took.
    pub lost_sessions: [(&'static str, u64); 3],
    /// The virtual IPs of the cluster.
    pub virtual_ips: Vec<VirtualIpState>,
    /// The files of `allow_file` and `deny_file`.
    pub lists: Vec<List>,
    /// The services, as `/api/v1/services` shows them.
    pub services: Vec<ServiceSummary>,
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
    /// The labels that give groups and nodes readable names.
    pub names: Names,
}

/// A file of `allow_file` or `deny_file`, as it was when it was read.
#[derive(Clone, Debug)]
struct List {
    path: String,
    networks: u64,
    modified: Timestamp,
}

impl List {
    fn of(file: ListFile) -> List {
        let content = file.content();
        List {
            path: file.path.display().to_string(),
            networks: content.count as u64,
            modified: Timestamp(content.modified),
        }
    }
}

impl Snapshot {
    fn take(statistics: &Statistics) -> Snapshot {
        let proxy = &statistics.sources.proxy;
        let generation = proxy.generation();
        let recovered = &proxy.lasting().recovered;
        Snapshot {
            is_ready: statistics.decide_ready().ready,
            overview: statistics.overview(),
            is_healthy: statistics.health().status == HealthStatus::Ok,
            lost_sessions: [
                ("reset_at_client", &recovered.reset_at_client),
                ("reset_at_server", &recovered.reset_at_server),
                ("continued", &recovered.continued),
            ]
            .map(|(action, count)| (action, count.load(Ordering::Relaxed))),
            virtual_ips: statistics.virtual_ip_states(),
            lists: Vec::from_iter(generation.config.list_files().into_values().map(List::of)),
            services: statistics.services(),
            ports: proxy.ports(),
            ended_without_group: End::ALL.map(|end| proxy.ended_without_group(end)),
            groups: statistics.group_counts(&generation),
            other_groups: proxy.groups_except(&generation.groups),
            checks: statistics.check_counts(),
            check_durations: statistics.sources.health.durations(),
            raft: statistics.raft(),
            names: names(&generation),
        }
    }

    /// Returns the metrics in Prometheus' text format.
    fn to_text(&self) -> String {
        let mut text = Text::default();
        text.names.clone_from(&self.names);
        text.write_one(node::METRICS, self);
        groups::write(self, &mut text);
        text.write_one(checks::METRICS, self);
        cluster::write(&self.raft, &mut text);
        text.finish()
    }
}

/// Returns the extra labels for [`Text::names`]: the name and service of each group, and the host
/// of each peer.
fn names(generation: &Generation) -> Names {
    let groups = generation.groups.iter().map(|group| {
        let name = group
            .settings
            .name
            .clone()
            .filter(|_| !group.settings.is_numbered());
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
