//! What this node knows about the keys of its own connections: the entry each key uses, how many
//! connections are open on it, and what of that the log knows.

mod entry; // the entry that the connections of one key use

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam_utils::CachePadded;
use tcpffee_raft::ids::{Index, LogTime};

use crate::config::GroupId;
use crate::groups::Connecting;
use crate::groups::StickId;
use crate::net::address::Port;
use crate::stick_table::index::SlotIndex;
use crate::stick_table::route::Assignment;
use crate::stick_table::store::{KeyHasher, SHARDS, shard_of};
use crate::stick_table::{Client, ClientIp, EntryRef, Key, KeyRef, Ticket, Visits};
use crate::util::bell::Bell;
use crate::util::clock::Millis;

use super::lock;
pub(super) use entry::{FALLBACK, Hold, LocalEntry, LogEntry};

/// The most records that are visited under one lock of their shard.
pub(super) const RECORDS_PER_LOCK: u32 = 4096;

/// The records of all keys, in shards by address.
pub(super) struct Records {
    shards: Box<[CachePadded<Mutex<Shard>>]>,
    /// Some record has become due since the last tick. Otherwise the tick locks no shard for first uses.
    has_news: Arc<AtomicBool>,
    hasher: KeyHasher,
}

impl Records {
    pub fn new(bell: &Arc<Bell>) -> Records {
        let (hasher, has_news) = (KeyHasher::default(), Arc::<AtomicBool>::default());
        let shard = |number| Shard {
            bell: Arc::clone(bell),
            ..Shard::new(number, hasher.clone(), Arc::clone(&has_news))
        };
        let shards = (0..SHARDS as u32).map(|it| CachePadded::new(Mutex::new(shard(it))));
        Records {
            shards: shards.collect(),
            has_news,
            hasher,
        }
    }

    pub fn shards(&self) -> impl Iterator<Item = &Mutex<Shard>> {
        self.shards.iter().map(|shard| &**shard)
    }

    /// The number of keys about which this node knows more than its replica.
    pub fn len(&self) -> usize {
        self.shards().map(|shard| lock(shard).len()).sum()
    }

    /// Whether some record has become due since the last call.
    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::Relaxed)
    }

    pub fn shard_of(&self, stick: EntryRef) -> Option<MutexGuard<'_, Shard>> {
        Some(lock(self.shards.get(stick.shard as usize)?))
    }

    /// Locks the shard of a key. Also returns the hash of the key's address.
    pub fn lock_shard(&self, key: KeyRef<'_>) -> (u64, MutexGuard<'_, Shard>) {
        let ip_hash = self.hasher.ip(key.ip);
        (ip_hash, lock(&self.shards[shard_of(ip_hash)]))
    }

    /// The record of a key: its shard, locked, and its slot there.
    pub fn find(&self, key: KeyRef<'_>) -> Option<(MutexGuard<'_, Shard>, u32)> {
        let (ip_hash, shard) = self.lock_shard(key);
        let slot = shard.find(ip_hash, key)?;
        Some((shard, slot))
    }

    /// The same, with a new record if the key has none.
    pub fn find_or_insert(&self, key: KeyRef<'_>) -> (MutexGuard<'_, Shard>, u32) {
        let (ip_hash, mut shard) = self.lock_shard(key);
        let slot = shard.find_or_insert(ip_hash, key);
        (shard, slot)
    }

    /// Visits every slot, free ones included. Each shard is unlocked now and then.
    pub fn for_each_slot(&self, mut visit: impl FnMut(&mut Shard, u32)) {
        for shard in self.shards() {
            for from in (0..).step_by(RECORDS_PER_LOCK as usize) {
                let mut shard = lock(shard);
                for slot in from..shard.slots().min(from + RECORDS_PER_LOCK) {
                    visit(&mut shard, slot);
                }
                if from + RECORDS_PER_LOCK >= shard.slots() {
                    break;
                }
            }
        }
    }
}

/// A lookup that waits for the log's answer.
#[derive(Debug, Default)]
pub(super) struct PendingLookup {
    pub waiters: Vec<Waiter>,
    /// The group proposed for a new key. Until the answer, it counts one more stick.
    pub proposed: Option<Proposed>,
    /// The log could not answer yet: the lookup is to be sent again.
    pub is_deferred: bool,
}

/// A connection that waits for a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub ticket: Ticket,
    pub port: Port,
    /// The group in which the connection has a slot already.
    pub slot_in: Option<GroupId>,
    /// When it gives up. Time in which this process does not run is left out.
    pub until: Millis,
}

/// What a lookup asks for. A record may have one of each kind pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LookupKind {
    /// The entry of the key.
    Key = 0,
    /// The newest entry of the key's address.
    Latest = 1,
}

impl LookupKind {
    pub const ALL: [LookupKind; 2] = [LookupKind::Key, LookupKind::Latest];

