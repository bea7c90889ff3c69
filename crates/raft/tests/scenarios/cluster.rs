//! A cluster of cores in which nothing happens unless a test makes it happen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tcpffee_raft::core::{Change, ChunkWrite, Core, CoreEvent, ProposeError, Role, Start};
use tcpffee_raft::durable::{HardState, Write};
use tcpffee_raft::entry::{Entry, Payload};
use tcpffee_raft::ids::{Incarnation, Index, LogTime, NodeTime, Position, StoreId, Term};
use tcpffee_raft::membership::Statement;
use tcpffee_raft::message::{Envelope, Message, SnapshotMeta};
use tcpffee_raft::settings::Settings;

pub use crate::fixtures::{Disk, at, command, entry, id, settings};
use crate::fixtures::{first_incarnation, first_membership, snapshot_bytes};

pub struct Node {
    /// `None` while the node is down.
    core: Option<Core>,
    pub disk: Disk,
    incarnation: Incarnation,
    writes: VecDeque<Write>,
    to_apply: VecDeque<Entry>,
    /// The entries applied since the last snapshot was restored.
    pub applied: Vec<Entry>,
    pub events: Vec<CoreEvent>,
    clock: NodeTime,
    /// Whether writes do not finish.
    pub disk_hangs: bool,
    /// Whether committed entries are not applied.
    pub machine_hangs: bool,
    statement: Option<Statement>,
}

/// The difference between the `boot` numbers of two incarnations. Real ones are random.
const BETWEEN_BOOTS: u64 = 1 << 40;

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    /// Messages on their way, oldest first.
    pub messages: VecDeque<Envelope>,
    cuts: BTreeSet<(u64, u64)>,
    settings: Settings,
}

impl Cluster {
    /// A new cluster of nodes 1 to `count`.
    pub fn new(count: u64) -> Cluster {
        Cluster::with_settings(count, settings())
    }

    pub fn with_settings(count: u64, settings: Settings) -> Cluster {
        let ids: Vec<u64> = (1..=count).collect();
        let mut cluster = Cluster::empty();
        cluster.settings = settings;
        cluster.add_all(&ids, &ids.iter().map(|n| (*n, &[][..])).collect::<Vec<_>>());
        cluster
    }

    /// A cluster whose first entry makes `voters` its voters. The nodes' logs continue with entries
    /// of these terms.
    pub fn with_logs(voters: &[u64], logs: &[(u64, &[u64])]) -> Cluster {
        let mut cluster = Cluster::empty();
        cluster.add_all(voters, logs);
        cluster
    }

    fn add_all(&mut self, voters: &[u64], logs: &[(u64, &[u64])]) {
        let genesis = Payload::Membership(Arc::new(first_membership(voters)));
        for (n, terms) in logs {
            let mut entries = vec![entry(1, 1, genesis.clone())];
            for (offset, term) in terms.iter().enumerate() {
                let text = format!("{offset}/{term}");
                let payload = Payload::Command(command(&text));
                entries.push(entry(offset as u64 + 2, *term, payload));
            }
            let disk = Disk {
                hard_state: HardState {
                    term: Term(terms.last().copied().unwrap_or(1)),
                    vote: None,
                    commit: Index(1),
                },
                entries,
                ..Disk::default()
            };
            self.add(*n, disk);
        }
    }

