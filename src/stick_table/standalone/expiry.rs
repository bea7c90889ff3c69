//! How entries end: expired ones are removed, and a full table evicts idle ones.
//!
//! `stick_table_full` applies when the answered clients alone fill the table. Unanswered ones only
//! use the room that those leave. While sessions use their entries they may exceed the limit; the
//! proxy limits the number of such sessions.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::config::StickTableFull;
use crate::groups::StickId;
use crate::stick_table::Visits;
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};
use crate::util::clock::Millis;

use super::lists::NEVER;
use super::shard::{Expired, Shard};
use super::{Settings, Table};

impl Table {
    /// Removes what has expired, and idle unanswered entries beyond the limit. Returns
    /// the number of removed entries.
    pub fn sweep(&self, now: Millis) -> u64 {
        let before = self.entries();
        for shard in 0..SHARDS {
            while self.sweep_some(shard, now) {}
        }
        while self.trim_some(now) {}
        before.saturating_sub(self.entries())
    }

    /// Evicts at most [`SLOTS_PER_LOCK`] idle unanswered entries that exceed the limit. Returns whether
    /// there may be more.
    pub(super) fn trim_some(&self, now: Millis) -> bool {
        let settings = self.settings();
        (0..SLOTS_PER_LOCK).all(|_| self.trim_one(now, &settings))
    }

    fn trim_one(&self, now: Millis, settings: &Settings) -> bool {
        self.entries() > settings.max_entries as u64
            && self.remove_oldest(Visits::Unanswered, now, settings, true)
    }

    /// Removes at most [`SLOTS_PER_LOCK`] expired entries of one shard. Returns whether there may
    /// be more. A shard in which nothing has expired is not locked.
    pub(super) fn sweep_some(&self, shard: usize, now: Millis) -> bool {
        let cell = &self.shards[shard];
        let expiration = self.settings().expiration;
        if !has_expired(cell.oldest(), now, expiration) {
            return false;
        }
        let mut removed: HashMap<(StickId, Visits), usize> = HashMap::new();
        let mut shard = cell.lock();
        let now = shard.advance(now);
        for _ in 0..SLOTS_PER_LOCK {
            match shard.expire_first(now) {
                None => break,
                Some(Expired::Removed(group, visits)) => {
                    *removed.entry((group, visits)).or_insert(0) += 1
                }
                Some(Expired::Lapsed) => {}
            }
        }
        drop(shard);
        for ((group, visits), entries) in removed {
            self.group_counts.subtract(group, entries as u64);
            self.count_of(visits).fetch_sub(entries, Ordering::Relaxed);
        }
        has_expired(cell.oldest(), now, expiration)
    }

    /// Counts one entry more, unless there are `max_entries`.
    pub(super) fn reserve(&self, visits: Visits, max_entries: usize) -> bool {
        let others = if visits.is_answered() {
            &self.unanswered
        } else {
            &self.answered
        };
        let room = max_entries.saturating_sub(others.load(Ordering::Relaxed));
        count_up_to(self.count_of(visits), room)
    }

    /// Counts one entry more in a full table, if the client may have one, and removes another entry
    /// if possible. Entries with connections are never removed. Expired ones go first, then
    /// unanswered ones.
    pub(super) fn make_room(&self, visits: Visits, now: Millis, settings: &Settings) -> bool {
        let remove_expired = |visits| self.remove_oldest(visits, now, settings, false);
        if visits.is_answered() {
            if !count_up_to(&self.answered, settings.max_entries) {
                return self.take_answered(now, settings);
            }
        } else if settings.full == StickTableFull::Evict
            || self.answered.load(Ordering::Relaxed) < settings.max_entries
        {
            self.unanswered.fetch_add(1, Ordering::Relaxed);
        } else {
            let has_room = Visits::ANSWERED.into_iter().any(remove_expired);
            self.unanswered
                .fetch_add(has_room.into(), Ordering::Relaxed);
            return has_room;
        }
        if !Visits::ALL.into_iter().any(remove_expired) {
            self.trim_one(now, settings);
        }
        true
    }

