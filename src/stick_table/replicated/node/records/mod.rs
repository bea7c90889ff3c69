//! This node's local state for the keys of its connections. The *record* of a key has the stick
//! that the key uses, the number of connections, and what has been reported to the log.

mod entry;
mod placed; // the sticks that this node has placed, and no connection has used yet // the local state of the stick that one key's connections use

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam_utils::CachePadded;
use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::Connecting;
use crate::groups::StickId;
use crate::net::address::Port;
use crate::stick_table::Assignment;
use crate::stick_table::index::SlotIndex;
use crate::stick_table::store::{KeyHasher, SHARDS, shard_of};
use crate::stick_table::{Client, ClientIp, EntryRef, Key, KeyRef, Ticket, Visits};
use crate::util::bell::Bell;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

pub(super) use entry::{FALLBACK, LocalEntry, LogEntry, Retention};

/// The maximum number of records that are visited before their shard's lock is released again.
pub(super) const RECORDS_PER_LOCK: u32 = 4096;

/// This node's local state for each key that has connections, pending lookups or unreported
/// activity. It is sharded by client address.
pub(super) struct Records {
    shards: Box<[CachePadded<Mutex<Shard>>]>,
    /// Whether any record has got something to report since the last tick. If not, the tick skips
    /// locking the shards to look for newly used sticks.
    has_new_reports: Arc<AtomicBool>,
    hasher: KeyHasher,
}

impl Records {
    pub fn new(bell: &Arc<Bell>) -> Records {
        let (hasher, has_new_reports) = (KeyHasher::default(), Arc::<AtomicBool>::default());
        let shard = |number| Shard {
            bell: Arc::clone(bell),
            ..Shard::new(number, hasher.clone(), Arc::clone(&has_new_reports))
        };
        let shards = (0..SHARDS as u32).map(|it| CachePadded::new(Mutex::new(shard(it))));
        Records {
            shards: shards.collect(),
            has_new_reports,
            hasher,
        }
    }

    pub fn shards(&self) -> impl Iterator<Item = &Mutex<Shard>> {
        self.shards.iter().map(|shard| &**shard)
    }

    /// Returns the number of keys for which this node keeps a record.
    pub fn len(&self) -> usize {
        self.shards().map(|shard| shard.locked().len()).sum()
    }

    /// Returns whether any record has got something to report since the last call, and clears that
    /// flag.
    pub fn take_has_new_reports(&self) -> bool {
        self.has_new_reports.swap(false, Ordering::Relaxed)
    }

