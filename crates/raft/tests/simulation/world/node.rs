//! A node: its disk, its clock, and its process while it runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tcpffee_raft::core::{Core, Role};
use tcpffee_raft::durable::{HardState, Write, WriteId};
use tcpffee_raft::entry::{ClientId, Entry};
use tcpffee_raft::ids::{Incarnation, Index, NodeId, NodeTime, Position, StoreId, Term};
use tcpffee_raft::membership::{Membership, Statement};
use tcpffee_raft::message::{LeaseGrant, SnapshotMeta};

use super::disk::{Disk, Image};
use super::expected_log::ExpectedLog;
use super::machine::Machine;
use super::queue::Event;
use tcpffee_test_support::rng::Rng;

/// A clock that is slightly wrong.
#[derive(Clone, Debug)]
pub struct Clock {
    since_us: u64,
    at_since_ms: u64,
    /// Its speed in millionths.
    rate_ppm: u64,
    /// Counts the boots of the machine.
    pub boot: u64,
}

impl Clock {
    /// A clock that is wrong by at most `drift_ppm`.
    pub fn new(rng: &mut Rng, drift_ppm: u64) -> Clock {
        Clock {
            since_us: 0,
            at_since_ms: rng.below(100_000),
            rate_ppm: 1_000_000 - drift_ppm + rng.below(2 * drift_ppm + 1),
            boot: 0,
        }
    }

    /// After a reboot, the clock starts again.
    pub fn boots(&mut self, now_us: u64, rng: &mut Rng) {
        self.since_us = now_us;
        self.at_since_ms = rng.below(3_000);
        self.boot += 1;
    }

    pub fn at(&self, now_us: u64) -> NodeTime {
        NodeTime(self.at_since_ms + (now_us - self.since_us) * self.rate_ppm / 1_000_000_000)
    }
}

/// A job of the state machine.
#[derive(Clone, Debug)]
pub enum Work {
    Restore(Arc<SnapshotMeta>),
    Apply(Entry),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskPhase {
    Idle,
    /// A write is scheduled.
    Writing,
    /// Everything up to this write is written, and a sync is scheduled.
    Syncing(WriteId),
}

/// A running process.
pub struct Process {
    pub core: Core,
    pub incarnation: Incarnation,
    pub machine: Machine,
    /// Jobs for the state machine.
    pub work: VecDeque<Work>,
    /// Whether the next [`Event::Apply`] is scheduled.
    pub applying: bool,
    /// Whether a [`Event::Drain`] is scheduled.
    pub drain_waits: bool,
    /// Writes that wait for the disk.
    pub queue: VecDeque<Write>,
    /// Writes that are not synced yet.
    pub written: VecDeque<Write>,
    pub disk: DiskPhase,
    pub failed: bool,
    /// The log with everything that the core has written.
    pub log: ExpectedLog,
    /// The commit index at the last check.
    pub commit: Index,
    /// The hard state at the last check.
    pub state: HardState,
    /// The applied index at the last check.
    pub applied: Index,
    /// The memberships in the log.
    pub memberships: Vec<(Index, Arc<Membership>)>,
    /// The index of the membership in force at the last check.
    pub membership_at: Index,
    /// The role at the last check.
    pub role: Role,
    /// Pending proposals: term, client, and sequence.
    pub proposals: BTreeMap<Index, (Term, usize, ClientId, u64)>,
    pub lease: Option<LeaseGrant>,
    /// The end of the newest snapshot.
    pub newest_snapshot: Position,
    /// Whether a snapshot is being written.
    pub snapshot_under_way: bool,
    /// Chunks of snapshots are handled one after the other. The next one can start at this time.
    pub chunks_free_us: u64,
    /// The snapshot that is being received.
    pub arriving: Option<Position>,
}

pub struct Node {
    pub id: NodeId,
    pub disk: Disk,
    pub clock: Clock,
    /// Grows with each start and stop: odd while the node runs.
    pub incarnation: u64,
    pub process: Option<Process>,
    /// Whether the process is stopped by a signal.
    pub paused: bool,
    /// The node's clock at that time.
    pub paused_at: NodeTime,
    /// Events for a paused node.
    pub deferred: Vec<Event>,
    /// What the disk has reported as synced. `None` after the disk was lost.
    pub durable: Option<ExpectedLog>,
    /// The incarnations since then.
    pub boots: Vec<u64>,
    /// The old copy that was restored. Each start begins from it again: otherwise its start counter
    /// could pass the recorded one, and the copy could not be detected.
    pub copy: Option<Image>,
    /// What was synced each time when the disk was lost, until the node is a voter again.
    pub lost: Vec<ExpectedLog>,
    /// Writes that were not synced when the node stopped.
    pub unconfirmed: Vec<Write>,
    pub store: Option<StoreId>,
    /// Set when the disk has lost promises, until the node is a voter again on another store.
    /// Contains the store if it was replaced by an old copy.
    pub damaged: Option<Option<StoreId>>,
    /// The memberships in the log while the node is down.
    pub memberships: Vec<(Index, Arc<Membership>)>,
    /// The highest index that each incarnation has acknowledged.
    pub acknowledged: BTreeMap<u64, Index>,
    /// Copies of the disk.
    pub images: Vec<Image>,
    /// The factor by which the disk is slower than usual.
    pub slowness: u64,
    /// Events for a disk that hangs.
    pub hung: Option<Vec<Event>>,
    /// The commit index of the cluster at each recent time of this node's clock.
    pub stamps: VecDeque<(NodeTime, Index)>,
    /// What the configuration states.
    pub statement: Option<Statement>,
    /// Whether the node knows that it was removed.
    pub removed: bool,
}

impl Node {
    pub fn new(at: usize, disk: Disk, clock: Clock, statement: Option<Statement>) -> Node {
        Node {
            id: NodeId(at as u64 + 1),
            disk,
            clock,
            incarnation: 0,
            process: None,
            paused: false,
            paused_at: NodeTime(0),
            deferred: Vec::new(),
            durable: None,
            lost: Vec::new(),
            copy: None,
            boots: Vec::new(),
            unconfirmed: Vec::new(),
            store: None,
            damaged: None,
            memberships: Vec::new(),
            acknowledged: BTreeMap::new(),
            images: Vec::new(),
            slowness: 1,
            hung: None,
            stamps: VecDeque::new(),
            statement,
            removed: false,
        }
    }

    /// Whether it leads, or believes so.
    pub fn is_leader(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.core.role() == Role::Leader)
    }

    /// The lease, if the node may answer from its own copy now.
    pub fn active_lease(&self, now_us: u64, hit_lease_ms: u64) -> Option<LeaseGrant> {
        let lease = self.process.as_ref()?.lease?;
        (self.clock.at(now_us) < lease.stamp.plus(hit_lease_ms)).then_some(lease)
    }

    /// Whether the membership has an incarnation on record that began after the disk was lost.
    pub fn is_recorded_anew(&self, membership: &Membership) -> bool {
        let recorded = membership
            .members
            .get(&self.id)
            .and_then(|it| it.incarnation);
        recorded.is_some_and(|incarnation| self.boots.contains(&incarnation.incarnation.boot))
    }

    /// The disk has lost everything that it promised.
    pub fn lose_disk(&mut self) {
        self.store = None;
        self.boots.clear();
        self.lost.extend(self.durable.take());
    }

    /// Whether the disk has reported this entry as synced.
    pub fn has_durably(&self, position: Position) -> bool {
        self.durable
            .as_ref()
            .is_some_and(|durable| durable.holds(position))
    }
}
