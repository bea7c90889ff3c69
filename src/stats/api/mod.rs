//! The JSON API. Each file has one path: the function that answers it, the types of the response, and
//! how they are filled.
//!
//! The doc comments of the types and functions are the descriptions in the OpenAPI document and in
//! `docs/STATISTICS.md`. Fields may be added; within `v1` none is renamed or removed. A field with
//! `serde(skip)` is not part of the API: only [`metrics`](super::metrics) shows it.
//!
//! Durations are in seconds, sizes in bytes. Bytes from clients are shown in one way: printable ASCII
//! as it is, other bytes as `\xNN`, a backslash as `\\`.

pub mod cluster_health; // what a cluster contributes to /api/v1/health
pub mod cluster_node; // /api/v1/raft: how this node serves, and what the cluster agreed on
pub mod config; // /api/v1/config
pub(super) mod connections; // /api/v1/connections
pub mod events; // /api/v1/events
pub(super) mod explain; // /api/v1/explain
pub(super) mod failures; // /api/v1/failures
pub mod groups; // /api/v1/groups
pub mod handover; // no path: the counts that outlive an upgrade
pub mod health; // /api/v1/health
pub mod healthchecks; // /api/v1/healthchecks
pub mod overview; // /api/v1/
pub mod peers; // /api/v1/peers
pub mod process; // /api/v1/: what the kernel knows about this process
pub mod raft; // /api/v1/raft
pub(crate) mod ready; // /api/v1/ready
pub(super) mod services; // /api/v1/services
pub mod stick_table; // /api/v1/stick_table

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
use crate::stick_table::{TableReader, save};
use crate::util::clock::Clock;
use crate::util::event_log::{EventLog, Timestamp};
use crate::{cluster, proxy};
use groups::LastStickExpiries;
use health::RecentProblems;
use overview::Reloads;
use ready::Readiness;

/// The parts of the process that statistics read.
pub struct Sources {
    /// The process's clock.
    pub clock: Clock,
    /// What makes a key.
    pub key_type: KeyType,
    /// The configuration file; `None` for the built-in configuration.
    pub config_path: Option<PathBuf>,
    /// The proxy.
    pub proxy: proxy::View,
    /// The health checks.
    pub health: HealthView,
    /// The stick table.
    pub table: TableReader,
    /// The saves of the stick table; `None` in a cluster.
    pub saves: Option<save::SaveStatus>,
    /// The newest events.
    pub event_log: Arc<EventLog>,
    /// The cluster; `None` for a standalone node.
    pub cluster: Option<cluster::ClusterView>,
}

/// All statistics. The HTTP server, the command line and the metrics read them here. This works from
/// any thread, and still works while the process stops.
pub struct Statistics {
    pub(super) sources: Sources,
    started: SystemTime,
    started_at: Instant,
    reloads: Mutex<Reloads>,
    recent_problems: Mutex<RecentProblems>,
    is_rejoining: AtomicBool,
    readiness: Mutex<Readiness>,
    pub(crate) evacuation: Arc<Notices>,
    pub(crate) file: FileWatch,
    last_stick_expiries: Mutex<LastStickExpiries>,
}

impl Statistics {
    /// The statistics of a process that starts now.
    pub fn new(sources: Sources) -> Statistics {
        let started = SystemTime::now();
        Statistics {
            sources,
            started,
            started_at: Instant::now(),
            reloads: Mutex::new(Reloads::none_since(Timestamp(started))),
            recent_problems: Mutex::default(),
            is_rejoining: AtomicBool::new(false),
            readiness: Mutex::default(),
            evacuation: Arc::default(),
            file: FileWatch::default(),
            last_stick_expiries: Mutex::default(),
        }
    }
}

impl std::fmt::Debug for Statistics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Statistics").finish_non_exhaustive()
    }
}

/// One page of a list as a JSON array. If more follow, the `Link` header names the next page, which
/// begins behind the group of the last entry.
fn page_response<T: Serialize>(
    path: &str,
    (page, has_more): (Vec<T>, bool),
    limit: usize,
    group_of: impl Fn(&T) -> u32,
) -> Response {
    let response = Response::json(&page);
    match page.last().filter(|_| has_more).map(group_of) {
        None => response,
        Some(after) => {
            let link = format!("<{path}?limit={limit}&after={after}>; rel=\"next\"");
            response.with_header("Link", link)
        }
    }
}

/// Seconds, rounded to the millisecond.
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
