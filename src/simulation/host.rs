//! One machine of a simulated cluster, and the tcpffee process that runs on it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeId};
use tcpffee_raft::lease::LeaseWriter;
use tcpffee_raft::machine::StateMachine;
use tcpffee_raft::message::LeaseGrant;

use super::clients::Connection;
use super::files::{File, MemoryDisk, Server};
use super::odds::Odds;
use super::process::{TestProxy, TestRuntime};
use super::votes::{Blocked, VoteMember};
use super::world::HIT_LEASE_MS;
use crate::cluster::own_table::AbsenceFile;
use crate::cluster::sync::{Leadership, Synchronizer};
use crate::cluster::{GroupLink, policy};
use crate::config::{KeyType, ProcessSettings};
use crate::groups::saved_groups::SavedGroups;
use crate::groups::state::without_review;
use crate::groups::{Group, Status, StickId};
use crate::health::votes::SharedVotes;
use crate::health::{Outcome, SaveMode, SavedState};
use crate::proxy::generation::Generation;
use crate::stick_table::Assignment;
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::stick_table::replicated::node::{Identity, Node, TickState};
use crate::stick_table::replicated::{Replica, machine};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::{Cursor, Remaining, TableReader};
use crate::supervisor::groups::{GroupManager, Process, discover_at_start};
use crate::supervisor::verdicts::Failover;
use crate::util::clock::Millis;

const TABLE_PATH: &str = "/state/stick_table";
/// The interval at which a simulated node runs its health checks.
const CHECK_INTERVAL_MS: u64 = 200;

/// The state of a simulated node that survives a restart of its process, except for the Raft log.
#[derive(Clone)]
pub struct Machine {
    pub id: NodeId,
    pub is_witness: bool,
    /// Whether the node is listed, but has never connected. It has then stated no version, and does not vote.
    pub is_newcomer: bool,
    /// The parameters from which the node's configuration is generated, except for its groups.
    pub odds: Odds,
    pub file: File,
    pub disk: Arc<MemoryDisk>,
    /// The last saved contents of the fallback stick table, which the node uses without a leader.
    pub served_alone: Vec<RestoredEntry>,
    pub saved_checks: Vec<SavedState>,
    /// The last index of the stick table's Raft log that the previous process has stored.
    pub stored_index: u64,
    pub blocked: Blocked,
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
    lease: LeaseWriter,
    /// A granted lease that waits until this node has applied the log up to its commit index.
    pending_lease: Option<LeaseGrant>,
    pub tick: TickState,
    pub link: Arc<GroupLink>,
    pub proxy: TestProxy,
    sync: Synchronizer,
    /// The log index of the agreed state at the synchronizer's last run. A different index triggers
    /// another run.
    synced: Index,
    manager: GroupManager,
    failover: Failover,
    pub votes: VoteMember,
    /// The time at which the next health checks run.
    checks_due: u64,
    /// Whether a change of a group's state has started a review of the open connections.
    pub is_review_due: bool,
    /// Whether the supervisor is handing over to a new process, and so does no other work.
    pub is_handing_over: bool,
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
        self.machine.disk.lose_writes();
        if let Ok(mut proposals) = self.runtime.proposals.lock() {
            proposals.clear();
        }
    }
}

