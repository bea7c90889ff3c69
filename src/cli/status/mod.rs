//! `tcpffee status`: prints the state of the node, once or every second.

mod cluster; // the lines about the cluster
mod groups; // the tables of services and groups

use std::io::IsTerminal;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::output::{bytes, duration, escaped, print, print_error, try_print};
use crate::config::StateDir;
use crate::control::command::Query;
use crate::stats::api::groups::Group;
use crate::stats::api::health::{Health, HealthStatus, Topic, Warning};
use crate::stats::api::overview::{Overview, Totals, Udp};
use crate::stats::api::services::ServiceSummary;
use crate::util::counted;
use cluster::{Cluster, node_name};
use groups::{
    MAX_LISTED_GROUPS, count_groups, failing_warning, group_table, matches, service_table,
    troubled_groups_table,
};

/// The time between two updates of `status --watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The escape sequence that clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// The options of `tcpffee status` that select the groups to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct GroupFilter {
    /// Only groups whose service, name or target contains TEXT, or whose status is TEXT; `failing`
    /// and `backup` select such groups
    #[arg(long, value_name = "TEXT", value_hint = clap::ValueHint::Other)]
    filter: Option<String>,
    /// List all groups; by default, if there are more than 40, only those that need attention are
    /// listed
    #[arg(long)]
    all: bool,
}

/// Prints the state of the node. With `watch`, repeats every second until Ctrl-C.
pub(crate) fn show_status(
    state: &StateDir,
    filter: &GroupFilter,
    json: bool,
    watch: bool,
) -> ExitCode {
    let process = RunningProcess::new(state);
    if watch {
        return watch_status(&process, filter, json);
    }
    match Snapshot::request(&process, filter) {
        Ok(snapshot) => {
            print(&snapshot.text(&process, filter, json, None));
            match snapshot.node.is_healthy() {
                true => Exit::Done.into(),
                false => Exit::Refused.into(),
            }
        }
        Err(failure) => failure.print(),
    }
}

fn watch_status(process: &RunningProcess, filter: &GroupFilter, json: bool) -> ExitCode {
    let is_terminal = std::io::stdout().is_terminal();
    let mut previous: Option<Snapshot> = None;
    loop {
        let start = Instant::now();
        let snapshot = Snapshot::request(process, filter);
        let text = match &snapshot {
            Ok(snapshot) => snapshot.text(process, filter, json, previous.as_ref()),
            Err(failure) => failure.lines.join("\n"),
        };
        let text = match json {
            // Print errors to standard error, so that programs find only JSON on standard output.
            true if snapshot.is_err() => {
                print_error(&text);
                String::new()
            }
            true => format!("{text}\n"),
            false if is_terminal => format!("{CLEAR}{text}\n"),
            false => format!("{text}\n\n"),
        };
        if try_print(&text).is_err() {
            return Exit::Done.into(); // the reader of standard output has gone
        }
        previous = snapshot.ok();
        thread::sleep(WATCH_INTERVAL.saturating_sub(start.elapsed()));
    }
}

/// The state of the node at one moment.
struct Snapshot {
    /// The response of the running process, as `--json` prints it.
    json: Value,
    /// The parsed fields that the text output shows.
    node: Node,
}

impl Snapshot {
    fn request(process: &RunningProcess, filter: &GroupFilter) -> Result<Snapshot, Failure> {
        let mut groups = Vec::new();
        let response = process.request(Query::Status, &mut |progress| {
            let group = progress.data.as_ref().and_then(|data| data.get("group"));
            groups.extend(group.cloned());
        })?;
        let mut data = response.data.unwrap_or_default();
        let unexpected = |error| Failure::bad_response("status", &error);
        let mut node = Node::read(&data, &groups).map_err(unexpected)?;
        if let Some(text) = &filter.filter {
            let all = std::mem::take(&mut node.groups).into_iter().zip(groups);
            (node.groups, groups) = all.filter(|(group, _)| matches(group, text)).unzip();
        }
        let json = json!({
            "overview": data["overview"].take(),
            "groups": groups,
            "health": data["health"].take(),
            "cluster": data["cluster"].take(),
        });
        Ok(Snapshot { json, node })
    }

    fn text(
        &self,
        process: &RunningProcess,
        filter: &GroupFilter,
        json: bool,
        previous: Option<&Snapshot>,
    ) -> String {
        match json {
            true => self.json.to_string(),
            false => process.with_options(
                &self
                    .node
                    .table(filter, previous.map(|previous| &previous.node)),
            ),
        }
    }
}

