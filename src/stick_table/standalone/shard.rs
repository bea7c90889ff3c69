//! One shard of the standalone stick table. It keeps its sticks and their linked lists consistent.
//!
//! A shard stores only the ids of groups. The `Table` updates the groups' counters.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use crate::config::ServiceId;
use crate::groups::StickId;
use crate::stick_table::counts::Counts;
use crate::stick_table::history::Cause;
use crate::stick_table::listing::{self, ListedEntry};
use crate::stick_table::store::{KeyHasher, NO_SLOT, SHARDS, SLOTS_PER_LOCK, Store, StoredEntry};
use crate::stick_table::{ClientIp, EntryRef, Key, KeyRef, Settings, Silence, Visits};
use crate::util::clock::Millis;

use super::entry::{Entry, EntryState, Flags, SliceKey};
use super::lists::RoutedLists;
use super::services::{Services, Summaries};

/// One shard of the standalone stick table: all the data that one shard mutex protects.
#[derive(Debug)]
pub(in crate::stick_table) struct Shard {
    pub store: Store<Entry>,
    pub services: Services,
    pub counts: Counts,
    /// A counter that increases whenever the shard changes in a way that affects the save file. The
    /// mere passing of time does not increase it.
    pub changes: u64,
    /// A copy of the table's settings, so that routing needs no lock besides the shard's.
    pub settings: Settings,
    /// The storage slots of sticks that still have to be written to the journal, in the order in
    /// which they were queued.
    pub journal_queue: VecDeque<u32>,
    /// The keys of removed sticks whose removal still has to be written to the journal.
    pub removed: Vec<Key>,
    /// Whether changed and removed sticks are queued for the journal.
    pub is_queueing: bool,
    /// The keys that have changed since an upgrade began to copy the table. `None` at other times.
    pub changed: Option<HashSet<Key>>,
    routed: RoutedLists,
    latest_now: Millis,
    next_version: u64,
    number: u32,
}

impl listing::Shard for Shard {
    type Entry = Entry;

    fn store(&self) -> &Store<Entry> {
        &self.store
    }

    fn of_address(&self, ip_hash: u64, ip: ClientIp) -> impl Iterator<Item = u32> {
        self.routed.of(&self.store, ip_hash, ip)
    }
}

impl Shard {
    pub fn new(
        number: u32,
        hasher: KeyHasher,
        settings: Settings,
        summaries: Arc<Summaries>,
    ) -> Shard {
        Shard {
            store: Store::new(hasher),
            services: Services::new(number as usize, summaries),
            counts: Counts::default(),
            changes: 0,
            settings,
            journal_queue: VecDeque::new(),
            removed: Vec::new(),
            is_queueing: false,
            changed: None,
            routed: RoutedLists::default(),
            latest_now: Millis(0),
            // Offset the versions by the shard's number. They advance in steps of SHARDS, so no two
            // shards use the same version.
            next_version: SHARDS as u64 + u64::from(number),
            number,
        }
    }

    pub fn apply(&mut self, settings: Settings) {
        self.settings = settings;
        self.services.forget_unused();
        self.changes += 1;
    }

    /// Advances the shard's clock to `now`, and returns the shard's time. That time never runs
    /// backwards, although workers read the clock at different moments. This keeps the idle lists
    /// sorted.
    pub fn advance(&mut self, now: Millis) -> Millis {
        self.latest_now = self.latest_now.max(now);
        self.latest_now
    }

    /// Returns the storage slot of the referenced stick, or `None` if the stick has been removed or
    /// reassigned since.
    pub fn current(&self, entry_ref: EntryRef) -> Option<u32> {
        let entry = self.store.get(entry_ref.slot)?;
        let is_same = entry.version == entry_ref.version && entry.state != EntryState::Free;
        is_same.then_some(entry_ref.slot)
    }

    pub fn entry_ref(&self, slot: u32) -> EntryRef {
        EntryRef {
            shard: self.number,
            slot,
            version: self.store[slot].version,
        }
    }

