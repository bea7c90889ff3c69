//! Starts, reloads and stops the proxy. This is its interface to the rest of the program.
//!
//! A configuration is applied in two phases. First, everything that can fail is checked, and new
//! ports are opened. Then the new `Generation` is published by one pointer swap, and the workers
//! apply it. The start works like a reload: it replaces a placeholder configuration without groups.
//! The placeholder has no ports, except those inherited from the old process in an upgrade.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, Sender};
use mio::Poll;

use crate::config::{GroupId, KeyType, ListsByPath, ProcessSettings, Protocol, ServiceSettings};
use crate::groups::{GroupRegistry, TargetState};
use crate::net::bind_source::{BindSourceError, SourceAddresses};
use crate::stick_table::{Route, StickTable};
use crate::stick_table::{Sticks, Ticket};
use crate::util::clock::Clock;
use crate::util::event_log::EventLog;
use crate::util::watched_loops::WatchedLoops;

use super::counters::{Cells, View, WorkerCounters};
use super::generation::{Generation, HealthOf, Lookup};
use super::handover::InheritedListeners;
use super::limits::buffered_bytes::BufferedBytes;
use super::limits::client_connections::ClientConnections;
use super::limits::client_rates::ClientRates;
use super::limits::connections::Connections;
use super::limits::descriptors::{self, DescriptorBudget, Descriptors};
use super::limits::networks::AccessLists;
use super::shared::{ListenerCounts, Shared};
use super::shares;
use super::sockets::listener::{self, BoundSockets, ListenError, ListenOptions};
use super::sockets::outgoing_ports;
use super::sockets::transparent::{self, TransparentError};
use super::sockets::udp_ports::{UdpPort, UdpPorts};
use super::statuses::Statuses;
use super::udp::UdpSessions;
use super::worker::Worker;
use super::worker::inbox::{Message, WorkerHandle, WorkerTask};

/// How long a reload waits for closing listeners if it needs their descriptors. This allows a
/// second for handshakes in progress, plus the time to close thousands of sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a reload that waits for closing listeners checks whether they have closed.
const CLOSE_POLL: Duration = Duration::from_millis(10);

/// What the proxy needs besides its configuration.
pub(crate) struct ProxyParts {
    /// The number of worker threads.
    pub workers: usize,
    /// The kind of key that identifies a client, for services that do not set their own `key`.
    pub key_type: KeyType,
    /// The stick table, which chooses the group of each client.
    pub sticks: Arc<dyn StickTable>,
    /// The groups' counters and other state that outlives reloads. It must have been created for
    /// `workers` workers.
    pub registry: Arc<GroupRegistry>,
    pub clock: Clock,
    /// The channel on which workers report targets that did not accept a connection
    /// ([`TargetState::note_failed_connect`]).
    pub failed_targets: Sender<Arc<TargetState>>,
    /// The maximum number of file descriptors that the process may open
    /// ([`raise_limit`](super::raise_limit)).
    pub descriptor_limit: usize,
    /// The number of file descriptors that are reserved for the statistics server.
    pub statistics_descriptors: usize,
    /// The event log in which changes of the groups' statuses are recorded.
    pub event_log: Arc<EventLog>,
    /// The watchdog's registry, to which each worker's event loop is added.
    pub watched_loops: WatchedLoops,
    /// The listening sockets inherited from the old process in an upgrade. Empty at a normal start.
    pub inherited: InheritedListeners,
}

/// What the proxy needs from the health checks.
#[derive(Clone, Copy)]
pub struct Health<'a> {
    /// A function that returns the health status of a group.
    pub of: HealthOf<'a>,
    /// The maximum number of file descriptors that the health checks have open at once.
    pub descriptors: usize,
}

