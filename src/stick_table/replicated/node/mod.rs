//! This node's part of the replicated stick table: which group its connections get, and what it
//! reports about them to the log.
//!
//! ```text
//! a connection asks ─▶ valid entry in the replica, under a lease ─▶ its group      Connections
//!                    └ else it waits ─▶ proposal ─▶ log                            Lookups
//!                              group ◀──── answer ◀──┘                             Proposer
//! connected, closed ─▶ holds, renewals and releases, in batches                    Reports
//! no leader answers ─▶ refused, or served alone, as `no_quorum` says               Fallback
//! a leader answers again ─▶ the log gets what was served alone                     Claims
//! ```
//!
//! Each part keeps its state to itself, and holds only the parts that come before it in [`Node`]. The node
//! passes calls and the log's results on to them, as its phase says.
//!
//! The [`Replica`] is what the log says about all entries. The `Records` are what this node knows
//! in addition about the keys of its own connections. A thread that has locked records may read the
//! replica, never the other way round. No call of a worker waits for Raft.

mod connections; // connections that use the log's entries
mod context; // what every part reads
mod fallback; // serves alone while no leader answers, and claims those clients afterwards
mod leader_duties; // what the leader writes into the log
mod lookups; // connections that wait for the log
mod operators; // operators' commands, and the questions that they ask all nodes
mod phase; // where the answers come from
mod proposals; // sends operations to the log
mod quorum; // whether a leader answers
mod records; // what this node knows about its own connections' keys
mod registration; // this process's registration in the log
mod reports; // reports the use of entries to the log
pub(crate) mod runtime; // what a node needs from the process around it
mod stats; // what statistics show
mod table; // the node as the proxy's stick table
mod tick; // what is due regularly
mod transitions; // from one phase to the next

#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tcpffee_raft::ids::NodeId;
use tcpffee_raft::lease::LeaseReader;

use crate::config::{Balance, NoQuorum};
use crate::groups::GroupRegistry;
use crate::stick_table::Key;
use crate::stick_table::route::StickTable;

use super::ops::Op;
use super::replica::Replica;
pub(crate) use fallback::{Absence, Fallback};
pub(crate) use leader_duties::due_ops;
pub(crate) use operators::{Answers, NotPlaced, Operators};
pub(crate) use phase::{Phase, SharedPhase};
pub(crate) use proposals::Sending;
pub use proposals::Submission;
pub use stats::{Counters, NodeCounts, NodeStats};
pub use tick::{TICK_MS, TickState};

#[cfg(not(test))]
pub use crate::released::replicated::{LeaderDuties, RegistrationSync, Runtime, leader_duties};

use connections::Connections;
use context::Context;
use fallback::Claims;
use lookups::Lookups;
use proposals::Proposer;
use records::Records;
use reports::Reports;
use transitions::Transitions;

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
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    reports: Arc<Reports>,
    fallback: Arc<Fallback>,
    claims: Arc<Claims>,
    lookups: Arc<Lookups>,
    connections: Connections,
    operators: Operators,
    transitions: Transitions,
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
        let cx = Context::new(identity, replica, registry, lease, policy, runtime);
        let (records, cx) = (Arc::new(Records::new(&cx.replica.bell)), Arc::new(cx));
        Arc::new_cyclic(|node| {
            let proposer = Arc::new(Proposer::new(&cx, node));
            let reports = Arc::new(Reports::new(&cx, &records, &proposer));
            let fallback = Arc::new(Fallback::new(&cx, &records));
            let claims = Arc::new(Claims::new(&cx, &records, &proposer, &reports, &fallback));
            let lookups = Arc::new(Lookups::new(&cx, &records, &proposer, &fallback, &claims));
            Node {
                connections: Connections::new(&cx, &records, &proposer, &reports, &lookups),
                operators: Operators::new(&cx, &proposer, &fallback),
                transitions: Transitions::new(&cx, &proposer, &fallback),
                cx,
                records,
                proposer,
                reports,
                fallback,
                claims,
                lookups,
            }
        })
    }

    /// Counts since the start.
    pub fn counters(&self) -> &Counters {
        &self.cx.counters
    }

    /// This node's copy of the table.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.cx.replica
    }

    pub(crate) fn identity(&self) -> Identity {
        self.cx.identity
    }

    /// What this node serves alone, and the listing of both tables.
    pub(crate) fn fallback(&self) -> &Fallback {
        &self.fallback
    }

    pub(crate) fn operators(&self) -> &Operators {
        &self.operators
    }

    pub(crate) fn phase(&self) -> Phase {
        self.cx.phase_now()
    }

    /// For parts that must not keep the node alive.
    pub(crate) fn shared_phase(&self) -> SharedPhase {
        self.cx.phase.clone()
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.cx.has_lease()
    }

    /// Whether this process has had a lease, or can serve alone from a stored table.
    pub(crate) fn has_table(&self) -> bool {
        self.transitions.has_table()
    }

    /// Whether clients wait although a leader answers, because other nodes know better.
    pub(crate) fn is_behind_others(&self) -> bool {
        self.transitions.is_behind_others()
    }

    /// Whether no leader has answered for `no_quorum_after`.
    pub fn has_lost_quorum(&self) -> bool {
        self.phase().has_lost_quorum()
    }

    /// Whether this node answers clients: alone, or by a log that has all of them.
    pub fn is_settled(&self) -> bool {
        self.cx.uses_fallback() || (self.is_ready() && !self.fallback.has_claims())
    }

    /// How a new key gets its group.
    pub fn balance(&self) -> Balance {
        self.cx.policy.load().balance
    }

    /// Applies another configuration.
    pub fn set_policy(&self, policy: Policy) {
        self.cx.policy.store(Arc::new(policy));
    }

    /// Notes why the cluster rejects this node, or that it does not. Without a lease a rejected
    /// node refuses all connections.
    pub fn set_rejection(&self, reason: Option<String>) {
        self.cx.rejection.store(reason.map(Arc::new));
    }

    /// Notes whether the log has what this process states. Its lookups and reports wait for that.
    pub(crate) fn set_stated(&self, is_stated: bool) {
        if !self.cx.registration.set_stated(is_stated) && is_stated {
            self.proposer.propose_queued();
        }
    }

    /// Proposes operations at once, even before the log knows this process.
    pub(crate) fn submit_ops(&self, ops: Vec<Op>) -> Submission {
        self.proposer.submit_ops(ops)
    }

    /// Removes an entry for an operator, and waits until no node uses it any more.
    ///
    /// # Errors
    /// What is known about the entry instead, for the operator.
    pub fn remove(&self, key: Key) -> Result<(), String> {
        self.operators.remove(key)
    }

    /// The process stops: reports everything about its connections, and waits a moment until the
    /// log has it.
    pub fn report_last(&self) {
        self.reports.report_last();
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("identity", &self.cx.identity)
            .finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