    /// The client that a lookup in the record of this key is about.
    pub fn client(self, key: &Key) -> Client<'_> {
        match self {
            LookupKind::Key => Client::Key(key.as_ref()),
            LookupKind::Latest => Client::LatestOf(key.ip),
        }
    }
}

/// One key.
#[derive(Debug)]
pub(super) struct Record {
    pub key: Key,
    pub entry: Option<LocalEntry>,
    /// By [`LookupKind`].
    pub lookups: [Option<PendingLookup>; 2],
    /// Is in the shard's `due` list.
    pub is_due: bool,
}

impl Record {
    fn is_unused(&self) -> bool {
        let is_pending = self.lookups.iter().any(Option::is_some);
        !is_pending && !self.is_due && self.entry.as_ref().is_none_or(LocalEntry::is_unused)
    }
}

/// The records of some addresses.
#[derive(Debug)]
pub(super) struct Shard {
    number: u32,
    index: SlotIndex,
    hasher: KeyHasher,
    slots: Vec<Option<Record>>,
    free: Vec<u32>,
    /// Records with something to report to the log.
    pub due: Vec<u32>,
    /// Records whose first use is reported at the next tick.
    pub first_uses: Vec<u32>,
    /// Shared by all shards: some record has become due since the last tick.
    has_news: Arc<AtomicBool>,
    bell: Arc<Bell>,
    /// Lookups to be sent again.
    pub deferred: Vec<(u32, LookupKind)>,
    /// Keys whose entries in the replica do not count, because the own table has decided about them.
    pub replaced: HashSet<Key>,
    /// Those of them that an operator has removed.
    pub removed: HashSet<Key>,
    next_serial: u64,
    /// The index in the log at which this node last moved an entry of the shard, or gave one up.
    changed_at: Index,
    /// The index of this node's last claim of an entry of the shard.
    pub claimed_at: Index,
}

impl Shard {
    pub fn new(number: u32, hasher: KeyHasher, has_news: Arc<AtomicBool>) -> Shard {
        Shard {
            number,
            index: SlotIndex::default(),
            hasher,
            slots: Vec::new(),
            free: Vec::new(),
            due: Vec::new(),
            first_uses: Vec::new(),
            has_news,
            bell: Arc::default(),
            deferred: Vec::new(),
            replaced: HashSet::new(),
            removed: HashSet::new(),
            next_serial: SHARDS as u64 + u64::from(number),
            changed_at: Index(0),
            claimed_at: Index(0),
        }
    }

    /// This node has moved an entry, or given it up, at this index of the log.
    pub fn note_changed(&mut self, index: Index) {
        self.changed_at = self.changed_at.max(index);
    }

    /// Whether a replica that has applied the log up to `applied` shows this node's own moves and
    /// give-ups. The log's answer may arrive earlier, and its record be removed again.
    pub fn has_own_changes(&self, applied: Index) -> bool {
        applied >= self.changed_at
    }

    /// The hash of an address, for [`Shard::find`].
    pub fn hash_of(&self, ip: ClientIp) -> u64 {
        self.hasher.ip(ip)
    }

    /// The slot of a key's record.
    pub fn find(&self, ip_hash: u64, key: KeyRef<'_>) -> Option<u32> {
        let hash = self.hasher.key(ip_hash, key);
        self.index.find(hash, |slot| {
            let record = self.slots[slot as usize].as_ref();
            record.is_some_and(|record| record.key.as_ref() == key)
        })
    }

