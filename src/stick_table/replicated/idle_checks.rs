//! Idle checks: does any node have open connections of a client?
//!
//! A node answers known clients from its own copy, and reports their activity to the log only a few
//! times per `expiration`. So the log does not always know which entries are in use. It has to know
//! before it evicts an entry from a full table, and before the client of a dead server gets another
//! group. Then it marks the entry:
//!
//! 1. From there on, no node uses the entry without asking the log.
//! 2. Each node holds the entry if it has open connections of the client, and then reports that it
//!    has checked ([`Op::Checked`]). A session without an answer holds nothing, but prevents an
//!    eviction by [`Op::RenewUnanswered`].
//! 3. When all nodes have checked and none holds the entry, it is idle.
//!
//! A node that can't apply the log never checks, so waiting for it has a limit. When another node
//! has checked, the mark is known to be committed. From then on, the lagging node gets no lease
//! that it could use, because a lease starts only when everything is applied that was committed
//! when it was granted. So it stops answering from its copy when its last lease has run out. A
//! sixth of the shortest `expiration` later it has also reported the activity of every connection before
//! that.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::entry::{Entry, EntryState};
#[cfg(doc)]
use super::ops::Op;
use super::ops::{Outcome, STATUS_HISTORY};
use super::replica::Replica;
use super::state::expiry_order::{Among, ExpiryKey};
use super::state::{Now, Sender, TableState};
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Key, Visits};

/// Entries of a full table that nodes are asked about at once, before they have to be evicted.
pub(super) const ASKED_AT_ONCE: usize = 256;

/// Longer than a lease and a report of activity take together, in milliseconds.
const LAST_LEASE_MS: u64 = 2_000;

/// What the log asks one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdleCheck {
    /// Entries by key and version. The node has to hold those with open connections, then send
    /// `Op::Checked`.
    pub entries: Vec<(Key, Index)>,
    /// These are all marked entries up to this index.
    pub upto: Index,
}

/// The marked entries, for workers to read.
#[derive(Debug, Default)]
pub(super) struct IdleChecks(Mutex<Marked>);

#[derive(Debug, Default)]
struct Marked {
    /// Key and version of each marked entry, by the index of its mark and its serial.
    entries: BTreeMap<(Index, u64), (Key, Index)>,
    /// The index up to which each node has checked.
    checked: BTreeMap<NodeId, Index>,
}

impl IdleChecks {
    /// Notes that an entry has changed. `before` is its [`mark`] before the change.
    pub fn note(&self, before: Option<(Index, u64)>, after: Option<&Entry>) {
        let now = after.and_then(mark);
        if before == now {
            return;
        }
        let mut marked = self.lock();
        before.map(|before| marked.entries.remove(&before));
        if let (Some(mark), Some(entry)) = (now, after) {
            let asked = (entry.key().to_key(), entry.version);
            marked.entries.insert(mark, asked);
        }
    }

    /// A node has checked up to this index.
    pub fn checked(&self, node: NodeId, upto: Index) {
        self.lock().checked.insert(node, upto);
    }

    pub fn clear(&self) {
        *self.lock() = Marked::default();
    }

    fn lock(&self) -> MutexGuard<'_, Marked> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The index at which an entry was marked, and its serial.
pub(super) fn mark(entry: &Entry) -> Option<(Index, u64)> {
    let is_asked_about = entry.is_asked_about();
    is_asked_about.then_some((entry.marked_at, entry.serial))
}

impl Replica {
    /// What the log asks a node that it has not checked yet.
    pub fn idle_check(&self, node: NodeId) -> Option<IdleCheck> {
        // This comes first: entries that are being applied now may not all be marked yet.
        let upto = self.applied();
        let marked = self.idle_checks.lock();
        let checked = marked.checked.get(&node).copied().unwrap_or_default();
        if checked >= upto {
            return None;
        }
        let range = (checked.next(), 0)..=(upto, u64::MAX);
        let entries = marked.entries.range(range).map(|(_, entry)| entry.clone());
        let entries: Vec<_> = entries.collect();
        (!entries.is_empty()).then_some(IdleCheck { entries, upto })
    }
}

/// Which nodes are not waited for any more, because they can't apply the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LaggingNodes {
    /// Marks up to this index don't wait for any node.
    pub overdue: Index,
    /// The latest index up to which a node has checked, and when it did. It becomes `overdue`
    /// later.
    pub witness: Option<(Index, LogTime)>,
}

