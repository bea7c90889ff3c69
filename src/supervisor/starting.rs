//! The individual steps of starting the process. `start.rs` calls them in the right sequence for a
//! cold start and for an upgrade.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crossbeam_channel::{Receiver, bounded};

use super::groups::{GroupManager, discover_at_start};
use super::mode::PreparedMode;
use super::systemd::watchdog::Watchdog;
use super::verdicts::Failover;
use super::{Launch, StartError, Supervisor, check_plan};
use crate::cluster::{self, Cluster};
use crate::config::{Environment, Presence, ProcessSettings};
use crate::control::ControlSocket;
use crate::control::pid_file::PidFile;
use crate::evacuation::Evacuation;
use crate::groups::discovery::Discovery;
use crate::groups::saved_groups::{GroupUpdate, SavedGroups};
use crate::groups::{GroupRegistry, TargetState};
use crate::health::{self, HandedChecks};
use crate::net::resolve::Resolver;
use crate::proxy::{self, InheritedListeners, Proxy};
use crate::recovery::Recovery;
use crate::stats::{self, Statistics};
use crate::stick_table::Table;
use crate::stick_table::save::{self, KeyShape};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::util::clock::Clock;
use crate::util::counted;
use crate::util::state_file::PathLock;
use crate::util::watched_loops::WatchedLoops;

/// The DNS resolver, and the channel on which it signals that the addresses of a host name have
/// changed.
pub(super) struct Names {
    pub resolver: Arc<Resolver>,
    changed: Receiver<()>,
}

impl Names {
    pub fn new(config: &ProcessSettings, saved: &SavedGroups) -> Names {
        let (change, changed) = bounded(1);
        let resolver = Arc::new(Resolver::new(Box::new(move |_| {
            // Wake the supervisor. If the channel is full, a wake-up is already pending, and it
            // covers all names.
            let _ = change.try_send(());
        })));
        resolver.set_uses(super::names::uses(config));
        for ((service, ip), presence) in saved.discovered() {
            let host = config.service(service).and_then(|it| it.discovered_name());
            if let Some(host) = host.filter(|_| presence == Presence::Listed) {
                resolver.expect(host, ip);
            }
        }
        Names { resolver, changed }
    }

    /// Adds the groups that `discover` finds to `config`, using the `saved` groups and the first
    /// DNS results.
    pub fn discover(&self, config: &mut ProcessSettings, saved: &SavedGroups) -> Discovery {
        let lookup = |host: &str| self.resolver.listing(host);
        discover_at_start(config, saved, &lookup, Clock::start().now())
    }
}

/// The parts of a process that is starting and does not serve clients yet.
pub(super) struct Starting<'a> {
    pub mode: PreparedMode,
    pub parts: cluster::NodeParts<'a>,
    start: &'a Launch,
    workers: usize,
    descriptor_limit: usize,
    clock: Clock,
    names_changed: Receiver<()>,
    saved_groups: SavedGroups,
    groups: GroupUpdate,
    discovery: Discovery,
    checks: health::Prepared,
    /// The watchdog thread, if it already runs. Only an upgrade starts the watchdog before the
    /// other parts.
    watchdog: Option<Watchdog>,
}

/// The proxy and the statistics server during the start. Their listeners are open and their threads
/// exist, but they do not serve clients yet.
pub(super) struct Listening {
    pub proxy: Proxy,
    failed_targets: Receiver<Arc<TargetState>>,
    statistics_listener: TcpListener,
    statistics_server: stats::Server,
}