/// The reason why a configuration cannot be applied. If a reload fails, the previous configuration
/// stays in force.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// An address of `bind_source` cannot be used.
    #[error(transparent)]
    Source(#[from] BindSourceError),
    /// A port cannot be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The configuration needs transparent sockets, and this process cannot create them.
    #[error(transparent)]
    Transparent(#[from] TransparentError),
    /// The listeners would occupy all local ports that the kernel uses for outgoing connections.
    #[error(
        "{key}: they are all of net.ipv4.ip_local_port_range ({first}-{last}), which would leave no \
         port for outgoing connections to the servers; widen that range, or listen on fewer ports"
    )]
    NoOutgoingPort {
        /// The setting that lists the ports: `ports` or `udp_ports`.
        key: &'static str,
        /// The first port of `net.ipv4.ip_local_port_range`.
        first: u16,
        /// The last port of `net.ipv4.ip_local_port_range`.
        last: u16,
    },
    /// The listeners would leave no file descriptors for connections.
    #[error(
        "{0}: none is left for connections; raise the limit (`ulimit -n`, LimitNOFILE=) and \
         restart, or listen on fewer ports"
    )]
    Descriptors(DescriptorBudget),
    /// A worker cannot start, because the system has no file descriptor or thread left.
    #[error("cannot start the workers: {0}")]
    Workers(#[from] io::Error),
}

/// A running proxy.
pub struct Proxy {
    pub(super) shared: Arc<Shared>,
    statuses: Arc<Statuses>,
    threads: Vec<JoinHandle<()>>,
    descriptors: Descriptors,
    /// The address of each open TCP listener and whether it is IPv6-only, as
    /// [`ProcessSettings::listeners`] returns them.
    listening: Vec<(SocketAddr, bool)>,
    pub(super) udp_ports: UdpPorts,
}

/// Delivers the stick table's asynchronous routing results to the connections that wait for them.
#[derive(Clone)]
pub struct Completer {
    shared: Arc<Shared>,
}

impl Completer {
    /// Sends a routing result to the worker of the connection that `ticket` identifies. Never
    /// blocks.
    pub(crate) fn complete(&self, ticket: Ticket, route: Route) {
        if let Some(worker) = self.shared.workers.get(ticket.worker as usize) {
            worker.send(Message::Route(ticket, route));
        }
    }
}

impl Proxy {
    /// Starts the workers in a paused state, and opens every port. Clients wait in the backlog
    /// until [`Proxy::resume`] is called.
    ///
    /// # Errors
    /// Fails if the configuration cannot be applied. The workers are stopped again in that case.
    pub(crate) fn start(
        config: ProcessSettings,
        parts: ProxyParts,
        health: Health<'_>,
        lookup: Lookup<'_>,
    ) -> Result<Proxy, ApplyError> {
        let descriptors = Descriptors {
            limit: parts.descriptor_limit,
            statistics: parts.statistics_descriptors,
            own: descriptors::open_now().saturating_sub(parts.inherited.sockets()),
        };
        let listeners = listened_addresses(&config) * parts.workers;
        let budget = descriptors.budget(listeners, health.descriptors);
        let (mut workers, mut seats) = (Vec::new(), Vec::new());
        for _ in 0..parts.workers {
            let (worker, poll, tasks) = WorkerHandle::new()?;
            worker.assign(WorkerTask::Pause);
            workers.push(worker);
            seats.push((poll, tasks));
        }
        let inherited = ServiceSettings {
            ports: parts.inherited.distinct(SocketAddr::port),
            bind_addrs: parts.inherited.distinct(SocketAddr::ip),
            udp_ports: Vec::new(),
            bind_source: Vec::new(),
            ..config.top_level().clone()
        };
        let empty = ProcessSettings {
            services: vec![Arc::new(inherited)],
            groups: Vec::new(),
            ..config.clone()
        };
        let empty = Generation::new(0, empty, &parts.registry, health.of, lookup);
        let wakers = workers.iter().map(WorkerHandle::waker).collect();
        let shared = Arc::new(Shared {
            generation: ArcSwap::from_pointee(empty),
            access: AccessLists::default(),
            sticks: Sticks::new(parts.sticks),
            registry: parts.registry,
            key_type: parts.key_type,
            clock: parts.clock,
            workers,
            connections: Connections::new(0, wakers),
            udp: UdpSessions::default(),
            clients: ClientConnections::default(),
            client_rates: ClientRates::default(),
            latest_calls: Default::default(),
            failed_sessions: Default::default(),
            lasting: Default::default(),
            movable_sources: Default::default(),
            buffered: BufferedBytes::default(),
            counters: (0..parts.workers)
                .map(|_| WorkerCounters::default())
                .collect(),
            cells: Cells::new(),
            listeners: ListenerCounts::default(),
            failed_targets: parts.failed_targets,
            is_stopping: AtomicBool::new(false),
            is_accepting: AtomicBool::new(true),
            is_resetting_all: AtomicBool::new(false),
        });
        let statuses = Statuses::new(Arc::clone(&shared), parts.event_log);
        let mut proxy = Proxy {
            shared,
            statuses: Arc::new(statuses),
            threads: Vec::new(),
            descriptors,
            listening: parts.inherited.listeners(),
            udp_ports: UdpPorts::default(),
        };
        let max_pipes = budget.pipes / parts.workers;
        let started = proxy
            .start_threads(seats, max_pipes, &parts.watched_loops)
            .map_err(ApplyError::from)
            .and_then(|()| {
                proxy.inherit(parts.inherited);
                proxy.reload(config, health, lookup)
            });
        if let Err(error) = started {
            proxy.quit();
            return Err(error);
        }
        log::info!("{budget}");
        Ok(proxy)
    }

