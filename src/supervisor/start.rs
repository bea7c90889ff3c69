//! Starts all parts of the process, in the order of their dependencies.
//!
//! A cold start reads the saved state and opens the ports. In an upgrade, the new process receives
//! the state and the ports from the old process. It may use the state files only after the old
//! process has released them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::mode::{Mode, PreparedMode};
use super::starting::{Names, Starting};
use super::systemd::{STEP_TIMEOUT, ServiceManager};
use super::upgrade::{OldProcess, Program, TakeOverError};
use super::{Supervisor, look_up_names};
use crate::config::{Environment, ProcessSettings, ServiceSettings};
use crate::control::action::PendingAction;
use crate::control::pid_file::{PidFile, PidFileError};
use crate::control::{ControlError, ControlSocket};
use crate::groups::Group;
use crate::groups::saved_groups::{self, SavedGroups};
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::proxy::{self, InheritedListeners};
use crate::stick_table::save;
use crate::util::event_log::EventKind;
use crate::util::state_file::{LockError, lock_path};
use crate::util::{joined, wait_until};
use crate::{cluster, health, stats};

/// While the new process of an upgrade waits to rejoin the cluster, it checks at this interval
/// whether its groups must take new ids from the Raft log.
const REJOIN_POLL: Duration = Duration::from_millis(10);

/// How long the new process of an upgrade, which serves already, waits for all nodes to share the table again.
const REUNION_TIMEOUT: Duration = Duration::from_secs(5);

/// The inputs for starting the process.
pub(crate) struct Launch {
    /// The configuration as read from the file, without discovered groups.
    pub config: ProcessSettings,
    /// The settings from the `TCPFFEE_*` environment variables.
    pub environment: Environment,
    /// The file that a reload reads. `None` if the configuration is built in and cannot be
    /// reloaded.
    pub config_path: Option<PathBuf>,
    /// The configuration file's metadata, taken just before the file was read. A later difference
    /// shows that the file was edited.
    pub config_stamp: Option<crate::config::FileStamp>,
    /// Notices edits of `/etc/default/tcpffee`. `None` if that file is not meant for this process.
    pub defaults: Option<crate::config::DefaultsWatch>,
    /// The connection to systemd, which is notified of the start, the stop and every reload.
    pub service_manager: ServiceManager,
    /// The sending end of the supervisor's command queue, for use by the control socket.
    pub actions: Sender<PendingAction>,
    /// The executable that an upgrade starts. `None` if this process cannot be upgraded.
    pub program: Option<Program>,
}