    pub fn empty() -> Cluster {
        Cluster {
            nodes: BTreeMap::new(),
            messages: VecDeque::new(),
            cuts: BTreeSet::new(),
            settings: settings(),
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Adds a node with this disk, and starts it.
    pub fn add(&mut self, n: u64, disk: Disk) {
        let mut incarnation = first_incarnation(n);
        incarnation.start = 0;
        incarnation.boot = incarnation.boot.wrapping_sub(BETWEEN_BOOTS);
        let node = Node {
            core: None,
            disk,
            incarnation,
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
            applied: Vec::new(),
            events: Vec::new(),
            clock: NodeTime(1_000_000 * n),
            disk_hangs: false,
            machine_hangs: false,
            statement: None,
        };
        self.nodes.insert(n, node);
        self.restart(n);
    }

    /// Stops a node without warning. Unfinished writes are lost, but not the messages already sent.
    pub fn crash(&mut self, n: u64) {
        let node = self.node(n);
        node.core = None;
        node.writes.clear();
        node.to_apply.clear();
        node.applied.clear();
    }

    /// Starts a node again on the same disk.
    pub fn restart(&mut self, n: u64) {
        self.restart_with(n, self.settings);
    }

    pub fn restart_with(&mut self, n: u64, settings: Settings) {
        let node = self.node(n);
        node.incarnation.start += 1;
        node.incarnation.boot = node.incarnation.boot.wrapping_add(BETWEEN_BOOTS);
        node.core = Some(Core::new(Start {
            id: id(n),
            incarnation: node.incarnation,
            settings,
            seed: n,
            now: node.clock,
            statement: node.statement.clone(),
            recovered: node.disk.recovered(),
        }));
        self.take_output(n);
    }

    /// Reboots a node's machine. Its clock then shows a time `ms` earlier.
    pub fn reboot(&mut self, n: u64, ms: u64) {
        self.crash(n);
        let node = self.node(n);
        node.clock = NodeTime(node.clock.0 - ms);
        self.restart(n);
    }

    /// Replaces a node's disk by an empty one.
    pub fn wipe(&mut self, n: u64) {
        self.crash(n);
        let node = self.node(n);
        node.disk = Disk::default();
        node.incarnation.store = StoreId(node.incarnation.store.0 + 1000);
        node.incarnation.start = 0;
        self.restart(n);
    }

    /// Replaces a node's disk by an older copy.
    pub fn restore(&mut self, n: u64, disk: Disk, start: u64) {
        self.crash(n);
        let node = self.node(n);
        node.disk = disk;
        node.incarnation.start = start;
        node.incarnation.boot += 100;
        self.restart(n);
    }

    pub fn node(&mut self, n: u64) -> &mut Node {
        self.nodes.get_mut(&n).expect("a node of the cluster")
    }

    pub fn core(&self, n: u64) -> &Core {
        self.nodes[&n].core.as_ref().expect("a running node")
    }

    /// Calls a core, and handles its output.
    pub fn with<T>(&mut self, n: u64, act: impl FnOnce(&mut Core) -> T) -> T {
        let node = self.nodes.get_mut(&n).expect("a node of the cluster");
        let core = node.core.as_mut().expect("a running node");
        let result = act(core);
        self.take_output(n);
        result
    }

    fn take_output(&mut self, n: u64) {
        let node = self.nodes.get_mut(&n).expect("a node of the cluster");
        let Some(core) = node.core.as_mut() else {
            return;
        };
        let output = core.output();
        self.messages.extend(output.messages);
        node.writes.extend(output.writes);
        node.events.extend(output.events);
        if let Some(meta) = &output.restore {
            node.to_apply.clear();
            node.applied.clear();
            core.applied(meta.last.index);
        }
        node.to_apply.extend(output.committed);
        let mut chunks = Vec::new();
        for read in output.chunk_reads {
            let data = snapshot_bytes(&read.snapshot, read.offset, read.length);
            core.snapshot_chunk_read(read, data);
            chunks.push(());
        }
        for ChunkWrite {
            snapshot,
            offset,
            data,
        } in output.chunk_writes
        {
            let meta = SnapshotMeta::clone(&snapshot);
            let held = match &node.disk.partial {
                Some((partial, held)) if *partial == meta => *held,
                _ => 0,
            };
            let end = held.max(offset + data.len() as u64);
            node.disk.partial = Some((meta.clone(), end));
            if end == meta.size_bytes {
                node.disk.snapshot = Some(meta);
            }
            core.snapshot_chunk_stored(&snapshot, end);
            chunks.push(());
        }
        if !chunks.is_empty() {
            self.take_output(n);
        }
    }

    /// Finishes all writes of a node.
    pub fn sync(&mut self, n: u64) {
        while let Some(write) = self.node(n).writes.pop_front() {
            let id = write.id;
            self.node(n).disk.write(write);
            self.with(n, |core| core.persisted(id));
        }
    }

    /// Finishes all writes of a node with one sync, as the driver does.
    pub fn sync_batch(&mut self, n: u64) {
        let node = self.node(n);
        if let Some(last) = node.writes.back().map(|it| it.id) {
            node.writes.drain(..).for_each(|it| node.disk.write(it));
            self.with(n, |core| core.persisted(last));
        }
    }

    /// A crash cuts the current writes short: only their hard states reach the disk.
    pub fn tear_writes(&mut self, n: u64) {
        let node = self.node(n);
        for write in node.writes.drain(..) {
            node.disk.hard_state = write.hard_state.unwrap_or(node.disk.hard_state);
        }
    }

    /// Applies all committed entries of a node.
    pub fn apply(&mut self, n: u64) {
        while let Some(entry) = self.node(n).to_apply.pop_front() {
            let index = entry.index;
            self.node(n).applied.push(entry);
            self.with(n, |core| core.applied(index));
        }
    }

    /// Delivers the oldest message, or drops it if its link is cut. Returns `false` if there is
    /// none.
    pub fn deliver_one(&mut self) -> bool {
        let Some(envelope) = self.messages.pop_front() else {
            return false;
        };
        let (from, to) = (envelope.from.0, envelope.to.0);
        let up = self.nodes.get(&to).is_some_and(|node| node.core.is_some());
        if up && !self.cuts.contains(&(from, to)) {
            self.with(to, |core| core.receive(envelope));
        }
        true
    }

    /// Delivers all messages, and finishes all writes, until nothing is left to do.
    pub fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut moved = self.deliver_one();
            for n in self.ids() {
                let node = &self.nodes[&n];
                if node.core.is_none() {
                    continue;
                }
                if !node.disk_hangs && !node.writes.is_empty() {
                    self.sync(n);
                    moved = true;
                }
                let node = &self.nodes[&n];
                if !node.machine_hangs && !node.to_apply.is_empty() {
                    self.apply(n);
                    moved = true;
                }
            }
            if !moved {
                return;
            }
        }
        panic!("there is always something left to do");
    }

