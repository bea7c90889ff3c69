//! A leader answers again: the node claims each client of its own table in the log.
//!
//! The log decides each claim (`state/claims.rs`). Until then, new connections of that client wait.
//! Afterwards the node tells the log which of its old entries have expired meanwhile.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use super::{Contact, State};
use crate::groups::{Group, Groups, StickId};
use crate::logging::RateLimit;
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::node::leader_duties::REGISTRATION_TIMEOUT;
use crate::stick_table::replicated::node::lookup::LogEntry;
use crate::stick_table::replicated::node::proposals::{Purpose, QueuedOp};
use crate::stick_table::replicated::node::records::LookupKind;
use crate::stick_table::replicated::node::{Node, Shard, count, lock};
use crate::stick_table::replicated::ops::{AssignedEntry, CLAIMS, Claim, Op, Outcome};
use crate::stick_table::standalone::Use;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Client, Cursor, Key, KeyRef};
use crate::util::clock::in_ms;

/// No further claims are queued while so many operations wait, or batches have no answer. New
/// clients must not wait behind all of them.
const MAX_QUEUED: (usize, usize) = (512, 8);
/// The most entries of one tick.
const PER_TICK: usize = 2_048;
/// How long a node stays alone after its first lease, at most, until the cluster agrees with it.
/// That is longer than the configuration of a dead node counts.
const MAX_HOLD_BACK: Duration = Duration::from_secs(75);
/// The leader has ended the holds of a lost node within this time. That is no use of an entry.
const HOLDS_END_WITHIN: Duration = REGISTRATION_TIMEOUT.saturating_add(Duration::from_secs(2));

static YIELDED: RateLimit = RateLimit::new();

/// How far the claims of one return have come.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) enum ClaimProgress {
    #[default]
    NotBegun,
    /// At this position of the own table; `None`: waits for the answers of a pass.
    Claiming(Option<Cursor>),
    /// The log has all clients. At this position of the replica.
    Expiring(Cursor),
}

impl Node {
    /// Whether a node that serves alone may go back to the log's answers.
    ///
    /// If no majority has run meanwhile, the log still has the statuses from before, and would take
    /// clients from servers that work. So the node first waits for the log to learn the present ones.
    pub(in super::super) fn may_rejoin(&self) -> bool {
        if !self.is_alone() {
            return true;
        }
        let Some(contact) = self.contact() else {
            return false;
        };
        let agreed = self.replica.load_agreed();
        let is_same =
            |group: &Group| group.status().is_usable() == agreed.is_usable(group.stick_id);
        let agrees = || {
            let are_same = self.with_groups(|groups: &Groups| groups.iter().all(is_same));
            are_same == Some(true) && !self.fallback.is_held_back.load(Ordering::Acquire)
        };
        let waited = self.runtime.running_time().since(contact.at);
        contact.had_majority || agrees() || waited >= MAX_HOLD_BACK
    }

    /// `None` without a lease.
    fn contact(&self) -> Option<Contact> {
        if !self.has_lease() {
            return None;
        }
        let now = self.runtime.running_time();
        let mut state = lock(&self.fallback.state);
        let absent_ms = in_ms(now.since(state.since)) + self.policy.load().no_quorum_after_ms;
        // The log's time passes only with a majority.
        let log_time = self.replica.time();
        let passed_ms = log_time.0.saturating_sub(state.absence.log_time_ms);
        Some(*state.contact.get_or_insert_with(|| Contact {
            at: now,
            log_time,
            had_majority: self.replica.roles().members > 2 && passed_ms > absent_ms / 2,
        }))
    }

    /// Whether the log lacks clients that this node has served alone.
    pub(crate) fn has_claims(&self) -> bool {
        self.fallback.is_absent() && self.fallback.table.entries() > 0
    }

    /// The key that must be claimed before the log or the replica may answer about this client.
    pub(in super::super) fn unclaimed(&self, client: Client<'_>) -> Option<Key> {
        let is_absent = self.fallback.is_absent();
        is_absent.then(|| self.fallback.table.key_of(client))?
    }