/// The reason why the process could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The PID file cannot be acquired.
    #[error(transparent)]
    PidFile(#[from] PidFileError),
    /// The control socket cannot be opened.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// In an upgrade, this process cannot take over from the old process.
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    /// The proxy cannot open its listeners or start its workers, or has too few file descriptors.
    #[error(transparent)]
    Proxy(#[from] proxy::ApplyError),
    /// Another process uses the stick table's files, or they cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The saved stick table cannot be read.
    #[error(transparent)]
    Load(#[from] save::LoadError),
    /// The saved groups file, which holds the drain and disable orders, cannot
    /// be read.
    #[error(transparent)]
    SavedGroups(#[from] saved_groups::LoadError),
    /// The health checks cannot start.
    #[error(transparent)]
    Health(#[from] health::StartError),
    /// The saver of the stick table cannot start.
    #[error(transparent)]
    TableSaver(#[from] save::StartError),
    /// The statistics server cannot listen on its address.
    #[error(transparent)]
    Statistics(#[from] stats::ListenError),
    /// This process cannot start as a node of its cluster.
    #[error(transparent)]
    Cluster(#[from] cluster::StartError),
    /// The statistics server's event loop or one of its threads cannot be created.
    #[error("cannot start the statistics server: {0}")]
    StatisticsThread(#[source] io::Error),
    /// The thread that feeds systemd's watchdog cannot be started.
    #[error("cannot start the thread that feeds the service manager's watchdog: {0}")]
    Watchdog(#[source] io::Error),
}

impl Supervisor {
    /// Restores the saved state, opens the listeners, and begins to serve clients. In an upgrade,
    /// takes the state and the listeners from the `old` process instead.
    ///
    /// # Errors
    /// One part of the process cannot start. The parts that have already started are stopped again.
    pub(crate) fn start(
        start: Launch,
        old: Option<&mut OldProcess>,
    ) -> Result<Supervisor, StartError> {
        match old {
            None => Supervisor::start_cold(start),
            Some(old) => Supervisor::take_over(start, old),
        }
    }

    fn start_cold(mut start: Launch) -> Result<Supervisor, StartError> {
        let (config, environment) = (&mut start.config, &start.environment);
        let pid_file = PidFile::acquire(environment.pid_path())?;
        let control = ControlSocket::listen(&pid_file, start.actions.clone())?;
        let progress = start.service_manager.extend_timeout(STEP_TIMEOUT);

        progress.step("starting: looking up host names");
        let path_lock = lock_path(&environment.stick_table_save_path)?;
        let saved_groups = SavedGroups::load(&environment.stick_table_save_path)?;
        let names = Names::new(config, &saved_groups);
        look_up_names(&names.resolver, config);

        progress.step("starting: restoring the stick table");
        let discovery = names.discover(config, &saved_groups);
        let config = &start.config;
        let mut starting =
            Starting::new(&start, workers(config), names, (saved_groups, discovery))?;
        starting.restore_sticks()?;

        progress.step("starting: restoring the health checks");
        starting.restore_checks(None)?;

        progress.step("starting: opening listeners");
        let statistics_listener = stats::listen(config.stats_bind_socket)?;
        let listening = starting.listen(InheritedListeners::default(), statistics_listener)?;
        let mut supervisor = starting.run(listening, path_lock, pid_file, control)?;
        drop(progress);
        supervisor.report_ready(None);
        Ok(supervisor)
    }

    fn take_over(mut start: Launch, old: &mut OldProcess) -> Result<Supervisor, StartError> {
        let (config, environment) = (&mut start.config, &start.environment);

        // First do every step that can fail, while the old process can still carry on.
        let mut pid_file = old.pid_file(environment.pid_path())?;
        let control = ControlSocket::listen_beside(&pid_file, start.actions.clone())?;
        let saved_groups = SavedGroups::read(&environment.stick_table_save_path);
        let names = Names::new(config, &saved_groups);
        old.look_up_names(&names.resolver, config)?;
        let discovery = names.discover(config, &saved_groups);
        let config = &start.config;
        let workers = config.workers.unwrap_or(old.workers());
        let mut starting = Starting::new(&start, workers, names, (saved_groups, discovery))?;
        old.check(config, environment, starting.mode.node())?;
        let (inherited, statistics_listener) = old.receive_copy(starting.mode.table())?;
        if let PreparedMode::Clustered(cluster) = &mut starting.mode {
            cluster.load_table(environment, old.deadline_for_loading());
        }
        let listening = starting.listen(inherited, statistics_listener)?;
        let mut reserve = old.reserve(config)?;

        // Commit the upgrade: take over the connections and the PID file.
        let (table, parts) = (starting.mode.table(), &starting.parts);
        old.take_connections(&listening.proxy, table, &parts.event_log)?;
        pid_file.take_over();

        // Wait for the old process to release its files and ports, then start the parts that need
        // them exclusively.
        let (checks, counted) = old.await_release().unzip();
        reserve.release_descriptors();
        starting.become_main_process()?;
        starting.restore_checks(checks)?;
        let path_lock = lock_path(&environment.stick_table_save_path)?;
        let mut supervisor = starting.run(listening, path_lock, pid_file, control)?;
        drop(reserve);
        if let Some(counted) = counted {
            supervisor.statistics.take_over(&counted);
        }
        if supervisor.mode.cluster().is_some() {
            let statistics = Arc::clone(&supervisor.statistics);
            statistics.while_rejoining(|| {
                supervisor.statistics_server.serve(Arc::clone(&statistics));
                old.await_cluster(|| supervisor.has_rejoined());
            });
            supervisor.await_reunion();
        }
        supervisor.control.take_over(&supervisor.pid_file);
        supervisor.report_ready(Some(old.version()));
        old.dismiss();
        Ok(supervisor)
    }

    /// Lets the groups take new ids from the cluster while the main loop does not run yet. The last
    /// node to be upgraded cannot serve without that step.
    fn keep_up_with_cluster(&mut self) {
        self.watched.alive();
        let due = self.mode.cluster().map(|it| it.link().due());
        if due.is_some_and(|due| due.try_recv().is_ok()) {
            self.follow_cluster();
        }
    }

    /// Waits up to `REJOIN_POLL` for this node to be able to serve clients, and returns whether it is.
    fn has_rejoined(&mut self) -> bool {
        self.keep_up_with_cluster();
        let cluster = self.mode.cluster();
        cluster.is_none_or(|cluster| cluster.await_leases(REJOIN_POLL))
    }

    /// Waits until all nodes share the table again, so that `status` is healthy when the upgrade's command
    /// returns. With a short `no_quorum_after`, the nodes of a pair serve alone during an upgrade.
    fn await_reunion(&mut self) {
        wait_until(REUNION_TIMEOUT, || {
            let cluster = self.mode.cluster();
            let is_reuniting = cluster.is_some_and(cluster::Cluster::is_reuniting);
            if is_reuniting {
                self.keep_up_with_cluster();
            }
            !is_reuniting
        });
    }

    fn report_ready(&mut self, upgraded_from: Option<&str>) {
        self.statistics_server.serve(Arc::clone(&self.statistics));
        let mut ready = ready_line(&self.proxy.generation(), self.proxy.workers(), &self.mode);
        if let Some(version) = upgraded_from {
            ready += &format!("; upgraded from {version}");
        }
        log::info!("{ready}");
        self.event_log.note(EventKind::Process, false, &*ready);
        self.service_manager.ready(&ready);
    }
}

/// Returns the number of worker threads for a cold start: the `workers` setting, or else the number
/// of CPUs.
pub(super) fn workers(config: &ProcessSettings) -> usize {
    let cpus = || std::thread::available_parallelism().map_or(1, usize::from);
    config.workers.unwrap_or_else(cpus)
}

/// Returns the "ready" line that is logged when the start is complete.
fn ready_line(generation: &Generation, workers: usize, mode: &Mode) -> String {
    let config = &generation.config;
    let (version, node) = (env!("CARGO_PKG_VERSION"), mode.node_name(config));
    if config.is_witness {
        return format!("tcpffee {version} ready: node {node}, a witness");
    }
    let service = |service: &Arc<ServiceSettings>| {
        let addresses = joined(&service.bind_addrs);
        let name = service.name.as_ref().map(|name| format!(" for {name}"));
        let ports = Port::show(Port::of_service(service));
        (!ports.is_empty())
            .then(|| format!("{addresses} ports {ports}{}", name.unwrap_or_default()))
    };
    let services: Vec<String> = config.services.iter().filter_map(service).collect();
    format!(
        "tcpffee {version} ready: node {node}, {workers} workers, listening on {}, groups {}",
        services.join("; "),
        joined(generation.groups.iter().map(Group::label)),
    )
}
