//! This node's part of the replicated stick table: which group its connections get, and what it
//! reports about them to the log.
//!
//! ```text
//! a connection asks ─▶ valid entry in the replica, under a lease ─▶ its group      lookup
//!                    └ else it waits ─▶ proposal ─▶ log                            pending
//!                              group ◀──── answer ◀──┘
//! the group cannot be used ─▶ another group, if the key may have one               reassign
//! connected, closed ─▶ holds, renewals and releases, in batches                    activity
//! no leader answers ─▶ refused, or served alone, as `no_quorum` says               fallback
//! ```
//!
//! The [`Replica`] is what the log says about all entries. The `records` are what this node knows
//! in addition about the keys of its own connections. A thread that has locked records may read the
//! replica, never the other way round. No call of a worker waits for Raft.

/// Whether a test has switched on a mutation: a fault that shows that the simulation would find it.
#[cfg(test)]
macro_rules! mutated {
    ($mutation:ident) => {
        $crate::stick_table::replicated::node::tests::mutation::is_on(
            $crate::stick_table::replicated::node::tests::mutation::Mutation::$mutation,
        )
    };
}

/// There are no mutations outside of tests.
#[cfg(not(test))]
macro_rules! mutated {
    ($mutation:ident) => {
        $crate::stick_table::replicated::node::NEVER_MUTATED
    };
}

#[cfg(not(test))]
const NEVER_MUTATED: bool = false;

mod activity; // reports the use of entries to the log
mod fallback; // serves alone while no leader answers
mod handover; // connections that move to the new process of an upgrade
mod leader_duties; // what the leader writes into the log
mod lookup; // answers connections
mod open; // whether the entry of an open connection still holds
mod operators; // operators' commands, and the questions that they ask all nodes
mod pending; // lookups that wait for the log
mod proposals; // sends operations to the log
mod quorum; // whether a leader answers
mod reassign; // another group for a connection that cannot use its own
mod records; // what this node knows about its own connections' keys
mod registration; // this process's registration in the log
pub(crate) mod runtime; // what a node needs from the process around it
mod stats; // what statistics show
mod submit; // operations of other parts of the process
mod table; // the node as the proxy's stick table
mod tick; // what is due regularly

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_utils::CachePadded;
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::lease::LeaseReader;

use crate::config::{Balance, NoQuorum};
use crate::groups::{FirstCheck, GroupRegistry, Groups};
use crate::net::address::Port;
use crate::stick_table::balance::Balancer;
use crate::stick_table::route::Route;
use crate::stick_table::store::{KeyHasher, SHARDS, shard_of};
use crate::stick_table::{EntryRef, KeyRef, Refusal};
use crate::util::clock::Millis;

use super::replica::Replica;
pub(crate) use fallback::Absence;
pub use leader_duties::LeaderDuties;
pub(crate) use leader_duties::due_ops;
pub(crate) use operators::{Answers, NotPlaced};
pub(crate) use quorum::StoredTable;
pub use registration::RegistrationSync;
pub use stats::{Counters, NodeCounts, NodeStats};
pub use submit::Submission;
pub use tick::{TICK_MS, TickState};

#[cfg(not(test))]
pub use crate::released::replicated::{Runtime, leader_duties};

use fallback::Fallback;
use proposals::ProposalQueue;
use quorum::{Moment, Quorum};
use records::{Shard, Waiter};
use registration::Registration;
use stats::{Latency, count};

/// The configuration of a node's decisions. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// How a new key gets its group.
    pub balance: Balance,
    /// What happens to clients while no leader answers.
    pub no_quorum: NoQuorum,
    /// After how long without an answer.
    pub no_quorum_after_ms: u64,
    /// How long connecting to a target may take, unless the service has its own time.
    pub connect_timeout_ms: u64,
    /// `stick_table_max_entries`. It also limits the keys assigned without a leader.
    pub max_entries: usize,
}

/// A process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// A random number, another one for each process.
    pub boot: u64,
}

/// One node of a cluster. For the proxy it is the stick table, like
/// [`Table`](crate::stick_table::Table) on a standalone node.
pub struct Node {
    /// For the results of proposals.
    this: Weak<Node>,
    identity: Identity,
    replica: Arc<Replica>,
    registry: Arc<GroupRegistry>,
    lease: LeaseReader,
    runtime: Box<dyn runtime::Runtime>,
    policy: ArcSwap<Policy>,
    shards: Box<[CachePadded<Mutex<Shard>>]>,
    /// Some record has become due since the last tick. Otherwise the tick locks no shard for first uses.
    has_news: Arc<AtomicBool>,
    hasher: KeyHasher,
    balancer: Balancer,
    queue: ProposalQueue,
    quorum: Quorum,
    registration: Registration,
    /// Why the cluster rejects this node.
    rejection: ArcSwapOption<String>,
    fallback: Fallback,
    /// In [`Millis`]: when this process last had no lease, no quorum or no registration.
    cut_off_at_ms: AtomicU64,
    /// The id of this process's next question.
    next_question: AtomicU64,
    counters: Counters,
    latency: Latency,
}