    /// Continues with the claims, if there are any. To be called at each tick.
    pub(in super::super) fn claim_some(&self, progress: &mut ClaimProgress) {
        if !self.fallback.is_absent() || self.decides_alone() {
            *progress = ClaimProgress::NotBegun;
            return;
        }
        let (waiting, unanswered) = self.queue.lengths();
        let is_busy = waiting >= MAX_QUEUED.0 || unanswered >= MAX_QUEUED.1;
        let Some(contact) = self.contact() else {
            return;
        };
        if is_busy || !self.registration.is_stated() {
            return;
        }
        let now = self.runtime.running_time();
        *progress = match *progress {
            ClaimProgress::NotBegun => {
                self.end_old_holds();
                ClaimProgress::Claiming(Some(Cursor::START))
            }
            ClaimProgress::Claiming(Some(from)) => {
                let (uses, next) = self.fallback.table.uses(from, PER_TICK, now);
                uses.into_iter().for_each(|used| self.queue_claim(used));
                ClaimProgress::Claiming(next)
            }
            ClaimProgress::Claiming(None) if !self.has_claims() => {
                ClaimProgress::Expiring(Cursor::START)
            }
            ClaimProgress::Claiming(None)
                if self.fallback.claims_out.load(Ordering::Acquire) == 0 =>
            {
                ClaimProgress::Claiming(Some(Cursor::START))
            }
            ClaimProgress::Expiring(from) => match self.expire_some(from, contact) {
                Some(next) => ClaimProgress::Expiring(next),
                None => self.end_absence(),
            },
            unchanged => unchanged,
        };
    }

    /// The records have forgotten which entries the log holds for this process. So it ends all
    /// holds, registers again, and reports those that it needs.
    fn end_old_holds(&self) {
        let (node, boot) = (self.identity.node, self.identity.boot);
        self.queue.push(QueuedOp {
            op: Op::Unregister { node, boot },
            purpose: Purpose::Repeated,
        });
    }

    fn end_absence(&self) -> ClaimProgress {
        self.forget_replaced();
        *lock(&self.fallback.state) = State::default();
        self.fallback.is_absent.store(false, Ordering::Release);
        ClaimProgress::NotBegun
    }

    /// Claims one key ahead of its turn, because a connection waits for it.
    pub(in super::super) fn claim_now(&self, key: &Key) {
        let now = self.runtime.running_time();
        if !self.decides_alone()
            && self.contact().is_some()
            && let Some(used) = self.fallback.table.use_of(key.as_ref(), now)
        {
            self.queue_claim(used);
        }
    }

    fn queue_claim(&self, used: Use) {
        let (state, now) = (self.fallback.state(), self.runtime.running_time());
        if used.has_expired {
            let (_, mut shard) = self.lock_shard(used.key.as_ref());
            shard.replaced.remove(&used.key);
            self.fallback.table.remove_stick(used.key.as_ref(), now);
            return;
        }
        let is_known = state.crashed_at.is_none_or(|at| used.active_at > at);
        let had_majority = state.contact.is_some_and(|it| it.had_majority);
        let holds_ended = LogTime(state.absence.log_time_ms + in_ms(HOLDS_END_WITHIN));
        let claim = Claim {
            key: used.key.clone(),
            group: used.group,
            visits: used.visits,
            idle_ms: is_known.then(|| in_ms(now.since(used.active_at))),
            first_unseen: state.absence.serial,
            majority_since: had_majority.then_some(holds_ended),
        };
        self.fallback.claims_out.fetch_add(1, Ordering::AcqRel);
        self.queue.push(QueuedOp {
            op: Op::Claim(Box::new(claim)),
            purpose: Purpose::Claim {
                key: used.key,
                group: used.group,
            },
        });
    }