    /// The slot of a key's record, which is created if it does not exist.
    pub fn find_or_insert(&mut self, ip_hash: u64, key: KeyRef<'_>) -> u32 {
        if let Some(slot) = self.find(ip_hash, key) {
            return slot;
        }
        let record = Record {
            key: key.to_key(),
            entry: None,
            lookups: [None, None],
            is_due: false,
        };
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(record);
                slot
            }
            None => {
                self.slots.push(Some(record));
                (self.slots.len() - 1) as u32 // there are far fewer connections
            }
        };
        self.index.insert(self.hasher.key(ip_hash, key), slot);
        slot
    }

    pub fn record(&self, slot: u32) -> Option<&Record> {
        self.slots.get(slot as usize)?.as_ref()
    }

    pub fn record_mut(&mut self, slot: u32) -> Option<&mut Record> {
        self.slots.get_mut(slot as usize)?.as_mut()
    }

    pub fn entry(&self, slot: u32) -> Option<&LocalEntry> {
        self.record(slot)?.entry.as_ref()
    }

    pub fn entry_mut(&mut self, slot: u32) -> Option<&mut LocalEntry> {
        self.record_mut(slot)?.entry.as_mut()
    }

    pub fn lookup(&self, slot: u32, kind: LookupKind) -> Option<&PendingLookup> {
        self.record(slot)?.lookups[kind as usize].as_ref()
    }

    /// The key and entry behind a reference, unless the key was assigned again since.
    pub fn referenced(&self, stick: EntryRef) -> Option<(&Key, &LocalEntry)> {
        let record = self.record(stick.slot)?;
        let entry = record.entry.as_ref()?;
        (entry.serial == stick.version).then_some((&record.key, entry))
    }

    /// The same entry, to be changed.
    pub fn referenced_mut(&mut self, stick: EntryRef) -> Option<&mut LocalEntry> {
        let entry = self.entry_mut(stick.slot)?;
        (entry.serial == stick.version).then_some(entry)
    }

    /// Makes a record use another entry from now on. Open connections of the previous one continue,
    /// and hold nothing.
    pub fn assign(
        &mut self,
        slot: u32,
        group: StickId,
        version: Index,
        expires: LogTime,
    ) -> Option<&mut LocalEntry> {
        let serial = self.next_serial;
        self.next_serial += SHARDS as u64;
        let record = self.record_mut(slot)?;
        Some(record.entry.insert(LocalEntry {
            serial,
            group,
            version,
            own: EntryRef::STALE,
            expires,
            known_at: version,
            is_movable: false,
            is_moving: false,
            open: 0,
            connecting: 0,
            activity: LogTime(0),
            sent: LogTime(0),
            acknowledged: LogTime(0),
            is_provisional: false,
            may_be_unanswered: false,
            is_answered: false,
            has_sender: false,
            visits: Visits::Connected,
            is_first_use_due: false,
            hold: Hold::No,
            active_at: Millis(0),
        }))
    }

    /// Gives the record's entry to one more connection.
    pub fn answer(&mut self, slot: u32, created: bool) -> Option<Assignment> {
        let entry = self.entry_mut(slot)?;
        entry.connecting += 1;
        let (group, serial) = (entry.group, entry.serial);
        Some(Assignment {
            group,
            stick: self.reference(slot, serial),
            created,
        })
    }

    pub fn reference(&self, slot: u32, serial: u64) -> EntryRef {
        EntryRef {
            shard: self.number,
            slot,
            version: serial,
        }
    }

    /// Notes that the record has something to report to the log.
    pub fn mark_due(&mut self, slot: u32) {
        // Only the first worker in a tick writes to the shared cache line.
        if !self.has_news.load(Ordering::Relaxed) {
            self.has_news.store(true, Ordering::Relaxed);
            self.bell.ring();
        }
        if let Some(record) = self.record_mut(slot)
            && !record.is_due
        {
            record.is_due = true;
            self.due.push(slot);
        }
    }

    /// Removes the record if it holds nothing worth keeping.
    pub fn remove_if_unused(&mut self, slot: u32) {
        let Some(record) = self.record(slot).filter(|record| record.is_unused()) else {
            return;
        };
        let key = record.key.as_ref();
        let hash = self.hasher.key(self.hasher.ip(key.ip), key);
        self.index.remove(hash, slot);
        self.slots[slot as usize] = None;
        self.free.push(slot);
    }

    /// The number of slots, free ones included.
    pub fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Makes a record use an entry of the log, unless it does already. A fallback entry with the
    /// same group becomes that entry and keeps its connections; one with another group is replaced.
    pub fn use_entry(&mut self, slot: u32, new: LogEntry) {
        let Some(record) = self.record_mut(slot) else {
            return;
        };
        if let Some(entry) = &mut record.entry {
            if entry.version == new.version {
                entry.expires = entry.expires.max(new.expires);
                return;
            }
            if entry.is_fallback() && entry.group == new.group {
                entry.version = new.version;
                entry.own = EntryRef::STALE;
                entry.expires = new.expires;
                entry.acknowledged = LogTime(0);
                entry.is_movable = false;
                entry.is_provisional = new.is_provisional && entry.open == 0;
                entry.may_be_unanswered |= new.is_provisional;
                self.mark_due(slot);
                return;
            }
        }
        if let Some(entry) = self.assign(slot, new.group, new.version, new.expires) {
            entry.is_provisional = new.is_provisional;
            entry.may_be_unanswered = new.is_provisional;
        }
    }
}

/// The group that is proposed for a new key. Its load includes that client meanwhile.
#[derive(Debug)]
pub(super) struct Proposed {
    pub group: StickId,
    pub _connecting: Option<Connecting>,
}

#[cfg(test)]
mod tests {
    use super::entry::LATEST_ACTIVITY;
    use super::*;

    #[test]
    fn activity_is_new_even_if_an_earlier_one_was_reported_with_a_later_time() {
        let mut shard = Shard::new(0, KeyHasher::default(), Arc::default());
        let key = KeyRef {
            ip: crate::stick_table::tests::fixtures::ip(1),
            slice: None,
        };
        let slot = shard.find_or_insert(0, key);
        let entry = shard.assign(slot, StickId(1), Index(7), LogTime(0));
        let entry = entry.expect("the record exists");
        for latest in [2_260, 1_730, u64::MAX, 1_800] {
            entry.note_activity(LogTime(latest));
            assert!(entry.sent < entry.activity && entry.activity.0 >= latest.min(LATEST_ACTIVITY));
            (entry.sent, entry.acknowledged) = (entry.activity, entry.activity);
        }
    }
}
