//! The work that a node does every [`TICK_MS`]: it updates its phase, retries lookups, reports
//! client activity, and answers the log's idle checks.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeTime};

use super::fallback::ClaimProgress;
use super::proposals::{MAX_UNANSWERED, Sending};
use super::transitions::TransitionState;
use super::{Node, Phase};
use crate::config::NoQuorum;
use crate::stick_table::Cursor;

/// The interval at which [`Node::tick`] must be called, in milliseconds.
pub const TICK_MS: u64 = 20;
/// The number of times that client activity is reported to the log within the shortest
/// `expiration`.
const REPORTS_PER_EXPIRATION: u64 = 6;
/// The number of clients with unreported activity at which reports are sent early. This limits
/// memory: the local record of an unreported client is three times as large as its stick.
pub(super) const MAX_UNREPORTED: usize = 8_192;
/// How often first connections are reported under load, instead of at each tick. A short connection has
/// usually closed by then, so that one report covers its start and its end.
const FIRST_USES_UNDER_LOAD_MS: u64 = 200;

/// The interval between probes while no leader answers. A probe is an empty proposal that tests
/// whether a leader is back.
const PROBE_MS: u64 = 200;
/// The interval at which deferred lookups are retried; they are also retried whenever the agreed
/// state changes. It is also the minimum interval between retries of a failed `Op::Retain` or
/// `Op::Release`.
const RETRY_MS: u64 = 100;
/// The time without a renewal of the lease after which the node sends one empty proposal, if
/// `no_quorum` is `"assign"`. This starts the `no_quorum_after` timer right away, instead of at the
/// end of the lease.
const FIRST_PROBE_MS: u64 = 250;

/// The state that [`Node::tick`] keeps between calls.
#[derive(Debug, Default)]
pub struct TickState {
    /// Whether this process has ever been registered in the log. Regular reports start only then;
    /// before that, reports about connections taken over in an upgrade would pile up in the queue.
    was_stated: bool,
    reported_at: NodeTime,
    first_uses_at: NodeTime,
    probed_at: NodeTime,
    /// The end time of the latest lease, and the time at which a tick first saw that lease.
    lease: Option<(NodeTime, NodeTime)>,
    transitions: TransitionState,
    claims: ClaimProgress,
    retried_at: NodeTime,
    /// The value of `Agreed::index` when deferred lookups were last retried.
    retried_after: Index,
    /// Tracks this node's latest answer to an idle check, so that only one is in flight.
    idle_answer: Sending,
    /// Tracks this node's latest batch of answers to operators' questions, so that only one is in
    /// flight.
    answers: Sending,
    /// Tracks the latest changes of a lone node's old retentions, or its removals, so that only one
    /// batch is in flight.
    retentions_or_removals: Sending,
    /// The position in the replica at which a lone node continues to review its old retentions.
    old_retentions_from: Cursor,
}

