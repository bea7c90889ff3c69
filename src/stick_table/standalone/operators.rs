//! Changes to sticks that no connection triggers: removing, importing and moving sticks, and
//! failover.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Table;
use super::entry::EntryState;
use crate::groups::StickId;
use crate::stick_table::history::{self, Cause};
use crate::stick_table::listing::{EntryView, ListedEntry, Moment, Sharded};
use crate::stick_table::store::shard_of;
use crate::stick_table::{ImportedStick, KeyRef, NotImported, Visits};
use crate::util::clock::Millis;

impl Table {
    /// Removes and returns the stick with exactly this key, even if the client has open
    /// connections. Those connections stay with their server. Connections that are still
    /// connecting, and later ones, are routed anew.
    pub(crate) fn remove_stick(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        let (mut shard, ip_hash) = self.lock_address(key.ip);
        let now = shard.advance(now);
        let slot = shard.store.find(ip_hash, key)?;
        let expirations = shard.settings.expirations.clone();
        let entry = &shard.store[slot];
        let removed = entry.view(&Moment { now, expirations });
        // Count an expired `Active` stick as an expiry here; `discard` counts only `Lapsed` sticks.
        if entry.state == EntryState::Active && !entry.is_valid(now, &shard.settings.expirations) {
            shard.counts.expiries += 1;
        }
        self.discard(&mut shard, slot);
        Some(removed)
    }

    /// Works like [`Table::remove_stick`], and adds an operator's removal to the client's history.
    pub(crate) fn remove_by_order(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        self.remove_stick(key, now)
            .inspect(|it| history::left(key, it.group, Cause::Removed))
    }

    /// Moves a client's stick to the group `to`, if the stick is active and still points to `from`.
    /// Set `is_disabled` if `from` is Disabled. Otherwise a client with open connections is not
    /// moved.
    pub(crate) fn fail_over(
        &self,
        key: KeyRef<'_>,
        (from, to): (StickId, StickId),
        is_disabled: bool,
        now: Millis,
    ) {
        let (mut shard, ip_hash) = self.lock_address(key.ip);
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
        history::left(
            key,
            from,
            if is_disabled {
                Cause::GroupOut
            } else {
                Cause::ServerDead
            },
        );
        history::arrived(key, to);
        self.discard(&mut shard, slot);
        self.count_entry(to, Visits::Regular);
        shard.restore(ip_hash, key, to, Visits::Regular, now);
        shard.counts.reassignments += 1;
        self.unlock_and_wake_saver(shard);
    }

    /// Adds or renews an imported stick. Fails if the client has connections to another group, or
    /// if the client is new and the table is full. Unlike [`Table::place`], it never replaces a
    /// stick that connections are using, so it is safe while the proxy's worker threads keep
    /// routing.
    pub(crate) fn import(&self, stick: &ImportedStick, now: Millis) -> Result<(), NotImported> {
        let (key, group, visits) = (stick.key.as_ref(), stick.group, Visits::Regular);
        let (mut shard, ip_hash) = self.lock_address(key.ip);
        let expiration = shard.settings.expirations.of(key.ip.service());
        let activity =
            shard.advance(now) - expiration.saturating_sub(Duration::from_millis(stick.left_ms));
        if let Some(slot) = shard.store.find(ip_hash, key) {
            let entry = &shard.store[slot];
            if entry.group == group {
                if entry.last_activity < activity {
                    shard.prolong(slot, activity);
                }
                self.unlock_and_wake_saver(shard);
                return Ok(());
            }
            if entry.open + entry.connecting > 0 {
                return Err(NotImported::InUse);
            }
            entry.note_left(Cause::Imported);
            self.count_entry(group, visits);
            self.discard(&mut shard, slot);
        } else if self.reserve(visits, shard.settings.max_entries) {
            self.group_counts.add(group, 1);
        } else {
            return Err(NotImported::TableFull);
        }
        history::arrived(key, group);
        shard.restore(ip_hash, key, group, visits, activity);
        self.unlock_and_wake_saver(shard);
        Ok(())
    }

    /// Creates or replaces a client's stick so that it points to `group`. Connections that are
    /// still connecting to another group are routed again. Returns `false` if the client is new and
    /// the table is full.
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
            // The stick already points to this group. Only renew it, so that its open connections
            // stay attached to it.
            self.count_of(visits).fetch_sub(1, Ordering::Relaxed);
            shard.prolong(slot, now);
        } else {
            if let Some(slot) = found {
                shard.store[slot].note_left(Cause::Placed);
                self.discard(&mut shard, slot);
            }
            self.group_counts.add(group, 1);
            history::arrived(key, group);
            shard.restore(ip_hash, key, group, visits, now);
        }
        self.unlock_and_wake_saver(shard);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stick_table::{Key, Settings};

    proptest::proptest! {
        #[test]
        fn imported_sticks_expire_in_time_whatever_their_order(
            lines in proptest::collection::vec((0..30, 0..2_u32, 1..60_u64), 0..80)
        ) {
            let settings = Settings { expirations: crate::stick_table::Expirations::all(50), ..crate::stick_table::tests::fixtures::settings() };
            let (table, start) = (Table::new(settings, crate::groups::GroupRegistry::new(1).into()), Millis(1_000));
            let mut expected = std::collections::HashMap::new();
            for (client, group, left_ms) in lines {
                // Use the same address for all keys, so that all sticks are on one idle list.
                let key = Key::parse(&format!("::1/{client}")).unwrap();
                table.import(&ImportedStick { key, group: StickId(group), left_ms }, start).unwrap();
                let before = expected.get(&client).filter(|(it, _)| *it == group).map_or(0, |(_, ms)| *ms);
                expected.insert(client, (group, left_ms.clamp(before, 50)));
            }
            for passed in 0..=50 {
                table.sweep(Millis(start.0 + passed));
                assert_eq!(table.entries(), expected.values().filter(|(_, ms)| *ms > passed).count() as u64);
            }
        }
    }
}