/// The response of the running process. Fields that an older process does not send get their defaults.
#[derive(Debug, Deserialize)]
struct Node {
    overview: Overview,
    #[serde(default)]
    services: Vec<ServiceSummary>,
    /// The log filter in force, unless it is the default.
    log_filter: Option<String>,
    #[serde(skip)]
    groups: Vec<Group>,
    health: Health,
    /// The topic of each warning in `health`.
    #[serde(default)]
    warning_topics: Vec<Topic>,
    cluster: Option<Cluster>,
}

/// Returns the status line about UDP, or `None` if the node has no UDP ports and no UDP sessions.
fn udp_line(udp: &Udp) -> Option<String> {
    (udp.ports + udp.sessions > 0).then(|| {
        format!(
            "udp          {}, {} unanswered; datagrams: {} in, {} out, {} dropped",
            counted(udp.sessions, "session"),
            udp.unanswered,
            udp.datagrams_in,
            udp.datagrams_out,
            udp.datagrams_dropped
        )
    })
}

impl Node {
    /// Reads the final response of the running process, and the groups that came before it.
    fn read(response: &Value, groups: &[Value]) -> serde_json::Result<Node> {
        let mut node = Node::deserialize(response)?;
        node.groups = groups
            .iter()
            .map(Group::deserialize)
            .collect::<Result<_, _>>()?;
        count_groups(&mut node.services, &node.groups);
        for (warning, &topic) in node.health.warnings.iter_mut().zip(&node.warning_topics) {
            warning.topic = topic;
        }
        Ok(node)
    }

    fn is_healthy(&self) -> bool {
        self.health.status == HealthStatus::Ok
    }

    fn is_in_cluster(&self) -> bool {
        self.overview.node.is_some()
    }

    fn warning_line(&self, warning: &Warning) -> String {
        let mut failing = self.groups.iter().filter(|it| it.failing);
        let group = failing.find(|it| warning.topic == Topic::StatusOfGroup(it.id));
        let text = group.map_or_else(
            || escaped(&warning.text),
            |it| failing_warning(it, self.is_in_cluster()),
        );
        format!("  warning: {text}")
    }

    /// Returns the whole text output of `tcpffee status`. It includes rates if `previous` holds an
    /// earlier state.
    fn table(&self, filter: &GroupFilter, previous: Option<&Node>) -> String {
        let rates = previous.and_then(|previous| Rates::between(previous, self));
        let (health, rates) = (&self.health, rates.as_ref());
        let is_short = self.groups.len() > MAX_LISTED_GROUPS && *filter == GroupFilter::default();
        // With many groups or a filter, leave out the warnings that the table of groups shows too.
        let has_all_warnings = self.groups.len() <= MAX_LISTED_GROUPS && filter.filter.is_none();
        let warnings = health
            .warnings
            .iter()
            .filter(|it| has_all_warnings || it.topic == Topic::Other);
        let mut head = vec![self.title()];
        head.extend(
            health
                .reasons
                .iter()
                .map(|it| format!("  reason: {}", escaped(it))),
        );
        head.extend(warnings.map(|it| self.warning_line(it)));
        let cluster = Vec::from_iter(self.cluster.iter().flat_map(Cluster::lines));
        if self.overview.witness {
            return [head, self.node_lines(), cluster].concat().join("\n");
        }
        let (mut parts, in_cluster) = (vec![head], self.is_in_cluster());
        if self
            .services
            .iter()
            .any(|it| it.name.is_some() || self.groups.len() > MAX_LISTED_GROUPS)
        {
            parts.push(service_table(&self.services));
        }
        parts.extend(is_short.then(|| troubled_groups_table(&self.groups, rates, in_cluster)));
        parts.push(
            self.totals(rates)
                .into_iter()
                .chain(udp_line(&self.overview.totals.udp))
                .chain(self.node_lines())
                .chain(cluster)
                .collect(),
        );
        match &filter.filter {
            Some(text) if self.groups.is_empty() => {
                parts.push(vec![format!("no group matches {text:?}")])
            }
            _ => parts.extend(
                (!is_short).then(|| group_table(self.groups.iter().collect(), rates, in_cluster)),
            ),
        }
        parts.join(&String::new()).join("\n")
    }

    /// Returns a line for each virtual IP, and one for a log filter that is not the default.
    fn node_lines(&self) -> Vec<String> {
        let addresses = self.overview.virtual_ips.iter().map(|(ip, &is_held)| {
            let verb = if is_held { "holds" } else { "does not hold" };
            let too = if is_held { " too" } else { "" };
            let others = self
                .overview
                .virtual_ips_elsewhere
                .get(ip)
                .into_iter()
                .flatten();
            let others =
                String::from_iter(others.map(|it| format!("; node {} holds it{too}", escaped(it))));
            format!("virtual IP   this node {verb} {}{others}", escaped(ip))
        });
        let log = self
            .log_filter
            .iter()
            .map(|it| format!("log filter   {}", escaped(it)));
        addresses.chain(log).collect()
    }