impl Node {
    /// Does the node's periodic work, such as updating the phase, retrying lookups and reporting
    /// client activity. One thread must call this every [`TICK_MS`], or less often if
    /// `time_to_next_duty` allows that.
    pub fn tick(&self, state: &mut TickState) {
        let cx = &*self.cx;
        let now = cx.runtime.boot_time();
        let agreed = cx.replica.agreed();
        if let Some(own) = agreed.members.get(&cx.identity.node)
            && own.boot == cx.identity.boot
        {
            self.reports.note_unregistered(own.unregistered_at);
        }
        let was_late = cx.may_soon_be_alone();
        let is_new_phase = self.transitions.advance(&mut state.transitions);
        let is_lost = self.has_lost_quorum();
        self.probe(state, is_lost, now);
        let is_late = cx.may_soon_be_alone();
        if is_late && !was_late {
            self.lookups
                .answer_known(|request| self.route_known(request, now));
        }
        if is_lost || !cx.has_lease() {
            cx.note_cut_off();
        }
        // Retry lookups only with a lease, which is needed to use the answers, or after the quorum
        // is lost. Do not retry at every tick, because a retry without a quorum scans all records.
        let has_changed = is_new_phase || state.retried_after != agreed.index;
        let is_due = has_changed || now.since(state.retried_at) >= RETRY_MS;
        if is_due && (is_lost || cx.has_lease()) {
            state.retried_after = agreed.index;
            state.retried_at = now;
            self.lookups.retry_lookups(is_lost);
        }
        let is_stated = cx.registration.is_stated();
        // Wait for the last batch about old retentions before rejoining. An `Op::Retain` that reached the log
        // after the rejoin's `Op::Unregister` would never be released.
        if state.retentions_or_removals.is_applied(self) {
            self.claims.claim_some(&mut state.claims);
            let ops = match self.phase() {
                _ if !is_stated || !cx.has_lease() => Vec::new(),
                Phase::Alone => self
                    .fallback
                    .review_retentions(&mut state.old_retentions_from),
                Phase::Claiming | Phase::Joined => self.fallback.due_removals(),
                _ => Vec::new(),
            };
            state.retentions_or_removals.send(self, ops);
        }
        let interval = self.report_interval_ms();
        state.was_stated |= is_stated;
        let unreported = if self.proposer.is_under_load()
            && now.since(state.first_uses_at) < FIRST_USES_UNDER_LOAD_MS
        {
            0
        } else {
            state.first_uses_at = now;
            self.reports.report_first_uses()
        };
        let waited = now.since(state.reported_at);
        let repeats =
            || waited >= RETRY_MS && cx.has_lease() && self.reports.take_unknown_retentions();
        // Report sooner while the cluster is late, because clients then use sticks that expire
        // soon.
        let may_expire = was_late && (waited >= RETRY_MS || !is_late);
        // Report before answering a question, so that `sticks rebalance` sees who is idle.
        let questions = cx.replica.questions.due(cx.identity);
        let is_asked = || questions.iter().any(|it| it.found.is_none());
        let is_urgent = is_stated
            && !is_lost
            && (unreported >= MAX_UNREPORTED
                || may_expire
                || is_asked()
                || (repeats() && !mutated!(DelaysLostReleases)));
        if state.was_stated && (is_urgent || waited >= interval) {
            state.reported_at = now;
            self.reports.report_all();
        }
        self.operators
            .answer_questions(questions, &mut state.answers);
        if is_stated {
            self.reports.answer_idle_check(&mut state.idle_answer);
        }
        self.proposer.propose_queued_up_to(MAX_UNANSWERED);
    }

    /// Returns how long the tick thread may sleep, unless `Replica::bell` wakes it. Returns `None`
    /// if it must keep ticking, because work is pending or the lease may end soon.
    pub(crate) fn time_to_next_duty(&self, state: &TickState) -> Option<Duration> {
        let now = self.cx.runtime.boot_time();
        let is_calm = self.phase() == Phase::Joined
            && self.cx.registration.is_stated()
            && self.proposer.lengths() == (0, 0)
            && !self.speed().needs_probes
            && self.cx.runtime.log_progress().uncommitted.is_none()
            && self.cx.lease.until(now)?.since(now) > 2 * FIRST_PROBE_MS;
        let reports = state.reported_at.plus(self.report_interval_ms());
        let probe = state.lease?.1.plus(FIRST_PROBE_MS);
        is_calm.then(|| Duration::from_millis(reports.min(probe).since(now).max(TICK_MS)))
    }

    fn report_interval_ms(&self) -> u64 {
        (self.cx.replica.peek_agreed().shortest_expiration_ms() / REPORTS_PER_EXPIRATION)
            .max(TICK_MS)
    }

    /// Sends an empty proposal to test whether a leader answers, if such a test is due and no other
    /// proposal is in flight.
    fn probe(&self, state: &mut TickState, is_lost: bool, now: NodeTime) {
        if let Some(until) = self.cx.lease.until(now)
            && state.lease.is_none_or(|(known, _)| known != until)
        {
            state.lease = Some((until, now));
        }
        let is_overdue = |(_, at)| state.probed_at <= at && now.since(at) >= FIRST_PROBE_MS;
        let assigns = self.cx.policy.load().no_quorum == NoQuorum::Assign;
        // Probe while queued operations wait for this process to register again. They are not
        // proposed yet, so they cannot reveal a failed link themselves.
        let is_queue_blocked =
            state.was_stated && !self.cx.registration.is_stated() && self.proposer.lengths().0 > 0;
        let is_due = if is_lost {
            now.since(state.probed_at) >= PROBE_MS
        } else if self.speed().needs_probes || (assigns && is_queue_blocked) {
            now.since(state.probed_at) >= RETRY_MS
        } else {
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
