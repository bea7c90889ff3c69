//! The data about health-check votes that the threads of a node share.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_channel::{Receiver, Sender, bounded};
use tcpffee_raft::ids::{NodeId, Term};

use crate::config::HealthCheck;
use crate::health::check_id::CheckKey;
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
    phase: SharedPhase,
    /// Whether this node has stopped waiting for health-check votes. It still receives the stick
    /// table's Raft log, but has long received nothing from the separate Raft group for health
    /// checks.
    are_missing: AtomicBool,
    /// Whether the health-check votes in the log would disable a group because of a check that
    /// passes on this node. It is updated only while this node uses its own results.
    are_outdated: AtomicBool,
    disagreements: Mutex<Disagreements>,
    offer: ArcSwap<Offer>,
    /// Wakes the vote thread. The channel holds at most one message, so repeated wake-ups are
    /// merged.
    wake: Sender<()>,
    woken: Receiver<()>,
}

impl SharedVotes {
    /// Creates the shared data for the node with this id, without any health-check votes yet.
    pub fn new(node: NodeId) -> SharedVotes {
        SharedVotes::in_phase(node, SharedPhase::default())
    }

    /// Creates the shared data like [`SharedVotes::new`]. `phase` indicates when this node serves
    /// clients without a leader, and must therefore use its own check results.
    pub(crate) fn in_phase(node: NodeId, phase: SharedPhase) -> SharedVotes {
        let (wake, woken) = bounded(1);
        SharedVotes(Arc::new(Shared {
            node,
            state: ArcSwap::default(),
            applied: ArcSwapOption::empty(),
            leader_term: AtomicU64::new(0),
            phase,
            are_missing: AtomicBool::new(false),
            are_outdated: AtomicBool::new(false),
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

    pub(super) fn set_state(&self, state: VoteState) {
        self.0.state.store(Arc::new(state));
        self.wake();
    }

    /// Returns the health-check votes that this node's checks currently follow, if any. To act on
    /// the result, hold the checks' write lock (`SharedChecks::write`).
    pub(in crate::health) fn applied(&self) -> Option<Arc<VoteState>> {
        self.0.applied.load_full()
    }

    /// Records that this node's checks now follow the health-check votes in `state`. Call this only
    /// while holding the checks' write lock (`SharedChecks::write`).
    pub(super) fn set_applied(&self, state: Arc<VoteState>) {
        self.0.applied.store(Some(state));
    }

    /// Records that this node's checks no longer follow the cluster's health-check votes, because
    /// the node uses its own results.
    pub(super) fn clear_applied(&self) {
        self.0.applied.store(None);
    }

    /// Returns whether this node has no leader, and therefore uses its own check results instead of
    /// the cluster's health-check votes.
    pub(super) fn is_alone(&self) -> bool {
        self.0.phase.get().decides_alone()
    }

    pub(super) fn are_missing(&self) -> bool {
        self.0.are_missing.load(Ordering::Acquire)
    }

    pub(crate) fn set_missing(&self, are_missing: bool) {
        self.0.are_missing.store(are_missing, Ordering::Release);
        self.wake();
    }

    /// Returns whether the health-check votes in the log would disable a group because of a check
    /// that passes on this node. The value is updated only while this node uses its own results.
    pub(crate) fn are_outdated(&self) -> bool {
        self.0.are_outdated.load(Ordering::Acquire)
    }

    pub(super) fn set_outdated(&self, are_outdated: bool) {
        self.0.are_outdated.store(are_outdated, Ordering::Release);
    }

    /// Returns the term in which this node leads the Raft group of the health-check votes, or
    /// `None` if it is not the leader.
    pub(super) fn leader_term(&self) -> Option<Term> {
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

    pub(in crate::health) fn set_offer(&self, offer: Offer) {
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

    pub(super) fn woken(&self) -> Receiver<()> {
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