    /// Delivers the current messages, and finishes the current writes, but not what follows from
    /// them.
    pub fn settle_once(&mut self) {
        for _ in 0..self.messages.len() {
            self.deliver_one();
        }
        for n in self.ids() {
            if self.core_is_up(n) && !self.nodes[&n].disk_hangs {
                self.sync(n);
            }
        }
    }

    /// Makes a node the leader of a term with the votes of others, and drops all its messages.
    pub fn elect_by_votes(&mut self, n: u64, term: u64, voters: &[u64]) {
        self.deliver(
            voters[0],
            n,
            term - 1,
            Message::VoteReply { granted: false },
        );
        self.time_out(n);
        for voter in voters {
            self.deliver(*voter, n, term, Message::PreVoteReply { granted: true });
        }
        self.sync(n);
        for voter in voters {
            self.deliver(*voter, n, term, Message::VoteReply { granted: true });
        }
        // This tells the leader that the members run in their recorded incarnations.
        for voter in voters {
            let reply = Message::HeartbeatReply {
                round: 0,
                stamp: NodeTime(0),
                applied: Index(0),
                statement: None,
            };
            self.deliver(*voter, n, term, reply);
        }
        self.messages.clear();
    }

    /// Time passes for one node only. Its messages are not delivered.
    pub fn tick(&mut self, n: u64, ms: u64) {
        let node = self.node(n);
        node.clock = node.clock.plus(ms);
        let clock = node.clock;
        if node.core.is_some() {
            self.with(n, |core| core.tick(clock));
        }
    }