    /// Adds a `Provisional` stick for a key that has no stick, and counts one connection as
    /// connecting. Returns the stick's storage slot.
    pub fn insert(
        &mut self,
        ip_hash: u64,
        key: KeyRef<'_>,
        group: StickId,
        visits: Visits,
        now: Millis,
    ) -> u32 {
        let free = self.store.get(self.store.next_slot());
        let flags = free.map_or_default(|free| free.flags);
        let entry = Entry {
            ip: key.ip,
            slice: key.slice.map(|bytes| {
                Box::new(SliceKey {
                    bytes: bytes.into(),
                    newer: NO_SLOT,
                    older: NO_SLOT,
                })
            }),
            last_activity: now,
            version: self.take_version(),
            group,
            connecting: 1,
            state: EntryState::Provisional,
            flags,
            visits,
            ..Entry::free(NO_SLOT)
        };
        let slot = self.store.insert(ip_hash, entry);
        self.services.count(key.ip.service(), visits);
        if key.slice.is_some() {
            self.routed.push(&mut self.store, slot);
        }
        self.changes += 1;
        slot
    }

    /// Points a stick to another group, and makes it `Provisional` with one connection connecting.
    /// Existing references to the stick become stale. `first` is the eviction rank that a new
    /// client would get. If the stick has expired, its rank is lowered to at most `first`.
    pub fn reassign(&mut self, slot: u32, group: StickId, first: Visits, now: Millis) {
        self.note_change(slot);
        self.leave_idle_list(slot);
        let version = self.take_version();
        let entry = &mut self.store[slot];
        if !entry.is_valid(now, &self.settings.expirations) {
            // Treat the client of an expired stick as new, but never raise its eviction rank. Only
            // a server's answer may lift a client out of `Visits::Unanswered`.
            entry.visits = entry.visits.min(first);
        } else {
            entry.visits = entry.visits_with_connection(now);
        }
        entry.group = group;
        entry.version = version;
        entry.state = EntryState::Provisional;
        entry.flags.set(Flags::UNPROVEN, true);
        entry.flags.set(Flags::TOLERATED, false);
        entry.open = 0;
        entry.connecting = 1;
        entry.last_activity = now;
        entry.stored = false;
        self.changes += 1;
    }

    /// Changes the id by which the stick in `slot` refers to its group. The group itself stays the
    /// same.
    pub fn change_id(&mut self, slot: u32, id: StickId) {
        self.note_change(slot);
        let entry = &mut self.store[slot];
        (entry.group, entry.stored) = (id, false);
        self.changes += 1;
        self.queue_for_journal(slot);
    }

    /// Routes one more connection by an existing stick. If the stick's first connection is still
    /// connecting, the stick becomes `Pinned`: that connection can no longer move it to another
    /// group.
    pub fn join(&mut self, slot: u32) {
        self.add_connecting(slot);
        let entry = &mut self.store[slot];
        if entry.state == EntryState::Provisional {
            entry.state = EntryState::Pinned;
        }
        self.note_routed(slot);
    }

    /// Increments the number of connects in progress for the stick in `slot`.
    pub fn add_connecting(&mut self, slot: u32) {
        if !self.store[slot].visits.is_answered() {
            self.leave_idle_list(slot);
        }
        self.store[slot].connecting += 1;
    }

    /// Marks the stick in `slot` as the most recently routed stick of its client address.
    pub fn note_routed(&mut self, slot: u32) {
        if self.store[slot].slice.is_some() {
            self.note_change(slot);
            self.routed.move_to_front(&mut self.store, slot);
        }
    }

    /// Records that a connection of this stick has been established, and updates the client's
    /// eviction rank.
    pub fn open(&mut self, slot: u32, now: Millis) {
        let visits = self.store[slot].visits_with_connection(now);
        self.open_with(slot, visits.answered(), now);
    }

    /// Moves one of the stick's connections from `connecting` to `open`, because it had already
    /// been established earlier. Unlike the method `open`, this does not count as a new visit for
    /// the client's eviction rank.
    pub fn resume(&mut self, slot: u32, now: Millis) {
        self.open_with(slot, self.store[slot].visits.answered(), now);
    }

