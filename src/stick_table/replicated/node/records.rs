//! What this node knows about the keys of its own connections: the entry each key uses, how many
//! connections are open on it, and what of that the log knows.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tcpffee_raft::ids::{Index, LogTime};

use crate::config::GroupId;
use crate::groups::StickId;
use crate::net::address::Port;
use crate::stick_table::index::SlotIndex;
use crate::stick_table::route::Assignment;
use crate::stick_table::store::{KeyHasher, SHARDS};
use crate::stick_table::{Client, EntryRef, Key, KeyRef, Silence, Ticket, UsedEntry, Visits};
use crate::util::clock::Millis;

/// The version of entries that this node assigned without a leader: the log does not know them.
pub(super) const FALLBACK: Index = Index(0);

/// The limit of activity times reported before anything is known of the log's time. It leaves room
/// for later activity.
const LATEST_ACTIVITY: u64 = u64::MAX / 2;

/// The entry that a record's connections use.
#[derive(Clone, Debug)]
pub(super) struct LocalEntry {
    /// Identifies this assignment in a [`EntryRef`]: a later one of the same key has another.
    pub serial: u64,
    pub group: StickId,
    /// The entry's version in the log, or [`FALLBACK`].
    pub version: Index,
    /// The entry in the own table that counts the same connections. Only for a fallback entry.
    pub own: EntryRef,
    /// When it expires, by the log's last answer to this node.
    pub expires: LogTime,
    /// The last index of the log that this node knew when a connection was last given the entry.
    pub known_at: Index,
    /// One connection of this node created it, and no other was given it: it may be moved.
    pub is_movable: bool,
    /// A move or a give-up is on its way to the log. Until then new connections ask the log.
    pub is_moving: bool,
    /// Established connections.
    pub open: u32,
    /// Connections that were given the entry and are still connecting.
    pub connecting: u32,
    /// The log's time at the last activity, or later. 0: nothing was ever connected or delivered.
    pub activity: LogTime,
    /// The activity that was last sent to the log.
    pub sent: LogTime,
    /// The activity that the log has acknowledged.
    pub acknowledged: LogTime,
    /// As far as the log knows, nothing was ever connected on the entry.
    pub is_provisional: bool,
    /// The log may count the client as unanswered.
    pub may_be_unanswered: bool,
    /// One of this node's connections was established.
    pub is_answered: bool,
    /// One of those that count as `connecting` may be a session that delivers without an answer.
    pub has_sender: bool,
    /// The log has at least these, or was told of them. That is not repeated if it gets lost: the
    /// client's next record reports it again.
    pub visits: Visits,
    /// Its first connection is established, and no report has been queued since.
    pub is_first_use_due: bool,
    pub hold: Hold,
    /// When a connection was last established or shared its activity, by this node's clock.
    pub active_at: Millis,
}

/// Whether the log holds an entry for this node, so that it does not expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    No,
    /// A hold or a release is on its way to the log.
    Changing,
    /// It may or may not: an answer was lost. The next report is a hold or a release.
    Unknown,
    Yes,
}

impl LocalEntry {
    /// Whether no connection uses it and the log knows all there is to know.
    fn is_unused(&self) -> bool {
        let has_connections = self.open > 0 || self.connecting > 0 || self.hold != Hold::No;
        let is_reported = self.is_fallback() || self.acknowledged >= self.activity;
        !self.is_moving && !has_connections && is_reported
    }

    /// A connection is active. `latest` is the latest that the log's time may be.
    ///
    /// Without a leader the log's time stands still and `latest` runs ahead of it. A later, smaller
    /// `latest` must still count as new activity, so the time is raised above what was sent before.
    pub fn note_activity(&mut self, latest: LogTime) {
        let latest = latest.0.min(LATEST_ACTIVITY);
        let unsent = match self.is_fallback() {
            true => 0,
            false => self.sent.max(self.acknowledged).0.saturating_add(1),
        };
        self.activity = LogTime(self.activity.0.max(latest).max(unsent));
    }

    /// Whether only UDP sessions without an answer are known to have used it.
    pub fn is_unanswered(&self) -> bool {
        self.may_be_unanswered && !self.is_answered
    }

    /// A connection does not count as `connecting` any more.
    pub fn end_connecting(&mut self) {
        self.connecting = self.connecting.saturating_sub(1);
        self.has_sender &= self.connecting > 0;
    }

    /// While its server is silent, an established connection counts as one that is being made.
    pub fn count_silence(&mut self, silence: Silence) {
        let (from, to) = match silence {
            Silence::Begins => (&mut self.open, &mut self.connecting),
            Silence::Lasts => return,
            Silence::Ends => (&mut self.connecting, &mut self.open),
        };
        *from = from.saturating_sub(1);
        *to += 1;
    }

    /// The entry for another table.
    pub fn describe(&self, key: &Key) -> UsedEntry {
        UsedEntry {
            key: key.clone(),
            group: self.group,
            version: self.version.0,
            is_provisional: self.is_provisional,
            is_movable: self.is_movable,
            visits: if self.is_unanswered() {
                Visits::Unanswered
            } else {
                self.visits
            },
        }
    }

    /// Whether the connection that was given this answer may move the entry.
    pub fn is_movable_by(&self, answer: Assignment) -> bool {
        answer.created && self.is_movable && self.connecting == 1
    }

    /// Whether the log holds the entry although no connection is open on it any more.
    pub fn is_held_needlessly(&self) -> bool {
        self.open == 0 && self.hold == Hold::Yes
    }

    /// Whether this node assigned the group without a leader.
    pub fn is_fallback(&self) -> bool {
        self.version == FALLBACK
    }
}

/// A lookup that waits for the log's answer.
#[derive(Debug, Default)]
pub(super) struct PendingLookup {
    pub waiters: Vec<Waiter>,
    /// The group proposed for a new key. Until the answer, it counts one more stick.
    pub proposed: Option<StickId>,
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
    /// Lookups to be sent again.
    pub deferred: Vec<(u32, LookupKind)>,
    /// Keys whose entries in the replica do not count, because the own table has decided about them.
    pub replaced: HashSet<Key>,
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
            deferred: Vec::new(),
            replaced: HashSet::new(),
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
}

#[cfg(test)]
mod tests {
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