    /// Time passes for all nodes, in steps of 10 ms. All messages are delivered in between.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            for n in self.ids() {
                self.tick(n, 10);
            }
            self.settle();
        }
    }

    /// Runs until a condition holds, for a minute at most.
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&Cluster) -> bool) {
        for _ in 0..6000 {
            if holds(self) {
                return;
            }
            self.run(10);
        }
        panic!("timeout: {what}");
    }

    /// Time passes for one node until its election timeout.
    pub fn time_out(&mut self, n: u64) {
        let wait = self.core(n).next_deadline().since(self.nodes[&n].clock);
        self.tick(n, wait);
    }

    /// Makes a node the leader.
    pub fn elect(&mut self, n: u64) {
        // The other nodes only vote if they have not heard from a leader for a while.
        let timeout = self.settings.election_min_ms;
        for other in self.ids() {
            self.node(other).clock = self.nodes[&other].clock.plus(timeout);
            let clock = self.nodes[&other].clock;
            if self.core_is_up(other) && self.core(other).next_deadline() > clock {
                self.with(other, |core| core.tick(clock));
            }
        }
        self.time_out(n);
        self.settle();
        assert_eq!(self.core(n).role(), Role::Leader, "node {n} should lead");
    }

    pub fn now(&self, n: u64) -> NodeTime {
        self.nodes[&n].clock
    }

    /// Committed entries that the node has not applied.
    pub fn waiting_to_be_applied(&self, n: u64) -> usize {
        self.nodes[&n].to_apply.len()
    }

    pub fn core_is_up(&self, n: u64) -> bool {
        self.nodes[&n].core.is_some()
    }

    /// The leader of the newest term.
    pub fn leader(&self) -> Option<u64> {
        self.ids()
            .into_iter()
            .filter(|n| self.core_is_up(*n) && self.core(*n).role() == Role::Leader)
            .max_by_key(|n| self.core(*n).term())
    }

    pub fn propose(&mut self, n: u64, text: &str) -> Result<Position, ProposeError> {
        self.with(n, |core| core.propose(command(text)))
    }

    pub fn change(&mut self, n: u64, change: Change) {
        self.with(n, |core| core.change_membership(change))
            .expect("an allowed change");
    }

    /// Cuts all links of a node.
    pub fn isolate(&mut self, n: u64) {
        for other in self.ids() {
            self.cut(n, other);
            self.cut(other, n);
        }
    }

    /// Cuts the link in one direction.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// The terms of all entries in a node's log.
    pub fn terms(&self, n: u64) -> Vec<u64> {
        let core = self.core(n);
        (core.first_index().0..=core.last().index.0)
            .filter_map(|index| core.term_at(Index(index)))
            .map(|term| term.0)
            .collect()
    }

    /// The commands that a node has applied.
    pub fn applied(&self, n: u64) -> Vec<String> {
        self.nodes[&n]
            .applied
            .iter()
            .filter_map(|entry| match &entry.payload {
                Payload::Command(command) => {
                    Some(String::from_utf8_lossy(&command.body).into_owned())
                }
                _ => None,
            })
            .collect()
    }

    /// Takes a snapshot of everything that a node has applied.
    pub fn snapshot(&mut self, n: u64, size_bytes: u64) {
        let core = self.core(n);
        let index = core.applied_index();
        let time = core.entry(index).map_or(LogTime(0), |entry| entry.time);
        let (membership_index, membership) = core.in_force();
        assert!(membership_index <= index);
        let meta = SnapshotMeta {
            last: Position {
                term: core.term_at(index).expect("applied entries are there"),
                index,
            },
            time,
            membership: Arc::clone(membership),
            membership_index,
            size_bytes,
            checksum: 0,
        };
        let node = self.node(n);
        node.disk.snapshot = Some(meta.clone());
        self.with(n, |core| core.snapshot_taken(Arc::new(meta)));
        let first = self.core(n).first_index();
        self.node(n)
            .disk
            .entries
            .retain(|entry| entry.index >= first.previous());
    }

    /// Sets the peers in a node's configuration.
    pub fn set_peers(&mut self, n: u64, peers: &[u64]) {
        let statement = Statement {
            peers: peers.iter().map(|n| id(*n)).collect(),
            version: 1,
        };
        self.node(n).statement = Some(statement.clone());
        self.with(n, |core| core.set_statement(statement));
    }

    /// Delivers a message that is made up by the test.
    pub fn deliver(&mut self, from: u64, to: u64, term: u64, message: Message) {
        let incarnation = self
            .nodes
            .get(&from)
            .map_or(first_incarnation(from), |node| node.incarnation);
        let envelope = Envelope {
            from: id(from),
            incarnation,
            to: id(to),
            term: Term(term),
            message,
        };
        self.with(to, |core| core.receive(envelope));
    }

    /// The messages from one node to another that are still on their way.
    pub fn in_flight(&self, from: u64, to: u64) -> Vec<&Message> {
        self.messages
            .iter()
            .filter(|envelope| envelope.from == id(from) && envelope.to == id(to))
            .map(|envelope| &envelope.message)
            .collect()
    }

    pub fn has_event(&self, n: u64, wanted: impl Fn(&CoreEvent) -> bool) -> bool {
        self.nodes[&n].events.iter().any(wanted)
    }
}