    fn open_with(&mut self, slot: u32, visits: Visits, now: Millis) {
        self.note_change(slot);
        self.leave_idle_list(slot);
        self.set_visits(slot, visits);
        let entry = &mut self.store[slot];
        if entry.state != EntryState::Active {
            entry.activate();
            self.changes += 1;
        }
        entry.connecting = entry.connecting.saturating_sub(1);
        entry.open += 1;
        entry.last_activity = now;
        self.queue_for_journal(slot);
    }

    /// Raises the client's eviction rank, because an open connection has carried data in both
    /// directions.
    pub fn note_exchange(&mut self, slot: u32) {
        let entry = &mut self.store[slot];
        if entry.open > 0 {
            entry.flags.set(Flags::TOLERATED, false);
            let visits = entry.visits.exchanged();
            self.set_visits(slot, visits);
            self.queue_for_journal(slot);
        }
    }

    /// Sets a stick's eviction rank. The stick must not be on an idle list, as each rank has its
    /// own list.
    fn set_visits(&mut self, slot: u32, visits: Visits) {
        let entry = &mut self.store[slot];
        if entry.visits != visits {
            entry.visits = visits;
            entry.stored = false; // the new eviction rank must be written to the journal
            self.changes += 1;
        }
    }

    /// Restarts the stick's `expiration` from `now`, without requiring an established connection.
    pub fn prolong(&mut self, slot: u32, now: Millis) {
        self.note_change(slot);
        self.leave_idle_list(slot);
        let entry = &mut self.store[slot];
        entry.last_activity = now;
        if entry.state == EntryState::Lapsed {
            entry.state = EntryState::Active;
            self.changes += 1;
        }
        if entry.is_idle() {
            self.services.push_idle(&mut self.store, slot);
        }
        self.queue_for_journal(slot);
    }

    /// Renews the stick of a UDP session that has delivered datagrams but got no answer. A new
    /// stick becomes `Active`.
    pub fn note_unanswered(&mut self, slot: u32, now: Millis) {
        self.prolong(slot, now);
        let entry = &mut self.store[slot];
        entry.flags.set(Flags::UNPROVEN, false);
        if entry.is_provisional() {
            entry.visits = entry.visits.delivered(true);
            entry.activate();
            self.changes += 1;
            if entry.is_idle() {
                self.services.push_idle(&mut self.store, slot);
            }
            self.queue_for_journal(slot);
        }
    }

    /// Handles a report that an established connection's server has stopped, or resumed,
    /// acknowledging data. In between, the connection is counted as connecting instead of open.
    pub fn note_silence(&mut self, slot: u32, silence: Silence, now: Millis) {
        match silence {
            Silence::Begins => {
                self.add_connecting(slot);
                self.close(slot, now);
            }
            Silence::Lasts => self.prolong(slot, now),
            Silence::Ends => self.resume(slot, now),
        }
    }

    /// Records that an established connection of this stick has ended.
    pub fn close(&mut self, slot: u32, now: Millis) {
        self.note_change(slot);
        let entry = &mut self.store[slot];
        debug_assert!(entry.open > 0, "closed more often than established");
        if entry.open == 0 {
            return;
        }
        entry.open -= 1;
        entry.flags.set(Flags::UNPROVEN, false);
        if entry.open == 0 {
            entry.last_activity = now;
        }
        if entry.is_idle() {
            self.services.push_idle(&mut self.store, slot);
        }
    }

    /// Records that a connection of this stick ended before it was established. Returns `true` if
    /// the stick is no longer needed, in which case the caller must remove it.
    #[must_use]
    pub fn give_up(&mut self, slot: u32) -> bool {
        let entry = &mut self.store[slot];
        debug_assert!(entry.connecting > 0, "more connections ended than started");
        let was_idle = entry.is_idle();
        entry.connecting = entry.connecting.saturating_sub(1);
        if entry.is_idle() && !was_idle {
            // The last session has ended for a UDP client that no server has answered. Use the
            // current time as its last activity, so that the stick goes to the end of the sorted
            // idle list.
            if entry.is_valid(self.latest_now, &self.settings.expirations) {
                entry.last_activity = self.latest_now;
                self.services.push_idle(&mut self.store, slot);
                self.note_change(slot);
            } else {
                entry.state = EntryState::Lapsed;
            }
        }
        let entry = &self.store[slot];
        let is_needed = entry.connecting > 0 || entry.state == EntryState::Active;
        !is_needed
    }