    fn start_threads(
        &mut self,
        seats: Vec<(Poll, Receiver<WorkerTask>)>,
        max_pipes: usize,
        watched_loops: &WatchedLoops,
    ) -> io::Result<()> {
        for (index, (poll, tasks)) in seats.into_iter().enumerate() {
            let name = format!("worker-{index}");
            let shared = Arc::clone(&self.shared);
            let watched = watched_loops.register(&*name, move |_| shared.workers[index].wake());
            let shared = Arc::clone(&self.shared);
            let run = move || Worker::new(index, poll, tasks, shared, max_pipes).run(&watched);
            let thread = std::thread::Builder::new().name(name);
            self.threads.push(thread.spawn(run)?);
        }
        Ok(())
    }

    /// Applies a new configuration. Open connections are reset only if a setting such as
    /// `on_disabled` requires it.
    ///
    /// # Errors
    /// Fails if the configuration cannot be applied. The current configuration then stays in force.
    pub(crate) fn reload(
        &mut self,
        config: ProcessSettings,
        health: Health<'_>,
        lookup: Lookup<'_>,
    ) -> Result<(), ApplyError> {
        let budget = self.check_limits(&config, health.descriptors)?;
        let (old, workers) = (self.generation(), self.shared.workers.len());
        let after = config.listeners(Protocol::Tcp);
        let udp_ports = self.udp_ports.open(&config, workers)?;
        let opening = missing_in(&after, &self.listening);
        let closing = missing_in(&self.listening, &after);
        let own = self.own_listeners();
        let sockets = opening.len() * workers;
        let closes_first =
            !self.await_room(&budget, sockets) && !closing.is_empty() && !opening.is_empty();
        if closes_first {
            // There are too few descriptors for the old and the new listeners together. Check that
            // the new ports can be bound, then close the old listeners first.
            listener::open(&opening, &config, 0, &own)?;
            self.close_listeners(&closing);
            self.await_room(&budget, sockets);
        }
        let opened = listener::open(&opening, &config, workers, &own).inspect_err(|_| {
            if closes_first {
                self.reopen(&closing, &old.config);
            }
        })?;
        let max_connections = shares::max_and_excess(&config, budget.connections);
        let max_buffered = config.max_buffered_bytes;
        let options = ListenOptions::of(&config);
        let registry = &self.shared.registry;
        let generation = Generation::new(old.number + 1, config, registry, health.of, lookup);
        self.publish(&old, generation);
        self.shared.connections.set_max(max_connections);
        self.shared.buffered.set_max(max_buffered);
        if !closes_first {
            // Close old listeners first, because a new listener may have the same address.
            self.close_listeners(&closing);
        }
        self.add_listeners(opened, options);
        self.listening = after;
        self.set_udp_ports(udp_ports);
        Ok(())
    }

