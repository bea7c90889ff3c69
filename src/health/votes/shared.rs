//! What the threads of a node share about the votes.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_channel::{Receiver, Sender, bounded};
use tcpffee_raft::ids::{NodeId, Term};

use crate::config::HealthCheck;
use crate::health::check_id::CheckKey;
use crate::health::streak::CheckState;
use crate::stick_table::replicated::node::SharedPhase;
use crate::util::clock::Millis;

use super::node::Disagreements;
use super::offer::Offer;
use super::state::VoteState;

/// What the threads of a node share about the votes: written by the state machine and the vote
/// thread, read by the scheduler and by statistics. Clones share the same data.
#[derive(Clone)]
pub struct SharedVotes(Arc<Shared>);

struct Shared {
    node: NodeId,
    /// The state after the last entry that the log has on this node.
    state: ArcSwap<VoteState>,
    /// The state that the node's checks follow. Older than `state` while the log is not up to date.
    applied: ArcSwapOption<VoteState>,
    /// The term in which this node leads; 0 if it does not.
    leader_term: AtomicU64,
    phase: SharedPhase,
    /// The node has the stick table's log, but has long been without that of the votes.
    are_missing: AtomicBool,
    /// See [`SharedVotes::are_outdated`].
    are_outdated: AtomicBool,
    disagreements: Mutex<Disagreements>,
    offer: ArcSwap<Offer>,
    /// Holds one message while the vote thread has something to do.
    wake: Sender<()>,
    woken: Receiver<()>,
}

impl SharedVotes {
    /// The votes of a cluster that this node is part of.
    pub fn new(node: NodeId) -> SharedVotes {
        SharedVotes::in_phase(node, SharedPhase::default())
    }

    /// The same for a node that may serve alone.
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

    /// This node.
    pub(super) fn node(&self) -> NodeId {
        self.0.node
    }

    /// The latest state on this node.
    pub fn state(&self) -> Arc<VoteState> {
        self.0.state.load_full()
    }

    pub(super) fn set_state(&self, state: VoteState) {
        self.0.state.store(Arc::new(state));
        self.wake();
    }

    /// The state that the checks follow. Call it only with the right to change the checks.
    pub(in crate::health) fn applied(&self) -> Option<Arc<VoteState>> {
        self.0.applied.load_full()
    }

    /// As [`SharedVotes::applied`].
    pub(super) fn set_applied(&self, state: Arc<VoteState>) {
        self.0.applied.store(Some(state));
    }

    /// The checks follow no state of the log.
    pub(super) fn clear_applied(&self) {
        self.0.applied.store(None);
    }

    /// Whether this node's own checks decide.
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

    /// Whether the log would disable a group that this node, being alone, finds well.
    pub(crate) fn are_outdated(&self) -> bool {
        self.0.are_outdated.load(Ordering::Acquire)
    }

    pub(super) fn set_outdated(&self, are_outdated: bool) {
        self.0.are_outdated.store(are_outdated, Ordering::Release);
    }

    /// The term in which this node leads.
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

    /// Wakes the vote thread, because the phase has changed, or a check on this node or in the log.
    pub(crate) fn wake(&self) {
        // If the channel is full, the thread will wake in any case.
        let _ = self.0.wake.try_send(());
    }

    pub(super) fn woken(&self) -> Receiver<()> {
        self.0.woken.clone()
    }

    /// A message if this node has disagreed for long about a check whose state it sees as `seen`.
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
        let disagreements = self.0.disagreements.lock();
        disagreements.unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SharedVotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state().fmt(f)
    }
}
