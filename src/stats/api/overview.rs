//! Serves `/api/v1/`, which gives an overview of the node: version, uptime and totals.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::process::Process;
use super::{Statistics, seconds};
use crate::groups::Status;
use crate::proxy::End;
use crate::proxy::generation::Generation;
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::save;
use crate::util::event_log::Timestamp;
use crate::util::locks::Lock;

/// Shows an overview of the node
///
/// Returns the version, uptime, totals, and links to the other pages.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/", tag = "node",
    responses((status = 200, description = "The node", body = Overview), Refused, Busy)))]
pub fn overview(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.overview()))
}

/// An overview of the node: version, uptime and totals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Overview {
    /// The version of tcpffee.
    #[cfg_attr(test, schema(example = "0.10.0"))]
    pub version: String,
    /// This node's id in its cluster, a MAC address; null for a standalone node.
    #[cfg_attr(test, schema(example = "02:00:00:00:00:01"))]
    pub node: Option<String>,
    /// Which parts of a connection form a client's key in services that have no `key` setting:
    /// `IP`, `IP_WITH_FIRST_MESSAGE_SLICE`, `FIRST_MESSAGE_SLICE` or `NONE`.
    pub key_type: String,
    /// When the process started.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub started: Timestamp,
    /// Seconds since the process started.
    pub uptime_seconds: f64,
    /// The sequence number of the running configuration. It starts at 1, and increases with each
    /// reload that changes something and with each change of a host name's addresses.
    pub generation: u64,
    /// Connection and traffic totals across all groups and ports.
    pub totals: Totals,
    /// The size and counters of the stick table.
    pub sticks: Sticks,
    /// The results of configuration reloads.
    pub reloads: Reloads,
    /// The results of saving the stick table to disk.
    pub saves: Saves,
    /// The resources that the process uses.
    pub process: Process,
    /// The paths of the other statistics pages, by name.
    pub links: BTreeMap<String, String>,
    /// This node's `host` in `[[peers]]`; null for a standalone node.
    pub host: Option<String>,
    /// Whether this node is a witness, which takes part in Raft but serves no clients.
    pub witness: bool,
    /// Number of connections that were refused, or that failed before they reached a server. The
    /// count begins when the node starts.
    pub failed: u64,
    /// The virtual IPs of a cluster, each with whether this node holds it. They are the
    /// `movable_addresses`, and each `bind_addr` with `freebind`.
    pub virtual_ips: BTreeMap<String, bool>,
    /// For each virtual IP, the hosts of the other nodes that hold it. A node that does not answer is left out.
    pub virtual_ips_elsewhere: BTreeMap<String, Vec<String>>,
}

/// The node's connection and traffic totals. Counters begin when the node starts, and continue
/// across upgrades.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Totals {
    /// Number of open connections.
    pub connections: u64,
    /// The limit on open connections (`max_connections`).
    pub max_connections: u64,
    /// Total number of accepted connections.
    pub accepted: u64,
    /// Number of ended connections for each reason. Every reason is listed, even if its count is 0.
    pub ended: BTreeMap<String, u64>,
    /// Bytes relayed from clients to targets.
    pub bytes_in: u64,
    /// Bytes relayed from targets to clients.
    pub bytes_out: u64,
    /// How often the node stopped accepting connections for a moment, because descriptors or memory
    /// ran out.
    pub accept_pauses: u64,
    /// Number of connections whose first message did not supply the client's key within
    /// `first_message_timeout`. Such a connection uses only the client's address as its key, or is
    /// refused if `strict_clients` is set.
    pub slice_timeouts: u64,
    /// Number of connects that failed because of the target, not because of this host. Each retry
    /// is counted separately.
    pub connect_failures: u64,
    /// The UDP counters. UDP sessions and their bytes are also included in the other totals.
    pub udp: Udp,
    /// Number of configured groups.
    pub groups: u64,
    /// Number of groups that are Up.
    pub groups_up: u64,
    /// Whether the node accepts new clients. It is `false` once a stopping process has closed its listeners.
    #[serde(skip)]
    pub is_accepting: bool,
    /// Bytes that are currently buffered for slow receivers.
    #[serde(skip)]
    pub buffered_bytes: u64,
    /// The limit on the bytes buffered for slow receivers (`max_buffered_bytes`).
    #[serde(skip)]
    pub max_buffered_bytes: u64,
    /// How often a connection had to wait because `max_buffered_bytes` was reached.
    #[serde(skip)]
    pub buffer_limit_reached: u64,
    /// Number of clients whose open connections are being counted to enforce
    /// `max_connections_per_client`.
    #[serde(skip)]
    pub clients_tracked: u64,
    /// How often the record of a client's connection rate was dropped early, because too many
    /// clients were being tracked.
    #[serde(skip)]
    pub client_rates_forgotten: u64,
    /// Number of connections and UDP sessions whose first message had no key.
    #[serde(skip)]
    pub keys_missing: u64,
}

