//! The steps of an upgrade in the old process, which hands its connections over to the new process.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use rustix::process::Signal;
use tcpffee_raft::driver::boot_time;

use super::parents::why_irreplaceable;
use super::program::OtherProcess;
use super::reserve::OomVictim;
use super::{
    ANSWER_TIMEOUT, EXIT_TIMEOUT, FORMAT, Failure, FromNew, FromOld, LOADING_TIMEOUT,
    OLDEST_RELEASE, Process, VERSION, fixed_settings, is_before,
};
use crate::cluster::side_link::out_of_order;
use crate::control::action::{Action, PendingAction};
use crate::control::{
    self, ControlSocket, EXIT_FAILED, EXIT_NEEDS_RESTART, EXIT_UPGRADE_FAILED, Reply, ResponseKind,
};
use crate::net::channel::{Channel, Outgoing, is_closed};
use crate::proxy;
use crate::stick_table::replicated::ops;
use crate::supervisor::systemd::{STEP_TIMEOUT, ServiceManager};
use crate::supervisor::{Ending, Supervisor, host_names};
use crate::util::disk_watch::{self, DiskTrouble, HANGS_AFTER, SLOW_SYNC};
use crate::util::event_log::EventKind;
use crate::util::state_file::sync_directory;
use crate::util::{counted, wait_until};

/// How long the old process waits for the new process while the connections are paused.
const PAUSED_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the new process may take to start its remaining parts after it has taken over the
/// connections. It may have to read large Raft logs.
const START_TIMEOUT: Duration = Duration::from_secs(40);
/// How long the old process waits, after an upgrade, for clients that are still connected to its
/// control socket to send their commands.
const LAST_ACTIONS_TIMEOUT: Duration = Duration::from_secs(5);
const LAST_ACTIONS_POLL: Duration = Duration::from_millis(5);

/// The versions of stick commands and snapshots, each with the first release that reads it.
const STICK_FORMATS: [(u16, &str); 3] = [(3, "0.2.0"), (4, "0.3.0"), (5, "0.4.0")];
const _: () = assert!(
    STICK_FORMATS[STICK_FORMATS.len() - 1].0 == ops::VERSION,
    "name the first release that reads the new format"
);
/// The version in `STICK_FORMATS` from which a release reads the table that a node saves by itself.
const SAVE_FORMAT: u16 = 3;

/// An upgrade in which `Commit` has been sent, so the new process owns the connections.
pub(in crate::supervisor) struct Committed {
    channel: Arc<Channel>,
    new: OtherProcess,
    version: String,
    connections: usize,
    paused_at_ms: u64,
}

impl Failure {
    pub(super) fn because(reason: impl Into<String>) -> Failure {
        Failure {
            reasons: vec![reason.into()],
            needs_restart: false,
        }
    }

    pub(super) fn needs_restart(reason: impl Into<String>) -> Failure {
        Failure {
            needs_restart: true,
            ..Failure::because(reason)
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::because(match error.kind() {
            _ if is_closed(&error) => {
                "the new process has ended; see the log, or `dmesg` if memory ran out".to_owned()
            }
            ErrorKind::WouldBlock => "the new process did not answer in time".to_owned(),
            _ => format!("cannot hand over to the new process: {error}"),
        })
    }
}

/// The old process's steps of an upgrade, until the new process owns the connections.
impl Supervisor {
    /// Starts a new process, and hands the connections over to it. Returns `Break` once the new
    /// process owns them. On failure, sends the reasons to `reply`, and this process keeps running.
    pub(in crate::supervisor) fn upgrade(&self, reply: Reply) -> ControlFlow<Ending> {
        let failure = match self.try_upgrade() {
            Ok(committed) => return ControlFlow::Break(Ending::Upgrade(committed, reply)),
            Err(failure) => failure,
        };
        if let Some(table) = self.mode.table() {
            table.take_changes();
        }
        let (exit, what) = match failure.needs_restart {
            true => (EXIT_NEEDS_RESTART, "the upgrade needs a restart"),
            false => (EXIT_UPGRADE_FAILED, "the upgrade failed"),
        };
        let summary = format!("{what}; tcpffee {VERSION} continues to run");
        let text = format!("{summary}: {}", failure.reasons.join("; "));
        log::error!("{text}");
        self.event_log.note(EventKind::Process, true, text);
        reply.failed_with_exit(exit, summary, failure.reasons);
        ControlFlow::Continue(())
    }

