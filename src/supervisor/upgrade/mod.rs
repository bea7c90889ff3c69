//! `tcpffee upgrade`: the running process starts the installed program and hands everything over.
//!
//! ```text
//! old process                                   new process
//!   starts the program                  ◀── Hello
//!   Process, Listeners…, Sticks…, Copied ──▶    reads the configuration, prepares
//!                                       ◀── Ready
//!   pauses
//!   Paused, Sessions…, Complete          ──▶    builds its sessions
//!                                       ◀── Accepted
//!   Commit ═══════════════════════════════▶     relays
//!   closes its copies of the sockets    ◀── Running
//!   stops checks, saves, Raft; Released  ──▶    starts them
//!   exits                               ◀── Started
//! ```
//!
//! Before `Commit` the new process touches no socket and no state file, so the old one can always
//! continue. After it the old one never relays again. docs/ARCHITECTURE.md lists what a crash at
//! each step leaves behind.
//!
//! The names of all fields and variants in these messages are a released format. A field that is
//! added needs a default; unknown fields are ignored. Any other change needs a new `FORMAT`.

mod new; // the new process
mod old; // the old process
mod parents; // whether the service would end with the old process
mod program; // starts the installed program
mod reserve; // threads, descriptors and memory for the time after the commit

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Environment, ProcessSettings};
use crate::health::HandedChecks;
use crate::net::channel::{ByteRange, Descriptor};
use crate::proxy::{HandedListeners, HandedProxy, HandedSessions};
use crate::stats::HandedStatistics;
use crate::stick_table::save::KeyShape;
use crate::util::event_log::HandedEvents;

pub use new::{OldProcess, TakeOverError};
pub(super) use old::Committed;
pub use program::{CHANNEL_VARIABLE, Program};

/// The version of the messages that this build sends. It reads all up to this one. In version 2, UDP
/// sockets collect ICMP errors, which would fill their buffers if the new process did not read them.
const FORMAT: u32 = 2;
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// How long a process waits for the next message of the other one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for `Ready` in a cluster, since format 2: the new process reads the stick table first.
const LOADING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the kernel may take to end a process, with all its sockets.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The messages of the old process.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromOld {
    /// What the new process must know before anything else.
    Process(Process),
    /// Some listeners.
    Listeners(HandedListeners),
    /// Some entries of a standalone node's stick table.
    Sticks(ByteRange),
    /// All listeners and entries were sent.
    Copied,
    /// The old process has stopped relaying.
    Paused {
        /// The entries that have changed since they were sent.
        sticks: ByteRange,
        /// Groups, counters and limits.
        proxy: HandedProxy,
        /// The newest events.
        events: HandedEvents,
    },
    /// Some sessions.
    Sessions(HandedSessions),
    /// All sessions were sent.
    Complete,
    /// The connections belong to the new process.
    Commit,
    /// The state files and the ports of Raft are free.
    Released {
        /// The health checks.
        checks: HandedChecks,
        /// The remaining statistics.
        statistics: Box<HandedStatistics>,
    },
}

/// The old process as a whole.
#[derive(Debug, Serialize, Deserialize)]
pub struct Process {
    format: u32,
    version: String,
    pid: u32,
    clock_left_out_ms: u64,
    workers: usize,
    open_descriptors: usize,
    fixed_settings: FixedSettings,
    cluster: Option<crate::cluster::Requirements>,
    /// The host names that have an address.
    resolved: BTreeSet<String>,
    /// Their addresses. Older versions send none.
    #[serde(default)]
    addresses: BTreeMap<String, Vec<IpAddr>>,
    pid_file: Descriptor,
    statistics_listener: Descriptor,
}

/// The messages of the new process.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromNew {
    /// The first message, the same in every format.
    Hello {
        /// Its version.
        version: String,
        /// Its id.
        pid: u32,
        /// The formats that it reads.
        formats: Vec<u32>,
    },
    /// It has done all that it can do while the old process relays.
    Ready,
    /// It has all sessions.
    Accepted,
    /// It relays.
    Running {
        /// Since when, in milliseconds after the machine's boot.
        since_ms: u64,
    },
    /// All its parts run.
    Started,
    /// It gives up, in place of any other message.
    Failed(Failure),
}

/// Why an upgrade has failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Failure {
    /// The reasons, a line each.
    pub reasons: Vec<String>,
    /// Trying again will not help.
    pub needs_restart: bool,
}

/// The settings that must be the same in both processes, by name.
type FixedSettings = BTreeMap<String, String>;

/// One of them, which the first version with upgrades does not have.
const MOVABLE_ADDRESSES: &str = "movable_addresses";

/// The same text for any order.
fn listed(addresses: &[IpAddr]) -> String {
    format!("{:?}", Vec::from_iter(BTreeSet::from_iter(addresses)))
}

fn fixed_settings(
    config: &ProcessSettings,
    environment: &Environment,
    workers: usize,
    node: Option<String>,
) -> FixedSettings {
    let mut settings = vec![
        ("workers", workers.to_string()),
        (
            "keys",
            KeyShape::of(config, environment.key_type).to_string(),
        ),
        ("stats_bind_socket", config.stats_bind_socket.to_string()),
        (MOVABLE_ADDRESSES, listed(&config.movable_addresses)),
    ];
    if node.is_some() {
        // They are opened after the commit, when a port that is taken would end all connections.
        let raft = &config.raft_sockets;
        let sockets = [
            raft.healthchecks_logs,
            raft.stick_table_logs,
            raft.healthchecks_proposals,
            raft.stick_table_proposals,
        ];
        settings.push((
            "raft_*_bind_socket",
            sockets.map(|it| it.to_string()).join(", "),
        ));
    }
    settings.push((
        "this node in [[peers]]",
        node.unwrap_or_else(|| "none".to_owned()),
    ));
    settings
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
