//! `tcpffee upgrade`: the running process starts the installed executable, and hands its listeners,
//! connections and state over to the new process.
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
//! Before `Commit`, the new process uses no socket and writes no state file, so the old process can
//! always continue. After `Commit`, the old process never relays again.
//!
//! | step | what happens | if the new process dies | if the old process dies |
//! | --- | --- | --- | --- |
//! | 1. `Hello` | The new process names the formats that it reads. | the old one continues | a crash; the new one exits |
//! | 2. copy, `Ready` | The new process reads the configuration, and receives the listeners. It receives a standalone node's stick table, or loads a cluster's table from the disk. It reserves threads and descriptors for step 7. The old one still relays, and records which sticks change. If the old one leads a Raft group, it then steps down. | the old one continues | a crash; the new one exits |
//! | 3. pause | The old one stops its workers, and sends the changed sticks, groups, counters, and all sessions with their sockets, buffers and pipes. | the old one resumes | a crash; the new one exits |
//! | 4. `Accepted` | The new one has built all sessions. | the old one resumes | the new one takes over |
//! | 5. `Commit`, `Running` | The new one relays, and writes the PID file. The old one closes its copies of the sockets, and reports the new one to systemd as the main process. | a crash; the old one completes its files and exits | the new one continues |
//! | 6. `Released` | The old one stops statistics, checks, saves and Raft, and sends their last state. If it hangs for 10 s, the new one kills it. | as in step 5 | the new one continues, with the saved health states |
//! | 7. `Started` | The new one starts those parts, and replaces the control socket. The old one passes on late commands, and exits. | as in step 5 | the new one continues |
//!
//! After "a crash", connections are lost, and the next start finds the saved sticks. On a standalone node, clients that are
//! new since step 5 are saved only in step 7. If the old process dies before it has reported the new one to systemd,
//! systemd ends the whole service and starts it again. `tests/upgrade/crashes.rs` kills either process at every message.
//!
//! The new process probes connections to a dead server anew. For about a second, such a connection
//! therefore keeps its client at that server again.
//!
//! The names of all fields and variants in these messages are part of a released format. A new
//! field needs a default, and unknown fields are ignored. Any other change needs a new `FORMAT`.

mod new; // the steps of the new process, which takes over
mod old; // the steps of the old process, which hands over
mod parents; // detects a parent process that would not tolerate an upgrade
mod program; // starts the installed executable as the new process
mod reserve; // reserves threads and descriptors before the new process takes over

#[cfg(test)]
mod format_tests; // reads the recorded messages of the oldest release that hands over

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
use crate::util::joined;

pub use new::{OldProcess, TakeOverError};
pub(super) use old::Committed;
pub use program::{CHANNEL_VARIABLE, Program};

/// The version of the upgrade messages.
const FORMAT: u32 = 2;
/// The oldest release that this build takes over from or hands over to.
const OLDEST_RELEASE: &str = "0.8.0";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The default time for which each process of an upgrade waits for the other's next message. Some
/// steps have their own timeouts.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the old process of a cluster node waits for `Ready`. This exceeds `ANSWER_TIMEOUT`,
/// because the new process first loads the stick table from disk.
const LOADING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the kernel to finish ending the other process, including closing all its
/// sockets.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A message from the old process to the new process during an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromOld {
    /// The first message, which describes the old process.
    Process(Process),
    /// A batch of listening sockets.
    Listeners(HandedListeners),
    /// A batch of sticks from a standalone node's stick table.
    Sticks(ByteRange),
    /// All listeners and sticks have been sent.
    Copied,
    /// The old process has stopped relaying.
    Paused {
        /// The sticks that have changed since they were sent in `Sticks` messages.
        sticks: ByteRange,
        /// The proxy's shared state: groups, counters and limits.
        proxy: HandedProxy,
        /// The contents of the old process's event log.
        events: HandedEvents,
    },
    /// A batch of open sessions, with their sockets.
    Sessions(HandedSessions),
    /// All sessions have been sent.
    Complete,
    /// The connections now belong to the new process. The old process never relays again.
    Commit,
    /// The old process has released the state files and Raft's ports.
    Released {
        /// The final states of the health checks.
        checks: HandedChecks,
        /// The statistics that were not part of the `Paused` message.
        statistics: Box<HandedStatistics>,
    },
}

/// The description of the old process, which it sends as its first message in an upgrade.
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
    /// The keys of `addresses`. Releases up to 0.9.0 do not take over without this field.
    #[serde(default)]
    resolved: BTreeSet<String>,
    /// The addresses of each resolved host name. The default lets this build read, and refuse, 0.1.0.
    #[serde(default)]
    addresses: BTreeMap<String, Vec<IpAddr>>,
    pid_file: Descriptor,
    statistics_listener: Descriptor,
}

/// A message from the new process to the old process during an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromNew {
    /// The first message of an upgrade. It is the same in every format version.
    Hello {
        /// The tcpffee version of the new process.
        version: String,
        /// The process id of the new process.
        pid: u32,
        /// The versions of the upgrade messages that the new process can read.
        formats: Vec<u32>,
    },
    /// The new process has finished its preparations, so the old process can pause and send its
    /// sessions.
    Ready,
    /// The new process has rebuilt all sessions, and waits for `Commit`.
    Accepted,
    /// The new process is relaying the connections.
    Running {
        /// The time at which relaying resumed, in milliseconds since the machine booted.
        since_ms: u64,
    },
    /// All parts of the new process are running, so the old process can exit.
    Started,
    /// The new process has abandoned the upgrade. This message can replace any other message.
    Failed(Failure),
}

/// The reasons why an upgrade has failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Failure {
    /// One line of text for each reason.
    pub reasons: Vec<String>,
    /// Whether only a restart can install the new version, so that retrying the upgrade is useless.
    pub needs_restart: bool,
}

/// The settings that an upgrade cannot change, as a map from name to value. Both processes must
/// have the same values.
type FixedSettings = BTreeMap<String, String>;

/// Returns whether `version` is older than `release`. Both have the form `0.7.1`.
fn is_before(version: &str, release: &str) -> bool {
    let numbers = |it: &str| Vec::<u32>::from_iter(it.split('.').map_while(|it| it.parse().ok()));
    let (version, release) = (numbers(version), numbers(release));
    version.len() == release.len() && version < release
}

/// Formats `addresses` in sorted order, so that equal sets give equal texts.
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
        ("movable_addresses", listed(&config.movable_addresses)),
    ];
    if node.is_some() {
        // Forbid changes to Raft's sockets. The new process opens them after it has taken over,
        // when a failure to bind would end all connections.
        let sockets = config.raft_sockets.with_keys().map(|(_, socket)| socket);
        settings.push(("raft_*_bind_socket", joined(sockets)));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let versions = ["0.7.1", "0.9.0", "0.9.10", "0.10.0", "1.0.0"];
        for (at, version) in versions.iter().enumerate() {
            for (other_at, other) in versions.iter().enumerate() {
                assert_eq!(
                    is_before(version, other),
                    at < other_at,
                    "{version} {other}"
                );
            }
        }
    }
}
