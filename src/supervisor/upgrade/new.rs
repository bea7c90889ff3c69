//! The steps of an upgrade in the new process. `Supervisor::start` calls them instead of opening
//! ports and reading the saved state.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tcpffee_raft::driver::boot_time;

use super::program::{CHANNEL_VARIABLE, OtherProcess};
use super::reserve::{OomVictim, Reserve};
use super::{
    ANSWER_TIMEOUT, EXIT_TIMEOUT, FORMAT, Failure, FromNew, FromOld, LOADING_TIMEOUT,
    OLDEST_RELEASE, Process, VERSION, fixed_settings, is_before,
};
use crate::cluster;
use crate::cluster::side_link::out_of_order;
use crate::config::{Environment, ProcessSettings};
use crate::control::pid_file::PidFile;
use crate::health::HandedChecks;
use crate::net::channel::{Channel, Incoming, invalid, is_closed};
use crate::net::resolve::Resolver;
use crate::proxy::{self, Adoption, InheritedListeners, Proxy};
use crate::stats::HandedStatistics;
use crate::stick_table::{Table, TableCopy};
use crate::supervisor::{host_names, look_up_names};
use crate::util::clock::Clock;
use crate::util::event_log::EventLog;
use crate::util::state_file::lock_file_path;
use crate::util::threads;

/// How long the new process waits for each message of the old process, until it has taken over the
/// connections. The time is long because the old process may itself be waiting for its cluster.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline for checking the Raft stores, measured from the first exchange with the old
/// process. If the check is unfinished by then, the upgrade continues without it. Otherwise large
/// stores or a slow disk could make every upgrade time out.
const STORES_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that the new process needs after loading the stick table, to open listeners and start
/// threads. It stops waiting for the table this long before the old process would time out.
const AFTER_LOADING: Duration = Duration::from_secs(4);
/// How long an upgraded node may take to find the leader and apply the Raft log.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why the new process of an upgrade cannot take over from the old process.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    /// Communication with the old process has failed, or the system lacks a resource that the new
    /// process needs, such as threads or memory.
    #[error("cannot take over from the running process: {0}")]
    Channel(#[from] io::Error),
    /// The new configuration changes settings that only a restart can change. The string lists
    /// them.
    #[error("only a restart can change {0}")]
    NeedsRestart(String),
    /// The old process has this version, which is older than `OLDEST_RELEASE`.
    #[error(
        "tcpffee {VERSION} cannot take over from {0}: upgrade to {OLDEST_RELEASE} first, or restart"
    )]
    TooOld(String),
    /// The new process would be unable to rejoin the cluster, because of its configuration or its
    /// Raft stores. The string is the reason.
    #[error("{0}")]
    Cluster(String),
    /// This path cannot be written, so the new process would fail after it had taken the
    /// connections.
    #[error("cannot write {0}: {1}; the new process could not start")]
    Unwritable(PathBuf, io::Error),
    /// The new process's limit on file descriptors is too low for the old process's connections.
    #[error(
        "the running process has {open} descriptors open, but the new one may open only {limit}; \
         raise the limit (`ulimit -n`, LimitNOFILE=)"
    )]
    Descriptors {
        /// The number of file descriptors that the old process has open.
        open: usize,
        /// The new process's limit on file descriptors.
        limit: usize,
    },
}

/// The new process's connection to the old process that it replaces in an upgrade.
#[derive(Debug)]
pub struct OldProcess {
    channel: Channel,
    process: OtherProcess,
    about: Process,
    attached: Incoming,
    greeted: Instant,
    /// Makes this new process the OOM killer's first choice until it has taken over the
    /// connections.
    oom_victim: Option<OomVictim>,
}

impl OldProcess {
    /// Returns whether this process was started by `tcpffee upgrade`, and so has an old process to
    /// take over from.
    pub fn exists() -> bool {
        std::env::var_os(CHANNEL_VARIABLE).is_some()
    }