    fn title(&self) -> String {
        let overview = &self.overview;
        format!(
            "tcpffee {}, {}: {}, up {}, generation {}",
            escaped(&overview.version),
            match &overview.node {
                Some(node) => {
                    let kind = if overview.witness { "witness" } else { "node" };
                    format!("{kind} {}", node_name(node, overview.host.as_deref()))
                }
                None => "standalone".to_owned(),
            },
            if self.is_healthy() {
                "healthy"
            } else {
                "unhealthy"
            },
            duration(overview.uptime_seconds),
            overview.generation,
        )
    }

    fn totals(&self, rates: Option<&Rates<'_>>) -> [String; 3] {
        let (totals, sticks) = (&self.overview.totals, &self.overview.sticks);
        let rate = |field: fn(&Totals) -> u64, show: fn(f64) -> String| {
            let rate = rates.map(|it| it.rate(field(&it.previous.overview.totals), field(totals)));
            rate.map_or(String::new(), |rate| format!(" ({}/s)", show(rate)))
        };
        let accepted = rate(|totals| totals.accepted, |rate| format!("{rate:.1}"));
        let refusals = crate::proxy::End::ALL
            .into_iter()
            .filter(|it| it.is_refusal());
        let refused = match refusals
            .filter_map(|it| totals.ended.get(it.as_str()))
            .sum::<u64>()
        {
            0 => String::new(),
            count => format!(", {count} refused"),
        };
        let in_rate = rate(|totals| totals.bytes_in, bytes);
        let out_rate = rate(|totals| totals.bytes_out, bytes);
        [
            format!(
                "connections  {} of {}, {} accepted{accepted}{refused}",
                totals.connections, totals.max_connections, totals.accepted,
            ),
            format!(
                "bytes        {} in{in_rate}, {} out{out_rate}",
                bytes(totals.bytes_in as f64),
                bytes(totals.bytes_out as f64),
            ),
            format!("sticks       {} of {}", sticks.entries, sticks.max_entries),
        ]
    }
}

/// Computes rates per second from two status responses of the same process.
struct Rates<'a> {
    previous: &'a Node,
    seconds: f64,
}

