//! Removes expired sticks, and evicts idle sticks from a full table.
//!
//! UDP clients that no server has answered are called *unanswered*, and all other clients
//! *answered*. `stick_table_full` applies only when answered clients alone fill the table.
//! Unanswered clients use the remaining room. Their sticks may exceed the limit while sessions use
//! them; the proxy limits the number of such sessions. The module `shares` decides which service
//! loses a stick.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::config::{ServiceId, StickTableFull};
use crate::groups::StickId;
use crate::stick_table::Visits;
use crate::stick_table::history::Cause;
use crate::stick_table::shares::{Share, services_to_evict_from, unanswered_surplus};
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};
use crate::util::clock::Millis;

use super::lists::NEVER;
use super::services::Summary;
use super::shard::{Expired, Shard};
use super::{Settings, Table};

impl Table {
    /// Stops the sticks from ageing, because the listeners close and clients can no longer renew them.
    /// Sweeps then remove no stick, and saves record the time that each stick had left at `now`.
    pub(crate) fn stop_ageing(&self, now: Millis) {
        self.ageing_stopped_at.get_or_init(|| now);
    }

    /// Returns the time up to which the sticks have aged. That is `now`, unless ageing has stopped.
    pub(crate) fn aged_until(&self, now: Millis) -> Millis {
        self.ageing_stopped_at.get().map_or(now, |&at| at.min(now))
    }

    /// Removes expired sticks. If the table exceeds its limit, also evicts idle sticks of UDP
    /// clients that no server has answered. Returns the number of removed sticks.
    pub fn sweep(&self, now: Millis) -> u64 {
        let before = self.entries();
        for shard in 0..SHARDS {
            while self.sweep_some(shard, now) {}
        }
        while self.trim_some(now) {}
        before.saturating_sub(self.entries())
    }

    /// Evicts up to [`SLOTS_PER_LOCK`] idle sticks while the table exceeds its limit. Only sticks
    /// of UDP clients that no server has answered are evicted. Returns whether there may be more to
    /// evict.
    pub(super) fn trim_some(&self, now: Millis) -> bool {
        let settings = self.settings();
        (0..SLOTS_PER_LOCK).all(|_| self.trim_one(now, &settings))
    }

    fn trim_one(&self, now: Millis, settings: &Settings) -> bool {
        let limit = settings.max_entries as u64;
        let beyond = self.entries().saturating_sub(limit);
        let remove = |(service, _)| self.remove_oldest((service, Visits::Unanswered), now, None);
        beyond > 0
            && unanswered_surplus(&self.summaries.shares(), beyond, limit)
                .into_iter()
                .any(remove)
    }

    /// Removes up to [`SLOTS_PER_LOCK`] expired sticks from one shard. Returns whether more expired
    /// sticks remain.
    pub(super) fn sweep_some(&self, shard: usize, now: Millis) -> bool {
        if self.ageing_stopped_at.get().is_some() {
            return false;
        }
        let mut removed: HashMap<(StickId, Visits), usize> = HashMap::new();
        let mut shard = self.shards[shard].lock();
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
        let has_more = shard
            .services
            .first_expired(now, &shard.settings.expirations)
            .is_some();
        drop(shard);
        for ((group, visits), entries) in removed {
            self.group_counts.subtract(group, entries as u64);
            self.count_of(visits).fetch_sub(entries, Ordering::Relaxed);
        }
        has_more
    }

    /// Reserves room for one new stick by incrementing the table's count. Returns `false`, without
    /// reserving, if the table already has `max_entries` sticks.
    pub(super) fn reserve(&self, visits: Visits, max_entries: usize) -> bool {
        let others = if visits.is_answered() {
            &self.unanswered
        } else {
            &self.answered
        };
        let room = max_entries.saturating_sub(others.load(Ordering::Relaxed));
        count_up_to(self.count_of(visits), room)
    }

    /// Reserves room for one new stick in a full table, and removes another stick if possible.
    /// Returns `false` if the new client must be refused.
    ///
    /// Expired sticks are removed first, then sticks of UDP clients that no server has answered.
    /// Other sticks are evicted only if they alone fill the table, and never for a new UDP client.
    /// Sticks with connections are never removed.
    pub(super) fn make_room(
        &self,
        service: ServiceId,
        visits: Visits,
        now: Millis,
        settings: &Settings,
    ) -> bool {
        if visits.is_answered() && !count_up_to(&self.answered, settings.max_entries) {
            return self.evict_answered(service, self.summaries.shares(), now, settings);
        }
        let expiration = self.expirations().of(service);
        let remove_expired = |visits| self.remove_oldest((service, visits), now, Some(expiration));
        if !visits.is_answered() {
            let is_refused = settings.full == StickTableFull::Refuse
                && self.answered.load(Ordering::Relaxed) >= settings.max_entries
                && services_to_evict_from(service, self.summaries.shares(), settings.full)
                    .is_empty();
            if is_refused {
                let has_room = Visits::ANSWERED.into_iter().any(remove_expired);
                self.unanswered
                    .fetch_add(has_room.into(), Ordering::Relaxed);
                return has_room;
            }
            self.unanswered.fetch_add(1, Ordering::Relaxed);
        }
        if !Visits::ALL.into_iter().any(remove_expired) {
            self.trim_one(now, settings);
        }
        true
    }

