//! The tables of services and groups in `tcpffee status`.

use super::Rates;
use crate::cli::output::{Table, cut, duration, escaped, left, right};
use crate::config::GroupId;
use crate::groups::Status;
use crate::health::CheckState;
use crate::stats::api::groups::{Draining, Group};
use crate::stats::api::healthchecks::Check;
use crate::stats::api::services::ServiceSummary;
use crate::util::counted;

/// If a node has more groups than this, `status` by default lists only the groups that need
/// attention, and at most this many.
pub(super) const MAX_LISTED_GROUPS: usize = 40;
/// The maximum line width, in characters, in the list of groups that need attention.
const MAX_WIDTH: usize = 120;
const MAX_PORTS_WIDTH: usize = 30;

/// Counts each service's groups again, by the word that the table of groups shows. The API's own
/// counts overlap, because a failing group can have the status Up.
pub(super) fn count_groups(services: &mut [ServiceSummary], groups: &[Group]) {
    for service in services {
        let own = || groups.iter().filter(|it| it.service == service.name);
        let up = own()
            .filter(|it| it.status == Status::Up && !it.failing)
            .count();
        let failing = own().filter(|it| it.failing).count();
        (service.groups_up, service.groups_failing) = (up as u64, failing as u64);
    }
}

pub(super) fn service_table(services: &[ServiceSummary]) -> Vec<String> {
    let numbers = ["UP", "FAILING", "STICKS", "CONNECTIONS"].map(right);
    let columns = ["SERVICE", "PORTS"]
        .map(left)
        .into_iter()
        .chain(numbers)
        .chain([left("")]);
    let row = |it: &ServiceSummary| {
        vec![
            escaped(it.name.as_deref().unwrap_or("-")),
            cut(&it.ports, MAX_PORTS_WIDTH),
            format!("{} of {}", it.groups_up, it.groups),
            it.groups_failing.to_string(),
            it.sticks.to_string(),
            it.connections.to_string(),
            if it.resets_clients {
                "resets all clients"
            } else if it.takes_new_clients {
                ""
            } else {
                "refuses new clients"
            }
            .to_owned(),
        ]
    };
    Table::new(columns.collect()).lines(&Vec::from_iter(services.iter().map(row)))
}

/// Returns the table for a node with many groups. It lists only groups that are not Up, are failing
/// or have queued connections, and ends with a count of the remaining groups.
pub(super) fn troubled_groups_table(
    groups: &[Group],
    rates: Option<&Rates<'_>>,
    in_cluster: bool,
) -> Vec<String> {
    let mut wrong = Vec::from_iter(
        groups
            .iter()
            .filter(|it| it.status != Status::Up || it.failing || it.queued > 0),
    );
    wrong.sort_by_key(|it| !it.failing);
    let well = groups.len() - wrong.len();
    let more = wrong.len().saturating_sub(MAX_LISTED_GROUPS);
    wrong.truncate(MAX_LISTED_GROUPS);
    let lines = if wrong.is_empty() {
        Vec::new()
    } else {
        group_table(wrong, rates, in_cluster)
    };
    let mut lines = Vec::from_iter(lines.iter().map(|line| cut(line, MAX_WIDTH)));
    let more = (more > 0).then(|| format!("{more} more like these, and "));
    lines.push(format!(
        "not listed: {}{} without trouble; see `tcpffee status --filter TEXT`, or --all",
        more.unwrap_or_default(),
        counted(well as u64, "group")
    ));
    lines
}

pub(super) fn group_table(
    mut groups: Vec<&Group>,
    rates: Option<&Rates<'_>>,
    in_cluster: bool,
) -> Vec<String> {
    let has_services = groups.iter().any(|it| it.service.is_some());
    let has_numbers = groups.is_empty() || groups.iter().any(|it| number(it).is_some());
    let mut columns = Vec::from_iter(has_services.then(|| left("SERVICE")));
    if has_numbers {
        columns.extend([right("GROUP"), left("NAME")]);
    } else {
        columns.push(left("GROUP"));
    }
    columns.push(left("STATUS"));
    columns.extend(["STICKS", "CONNECTIONS"].map(right));
    if rates.is_some() {
        columns.extend(["NEW/S", "IN/S", "OUT/S"].map(right));
    }
    columns.push(left("REASON"));
    let row = |group: &Group| {
        let service = || escaped(group.service.as_deref().unwrap_or("-"));
        let mut row = Vec::from_iter(has_services.then(service));
        row.extend(has_numbers.then(|| number(group).map_or("-".to_owned(), |id| id.to_string())));
        row.extend([
            escaped(group.name.as_deref().unwrap_or("")),
            shown_status(group),
            group.sticks.to_string(),
            group.connections.to_string(),
        ]);
        row.extend(rates.iter().flat_map(|rates| rates.of_group(group)));
        row.push(reason(group, in_cluster));
        row
    };
    groups.sort_by_key(|it| (&it.service, number(it).is_none(), number(it), &it.name));
    let rows: Vec<Vec<String>> = groups.into_iter().map(row).collect();
    Table::new(columns).lines(&rows)
}

