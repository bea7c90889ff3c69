//! A simulated cluster of real cores, with nodes, disks, clocks, a network, clients and faults.
//!
//! Only the seed decides what happens: there is no real clock, thread, address or hash map order.
//! After each step, the invariants are checked (`checks`, [`history`]).

pub mod coverage; // which situations have occurred
pub mod plan; // the parameters and faults of a seed
pub mod runs; // runs many seeds
pub mod trace; // a record of the run

mod faults; // causes the faults
mod queue; // the events to come

mod clients; // propose commands
mod disk; // the real store, on a disk in memory
mod disk_events; // writes and syncs
mod machine; // the state machine
mod network; // loses, delays and repeats messages
mod node; // the state of a node
mod output; // carries out what a core returns
mod process; // starts and stops nodes
mod snapshots; // takes, sends and restores snapshots

mod checks; // after each step of a node
mod durability; // promises are on disk before they are sent
mod expected_log; // a log, derived from the core's writes
pub mod history; // what the whole cluster has agreed on
mod leases; // leases and the fence
mod membership; // membership changes
mod recovery; // the cluster recovers after the faults

mod format; // short descriptions for the trace

use std::collections::BTreeMap;

use tcpffee_raft::durable::HardState;
use tcpffee_raft::entry::{Entry, Payload};
use tcpffee_raft::ids::{Index, LogTime, NodeId, StoreId, Term};
use tcpffee_raft::membership::{Member, Membership, RecordedIncarnation, Role, Statement};

use clients::Client;
use coverage::{Coverage, Situation};
use disk::Disk;
use history::{Checked, History, Violation, ensure};
use network::Network;
use node::{Clock, Node};
use plan::Plan;
use queue::{Event, Queue};
use tcpffee_test_support::rng::Rng;
use trace::Trace;

/// Which invariants are checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checks {
    All,
    /// Only those that are visible from outside, not what each disk and message promises.
    Outcome,
}

pub struct World {
    plan: Plan,
    checks: Checks,
    now_us: u64,
    rng: Rng,
    queue: Queue,
    nodes: Vec<Node>,
    network: Network,
    clients: Vec<Client>,
    history: History,
    coverage: Coverage,
    trace: Trace,
    faults_ended_us: Option<u64>,
    recovered_ms: Option<u64>,
    /// When a client last got an answer.
    last_answer_us: u64,
    desired: Vec<NodeId>,
    /// The votes by term and candidate, each with the store of the voter.
    votes: BTreeMap<(Term, NodeId), BTreeMap<NodeId, StoreId>>,
    /// More disks are lost than a membership survives. The cluster need not recover.
    overwhelmed: bool,
}

/// The limit for a run. Only a message storm needs more steps.
const MAX_STEPS: u64 = 300_000;

/// The same if a connection reorders, which TCP does not. A leader then repeats its whole window for each
/// entry that was overtaken.
const MAX_REORDERED_STEPS: u64 = 4 * MAX_STEPS;

/// The limit for a log. Only a message storm creates more entries.
const MAX_ENTRIES: u64 = 15_000;

/// The version of commands that all nodes support.
const VERSION: u16 = 1;

impl World {
    pub fn new(plan: Plan, mut rng: Rng, checks: Checks, trace: Trace) -> Result<World, Violation> {
        let all: Vec<NodeId> = (1..=plan.nodes() as u64).map(NodeId).collect();
        let initial_nodes = all[..plan.initial_nodes].to_vec();
        let mut nodes = Vec::new();
        for (at, id) in all.iter().enumerate() {
            let disk = Disk::new(*id, plan.segment_bytes, plan.skip_sync);
            let clock = Clock::new(&mut rng, plan.drift_ppm);
            let statement = plan.states_peers.then(|| Statement {
                peers: initial_nodes.clone(),
                version: VERSION,
            });
            nodes.push(Node::new(at, disk, clock, statement));
        }
        let mut world = World {
            checks,
            now_us: 0,
            queue: Queue::default(),
            network: Network::new(plan.nodes()),
            clients: Vec::new(),
            history: History::default(),
            coverage: Coverage::default(),
            trace,
            faults_ended_us: None,
            recovered_ms: None,
            last_answer_us: 0,
            desired: initial_nodes,
            votes: BTreeMap::new(),
            overwhelmed: false,
            nodes,
            rng,
            plan,
        };
        world.form()?;
        world.begin();
        Ok(world)
    }

