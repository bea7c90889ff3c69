//! Idle checks: they find out whether any node has open connections of a client.
//!
//! A node routes known clients by its own replica, and reports their activity to the log only a few
//! times per `expiration`. So the log does not always show which sticks are in use. But a stick
//! must certainly be idle before a full table evicts it, or before its client changes to another
//! group (for example because its server is dead). In those cases the state machine marks the
//! stick:
//!
//! 1. From that log index on, no node uses the stick without a lookup through the log.
//! 2. Each node that has open connections of the client retains the stick ([`Op::Retain`]). Every node
//!    then confirms the check with [`Op::Checked`]. An unanswered UDP session does not retain the
//!    stick, but prevents its eviction with [`Op::RenewUnanswered`].
//! 3. When all nodes have confirmed and no node retains the stick, the stick is idle.
//!
//! A node that cannot apply the log never confirms, so the wait for such a node is limited. Once
//! any other node has confirmed, the mark is certainly committed. From then on the lagging node
//! gets no usable lease, because a lease starts only when the node has applied all that was
//! committed when the lease was granted. So the lagging node stops using its replica when its last
//! lease runs out. A sixth of the shortest `expiration` later, it has also reported the activity of
//! all its earlier connections.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::capability::Capability;
use super::entry::{Entry, EntryState};
#[cfg(doc)]
use super::ops::Op;
use super::ops::Outcome;
use super::replica::Replica;
use super::state::expiry_order::{EvictionScope, ExpiryKey};
use super::state::{Now, Sender, TableState};
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Key, Visits};
use crate::util::locks::Lock;

/// The number of sticks that a full table prepares for eviction at once, before their room is
/// needed. For each of them, all nodes are asked whether the client has open connections.
pub(super) const IDLE_CHECKS_AT_ONCE: usize = 256;

/// An upper bound for the duration of a lease, plus the time that a node's report of client
/// activity takes to reach the log. It is part of the wait for a node that does not answer an idle
/// check.
const LAST_LEASE_MS: u64 = 2_000;

/// The sticks for which one node must report whether their clients have open connections there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdleCheck {
    /// The key and version of each stick to check. The node must send `Op::Retain` for each stick
    /// with open connections, and then `Op::Checked`.
    pub entries: Vec<(Key, Index)>,
    /// The log index up to which `entries` is complete. The node sends this index in `Op::Checked`.
    pub upto: Index,
}

/// The sticks with an idle check under way, and each node's progress in checking them. Other
/// threads read this while the log is applied.
#[derive(Debug, Default)]
pub(super) struct IdleChecks(Mutex<Marked>);

#[derive(Debug, Default)]
struct Marked {
    /// The key and version of each stick with an idle check under way, sorted by the log index at
    /// which the check began and by the stick's serial.
    entries: BTreeMap<(Index, u64), (Key, Index)>,
    /// For each node, the log index up to which it has answered the idle checks.
    checked: BTreeMap<NodeId, Index>,
}

impl IdleChecks {
    /// Updates the list of sticks under an idle check after one stick has changed. `before` is the
    /// stick's [`mark`] before the change. `after` is the changed stick, or `None` if it was
    /// removed.
    pub fn note(&self, before: Option<(Index, u64)>, after: Option<&Entry>) {
        let now = after.and_then(mark);
        if before == now {
            return;
        }
        let mut marked = self.0.locked();
        before.map(|before| marked.entries.remove(&before));
        if let (Some(mark), Some(entry)) = (now, after) {
            let asked = (entry.key().to_key(), entry.version);
            marked.entries.insert(mark, asked);
        }
    }

    /// Records that `node` has answered all idle checks up to the log index `upto`.
    pub fn checked(&self, node: NodeId, upto: Index) {
        self.0.locked().checked.insert(node, upto);
    }

    pub fn clear(&self) {
        *self.0.locked() = Marked::default();
    }
}

/// Returns the log index at which the stick's idle check began, and the stick's serial. Returns
/// `None` if no idle check is under way for the stick.
pub(super) fn mark(entry: &Entry) -> Option<(Index, u64)> {
    let is_under_idle_check = entry.is_under_idle_check();
    is_under_idle_check.then_some((entry.marked_at, entry.serial))
}

impl Replica {
    /// Returns the sticks that `node` still has to check for open connections, or `None` if there
    /// are none.
    pub fn idle_check(&self, node: NodeId) -> Option<IdleCheck> {
        // Read the applied index before the list of sticks to check. A log entry that is being
        // applied right now may not have added all its sticks to that list yet.
        let upto = self.applied();
        let marked = self.idle_checks.0.locked();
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

/// Tracks when idle checks stop waiting for nodes that cannot apply the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LaggingNodes {
    /// Idle checks that began at or before this log index are complete, even if some node has not
    /// answered.
    pub overdue: Index,
    /// The highest log index up to which any node has answered the idle checks, paired with the log
    /// time at which this value was stored. If the other nodes do not answer within a waiting
    /// period after that time, the checks up to this index complete without them.
    pub latest_check: Option<(Index, LogTime)>,
}

impl TableState {
    /// Applies [`Op::Checked`]: records that the sender has answered all idle checks up to the log
    /// index `upto`.
    pub(super) fn checked(&mut self, now: Now, sender: Sender, upto: Index) -> Outcome {
        let Some(member) = self.agreement.members.get_mut(&sender.node) else {
            return Outcome::Stale;
        };
        if !sender.is_current {
            return Outcome::Stale;
        }
        let before = member.checked;
        member.checked = member.checked.max(upto.min(now.index.previous()));
        let checked = member.checked;
        self.entries
            .replica
            .idle_checks
            .checked(sender.node, checked);
        self.update_lagging(now.time);
        self.remove_dropped(before);
        Outcome::Done
    }

