//! Adds the clients of the fallback table to the log when a leader answers again. The request for
//! one client is called a *claim*.
//!
//! The state machine decides each claim (`state/claims.rs`). Until then, new connections of that
//! client wait. After all claims, the node reports which of the log's older sticks have expired
//! while there was no leader.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use tcpffee_raft::ids::{Index, LogTime};

use super::conflicts::Conflicts;
use super::copies::COPY_DELAY_MS;
use super::{Absence, Contact, Fallback, PER_TICK};
use crate::groups::StickId;
use crate::logging::RateLimit;
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::node::context::Context;
use crate::stick_table::replicated::node::proposals::{Proposer, Purpose, QueuedOp};
use crate::stick_table::replicated::node::records::{LogEntry, Records, Shard};
use crate::stick_table::replicated::node::reports::Reports;
use crate::stick_table::replicated::node::stats::count;
use crate::stick_table::replicated::ops::{AssignedEntry, Claim, Op, Outcome};
use crate::stick_table::standalone::Use;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Cursor, Key, KeyRef};
use crate::util::clock::in_ms;
use crate::util::locks::Lock;

/// Limits on the number of queued operations and on the number of unanswered batches. At either
/// limit, this node pauses adding the clients that it served without a leader to the log. Otherwise
/// new clients would wait behind all those operations.
const MAX_QUEUED: (usize, usize) = (512, 8);

static YIELDED: RateLimit = RateLimit::new();

/// The progress of adding the fallback table's clients to the log (claiming them), after a leader
/// answers again.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) enum ClaimProgress {
    #[default]
    NotBegun,
    /// The node is passing through the fallback table, and continues at this position. `None` means
    /// that the pass is complete, and the node waits for the log's answers.
    Claiming(Option<Cursor>),
    /// All clients are in the log. The node now scans the replica for sticks that expired while it
    /// had no leader, and continues at this position.
    Expiring(Cursor),
}

/// The next step after the log has answered a claim (a request to add a client that was served
/// without a leader).
enum AfterClaim {
    LogAnswers,
    /// The client has not been added to the log yet. The next pass through the fallback table tries
    /// again, if that table still has the client.
    Undecided,
    /// The log has added the client with the requested group, but a failed connect has moved the
    /// client to another group meanwhile. A second `Op::Claim` must correct the group.
    Correct {
        used: Use,
        expires: LogTime,
    },
}

/// Adds the clients that this node served without a leader to the log, with one request (a claim)
/// for each client.
pub(in super::super) struct Claims {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    reports: Arc<Reports>,
    fallback: Arc<Fallback>,
    /// The keys for which an `Op::Claim` is in flight. There is at most one for each key, because
    /// the log could treat the first as a conflicting assignment and reject the second.
    claims_out: Mutex<HashSet<Key>>,
    conflicts: Mutex<Conflicts>,
}

impl Claims {
    pub fn new(
        cx: &Arc<Context>,
        records: &Arc<Records>,
        proposer: &Arc<Proposer>,
        reports: &Arc<Reports>,
        fallback: &Arc<Fallback>,
    ) -> Claims {
        Claims {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            reports: Arc::clone(reports),
            fallback: Arc::clone(fallback),
            claims_out: Mutex::default(),
            conflicts: Mutex::default(),
        }
    }

