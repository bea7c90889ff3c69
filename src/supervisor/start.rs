//! Starts all parts of the process, in the order of their dependencies.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crossbeam_channel::bounded;

use super::mode::{Mode, key_shape};
use super::systemd::watchdog::Watchdog;
use super::systemd::{STEP_TIMEOUT, ServiceManager};
use super::{Supervisor, addresses_of, look_up_names};
use crate::cluster;
use crate::config::{Config, Environment, GroupId};
use crate::groups::GroupRegistry;
use crate::groups::saved_groups::{self, SavedGroups};
use crate::health;
use crate::net::address::Port;
use crate::net::resolve::Resolver;
use crate::proxy::{self, Proxy};
use crate::stats::{self, Statistics};
use crate::stick_table::{RestoredEntry, save};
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
}

/// The process could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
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
    pub fn start(start: Start) -> Result<Supervisor, StartError> {
        let Start {
            config,
            environment,
            config_path,
            service_manager,
        } = start;
        let progress = service_manager.extend_timeout(STEP_TIMEOUT);
        let watched_loops = WatchedLoops::default();
        let clock = Clock::start();
        let event_log = Arc::new(EventLog::default());
        let workers = config.workers.unwrap_or_else(available_cpus);
        let registry = Arc::new(GroupRegistry::new(workers));

        progress.step("starting: looking up host names");
        let (name_change, names_changed) = bounded(1);
        let names = Arc::new(Resolver::new(Box::new(move |_| {
            // If the channel is full, the supervisor is about to look at all names anyway.
            let _ = name_change.try_send(());
        })));
        look_up_names(&names, &config);

        progress.step("starting: restoring the stick table");
        let path = environment.stick_table_save_path.clone();
        let path_lock = lock_path(&path)?;
        let restored = Restored::load(&config, &environment, &registry)?;
        let parts = cluster::Parts {
            config: &config,
            environment: &environment,
            registry: Arc::clone(&registry),
            names: Arc::clone(&names),
            event_log: Arc::clone(&event_log),
            standalone_entries: restored.entries,
            standalone_path: path,
            watched_loops: watched_loops.clone(),
        };
        let mut mode = Mode::start(parts, clock)?;

        progress.step("starting: restoring the health checks");
        let plan = health::Plan::from(&config).with_stick_ids(&restored.stick_ids);
        let prepared = health::Prepared::new(plan, &environment.healthcheck_save_path)?;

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
            descriptor_limit,
            statistics_descriptors: stats::descriptors(descriptor_limit),
            event_log: Arc::clone(&event_log),
            watched_loops: watched_loops.clone(),
        };
        let ready = ready_line(&config, workers, &mode);
        let statistics_listener = stats::listen(config.stats_bind_socket)?;
        let plan = prepared.plan();
        let checks = proxy::Health {
            of: &|id| plan.status(id),
            descriptors: health::descriptors(plan, descriptor_limit),
        };
        let proxy = Proxy::start(config, parts, checks, &|host| addresses_of(&names, host))?;

        let statuses = proxy.statuses();
        let health = prepared.start(health::Dependencies {
            names: Arc::clone(&names),
            clock,
            on_change: Arc::new(move |group, because, level| {
                statuses.report_change(group, because, level);
            }),
            failed_targets,
            descriptor_limit,
            votes: mode.health_votes(),
            watched_loops: watched_loops.clone(),
        })?;
        mode.attach(&proxy, &health)?;

        let statistics = Arc::new(Statistics::new(stats::Sources {
            clock,
            key_type: environment.key_type,
            config_path: config_path.clone(),
            proxy: proxy.view(),
            health: health.view(),
            table: mode.table_reader(),
            saves: mode.save_status(),
            event_log: Arc::clone(&event_log),
            cluster: mode.cluster_view(),
        }));
        let statistics_server = stats::Server::start(
            statistics_listener,
            stats::descriptors(descriptor_limit),
            run_directory(&environment),
            Arc::clone(&statistics),
            &watched_loops,
        )
        .map_err(StartError::StatisticsThread)?;
        let (watched, wakeups) = watched_loops.register_channel("supervisor");
        let watchdog =
            Watchdog::start(&service_manager, &watched_loops).map_err(StartError::Watchdog)?;
        drop(progress);
        log::info!("{ready}");
        event_log.note(EventKind::Process, false, &*ready);
        Ok(Supervisor {
            proxy,
            health,
            mode,
            clock,
            path_lock,
            names,
            names_changed,
            saved_groups: restored.saved_groups,
            registry,
            event_log,
            statistics,
            statistics_server,
            environment,
            config_path,
            service_manager,
            ready,
            watched,
            wakeups,
            watchdog,
        })
    }
}

/// The state that an earlier process has saved.
struct Restored {
    /// Entries of the stick table.
    entries: Vec<RestoredEntry>,
    saved_groups: SavedGroups,
    /// The groups whose stick id differs from the configured id.
    stick_ids: HashMap<GroupId, GroupId>,
}

impl Restored {
    fn load(
        config: &Config,
        environment: &Environment,
        registry: &GroupRegistry,
    ) -> Result<Restored, StartError> {
        let path = &environment.stick_table_save_path;
        let mut restored = save::load(path, &key_shape(config, environment), SystemTime::now())?;
        let mut saved_groups = SavedGroups::load(path)?;
        let update = saved_groups.compare(config);
        if !config.peers.is_empty() {
            restored.entries.retain_mut(|entry| {
                let id = update.number_for_cluster(entry.group);
                entry.group = id.unwrap_or(entry.group);
                id.is_some()
            });
        }
        update.register(config, registry);
        let stick_ids = update.stick_ids();
        for warning in saved_groups.save(update).warnings {
            log::warn!("{warning}");
        }
        Ok(Restored {
            entries: restored.entries,
            saved_groups,
            stick_ids,
        })
    }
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