    /// Removes the sticks in the state `Dropping` whose idle checks began after the log index `after`,
    /// and are complete.
    fn remove_dropped(&mut self, after: Index) {
        let marked = self.entries.replica.idle_checks.0.locked();
        let later = marked.entries.range((after.next(), 0)..);
        let complete = later.take_while(|((at, _), _)| self.is_idle_check_complete(*at));
        let keys = Vec::from_iter(complete.map(|(_, (key, _))| key.clone()));
        drop(marked);
        for key in keys {
            self.with_entry(&key, |state, shard, at, slot| {
                if shard.entry(slot).state == EntryState::Dropping {
                    state.entries.remove(shard, at, slot);
                }
                Outcome::Done
            });
        }
    }

    /// Advances `lagging.overdue`, so that idle checks stop waiting for nodes that have not
    /// answered in time.
    pub(super) fn update_lagging(&mut self, time: LogTime) {
        let patience_ms = LAST_LEASE_MS.saturating_add(self.agreed().shortest_expiration_ms() / 4);
        if let Some((index, since)) = self.lagging.latest_check {
            if time.0.saturating_sub(since.0) < patience_ms {
                return;
            }
            self.lagging.overdue = index;
            self.lagging.latest_check = None;
        }
        let members = self.agreement.members.values();
        let latest = members.map(|member| member.checked).max();
        let is_new = |latest: &Index| *latest > self.lagging.overdue;
        self.lagging.latest_check = latest.filter(is_new).map(|latest| (latest, time));
    }

    /// Returns whether the idle check (a query to all nodes for open connections) that began at log
    /// index `marked_at` is complete. It is complete when all registered nodes have answered, or
    /// when the wait for lagging nodes is over.
    pub(super) fn is_idle_check_complete(&self, marked_at: Index) -> bool {
        let mut members = self.agreement.members.values();
        marked_at <= self.lagging.overdue
            || members.all(|member| !member.is_registered || member.checked >= marked_at)
    }

    /// Evicts one stick to make room, from the first service in `giving_way` that has a candidate.
    /// UDP clients that no server has answered are not candidates here. Also asks all nodes to
    /// check the next candidates for open connections.
    ///
    /// Fails with `Outcome::Full` if there is no candidate, and with `Outcome::Fenced` if the
    /// candidate is not yet known to be idle.
    pub(super) fn evict(&mut self, giving_way: &[EvictionScope], now: Now) -> Result<(), Outcome> {
        let (among, first) = self.first_evictable(giving_way).ok_or(Outcome::Full)?;
        let is_evicted = self.evict_if_idle(first, now);
        let next = self
            .entries
            .orders
            .evictable(among, &Visits::ANSWERED)
            .take(IDLE_CHECKS_AT_ONCE);
        self.start_idle_checks_early(next.collect(), now);
        is_evicted.ok_or(Outcome::Fenced)
    }

    /// Evicts the stick if it is known to have no open connections. Returns whether the stick was
    /// evicted.
    pub(super) fn evict_if_idle(&mut self, key: ExpiryKey, now: Now) -> bool {
        let entry = self.entries.entry(key);
        let is_idle = entry.is_under_idle_check() && self.is_idle_check_complete(entry.marked_at);
        let can_evict = is_idle || self.is_close_to_expiry(key, now.time);
        if can_evict {
            self.entries.remove_by_key(key);
            self.entries.counts.evictions += 1;
        }
        can_evict
    }

    /// Starts idle checks for all eviction candidates in `next`, if the first or the middle one is
    /// neither being checked nor close to expiry. This way the nodes have answered before new
    /// clients need the room.
    pub(super) fn start_idle_checks_early(&mut self, next: Vec<ExpiryKey>, now: Now) {
        let half = next.len().div_ceil(2).max(1);
        let mut first_and_middle = next.iter().step_by(half);
        let is_due = first_and_middle.any(|&key| {
            !self.entries.entry(key).is_under_idle_check()
                && !self.is_close_to_expiry(key, now.time)
        });
        if is_due {
            for key in next {
                self.entries.start_idle_check(key, now.index);
            }
        }
    }

    /// Applies [`Op::Unreached`]: a node could not connect a known client to its server. If health
    /// checks also find that server dead, starts an idle check so that the client can get another
    /// group.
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
            // With `Capability::StatusHistory`, connections that are still connecting do not
            // count as use of the stick. Otherwise overlapping connect attempts would keep a new
            // client at the dead server for ever.
            let is_in_use = entry.is_retained()
                || (entry.is_provisional() && !Capability::StatusHistory.is_in(state.rules));
            let is_dead = state.agreement.agreed.is_out_by_checks(entry.group);
            if !is_same || is_in_use || !is_dead {
                return Outcome::Stale;
            }
            if entry.state != EntryState::Stranded {
                state.entries.change(shard, at, slot, |entry| {
                    entry.activate();
                    entry.start_idle_check(EntryState::Stranded, now.index);
                });
            }
            Outcome::Done
        })
    }
}
