//! Copies the stick table to the new process during an upgrade.
//!
//! Copying a large table takes too long to pause connections for it. So all sticks are copied while
//! the table is in use, and the shards record which keys change meanwhile. Only those keys are
//! copied again during the pause.
//!
//! A record consists of a key and a byte of flags. If [`ACTIVE`] is set, the group and the time of
//! the last activity follow. Otherwise the record means that the key has no active stick. New
//! sticks whose first connection is still connecting are not copied; [`Table::adopt_entry`]
//! recreates them from their connections.

use std::collections::HashSet;
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::BufMut;

use super::Table;
use super::entry::{Entry, EntryState};
use crate::groups::StickId;
use crate::stick_table::listing::Sharded;
use crate::stick_table::replicated::codec::{get_key, put_key};
use crate::stick_table::store::{NO_SLOT, SLOTS_PER_LOCK, StoredEntry, shard_of};
use crate::stick_table::{Counts, Cursor, EntryRef, Key, KeyRef, UsedEntry, Visits};
use crate::util::bytes::{Malformed, Reader};
use crate::util::clock::Millis;

/// Record flag: the key has an active stick, whose group and last activity follow.
const ACTIVE: u8 = 1;
/// Record flag: the client has the eviction rank `Visits::Regular`.
const RETURNED: u8 = 2;
/// Record flag: this stick has routed a connection more recently than the other sticks of its
/// client address. Only set for keys that have a `slice`.
const LATEST: u8 = 4;
/// Record flag: no server has answered this UDP client.
const UNANSWERED: u8 = 8;
/// Record flags for the eviction ranks `Connected`, `Twice` and `Reconnected` of [`Visits`]. The
/// rank `Once` has no flag.
const CONNECTED: u8 = 16;
const TWICE: u8 = 32;
const RECONNECTED: u8 = 48;

/// The stick records that the new process of an upgrade has received from the old process.
#[derive(Debug, Default)]
pub struct TableCopy(Vec<Record>);

#[derive(Debug)]
struct Record {
    key: Key,
    flags: u8,
    group: StickId,
    activity: Millis,
}

impl Record {
    fn visits(&self) -> Visits {
        match self.flags & (UNANSWERED | CONNECTED | TWICE | RETURNED) {
            0 => Visits::Once,
            CONNECTED => Visits::Connected,
            RECONNECTED => Visits::Reconnected,
            TWICE => Visits::Twice,
            UNANSWERED => Visits::Unanswered,
            _ => Visits::Regular,
        }
    }
}

impl TableCopy {
    /// Decodes a block of stick records from the old process, and adds them to this copy.
    pub fn read(&mut self, block: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader::new(block);
        while !reader.is_empty() {
            let (key, flags) = (get_key(&mut reader)?, reader.u8()?);
            let (group, activity) = match flags & ACTIVE {
                0 => (0, 0),
                _ => (reader.u32()?, reader.u64()?),
            };
            self.0.push(Record {
                key,
                flags,
                group: StickId(group),
                activity: Millis(activity),
            });
        }
        Ok(())
    }
}

fn put_record(block: &mut Vec<u8>, key: KeyRef<'_>, entry: Option<&Entry>) {
    put_key(block, key);
    let Some(entry) = entry.filter(|entry| entry.state == EntryState::Active) else {
        return block.put_u8(0);
    };
    let is_latest = entry.slice.as_ref().is_some_and(|it| it.newer == NO_SLOT);
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let visits = match entry.visits {
        Visits::Unanswered => UNANSWERED,
        Visits::Connected => CONNECTED,
        Visits::Reconnected => RECONNECTED,
        Visits::Once => 0,
        Visits::Twice => TWICE,
        Visits::Regular => RETURNED,
    };
    block.put_u8(ACTIVE | visits | flag(is_latest, LATEST));
    block.put_u32_le(entry.group.0);
    block.put_u64_le(entry.last_activity.0);
}

