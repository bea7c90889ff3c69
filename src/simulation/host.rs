//! One machine of a simulated cluster, and the process on it.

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

/// What a node sees and sends.
pub struct TestRuntime {
    boot_time: AtomicU64,
    running_time: AtomicU64,
    /// Commands with their versions and deadlines.
    pub proposals: Mutex<VecDeque<(Bytes, u16, u64, ReplyCallback)>>,
    pub completed: Mutex<VecDeque<(Ticket, Route)>>,
    pub unapplied: Mutex<Vec<Bytes>>,
    pub has_stored_table: AtomicBool,
    pub are_verdicts_outdated: AtomicBool,
    is_woken: AtomicBool,
    generation: Mutex<Arc<Generation>>,
}

impl TestRuntime {
    /// `paused` is the length of all pauses before.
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

/// Builds generations as the proxy does.
pub struct TestProxy {
    runtime: Arc<TestRuntime>,
    registry: Arc<GroupRegistry>,
    /// The last answer for the name of `discover`.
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

/// What outlasts a process, apart from its log.
#[derive(Clone)]
pub struct Machine {
    pub id: NodeId,
    pub is_witness: bool,
    /// What its files say, apart from the groups.
    pub odds: Odds,
    pub file: File,
    pub disk: Arc<MemoryDisk>,
    /// The own table as last saved.
    pub served_alone: Vec<RestoredEntry>,
    /// When the leader last heard it.
    pub heard_at: u64,
    /// When its lease has certainly run out, as the leader counts.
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
    /// Its process.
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
    /// The last change of what is agreed on that has woken the synchronizer.
    synced: Index,
    manager: GroupManager,
    absence: AbsenceFile,
    /// How far it has applied the log.
    pub applied: u64,
    pub down_until: u64,
    pub slow_until: u64,
    /// The process stands still: since when, and until when.
    pub paused: Option<(u64, u64)>,
    /// The time that its clock of running time has left out.
    pub paused_ms: u64,
    /// Keys of clients that connect during a pause.
    pub accept_queue: Vec<u32>,
    /// By the token of each connection.
    pub connections: BTreeMap<u64, Connection>,
    /// Connections that wait for a slot in the group that they were given.
    pub queued: BTreeSet<u64>,
    /// Answers that have become outdated, kept until the next one arrives.
    pub kept: BTreeMap<u64, Assignment>,
}

impl Drop for Host {
    /// Waiting proposals hold their node, which holds them. Thousands of seeds would fill the memory.
    fn drop(&mut self) {
        if let Ok(mut proposals) = self.runtime.proposals.lock() {
            proposals.clear();
        }
    }
}

impl Host {
    /// A process that starts cold at this time, in the steps of the supervisor.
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

    /// `None` if this node's configuration lacks the group.
    pub fn server_of(&self, group: StickId) -> Option<Server> {
        self.generation().groups.of_stick(group).map(Server::of)
    }

    /// Looks at the group of a server, if this node has one.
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

    /// `tcpffee drain`, `disable` or `enable`.
    pub fn order(&mut self, group: &str, status: Status, keep: bool) -> Result<(), String> {
        self.runtime.phase_changed();
        let given = self
            .manager
            .set_status(&self.proxy, (group, status, keep), || ());
        given.map(drop)
    }

    /// What the saver of the own table does all the time, unless the disk is full.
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

    /// What its threads do at this time, besides serving connections. `is_dead` tells what the checks find.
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
