//! Ends the TCP connections and continues the UDP sessions that a crash or a power loss has left behind.
//! The UDP sessions that a stop has ended continue in the same way.
//!
//! ```text
//!  workers ─▶ session list ─┬─▶ file ──── next start ───┐            ┌─▶ TCP: resets at both ends
//!                           └─▶ other nodes ────────────┴─▶ `Lists` ─┤
//!                                  an address arrives ─────────▲     └─▶ UDP: workers reopen the sockets
//! ```
//!
//! All of this is done by best effort, in threads of its own. No client waits for it.

mod addresses; // reads the addresses of this host
mod file; // saves the session list, and reads that of the previous process
mod lists; // decides which listed sessions are lost
mod peers; // exchanges session lists with the other nodes
mod probe; // tests that this host is not the one that is cut off
mod resets; // makes clients and servers drop lost TCP connections

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::cluster::ClusterView;
use crate::config::Protocol;
use crate::net::address_changes::AddressChanges;
use crate::proxy::View;
use crate::proxy::lasting::SessionList;
use crate::util::clock::Clock;
use crate::util::locks::Lock;
use crate::util::state_file::with_suffix;
use crate::util::{counted, threads, wait_until};

pub(crate) use file::path_beside;
use lists::{Lists, Loss, Owner};
pub(crate) use peers::Update;
use probe::Probe;
use resets::Resets;

/// The threads that [`Recovery::start`] needs, apart from two for each peer.
pub(crate) const THREADS: usize = 2;
/// The pause between two steps while lost sessions are handled, and otherwise.
const BUSY_POLL: Duration = Duration::from_millis(5);
const IDLE_POLL: Duration = Duration::from_millis(500);
/// How long the old process of an upgrade waits for the session file's thread.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a process that stops waits for the session file's thread.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps this node's session list safe, and acts on the lists of processes that have lost their sessions.
pub(crate) struct Recovery {
    proxy: View,
    cluster: Option<ClusterView>,
    clock: Clock,
    /// The files for this node's list, and for those of its peers.
    paths: [PathBuf; 2],
    lists: Mutex<Lists>,
    resets: Mutex<Resets>,
    /// Returns whether this node takes part in an evacuation.
    is_moving: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    saver: OnceLock<JoinHandle<()>>,
    is_stopped: AtomicBool,
}

