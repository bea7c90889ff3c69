//! What a node does every [`TICK_MS`]: it watches the quorum, repeats lookups, reports connections,
//! and answers the log's checks for idle entries.

use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeTime};

use crate::config::NoQuorum;
use crate::stick_table::replicated::ops::Op;

use super::fallback::{ClaimProgress, StartState};
use super::pending::{awaited_lookups, deferred_lookups};
use super::proposals::{MAX_UNANSWERED, batch_length};
use super::quorum::QuorumChange;
use super::{Node, Submission, count, moment};

/// How often [`Node::tick`] is to be called, in milliseconds.
pub const TICK_MS: u64 = 20;
/// How often connections are reported in an `expiration`.
const REPORTS_PER_EXPIRATION: u64 = 6;
/// With so many unreported clients they are reported earlier: each takes three times the memory of its entry.
pub(super) const MAX_UNREPORTED: usize = 8_192;

/// While no leader answers, an empty proposal is sent this often to find out whether one does.
const PROBE_MS: u64 = 200;
/// Deferred lookups are sent again when something agreed on has changed, and this often.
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
    claims: ClaimProgress,
    start: StartState,
    retried_at: NodeTime,
    /// The last change of what is agreed on after which lookups were sent again.
    retried_after: Index,
    /// The last answer to a check for idle entries.
    idle_answer: Option<Submission>,
    /// The last answers to operators' questions.
    answers: Option<Submission>,
}

impl Node {
    /// Does what is due. To be called by one thread, every [`TICK_MS`].
    pub fn tick(&self, state: &mut TickState) {
        let now = self.runtime.boot_time();
        let agreed = self.replica.load_agreed();
        if let Some(own) = agreed.members.get(&self.identity.node)
            && own.boot == self.identity.boot
        {
            self.note_unregistered(own.unregistered_at);
        }
        self.watch_quorum(state, now);
        self.follow_start(&mut state.start);
        self.follow_quorum();
        let is_lost = self.has_lost_quorum();
        if is_lost || !self.has_lease() {
            self.note_cut_off();
        }
        // Without a lease the answers could not be used. Without a quorum all records are searched,
        // so not at each tick either.
        let has_changed = state.retried_after != agreed.index;
        let is_due = has_changed || now.since(state.retried_at) >= RETRY_MS;
        if is_due && (is_lost || self.has_lease()) {
            state.retried_after = agreed.index;
            state.retried_at = now;
            self.retry_lookups(is_lost);
        }
        let is_stated = self.registration.is_stated();
        self.claim_some(&mut state.claims);
        let interval = (agreed.expiration_ms / REPORTS_PER_EXPIRATION).max(TICK_MS);
        state.was_stated |= is_stated;
        let is_crowded = self.report_first_uses() >= MAX_UNREPORTED && is_stated && !is_lost;
        if state.was_stated && (is_crowded || now.since(state.reported_at) >= interval) {
            state.reported_at = now;
            self.report_all();
        }
        self.answer_questions(&mut state.answers);
        if is_stated {
            self.answer_idle_check(state);
        }
        self.propose_queued_up_to(MAX_UNANSWERED);
    }

    /// The log asks which of some entries have connections here. This node reports those first.
    /// Once the log knows them, it answers that there are no others.
    fn answer_idle_check(&self, state: &mut TickState) {
        let answer = state.idle_answer.as_ref();
        if answer.is_some_and(|answer| !answer.is_done()) {
            return;
        }
        state.idle_answer = None;
        let Some(check) = self.replica.idle_check(self.identity.node) else {
            return;
        };
        // All of them: looking at an entry reports its connections.
        let entries = check.entries.iter();
        let in_use = entries.filter(|(key, version)| !self.is_idle_here(key.as_ref(), *version));
        if in_use.count() > 0 || self.has_to_close() {
            return;
        }
        // In front of the answer, in its batch. If they don't all fit, the next answer has the rest.
        let entries = check.entries.iter();
        let objections = entries.filter_map(|(key, version)| self.objection(key, *version));
        let mut ops: Vec<Op> = objections.chain([Op::Checked(check.upto)]).collect();
        ops.truncate(batch_length(ops.iter()));
        state.idle_answer = Some(self.submit_ops(ops));
    }

    fn watch_quorum(&self, state: &mut TickState, now: NodeTime) {
        let policy = **self.policy.load();
        let timeout = Duration::from_millis(policy.no_quorum_after_ms);
        self.quorum.hold_back(!self.may_rejoin());
        let change = self
            .quorum
            .tick(moment(&*self.runtime), self.has_lease(), timeout);
        match change {
            Some(QuorumChange::Lost) => {
                count(&self.counters.quorum_losses);
                let consequence = match policy.no_quorum {
                    NoQuorum::Assign => {
                        "this node serves alone; known clients keep their groups, new ones get a \
                         group by hash (no_quorum = \"assign\")"
                    }
                    NoQuorum::Refuse => "clients are reset until one does (no_quorum = \"refuse\")",
                };
                let text = format!("no leader of the stick table answers: {consequence}");
                self.runtime.note(true, text);
            }
            Some(QuorumChange::Regained) => {
                let text = "a leader of the stick table answers again";
                self.runtime.note(false, text.to_owned());
            }
            None => {}
        }
        if let Some(until) = self.lease.until(now)
            && state.lease.is_none_or(|(known, _)| known != until)
        {
            state.lease = Some((until, now));
        }
        let is_overdue = |(_, at)| state.probed_at <= at && now.since(at) >= FIRST_PROBE_MS;
        let is_due = if self.has_lost_quorum() {
            now.since(state.probed_at) >= PROBE_MS
        } else {
            policy.no_quorum == NoQuorum::Assign && state.lease.is_some_and(is_overdue)
        };
        if is_due {
            state.probed_at = now;
            if !self.quorum.has_proposals() {
                self.propose_now(Vec::new());
            }
        }
    }

    /// Sends deferred lookups again. Without a quorum, answers all connections that wait.
    fn retry_lookups(&self, is_lost: bool) {
        for shard in &self.shards {
            if is_lost {
                for (key, kind) in awaited_lookups(shard) {
                    self.answer_without_quorum(&key, kind);
                }
            } else {
                for (key, kind) in deferred_lookups(shard) {
                    self.retry_lookup(&key, kind);
                }
            }
        }
    }
}
