//! One machine of a simulated cluster, and the tcpffee process that runs on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use log::Level;
use tcpffee_raft::ids::{Index, NodeId, NodeTime};
use tcpffee_raft::lease::LeaseWriter;
use tcpffee_raft::machine::StateMachine;
use tcpffee_raft::proposals::ReplyCallback;

use super::clients::Connection;
use super::files::{File, MemoryDisk, Server};
use super::odds::Odds;
use super::world::HIT_LEASE_MS;
use crate::cluster::own_table::AbsenceFile;
use crate::cluster::sync::{Leadership, Synchronizer};
use crate::cluster::{GroupLink, policy};
use crate::config::{GroupId, ProcessSettings};
use crate::groups::saved_groups::{GroupUpdate, SavedGroups};
use crate::groups::{Group, GroupRegistry, Groups, SharedStatus, Status, StickId};
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::stick_table::replicated::node::{Identity, Node, TickState};
use crate::stick_table::replicated::{Replica, machine};
use crate::stick_table::route::{Assignment, Route};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::{Cursor, Remaining, Ticket};
use crate::supervisor::groups::{Cause, GroupManager, Process, discover_at_start};
use crate::util::clock::Millis;

const TABLE_PATH: &str = "/state/stick_table";

/// The `Runtime` of a simulated node. It supplies simulated time, and collects the node's proposals
/// and lookup results.
pub struct TestRuntime {
    boot_time: AtomicU64,
    running_time: AtomicU64,
    /// The commands that the node has proposed, each with its version, its deadline and its reply
    /// callback.
    pub proposals: Mutex<VecDeque<(Bytes, u16, u64, ReplyCallback)>>,
    pub completed: Mutex<VecDeque<(Ticket, Route)>>,
    pub unapplied: Mutex<Vec<Bytes>>,
    pub has_stored_table: AtomicBool,
    pub are_verdicts_outdated: AtomicBool,
    is_woken: AtomicBool,
    generation: Mutex<Arc<Generation>>,
}

impl TestRuntime {
    /// Sets the node's two clocks to the time `now`. The clock for timeouts leaves out `paused`,
    /// the total ms for which the process was paused.
    pub fn set_time(&self, now: u64, paused: u64) {
        self.boot_time.store(now, Ordering::Relaxed);
        self.running_time.store(now - paused, Ordering::Relaxed);
    }
}

impl Runtime for Arc<TestRuntime> {
    fn boot_time(&self) -> NodeTime {
        NodeTime(self.boot_time.load(Ordering::Relaxed))
    }

    fn running_time(&self) -> Millis {
        Millis(self.running_time.load(Ordering::Relaxed))
    }

    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        let mut proposals = self.proposals.lock().unwrap();
        proposals.push_back((body, version, deadline.0, done));
    }

    fn complete(&self, ticket: Ticket, route: Route) {
        self.completed.lock().unwrap().push_back((ticket, route));
    }

    fn with_groups(&self, look: &mut dyn FnMut(&Groups)) {
        let generation = Arc::clone(&self.generation.lock().unwrap());
        look(&generation.groups);
    }

    fn note(&self, _: bool, _: String) {}

    fn unapplied_commands(&self) -> Vec<Bytes> {
        self.unapplied.lock().unwrap().clone()
    }

    fn has_started_cold(&self) -> bool {
        true
    }

    fn has_stored_table(&self) -> bool {
        self.has_stored_table.load(Ordering::Relaxed)
    }

    fn are_verdicts_outdated(&self) -> bool {
        self.are_verdicts_outdated.load(Ordering::Relaxed)
    }

    fn phase_changed(&self) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

/// A stand-in for the proxy. It only builds and publishes configuration generations.
pub struct TestProxy {
    runtime: Arc<TestRuntime>,
    registry: Arc<GroupRegistry>,
    /// The servers in this node's latest DNS result for the `discover` name.
    pub answer: Vec<Server>,
}

impl Process for TestProxy {
    fn in_force(&self) -> Arc<Generation> {
        Arc::clone(&self.runtime.generation.lock().unwrap())
    }

    fn publish(
        &mut self,
        cause: Cause,
        config: ProcessSettings,
        _: &GroupUpdate,
    ) -> Result<(), String> {
        let old = self.in_force();
        let mut new = generation(old.number + 1, config, &self.registry);
        if cause != Cause::Reload {
            new.groups.keep_overrides_of(&old.groups);
        }
        *self.runtime.generation.lock().unwrap() = Arc::new(new);
        self.runtime.phase_changed();
        Ok(())
    }

    fn report_change(&self, _: GroupId, _: &str, _: Level) {}

    fn listing(&self, _: &str) -> Option<Vec<IpAddr>> {
        Some(self.answer.iter().map(|it| it.ip()).collect())
    }