/// Counters of UDP sessions and datagrams. They begin when the node starts, and continue across
/// upgrades.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Udp {
    /// Number of configured UDP ports (`udp_ports`).
    pub ports: u64,
    /// Number of open UDP sessions.
    pub sessions: u64,
    /// Number of open UDP sessions whose server has not replied yet.
    pub unanswered: u64,
    /// Number of datagrams relayed from clients to targets.
    pub datagrams_in: u64,
    /// Number of datagrams relayed from targets to clients.
    pub datagrams_out: u64,
    /// Number of received datagrams that were not relayed, for example because their session was
    /// refused or a queue was full.
    pub datagrams_dropped: u64,
}

/// The size and counters of the stick table. On a standalone node, counters begin when the node
/// starts. In a cluster, they cover the whole cluster, except `hits` and `refusals`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Sticks {
    /// Number of sticks, including expired sticks that have not been removed yet.
    pub entries: u64,
    /// The maximum number of sticks (`stick_table_max_entries`).
    pub max_entries: u64,
    /// How long a stick is kept after its last activity (the top-level `expiration`).
    pub expiration_seconds: f64,
    /// How often a client without a valid stick was assigned to a group.
    pub assignments: u64,
    /// Number of connections whose client already had a valid stick.
    pub hits: u64,
    /// Number of valid sticks that were moved to another group, for example because their group was
    /// Disabled, removed or unreachable.
    pub reassignments: u64,
    /// Number of new sticks that were moved because the client's first connection could not use the
    /// chosen group. The group was full or unreachable, or could not be reached from the client's
    /// own address (`transparent`).
    pub moves: u64,
    /// Number of sticks that have expired.
    pub expiries: u64,
    /// Number of sticks that were removed from a full stick table to make room for a new client.
    pub evictions: u64,
    /// Number of connections for which the stick table returned no group.
    pub refusals: u64,
}

/// The results of configuration reloads since the node started. An upgrade does not reset the
/// counters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Reloads {
    /// Number of successful reloads, including reloads that changed nothing.
    pub succeeded: u64,
    /// Number of reloads that were refused and left the configuration unchanged.
    pub refused: u64,
    /// The time of the last reload, successful or not; null before the first reload.
    #[cfg_attr(test, schema(value_type = Option<String>, format = DateTime))]
    pub last: Option<Timestamp>,
    /// Why the last reload was refused; empty if that reload succeeded.
    pub last_problems: Vec<String>,
    /// The time of the last successful reload, or of the process's start if there was none.
    #[serde(skip)]
    pub last_success: Timestamp,
    /// When the running configuration took effect: at the start, or at the last reload that changed
    /// something.
    #[serde(skip)]
    pub in_force_since: Timestamp,
}

/// The results of saving the stick table to disk since the node started. In a cluster, the counters
/// stay 0, because the Raft log stores the sticks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Saves {
    /// Number of successful saves of the stick table.
    pub succeeded: u64,
    /// Number of failed saves of the stick table.
    pub failed: u64,
    /// Why the last save failed; null if that save succeeded.
    pub last_error: Option<String>,
    /// Number of records written to the journal, which holds the stick table's changes since the
    /// last full save.
    #[serde(skip)]
    pub journal_records: u64,
    /// How often a journal of the stick table could not be created or written.
    #[serde(skip)]
    pub journal_failures: u64,
}

impl Statistics {
    /// Returns an overview of the node, as `/api/v1/` shows it.
    pub fn overview(&self) -> Overview {
        let sources = &self.sources;
        let generation = sources.proxy.generation();
        let cluster = sources.cluster.as_ref();
        let ended = End::ALL.into_iter().zip(sources.proxy.ends());
        let failed = ended.filter(|(end, _)| end.is_refusal());
        let holders = self.virtual_ips().into_iter();
        let (virtual_ips, virtual_ips_elsewhere) = holders
            .map(|(ip, it)| ((ip.to_string(), it.is_here), (ip.to_string(), it.others)))
            .unzip();
        Overview {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: cluster.map(|cluster| cluster.id()),
            key_type: sources.key_type.name().to_owned(),
            started: Timestamp(self.started),
            uptime_seconds: seconds(self.started_at.elapsed()),
            generation: generation.number,
            totals: self.totals(&generation),
            sticks: self.sticks(),
            reloads: self.reloads().clone(),
            saves: self.saves(),
            process: Process::now(),
            links: links(),
            host: self.own_host(),
            witness: generation.config.is_witness,
            failed: failed.map(|(_, count)| count).sum(),
            virtual_ips,
            virtual_ips_elsewhere,
        }
    }