    /// Checks whether [`Proxy::reload`] would succeed. New ports are bound briefly, but accept no
    /// client. `checks` is the number of descriptors that the health checks need.
    pub(crate) fn try_config(
        &self,
        config: &ProcessSettings,
        checks: usize,
    ) -> Result<(), ApplyError> {
        self.check_limits(config, checks)?;
        self.udp_ports.try_open(config)?;
        let opening = missing_in(&config.listeners(Protocol::Tcp), &self.listening);
        listener::open(&opening, config, 0, &self.own_listeners())?;
        Ok(())
    }

    /// Checks everything that could prevent a configuration from being applied, except binding its
    /// ports. `checks` is the number of descriptors that the health checks need.
    fn check_limits(
        &self,
        config: &ProcessSettings,
        checks: usize,
    ) -> Result<DescriptorBudget, ApplyError> {
        transparent::check(config)?;
        let old = self.generation();
        let is_start = old.number == 0;
        for (key, protocol) in [("ports", Protocol::Tcp), ("udp_ports", Protocol::Udp)] {
            let [ports, before] =
                [config, &old.config].map(|config| Vec::from_iter(config.all_ports(protocol)));
            if !is_start
                && ports != before
                && let Some(range) = outgoing_ports::whole_range_in(&ports)
            {
                let (&first, &last) = (range.start(), range.end());
                return Err(ApplyError::NoOutgoingPort { key, first, last });
            }
        }
        let workers = self.shared.workers.len();
        let budget = usable_budget(self.descriptors, config, workers, checks)?;
        for service in &config.services {
            // Test only a changed `bind_source`. If this host has lost an address that is already
            // configured, the reload must still succeed.
            let mut before = old.config.services.iter();
            if before.all(|it| it.bind_source != service.bind_source) {
                SourceAddresses::new(config, service).probe(service.freebind)?;
            }
        }
        Ok(budget)
    }

    /// Returns the addresses of this proxy's TCP listeners, including listeners that are closing.
    fn own_listeners(&self) -> Vec<SocketAddr> {
        [
            missing_in(&self.listening, &[]),
            self.shared.listeners.closing(),
        ]
        .concat()
    }

    /// Applies the current configuration again, with the addresses that its host names now resolve
    /// to.
    pub fn refresh_targets(&mut self, lookup: Lookup<'_>) {
        let old = self.generation();
        let generation = old.rebuilt(
            old.number + 1,
            old.config.clone(),
            &self.shared.registry,
            lookup,
        );
        self.publish(&old, generation);
    }

    /// Puts a newer content of the current configuration's list files in force, for all files at once.
    /// The generation stays. Returns a line for each file whose networks have changed.
    pub(crate) fn update_lists(&mut self, newer: &ListsByPath) -> Vec<String> {
        let config = &self.generation().config;
        let changes = config.update_lists(newer);
        self.shared.access.replace(config, config);
        changes
    }

    /// Applies a configuration that differs from the current one only in the groups found through
    /// DNS (`discover`). Groups that an operator has drained or disabled stay that way.
    pub(crate) fn change_groups(
        &mut self,
        config: ProcessSettings,
        health: HealthOf<'_>,
        lookup: Lookup<'_>,
    ) {
        let (old, registry) = (self.generation(), &self.shared.registry);
        let mut generation = Generation::new(old.number + 1, config, registry, health, lookup);
        generation.groups.keep_overrides_of(&old.groups);
        self.publish(&old, generation);
    }

