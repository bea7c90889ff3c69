//! Changes without a connection: an entry is removed, or a client gets another group.

use std::sync::atomic::Ordering;

use super::Table;
use super::entry::EntryState;
use crate::groups::StickId;
use crate::stick_table::listing::{EntryView, ListedEntry, Moment, Sharded};
use crate::stick_table::store::shard_of;
use crate::stick_table::{KeyRef, Visits};
use crate::util::clock::Millis;

impl Table {
    /// Removes the entry of exactly this key, even while connections are open, and returns it. The
    /// client's next connection gets a new assignment. Open connections stay with their target, and
    /// those being made ask again.
    pub(crate) fn remove_stick(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        let ip_hash = self.hasher.ip(key.ip);
        let mut shard = self.shards[shard_of(ip_hash)].lock();
        let now = shard.advance(now);
        let slot = shard.store.find(ip_hash, key)?;
        let expirations = shard.expirations.clone();
        let entry = &shard.store[slot];
        let removed = entry.view(&Moment { now, expirations });
        // `discard` counts lapsed entries.
        if entry.state == EntryState::Active && !entry.is_valid(now, &shard.expirations) {
            shard.counts.expiries += 1;
        }
        self.discard(&mut shard, slot);
        Some(removed)
    }

    /// Gives a client the group `to`, if it still has `from`. Open connections keep it there, unless that
    /// group `is_disabled`.
    pub(crate) fn fail_over(
        &self,
        key: KeyRef<'_>,
        (from, to): (StickId, StickId),
        is_disabled: bool,
        now: Millis,
    ) {
        let ip_hash = self.hasher.ip(key.ip);
        let mut shard = self.shards[shard_of(ip_hash)].lock();
        let now = shard.advance(now);
        let has_to_leave = |&slot: &u32| {
            let entry = &shard.store[slot];
            entry.group == from
                && entry.state == EntryState::Active
                && (is_disabled || entry.open == 0)
        };
        let Some(slot) = shard.store.find(ip_hash, key).filter(has_to_leave) else {
            return;
        };
        self.discard(&mut shard, slot);
        self.count_entry(to, Visits::Regular);
        shard.restore(ip_hash, key, to, Visits::Regular, now);
        shard.counts.reassignments += 1;
        self.journal(shard);
    }

    /// Gives a client the group with this stick id. Connections that are being made to another group ask
    /// again. Returns false if the client is new and the table is full.
    pub(crate) fn place(&self, key: KeyRef<'_>, group: StickId, now: Millis) -> bool {
        let (ip_hash, settings) = (self.hasher.ip(key.ip), self.settings());
        let (at, visits) = (shard_of(ip_hash), Visits::Regular);
        let is_known = self.get(key, now).is_some();
        if is_known {
            self.count_of(visits).fetch_add(1, Ordering::Relaxed);
        } else if !self.reserve(visits, settings.max_entries)
            && !self.make_room(key.ip.service(), visits, now, &settings)
        {
            return false;
        }
        let mut shard = self.shards[at].lock();
        let now = shard.advance(now);
        let found = shard.store.find(ip_hash, key);
        let is_there = |&slot: &u32| {
            let entry = &shard.store[slot];
            entry.group == group && entry.state == EntryState::Active
        };
        if let Some(slot) = found.filter(is_there) {
            // Its open connections go on holding it.
            self.count_of(visits).fetch_sub(1, Ordering::Relaxed);
            shard.prolong(slot, now);
        } else {
            if let Some(slot) = found {
                self.discard(&mut shard, slot);
            }
            self.group_counts.add(group, 1);
            shard.restore(ip_hash, key, group, visits, now);
        }
        self.journal(shard);
        true
    }
}