    fn totals(&self, generation: &Generation) -> Totals {
        let proxy = &self.sources.proxy;
        let totals = proxy.totals();
        let ended = End::ALL.into_iter().zip(proxy.ends());
        let groups = || generation.groups.iter();
        let groups_up = groups().filter(|group| group.status() == Status::Up);
        Totals {
            connections: proxy.connections(),
            max_connections: proxy.max_connections(),
            accepted: totals.accepted,
            ended: ended.map(|(end, count)| (end.to_string(), count)).collect(),
            bytes_in: totals.bytes_in,
            bytes_out: totals.bytes_out,
            accept_pauses: totals.accept_pauses,
            slice_timeouts: totals.slice_timeouts,
            connect_failures: totals.connect_failures,
            udp: Udp {
                ports: generation
                    .config
                    .services
                    .iter()
                    .map(|it| it.udp_ports.len() as u64)
                    .sum(),
                sessions: proxy.udp_sessions(),
                unanswered: proxy.udp_unanswered(),
                datagrams_in: totals.datagrams_in,
                datagrams_out: totals.datagrams_out,
                datagrams_dropped: totals.datagrams_dropped,
            },
            groups: groups().count() as u64,
            groups_up: groups_up.count() as u64,
            is_accepting: proxy.is_accepting(),
            buffered_bytes: proxy.buffered_bytes(),
            max_buffered_bytes: proxy.max_buffered_bytes(),
            buffer_limit_reached: totals.buffer_pressure,
            clients_tracked: proxy.clients_tracked(),
            client_rates_forgotten: proxy.client_rates_forgotten(),
            keys_missing: proxy.keys_missing(),
        }
    }

    fn sticks(&self) -> Sticks {
        let table = &self.sources.table;
        let (counts, settings) = (table.counts(), table.settings());
        Sticks {
            entries: counts.entries,
            max_entries: settings.max_entries as u64,
            expiration_seconds: settings.expirations.default_ms as f64 / 1000.0,
            assignments: counts.assignments,
            hits: counts.hits,
            reassignments: counts.reassignments,
            moves: counts.moves,
            expiries: counts.expiries,
            evictions: counts.evictions,
            refusals: counts.refusals,
        }
    }

    pub(super) fn saves(&self) -> Saves {
        let saves = self.sources.saves.as_ref();
        let counts = saves.map_or_default(save::SaveStatus::counts);
        Saves {
            succeeded: counts.saves,
            failed: counts.save_failures,
            last_error: saves.and_then(save::SaveStatus::last_error),
            journal_records: counts.records,
            journal_failures: counts.journal_failures,
        }
    }

    pub(super) fn reloads(&self) -> MutexGuard<'_, Reloads> {
        self.reloads.locked()
    }

    /// Records the result of a reload. `Ok` holds the changes that were applied, and `Err` the
    /// problems for which the reload was refused.
    pub fn note_reload(&self, result: Result<&[String], &[String]>) {
        let now = Timestamp(SystemTime::now());
        let mut reloads = self.reloads();
        reloads.last = Some(now);
        match result {
            Ok(changes) => {
                reloads.succeeded += 1;
                reloads.last_success = now;
                reloads.last_problems.clear();
                if !changes.is_empty() {
                    reloads.in_force_since = now;
                }
            }
            Err(problems) => {
                reloads.refused += 1;
                reloads.last_problems = problems.to_vec();
            }
        }
    }
}

impl Reloads {
    /// Returns the initial value for a process that started at `start` and has not been reloaded.
    pub(super) fn none_since(start: Timestamp) -> Reloads {
        Reloads {
            succeeded: 0,
            refused: 0,
            last: None,
            last_problems: Vec::new(),
            last_success: start,
            in_force_since: start,
        }
    }
}

fn links() -> BTreeMap<String, String> {
    let links = [
        ("dashboard", "/"),
        ("explorer", "/ui/v1/"),
        ("specification", "/spec/v1/"),
        ("metrics", "/metrics"),
        ("services", "/api/v1/services"),
        ("failures", "/api/v1/failures"),
        ("groups", "/api/v1/groups"),
        ("stick_table", "/api/v1/stick_table"),
        ("connections", "/api/v1/connections"),
        ("healthchecks", "/api/v1/healthchecks"),
        ("raft", "/api/v1/raft"),
        ("peers", "/api/v1/peers"),
        ("config", "/api/v1/config"),
        ("events", "/api/v1/events"),
        ("health", "/api/v1/health"),
        ("ready", "/api/v1/ready"),
    ];
    let owned = |(name, path): (&str, &str)| (name.to_owned(), path.to_owned());
    links.into_iter().map(owned).collect()
}
