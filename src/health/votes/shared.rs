//! The data about health-check votes that the threads of a node share.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_channel::{Receiver, Sender, bounded};
use tcpffee_raft::ids::{NodeId, Term};

use crate::config::HealthCheck;
use crate::health::authority::{Authority, TableFacts};
use crate::health::check_id::CheckKey;
use crate::health::checks::Checks;
use crate::health::streak::CheckState;
use crate::stick_table::replicated::node::SharedPhase;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

use super::node::Disagreements;
use super::offer::Offer;
use super::state::VoteState;

/// The data about health-check votes that the threads of a node share. The Raft state machine and
/// the vote thread write it; the scheduler and statistics read it. Clones refer to the same data.
#[derive(Clone)]
pub struct SharedVotes(Arc<Shared>);

struct Shared {
    node: NodeId,
    /// The health-check votes as of the last log entry that this node's state machine has applied.
    state: ArcSwap<VoteState>,
    /// The health-check votes that this node's checks currently follow. They lag behind `state`
    /// while this node's log is not up to date. `None` at the start, and while the node uses its
    /// own results.
    applied: ArcSwapOption<VoteState>,
    /// The term in which this node leads the Raft group of the health-check votes, or 0 if it is
    /// not the leader.
    leader_term: AtomicU64,
    has_skipped: AtomicBool,
    phase: SharedPhase,
    table: Mutex<TableFacts>,
    /// Whose check results count on this node. Only the vote thread changes the value.
    authority: Mutex<Authority>,
    disagreements: Mutex<Disagreements>,
    offer: ArcSwap<Offer>,
    /// Wakes the vote thread. The channel holds at most one message, so repeated wake-ups are
    /// merged.
    wake: Sender<()>,
    woken: Receiver<()>,
}

impl SharedVotes {
    /// Creates the shared data for the node with this id. `phase` indicates when this node serves
    /// clients without a leader, and must therefore use its own check results.
    pub(crate) fn new(node: NodeId, phase: SharedPhase) -> SharedVotes {
        let (wake, woken) = bounded(1);
        SharedVotes(Arc::new(Shared {
            node,
            state: ArcSwap::default(),
            applied: ArcSwapOption::empty(),
            leader_term: AtomicU64::new(0),
            has_skipped: AtomicBool::new(false),
            phase,
            table: Mutex::default(),
            authority: Mutex::default(),
            disagreements: Mutex::default(),
            offer: ArcSwap::default(),
            wake,
            woken,
        }))
    }

    /// Returns the id of this node.
    pub(super) fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns the health-check votes as of the last log entry that this node's state machine has
    /// applied.
    pub fn state(&self) -> Arc<VoteState> {
        self.0.state.load_full()
    }

    /// Returns whether this node has skipped a command of a newer version.
    pub(in crate::health) fn has_skipped(&self) -> bool {
        self.0.has_skipped.load(Ordering::Relaxed)
    }

    pub(super) fn note_skipped(&self) {
        self.0.has_skipped.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_state(&self, state: VoteState) {
        self.0.state.store(Arc::new(state));
        self.wake();
    }

    /// Returns the health-check votes that this node's checks currently follow, if any. To act on
    /// the result, hold the checks' write lock (`SharedChecks::write`).
    pub(in crate::health) fn applied(&self) -> Option<Arc<VoteState>> {
        self.0.applied.load_full()
    }

    /// Records whose results this node's checks now follow, and which health-check votes if any.
    /// Call this only while holding the checks' write lock (`SharedChecks::write`).
    pub(super) fn set_authority(&self, authority: Authority, applied: Option<Arc<VoteState>>) {
        *self.0.authority.locked() = authority;
        self.0.applied.store(applied);
    }

    pub(crate) fn authority(&self) -> Authority {
        *self.0.authority.locked()
    }

    /// Gives the checks of a new configuration the current verdicts, because the cluster may
    /// already have voted on checks that are new on this node.
    pub(crate) fn apply_to(&self, checks: &mut Checks) {
        if let Some(applied) = self.applied() {
            checks.follow(self.authority().source, &applied);
        }
    }

    /// Returns whether this node has no leader, and therefore uses its own check results instead of
    /// the cluster's health-check votes.
    pub(super) fn is_alone(&self) -> bool {
        self.0.phase.get().decides_alone()
    }

    pub(super) fn table_facts(&self) -> TableFacts {
        *self.0.table.locked()
    }

    pub(crate) fn set_table_facts(&self, facts: TableFacts) {
        if std::mem::replace(&mut *self.0.table.locked(), facts) != facts {
            self.wake();
        }
    }

    /// Returns the term in which this node leads the Raft group of the health-check votes, or
    /// `None` if it is not the leader.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        match self.0.leader_term.load(Ordering::Acquire) {
            0 => None,
            term => Some(Term(term)),
        }
    }

    pub(super) fn set_leader_term(&self, term: Option<Term>) {
        let term = term.map_or(0, |term| term.0);
        self.0.leader_term.store(term, Ordering::Release);
        self.wake();
    }

    pub(super) fn offer(&self) -> Arc<Offer> {
        self.0.offer.load_full()
    }

    pub(crate) fn set_offer(&self, offer: Offer) {
        if *self.offer() != offer {
            self.0.offer.store(Arc::new(offer));
            self.wake();
        }
    }

    /// Wakes the thread that reports and applies health-check votes. Call this when one of the
    /// node's checks or the [`VoteState`] has changed, or when the node starts or stops serving
    /// without a leader.
    pub(crate) fn wake(&self) {
        // Ignore a full channel: it means that a wake-up is already pending.
        let _ = self.0.wake.try_send(());
    }

    pub(crate) fn woken(&self) -> Receiver<()> {
        self.0.woken.clone()
    }

    /// Returns a warning if `seen`, this node's state of a check, has differed from the cluster's
    /// agreed state for a long time.
    pub(in crate::health) fn disagreement(
        &self,
        key: CheckKey,
        check: &HealthCheck,
        seen: CheckState,
        now: Millis,
    ) -> Option<String> {
        let state = self.state();
        let disagreements = self.disagreements();
        disagreements.message(&state, self.0.node, (key, check), seen, now)
    }

    pub(super) fn disagreements(&self) -> MutexGuard<'_, Disagreements> {
        self.0.disagreements.locked()
    }
}

impl fmt::Debug for SharedVotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state().fmt(f)
    }
}