impl<'a> Starting<'a> {
    /// Prepares the groups, the stick table and the health checks. Writes no file and opens no
    /// port.
    pub fn new(
        start: &'a Launch,
        workers: usize,
        names: Names,
        (saved_groups, discovery): (SavedGroups, Discovery),
    ) -> Result<Starting<'a>, StartError> {
        let (config, environment) = (&start.config, &start.environment);
        let parts = cluster::NodeParts {
            config,
            environment,
            registry: Arc::new(GroupRegistry::new(workers)),
            names: names.resolver,
            event_log: Arc::default(),
            standalone: cluster::StandaloneTable::default(),
            standalone_path: environment.stick_table_save_path.clone(),
            watched_loops: WatchedLoops::default(),
        };
        let groups = saved_groups.update_for(config);
        groups.apply_to(config, &parts.registry);
        let plan = check_plan(config, &groups);
        Ok(Starting {
            mode: PreparedMode::new(&parts)?,
            parts,
            start,
            workers,
            descriptor_limit: proxy::raise_limit(),
            clock: Clock::start(),
            names_changed: names.changed,
            saved_groups,
            groups,
            discovery,
            checks: health::Prepared::new(plan, &environment.healthcheck_save_path)?,
            watchdog: None,
        })
    }

    /// Loads the saved stick table, and the saved choice of address for each server host name. A
    /// standalone node uses the sticks directly; a cluster node keeps them for a new cluster, or
    /// for the cluster to which it returns.
    pub fn restore_sticks(&mut self) -> Result<(), StartError> {
        let parts = &mut self.parts;
        self.groups.restore_addresses(&parts.registry);
        let path = &parts.standalone_path;
        let shape = KeyShape::of(parts.config, parts.environment.key_type);
        let restored = save::load_sticks(path, &shape, SystemTime::now())?;
        let mut entries = restored.entries;
        if let Some(table) = self.mode.table() {
            // Only a cluster node saves the cluster's ids, so the previous process was one.
            if self.saved_groups.has_cluster_ids() && !path.exists() {
                self.take_sticks_of_cluster(table, shape);
            } else {
                let count = table.restore_sticks(entries, self.clock.now());
                log::info!("{count} stick entries restored from {}", path.display());
            }
        } else {
            entries.retain_mut(|entry| {
                let id = self.groups.id_in_cluster(entry.group);
                entry.group = id.unwrap_or(entry.group);
                id.is_some()
            });
            parts.standalone = cluster::StandaloneTable {
                entries,
                excused_downtime: restored.excused_downtime,
                is_latest: !self.saved_groups.has_cluster_ids(),
            };
        }
        Ok(())
    }

    /// Fills the table of a node that has left its cluster with the sticks in its Raft directory.
    fn take_sticks_of_cluster(&self, table: &Table, shape: KeyShape) {
        let (environment, path) = (self.parts.environment, &self.parts.standalone_path);
        let ids = self.saved_groups.ids_after_cluster(&self.groups);
        let convert = |stick: RestoredEntry| {
            let group = *ids.get(&stick.group)?;
            // The `key` may have changed too, and one stick of another shape would spoil the save.
            let fits = stick.key.slice.is_none() || shape.allows_slice(stick.key.ip);
            fits.then_some(RestoredEntry { group, ..stick })
        };
        let sticks = cluster::former_sticks(self.parts.config, environment);
        let sticks = sticks.into_iter().filter_map(convert).collect();
        let count = table.restore_sticks(sticks, self.clock.now());
        log::warn!(
            "this node has left its cluster, and starts standalone with {} from {}",
            counted(count as u64, "stick"),
            environment.raft_path.display()
        );
        // Save at once. This start drops the cluster's ids from the saved groups, so a start after
        // a crash would not read the Raft directory again.
        if count > 0
            && let Err(error) = save::save_once(table, path, shape, self.clock.now())
        {
            log::error!("cannot save the stick table in {}: {error}", path.display());
        }
    }

    /// Restores the states of the health checks from `handed`, which the old process of an upgrade
    /// has sent. Without `handed`, reads them from their saved file.
    pub fn restore_checks(&mut self, handed: Option<HandedChecks>) -> Result<(), StartError> {
        let path = &self.start.environment.healthcheck_save_path;
        Ok(self.checks.restore(path, handed)?)
    }

    /// Creates the workers and the statistics server, and opens the listeners that were not
    /// `inherited` from the old process of an upgrade.
    pub fn listen(
        &self,
        inherited: InheritedListeners,
        statistics_listener: TcpListener,
    ) -> Result<Listening, StartError> {
        let (config, environment) = (&self.start.config, &self.start.environment);
        let (failed_sender, failed_targets) = bounded(health::QUEUE_FAILED_TARGETS);
        let statistics_descriptors = stats::descriptors(self.descriptor_limit);
        let watched_loops = &self.parts.watched_loops;
        let parts = proxy::ProxyParts {
            workers: self.workers,
            key_type: environment.key_type,
            sticks: self.mode.sticks(),
            registry: Arc::clone(&self.parts.registry),
            clock: self.clock,
            failed_targets: failed_sender,
            inherited,
            descriptor_limit: self.descriptor_limit,
            statistics_descriptors,
            event_log: Arc::clone(&self.parts.event_log),
            watched_loops: watched_loops.clone(),
        };
        let plan = self.checks.plan();
        let checks = proxy::Health {
            of: &|id| plan.status(id),
            descriptors: health::descriptors(plan, self.descriptor_limit),
        };
        let lookup = |host: &str| self.parts.names.addresses_of(host);
        let proxy = Proxy::start(config.clone(), parts, checks, &lookup)?;
        let statistics_server = statistics_listener.try_clone().and_then(|listener| {
            let directory = run_directory(environment);
            stats::Server::prepare(listener, statistics_descriptors, directory, watched_loops)
        });
        Ok(Listening {
            proxy,
            failed_targets,
            statistics_listener,
            statistics_server: statistics_server.map_err(StartError::StatisticsThread)?,
        })
    }

    /// Makes the new process of an upgrade report to systemd as the main process. Starts feeding
    /// systemd's watchdog at once, because its timer is already running.
    pub fn become_main_process(&mut self) -> Result<(), StartError> {
        self.start.service_manager.set_main(true);
        self.watchdog = Some(start_watchdog(self.start, &self.parts.watched_loops)?);
        Ok(())
    }

    /// Starts the remaining parts (the stick table's saver or Raft, and the health checks), and
    /// begins to serve clients.
    ///
    /// In an upgrade this step must not fail, so `upgrade/reserve.rs` acquires its threads and
    /// descriptors in advance.
    pub fn run(
        self,
        listening: Listening,
        path_lock: PathLock,
        pid_file: PidFile,
        control: ControlSocket,
    ) -> Result<Supervisor, StartError> {
        let (start, clock, proxy) = (self.start, self.clock, listening.proxy);
        let names = Arc::clone(&self.parts.names);
        let registry = Arc::clone(&self.parts.registry);
        let event_log = Arc::clone(&self.parts.event_log);
        let watched_loops = self.parts.watched_loops.clone();
        let saved = (self.saved_groups, self.groups);
        let groups = GroupManager::start(
            saved,
            self.discovery,
            registry,
            self.mode.link(),
            &proxy.generation(),
        );
        let mut mode = self.mode.start(self.parts, clock)?;
        let stored = mode.cluster().map_or_default(|it| it.stored_index);
        let failover = Failover::new(
            mode.table_reader(),
            start.environment.key_type,
            self.checks.checks(),
            stored,
            Arc::clone(&event_log),
        );
        let is_upgrade = self.watchdog.is_some();
        let recovery = Recovery::new(
            proxy.view(),
            mode.cluster().map(Cluster::view),
            &start.environment.stick_table_save_path,
        );
        if !is_upgrade {
            recovery.restore();
        }
        proxy.resume();

        let statuses = proxy.statuses();
        statuses.report_all(&proxy.generation());
        let health = self.checks.start(health::Dependencies {
            names: Arc::clone(&names),
            clock,
            on_change: Arc::new(move |group, because, level| {
                statuses.report_change(group, because, level);
            }),
            failed_targets: listening.failed_targets,
            descriptor_limit: self.descriptor_limit,
            votes: mode.cluster().map(Cluster::health_votes),
            watched_loops: watched_loops.clone(),
        })?;

        mode.attach(&proxy, &health, is_upgrade)?;

        let statistics = Arc::new(Statistics::new(stats::Sources {
            clock,
            key_type: start.config.key_type(start.environment.key_type),
            config_path: start.config_path.clone(),
            proxy: proxy.view(),
            health: health.view(),
            table: mode.table_reader(),
            saves: mode.save_status(),
            event_log: Arc::clone(&event_log),
            cluster: mode.cluster().map(Cluster::view),
        }));
        statistics.file.note_read(
            start.config_stamp,
            &proxy.generation().config,
            &start.environment,
        );
        statistics.take_peer_addresses_from(Arc::clone(&recovery));
        control.set_status_source(Arc::clone(&statistics) as _);
        let (watched, wakeups) = watched_loops.register_channel("supervisor");
        let watchdog = match self.watchdog {
            Some(watchdog) => watchdog,
            None => start_watchdog(start, &watched_loops)?,
        };
        let evacuation = Evacuation::start(
            proxy.view(),
            [pid_file.path(), &start.environment.stick_table_save_path],
            mode.cluster(),
            Arc::clone(&statistics.evacuation),
            Arc::clone(&recovery),
            is_upgrade,
        );
        recovery.start(is_upgrade, evacuation.move_detector());
        Ok(Supervisor {
            failover,
            rebalance: None,
            evacuation,
            recovery,
            proxy,
            health,
            mode,
            clock,
            path_lock,
            names,
            names_changed: self.names_changed,
            groups,
            event_log,
            statistics,
            statistics_server: listening.statistics_server,
            environment: start.environment.clone(),
            defaults: start.defaults.clone(),
            config_path: start.config_path.clone(),
            service_manager: start.service_manager.clone(),
            statistics_listener: listening.statistics_listener,
            program: start.program.clone(),
            control,
            pid_file,
            watched,
            wakeups,
            watchdog,
        })
    }
}

fn start_watchdog(start: &Launch, watched_loops: &WatchedLoops) -> Result<Watchdog, StartError> {
    Watchdog::start(&start.service_manager, watched_loops).map_err(StartError::Watchdog)
}

/// Returns the directory for temporary files, which is the directory of the PID file.
fn run_directory(environment: &Environment) -> PathBuf {
    let directory = environment.pid_path().parent().map(Path::to_owned);
    directory.unwrap_or_else(std::env::temp_dir)
}