    /// Makes `generation` the current configuration, and notifies the workers so that they apply
    /// it.
    fn publish(&self, old: &Generation, generation: Generation) {
        let registry = &self.shared.registry;
        registry.end_draining(|id| generation.groups.by_stick_id(id).is_none());
        let known = old.warnings();
        let warnings = generation.warnings();
        for warning in warnings.iter().filter(|warning| !known.contains(warning)) {
            log::warn!("{warning}");
        }
        self.statuses.report_all(&generation);
        let generation = Arc::new(generation);
        self.shared.set_slot_limits(&generation);
        self.shared.access.replace(&old.config, &generation.config);
        generation.groups.remember_removed(old.groups.known_names());
        self.shared.generation.store(Arc::clone(&generation));
        self.shared.lift_slot_limits(&generation, old);
        registry.forget_unused_targets();
        registry.forget_unused_counters();
        let is_gone = |id: GroupId| id.may_be_derived() && generation.groups.get(id).is_none();
        self.shared.cells.forget_groups(is_gone);
        self.assign_to_all(|| WorkerTask::NewGeneration);
    }

    /// Waits until closing listeners have freed enough descriptors for `sockets` new listening
    /// sockets. Returns false if there are still too few when all have closed, or after a timeout.
    fn await_room(&self, budget: &DescriptorBudget, sockets: usize) -> bool {
        let room = || budget.room_for_listeners(self.connections());
        self.await_closing(|| {
            self.shared.listeners.open() + self.udp_ports.sockets() + sockets <= room()
        })
    }

    /// Waits until `is_enough` returns true. Returns false if it is still false when no listener is
    /// closing any more, or after `CLOSE_TIMEOUT`.
    pub(super) fn await_closing(&self, is_enough: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let listeners = &self.shared.listeners;
        loop {
            let are_closed = listeners.closing().is_empty();
            if is_enough() {
                return true;
            }
            if are_closed || Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(CLOSE_POLL);
        }
    }

    /// Reopens ports that a reload closed to free descriptors, after the reload has failed to open
    /// its new ports.
    fn reopen(&self, addresses: &[SocketAddr], config: &ProcessSettings) {
        let own = self.shared.listeners.closing();
        match listener::open(addresses, config, self.shared.workers.len(), &own) {
            Ok(opened) => self.add_listeners(opened, ListenOptions::of(config)),
            Err(error) => log::error!(
                "a port was closed for the new configuration, which cannot be applied, and cannot be \
                 opened again: {error}"
            ),
        }
    }

    /// Distributes newly opened listening sockets: each worker gets one socket per address.
    fn add_listeners(&self, opened: BoundSockets, options: ListenOptions) {
        let workers = &self.shared.workers;
        let mut shares: Vec<Vec<_>> = workers.iter().map(|_| Vec::new()).collect();
        for (address, sockets) in opened {
            self.shared.listeners.opened(sockets.len());
            for (share, socket) in shares.iter_mut().zip(sockets) {
                share.push((address, socket));
            }
        }
        for (worker, share) in workers.iter().zip(shares) {
            if !share.is_empty() {
                worker.assign(WorkerTask::Listen(share, options));
            }
        }
    }

    /// Makes every worker close its listeners at these addresses.
    fn close_listeners(&self, addresses: &[SocketAddr]) {
        if addresses.is_empty() {
            return;
        }
        let addresses: Arc<HashSet<SocketAddr>> = Arc::new(addresses.iter().copied().collect());
        for worker in &self.shared.workers {
            // Mark the addresses as closing before the worker gets the task. Otherwise the next
            // reload could mistake these listeners for another program's.
            self.shared.listeners.start_closing(&addresses);
            worker.assign(WorkerTask::CloseListeners(Arc::clone(&addresses)));
        }
    }

    /// Makes the workers receive from these UDP ports. Every other UDP port closes when its last
    /// session has ended.
    pub(super) fn set_udp_ports(&self, ports: Vec<Arc<UdpPort>>) {
        self.udp_ports.keep_only(&ports);
        let ports: Arc<[_]> = ports.into();
        self.assign_to_all(|| WorkerTask::UdpPorts(Arc::clone(&ports)));
    }

    /// Notes that shutdown has begun, so that the node is no longer ready. Clients are still served.
    pub(crate) fn announce_stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Closes all TCP listeners, but still serves the clients in their accept queues. UDP ports
    /// start no new sessions, and close when their last session has ended.
    pub fn stop_accepting(&self) {
        self.announce_stop();
        self.shared.is_accepting.store(false, Ordering::Relaxed);
        self.close_listeners(&self.generation().config.listen_addresses(Protocol::Tcp));
        self.set_udp_ports(Vec::new());
    }