/// Returns the group's number for display. Returns `None` if the id is a hash of the group's
/// name, because such an id means nothing to an operator.
fn number(group: &Group) -> Option<u32> {
    Some(group.id).filter(|&id| !GroupId(id).may_be_derived() || group.name.is_none())
}

/// Returns the word for the STATUS column. The status alone does not tell a dead server from
/// one that an operator has taken out.
fn shown_status(group: &Group) -> String {
    if group.failing {
        "Failing".to_owned()
    } else {
        group.status.to_string()
    }
}

/// Returns the warning about the status of a failing group, in the words of the table.
pub(super) fn failing_warning(group: &Group, in_cluster: bool) -> String {
    format!(
        "group {} is Failing: {}",
        escaped(&group.label),
        reason(group, in_cluster)
    )
}

/// Returns whether `--filter` selects the group.
pub(super) fn matches(group: &Group, filter: &str) -> bool {
    let filter = filter.to_lowercase();
    let names = [&group.label]
        .into_iter()
        .chain(&group.name)
        .chain(&group.service);
    let is_failing = |it: &Check| it.observation == CheckState::Failing;
    let mut texts = names.chain(group.targets.iter().map(|it| &it.target));
    group.status.to_string().eq_ignore_ascii_case(&filter)
        || (filter == "failing" && (group.failing || group.healthchecks.iter().any(is_failing)))
        || (filter == "backup" && group.backup)
        || texts.any(|it| it.to_lowercase().contains(&filter))
}

/// Describes a group that has no clients here. A plain "drained" means that its server has none at all.
fn drained(group: &Group) -> String {
    if group.server_unused {
        return "drained".to_owned();
    }
    let other = group.server_used_by.as_deref().map(escaped);
    let other = other.map(|label| format!(", but group {label} uses the server"));
    format!("no client left on this node{}", other.unwrap_or_default())
}

/// Describes what is left of a draining group. A cluster node counts only its own connections, and
/// learns of the other nodes' connections with a delay.
fn drain_progress(group: &Group, draining: &Draining, in_cluster: bool) -> String {
    let sticks = counted(group.sticks, "stick");
    let connections = counted(group.connections, "connection");
    let (left, proviso) = if in_cluster {
        let left = format!("{sticks} left, {connections} on this node");
        (left, " or is connected to another node")
    } else {
        (format!("{sticks}, {connections} left"), "")
    };
    match draining.drained_in_at_most_seconds {
        Some(seconds) => {
            let time = duration(seconds.ceil());
            format!("{left}, empty in {time} if no client returns{proviso}")
        }
        None if draining.held_elsewhere => format!("{left}, and some on other nodes"),
        None => left,
    }
}

/// Returns the group's REASON cell: the cause of its status, the progress of a drain, and the
/// number of queued connections.
fn reason(group: &Group, in_cluster: bool) -> String {
    let mut parts = Vec::new();
    if !group.reason.is_empty() {
        parts.push(escaped(&group.reason));
    } else if group.failing {
        parts.push("its server has failed clients in the last minute".to_owned());
    }
    parts.extend(group.latest_check_error.as_deref().map(escaped));
    if group.failing && !(group.drained && group.out_on_purpose) {
        // Show no drain progress, because the cause is a failed server, not an operator's
        // drain.
    } else if group.drained {
        parts.push(drained(group));
    } else if let Some(draining) = &group.draining {
        parts.push(drain_progress(group, draining, in_cluster));
    } else if in_cluster && group.status == Status::Disabled {
        parts.push(format!(
            "{} on this node",
            counted(group.connections, "connection")
        ));
    }
    if let Some(max) = group.max_connections.filter(|_| group.queued > 0) {
        let wait = counted(group.queued, "connection");
        parts.push(format!("{wait} waiting for one of its {max} places"));
    }
    parts.join("; ")
}