impl Node {
    /// A node whose log does not know this process yet.
    pub(crate) fn with_runtime(
        identity: Identity,
        replica: Arc<Replica>,
        registry: Arc<GroupRegistry>,
        lease: LeaseReader,
        policy: Policy,
        runtime: Box<dyn runtime::Runtime>,
    ) -> Arc<Node> {
        let hasher = KeyHasher::default();
        let has_news = Arc::new(AtomicBool::new(false));
        let shard = |number| {
            CachePadded::new(Mutex::new(Shard::new(
                number,
                hasher.clone(),
                Arc::clone(&has_news),
            )))
        };
        let now = moment(&*runtime);
        Arc::new_cyclic(|this| Node {
            this: Weak::clone(this),
            identity,
            replica,
            fallback: Fallback::new(Arc::clone(&registry), policy.max_entries),
            registry,
            lease,
            runtime,
            policy: ArcSwap::from_pointee(policy),
            shards: (0..SHARDS as u32).map(shard).collect(),
            has_news: Arc::clone(&has_news),
            hasher: hasher.clone(),
            balancer: Balancer::default(),
            queue: ProposalQueue::default(),
            quorum: Quorum::new(now),
            registration: Registration::new(),
            rejection: ArcSwapOption::empty(),
            cut_off_at_ms: AtomicU64::new(now.running.0),
            next_question: AtomicU64::new(identity.boot),
            counters: Counters::default(),
            latency: Latency::default(),
        })
    }

    /// Counts since the start.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// This node's copy of the table.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    pub(crate) fn id(&self) -> NodeId {
        self.identity.node
    }

    /// Whether no leader has answered for `no_quorum_after`.
    pub fn has_lost_quorum(&self) -> bool {
        self.quorum.is_lost(|| moment(&*self.runtime))
    }

    /// How a new key gets its group.
    pub fn balance(&self) -> Balance {
        self.policy.load().balance
    }

    /// Applies another configuration.
    pub fn set_policy(&self, policy: Policy) {
        self.policy.store(Arc::new(policy));
    }

    /// Notes why the cluster rejects this node, or that it does not. Without a lease a rejected
    /// node refuses all connections.
    pub fn set_rejection(&self, reason: Option<String>) {
        self.rejection.store(reason.map(Arc::new));
    }

    /// The number of keys about which this node knows more than its replica.
    fn records(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).len()).sum()
    }

    fn shard_of(&self, stick: EntryRef) -> Option<MutexGuard<'_, Shard>> {
        Some(lock(self.shards.get(stick.shard as usize)?))
    }

    /// Locks the shard of a key. Also returns the hash of the key's address.
    fn lock_shard(&self, key: KeyRef<'_>) -> (u64, MutexGuard<'_, Shard>) {
        let ip_hash = self.hasher.ip(key.ip);
        (ip_hash, lock(&self.shards[shard_of(ip_hash)]))
    }

    /// The record of a key: its shard, locked, and its slot there.
    fn find(&self, key: KeyRef<'_>) -> Option<(MutexGuard<'_, Shard>, u32)> {
        let (ip_hash, shard) = self.lock_shard(key);
        let slot = shard.find(ip_hash, key)?;
        Some((shard, slot))
    }

    /// The same, with a new record if the key has none.
    fn find_or_insert(&self, key: KeyRef<'_>) -> (MutexGuard<'_, Shard>, u32) {
        let (ip_hash, mut shard) = self.lock_shard(key);
        let slot = shard.find_or_insert(ip_hash, key);
        (shard, slot)
    }

    fn complete(&self, waiter: Waiter, route: Route) {
        if let Route::Refuse(refusal) = route {
            self.count_refusal(refusal, waiter.port);
        }
        self.runtime.complete(waiter.ticket, route);
    }

    /// A connection that will wait for first checks does not count as refused.
    fn count_refusal(&self, refusal: Refusal, port: Port) {
        let is_checked = |groups: &Groups| {
            let mut serving = groups.iter().filter(|group| group.serves(port));
            serving.all(|it| {
                matches!(
                    it.health.first_check(),
                    FirstCheck::Passed | FirstCheck::Failed
                )
            })
        };
        let waits = refusal == Refusal::NoGroup && self.with_groups(is_checked) == Some(false);
        if !waits {
            count(&self.counters.refusals);
        }
    }

    fn with_groups<T>(&self, look: impl FnOnce(&Groups) -> T) -> Option<T> {
        let (mut look, mut result) = (Some(look), None);
        self.runtime.with_groups(&mut |groups| {
            result = look.take().map(|look| look(groups));
        });
        result
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// The most records that are visited under one lock of their shard.
const RECORDS_PER_LOCK: u32 = 4096;

/// Visits every slot of a shard, free ones included. The shard is unlocked now and then.
fn for_each_slot(shard: &Mutex<Shard>, mut visit: impl FnMut(&mut Shard, u32)) {
    let mut from = 0;
    loop {
        let mut shard = lock(shard);
        let upto = shard.slots().min(from + RECORDS_PER_LOCK);
        for slot in from..upto {
            visit(&mut shard, slot);
        }
        from = upto;
        if from >= shard.slots() {
            return;
        }
    }
}

/// The time by both clocks.
fn moment(runtime: &dyn runtime::Runtime) -> Moment {
    let boot = runtime.boot_time();
    let running = match mutated!(CountsPauses) {
        true => Millis(boot.0),
        false => runtime.running_time(),
    };
    Moment { boot, running }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
