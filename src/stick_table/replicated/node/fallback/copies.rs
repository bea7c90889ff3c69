//! Exchanges the sticks of a lone node with the nodes that it reaches.
//!
//! A received stick is a *copy* until the receiver uses or changes it. A copy must not undo what its
//! sender has done since. So a copy is never sent on, and gives way to the next copy. It is still
//! claimed, because its sender may return without a table.

use tcpffee_raft::ids::LogTime;

use super::Fallback;
use crate::stick_table::replicated::entry::{Entry, USE_UNKNOWN, after};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::replica::RETAINED;
use crate::stick_table::standalone::Use;
use crate::stick_table::{Cursor, ImportedStick, Key, KeyRef};
use crate::util::clock::in_ms;
use crate::util::locks::Lock;

/// The allowance for a copy's time in transit, which makes the copy look newer than its original.
pub(super) const COPY_DELAY_MS: u64 = 2_000;

impl Fallback {
    /// Returns about `limit` sticks for the other nodes, and the position to continue at. A removed
    /// stick has no time left.
    pub fn own_sticks(&self, from: Cursor, limit: usize) -> (Vec<ImportedStick>, Option<Cursor>) {
        let (now, expirations) = (self.cx.runtime.running_time(), self.table.expirations());
        let (mut uses, next) = self.table.uses(from, limit, now);
        uses.retain(|it| {
            !it.has_expired && !it.is_provisional && self.is_own(it) && !self.is_unused_failover(it)
        });
        let stick = |key, group, left_ms| ImportedStick {
            key,
            group,
            left_ms,
        };
        let mut sticks = Vec::from_iter(uses.into_iter().filter_map(|it| {
            let expires = self.real_activity(&it)? + expirations.of(it.key.ip.service());
            Some(stick(it.key, it.group, in_ms(expires.since(now))))
        }));
        if next.is_none() {
            self.forget_outdated_removals();
            let removals = self.removals.locked();
            let removed = removals.iter().map(|(key, it)| stick(key.clone(), it.0, 0));
            sticks.extend(removed.filter(is_removal).take(limit));
        }
        (sticks, next)
    }

    /// Returns whether a stick is no copy. After a crash, neither that nor the stick's age is known.
    fn is_own(&self, used: &Use) -> bool {
        (!used.is_copy && self.state().crashed_at != Some(used.active_at)) || mutated!(TrustsCopies)
    }

    /// Takes another node's stick, unless this node has used, changed or removed it more recently.
    pub(in super::super) fn take_copy(&self, stick: &ImportedStick) {
        let (key, now) = (stick.key.as_ref(), self.cx.runtime.running_time());
        let expiration_ms = self.table.expirations().ms_of(key.ip.service());
        let own_at = match self.table.use_of(key, now) {
            Some(used) => self.real_activity(&used).filter(|_| self.is_own(&used)),
            None => self.removals.locked().get(&stick.key).map(|it| it.1),
        };
        let idle_ms = expiration_ms.saturating_sub(stick.left_ms);
        if own_at.is_some_and(|at| stick.left_ms == 0 || in_ms(now.since(at)) <= idle_ms) {
            return;
        }
        self.change_own_entry(key, |_, now| {
            if is_removal(stick) {
                self.table.remove_by_order(key, now);
            } else if self.table.import(stick, now).is_ok() {
                self.table.mark_as_copy(key);
            }
        });
    }

    /// Returns whether another node's stick is missing from the log, or would renew the log's stick.
    pub(in super::super) fn extends_log(&self, stick: &ImportedStick) -> bool {
        let (seen, now) = (
            self.cx.replica.stick(stick.key.as_ref()),
            self.cx.replica.time(),
        );
        let expires = after(now, stick.left_ms);
        !is_removal(stick) && seen.is_none_or(|it| it.group == stick.group && it.expires < expires)
    }

    pub(super) fn note_change(&self, key: KeyRef<'_>) {
        let copied_until = after(self.cx.latest_time(), COPY_DELAY_MS);
        self.changes.locked().insert(key.to_key(), copied_until);
    }

    pub(super) fn change_of(&self, key: &Key) -> Option<LogTime> {
        self.changes.locked().get(key).copied()
    }

    /// Returns whether the log's stick may be older than it looks, because of a stall or a crash, and no
    /// other node retains it.
    pub(super) fn has_unknown_age(&self, key: &Key) -> bool {
        let (replica, stalled) = (&self.cx.replica, self.state().stalled_serial);
        let others = !replica.bit_of(self.cx.identity.node);
        let is_old = |it: &Entry| {
            (it.serial < stalled || it.maker == USE_UNKNOWN) && it.retainers() & others == 0
        };
        replica.look_at(key.as_ref(), is_old) == Some(true)
    }

    /// Removes a client on an operator's command. The log gets the removal when this node rejoins.
    pub(in super::super) fn remove_alone(&self, key: KeyRef<'_>) {
        let remove = |_, now| Some((self.table.remove_by_order(key, now)?.group, now));
        if let Some(removal) = self.change_own_entry(key, remove) {
            self.hide_in_replica(key.to_key());
            self.removals.locked().insert(key.to_key(), removal);
        }
    }

    /// Forgets the removals of clients that have a new stick on this node.
    pub(super) fn forget_outdated_removals(&self) {
        let (mut removals, now) = (self.removals.locked(), self.cx.runtime.running_time());
        removals.retain(|key, _| self.table.use_of(key.as_ref(), now).is_none());
    }

    /// Returns the operations that pass this node's removals on to the log. A removal is kept until no
    /// node has claims, because the claim of a copy brings the stick back.
    pub(in super::super) fn due_removals(&self) -> Vec<Op> {
        let may_return = self.may_be_absent() || !self.cx.replica.roles().claiming.is_empty();
        let mut ops = Vec::new();
        self.removals.locked().retain(|key, (_, at)| {
            if self.records.has_entry(key.as_ref(), |it| !it.is_fallback()) {
                return false;
            }
            let seen = self.cx.replica.stick(key.as_ref());
            let Some(seen) = seen.filter(|it| !it.removed && it.expires != RETAINED) else {
                return may_return;
            };
            let passed_ms = in_ms(self.cx.runtime.running_time().since(*at));
            let life_ms = self.lifetime_ms(key.ip) + COPY_DELAY_MS;
            let is_old = after(seen.expires, passed_ms) <= after(self.cx.latest_time(), life_ms)
                || (!self.had_majority() && self.has_unknown_age(key));
            ops.extend(is_old.then(|| Op::Remove { key: key.clone() }));
            is_old
        });
        ops
    }
}

/// Returns whether a sent stick stands for a removal. An endless stick is valid without time left.
fn is_removal(stick: &ImportedStick) -> bool {
    stick.left_ms == 0 && !stick.key.ip.has_endless_stick()
}