/// Methods that the old process calls during an upgrade.
impl Table {
    /// Encodes all sticks and passes them to `send` in blocks. Also starts recording which keys
    /// change, for [`Table::take_changes`].
    pub fn copy_all(&self, mut send: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        for cell in &self.shards {
            cell.lock().changed = Some(HashSet::new());
        }
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            let mut block = Vec::new();
            (_, next) = self.visit(cursor, SLOTS_PER_LOCK, |shard, slot| {
                let entry = &shard.store[slot];
                put_record(&mut block, entry.key(), Some(entry));
                ControlFlow::Continue(())
            });
            if !block.is_empty() {
                send(&block)?;
            }
        }
        Ok(())
    }

    /// Returns one block of records for all keys that have changed since [`Table::copy_all`] began,
    /// and stops recording changes.
    pub fn take_changes(&self) -> Vec<u8> {
        let mut block = Vec::new();
        for cell in &self.shards {
            let mut shard = cell.lock();
            for key in shard.changed.take().unwrap_or_default() {
                let slot = shard.store.find(self.hasher.ip(key.ip), key.as_ref());
                put_record(
                    &mut block,
                    key.as_ref(),
                    slot.map(|slot| &shard.store[slot]),
                );
            }
        }
        block
    }

    pub(super) fn describe_entry(&self, entry: EntryRef) -> Option<UsedEntry> {
        let shard = self.shard_of(entry)?;
        let entry = &shard.store[shard.current(entry)?];
        Some(UsedEntry {
            key: entry.key().to_key(),
            group: entry.group,
            version: 0,
            is_provisional: entry.state != EntryState::Active,
            is_movable: entry.state == EntryState::Provisional,
            visits: entry.visits,
        })
    }
}

/// Methods that the new process calls during an upgrade.
impl Table {
    /// Applies the records received from the old process. Each record replaces any stick with the
    /// same key. A record without a stick, such as one for a key that the old process has removed,
    /// only deletes. No connection may be using the table yet.
    pub fn apply_copy(&self, TableCopy(mut records): TableCopy) {
        // Insert the oldest sticks first, because the idle lists are sorted by activity.
        records.sort_unstable_by_key(|record| record.activity);
        let locate = |key: &Key| {
            let (shard, ip_hash) = self.lock_address(key.ip);
            let slot = shard.store.find(ip_hash, key.as_ref());
            (ip_hash, shard, slot)
        };
        for record in &records {
            let (ip_hash, mut shard, outdated) = locate(&record.key);
            if let Some(slot) = outdated {
                self.discard(&mut shard, slot);
            }
            if record.flags & ACTIVE != 0 {
                let activity = shard.advance(record.activity);
                shard.restore(
                    ip_hash,
                    record.key.as_ref(),
                    record.group,
                    record.visits(),
                    activity,
                );
                self.count_entry(record.group, record.visits());
            }
        }
        for record in records.iter().filter(|record| record.flags & LATEST != 0) {
            if let (_, mut shard, Some(slot)) = locate(&record.key) {
                shard.note_routed(slot);
            }
        }
    }

    /// Adds the old process's counters to this table's, so that statistics continue after an
    /// upgrade.
    pub fn continue_counts(&self, before: Counts) {
        self.shards[0].lock().counts.add_events(before);
    }

    pub(super) fn adopt_entry(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef {
        let (key, ip_hash) = (used.key.as_ref(), self.hasher.ip(used.key.ip));
        let mut shard = self.shards[shard_of(ip_hash)].lock();
        let now = shard.advance(now);
        let slot = match shard.store.find(ip_hash, key) {
            Some(slot) => {
                shard.add_connecting(slot);
                slot
            }
            None => {
                self.count_entry(used.group, used.visits);
                let slot = shard.insert(ip_hash, key, used.group, used.visits, now);
                if !used.is_movable {
                    shard.store[slot].state = EntryState::Pinned;
                }
                slot
            }
        };
        if is_open {
            self.recount(&mut shard, slot, |shard| shard.resume(slot, now));
        }
        shard.entry_ref(slot)
    }

    /// Increments the table's and the group's number of sticks without checking `max_entries`. The
    /// limit only keeps new clients out; clients that already have a group keep it.
    pub(super) fn count_entry(&self, group: StickId, visits: Visits) {
        self.count_of(visits).fetch_add(1, Ordering::Relaxed);
        self.group_counts.add(group, 1);
    }
}