impl Host {
    /// Starts a new process on `machine` at the time `now`, with the same steps as the real
    /// supervisor. `answer` is the DNS result for the `discover` name. In an upgrade, the
    /// process takes over the groups and health checks of `old`, but not its connections.
    pub fn start(
        machine: Machine,
        boot: u64,
        now: u64,
        answer: Vec<Server>,
        old: Option<&Host>,
    ) -> Host {
        let (mut config, path) = (machine.settings(), Path::new(TABLE_PATH));
        let saved = SavedGroups::load_from(path, machine.disk.clone()).unwrap();
        let lookup = |_: &str| Some(answer.iter().map(|it| it.ip()).collect());
        let discovery = discover_at_start(&mut config, &saved, &lookup, Millis(now));
        let groups = saved.update_for(&config);
        let proxy = TestProxy::new(&config, &groups, answer, old.is_some(), now);
        let (runtime, registry) = (Arc::clone(&proxy.runtime), Arc::clone(&proxy.registry));
        if let Some(old) = old {
            proxy
                .generation()
                .groups
                .take_over(&old.generation().groups.hand_over());
            proxy
                .checks
                .read()
                .take_over(old.proxy.checks.read().hand_over());
        } else {
            proxy.checks.read().restore(&machine.saved_checks);
        }
        let (replica, lease) = (
            Replica::new(Arc::clone(&registry)),
            LeaseWriter::new(HIT_LEASE_MS),
        );
        let node = Node::new(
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
            &proxy.generation(),
        );
        let mut absence = AbsenceFile::new(path, machine.disk.clone());
        absence.restore(&node, machine.served_alone.clone(), None);
        let votes = SharedVotes::new(machine.id, node.shared_phase());
        runtime.votes.get_or_init(|| votes.clone());
        let table = TableReader::Replicated(Arc::clone(&node));
        let failover = Failover::new(
            table,
            KeyType::Ip,
            &proxy.checks.read(),
            Index(machine.stored_index),
            Arc::default(),
        );
        Host {
            state: machine::machine(Arc::clone(&replica), machine.id, Box::new(())),
            sync: Synchronizer::new(
                Arc::clone(&link),
                registry,
                votes.clone(),
                KeyType::Ip,
                old.is_some(),
            ),
            failover,
            votes: VoteMember::start(votes, boot, Arc::clone(&proxy.checks), now),
            checks_due: now,
            is_review_due: false,
            is_handing_over: false,
            proxy,
            machine,
            boot,
            runtime,
            node,
            replica,
            lease,
            pending_lease: None,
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

    /// Accepts a lease from the leader, unless an unexpired earlier lease is still pending. A real
    /// Raft node follows the same rule.
    pub fn accept_lease(&mut self, grant: LeaseGrant, now: u64) {
        let is_unexpired = |it: &LeaseGrant| it.stamp.0 + HIT_LEASE_MS > now;
        self.pending_lease = self.pending_lease.filter(is_unexpired).or(Some(grant));
        self.activate_lease();
    }

    /// Starts using the pending lease, if this node has applied the log up to its commit index.
    pub fn activate_lease(&mut self) {
        if let Some(grant) = self.pending_lease.take_if(|it| it.commit.0 <= self.applied) {
            self.lease.granted(grant);
        }
    }

    /// Ends the lease and empties the replica, as a running node does whose Raft store is rejected.
    pub fn replace_state_machine(&mut self) {
        self.lease.end();
        self.state = machine::machine(Arc::clone(&self.replica), self.machine.id, Box::new(()));
        (self.pending_lease, self.applied) = (None, 0);
    }

    pub fn generation(&self) -> Arc<Generation> {
        self.proxy.generation()
    }

    /// Returns the server of `group`, or `None` if this node's configuration lacks the group.
    pub fn server_of(&self, group: StickId) -> Option<Server> {
        self.generation().groups.by_stick_id(group).map(Server::of)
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
        self.noting_reviews(|it| it.manager.reload(&mut it.proxy, config.as_ref()))
            .unwrap();
        self.checks_due = 0;
        self.runtime.phase_changed();
    }

    /// Carries out `tcpffee drain`, `disable` or `enable` on this node, depending on `status`.
    pub fn order(&mut self, group: &str, status: Status, keep: bool) -> Result<(), String> {
        self.runtime.phase_changed();
        self.noting_reviews(|it| {
            it.failover.step(&it.proxy, &mut it.manager);
            let (manager, generation) = (&mut it.manager, it.proxy.generation());
            match generation.groups.find(group) {
                Ok(group) => manager
                    .set_statuses(&it.proxy, &[(group, status)], keep, || ())
                    .map(drop),
                Err(_) if status == Status::Up => {
                    manager.enable_removed(&it.proxy, group, || ()).map(drop)
                }
                Err(error) => Err(error),
            }
        })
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

    /// Runs `work`, and records whether it has started a review of the open connections.
    fn noting_reviews<T>(&mut self, work: impl FnOnce(&mut Host) -> T) -> T {
        let (result, is_review_due) = without_review(|| work(self));
        self.is_review_due |= is_review_due;
        result
    }

    /// Does the work of the node's background threads for the time `now`. `check` supplies the
    /// result of a server's health check.
    pub fn run_threads(
        &mut self,
        now: u64,
        leadership: Option<Leadership<'_>>,
        check: &dyn Fn(Server) -> Outcome,
    ) {
        self.runtime.set_time(now, self.paused_ms);
        self.noting_reviews(|it| {
            it.run_checks(now, check);
            it.run_cluster(now, leadership);
            it.votes.run(now, it.proxy.now());
            it.run_supervisor(now);
        });
    }

    fn run_checks(&mut self, now: u64, check: &dyn Fn(Server) -> Outcome) {
        if now < self.checks_due || self.machine.is_witness {
            return;
        }
        // Vary the interval, so that the nodes do not check in step.
        self.checks_due = now + CHECK_INTERVAL_MS - self.boot % 4 * 15;
        let (generation, mut checks) = (self.generation(), self.proxy.checks.read());
        for (group, key) in Vec::from_iter(checks.targets().map(|(group, _, it)| (group, it.key))) {
            let outcome = check(Server::of(generation.groups.get(group).unwrap()));
            let change = checks.note(key, &outcome, Duration::ZERO, self.proxy.now());
            if change.is_some() {
                self.runtime.phase_changed();
            }
        }
        let disk = &self.machine.disk;
        if !disk.is_full() && !disk.is_slow(now) && std::mem::take(&mut checks.is_unsaved) {
            self.machine.saved_checks = checks.saved(SaveMode::Running);
        }
    }

    fn run_cluster(&mut self, now: u64, leadership: Option<Leadership<'_>>) {
        if now.is_multiple_of(20) {
            let open = self.connections.values().filter_map(|it| match it {
                Connection::Open { key, answer, .. } => Some((*key, answer.group)),
                _ => None,
            });
            *self.runtime.open.lock().unwrap() = open.collect();
            self.node.tick(&mut self.tick);
        }
        let (running, agreed) = (self.proxy.now(), self.replica.peek_agreed().index);
        let is_woken = self.runtime.is_woken.swap(false, Ordering::Relaxed);
        if is_woken || self.synced != agreed || now.is_multiple_of(100) {
            self.synced = agreed;
            self.sync.step(&|| self.proxy.generation(), running);
            self.sync
                .lead(leadership, &self.proxy.generation(), running);
        }
        if (is_woken || now.is_multiple_of(250)) && !self.machine.disk.is_slow(now) {
            self.absence.follow(&self.node);
        }
        if now.is_multiple_of(250) {
            self.node.fallback().table().sweep(running);
        }
    }

    fn run_supervisor(&mut self, now: u64) {
        self.machine.disk.advance(now);
        if self.is_handing_over {
            return;
        }
        if self.link.due().try_recv().is_ok() {
            self.manager.follow_cluster(&mut self.proxy);
            self.runtime.phase_changed();
        }
        if now.is_multiple_of(250) {
            if self.manager.needs_polling(&self.generation().config) {
                self.manager.discover(&mut self.proxy);
                self.manager.save_addresses();
            }
            self.failover.step(&self.proxy, &mut self.manager);
        }
    }
}
