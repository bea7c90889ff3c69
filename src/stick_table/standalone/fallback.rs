//! Extra operations for a cluster node, which uses a standalone table as a fallback while it has no
//! leader.

use std::collections::HashMap;
use std::ops::ControlFlow;

use super::Table;
use super::entry::{EntryState, Flags};
use super::shard::Shard;
use crate::groups::StickId;
use crate::stick_table::listing::{Shard as _, Sharded};
use crate::stick_table::store::{SLOTS_PER_LOCK, StoredEntry, shard_of};
use crate::stick_table::{Client, ClientIp, Cursor, EntryRef, Key, KeyRef, Visits};
use crate::util::clock::Millis;

/// A snapshot of a stick in the table that a cluster node uses while it has no leader. It has the
/// stick's group, and when and how much the client used the stick.
#[derive(Clone, Debug)]
pub(crate) struct Use {
    pub key: Key,
    pub group: StickId,
    pub visits: Visits,
    /// The time of the client's last activity, or the current time if a connection is open.
    pub active_at: Millis,
    pub has_expired: bool,
    /// Whether no connection has been established with the stick, so that it may still move.
    pub is_provisional: bool,
    pub is_copy: bool,
    /// Whether the stick was kept only because its servers seemed to confirm by closing.
    pub is_tolerated: bool,
}

impl Table {
    /// Adds a stick for a client whose group is already decided, ignoring the table's size limit.
    /// Does nothing if the key already has a stick.
    pub(in crate::stick_table) fn add_known(
        &self,
        key: KeyRef<'_>,
        group: StickId,
        visits: Visits,
        now: Millis,
    ) {
        let (mut shard, ip_hash) = self.lock_address(key.ip);
        if shard.store.find(ip_hash, key).is_none() {
            let now = shard.advance(now);
            shard.restore(ip_hash, key, group, visits, now);
            self.count_entry(group, visits);
        }
    }

    /// Marks the client's stick as a copy of another node's stick, unless a connection is open.
    pub(in crate::stick_table) fn mark_as_copy(&self, key: KeyRef<'_>) {
        let (mut shard, ip_hash) = self.lock_address(key.ip);
        if let Some(slot) = shard.store.find(ip_hash, key) {
            let entry = &mut shard.store[slot];
            entry.flags.set(Flags::COPY, entry.open == 0);
        }
    }

    /// Marks the client's stick as kept only because its servers seemed to confirm by closing.
    pub(in crate::stick_table) fn mark_as_tolerated(&self, key: KeyRef<'_>) {
        let (mut shard, ip_hash) = self.lock_address(key.ip);
        if let Some(slot) = shard.store.find(ip_hash, key) {
            shard.store[slot].flags.set(Flags::TOLERATED, true);
        }
    }

    /// Rewrites the group id in every stick according to `new_ids`, which maps old ids to new ids.
    pub(in crate::stick_table) fn change_ids(&self, new_ids: &HashMap<StickId, StickId>) {
        let mut next = Some(Cursor::START);
        while let Some(from) = next {
            (_, next) = self.visit(from, SLOTS_PER_LOCK, |shard, slot| {
                let before = shard.store[slot].group;
                if let Some(&id) = new_ids.get(&before) {
                    shard.change_id(slot, id);
                    self.group_counts.subtract(before, 1);
                    self.group_counts.add(id, 1);
                }
                ControlFlow::Continue(())
            });
        }
    }

    /// Returns whether this client address has a stick whose key includes a `slice` (such as bytes
    /// from a first message).
    pub(in crate::stick_table) fn has_slices(&self, ip: ClientIp) -> bool {
        let key = self.key_of(Client::LatestOf(ip));
        key.is_some_and(|key| key.slice.is_some())
    }

    /// Returns the key of the client's stick, even if the stick has expired.
    pub(in crate::stick_table) fn key_of(&self, client: Client<'_>) -> Option<Key> {
        let key = client.new_key();
        let (shard, ip_hash) = self.lock_address(key.ip);
        let latest = match client {
            Client::Key(_) => None,
            Client::LatestOf(ip) => shard.of_address(ip_hash, ip).next(),
        };
        let slot = latest.or_else(|| shard.store.find(ip_hash, key))?;
        Some(shard.store[slot].key().to_key())
    }

    /// Returns a stale reference that still has the number of the client's shard. With it,
    /// `connect_failed` can look up the client's current stick in that shard.
    pub(in crate::stick_table) fn stale_entry_of(&self, client: Client<'_>) -> EntryRef {
        let shard = shard_of(self.hasher.ip(client.new_key().ip)) as u32;
        EntryRef {
            shard,
            ..EntryRef::STALE
        }
    }

    pub(in crate::stick_table) fn use_of(&self, key: KeyRef<'_>, now: Millis) -> Option<Use> {
        let (shard, ip_hash) = self.lock_address(key.ip);
        Some(use_at(&shard, shard.store.find(ip_hash, key)?, now))
    }

    /// Returns up to `limit` sticks starting at `from`, and the cursor for the next call. That
    /// cursor is `None` at the end of the table.
    pub(crate) fn uses(
        &self,
        from: Cursor,
        limit: usize,
        now: Millis,
    ) -> (Vec<Use>, Option<Cursor>) {
        let (mut uses, mut next) = (Vec::new(), Some(from));
        while let Some(from) = next.filter(|_| uses.len() < limit) {
            (_, next) = self.visit(from, SLOTS_PER_LOCK, |shard, slot| {
                uses.push(use_at(shard, slot, now));
                if uses.len() < limit {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
        }
        (uses, next)
    }
}

fn use_at(shard: &Shard, slot: u32, now: Millis) -> Use {
    let entry = &shard.store[slot];
    Use {
        key: entry.key().to_key(),
        group: entry.group,
        visits: entry.visits,
        active_at: if entry.open > 0 {
            now
        } else {
            entry.last_activity
        },
        has_expired: !entry.is_valid(now, &shard.settings.expirations),
        is_provisional: entry.state != EntryState::Active,
        is_copy: entry.flags.has(Flags::COPY),
        is_tolerated: entry.flags.has(Flags::TOLERATED),
    }
}
