//! The JSON API. Each file implements one path: its handler, the response types, and the code that
//! fills them.
//!
//! The doc comments of the handlers and response types become the descriptions in the OpenAPI
//! document. Fields may be added, but within `v1` no field is renamed or removed. A field with
//! `serde(skip)` is not part of the API; only [`metrics`](super::metrics) shows it.
//!
//! Commands such as `tcpffee status` read the same types from the control socket. These types have
//! `serde(default)`, because an older running process sends fewer fields.
//!
//! Durations are in seconds, sizes in bytes. Bytes from clients are always escaped alike: visible
//! ASCII is unchanged, a backslash becomes `\\`, and any other byte, including a space, becomes
//! `\xNN`.

pub mod cluster_health; // the cluster's reasons and warnings in /api/v1/health
pub mod cluster_node; // the field `node` of /api/v1/raft
pub mod config; // serves /api/v1/config
pub mod connections; // serves /api/v1/connections
pub mod events; // serves /api/v1/events
pub mod explain; // serves /api/v1/explain
mod failing; // decides which groups are shown as Failing
pub mod failures; // serves /api/v1/failures
pub mod groups; // serves /api/v1/groups
pub mod handover; // passes the counters to the new process in an upgrade
pub mod health; // serves /api/v1/health
pub mod healthchecks; // serves /api/v1/healthchecks
mod hosts; // finds the groups that share a server
mod milestones; // when this node finished its start
pub mod overview; // serves /api/v1/
pub mod peers; // serves /api/v1/peers
pub mod process; // the field `process` of /api/v1/: memory, descriptors, CPU time
pub mod raft; // serves /api/v1/raft
pub(crate) mod ready; // serves /api/v1/ready
mod recent_problems; // notices the counters of problems that have just grown
pub mod services; // serves /api/v1/services
pub mod stick_table; // serves /api/v1/stick_table
pub(crate) mod virtual_ips; // finds the nodes that hold each virtual IP

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;

use super::file_watch::FileWatch;
use super::response::Response;
use crate::config::KeyType;
use crate::evacuation::Notices;
use crate::health::HealthView;
use crate::stats::request::{Query, Request};
use crate::stick_table::{TableReader, save};
use crate::util::clock::Clock;
use crate::util::event_log::{EventLog, Timestamp};
use crate::{cluster, proxy};
use groups::LastStickExpiries;
use milestones::Milestones;
use overview::Reloads;
use ready::Readiness;
use recent_problems::RecentProblems;

/// Handles to the parts of the process from which the statistics are read.
pub struct Sources {
    /// The process's clock, which supplies the current time for expiries and ages.
    pub clock: Clock,
    /// Which parts of a connection identify a client (`TCPFFEE_KEY_TYPE`), in services that have no
    /// `key` setting.
    pub key_type: KeyType,
    /// The path of the configuration file. `None` if the built-in configuration is used.
    pub config_path: Option<PathBuf>,
    /// A view of the proxy's traffic counters, its connections and the current configuration.
    pub proxy: proxy::View,
    /// A view of the health checks and their results.
    pub health: HealthView,
    /// Read access to the stick table.
    pub table: TableReader,
    /// The results of saving a standalone node's stick table to disk. `None` in a cluster.
    pub saves: Option<save::SaveStatus>,
    /// The log of recent events, such as status changes and reloads.
    pub event_log: Arc<EventLog>,
    /// A view of this node's cluster state. `None` for a standalone node.
    pub cluster: Option<cluster::ClusterView>,
}

/// The source of all statistics for the HTTP API, the command line and the metrics. It can be used
/// from any thread, also while the process is stopping.
pub struct Statistics {
    pub(super) sources: Sources,
    started: SystemTime,
    started_at: Instant,
    reloads: Mutex<Reloads>,
    recent_problems: Mutex<RecentProblems>,
    is_rejoining: AtomicBool,
    readiness: Mutex<Readiness>,
    virtual_ips: Mutex<virtual_ips::VirtualIpWatch>,
    pub(crate) evacuation: Arc<Notices>,
    pub(crate) file: FileWatch,
    last_stick_expiries: Mutex<LastStickExpiries>,
    milestones: Mutex<Milestones>,
}

impl Statistics {
    /// Creates the statistics. The current time is recorded as the start of the process.
    pub fn new(sources: Sources) -> Statistics {
        let started = SystemTime::now();
        let milestones = Milestones::new(sources.cluster.is_none(), sources.clock.now());
        Statistics {
            sources,
            started,
            started_at: Instant::now(),
            reloads: Mutex::new(Reloads::none_since(Timestamp(started))),
            recent_problems: Mutex::default(),
            is_rejoining: AtomicBool::new(false),
            readiness: Mutex::default(),
            virtual_ips: Mutex::default(),
            evacuation: Arc::default(),
            file: FileWatch::default(),
            last_stick_expiries: Mutex::default(),
            milestones: Mutex::new(milestones),
        }
    }
}

impl std::fmt::Debug for Statistics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Statistics").finish_non_exhaustive()
    }
}

/// Builds a response with one page of a list, as a JSON array. If more entries follow, adds a
/// `Link` header for the next page. `group_of` returns an entry's group id; the next page starts
/// after the id of the last entry.
fn page_response<T: Serialize>(
    request: &Request<'_>,
    path: &str,
    read_page: impl Fn(&Statistics, usize, Option<u32>) -> (Vec<T>, bool),
    group_of: impl Fn(&T) -> u32,
) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let limit = query.limit()?;
    let after = query.take("after", |it| request.statistics.group_id(it))?;
    query.finish()?;
    let (page, has_more) = read_page(request.statistics, limit, after);
    let response = Response::json(&page);
    let Some(after) = page.last().filter(|_| has_more).map(group_of) else {
        return Ok(response);
    };
    let link = format!("<{path}?limit={limit}&after={after}>; rel=\"next\"");
    Ok(response.with_header("Link", link))
}

/// Converts a duration to seconds, rounded down to whole milliseconds.
fn seconds(duration: Duration) -> f64 {
    u32::try_from(duration.as_millis()).map_or_else(
        |_| duration.as_secs_f64(),
        |milliseconds| f64::from(milliseconds) / 1_000.0,
    )
}

#[test]
fn seconds_are_rounded_to_the_millisecond() {
    assert!((seconds(Duration::from_micros(1_234_567)) - 1.234).abs() < f64::EPSILON);
}
