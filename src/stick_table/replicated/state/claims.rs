//! Applies claims: requests to add clients that a node has served without a leader.
//!
//! A conflict arises if another node has served the same client with another group meanwhile. If
//! that node was part of a majority, its group stays, because a majority guarantees one group per
//! client. If both nodes were without a leader, the group that the client used last wins. A claim
//! for a Disabled group never replaces an existing stick.
//!
//! Sticks that expired while a node was alone come back for about a quarter of `expiration` at its rejoin.

use std::sync::Arc;

use tcpffee_raft::ids::LogTime;

use super::operations::assigned;
use super::{Now, Sender, TableState};
use crate::stick_table::listing::{ListedEntry, Shard as _, Sharded};
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::entry::{Entry, EntryState, USE_UNKNOWN, after};
use crate::stick_table::replicated::ops::{Claim, Outcome};
use crate::stick_table::store::shard_of;
use crate::stick_table::{Key, Visits};
use crate::util::locks::Lock;

/// Clients that were served without a leader may fill the table up to this multiple of its limit.
/// The room is needed because log time stands still without a leader, so the table still has sticks
/// that would otherwise have expired.
const OVERFILL: u64 = 2;
/// The duration of a lease: the time for which a node may still route by an outdated replica. This
/// value affects the replicated state, so it must be equal on all nodes.
const LEASE_MS: u64 = 1_500;

impl TableState {
    pub(super) fn claim(&mut self, now: Now, sender: Sender, claim: &Claim) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        let outcome = self.decide_claim(now, sender, claim);
        // Add an unknown group as a removed group, so that its clients can get another one. The
        // group may have been added and removed again while the node had no leader.
        if !self.agreement.groups.contains_key(&claim.group) {
            self.update_agreement(now);
        }
        outcome
    }

    fn decide_claim(&mut self, now: Now, sender: Sender, claim: &Claim) -> Outcome {
        let replica = Arc::clone(&self.entries.replica);
        let (key, ip_hash) = (claim.key.as_ref(), replica.hasher.ip(claim.key.ip));
        let at = shard_of(ip_hash);
        let mut shard = replica.lock(at);
        let left_ms = self.lifetime_ms(key.ip);
        let left_ms = left_ms.saturating_sub(claim.idle_ms.unwrap_or(0));
        let claimed = Entry {
            state: EntryState::Active,
            nodes: 0,
            expires: after(now.time, left_ms),
            maker: claim.idle_ms.map_or(USE_UNKNOWN, |_| sender.slot),
            ..self.new_entry(now, sender, key, claim.group, claim.visits)
        };
        let Some(slot) = shard.store().find(ip_hash, key) else {
            let most = self.agreement.settings.max_entries.unwrap_or(0);
            if self.entries.counts.entries >= most.saturating_mul(OVERFILL) {
                return Outcome::Full;
            }
            let slot = self.entries.insert(&mut shard, at, ip_hash, claimed);
            return Outcome::Entry(assigned(shard.entry(slot), None, false));
        };
        let entry = shard.entry(slot);
        if entry.is_removed() {
            return Outcome::Fenced;
        }
        let is_contested = self.is_contested(entry, now, sender, claim);
        let mut has_won = false;
        if entry.group == claim.group {
            // Keep the stick's version, because other nodes may be using the stick.
            let is_newer = !is_contested || self.was_used_later(claim, entry, now);
            let keeps_expiry = claim.majority_since.is_some() || !is_newer;
            // If the sending node has crashed since, the time of the client's last activity is
            // unknown, and the new expiry is only an estimate. That estimate must not make the
            // stick look recently used.
            let hides_use = claim.idle_ms.is_none() && Capability::Starts.is_in(self.rules);
            self.entries.change(&mut shard, at, slot, |entry| {
                entry.visits = if entry.is_provisional() {
                    claimed.visits
                } else {
                    claimed.visits.max(entry.visits)
                };
                if claimed.visits >= Visits::Once {
                    entry.hints.set_tolerated(false);
                }
                entry.activate();
                entry.cancel_idle_check();
                entry.serial = claimed.serial;
                if keeps_expiry {
                    if hides_use && claimed.expires > entry.expires {
                        entry.maker = USE_UNKNOWN;
                    }
                    entry.keep_until(claimed.expires);
                } else {
                    (entry.expires, entry.maker) = (claimed.expires, claimed.maker);
                    entry.hints.clear_credit();
                }
            });
        } else if self.replaces(claim, entry, is_contested, now) {
            has_won = is_contested;
            if key.ip.is_everybody() {
                replica
                    .overruled_at
                    .locked()
                    .insert(key.ip.service(), now.index);
            }
            self.entries
                .change(&mut shard, at, slot, |entry| *entry = claimed);
        }
        Outcome::Entry(assigned(shard.entry(slot), None, has_won))
    }

    /// Returns whether the client may have used the existing stick on another node since the
    /// claiming node lost the leader.
    ///
    /// A use in the last sixth of `expiration` may not be reported yet, and then goes unnoticed.
    fn is_contested(&self, entry: &Entry, now: Now, sender: Sender, claim: &Claim) -> bool {
        let of_others = entry.nodes & !sender.bit != 0;
        if entry.has_expired(now.time) {
            return false;
        }
        if entry.is_provisional() {
            // Another node's stick without an established connection is a conflict only if a
            // majority was running. Otherwise the stick comes from an old lookup that was waiting
            // for a leader, and the client has not used it.
            return of_others && claim.majority_since.is_some();
        }
        let expiration_ms = self.lifetime_ms(entry.ip);
        let is_used_after = |since| of_others || entry.expires > after(since, expiration_ms);
        entry.serial >= claim.first_unseen || claim.majority_since.is_some_and(is_used_after)
    }

    /// Returns whether `claim` replaces the client's existing stick, `entry`. Called only if their
    /// groups differ.
    fn replaces(&self, claim: &Claim, entry: &Entry, is_contested: bool, now: Now) -> bool {
        let is_usable = |group| self.agreement.is_usable(group);
        if !is_usable(claim.group) {
            return false;
        }
        let is_later = claim.majority_since.is_none() && self.was_used_later(claim, entry, now);
        !is_contested || is_later || self.agreement.may_reassign(entry.group)
    }

    fn was_used_later(&self, claim: &Claim, entry: &Entry, now: Now) -> bool {
        let left_ms = entry.expires.0.saturating_sub(now.time.0);
        let idle_ms = self.lifetime_ms(entry.ip).saturating_sub(left_ms);
        let is_later = |claimed_ms| entry.maker == USE_UNKNOWN || claimed_ms < idle_ms;
        !entry.is_retained() && claim.idle_ms.is_some_and(is_later)
    }

    /// Applies `Op::Expire`, which reports that a stick has expired by the clock of a node without
    /// a leader. The stick is not removed at once, because another node may have just used it. Its
    /// life is shortened to the time within which such a use would be reported.
    pub(super) fn expire(&mut self, now: Now, key: &Key, serial: u64, expires: LogTime) -> Outcome {
        let end = after(
            now.time,
            self.agreed().expiration_ms_of(key.ip.service()) / 4 + LEASE_MS,
        );
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            if (entry.serial, entry.expires) != (serial, expires) || entry.nodes != 0 {
                return Outcome::Stale;
            }
            let entries = &mut state.entries;
            entries.change(shard, at, slot, |entry| entry.expires = expires.min(end));
            Outcome::Done
        })
    }
}