    /// The log has decided a claim at this index. `None`: nobody knows, and the next pass repeats it.
    pub(in super::super) fn claim_done(
        &self,
        key: &Key,
        group: StickId,
        answer: Option<(Index, Outcome)>,
    ) {
        self.fallback.claims_out.fetch_sub(1, Ordering::AcqRel);
        let (index, given) = match answer {
            Some((index, Outcome::Entry(given))) => (index, Some(given)),
            Some((index, Outcome::Done | Outcome::NotUp | Outcome::Full)) => (index, None),
            Some((_, Outcome::Fenced | Outcome::Stale)) | None => return,
        };
        let (table, now) = (&self.fallback.table, self.runtime.running_time());
        let (ip_hash, mut shard) = self.lock_shard(key.as_ref());
        let used = table.use_of(key.as_ref(), now);
        let Some(used) = used.filter(|used| used.group == group && !self.is_alone()) else {
            return;
        };
        shard.claimed_at = shard.claimed_at.max(index);
        let slot = shard.find_or_insert(ip_hash, key.as_ref());
        match &given {
            Some(given) => self.use_claimed(&mut shard, slot, given, &used),
            None => count(&self.counters.yielded),
        }
        table.remove_stick(key.as_ref(), now);
        shard.replaced.remove(key);
        shard.remove_if_unused(slot);
        drop(shard);
        let of_address = Key {
            ip: key.ip,
            slice: None,
        };
        self.retry_if_deferred(key, LookupKind::Key);
        self.retry_if_deferred(&of_address, LookupKind::Latest);
    }

    /// Makes the record use the log's entry. It keeps its connections if the group is the same.
    fn use_claimed(&self, shard: &mut Shard, slot: u32, given: &AssignedEntry, used: &Use) {
        let log_knows_claims = self.replica.version() >= CLAIMS;
        if given.group != used.group {
            self.note_conflict(used.key.as_ref(), used.group, Some(given.group));
        } else if given.created && log_knows_claims {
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
        self.use_entry(shard, slot, new);
        let Some(entry) = shard.entry_mut(slot).filter(|it| it.group == used.group) else {
            return;
        };
        entry.may_be_unanswered = !used.visits.is_answered();
        entry.is_answered |= used.visits.is_answered();
        // An older log has taken the claim for a new connection, whose entry is provisional.
        if !log_knows_claims || entry.open > 0 {
            entry.note_activity(self.lease.latest_time(self.runtime.boot_time()));
            self.report(shard, slot);
        }
    }

    /// Two sides have served a client with different groups. `agreed`: the other side's has won.
    fn note_conflict(&self, key: KeyRef<'_>, own: StickId, agreed: Option<StickId>) {
        count(&self.counters.yielded);
        let Some(left_out) = YIELDED.admit(self.runtime.running_time()) else {
            return;
        };
        let roles = self.replica.roles();
        let own = roles.number_of(own);
        match agreed.map(|id| roles.number_of(id)) {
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

    /// Tells the log about entries from before the absence that have ended here. Returns where to
    /// continue.
    fn expire_some(&self, from: Cursor, contact: Contact) -> Option<Cursor> {
        if contact.had_majority {
            return None; // the log's own time has expired them
        }
        let absence = self.fallback.state().absence;
        let lapsed_at = contact.log_time.0 + self.replica.peek_agreed().expiration_ms;
        let (mut old, mut next) = (Vec::new(), Some(from));
        let mut passed = 0;
        while let Some(from) = next.filter(|_| passed < PER_TICK) {
            next = self.visit_replica(from, |entry| {
                passed += 1;
                if entry.serial < absence.serial && !entry.is_held() && !entry.is_provisional() {
                    old.push((entry.key().to_key(), entry.serial, entry.expires));
                }
            });
        }
        for (key, serial, expires) in old {
            // An operator has removed it here, or a full table has.
            let op = if self.lock_shard(key.as_ref()).1.replaced.contains(&key) {
                Op::Remove { key }
            } else if absence.has_ended(key.ip) && expires.0 <= lapsed_at {
                Op::Expire {
                    key,
                    serial,
                    expires,
                }
            } else {
                continue;
            };
            let purpose = Purpose::Notice;
            self.queue.push(QueuedOp { op, purpose });
        }
        next
    }
}