    /// Refuses an upgrade during which clients would wait for the disk. The new process reads the
    /// saved groups, and a cluster's node serves only after a dozen syncs.
    fn check_disk(&self) -> Result<(), Failure> {
        let hangs = || matches!(disk_watch::trouble(), Some(DiskTrouble::Hangs { .. }));
        let syncs_slowly = || {
            let (_busy, began) = (self.watched.busy(Duration::MAX), Instant::now());
            sync_directory(&self.environment.raft_path.join("alone")).is_ok()
                && began.elapsed() >= SLOW_SYNC
        };
        // Look again, so that a hiccup that has passed prevents no upgrade.
        if let Some(trouble) = disk_watch::trouble()
            && (!wait_until(HANGS_AFTER, || !hangs())
                || (self.mode.cluster().is_some() && syncs_slowly() && syncs_slowly()))
        {
            return Err(Failure::because(format!("the disk of this node {trouble}")));
        }
        match self.groups.await_saved() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(Failure::because(format!(
                "the groups are not saved yet: {error}"
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses a release that cannot read what this node has stored. Such a program would take the
    /// connections, and then skip commands or exit.
    fn check_reads_state(&self, version: &str) -> Result<(), Failure> {
        let cluster = self.mode.cluster();
        let stored = cluster.map_or(0, |it| it.node().replica().newest_version());
        let mut needed = STICK_FORMATS
            .iter()
            .filter(|it| it.0 <= stored.max(SAVE_FORMAT));
        if !needed.any(|(_, release)| is_before(version, release)) {
            return Ok(());
        }
        let way = if cluster.is_some() {
            "export the sticks, stop all nodes, empty their Raft directories, start them, import \
             (0.3.0 or later), and repeat orders and holds, all before the nodes get traffic"
        } else {
            "stop this node, and move its state away, which loses the sticks"
        };
        Err(Failure {
            reasons: vec![
                format!(
                    "tcpffee {version} cannot read what this node has stored, and must not be started either"
                ),
                format!("install {VERSION} again, before a crash or a reboot starts {version}"),
                format!("to go back: {way}; see CHANGELOG.md"),
            ],
            needs_restart: false,
        })
    }

    fn try_upgrade(&self) -> Result<Committed, Failure> {
        let Some(program) = &self.program else {
            return Err(Failure::needs_restart(
                "the servers of the demo cannot be handed over",
            ));
        };
        if let Some(reason) = why_irreplaceable().or_else(OtherProcess::why_unsupported) {
            return Err(Failure::needs_restart(reason));
        }
        self.check_disk()?;
        let path = program.path().display();
        log::info!("upgrade: starting {path}");
        let (channel, started) = program
            .start()
            .map_err(|error| Failure::because(format!("cannot start {path}: {error}")))?;
        self.hand_over_to(Arc::new(channel)).inspect_err(|_| {
            if let Some(started) = started {
                started.signal(Signal::KILL);
                // Wait for the killed process to exit, because the next upgrade attempt needs its
                // threads, memory and ports.
                started.ends_within(EXIT_TIMEOUT);
            }
        })
    }

    fn hand_over_to(&self, channel: Arc<Channel>) -> Result<Committed, Failure> {
        channel.set_timeout(ANSWER_TIMEOUT)?;
        let FromNew::Hello {
            version,
            pid,
            formats,
        } = receive(&channel)?
        else {
            return Err(out_of_order().into());
        };
        self.check_reads_state(&version)?;
        if is_before(&version, OLDEST_RELEASE) {
            return Err(Failure::needs_restart(format!(
                "tcpffee {VERSION} cannot hand over to {version}: go back to {OLDEST_RELEASE} first, or \
                 restart"
            )));
        }
        if !formats.contains(&FORMAT) {
            return Err(Failure::needs_restart(format!(
                "tcpffee {version} cannot read the state of {VERSION}: it reads the formats \
                 {formats:?}, not {FORMAT}"
            )));
        }
        // Use the PID from `Hello`. It differs from the PID of the started process if the
        // executable is a wrapper script.
        let new = OtherProcess::find(pid)?;
        let (connections, paused_at_ms) = self.transfer(&channel).inspect_err(|_| {
            // Kill the new process before resuming. Its copy of the sessions becomes outdated as
            // soon as this process relays again.
            new.signal(Signal::KILL);
            self.proxy.resume();
        })?;
        Ok(Committed {
            channel,
            new,
            version,
            connections,
            paused_at_ms,
        })
    }

    /// Sends all state to the new process, and then `Commit`, which makes it the owner of the
    /// connections. Returns the number of connections, and the time at which they were paused, in
    /// ms since boot.
    fn transfer(&self, channel: &Arc<Channel>) -> Result<(usize, u64), Failure> {
        if self.mode.cluster().is_some() {
            channel.set_timeout(LOADING_TIMEOUT)?;
        }
        let FromNew::Ready = answer_to(self.send_copy(channel), channel)? else {
            return Err(out_of_order().into());
        };
        if let Some(cluster) = self.mode.cluster() {
            cluster.prepare_upgrade().map_err(Failure::because)?;
        }
        channel.set_timeout(PAUSED_TIMEOUT)?;
        let paused_at_ms = boot_time().0;
        self.proxy.pause();
        let FromNew::Accepted = answer_to(self.send_sessions(channel), channel)? else {
            return Err(out_of_order().into());
        };
        channel.send(&FromOld::Commit)?;
        Ok((self.proxy.connections(), paused_at_ms))
    }

    /// Sends the new process the state that can be copied while the proxy is still relaying: this
    /// process's description, the listeners, and a standalone node's sticks.
    fn send_copy(&self, channel: &Channel) -> io::Result<()> {
        let generation = self.proxy.generation();
        let (config, workers) = (&generation.config, self.proxy.workers());
        let node = self.mode.cluster().map(|cluster| cluster.id().to_string());
        let known = |host: String| {
            let addresses = self.names.addresses_of(&host);
            (!addresses.is_empty()).then_some((host, addresses))
        };
        let addresses: BTreeMap<_, _> = host_names(config).into_iter().filter_map(known).collect();
        let mut attached = Outgoing::default();
        let process = Process {
            format: FORMAT,
            version: VERSION.to_owned(),
            pid: std::process::id(),
            clock_left_out_ms: self.clock.left_out_ms(),
            workers,
            open_descriptors: proxy::open_descriptors(),
            fixed_settings: fixed_settings(config, &self.environment, workers, node),
            cluster: self.mode.cluster().map(|cluster| cluster.requirements()),
            resolved: addresses.keys().cloned().collect(),
            addresses,
            pid_file: attached.descriptor(&self.pid_file),
            statistics_listener: attached.descriptor(&self.statistics_listener),
        };
        channel.send_with(&FromOld::Process(process), &attached)?;
        self.proxy.copy_listeners(|some, attached| {
            channel.send_with(&FromOld::Listeners(some), attached)
        })?;
        if let Some(table) = self.mode.table() {
            table.copy_all(|block| {
                let mut attached = Outgoing::default();
                channel.send_with(&FromOld::Sticks(attached.bytes(block)), &attached)
            })?;
        }
        channel.send(&FromOld::Copied)
    }

    /// Sends the new process the changed sticks, the counters, the events and all sessions. The
    /// proxy must be paused.
    fn send_sessions(&self, channel: &Arc<Channel>) -> io::Result<()> {
        let changes = self.mode.table().map(|table| table.take_changes());
        let mut attached = Outgoing::default();
        let paused = FromOld::Paused {
            sticks: attached.bytes(&changes.unwrap_or_default()),
            proxy: self.proxy.hand_over(),
            events: self.event_log.hand_over(),
        };
        channel.send_with(&paused, &attached)?;
        let shared = Arc::clone(channel);
        self.proxy.copy_sessions(move |some, attached| {
            shared.send_with(&FromOld::Sessions(some), attached)
        })?;
        channel.send(&FromOld::Complete)
    }
}

/// The old process's steps of an upgrade, once the new process owns the connections.
impl Supervisor {
    /// Stops all parts of the old process once the new process owns the connections, so that the
    /// new process can start its own parts. Returns the exit code.
    pub(in crate::supervisor) fn retire(
        mut self,
        upgrade: Committed,
        reply: Reply,
        actions: Receiver<PendingAction>,
    ) -> u8 {
        let Committed {
            channel,
            new,
            version,
            connections,
            paused_at_ms,
        } = upgrade;

        crate::stick_table::history::flush();
        let stop_time = {
            let config = &self.proxy.generation().config;
            config.shutdown_delay + config.shutdown_grace
        };
        // Close this process's copies of the sockets first. A socket that the new process closes
        // stays open as long as a copy exists here.
        self.proxy.quit();
        self.service_manager.hand_over(new.pid);
        OomVictim::volunteer();
        drop(self.watchdog);
        self.control.hand_over();
        let pid_path = self.pid_file.path().to_owned();
        self.pid_file.hand_over();
        let checks = self.health.view();
        drop(self.statistics_server);
        if let Err(error) = self.health.stop() {
            log::error!("{error}");
        }
        self.recovery.hand_over();
        self.mode.hand_over();
        drop(self.path_lock);
        let released = FromOld::Released {
            checks: checks.hand_over(),
            statistics: Box::new(self.statistics.hand_over()),
        };
        let exit = match await_start(&channel, &released) {
            Ok(resumed_at_ms) => {
                let text = format!(
                    "upgraded from {VERSION} (PID {}) to {version} (PID {}): {} handed over, paused for {} ms",
                    std::process::id(),
                    new.pid,
                    counted(connections as u64, "connection"),
                    resumed_at_ms.saturating_sub(paused_at_ms)
                );
                log::info!("{text}");
                reply.done(text, Vec::new());
                0
            }
            Err(Failure { reasons, .. }) => {
                let text = format!(
                    "the new process has taken over the connections, but does not serve; see \
                     `{} status`, and if it has ended, start tcpffee again",
                    crate::logging::Program::ThisProcess
                );
                log::error!("{text}: {}", reasons.join("; "));
                reply.failed(text, reasons);
                EXIT_FAILED
            }
        };
        if forward_actions(&actions, &self.control, &new, pid_path) {
            await_stop(&new, &self.service_manager, stop_time);
        }
        exit
    }
}

/// Sends `released` to the new process, and waits until that process has fully started. Returns the
/// time at which it began to relay, in ms since boot.
fn await_start(channel: &Channel, released: &FromOld) -> Result<u64, Failure> {
    channel.set_timeout(START_TIMEOUT)?;
    match (
        answer_to(channel.send(released), channel)?,
        receive(channel)?,
    ) {
        (FromNew::Running { since_ms }, FromNew::Started) => Ok(since_ms),
        _ => Err(out_of_order().into()),
    }
}

/// Keeps the old process alive until the new process has stopped. Call this if a stop signal
/// arrived during the upgrade. While systemd stops a service, it accepts no new main process, and
/// would kill the new process as soon as the old one exits.
fn await_stop(new: &OtherProcess, service_manager: &ServiceManager, stop_time: Duration) {
    let limit = stop_time + STEP_TIMEOUT;
    service_manager.set_main(true);
    let _extension = service_manager.extend_timeout(limit);
    new.ends_within(limit);
}

/// Forwards to the new process the signals and commands that arrived during the upgrade. Returns
/// whether a stop signal was among them.
fn forward_actions(
    actions: &Receiver<PendingAction>,
    control: &ControlSocket,
    new: &OtherProcess,
    pid_path: PathBuf,
) -> bool {
    let mut is_stopping = false;
    let pid_paths = [pid_path];
    let mut deadline = Instant::now() + LAST_ACTIONS_TIMEOUT;
    while !actions.is_empty() || (control.has_clients() && Instant::now() < deadline) {
        let Ok(PendingAction { action, reply }) = actions.recv_timeout(LAST_ACTIONS_POLL) else {
            continue;
        };
        if reply.is_from_signal() {
            is_stopping |= action == Action::Stop;
            new.signal(if action == Action::Stop {
                Signal::TERM
            } else {
                Signal::USR1
            });
            continue;
        }
        let outcome = control::client::request(&pid_paths, action.into(), &mut |it| {
            reply.progress(&*it.text)
        });
        match outcome.map(|outcome| outcome.response) {
            Ok(control::Response {
                data: Some(data), ..
            }) => reply.data(data),
            Ok(it) if it.kind == ResponseKind::Done => {
                reply.done_with_exit(it.exit, it.text, it.lines)
            }
            Ok(it) => reply.failed_with_exit(it.exit, it.text, it.lines),
            Err(error) => reply.failed(error.to_string(), Vec::new()),
        }
        deadline = Instant::now() + LAST_ACTIONS_TIMEOUT;
    }
    is_stopping
}

/// Receives the new process's reply after a send whose result is `sent`. Reads even if the send
/// found the channel closed, because a failing new process sends its reasons before it stops
/// reading.
fn answer_to(sent: io::Result<()>, channel: &Channel) -> Result<FromNew, Failure> {
    match sent {
        Err(error) if !is_closed(&error) => Err(error.into()),
        _ => receive(channel),
    }
}

fn receive(channel: &Channel) -> Result<FromNew, Failure> {
    match channel.receive()? {
        (FromNew::Failed(failure), _) => Err(failure),
        (message, _) => Ok(message),
    }
}
