//! Reports this node's health check states to the Raft log, and sets the verdicts of its checks.
//! The [`Voter`] reads no clock and does not call Raft, so simulated clusters run the same code.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::ids::{NodeId, Term};
use tcpffee_raft::proposals::ReplyCallback;

use crate::health::authority::{Facts, Source};
use crate::health::checks::{OnChange, SharedChecks};
use crate::util::clock::Millis;
use crate::util::liveness::Liveness;

use super::command::Command;
use super::node::{live_members, pending_votes};
use super::offer::Offer;
use super::proposal::Proposer;
use super::shared::SharedVotes;

/// The interval at which the leader checks which nodes are alive. The vote thread also does its
/// other work at least this often, even without a wake-up.
pub(super) const TICK: Duration = Duration::from_millis(500);
/// The timeout for a proposal that reports this node's health check states.
const VOTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a proposal that reports which nodes are alive. It is short, because that list is
/// soon outdated.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The [`Voter`]'s interface to the Raft group of the health-check votes.
pub(crate) trait VoteLog {
    /// Returns whether this node has a lease, and so an up-to-date copy of the votes.
    fn is_current(&self) -> bool;
    fn propose(&self, body: Bytes, timeout: Duration, done: ReplyCallback);
    /// Returns the ms since this leader last had a message from `node`. Returns `None` if it never
    /// had one, or if the node's proposals cannot arrive, so that the node cannot correct its
    /// votes.
    fn silent_ms(&self, node: NodeId) -> Option<u64>;
}

pub(crate) struct Voter {
    shared: SharedVotes,
    /// A random number that identifies this process in the Raft log.
    boot: u64,
    checks: Arc<SharedChecks>,
    on_change: OnChange,
    votes: Proposer,
    alive: Proposer,
    /// While this node is the leader: its term, and how long each other node has been silent.
    leads: Option<(Term, Liveness)>,
    /// When the leader next checks which nodes are alive.
    alive_due: Millis,
}

impl Voter {
    pub fn new(
        shared: SharedVotes,
        boot: u64,
        checks: Arc<SharedChecks>,
        on_change: OnChange,
    ) -> Voter {
        Voter {
            shared,
            boot,
            checks,
            on_change,
            votes: Proposer::new(VOTES_TIMEOUT),
            alive: Proposer::new(ALIVE_TIMEOUT),
            leads: None,
            alive_due: Millis(0),
        }
    }

    /// Does all work that is due. Call this after each [`SharedVotes::wake`], and every [`TICK`].
    pub fn step(&mut self, log: &dyn VoteLog, now: Millis) {
        self.set_verdicts(log, now);
        self.report_votes(log, now);
        self.report_alive(log, now);
    }

    /// Decides whose results count now, and takes the checks' verdicts from those results.
    pub(super) fn set_verdicts(&self, log: &dyn VoteLog, now: Millis) {
        // Hold the write lock until the changes are reported, so that a reload cannot report its
        // later changes first.
        let writer = self.checks.write();
        let (has_votes, state) = (log.is_current(), self.shared.state());
        let facts = Facts {
            table: self.shared.table_facts(),
            is_alone: self.shared.is_alone(),
            has_votes,
            votes_disable_passing: writer.checks().would_be_disabled(&state),
        };
        let (before, mut applied) = (self.shared.authority(), self.shared.applied());
        let authority = before.next(facts, now);
        match (before.misses_votes(), authority.misses_votes()) {
            (false, true) => log::warn!(
                "this node does not get the votes on health checks; its own results can drain a \
                 group, but not disable or hold one"
            ),
            (true, false) => log::info!("this node gets the votes on health checks again"),
            _ => {}
        }
        // Apply votes only with a lease, because a node that catches up reads outdated ones.
        let are_new = has_votes && applied.as_ref().is_none_or(|it| !Arc::ptr_eq(it, &state));
        let follows_votes = matches!(authority.source, Source::Votes(_));
        if are_new || !follows_votes || authority.source != before.source {
            let changes = writer.checks().follow(authority.source, &state);
            changes.iter().for_each(|it| it.report(&self.on_change));
            applied = follows_votes.then_some(state);
        }
        self.shared.set_authority(authority, applied);
    }

    /// Proposes the check states of this node that the Raft log does not have yet.
    fn report_votes(&mut self, log: &dyn VoteLog, now: Millis) {
        // Send no votes until this process has a lease or has decided its readiness. An undecided
        // process repeats its node's offer from the log, which is outdated while the node catches up.
        let offer = self.shared.offer();
        if *offer == Offer::Undecided && !log.is_current() {
            return;
        }
        let mut own = self.checks.read().states();
        let state = self.shared.state();
        self.shared.disagreements().update(&state, &own, now);
        if !self.votes.is_ready(&state, now) {
            return;
        }
        let node = self.shared.node();
        offer.add_to(&mut own, &state, node);
        if let Some(command) = pending_votes(&state, node, self.boot, &own) {
            self.votes.send(log, &self.shared, &command);
        }
    }

    /// If this node is the leader, proposes the set of live nodes whenever that set has changed.
    fn report_alive(&mut self, log: &dyn VoteLog, now: Millis) {
        let Some(term) = self.shared.leader_term() else {
            self.leads = None;
            return;
        };
        if self.leads.as_ref().is_none_or(|(known, _)| *known != term) {
            self.leads = Some((term, Liveness::default()));
            self.alive_due = now;
        }
        let state = self.shared.state();
        if now < self.alive_due || !self.alive.is_ready(&state, now) {
            return;
        }
        self.alive_due = now + TICK;
        let Some((_, liveness)) = &mut self.leads else {
            return;
        };
        liveness.update(now, state.members.iter().map(|&it| (it, log.silent_ms(it))));
        let nodes = live_members(&state, self.shared.node(), liveness);
        if nodes != state.alive {
            self.alive
                .send(log, &self.shared, &Command::SetAlive { nodes });
        }
    }
}