    /// Queues an active stick for the journal, unless its current state is already saved or queued.
    fn queue_for_journal(&mut self, slot: u32) {
        let entry = &mut self.store[slot];
        if entry.stored || entry.state != EntryState::Active || !self.is_queueing {
            return;
        }
        entry.stored = true;
        self.changes += 1;
        if !entry.flags.has(Flags::QUEUED) {
            entry.flags.set(Flags::QUEUED, true);
            self.journal_queue.push_back(slot);
        }
    }

    /// Removes and returns the stick in `slot`, and queues the removal for the journal.
    pub fn remove(&mut self, slot: u32) -> Entry {
        self.note_change(slot);
        self.leave_idle_list(slot);
        if self.store[slot].slice.is_some() {
            self.routed.remove(&mut self.store, slot);
        }
        let entry = self.store.remove(slot);
        self.services.uncount(entry.ip.service(), entry.visits);
        self.store[slot]
            .flags
            .set(Flags::QUEUED, entry.flags.has(Flags::QUEUED));
        if self.is_queueing {
            self.removed.push(entry.key().to_key());
        }
        self.changes += 1;
        entry
    }

    /// Removes one idle stick that has expired. If connects are in progress on that stick, marks it
    /// as `Lapsed` instead. Returns `None` if no stick has expired.
    pub fn expire_first(&mut self, now: Millis) -> Option<Expired> {
        let slot = self
            .services
            .first_expired(now, &self.settings.expirations)?;
        if self.store[slot].connecting == 0 {
            self.counts.expiries += 1;
            let entry = self.remove(slot);
            entry.note_left(Cause::Expired);
            return Some(Expired::Removed(entry.group, entry.visits));
        }
        self.services.remove_idle(&mut self.store, slot);
        self.store[slot].state = EntryState::Lapsed;
        Some(Expired::Lapsed)
    }

    /// Returns the storage slot of the longest-idle stick with this service and eviction rank,
    /// skipping sticks on which a connect is in progress.
    pub fn first_to_evict(&self, service: ServiceId, visits: Visits) -> Option<u32> {
        let idle = std::iter::successors(self.services.first_idle(service, visits), |&slot| {
            let next = self.store[slot].next;
            (next != NO_SLOT).then_some(next)
        });
        let mut idle = idle.take(SLOTS_PER_LOCK);
        idle.find(|&slot| self.store[slot].connecting == 0)
    }

    /// Adds a stick that is `Active` and has no connections. When adding many sticks, sort them by
    /// `activity` first, so that inserting them into the idle lists is fast.
    pub fn restore(
        &mut self,
        ip_hash: u64,
        key: KeyRef<'_>,
        group: StickId,
        visits: Visits,
        activity: Millis,
    ) {
        let slot = self.insert(ip_hash, key, group, visits, activity);
        let entry = &mut self.store[slot];
        entry.connecting = 0;
        entry.state = EntryState::Active;
        if entry.is_idle() {
            self.services.push_idle(&mut self.store, slot);
        }
        self.queue_for_journal(slot);
    }

    fn note_change(&mut self, slot: u32) {
        self.store[slot].flags.set(Flags::COPY, false);
        if let Some(changed) = &mut self.changed {
            changed.insert(self.store[slot].key().to_key());
        }
    }

    fn leave_idle_list(&mut self, slot: u32) {
        if self.store[slot].is_idle() {
            self.services.remove_idle(&mut self.store, slot);
        }
    }

    fn take_version(&mut self) -> u64 {
        self.next_version += SHARDS as u64;
        self.next_version - SHARDS as u64
    }
}

/// What `Shard::expire_first` did with an expired stick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stick_table) enum Expired {
    /// The stick was removed. It had this group and this eviction rank.
    Removed(StickId, Visits),
    /// The stick was kept, because connections that it has routed are still connecting.
    Lapsed,
}