impl TableState {
    /// A node has checked the entries that were marked up to an index.
    pub(super) fn checked(&mut self, now: Now, sender: Sender, upto: Index) -> Outcome {
        let Some(member) = self.agreement.members.get_mut(&sender.node) else {
            return Outcome::Stale;
        };
        if !sender.is_current {
            return Outcome::Stale;
        }
        member.checked = member.checked.max(upto.min(now.index.previous()));
        let checked = member.checked;
        self.entries
            .replica
            .idle_checks
            .checked(sender.node, checked);
        self.update_lagging(now.time);
        Outcome::Done
    }

    /// Stops waiting for nodes that have lagged for too long.
    pub(super) fn update_lagging(&mut self, time: LogTime) {
        let patience_ms = LAST_LEASE_MS.saturating_add(self.agreed().shortest_expiration_ms() / 4);
        if let Some((index, since)) = self.lagging.witness {
            if time.0.saturating_sub(since.0) < patience_ms {
                return;
            }
            self.lagging.overdue = index;
            self.lagging.witness = None;
        }
        let members = self.agreement.members.values();
        let latest = members.map(|member| member.checked).max();
        let is_new = |latest: &Index| *latest > self.lagging.overdue;
        self.lagging.witness = latest.filter(is_new).map(|latest| (latest, time));
    }

    /// Whether no node has open connections of an entry that was marked at this index.
    pub(super) fn is_idle_since(&self, marked_at: Index) -> bool {
        let mut members = self.agreement.members.values();
        marked_at <= self.lagging.overdue
            || members.all(|member| !member.is_registered || member.checked >= marked_at)
    }

    /// Evicts the first answered client of the first of these that has one, if it is known to be idle.
    pub(super) fn evict(&mut self, giving_way: &[Among], now: Now) -> Result<(), Outcome> {
        let (among, first) = self.first_evictable(giving_way).ok_or(Outcome::Full)?;
        let is_evicted = self.evict_if_idle(first, now);
        let next = self
            .entries
            .orders
            .evictable(among, &Visits::ANSWERED)
            .take(ASKED_AT_ONCE);
        self.ask_ahead(next.collect(), now);
        is_evicted.then_some(()).ok_or(Outcome::Fenced)
    }

    /// Evicts an entry if it is known to be idle, and returns whether it did.
    pub(super) fn evict_if_idle(&mut self, key: ExpiryKey, now: Now) -> bool {
        let entry = self.entries.entry(key);
        let is_idle = entry.is_asked_about() && self.is_idle_since(entry.marked_at);
        let can_evict = is_idle || self.is_close_to_expiry(key, now.time);
        if can_evict {
            self.entries.remove_first(key);
            self.entries.counts.evictions += 1;
        }
        can_evict
    }

    /// Marks the entries that are evicted `next`, as soon as no more than half of them are marked. So
    /// the answers are there before new clients need the room.
    pub(super) fn ask_ahead(&mut self, next: Vec<ExpiryKey>, now: Now) {
        let half = next.len().div_ceil(2).max(1);
        let mut first_and_middle = next.iter().step_by(half);
        let is_due = first_and_middle.any(|&key| {
            !self.entries.entry(key).is_asked_about() && !self.is_close_to_expiry(key, now.time)
        });
        if is_due {
            for key in next {
                self.entries.ask_about(key, now.index);
            }
        }
    }

    /// The server of a known client does not take its connections: marks the entry.
    pub(super) fn unreached(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
    ) -> Outcome {
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            let is_same = entry.version == version && sender.is_current && !entry.is_removed();
            // Connects that overlap would keep a new client's entry at the dead server for ever.
            let is_in_use =
                entry.is_held() || (entry.is_provisional() && state.rules < STATUS_HISTORY);
            let is_dead = state.agreement.agreed.is_out_by_checks(entry.group);
            if !is_same || is_in_use || !is_dead {
                return Outcome::Stale;
            }
            if entry.state != EntryState::Stranded {
                state.entries.change(shard, at, slot, |entry| {
                    entry.activate();
                    entry.ask_about(EntryState::Stranded, now.index);
                });
            }
            Outcome::Done
        })
    }
}