impl<'a> Rates<'a> {
    /// Prepares the rates from `previous` to `now`. Returns `None` if the process has restarted in
    /// between, or no time has passed.
    fn between(previous: &'a Node, now: &Node) -> Option<Rates<'a>> {
        let seconds = now.overview.uptime_seconds - previous.overview.uptime_seconds;
        let is_same = previous.overview.started == now.overview.started;
        (is_same && seconds > 0.0).then_some(Rates { previous, seconds })
    }

    fn rate(&self, previous: u64, now: u64) -> f64 {
        now.saturating_sub(previous) as f64 / self.seconds
    }

    /// Returns three table cells for a group: new connections, bytes in and bytes out, each per
    /// second. The cells are `-` if the group is new.
    fn of_group(&self, group: &Group) -> [String; 3] {
        let mut groups = self.previous.groups.iter();
        let Some(previous) = groups.find(|previous| previous.id == group.id) else {
            return ["-"; 3].map(str::to_owned);
        };
        let connections = self.rate(previous.connections_total, group.connections_total);
        [
            format!("{connections:.1}"),
            bytes(self.rate(previous.bytes_in, group.bytes_in)),
            bytes(self.rate(previous.bytes_out, group.bytes_out)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(uptime: f64, connections_total: u64) -> Node {
        let value = json!({
            "overview": {
                "version": "0.1.0", "node": null, "started": "2026-11-26T10:00:00Z",
                "uptime_seconds": uptime, "generation": 2,
                "totals": {
                    "connections": 3, "max_connections": 1000, "accepted": connections_total,
                    "bytes_in": connections_total * 1000, "bytes_out": 0,
                },
                "sticks": {"entries": 5, "max_entries": 1_000_000},
            },
            "groups": [
                {"id": 0, "name": "alder", "status": "Up", "reason": "", "sticks": 2,
                 "connections": 2, "max_connections": 2, "queued": 3,
                 "connections_total": connections_total,
                 "bytes_in": connections_total * 1000, "bytes_out": 0},
                {"id": 12, "name": "b\u{1b}irch", "status": "Draining", "reason": "drain = true",
                 "sticks": 3, "connections": 1,
                 "draining": {"drained_in_at_most_seconds": 41.2}},
                {"id": 13, "name": null, "status": "Disabled", "reason": "disabled = true",
                 "drained": true, "server_unused": true},
            ],
            "health": {"status": "ok", "reasons": [], "warnings": ["group 12 is Draining"]},
        });
        Node::read(&value, value["groups"].as_array().unwrap()).unwrap()
    }

    #[test]
    fn the_table_shows_node_and_groups() {
        assert_eq!(
            node(3_725.0, 7).table(&GroupFilter::default(), None),
            "tcpffee 0.1.0, standalone: healthy, up 1 h 2 min, generation 2\n  \
               warning: group 12 is Draining\n\
             \n\
             connections  3 of 1000, 7 accepted\n\
             bytes        7.0 kB in, 0 B out\n\
             sticks       5 of 1000000\n\
             \n\
             GROUP  NAME         STATUS    STICKS  CONNECTIONS  REASON\n    \
                 0  alder        Up             2            2  3 connections waiting for one of its 2 places\n   \
                12  b\\u{1b}irch  Draining       3            1  drain = true; 3 sticks, 1 connection left, empty in 42 s if no client returns\n   \
                13               Disabled       0            0  disabled = true; drained"
        );
    }

    #[test]
    fn a_cluster_node_speaks_only_of_its_own_connections_even_if_its_process_is_older() {
        let mut node = node(1.0, 0);
        node.overview.node = Some("02:00:00:00:00:01".to_owned());
        node.groups[2].drained = false;
        let shown = node.table(&GroupFilter::default(), None);
        let draining = "3 sticks left, 1 connection on this node, empty in 42 s if no client returns \
                        or is connected to another node\n";
        assert!(shown.contains(draining), "{shown}");
        assert!(
            shown.ends_with("true; 0 connections on this node"),
            "{shown}"
        );
    }

    #[test]
    fn warnings_about_groups_are_known_by_their_topic_and_not_by_their_words() {
        let response = json!({
            "overview": {},
            "health": {"warnings": ["first", "second", "group 1 is Draining: 3 more groups "]},
            "warning_topics": [{"StatusOfGroup": 1}, "Groups", "OfANewerVersion"],
        });
        let group = json!({
            "id": 1, "label": "1", "failing": true, "reason": "it is dead",
            "healthchecks": [{"kind": "of a newer version"}],
        });
        let node = Node::read(&response, &[group]).unwrap();
        let warnings = |filter: Option<&str>| {
            let filter = GroupFilter {
                filter: filter.map(str::to_owned),
                all: false,
            };
            let table = node.table(&filter, None);
            Vec::from_iter(
                table
                    .lines()
                    .filter_map(|it| Some(it.strip_prefix("  warning: ")?.to_owned())),
            )
        };
        let other = "group 1 is Draining: 3 more groups ";
        assert_eq!(
            warnings(None),
            ["group 1 is Failing: it is dead", "second", other]
        );
        assert_eq!(warnings(Some("1")), [other]);
    }

    #[test]
    fn two_states_give_rates() {
        let shown = node(12.0, 9).table(&GroupFilter::default(), Some(&node(10.0, 5)));
        assert!(shown.contains("9 accepted (2.0/s)"), "{shown}");
        assert!(
            shown.contains("9.0 kB in (2.0 kB/s), 0 B out (0 B/s)"),
            "{shown}"
        );
        assert!(shown.contains("NEW/S    IN/S  OUT/S  REASON"), "{shown}");
        assert!(shown.contains("    2.0  2.0 kB    0 B  3 conn"), "{shown}");
    }

    #[test]
    fn a_restarted_process_has_no_rates_yet() {
        let mut before = node(10.0, 5);
        before.overview.started = Default::default();
        assert!(
            !node(12.0, 9)
                .table(&GroupFilter::default(), Some(&before))
                .contains("/s")
        );
        assert!(
            !node(2.0, 1)
                .table(&GroupFilter::default(), Some(&node(10.0, 5)))
                .contains("/s")
        );
    }

    #[test]
    fn an_unhealthy_node_shows_the_reason() {
        let mut node = node(1.0, 0);
        node.health.status = HealthStatus::Unhealthy;
        node.health.reasons = vec!["no group is Up".to_owned()];
        let shown = node.table(&GroupFilter::default(), None);
        assert!(shown.contains("standalone: unhealthy, up 1 s"), "{shown}");
        assert!(shown.contains("\n  reason: no group is Up\n"), "{shown}");
    }
}