    /// Does the next step of adding the fallback table's clients to the log, if there is anything
    /// to add. Call this at each tick.
    pub fn claim_some(&self, progress: &mut ClaimProgress) {
        let Some(absence) = self.absence_to_claim() else {
            *progress = ClaimProgress::NotBegun;
            *self.conflicts.locked() = Conflicts::default();
            return;
        };
        let (waiting, unanswered) = self.proposer.lengths();
        let is_busy = waiting >= MAX_QUEUED.0 || unanswered >= MAX_QUEUED.1;
        let Some(contact) = self.fallback.contact() else {
            return;
        };
        if is_busy || !self.cx.registration.is_stated() {
            return;
        }
        let now = self.cx.runtime.running_time();
        *progress = match *progress {
            ClaimProgress::NotBegun => {
                self.end_old_retentions();
                ClaimProgress::Claiming(Some(Cursor::START))
            }
            ClaimProgress::Claiming(Some(from)) => {
                let (uses, next) = self.fallback.table.uses(from, PER_TICK, now);
                uses.into_iter()
                    .for_each(|used| self.queue_claim(used, absence));
                ClaimProgress::Claiming(next)
            }
            ClaimProgress::Claiming(None) if !self.fallback.has_claims() => {
                ClaimProgress::Expiring(Cursor::START)
            }
            ClaimProgress::Claiming(None) if self.claims_out.locked().is_empty() => {
                ClaimProgress::Claiming(Some(Cursor::START))
            }
            ClaimProgress::Expiring(from) => match self.expire_some(from, absence, contact) {
                Some(next) => ClaimProgress::Expiring(next),
                None => {
                    self.fallback.end_absence();
                    ClaimProgress::NotBegun
                }
            },
            unchanged => unchanged,
        };
    }

    fn absence_to_claim(&self) -> Option<Absence> {
        let decides_alone = self.cx.phase.get().decides_alone();
        self.fallback.absence().filter(|_| !decides_alone)
    }

    /// Unregisters this process, so that the log drops all its reports of open connections
    /// (`Op::Retain`). This is needed because the node stopped tracking those reports when it began
    /// to serve without a leader. The process then registers again, and reports the connections
    /// that are still open.
    fn end_old_retentions(&self) {
        let (node, boot) = (self.cx.identity.node, self.cx.identity.boot);
        self.proposer.push(QueuedOp {
            op: Op::Unregister { node, boot },
            purpose: Purpose::Repeated,
        });
    }

    /// Queues the request that adds one client of the fallback table to the log, ahead of that
    /// client's turn. Call this when a connection of the client is waiting.
    pub fn claim_now(&self, key: &Key) {
        let now = self.cx.runtime.running_time();
        if let Some(absence) = self.absence_to_claim()
            && self.fallback.contact().is_some()
            && let Some(used) = self.fallback.table.use_of(key.as_ref(), now)
        {
            self.queue_claim(used, absence);
        }
    }

    fn queue_claim(&self, used: Use, absence: Absence) {
        if used.has_expired {
            let now = self.cx.runtime.running_time();
            let (_, mut shard) = self.records.lock_shard(used.key.as_ref());
            shard.replaced.remove(&used.key);
            self.fallback.table.remove_stick(used.key.as_ref(), now);
            return;
        }
        let Some(must_yield) =
            self.conflicts
                .locked()
                .must_yield(&self.fallback, &self.proposer, &used)
        else {
            return;
        };
        if !self.claims_out.locked().insert(used.key.clone()) {
            return;
        }
        if must_yield {
            // With these values, the log's stick counts as that of a majority, which always wins.
            return self.push_claim(used, 0, Some(LogTime(0)));
        }
        let (fallback, key) = (&self.fallback, &used.key);
        let since = fallback
            .had_majority()
            .then(|| fallback.majority_since(key, absence));
        // If this node has moved the client, a new stick in the log may be a copy from before the move.
        let is_moved = !used.is_copy && fallback.change_of(key).is_some();
        let logged = self.cx.replica.stick(key.as_ref());
        let is_logged = logged.is_some_and(|it| it.group == used.group);
        let first_unseen = match since {
            Some(_) if is_moved => u64::MAX,
            Some(_) => absence.serial,
            // The copy's sender may have renewed the log's stick since, and the claim must not shorten it.
            None if used.is_copy && is_logged && fallback.others_use_log() => 0,
            None if is_moved && !is_logged && fallback.has_unknown_age(key) => {
                fallback.state().stalled_serial
            }
            None => fallback.first_unseen(key, absence),
        };
        self.push_claim(used, first_unseen, since);
    }