    fn has_failed(&self, _: &Group) -> bool {
        false
    }

    fn now(&self) -> Millis {
        self.runtime.running_time()
    }
}

fn generation(number: u64, config: ProcessSettings, registry: &GroupRegistry) -> Generation {
    let all_up = |_| Arc::new(SharedStatus::up());
    Generation::new(number, config, registry, &all_up, &|_| Vec::new())
}

/// The state of a simulated node that survives a restart of its process, except for the Raft log.
#[derive(Clone)]
pub struct Machine {
    pub id: NodeId,
    pub is_witness: bool,
    /// The parameters from which the node's configuration is generated, except for its groups.
    pub odds: Odds,
    pub file: File,
    pub disk: Arc<MemoryDisk>,
    /// The last saved contents of the fallback stick table, which the node uses without a leader.
    pub served_alone: Vec<RestoredEntry>,
    /// The simulated time at which the leader last had contact with this node.
    pub heard_at: u64,
    /// The simulated time after which the leader can be sure that this node's lease has expired.
    pub lease_until: u64,
    pub cut_until: u64,
    pub cut_since: Option<u64>,
}

impl Machine {
    fn settings(&self) -> ProcessSettings {
        let mut config = self.file.settings(&self.odds);
        config.is_witness = self.is_witness;
        config
    }
}

pub struct Host {
    pub machine: Machine,
    /// The id of the node's current process. Each restart gets a new id.
    pub boot: u64,
    pub runtime: Arc<TestRuntime>,
    pub node: Arc<Node>,
    pub replica: Arc<Replica>,
    pub state: Box<dyn StateMachine>,
    pub lease: LeaseWriter,
    pub tick: TickState,
    pub link: Arc<GroupLink>,
    pub proxy: TestProxy,
    sync: Synchronizer,
    /// The log index of the agreed state at the synchronizer's last run. A different index triggers
    /// another run.
    synced: Index,
    manager: GroupManager,
    absence: AbsenceFile,
    /// The index of the last Raft log entry that this node has applied.
    pub applied: u64,
    pub down_until: u64,
    pub slow_until: u64,
    /// The start and end time of the pause, if the process is paused.
    pub paused: Option<(u64, u64)>,
    /// The total ms of process pauses that the node's clock has left out.
    pub paused_ms: u64,
    /// The keys of the clients that have connected while the process is paused. They are accepted
    /// when the pause ends.
    pub accept_queue: Vec<u32>,
    /// The node's client connections, by token.
    pub connections: BTreeMap<u64, Connection>,
    /// The tokens of the connections that wait because their group is at `max_connections`.
    pub queued: BTreeSet<u64>,
    /// Outdated group assignments, by connection token. A connection keeps its old assignment until
    /// its new lookup has finished.
    pub kept: BTreeMap<u64, Assignment>,
}

impl Drop for Host {
    /// Breaks the reference cycle between the node and its pending proposals. Otherwise a run with
    /// thousands of seeds would exhaust the memory.
    fn drop(&mut self) {
        if let Ok(mut proposals) = self.runtime.proposals.lock() {
            proposals.clear();
        }
    }
}

impl Host {
    /// Starts a new process on `machine` at the time `now`, with the same steps as the real
    /// supervisor. `answer` is the DNS result for the `discover` name.
    pub fn start(machine: Machine, boot: u64, now: u64, answer: Vec<Server>) -> Host {
        let (mut config, path) = (machine.settings(), Path::new(TABLE_PATH));
        let saved = SavedGroups::load_from(path, machine.disk.clone()).unwrap();
        let lookup = |_: &str| Some(answer.iter().map(|it| it.ip()).collect());
        let discovery = discover_at_start(&mut config, &saved, &lookup, Millis(now));
        let (groups, registry) = (saved.update_for(&config), Arc::new(GroupRegistry::new(1)));
        groups.apply_to(&config, &registry);
        let runtime = Arc::new(TestRuntime {
            boot_time: AtomicU64::new(now),
            running_time: AtomicU64::new(now),
            proposals: Mutex::default(),
            completed: Mutex::default(),
            unapplied: Mutex::default(),
            has_stored_table: AtomicBool::new(false),
            are_verdicts_outdated: AtomicBool::new(false),
            is_woken: AtomicBool::new(true),
            generation: Mutex::new(Arc::new(generation(1, config.clone(), &registry))),
        });
        let (replica, lease) = (
            Replica::new(Arc::clone(&registry)),
            LeaseWriter::new(HIT_LEASE_MS),
        );
        let node = Node::with_runtime(
            Identity {
                node: machine.id,
                boot,
            },
            Arc::clone(&replica),
            Arc::clone(&registry),
            lease.reader(),
            policy(&config),
            Box::new(Arc::clone(&runtime)),
        );
        node.fallback().configure(&config);
        let link = GroupLink::new(Arc::clone(&node));
        let cluster = Some(Arc::clone(&link));
        let manager = GroupManager::start(
            (saved, groups),
            discovery,
            Arc::clone(&registry),
            cluster,
            &runtime.generation.lock().unwrap(),
        );
        let mut absence = AbsenceFile::new(path, machine.disk.clone());
        absence.restore(&node, machine.served_alone.clone(), false);
        Host {
            state: machine::machine(Arc::clone(&replica), machine.id, Box::new(())),
            sync: Synchronizer::new(Arc::clone(&link), Arc::clone(&registry), false),
            proxy: TestProxy {
                runtime: Arc::clone(&runtime),
                registry,
                answer,
            },
            machine,
            boot,
            runtime,
            node,
            replica,
            lease,
            tick: TickState::default(),
            link,
            synced: Index(0),
            manager,
            absence,
            applied: 0,
            down_until: now,
            slow_until: 0,
            paused: None,
            paused_ms: 0,
            accept_queue: Vec::new(),
            connections: BTreeMap::new(),
            queued: BTreeSet::new(),
            kept: BTreeMap::new(),
        }
    }