    /// Tries to evict one stick if the counter `answered` now exceeds `max_entries`. Called when a
    /// server has answered a UDP client of `service` for the first time, which adds the client's
    /// stick to that counter.
    pub(super) fn make_room_for_answered(
        &self,
        service: ServiceId,
        now: Millis,
        settings: &Settings,
    ) {
        if self.answered.load(Ordering::Relaxed) <= settings.max_entries {
            return;
        }
        let mut before = self.summaries.shares();
        for own in before.iter_mut().filter(|it| it.service == service) {
            own.answered = own.answered.saturating_sub(1);
        }
        if self.evict_answered(service, before, now, settings) {
            self.answered.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Removes one stick to make room for a new client of `service`. Sticks of UDP clients that no
    /// server has answered are not considered. Returns whether a stick was removed. The counter
    /// `answered` is not decremented, because the caller takes the freed place.
    ///
    /// An expired stick is preferred. Otherwise `services_to_evict_from` chooses a service, which
    /// loses its least recently active stick of the lowest [`Visits`] rank.
    fn evict_answered(
        &self,
        service: ServiceId,
        shares: Vec<Share>,
        now: Millis,
        settings: &Settings,
    ) -> bool {
        let take = |service, expiration| {
            let mut lists = Visits::ANSWERED.into_iter();
            lists.any(|visits| self.take_oldest((service, visits), now, expiration))
        };
        let giving_way = services_to_evict_from(service, shares, settings.full);
        let expirations = self.expirations();
        let mut concerned = giving_way
            .iter()
            .filter(|&&it| it != service)
            .chain([&service]);
        concerned.any(|&it| take(it, Some(expirations.of(it))))
            || giving_way.iter().any(|&it| take(it, None))
    }

    /// Removes a stick with [`Table::take_oldest`], and also decrements the table's number of
    /// sticks. Returns whether a stick was removed.
    fn remove_oldest(
        &self,
        (service, visits): (ServiceId, Visits),
        now: Millis,
        expiration: Option<Duration>,
    ) -> bool {
        let is_removed = self.take_oldest((service, visits), now, expiration);
        if is_removed {
            self.count_of(visits).fetch_sub(1, Ordering::Relaxed);
        }
        is_removed
    }

    /// Removes the least recently active stick that has this service and eviction rank and has no
    /// connections. If `expiration` is given, removes the stick only if it has expired. Returns
    /// whether a stick was removed.
    ///
    /// The activity time of each shard's oldest idle stick can be read without a lock. That stick
    /// cannot be removed if a connect is in progress on it, which only shows under the lock. So the
    /// shards are locked in turn, oldest first, until no remaining shard can have an older
    /// removable stick.
    fn take_oldest(
        &self,
        (service, visits): (ServiceId, Visits),
        now: Millis,
        expiration: Option<Duration>,
    ) -> bool {
        let summary = self.summaries.of(service);
        // `tried` marks the shards examined so far. `best` is the activity time and the shard of
        // the oldest removable stick found in them.
        let mut tried = [false; SHARDS];
        let mut best: Option<(Millis, usize)> = None;
        loop {
            let [first, second] = two_oldest(&summary, visits, &tried);
            let bound = best.map_or(second.0, |(oldest, _)| oldest.min(second.0));
            let (at, limit) = match (first.0, best) {
                (NEVER, None) => return false,
                (oldest, Some((best, at))) if best <= oldest => (at, NEVER),
                _ => (first.1, bound),
            };
            let oldest = summary.oldest(at, visits);
            if expiration.is_some_and(|it| !has_expired(oldest, now, it)) {
                return false;
            }
            let mut shard = self.shards[at].lock();
            let Some(slot) = shard.first_to_evict(service, visits) else {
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
            return self.evict(&mut shard, slot, now, expiration.is_none());
        }
    }

    fn evict(&self, shard: &mut Shard, slot: u32, now: Millis, may_evict: bool) -> bool {
        let now = shard.advance(now);
        if !shard.store[slot].is_valid(now, &shard.settings.expirations) {
            shard.counts.expiries += 1;
            shard.store[slot].note_left(Cause::Expired);
        } else if may_evict {
            shard.counts.evictions += 1;
            shard.store[slot].note_left(Cause::Evicted);
        } else {
            return false;
        }
        let group = shard.remove(slot).group;
        self.group_counts.subtract(group, 1);
        true
    }
}

/// Returns the two untried shards with the oldest idle sticks of this eviction rank, each as the
/// stick's last activity and the shard's number.
fn two_oldest(summary: &Summary, visits: Visits, tried: &[bool; SHARDS]) -> [(Millis, usize); 2] {
    let mut oldest = [(NEVER, 0); 2];
    for at in (0..SHARDS).filter(|&at| !tried[at]) {
        let candidate = (summary.oldest(at, visits), at);
        if candidate.0 < oldest[0].0 {
            oldest = [candidate, oldest[0]];
        } else if candidate.0 < oldest[1].0 {
            oldest[1] = candidate;
        }
    }
    oldest
}

/// Increments `count` unless it has reached `most`. Returns whether it was incremented.
fn count_up_to(count: &AtomicUsize, most: usize) -> bool {
    let add = |count| (count < most).then_some(count + 1);
    let added = count.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    added.is_ok()
}

/// Returns whether an idle stick whose last activity was at `activity` has expired.
fn has_expired(activity: Millis, now: Millis, expiration: Duration) -> bool {
    activity != NEVER && now >= activity + expiration
}
