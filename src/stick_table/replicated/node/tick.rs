//! What a node does every [`TICK_MS`]: it follows its phase, repeats lookups, reports connections,
//! and answers the log's checks for idle entries.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeTime};

use super::fallback::ClaimProgress;
use super::proposals::{MAX_UNANSWERED, Sending};
use super::transitions::TransitionState;
use super::{Node, Phase};
use crate::config::NoQuorum;

/// How often [`Node::tick`] is to be called, in milliseconds.
pub const TICK_MS: u64 = 20;
/// How often connections are reported in the shortest `expiration`.
const REPORTS_PER_EXPIRATION: u64 = 6;
/// With so many unreported clients they are reported earlier: each takes three times the memory of its entry.
pub(super) const MAX_UNREPORTED: usize = 8_192;

/// While no leader answers, an empty proposal is sent this often to find out whether one does.
const PROBE_MS: u64 = 200;
/// Deferred lookups are sent again when something agreed on has changed, and this often. Failed holds and
/// releases are repeated at most this often.
const RETRY_MS: u64 = 100;
/// A lease that is not renewed for this long is followed by one such proposal. So `no_quorum_after`
/// begins at once, and not at the end of the lease.
const FIRST_PROBE_MS: u64 = 250;

/// What [`Node::tick`] remembers between two calls.
#[derive(Debug, Default)]
pub struct TickState {
    /// This process has been registered. Reports about adopted connections would pile up before.
    was_stated: bool,
    reported_at: NodeTime,
    probed_at: NodeTime,
    /// The end of the last lease, and when it was first seen.
    lease: Option<(NodeTime, NodeTime)>,
    transitions: TransitionState,
    claims: ClaimProgress,
    retried_at: NodeTime,
    /// The last change of what is agreed on after which lookups were sent again.
    retried_after: Index,
    /// The last answer to a check for idle entries.
    idle_answer: Sending,
    /// The last answers to operators' questions.
    answers: Sending,
}

impl Node {
    /// Does what is due. To be called by one thread, every [`TICK_MS`].
    pub fn tick(&self, state: &mut TickState) {
        let cx = &*self.cx;
        let now = cx.runtime.boot_time();
        let agreed = cx.replica.load_agreed();
        if let Some(own) = agreed.members.get(&cx.identity.node)
            && own.boot == cx.identity.boot
        {
            self.reports.note_unregistered(own.unregistered_at);
        }
        let is_new_phase = self.transitions.advance(&mut state.transitions);
        let is_lost = self.has_lost_quorum();
        self.probe(state, is_lost, now);
        if is_lost || !cx.has_lease() {
            cx.note_cut_off();
        }
        // Without a lease the answers could not be used. Without a quorum all records are searched,
        // so not at each tick either.
        let has_changed = is_new_phase || state.retried_after != agreed.index;
        let is_due = has_changed || now.since(state.retried_at) >= RETRY_MS;
        if is_due && (is_lost || cx.has_lease()) {
            state.retried_after = agreed.index;
            state.retried_at = now;
            self.lookups.retry_lookups(is_lost);
        }
        let is_stated = cx.registration.is_stated();
        self.claims.claim_some(&mut state.claims);
        let interval = self.report_interval_ms();
        state.was_stated |= is_stated;
        let unreported = self.reports.report_first_uses();
        let waited = now.since(state.reported_at);
        let repeats = || waited >= RETRY_MS && cx.has_lease() && self.reports.take_unknown_holds();
        let is_urgent = is_stated && !is_lost && (unreported >= MAX_UNREPORTED || repeats());
        if state.was_stated && (is_urgent || waited >= interval) {
            state.reported_at = now;
            self.reports.report_all();
        }
        self.operators.answer_questions(&mut state.answers);
        if is_stated {
            self.reports.answer_idle_check(&mut state.idle_answer);
        }
        self.proposer.propose_queued_up_to(MAX_UNANSWERED);
    }

    /// How long no tick is needed, unless the replica's bell rings. `None`: there is work, or the lease may end.
    pub(crate) fn time_to_next_duty(&self, state: &TickState) -> Option<Duration> {
        let now = self.cx.runtime.boot_time();
        let is_calm = self.phase() == Phase::Joined
            && self.cx.registration.is_stated()
            && self.proposer.lengths() == (0, 0)
            && self.cx.lease.until(now)?.since(now) > 2 * FIRST_PROBE_MS;
        let reports = state.reported_at.plus(self.report_interval_ms());
        let probe = state.lease?.1.plus(FIRST_PROBE_MS);
        is_calm.then(|| Duration::from_millis(reports.min(probe).since(now).max(TICK_MS)))
    }

    fn report_interval_ms(&self) -> u64 {
        (self.cx.replica.peek_agreed().shortest_expiration_ms() / REPORTS_PER_EXPIRATION)
            .max(TICK_MS)
    }

    /// Asks whether a leader answers, if no other proposal does.
    fn probe(&self, state: &mut TickState, is_lost: bool, now: NodeTime) {
        if let Some(until) = self.cx.lease.until(now)
            && state.lease.is_none_or(|(known, _)| known != until)
        {
            state.lease = Some((until, now));
        }
        let is_overdue = |(_, at)| state.probed_at <= at && now.since(at) >= FIRST_PROBE_MS;
        let is_due = if is_lost {
            now.since(state.probed_at) >= PROBE_MS
        } else {
            let assigns = self.cx.policy.load().no_quorum == NoQuorum::Assign;
            assigns && state.lease.is_some_and(is_overdue)
        };
        if is_due {
            state.probed_at = now;
            if !self.cx.quorum.has_proposals() {
                self.proposer.propose_now(Vec::new());
            }
        }
    }
}