    pub fn generation(&self) -> Arc<Generation> {
        self.proxy.in_force()
    }

    /// Returns the server of `group`, or `None` if this node's configuration lacks the group.
    pub fn server_of(&self, group: StickId) -> Option<Server> {
        self.generation().groups.of_stick(group).map(Server::of)
    }

    /// Calls `look` with the group of `server`. Returns `None` if this node has no such group.
    pub fn with_group<T>(&self, server: Server, look: impl FnOnce(&Group) -> T) -> Option<T> {
        let generation = self.generation();
        generation
            .groups
            .iter()
            .find(|it| Server::of(it) == server)
            .map(look)
    }

    pub fn reload(&mut self, file: File) {
        let has_changed = std::mem::replace(&mut self.machine.file, file) != file;
        let config = has_changed.then(|| self.machine.settings());
        self.manager
            .reload(&mut self.proxy, config.as_ref())
            .unwrap();
        self.runtime.phase_changed();
    }

    /// Carries out `tcpffee drain`, `disable` or `enable` on this node, depending on `status`.
    pub fn order(&mut self, group: &str, status: Status, keep: bool) -> Result<(), String> {
        self.runtime.phase_changed();
        let given = self
            .manager
            .set_status(&self.proxy, (group, status, keep), || ());
        given.map(drop)
    }

    /// Saves the node's fallback stick table to the simulated machine, unless the disk is full. The
    /// real process does this continuously.
    pub fn save_own_table(&mut self) {
        if self.machine.disk.is_full() {
            return;
        }
        let (uses, _) =
            self.node
                .fallback()
                .table()
                .uses(Cursor::START, usize::MAX, self.proxy.now());
        let saved = uses.into_iter().map(|used| RestoredEntry {
            key: used.key,
            group: used.group,
            remaining: Remaining::Full,
            visits: used.visits,
        });
        self.machine.served_alone = saved.collect();
    }

    /// Does the work of the node's background threads for the time `now`. `is_dead` supplies the
    /// health check result for each server.
    pub fn run_threads(
        &mut self,
        now: u64,
        leadership: Option<Leadership<'_>>,
        is_dead: &dyn Fn(Server) -> bool,
    ) {
        self.runtime.set_time(now, self.paused_ms);
        if now.is_multiple_of(20) {
            self.node.tick(&mut self.tick);
        }
        let (running, agreed) = (self.proxy.now(), self.replica.peek_agreed().index);
        let is_woken = self.runtime.is_woken.swap(false, Ordering::Relaxed);
        if is_woken || self.synced != agreed || now.is_multiple_of(100) {
            self.synced = agreed;
            for group in self.generation().groups.iter() {
                let health = if is_dead(Server::of(group)) {
                    Status::Draining
                } else {
                    Status::Up
                };
                if group.health.status() != health {
                    group.health.set(health, "");
                }
            }
            self.sync.step(&|| self.proxy.in_force(), running);
            self.sync.lead(leadership, running);
        }
        if is_woken || now.is_multiple_of(250) {
            self.absence.follow(&self.node);
        }
        if self.link.due().try_recv().is_ok() {
            self.manager.follow_cluster(&mut self.proxy);
            self.runtime.phase_changed();
        }
        if now.is_multiple_of(250) {
            self.node.fallback().table().sweep(running);
            if self.manager.needs_polling(&self.generation().config) {
                self.manager.discover(&mut self.proxy);
                self.manager.save_addresses();
            }
        }
    }
}