impl Recovery {
    /// Prepares the recovery. `table` is the path of the stick table's file.
    pub fn new(proxy: View, cluster: Option<ClusterView>, table: &Path) -> Arc<Recovery> {
        Arc::new(Recovery {
            proxy,
            cluster,
            clock: Clock::start(),
            paths: [
                path_beside(table),
                with_suffix(&path_beside(table), ".peers"),
            ],
            lists: Mutex::default(),
            resets: Mutex::default(),
            is_moving: OnceLock::new(),
            saver: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// Acts on the list that the previous process has left. Call this before the workers receive
    /// datagrams, and never in an upgrade.
    pub fn restore(&self) {
        self.read_saved(&self.paths[0], Owner::PreviousProcess);
        self.step();
    }

    fn read_saved(&self, path: &Path, owner: Owner) {
        if let Some((pages, age)) = file::read(path) {
            self.read_addresses();
            self.lists
                .locked()
                .add_saved(owner, pages, age, self.clock.now());
        }
    }

    /// Starts the threads. `is_moving` returns whether this node takes part in an evacuation.
    pub fn start(
        self: &Arc<Self>,
        is_upgrade: bool,
        is_moving: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        if self.proxy.generation().config.is_witness {
            return;
        }
        // Read the peers' lists in an upgrade too, because their resets may still be due. Due
        // resets thus outlast one restart of this node, but not a second.
        self.read_saved(&self.paths[1], Owner::SavedPeer);
        self.is_moving.get_or_init(|| Box::new(is_moving));
        let spawn = |name, body: Box<dyn FnOnce(Arc<Recovery>) + Send>| {
            let this = Arc::clone(self);
            let thread = threads::spawn(name, move || body(this));
            thread
                .inspect_err(|error| log::error!("cannot start the thread {name}: {error}"))
                .ok()
        };
        if let Some(saver) = spawn(
            "session-saver",
            Box::new(move |it| it.keep_saving(is_upgrade)),
        ) {
            self.saver.get_or_init(|| saver);
        }
        if self.has_work() {
            let changes = AddressChanges::subscribe();
            self.read_addresses();
            spawn("recovery", Box::new(move |it| it.watch(&changes)));
        }
    }

    /// Notes that the sessions at `addresses` have arrived alive, in an evacuation.
    pub fn note_taken_over(&self, addresses: &[IpAddr]) {
        self.read_addresses();
        self.lists
            .locked()
            .note_evacuated(addresses, self.clock.now());
    }

    /// Returns the other proxies that currently answer, each with whether it has `address`.
    pub fn reports_on(&self, address: IpAddr) -> Vec<(NodeId, bool)> {
        self.lists.locked().reports_on(address, self.clock.now())
    }

    /// Stops saving and sending the list, because the new process of an upgrade has the sessions.
    pub fn hand_over(&self) {
        self.end_threads(HAND_OVER_TIMEOUT);
    }

    fn end_threads(&self, timeout: Duration) {
        self.is_stopped.store(true, Ordering::SeqCst);
        if let Some(saver) = self.saver.get() {
            saver.thread().unpark();
            wait_until(timeout, || saver.is_finished());
        }
    }

    /// Saves the UDP sessions that the stop has ended, or removes the file if there are none. A dead
    /// peer's list stays for the next start, because its resets may still be due.
    pub fn stop(&self) {
        self.end_threads(STOP_TIMEOUT);
        self.proxy.lasting().keep_only_stopped();
        file::Saver::new(&self.paths[0], true).save(self.proxy.lasting());
        if !self.lists.locked().has_dead_peer(self.clock.now()) {
            // Ignore the result: resets for connections that have ended do no harm.
            let _ = std::fs::remove_file(&self.paths[1]);
        }
    }

    fn runs(&self) -> bool {
        !self.is_stopped.load(Ordering::SeqCst)
    }

    fn is_moving(&self) -> bool {
        self.is_moving.get().is_some_and(|it| it())
    }

    fn has_work(&self) -> bool {
        self.cluster.is_some()
            || !self.resets.locked().is_empty()
            || !self.lists.locked().is_empty()
    }

    fn keep_saving(&self, is_upgrade: bool) {
        let [mut own, mut of_peers] = self
            .paths
            .each_ref()
            .map(|it| file::Saver::new(it, is_upgrade));
        let copy = SessionList::default();
        loop {
            std::thread::park_timeout(file::INTERVAL);
            if !self.runs() {
                return;
            }
            self.proxy.lasting().publish_stopped();
            own.save(self.proxy.lasting());
            let pages = self.lists.locked().pages_of_peers(self.clock.now());
            copy.replace_all(pages);
            of_peers.save(&copy);
        }
    }

    fn watch(self: Arc<Self>, changes: &AddressChanges) {
        let (mut senders, mut is_outdated) = (peers::Senders::default(), false);
        while self.runs() && self.has_work() {
            senders.start_missing(&self);
            let is_busy = self.lists.locked().awaits_udp() | !self.resets.locked().is_empty();
            if changes.wait(if is_busy { BUSY_POLL } else { IDLE_POLL }) || is_outdated {
                is_outdated = !self.read_addresses();
            }
            self.step();
        }
    }

    /// Updates the host's addresses in `lists`. Returns false if they cannot be read.
    fn read_addresses(&self) -> bool {
        // Read under the lock, so that an older result cannot replace a newer one.
        let mut lists = self.lists.locked();
        addresses::read()
            .map(|own| lists.set_own(own, self.clock.now()))
            .is_ok()
    }

    fn step(&self) {
        let wait = self.proxy.generation().config.reset_lost_after.0;
        self.lists.locked().set_reset_after(wait, self.clock.now());
        let losses = self
            .lists
            .locked()
            .take_losses(self.is_moving(), self.clock.now());
        losses.iter().for_each(|it| self.recover(it));
        let mut resets = self.resets.locked();
        resets.retain(|address| self.lists.locked().is_only_here(address));
        resets.send_due(self.clock.now(), &self.proxy.lasting().recovered);
    }

    fn recover(&self, loss: &Loss) {
        let (own, address) = (self.lists.locked().own().clone(), loss.address);
        let owner = match (loss.owner, &self.cluster) {
            (Owner::PreviousProcess, _) => "the previous process".to_owned(),
            (Owner::Peer(node), Some(cluster)) => cluster.name(node),
            _ => "another node".to_owned(),
        };
        let generation = self.proxy.generation();
        let may_be_transparent = generation.config.groups.iter().any(|it| it.transparent);
        let records = loss.records().map(|mut it| {
            it.server
                .take_if(|_| it.is_transparent && !may_be_transparent);
            it
        });
        if loss.protocol == Protocol::Tcp {
            let probe = (loss.owner != Owner::PreviousProcess)
                .then(|| Probe::new(loss.records(), &own, &generation));
            return self.resets.locked().add(
                (loss, &owner),
                records,
                probe.flatten(),
                self.clock.now(),
            );
        }
        let lost =
            Vec::from_iter(records.filter(|it| it.own_addresses().iter().all(|&ip| own.has(ip))));
        if !lost.is_empty() {
            let count = self.proxy.continue_sessions(&lost, loss.age, loss.arrived);
            self.proxy
                .lasting()
                .recovered
                .continued
                .fetch_add(count, Ordering::Relaxed);
            log::info!(
                "continuing {count} of {} that {owner} has lost at {address}",
                counted(lost.len() as u64, "UDP session")
            );
        }
    }
}
