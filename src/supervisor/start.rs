//! Starts all parts of the process, in the order of their dependencies.
//!
//! An ordinary start reads the saved state and opens the ports. The new process of an upgrade gets
//! both from the old one, and may use the state files only after that one has released them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crossbeam_channel::{Sender, bounded};

use super::mode::{Mode, PreparedMode, key_shape};
use super::systemd::watchdog::Watchdog;
use super::systemd::{STEP_TIMEOUT, ServiceManager};
use super::upgrade::{OldProcess, Program, TakeOverError};
use super::{Supervisor, addresses_of, look_up_names};
use crate::cluster::{self, Cluster};
use crate::config::{Config, Environment};
use crate::control::pid_file::{PidFile, PidFileError};
use crate::control::{ControlError, ControlSocket, PendingOrder};
use crate::groups::GroupRegistry;
use crate::groups::saved_groups::{self, GroupUpdate, SavedGroups};
use crate::health;
use crate::net::address::Port;
use crate::net::resolve::Resolver;
use crate::proxy::{self, InheritedListeners, Proxy};
use crate::stats::{self, Statistics};
use crate::stick_table::save;
use crate::util::clock::Clock;
use crate::util::event_log::{EventKind, EventLog};
use crate::util::state_file::{LockError, lock_path};
use crate::util::watched_loops::WatchedLoops;

/// What the process is started with.
pub struct Start {
    /// The configuration, as read.
    pub config: Config,
    /// The environment that it was read with.
    pub environment: Environment,
    /// The file for reloads; `None`: the configuration is built in and cannot be reloaded.
    pub config_path: Option<PathBuf>,
    /// Gets reports about the start, the stop and every reload.
    pub service_manager: ServiceManager,
    /// The supervisor's queue, for the control socket.
    pub orders: Sender<PendingOrder>,
    /// What an upgrade starts; `None`: this process cannot be upgraded.
    pub program: Option<Program>,
}

