//! Defines the metrics of services, groups and targets.

use super::Snapshot;
use super::format::{MAX_SERIES, Metric, OTHER, Series, Text, counter, gauge, histogram};
use crate::groups::Status;
use crate::proxy::{End, GroupTraffic};
use crate::stats::api::groups::Group;
use crate::stats::api::services::ServiceSummary;

/// The value of the label `group` for connections that ended before they got a group.
const NO_GROUP: &str = "none";

const GROUPS: &[Metric<Snapshot>] = &[
    gauge(
        "tcpffee_service_groups",
        "Groups of a service; the top-level service has an empty label.",
        |node, out| by_service(node, out, |it| it.groups),
    ),
    gauge(
        "tcpffee_service_groups_up",
        "Groups of a service that are Up.",
        |node, out| by_service(node, out, |it| it.groups_up),
    ),
    gauge(
        "tcpffee_group_failing",
        "Whether a group is shown as Failing: its checks keep it out, or its server refuses clients, hangs up or is silent.",
        |node, out| by_group(node, out, |group| Some(group.failing.into())),
    ),
    gauge(
        "tcpffee_group_standby",
        "Whether a group is a standby, such as a replica: another group is Up, and the server answers its failing checks \
         and passes those of another service. Only if the key is everybody.",
        |node, out| by_group(node, out, |group| group.standby.map(u64::from)),
    ),
    gauge(
        "tcpffee_group_status",
        "1 for a group's current status, 0 for the other statuses.",
        |node, out| {
            for status in [Status::Up, Status::Draining, Status::Disabled] {
                let series = node.groups.iter().map(|group| {
                    let labels = [group.id.to_string(), group.name.clone().unwrap_or_default()];
                    (labels, u64::from(group.status == status))
                });
                let series: Vec<_> = series.collect();
                let name = status.to_string();
                let fixed = [("status", name.as_str())];
                out.limited(MAX_SERIES, ["group", "name"], &fixed, &series, None);
            }
        },
    ),
    gauge("tcpffee_group_sticks", "Sticks of a group.", |node, out| {
        by_group(node, out, |group| Some(group.sticks))
    }),
    gauge(
        "tcpffee_group_connections",
        "Open connections of a group.",
        |node, out| by_group(node, out, |group| Some(group.connections)),
    ),
    gauge(
        "tcpffee_group_queued",
        "Connections queued because their group has reached max_connections.",
        |node, out| by_group(node, out, |group| Some(group.queued)),
    ),
    gauge(
        "tcpffee_group_places_taken",
        "Used slots of a group that has max_connections. Connects in progress count too.",
        |node, out| by_group(node, out, |group| group.places_taken),
    ),
    gauge(
        "tcpffee_group_max_connections",
        "Limit on a group's connections (max_connections), if set.",
        |node, out| by_group(node, out, |group| group.max_connections),
    ),
    gauge(
        "tcpffee_group_slow_start_seconds",
        "Seconds until a group has its full share of new clients; only with slow_start.",
        |node, out| by_group(node, out, |group| group.slow_start_seconds),
    ),
    counter(
        "tcpffee_target_connect_failures_total",
        "Failed connects to a target; each retry counts.",
        |node, out| {
            let series = node.groups.iter().flat_map(|group| {
                let targets = group.connect_failures.iter();
                targets.map(|(target, &count)| ([group.id.to_string(), target.clone()], count))
            });
            let series: Vec<_> = series.collect();
            out.limited(MAX_SERIES, ["group", "target"], &[], &series, None);
        },
    ),
    counter(
        "tcpffee_connections_ended_total",
        "Ended connections, by reason and by their last group.",
        |node, out| {
            for (end, count) in End::ALL.iter().zip(node.ended_without_group) {
                out.add(&[("group", NO_GROUP), ("reason", end.as_str())], count);
            }
            for (group, traffic) in traffic_by_group(node, &others(node)) {
                for end in End::ALL {
                    let count = Some(traffic.ended(end)).filter(|&count| count > 0);
                    out.add(&[("group", &group), ("reason", end.as_str())], count);
                }
            }
        },
    ),
];

const TRAFFIC: &[Metric<GroupTraffic>] = &[
    counter(
        "tcpffee_group_connections_total",
        "Connections assigned to a group, even if the target refused them.",
        |traffic, out| out.value(traffic.connections_total),
    ),
    counter(
        "tcpffee_group_traffic_bytes_total",
        "Relayed bytes. The direction 'in' is to targets, and 'out' is to clients.",
        |traffic, out| {
            out.add(&[("direction", "in")], traffic.bytes_in);
            out.add(&[("direction", "out")], traffic.bytes_out);
        },
    ),
    histogram(
        "tcpffee_group_connect_duration_seconds",
        "How long successful connects to targets took.",
        |traffic, out| out.durations(&[], &traffic.connect_time),
    ),
    histogram(
        "tcpffee_group_session_duration_seconds",
        "Duration of the connections that reached a target, from accept to end.",
        |traffic, out| out.durations(&[], &traffic.session_time),
    ),
];

pub fn write(node: &Snapshot, text: &mut Text) {
    text.write_one(GROUPS, node);
    let others = others(node);
    let traffic = traffic_by_group(node, &others);
    let labels: Vec<_> = traffic
        .iter()
        .map(|(group, _)| [("group", group.as_str())])
        .collect();
    let sources = labels.iter().zip(&traffic);
    let sources: Vec<_> = sources
        .map(|(labels, (_, traffic))| (&labels[..], *traffic))
        .collect();
    text.write(TRAFFIC, &sources);
}

/// Returns the value of the `group` label and the traffic for each of the first `MAX_SERIES`
/// groups. Appends `others`, the sum of the remaining groups, if those have had connections.
fn traffic_by_group<'a>(
    node: &'a Snapshot,
    others: &'a GroupTraffic,
) -> Vec<(String, &'a GroupTraffic)> {
    let own = node.groups.iter().take(MAX_SERIES);
    let own = own.map(|group| (group.id.to_string(), &group.traffic));
    let others = (others.connections_total > 0).then(|| (OTHER.to_owned(), others));
    own.chain(others).collect()
}

/// Sums the traffic of all groups without their own series: groups that are no longer configured,
/// and groups beyond `MAX_SERIES`.
fn others(node: &Snapshot) -> GroupTraffic {
    let mut sum = node.other_groups.clone();
    for group in node.groups.iter().skip(MAX_SERIES) {
        sum += &group.traffic;
    }
    sum
}

fn by_service(node: &Snapshot, out: &mut Series<'_>, value: fn(&ServiceSummary) -> u64) {
    for service in &node.services {
        out.add(
            &[("service", service.name.as_deref().unwrap_or_default())],
            value(service),
        );
    }
}

fn by_group(node: &Snapshot, out: &mut Series<'_>, value: fn(&Group) -> Option<u64>) {
    let groups = node.groups.iter();
    let series: Vec<_> = groups
        .filter_map(|group| Some(([group.id.to_string()], value(group)?)))
        .collect();
    out.limited(MAX_SERIES, ["group"], &[], &series, None);
}