    /// Queues an [`Op::Claim`], which adds a client from the fallback table to the log. The
    /// client's key must already be in `claims_out`. `first_unseen` and `majority_since` become the
    /// fields of the same name in [`Claim`].
    fn push_claim(&self, used: Use, first_unseen: u64, majority_since: Option<LogTime>) {
        let (state, now) = (self.fallback.state(), self.cx.runtime.running_time());
        let active_at = self.fallback.real_activity(&used);
        let is_known = active_at.is_some() && state.crashed_at.is_none_or(|at| used.active_at > at);
        let mut idle_ms = in_ms(now.since(active_at.unwrap_or(now)));
        let expiration_ms = self.expiration_ms_of(&used.key);
        if used.is_copy {
            idle_ms += COPY_DELAY_MS.min(expiration_ms.saturating_sub(idle_ms) / 4);
        }
        if self.records.has_entry(used.key.as_ref(), |_| true) {
            // Give the stick at least a quarter of `expiration`. A connect may succeed before the
            // log answers, and the stick must live until that connection is reported.
            idle_ms = idle_ms.min(expiration_ms - expiration_ms / 4);
        }
        let claim = Claim {
            key: used.key.clone(),
            group: used.group,
            visits: used.visits,
            idle_ms: is_known.then_some(idle_ms),
            first_unseen,
            majority_since,
        };
        self.proposer.push(QueuedOp {
            op: Op::Claim(Box::new(claim)),
            purpose: Purpose::Claim(used),
        });
    }

    /// Handles the log's answer to a request to add a client that was served without a leader.
    /// `answer` is the log index and the outcome, or `None` if the proposal failed; the request is
    /// then repeated later. Returns `true` if the client is routed by the log from now on.
    pub fn claim_done(&self, claimed: &Use, answer: Option<(Index, Outcome)>) -> bool {
        let next = self.take_answer(claimed, answer);
        if let AfterClaim::Correct { used, expires } = next {
            // Send a second `Op::Claim` with the client's new group. It replaces the group from the
            // first one, unless another node has used the stick in between.
            let claimed_at = expires.0.saturating_sub(self.expiration_ms_of(&used.key));
            self.push_claim(used, u64::MAX, Some(LogTime(claimed_at)));
            return false;
        }
        self.claims_out.locked().remove(&claimed.key);
        matches!(next, AfterClaim::LogAnswers)
    }

    fn expiration_ms_of(&self, key: &Key) -> u64 {
        self.cx
            .replica
            .peek_agreed()
            .expiration_ms_of(key.ip.service())
    }

    fn take_answer(&self, claimed: &Use, answer: Option<(Index, Outcome)>) -> AfterClaim {
        let key = &claimed.key;
        let (index, given) = match answer {
            Some((index, Outcome::Entry(given))) => (index, Some(given)),
            Some((index, Outcome::Done | Outcome::NotUp | Outcome::Full)) => (index, None),
            Some((_, Outcome::Fenced | Outcome::Stale)) | None => return AfterClaim::Undecided,
        };
        let (table, now) = (&self.fallback.table, self.cx.runtime.running_time());
        let (ip_hash, mut shard) = self.records.lock_shard(key.as_ref());
        let used = table.use_of(key.as_ref(), now);
        let Some(used) = used.filter(|_| !self.cx.phase.get().is_alone()) else {
            return AfterClaim::Undecided;
        };
        if used.group != claimed.group {
            // If a majority kept running, correct only a stick that this node's `Op::Claim` has
            // just created. An older stick may be in use on the majority's nodes, so its group must
            // stay.
            let is_own = |it: &AssignedEntry| it.version == index || !self.fallback.had_majority();
            return match given {
                Some(given) if given.group == claimed.group && is_own(&given) => {
                    AfterClaim::Correct {
                        used,
                        expires: given.expires,
                    }
                }
                _ => AfterClaim::Undecided,
            };
        }
        shard.outdated_before = shard.outdated_before.max(index);
        let slot = shard.find_or_insert(ip_hash, key.as_ref());
        match &given {
            Some(given) => self.use_claimed(&mut shard, slot, given, &used, claimed),
            None => count(&self.cx.counters.yielded),
        }
        table.remove_stick(key.as_ref(), now);
        shard.replaced.remove(key);
        shard.remove_if_unused(slot);
        AfterClaim::LogAnswers
    }