    /// Writes the cluster's first entry to the disks of the initial nodes.
    fn form(&mut self) -> Checked {
        let mut members = BTreeMap::new();
        let mut incarnations = Vec::new();
        for at in 0..self.plan.initial_nodes {
            let incarnation = self.nodes[at].disk.open(&mut self.rng);
            let (identity, _) = incarnation.map_err(|error| Violation {
                invariant: "a store opens",
                detail: error,
            })?;
            self.nodes[at].store = Some(identity.store);
            incarnations.push(identity.incarnation(0));
        }
        for (node, incarnation) in self.nodes.iter().zip(&incarnations) {
            let member = Member {
                role: Role::Voter,
                incarnation: Some(RecordedIncarnation {
                    incarnation: *incarnation,
                    recorded_at: Index(1),
                }),
                statement: None,
            };
            members.insert(node.id, member);
        }
        let membership = Membership {
            members,
            retired: Vec::new(),
        };
        let entry = Entry {
            index: Index(1),
            term: Term(1),
            time: LogTime(0),
            payload: Payload::Membership(membership.into()),
        };
        let state = HardState {
            term: Term(1),
            vote: None,
            commit: Index(1),
        };
        for at in 0..self.plan.initial_nodes {
            let write = disk::initial_write(vec![entry.clone()], state);
            let node = &mut self.nodes[at];
            let done = node
                .disk
                .write(std::slice::from_ref(&write))
                .and_then(|()| node.disk.sync());
            done.map_err(|error| Violation {
                invariant: "a store accepts writes",
                detail: error,
            })?;
            node.disk.crash(&mut self.rng, false);
        }
        self.history.on_logged(&entry, Term(0))?;
        let mut log = expected_log::ExpectedLog::default();
        log.apply(&disk::initial_write(vec![entry.clone()], state));
        self.history
            .on_committed(Index(0), Index(1), Term(1), &log)?;
        Ok(())
    }

    /// Schedules the first events.
    fn begin(&mut self) {
        for node in 0..self.nodes.len() {
            let at_us = self.rng.below(100_000);
            self.queue.put(at_us, Event::Start { node });
        }
        for client in 0..self.plan.clients {
            self.clients.push(Client::new(client, &mut self.rng));
            let at_us = self.rng.gap(200_000);
            self.queue.put(at_us, Event::ClientNext { client });
        }
        for (fault, mean_ms) in self.plan.faults.clone() {
            let at_us = 500_000 + self.rng.gap(mean_ms * 1000);
            self.queue.put(at_us, Event::Fault { fault, mean_ms });
        }
        self.queue.put(self.plan.faults_ms * 1000, Event::EndFaults);
    }

    /// Runs until the cluster has recovered from the faults.
    pub fn run(&mut self) -> Checked {
        let max_steps = if self.plan.reorder {
            MAX_REORDERED_STEPS
        } else {
            MAX_STEPS
        };
        while self.recovered_ms.is_none() {
            let Some((at_us, event)) = self.queue.next() else {
                break;
            };
            self.now_us = at_us;
            ensure(
                self.trace.steps() < max_steps,
                "there are no message storms",
                || format!("{max_steps} steps in {} ms", at_us / 1000),
            )?;
            self.trace.step(at_us, self.mark(&event));
            self.step(event)?;
        }
        self.history.check_acknowledged()?;
        if self.history.elections() > 1 {
            self.coverage.cover(Situation::Elections);
        }
        if self.history.elections() > 8 {
            self.coverage.cover(Situation::ManyElections);
        }
        Ok(())
    }