    /// A client has got its first answer. If the answered ones exceed the limit now, one gives way.
    pub(super) fn make_room_for_answered(&self, now: Millis, settings: &Settings) {
        let is_beyond = self.answered.load(Ordering::Relaxed) > settings.max_entries;
        if is_beyond && self.take_answered(now, settings) {
            self.answered.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Removes the entry of an answered client. Their number stays the same: the caller uses the
    /// place. Expired ones go first. Then, if the settings allow evictions, the one with the oldest
    /// activity among those with the lowest [`Visits`].
    fn take_answered(&self, now: Millis, settings: &Settings) -> bool {
        let take = |may_evict| {
            let mut lists = Visits::ANSWERED.into_iter();
            lists.any(|visits| self.take_oldest(visits, now, settings.expiration, may_evict))
        };
        take(false) || settings.full == StickTableFull::Evict && take(true)
    }

    /// [`Table::take_oldest`], and the entry is not counted any more.
    fn remove_oldest(
        &self,
        visits: Visits,
        now: Millis,
        settings: &Settings,
        may_evict: bool,
    ) -> bool {
        let is_removed = self.take_oldest(visits, now, settings.expiration, may_evict);
        if is_removed {
            self.count_of(visits).fetch_sub(1, Ordering::Relaxed);
        }
        is_removed
    }

    /// Removes the entry of these clients with the oldest activity that has no connections. If not
    /// `may_evict`, only if it has expired.
    ///
    /// Which shard has it is known without locks, except that connections may be being made on a
    /// shard's oldest entries. So the shards are tried in the order of their oldest activity, until
    /// one has an entry to remove that is older than all that is left in the others.
    fn take_oldest(
        &self,
        visits: Visits,
        now: Millis,
        expiration: Duration,
        may_evict: bool,
    ) -> bool {
        // Shards that were tried, and the oldest entry to remove in them.
        let mut tried = [false; SHARDS];
        let mut best: Option<(Millis, usize)> = None;
        loop {
            let [first, second] = self.two_oldest(visits, &tried);
            let bound = best.map_or(second.0, |(oldest, _)| oldest.min(second.0));
            let (at, limit) = match (first.0, best) {
                (NEVER, None) => return false,
                (oldest, Some((best, at))) if best <= oldest => (at, NEVER),
                _ => (first.1, bound),
            };
            let oldest = self.shards[at].oldest_of(visits);
            if !may_evict && !has_expired(oldest, now, expiration) {
                return false;
            }
            let mut shard = self.shards[at].lock();
            let Some(slot) = shard.first_to_evict(visits) else {
                tried[at] = true;
                best = best.filter(|&(_, best)| best != at);
                continue;
            };
            let activity = shard.store[slot].last_activity;
            if activity > limit {
                tried[at] = true;
                best = best.into_iter().chain([(activity, at)]).min();
                continue;
            }
            return self.evict(&mut shard, slot, now, may_evict);
        }
    }

    fn evict(&self, shard: &mut Shard, slot: u32, now: Millis, may_evict: bool) -> bool {
        let now = shard.advance(now);
        if !shard.store[slot].is_valid(now, shard.settings.expiration) {
            shard.counts.expiries += 1;
        } else if may_evict {
            shard.counts.evictions += 1;
        } else {
            return false;
        }
        let group = shard.remove(slot).group;
        self.group_counts.subtract(group, 1);
        true
    }

    /// The two shards with the oldest idle entries of these clients, among those not tried.
    fn two_oldest(&self, visits: Visits, tried: &[bool; SHARDS]) -> [(Millis, usize); 2] {
        let mut oldest = [(NEVER, 0); 2];
        for (at, cell) in self.shards.iter().enumerate() {
            if tried[at] {
                continue;
            }
            let candidate = (cell.oldest_of(visits), at);
            if candidate.0 < oldest[0].0 {
                oldest = [candidate, oldest[0]];
            } else if candidate.0 < oldest[1].0 {
                oldest[1] = candidate;
            }
        }
        oldest
    }
}

/// Adds one to a count, unless it has reached `most`.
fn count_up_to(count: &AtomicUsize, most: usize) -> bool {
    let add = |count| (count < most).then_some(count + 1);
    let added = count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
    added.is_ok()
}

/// Whether an idle entry with this last activity has expired.
fn has_expired(activity: Millis, now: Millis, expiration: Duration) -> bool {
    activity != NEVER && now >= activity + expiration
}