    pub fn shard_of(&self, stick: EntryRef) -> Option<MutexGuard<'_, Shard>> {
        Some(self.shards.get(stick.shard as usize)?.locked())
    }

    /// Locks the shard that `key` belongs to. Returns the hash of the key's address, and the locked
    /// shard.
    pub fn lock_shard(&self, key: KeyRef<'_>) -> (u64, MutexGuard<'_, Shard>) {
        let ip_hash = self.hasher.ip(key.ip);
        (ip_hash, self.shards[shard_of(ip_hash)].locked())
    }

    /// Finds the record of `key`. Returns its locked shard and its position in that shard, or
    /// `None` if the key has no record.
    pub fn find(&self, key: KeyRef<'_>) -> Option<(MutexGuard<'_, Shard>, u32)> {
        let (ip_hash, shard) = self.lock_shard(key);
        let slot = shard.find(ip_hash, key)?;
        Some((shard, slot))
    }

    /// Returns whether connections on this node use or have just used a stick of `key` that passes `test`.
    pub fn has_entry(&self, key: KeyRef<'_>, test: impl FnOnce(&LocalEntry) -> bool) -> bool {
        self.find(key)
            .is_some_and(|(shard, slot)| shard.entry(slot).is_some_and(test))
    }

    /// Finds the record of `key`, and creates it if necessary. Returns its locked shard and its
    /// position in that shard.
    pub fn find_or_insert(&self, key: KeyRef<'_>) -> (MutexGuard<'_, Shard>, u32) {
        let (ip_hash, mut shard) = self.lock_shard(key);
        let slot = shard.find_or_insert(ip_hash, key);
        (shard, slot)
    }

    /// Calls `visit` for every record position in every shard, including unused positions. The
    /// shard's lock is released after every [`RECORDS_PER_LOCK`] positions.
    pub fn for_each_slot(&self, mut visit: impl FnMut(&mut Shard, u32)) {
        for shard in self.shards() {
            for from in (0..).step_by(RECORDS_PER_LOCK as usize) {
                let mut shard = shard.locked();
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

/// A lookup of a client's group that the log has not answered yet, with the connections that wait
/// for it.
#[derive(Debug, Default)]
pub(super) struct PendingLookup {
    pub waiters: Vec<Waiter>,
    /// The group proposed in case the client is new. That group's stick count includes the client
    /// until the answer arrives.
    pub proposed: Option<Proposed>,
    /// Whether the lookup must be sent again later, because it could not be answered yet.
    pub is_deferred: bool,
}

/// A connection that waits for the log to return its group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub ticket: Ticket,
    pub port: Port,
    /// The group in which the connection has already reserved room under `max_connections`, if any.
    pub slot_in: Option<StickId>,
    /// The time at which the connection stops waiting, by the clock that excludes pauses of the
    /// process.
    pub until: Millis,
    /// Whether the connection waits for another group than the one in the client's stick.
    pub is_leaving: bool,
}

/// How a lookup identifies its client. A key's record can have one pending lookup of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LookupKind {
    /// Looks up the stick with exactly this key.
    Key = 0,
    /// Looks up the newest stick of the key's IP address, as described for `ClientKey::LatestOf`.
    Latest = 1,
}

impl LookupKind {
    pub const ALL: [LookupKind; 2] = [LookupKind::Key, LookupKind::Latest];

    /// Returns the client that a lookup of this kind for `key` refers to.
    pub fn client(self, key: &Key) -> Client<'_> {
        match self {
            LookupKind::Key => Client::Key(key.as_ref()),
            LookupKind::Latest => Client::LatestOf(key.ip),
        }
    }
}

/// This node's local state for one client key: the stick in use, and the pending lookups.
#[derive(Debug)]
pub(super) struct Record {
    pub key: Key,
    pub entry: Option<LocalEntry>,
    /// The key's pending lookups, indexed by [`LookupKind`].
    pub lookups: [Option<PendingLookup>; 2],
    /// Whether the record is in [`Shard::due`], the list of records with something to report.
    pub is_due: bool,
}

impl Record {
    fn is_unused(&self) -> bool {
        let is_pending = self.lookups.iter().any(Option::is_some);
        !is_pending && !self.is_due && self.entry.as_ref().is_none_or(LocalEntry::is_unused)
    }
}

/// One separately locked part of this node's per-key records. All keys of one IP address are in the
/// same shard.
#[derive(Debug)]
pub(super) struct Shard {
    number: u32,
    index: SlotIndex,
    hasher: KeyHasher,
    slots: Vec<Option<Record>>,
    free: Vec<u32>,
    /// The positions of the records that have something to report to the log.
    pub due: Vec<u32>,
    /// The positions of the records whose first established connection must be reported at the next
    /// tick.
    pub first_uses: Vec<u32>,
    /// Whether any record has got something to report since the last tick. All shards share this
    /// flag.
    has_new_reports: Arc<AtomicBool>,
    bell: Arc<Bell>,
    /// The lookups that must be sent again, each as its record's position and its kind.
    pub deferred: Vec<(u32, LookupKind)>,
    /// The keys whose sticks in the replica are superseded: while there was no leader, the fallback
    /// table took over these keys.
    pub replaced: HashSet<Key>,
    placed: placed::Placed,
    next_serial: u64,
    /// The log index at which this node last reported, moved or removed a stick of this shard.
    changed_at: Index,
    /// The log index that the replica must reach before this shard's clients are routed by it. At
    /// that index, this node last claimed a stick, or removed one after a hang-up.
    pub outdated_before: Index,
}