    /// Sends `Hello` to the old process, and receives its description. Call this before
    /// `Clock::start`, because it aligns this process's clock with the old process's.
    ///
    /// # Errors
    /// The old process has ended, is too old, or uses a message format that this version cannot read.
    pub fn greet() -> Result<OldProcess, TakeOverError> {
        let oom_victim = OomVictim::volunteer();
        let channel = Channel::from(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
        channel.set_timeout(PREPARE_TIMEOUT)?;
        channel.send(&FromNew::Hello {
            version: VERSION.to_owned(),
            pid: std::process::id(),
            // Offer format 1 too, so that 0.1.0 gets as far as the refusal below, which names the way out.
            formats: vec![1, FORMAT],
        })?;
        let (FromOld::Process(about), attached) = channel.receive()? else {
            return Err(out_of_order().into());
        };
        if is_before(&about.version, OLDEST_RELEASE) {
            let error = TakeOverError::TooOld(about.version);
            channel.send(&FromNew::Failed(Failure::needs_restart(error.to_string())))?;
            return Err(error);
        }
        if about.format != FORMAT {
            return Err(out_of_order().into());
        }
        Clock::continue_after(about.clock_left_out_ms);
        let process = OtherProcess::find(about.pid)?;
        Ok(OldProcess {
            channel,
            process,
            about,
            attached,
            greeted: Instant::now(),
            oom_victim,
        })
    }

    /// Sends the old process the reasons why this process cannot complete the upgrade.
    pub fn report(&self, failure: Failure) {
        // Ignore a send error. If the old process has ended, the reasons appear only in the log.
        let _ = self.channel.send(&FromNew::Failed(failure));
    }

    pub(in crate::supervisor) fn version(&self) -> &str {
        &self.about.version
    }

    pub(in crate::supervisor) fn workers(&self) -> usize {
        self.about.workers
    }

    pub(in crate::supervisor) fn pid_file(
        &mut self,
        path: &Path,
    ) -> Result<PidFile, TakeOverError> {
        Ok(PidFile::shared(
            path,
            self.attached.descriptor(self.about.pid_file)?,
        ))
    }

    /// Gives the resolver the addresses that the old process has, and looks up the remaining host
    /// names.
    pub(in crate::supervisor) fn look_up_names(
        &self,
        names: &Resolver,
        config: &ProcessSettings,
    ) -> Result<(), TakeOverError> {
        for host in &host_names(config) {
            let known = self.about.addresses.get(host);
            names.get_or_add(host, known.map_or(&[], Vec::as_slice))?;
        }
        look_up_names(names, config);
        Ok(())
    }

    /// Checks that this process can serve all clients of the old process. The settings that need a
    /// restart must be unchanged, the state files usable, and the limit on file descriptors high
    /// enough.
    pub(in crate::supervisor) fn check(
        &self,
        config: &ProcessSettings,
        environment: &Environment,
        node: Option<String>,
    ) -> Result<(), TakeOverError> {
        let workers = config.workers.unwrap_or(self.workers());
        let own = fixed_settings(config, environment, workers, node);
        let changes = own.iter().filter_map(|(name, new)| {
            let old = self.about.fixed_settings.get(name)?;
            (old != new).then(|| format!("{name}: {old} → {new}"))
        });
        let changes: Vec<String> = changes.collect();
        if !changes.is_empty() {
            return Err(TakeOverError::NeedsRestart(changes.join("; ")));
        }
        if let Some(cluster) = &self.about.cluster {
            cluster
                .are_met_by(config, environment.key_type)
                .map_err(TakeOverError::Cluster)?;
            self.check_stores(config, environment)?;
        }
        check_writable(environment, self.about.cluster.is_some())?;
        let (open, limit) = (self.about.open_descriptors, proxy::raise_limit());
        if open > limit {
            return Err(TakeOverError::Descriptors { open, limit });
        }
        // Open one high-numbered descriptor, so that the kernel grows the descriptor table now and
        // not while connections are paused. Each growth blocks for milliseconds.
        let highest = i32::try_from((open * 2).min(limit - 1)).unwrap_or(0);
        let _ = rustix::io::fcntl_dupfd_cloexec(io::stdin(), highest);
        Ok(())
    }

    fn check_stores(
        &self,
        config: &ProcessSettings,
        environment: &Environment,
    ) -> Result<(), TakeOverError> {
        let (config, environment) = (config.clone(), environment.clone());
        let (done, result) = crossbeam_channel::bounded(1);
        threads::spawn("check-stores", move || {
            let _ = done.send(cluster::check_stores(&config, &environment));
        })?;
        let checked = result
            .recv_deadline(self.greeted + STORES_TIMEOUT)
            .unwrap_or_else(|_| {
                log::info!("no time is left to check the whole Raft logs; the upgrade continues");
                Ok(())
            });
        checked.map_err(|error| TakeOverError::Cluster(error.to_string()))
    }

    /// Receives the listeners and, on a standalone node, the stick table from the old process.
    /// Returns the proxy's listeners and the statistics server's listener.
    pub(in crate::supervisor) fn receive_copy(
        &mut self,
        table: Option<&Table>,
    ) -> Result<(InheritedListeners, TcpListener), TakeOverError> {
        let (mut listeners, mut copy) = (InheritedListeners::default(), TableCopy::default());
        loop {
            match self.channel.receive()? {
                (FromOld::Listeners(some), attached) => listeners.add(some, attached)?,
                (FromOld::Sticks(block), attached) => {
                    copy.read(attached.bytes(block)?).map_err(invalid)?
                }
                (FromOld::Copied, _) => break,
                _ => return Err(out_of_order().into()),
            }
        }
        if let Some(table) = table {
            table.apply_copy(copy);
        }
        let statistics = self.attached.descriptor(self.about.statistics_listener)?;
        Ok((listeners, statistics.into()))
    }

    /// Returns the deadline for loading a cluster's stick table. It leaves enough time to send
    /// `Ready` before the old process times out.
    pub(in crate::supervisor) fn deadline_for_loading(&self) -> Instant {
        self.greeted + LOADING_TIMEOUT - AFTER_LOADING
    }

    /// Reserves the threads and descriptors that this process needs after it has taken over the
    /// connections. In a cluster, also tests that there is enough memory.
    pub(in crate::supervisor) fn reserve(
        &self,
        config: &ProcessSettings,
    ) -> Result<Reserve, TakeOverError> {
        Ok(Reserve::take(config, self.about.pid)?)
    }

    /// Receives the sessions from the old process, waits for its `Commit` message, and then lets
    /// `proxy` relay them.
    pub(in crate::supervisor) fn take_connections(
        &mut self,
        proxy: &Proxy,
        table: Option<&Table>,
        event_log: &EventLog,
    ) -> Result<(), TakeOverError> {
        self.channel.send(&FromNew::Ready)?;
        let (
            FromOld::Paused {
                sticks,
                proxy: shared,
                events,
            },
            attached,
        ) = self.channel.receive()?
        else {
            return Err(out_of_order().into());
        };
        if let Some(table) = table {
            let mut changes = TableCopy::default();
            changes.read(attached.bytes(sticks)?).map_err(invalid)?;
            table.apply_copy(changes);
        }
        proxy.take_over(shared);
        event_log.take_over(events);
        let mut adoption = Adoption::new(proxy);
        loop {
            match self.channel.receive()? {
                (FromOld::Sessions(some), attached) => adoption.add(some, attached)?,
                (FromOld::Complete, _) => break,
                _ => return Err(out_of_order().into()),
            }
        }
        adoption.finish()?;
        self.await_commit()?;
        if let Some(victim) = self.oom_victim.take() {
            victim.withdraw();
        }
        if let Some(table) = table {
            // Queue the sticks of new clients from now on. The saver starts only after the old
            // process has released the files.
            table.set_journal_queueing(true);
        }
        proxy.resume();
        // Ignore a send error: from now on this process continues, whatever happens to the old
        // process.
        let _ = self.channel.send(&FromNew::Running {
            since_ms: boot_time().0,
        });
        Ok(())
    }

    fn await_commit(&self) -> Result<(), TakeOverError> {
        let accepted = self.channel.send(&FromNew::Accepted);
        match accepted.and_then(|()| self.channel.receive()) {
            Ok((FromOld::Commit, _)) => Ok(()),
            Ok(_) => Err(out_of_order().into()),
            // Take over without `Commit` if the old process has died. The copied sessions are still
            // current: had the old process resumed relaying, it would have killed this process
            // first.
            Err(error) if is_closed(&error) && self.process.ends_within(EXIT_TIMEOUT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the old process has released its files and ports, and returns its final health
    /// states and statistics. If the old process crashes or hangs, kills it and returns `None`.
    pub(in crate::supervisor) fn await_release(
        &self,
    ) -> Option<(HandedChecks, Box<HandedStatistics>)> {
        let limited = self.channel.set_timeout(ANSWER_TIMEOUT);
        if let Ok((FromOld::Released { checks, statistics }, _)) =
            limited.and_then(|()| self.channel.receive())
        {
            return Some((checks, statistics));
        }
        log::warn!(
            "the old process (PID {}) has crashed or hangs; continuing with the saved states of health checks",
            self.process.pid
        );
        self.process.signal(Signal::KILL);
        self.process.ends_within(ANSWER_TIMEOUT);
        None
    }

    /// Waits until this node has rejoined the cluster. After `REJOIN_TIMEOUT`, makes
    /// `tcpffee upgrade` fail, so that the operator does not go on to upgrade the next node. This
    /// process still keeps its connections, and keeps trying to rejoin.
    pub(in crate::supervisor) fn await_cluster(&self, mut has_rejoined: impl FnMut() -> bool) {
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        while !has_rejoined() {
            if Instant::now() >= deadline {
                let reason = "no leader of the cluster has answered since the upgrade";
                log::error!("{reason}");
                return self.report(Failure::because(reason));
            }
        }
    }

    /// Sends `Started` to the old process, which completes the upgrade.
    pub(in crate::supervisor) fn dismiss(&self) {
        // Ignore a send error, because the old process may already have ended.
        let _ = self.channel.send(&FromNew::Started);
    }
}

/// Checks that the stick table's lock file and, in a cluster, the Raft folder can be written. The
/// new process needs both after it has taken over the connections.
fn check_writable(environment: &Environment, is_clustered: bool) -> Result<(), TakeOverError> {
    /// The size of the trial file in the Raft folder. It exceeds the amount that Raft writes when
    /// it starts.
    const PROBE_BYTES: usize = 1 << 20;
    let lock = lock_file_path(&environment.stick_table_save_path);
    let opened = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(&lock);
    opened.map_err(|error| TakeOverError::Unwritable(lock, error))?;
    if !is_clustered {
        return Ok(());
    }
    let probe = environment.raft_path.join("upgrade-probe");
    let written = fs::write(&probe, vec![0; PROBE_BYTES]);
    written
        .and(fs::remove_file(&probe))
        .map_err(|error| TakeOverError::Unwritable(probe, error))
}