/// The process could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The PID file.
    #[error(transparent)]
    PidFile(#[from] PidFileError),
    /// The control socket.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The state of the old process of an upgrade.
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    /// Listeners, workers or descriptors.
    #[error(transparent)]
    Proxy(#[from] proxy::ApplyError),
    /// Another process uses the stick table's files, or they cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The stick table cannot be read.
    #[error(transparent)]
    Load(#[from] save::LoadError),
    /// The file with lasting orders cannot be read.
    #[error(transparent)]
    SavedGroups(#[from] saved_groups::LoadError),
    /// The health checks.
    #[error(transparent)]
    Health(#[from] health::StartError),
    /// The stick table cannot be saved.
    #[error(transparent)]
    TableSaver(#[from] save::StartError),
    /// The statistics server's socket.
    #[error(transparent)]
    Statistics(#[from] stats::ListenError),
    /// The node of a cluster.
    #[error(transparent)]
    Cluster(#[from] cluster::StartError),
    /// The system refused an event loop or a thread for the statistics server.
    #[error("cannot start the statistics server: {0}")]
    StatisticsThread(#[source] io::Error),
    /// The system refused a thread for the watchdog.
    #[error("cannot start the thread that feeds the service manager's watchdog: {0}")]
    Watchdog(#[source] io::Error),
}

impl Supervisor {
    /// Restores the saved state, opens the listeners, and begins to serve clients.
    ///
    /// # Errors
    /// When a part cannot start. Those that have started are stopped again.
    pub fn start(start: Start, mut old: Option<&mut OldProcess>) -> Result<Supervisor, StartError> {
        let Start {
            config,
            environment,
            config_path,
            service_manager,
            orders,
            program,
        } = start;
        let (mut pid_file, mut control) = open_control(&environment, orders, old.as_deref_mut())?;
        let progress = service_manager.extend_timeout(STEP_TIMEOUT);
        let watched_loops = WatchedLoops::default();
        let clock = Clock::start();
        let event_log = Arc::new(EventLog::default());
        let workers = config.workers.or(old.as_ref().map(|old| old.workers()));
        let workers = workers.unwrap_or_else(available_cpus);
        let registry = Arc::new(GroupRegistry::new(workers));

        progress.step("starting: looking up host names");
        let (name_change, names_changed) = bounded(1);
        let names = Arc::new(Resolver::new(Box::new(move |_| {
            // If the channel is full, the supervisor is about to look at all names anyway.
            let _ = name_change.try_send(());
        })));
        look_up_names(&names, &config);

        progress.step("starting: restoring the stick table");
        let table_path = &environment.stick_table_save_path;
        let checks_path = &environment.healthcheck_save_path;
        let (path_lock, mut saved_groups) = match old {
            None => (Some(lock_path(table_path)?), SavedGroups::load(table_path)?),
            Some(_) => (None, SavedGroups::read(table_path)),
        };
        let groups = saved_groups.compare(&config);
        groups.register(&config, &registry);
        let mut mode_parts = cluster::Parts {
            config: &config,
            environment: &environment,
            registry: Arc::clone(&registry),
            names: Arc::clone(&names),
            event_log: Arc::clone(&event_log),
            standalone_entries: Vec::new(),
            standalone_path: table_path.clone(),
            watched_loops: watched_loops.clone(),
        };
        let mode = PreparedMode::new(&mode_parts)?;
        let plan = health::Plan::from(&config).with_stick_ids(&groups.stick_ids());
        let mut prepared = health::Prepared::new(plan, checks_path)?;
        let (inherited, statistics_listener) = match &mut old {
            None => {
                restore_table(&mode, &mut mode_parts, &groups, clock)?;
                progress.step("starting: restoring the health checks");
                prepared.restore(checks_path, None)?;
                (
                    InheritedListeners::default(),
                    stats::listen(config.stats_bind_socket)?,
                )
            }
            Some(old) => {
                old.check(&config, &environment, mode.node(), &names)?;
                old.receive_copy(mode.table())?
            }
        };

        progress.step("starting: opening listeners");
        let (failed_sender, failed_targets) = bounded(health::QUEUE_FAILED_TARGETS);
        let descriptor_limit = proxy::raise_limit();
        let parts = proxy::Parts {
            workers,
            key_type: environment.key_type,
            sticks: mode.sticks(),
            registry: Arc::clone(&registry),
            clock,
            failed_targets: failed_sender,
            inherited,
            descriptor_limit,
            statistics_descriptors: stats::descriptors(descriptor_limit),
            event_log: Arc::clone(&event_log),
            watched_loops: watched_loops.clone(),
        };

        let plan = prepared.plan();
        let checks = proxy::Health {
            of: &|id| plan.status(id),
            descriptors: health::descriptors(plan, descriptor_limit),
        };
        let lookup = |host: &str| addresses_of(&names, host);
        let proxy = Proxy::start(config.clone(), parts, checks, &lookup)?;

        let start_watchdog =
            || Watchdog::start(&service_manager, &watched_loops).map_err(StartError::Watchdog);
        let (mut counted_before, mut watchdog) = (None, None);
        if let Some(old) = &old {
            old.take_connections(&proxy, mode.table(), &event_log, &names)?;
            pid_file.take_over();
            let (checks, statistics) = old.await_release().unzip();
            service_manager.set_main(true);
            watchdog = Some(start_watchdog()?); // the service is being watched already
            prepared.restore(checks_path, checks)?;
            counted_before = statistics;
        }
        let path_lock = path_lock.map_or_else(|| lock_path(table_path), Ok)?;
        for warning in saved_groups.save(groups).warnings {
            log::warn!("{warning}");
        }
        let mut mode = mode.start(mode_parts, clock)?;
        proxy.resume();

        let statuses = proxy.statuses();
        let health = prepared.start(health::Dependencies {
            names: Arc::clone(&names),
            clock,
            on_change: Arc::new(move |group, because, level| {
                statuses.report_change(group, because, level);
            }),
            failed_targets,
            descriptor_limit,
            votes: mode.cluster().map(Cluster::health_votes),
            watched_loops: watched_loops.clone(),
        })?;
        mode.attach(&proxy, &health, old.is_some())?;

        let statistics = Arc::new(Statistics::new(stats::Sources {
            clock,
            key_type: environment.key_type,
            config_path: config_path.clone(),
            proxy: proxy.view(),
            health: health.view(),
            table: mode.table_reader(),
            saves: mode.save_status(),
            event_log: Arc::clone(&event_log),
            cluster: mode.cluster().map(Cluster::view),
        }));
        if let Some(counted) = counted_before {
            statistics.take_over(&counted);
        }
        control.set_status_source(Arc::clone(&statistics) as _);
        let mut ready = ready_line(&config, workers, &mode);
        if let Some(old) = &old {
            ready += &format!("; upgraded from {}", old.version());
            // Until then the node would report itself as unhealthy, and lose its traffic.
            if let Some(cluster) = mode.cluster() {
                old.await_cluster(cluster);
            }
            control.take_over(&pid_file);
        }
        let statistics_server = stats::Server::start(
            statistics_listener
                .try_clone()
                .map_err(StartError::StatisticsThread)?,
            stats::descriptors(descriptor_limit),
            run_directory(&environment),
            Arc::clone(&statistics),
            &watched_loops,
        )
        .map_err(StartError::StatisticsThread)?;
        let (watched, wakeups) = watched_loops.register_channel("supervisor");
        let watchdog = watchdog.map_or_else(start_watchdog, Ok)?;
        drop(progress);
        log::info!("{ready}");
        event_log.note(EventKind::Process, false, &*ready);
        service_manager.ready(&ready);
        if let Some(old) = old {
            old.dismiss();
        }
        Ok(Supervisor {
            proxy,
            health,
            mode,
            clock,
            path_lock,
            names,
            names_changed,
            saved_groups,
            registry,
            event_log,
            statistics,
            statistics_server,
            environment,
            config_path,
            service_manager,
            statistics_listener,
            program,
            control,
            pid_file,
            watched,
            wakeups,
            watchdog,
        })
    }
}

/// Takes the PID file and opens the control socket.
fn open_control(
    environment: &Environment,
    orders: Sender<PendingOrder>,
    old: Option<&mut OldProcess>,
) -> Result<(PidFile, ControlSocket), StartError> {
    let path = environment.pid_path();
    let (pid_file, open): (_, fn(&_, _) -> _) = match old {
        None => (PidFile::acquire(path)?, ControlSocket::open),
        Some(old) => (old.pid_file(path)?, ControlSocket::open_beside),
    };
    let control = open(&pid_file, orders)?;
    Ok((pid_file, control))
}

/// Reads the saved stick table: into a standalone node's table, or as the start of a new cluster's.
fn restore_table(
    mode: &PreparedMode,
    parts: &mut cluster::Parts<'_>,
    groups: &GroupUpdate,
    clock: Clock,
) -> Result<(), StartError> {
    let (path, shape) = (
        &parts.standalone_path,
        key_shape(parts.config, parts.environment),
    );
    let mut entries = save::load(path, &shape, SystemTime::now())?.entries;
    if let Some(table) = mode.table() {
        let count = table.restore(entries, clock.now());
        log::info!("{count} stick entries restored from {}", path.display());
    } else {
        entries.retain_mut(|entry| {
            let id = groups.number_for_cluster(entry.group);
            entry.group = id.unwrap_or(entry.group);
            id.is_some()
        });
        parts.standalone_entries = entries;
    }
    Ok(())
}

/// The directory for short-lived files: that of the PID file.
fn run_directory(environment: &Environment) -> PathBuf {
    let directory = environment.pid_path().parent().map(Path::to_owned);
    directory.unwrap_or_else(std::env::temp_dir)
}

fn available_cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The log line at the end of the start.
fn ready_line(config: &Config, workers: usize, mode: &Mode) -> String {
    let addresses: Vec<String> = config.bind_addrs.iter().map(ToString::to_string).collect();
    let groups: Vec<String> = config
        .groups
        .iter()
        .map(|group| match &group.name {
            Some(name) => format!("{} ({name})", group.id),
            None => group.id.to_string(),
        })
        .collect();
    format!(
        "tcpffee {} ready: node {}, {workers} workers, listening on {} ports {}, groups {}",
        env!("CARGO_PKG_VERSION"),
        mode.node_name(config),
        addresses.join(", "),
        Port::show(Port::all_of(config)),
        groups.join(", "),
    )
}