    fn step(&mut self, event: Event) -> Checked {
        if let Some(node) = event.process_node()
            && self.nodes[node].paused
        {
            self.nodes[node].deferred.push(event);
            return Ok(());
        }
        if let Some(node) = event.disk_node()
            && let Some(waiting) = &mut self.nodes[node].hung
        {
            waiting.push(event);
            return Ok(());
        }
        match event {
            Event::Tick { node, incarnation } => self.on_tick(node, incarnation),
            Event::Deliver {
                incarnation,
                envelope,
            } => self.on_message(incarnation, *envelope),
            Event::Drain { node, incarnation } => match self.is_running(node, incarnation) {
                true => self.drain(node),
                false => Ok(()),
            },
            Event::DiskWrite { node, incarnation } => self.on_disk_write(node, incarnation),
            Event::DiskSync { node, incarnation } => self.on_disk_sync(node, incarnation),
            Event::DiskDone {
                node,
                incarnation,
                write,
            } => self.on_disk_done(node, incarnation, write),
            Event::Apply { node, incarnation } => self.on_apply(node, incarnation),
            Event::ReadChunk {
                node,
                incarnation,
                read,
            } => self.on_read_chunk(node, incarnation, read),
            Event::StoreChunk {
                node,
                incarnation,
                chunk,
            } => self.on_store_chunk(node, incarnation, &chunk),
            Event::SnapshotDone {
                node,
                incarnation,
                meta,
                state,
            } => self.on_snapshot_done(node, incarnation, meta, &state),
            Event::Unreachable {
                node,
                incarnation,
                peer,
            } => match self.is_running(node, incarnation) {
                true => self.input(node, |core| core.unreachable(peer)),
                false => Ok(()),
            },
            Event::Start { node } => self.start(node),
            Event::Resume { node } => self.resume(node),
            Event::SetAside { node, incarnation } => self.on_store_retired(node, incarnation),
            Event::Repair { node, incarnation } => self.repair(node, incarnation),
            Event::ResumeDisk { node } => {
                self.resume_disk(node);
                Ok(())
            }
            Event::DiskRecovers { node } => {
                self.nodes[node].slowness = 1;
                Ok(())
            }
            Event::Mend { cut } => {
                self.network.mend(cut);
                Ok(())
            }
            Event::ClientNext { client } => self.client_next(client),
            Event::Request {
                client,
                node,
                command,
            } => self.request(client, node, *command),
            Event::Answer {
                client,
                sequence,
                answer,
            } => self.answered(client, sequence, answer),
            Event::ClientTimeout {
                client,
                sequence,
                attempt,
            } => self.client_timeout(client, sequence, attempt),
            Event::Fault { fault, mean_ms } => self.fault(fault, mean_ms),
            Event::EndFaults => self.end_faults(),
            Event::CheckRecovery => self.check_recovery(),
        }
    }

    /// A number for this step, for the digest of the run.
    fn mark(&self, event: &Event) -> u64 {
        let kind = event.kind();
        let Some(node) = event.process_node() else {
            return kind;
        };
        let Some(process) = &self.nodes[node].process else {
            return kind;
        };
        let state = process.core.hard_state();
        kind ^ (state.term.0 << 8)
            ^ (state.commit.0 << 24)
            ^ (process.core.last().index.0 << 40)
            ^ ((node as u64) << 60)
    }

    fn node_at(&self, id: NodeId) -> Option<usize> {
        let at = id.0.checked_sub(1)? as usize;
        (at < self.nodes.len()).then_some(at)
    }

    /// Whether this incarnation of the node still runs.
    fn is_running(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].incarnation == incarnation && self.nodes[node].process.is_some()
    }

    /// Schedules an event.
    fn later(&mut self, after_us: u64, event: Event) {
        self.queue.put(self.now_us + after_us, event);
    }

    fn cover(&mut self, seen: Situation) {
        self.coverage.cover(seen);
    }

    fn log(&self, words: impl FnOnce() -> String) {
        self.trace.log(self.now_us, words);
    }

    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The number of answered commands, and of committed entries.
    pub fn amount(&self) -> (usize, u64) {
        (self.history.answered(), self.history.committed().0)
    }

    /// How long after the last fault the cluster had recovered.
    pub fn recovered_ms(&self) -> u64 {
        self.recovered_ms.unwrap_or(u64::MAX)
    }

    /// Whether a committed membership has retired this store.
    fn is_retired(&self, store: StoreId) -> bool {
        self.history.membership.is_retired(store)
    }
}