    /// Closes all sessions at the end of a stop. From then on, connections
    /// that are queued at a group's `max_connections` no longer start to connect.
    pub fn cut_all(&self) {
        self.shared.is_resetting_all.store(true, Ordering::SeqCst);
        self.assign_to_all(|| WorkerTask::ResetAll);
    }

    /// Resets the connections to local addresses that this host no longer has, such as a virtual
    /// IP. The workers add the number of these connections to `count`.
    pub(crate) fn cut_unreachable(&self, count: &Arc<AtomicU64>) {
        self.assign_to_all(|| WorkerTask::ResetUnreachable(Arc::clone(count)));
    }

    /// Stops the worker threads and waits until they have exited.
    pub fn quit(mut self) {
        self.assign_to_all(|| WorkerTask::Quit);
        for thread in self.threads.drain(..) {
            // Ignore the result: a panic in a worker ends the whole process.
            let _ = thread.join();
        }
    }

    fn assign_to_all(&self, task: impl Fn() -> WorkerTask) {
        for worker in &self.shared.workers {
            worker.assign(task());
        }
    }

    /// Returns the current configuration with its groups.
    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.shared.generation.load_full()
    }

    /// Returns the number of open TCP connections and UDP sessions.
    pub fn connections(&self) -> usize {
        self.shared.connections.open()
    }

    /// Returns whether all TCP listeners are closed and all connections have ended.
    pub fn is_quiet(&self) -> bool {
        self.shared.listeners.open() == 0 && self.connections() == 0
    }

    /// Returns the handle through which health checks and operator commands report changes of a
    /// group's status.
    pub fn statuses(&self) -> Arc<Statuses> {
        Arc::clone(&self.statuses)
    }

    /// Returns the handle through which a cluster's stick table delivers asynchronous routing
    /// results.
    pub fn completer(&self) -> Completer {
        Completer {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Returns a handle through which the statistics read the proxy's counters.
    pub fn view(&self) -> View {
        let shared = Arc::clone(&self.shared);
        View { shared }
    }
}

/// Returns the addresses of the listeners that are in `list` but not in `other`. The `bool` is the
/// IPv6-only flag. Wildcard listeners that differ in this flag are different, because it cannot be
/// changed after bind(2).
fn missing_in(list: &[(SocketAddr, bool)], other: &[(SocketAddr, bool)]) -> Vec<SocketAddr> {
    let key = |&(at, v6only): &(SocketAddr, bool)| (at, v6only && at.ip().is_unspecified());
    let other: HashSet<_> = other.iter().map(key).collect();
    let missing = list
        .iter()
        .filter(|listener| !other.contains(&key(listener)));
    missing.map(|(address, _)| *address).collect()
}

fn usable_budget(
    descriptors: Descriptors,
    config: &ProcessSettings,
    workers: usize,
    checks: usize,
) -> Result<DescriptorBudget, ApplyError> {
    let budget = descriptors.budget(listened_addresses(config) * workers, checks);
    if budget.connections == 0 {
        return Err(ApplyError::Descriptors(budget));
    }
    Ok(budget)
}

/// Checks that a process limited to `limit` file descriptors would have some left for connections.
/// `statistics` and `checks` are the descriptors that the statistics server and the health checks
/// need.
pub(crate) fn check_descriptors(
    config: &ProcessSettings,
    workers: usize,
    limit: usize,
    statistics: usize,
    checks: usize,
) -> Result<(), ApplyError> {
    // Estimate the descriptors that the process opens for itself: standard streams, signals, PID
    // file, locks, and the control and statistics sockets.
    let own = 12;
    let descriptors = Descriptors {
        limit,
        statistics,
        own,
    };
    usable_budget(descriptors, config, workers, checks).map(drop)
}

fn listened_addresses(config: &ProcessSettings) -> usize {
    config.listeners(Protocol::Tcp).len() + config.listeners(Protocol::Udp).len()
}
