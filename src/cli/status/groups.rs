//! The tables of services and groups in `tcpffee status`.

use serde::Deserialize;

use super::Rates;
use crate::cli::output::{Table, cut, duration, escaped, left, right};
use crate::config::GroupId;
use crate::util::counted;

/// If a node has more groups than this, `status` by default lists only the groups that need
/// attention, and at most this many.
pub(super) const MAX_LISTED_GROUPS: usize = 40;
/// The maximum line width, in characters, in the list of groups that need attention.
const MAX_WIDTH: usize = 120;
const MAX_PORTS_WIDTH: usize = 30;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub name: Option<String>,
    ports: String,
    groups: u64,
    #[serde(skip)]
    groups_up: u64,
    #[serde(skip)]
    groups_failing: u64,
    sticks: u64,
    connections: u64,
    takes_new_clients: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Group {
    pub id: u32,
    name: Option<String>,
    service: Option<String>,
    label: String,
    status: String,
    reason: String,
    failing: bool,
    targets: Vec<Target>,
    sticks: u64,
    connections: u64,
    max_connections: Option<u64>,
    queued: u64,
    pub connections_total: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    drained: bool,
    draining: Option<Draining>,
    healthchecks: Vec<Check>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Check {
    targets: Vec<CheckTarget>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CheckTarget {
    target: String,
    last_result: Option<String>,
    last_error: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Target {
    target: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Draining {
    drained_in_at_most_seconds: Option<f64>,
}

/// Counts each service's groups by the word that the table of groups shows. The API's own counts
/// overlap, because a failing group can have the status Up.
pub(super) fn count_groups(services: &mut [Service], groups: impl Iterator<Item = Group>) {
    for group in groups {
        if let Some(service) = services.iter_mut().find(|it| it.name == group.service) {
            service.groups_up += u64::from(group.shown_status() == "Up");
            service.groups_failing += u64::from(group.failing);
        }
    }
}

pub(super) fn service_table(services: &[Service]) -> Vec<String> {
    let numbers = ["UP", "FAILING", "STICKS", "CONNECTIONS"].map(right);
    let columns = ["SERVICE", "PORTS"]
        .map(left)
        .into_iter()
        .chain(numbers)
        .chain([left("")]);
    let row = |it: &Service| {
        vec![
            escaped(it.name.as_deref().unwrap_or("-")),
            cut(&it.ports, MAX_PORTS_WIDTH),
            format!("{} of {}", it.groups_up, it.groups),
            it.groups_failing.to_string(),
            it.sticks.to_string(),
            it.connections.to_string(),
            if it.takes_new_clients {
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
pub(super) fn troubled_groups_table(groups: &[Group], rates: Option<&Rates<'_>>) -> Vec<String> {
    let mut wrong = Vec::from_iter(
        groups
            .iter()
            .filter(|it| it.status != "Up" || it.failing || it.queued > 0),
    );
    wrong.sort_by_key(|it| !it.failing);
    let well = groups.len() - wrong.len();
    let more = wrong.len().saturating_sub(MAX_LISTED_GROUPS);
    wrong.truncate(MAX_LISTED_GROUPS);
    let lines = if wrong.is_empty() {
        Vec::new()
    } else {
        group_table(wrong, rates)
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

pub(super) fn group_table(mut groups: Vec<&Group>, rates: Option<&Rates<'_>>) -> Vec<String> {
    let has_services = groups.iter().any(|it| it.service.is_some());
    let has_numbers = groups.is_empty() || groups.iter().any(|it| it.number().is_some());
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
        row.extend(has_numbers.then(|| group.number().map_or("-".to_owned(), |id| id.to_string())));
        row.extend([
            escaped(group.name.as_deref().unwrap_or("")),
            escaped(group.shown_status()),
            group.sticks.to_string(),
            group.connections.to_string(),
        ]);
        row.extend(rates.iter().flat_map(|rates| rates.of_group(group)));
        row.push(group.reason());
        row
    };
    groups.sort_by_key(|it| (&it.service, it.number().is_none(), it.number(), &it.name));
    let rows: Vec<Vec<String>> = groups.into_iter().map(row).collect();
    Table::new(columns).lines(&rows)
}

impl Group {
    /// Returns the group's number for display. Returns `None` if the id is a hash of the group's
    /// name, because such an id means nothing to an operator.
    fn number(&self) -> Option<u32> {
        Some(self.id).filter(|&id| !GroupId(id).may_be_derived() || self.name.is_none())
    }

    /// Returns the word for the STATUS column. The status alone does not tell a dead server from
    /// one that an operator has taken out.
    fn shown_status(&self) -> &str {
        if self.failing {
            "Failing"
        } else {
            &self.status
        }
    }

    /// Returns the health page's warning about the status of this failing group, in the words of
    /// the table. Returns `None` for any other warning.
    pub fn reworded_warning(&self, warning: &str) -> Option<String> {
        let (label, status) = (&self.label, &self.status);
        (self.failing && warning.starts_with(&format!("group {label} is {status}: ")))
            .then(|| format!("group {} is Failing: {}", escaped(label), self.reason()))
    }

    /// Returns the error of a check that has just failed, unless the group's reason has that error.
    /// The reason dates from the moment when the check took the group out.
    fn latest_check_error(&self) -> Option<String> {
        let targets = self.healthchecks.iter().flat_map(|it| &it.targets);
        let mut failed = targets.filter(|it| it.last_result.as_deref() == Some("failed"));
        failed.find_map(|it| {
            let error = it.last_error.as_deref()?;
            (!self.reason.contains(error))
                .then(|| escaped(&format!("latest check of {}: {error}", it.target)))
        })
    }

    pub fn matches(&self, filter: &str) -> bool {
        let filter = filter.to_lowercase();
        let names = [&self.label]
            .into_iter()
            .chain(&self.name)
            .chain(&self.service);
        let mut texts = names.chain(self.targets.iter().map(|it| &it.target));
        self.status.to_lowercase() == filter
            || (self.failing && filter == "failing")
            || texts.any(|it| it.to_lowercase().contains(&filter))
    }

    /// Returns the group's REASON cell: the cause of its status, the progress of a drain, and the
    /// number of queued connections.
    fn reason(&self) -> String {
        let mut parts = Vec::new();
        if !self.reason.is_empty() {
            parts.push(escaped(&self.reason));
        } else if self.failing {
            parts.push("its server has failed clients in the last minute".to_owned());
        }
        parts.extend(self.latest_check_error());
        if self.failing {
            // Show no drain progress, because the cause is a failed server, not an operator's
            // drain.
        } else if self.drained {
            parts.push("drained".to_owned());
        } else if let Some(draining) = &self.draining {
            let end = draining
                .drained_in_at_most_seconds
                .map_or_else(String::new, |seconds| {
                    format!(
                        ", empty in {} if no client returns",
                        duration(seconds.ceil())
                    )
                });
            parts.push(format!(
                "{}, {} left{end}",
                counted(self.sticks, "stick"),
                counted(self.connections, "connection")
            ));
        }
        if let Some(max) = self.max_connections.filter(|_| self.queued > 0) {
            let wait = counted(self.queued, "connection");
            parts.push(format!("{wait} waiting for one of its {max} places"));
        }
        parts.join("; ")
    }
}