impl Shard {
    pub fn new(number: u32, hasher: KeyHasher, has_new_reports: Arc<AtomicBool>) -> Shard {
        Shard {
            number,
            index: SlotIndex::default(),
            hasher,
            slots: Vec::new(),
            free: Vec::new(),
            due: Vec::new(),
            first_uses: Vec::new(),
            has_new_reports,
            bell: Arc::default(),
            deferred: Vec::new(),
            replaced: HashSet::new(),
            placed: placed::Placed::new(),
            next_serial: SHARDS as u64 + u64::from(number),
            changed_at: Index(0),
            outdated_before: Index(0),
        }
    }

    /// Records that the log has applied this node's report, move or removal of a stick at `index`.
    pub fn note_changed(&mut self, index: Index) {
        self.changed_at = self.changed_at.max(index);
    }

    /// Returns whether a replica at log index `applied` includes this node's reports, moves and
    /// removals of this shard's sticks. The log's answer can arrive before the replica
    /// changes. This is tracked per shard, because the key's own record may be gone by then.
    pub fn has_own_changes(&self, applied: Index) -> bool {
        applied >= self.changed_at
    }

    /// Returns the hash of an address, to pass to [`Shard::find`].
    pub fn hash_of(&self, ip: ClientIp) -> u64 {
        self.hasher.ip(ip)
    }

    /// Returns the position of the key's record in this shard, if the key has a record.
    pub fn find(&self, ip_hash: u64, key: KeyRef<'_>) -> Option<u32> {
        let hash = self.hasher.key(ip_hash, key);
        self.index.find(hash, |slot| {
            let record = self.slots[slot as usize].as_ref();
            record.is_some_and(|record| record.key.as_ref() == key)
        })
    }

    /// Returns the position of the key's record in this shard, and creates the record if necessary.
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
                (self.slots.len() - 1) as u32 // fits: a node has far fewer than 2^32 connections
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

    /// Returns the key and the local stick that a connection's reference points to. Returns `None`
    /// if the key has got another stick since.
    pub fn referenced(&self, stick: EntryRef) -> Option<(&Key, &LocalEntry)> {
        let record = self.record(stick.slot)?;
        let entry = record.entry.as_ref()?;
        (entry.serial == stick.version).then_some((&record.key, entry))
    }

    /// Returns the local stick that a connection's reference points to, for changing it. Returns
    /// `None` if the key has got another stick since.
    pub fn referenced_mut(&mut self, stick: EntryRef) -> Option<&mut LocalEntry> {
        let entry = self.entry_mut(stick.slot)?;
        (entry.serial == stick.version).then_some(entry)
    }

    /// Gives the record in `slot` a new stick, and returns it. Open connections of the previous
    /// stick continue, but their references become stale, so they no longer keep any stick alive.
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
            is_renewed_by_lookup: false,
            is_unproven: false,
            is_tolerated: false,
            has_exchanged: false,
            is_placed: false,
            retention: Retention::No,
            active_at: Millis(0),
        }))
    }

    /// Assigns the stick of the record in `slot` to a new connection, and returns the assignment.
    /// The connection is counted as still connecting.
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
        // Read the flag before writing it, so that only the first worker in each tick writes to the
        // shared cache line.
        if !self.has_new_reports.load(Ordering::Relaxed) {
            self.has_new_reports.store(true, Ordering::Relaxed);
            self.bell.ring();
        }
        if let Some(record) = self.record_mut(slot)
            && !record.is_due
        {
            record.is_due = true;
            self.due.push(slot);
        }
    }

    /// Removes the record in `slot` if it has no connections, no pending lookups and nothing to
    /// report.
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

    /// Returns the number of record positions in this shard, including unused positions.
    pub fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    /// Returns the number of records in this shard.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Makes the record in `slot` use the log's stick `new`.
    ///
    /// If the record's current stick belongs to the fallback table and has the same group, its
    /// connections carry over to `new`. Any other stick is replaced, unless it has the same version
    /// as `new`.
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

/// The group proposed to the log for a new client. While this value exists, the group's load
/// includes that client.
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