    /// Makes the record in `slot` use the stick `given`, which the log has returned, instead of the
    /// fallback table's stick. The record keeps its connections if the group is unchanged.
    fn use_claimed(
        &self,
        shard: &mut Shard,
        slot: u32,
        given: &AssignedEntry,
        used: &Use,
        claimed: &Use,
    ) {
        if given.group != used.group {
            self.note_conflict(used.key.as_ref(), used.group, Some(given.group));
        } else if given.created {
            self.note_conflict(used.key.as_ref(), used.group, None);
        }
        if shard
            .entry(slot)
            .is_some_and(|it| it.version > given.version)
        {
            return;
        }
        let new = LogEntry {
            is_provisional: false,
            ..given.into()
        };
        shard.use_entry(slot, new);
        let Some(entry) = shard.entry_mut(slot).filter(|it| it.group == used.group) else {
            return;
        };
        entry.may_be_unanswered = !used.visits.is_answered();
        entry.is_answered |= used.visits.is_answered();
        if used.is_tolerated {
            entry.is_tolerated = true;
            self.proposer
                .notify(Op::tolerated(used.key.clone(), given.version));
        }
        // Report activity if the client was active after the `Op::Claim` was sent.
        if entry.open > 0 || used.active_at > claimed.active_at {
            entry.note_activity(self.cx.latest_time());
            self.reports.report(shard, slot);
        }
    }

    /// Counts and logs that this node and another node gave a client different groups while they
    /// were separated. `agreed` is the other node's group if that one has won, and `None` if the
    /// group `own` has won.
    fn note_conflict(&self, key: KeyRef<'_>, own: StickId, agreed: Option<StickId>) {
        count(&self.cx.counters.yielded);
        let Some(left_out) = YIELDED.admit(self.cx.runtime.running_time()) else {
            return;
        };
        let roles = self.cx.replica.roles();
        let name = |id| {
            let handle = self
                .cx
                .with_groups(|groups| Some(groups.by_stick_id(id)?.settings.handle()));
            handle
                .flatten()
                .unwrap_or_else(|| roles.number_of(id).to_string())
        };
        let own = name(own);
        match agreed.map(name) {
            Some(agreed) => log::warn!(
                "{key} was assigned to group {own} without a leader; the cluster has agreed on \
                 group {agreed}, which applies from now on{left_out}"
            ),
            None => log::warn!(
                "{key} was assigned to group {own} without a leader, and to another group on \
                 another node; it used group {own} last, which applies from now on{left_out}"
            ),
        }
    }

    /// Scans part of the replica, starting at `from`, and reports to the log the sticks that
    /// expired on this node while it had no leader. Returns the position to
    /// continue at, or `None` when done.
    fn expire_some(&self, from: Cursor, absence: Absence, contact: Contact) -> Option<Cursor> {
        if contact.had_majority {
            return None; // log time kept advancing, so the old sticks expire normally
        }

        let (agreed, own) = (
            self.cx.replica.agreed(),
            self.fallback.table().expirations(),
        );
        let mut old = Vec::new();
        let next = self.fallback.visit_replica(from, |entry| {
            if entry.serial < absence.serial && !entry.is_retained() && !entry.is_provisional() {
                old.push((entry.key().to_key(), entry.serial, entry.expires));
            }
        });
        for (key, serial, expires) in old {
            let (_, shard) = self.records.lock_shard(key.as_ref());
            // A key in `replaced` had its stick copied to the fallback table, where the stick has
            // since expired or been removed. `Expire` keeps the stick if the client has just returned.
            let has_ended = shard.replaced.contains(&key) || absence.has_ended(key.ip, &own);
            let lapsed_at = contact.log_time.0 + agreed.expiration_ms_of(key.ip.service());
            if has_ended && expires.0 <= lapsed_at {
                let op = Op::Expire {
                    key,
                    serial,
                    expires,
                };
                self.proposer.notify(op);
            }
        }
        next
    }
}
