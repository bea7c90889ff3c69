//! Linked lists that order a shard's sticks. Idle sticks are ordered by their last activity, and
//! the sticks of one client address by when they were last routed. The links are stored in the
//! sticks.

use crate::stick_table::ClientIp;
use crate::stick_table::index::SlotIndex;
use crate::stick_table::store::{NO_SLOT, Store};
use crate::util::clock::Millis;

use super::entry::{Entry, SliceKey};

/// The time that [`IdleList::oldest`] returns for an empty list. It is later than any real time.
pub(in crate::stick_table) const NEVER: Millis = Millis(u64::MAX);

/// A doubly linked list of idle sticks, sorted by `last_activity` with the oldest first. The links
/// are the sticks' `prev` and `next` fields.
#[derive(Debug)]
pub(in crate::stick_table) struct IdleList {
    head: u32,
    tail: u32,
    /// The storage slot at which the search for the next out-of-order insertion starts. It is at or
    /// near the previous such insertion.
    finger: u32,
    oldest: Millis,
}

impl Default for IdleList {
    fn default() -> IdleList {
        IdleList {
            head: NO_SLOT,
            tail: NO_SLOT,
            finger: NO_SLOT,
            oldest: NEVER,
        }
    }
}

impl IdleList {
    /// Returns the storage slot of the stick that has been idle longest.
    pub fn first(&self) -> Option<u32> {
        (self.head != NO_SLOT).then_some(self.head)
    }

    /// Returns the oldest `last_activity` on the list, or [`NEVER`] if the list is empty.
    pub fn oldest(&self) -> Millis {
        self.oldest
    }

    /// Inserts a stick so that the list stays sorted by `last_activity`. Except during an import,
    /// the stick goes to the end.
    pub fn push(&mut self, store: &mut Store<Entry>, slot: u32) {
        let activity = store[slot].last_activity;
        let (mut prev, mut next) = (self.tail, NO_SLOT);
        if store
            .get(prev)
            .is_some_and(|last| last.last_activity > activity)
        {
            next = self.successor(store, activity);
            (prev, self.finger) = (store[next].prev, slot);
            store[next].prev = slot;
        } else {
            self.tail = slot;
        }
        if prev == NO_SLOT {
            (self.head, self.oldest) = (slot, activity);
        } else {
            store[prev].next = slot;
        }
        let entry = &mut store[slot];
        (entry.prev, entry.next) = (prev, next);
    }

    /// Returns the storage slot before which a stick with this `activity` must be inserted. The
    /// list's last stick must be newer than `activity`. The search starts at the previous
    /// out-of-order insertion. It is short, because imported sticks arrive sorted by time.
    fn successor(&self, store: &Store<Entry>, activity: Millis) -> u32 {
        let mut at = if self.finger == NO_SLOT {
            self.tail
        } else {
            self.finger
        };
        while store[at].last_activity < activity {
            at = store[at].next;
        }
        while store
            .get(store[at].prev)
            .is_some_and(|it| it.last_activity > activity)
        {
            at = store[at].prev;
        }
        at
    }

    pub fn remove(&mut self, store: &mut Store<Entry>, slot: u32) {
        let entry = &mut store[slot];
        let (prev, next) = (entry.prev, entry.next);
        entry.prev = NO_SLOT;
        entry.next = NO_SLOT;
        if self.finger == slot {
            self.finger = next;
        }
        if next == NO_SLOT {
            self.tail = prev;
        } else {
            store[next].prev = prev;
        }
        if prev == NO_SLOT {
            self.head = next;
            self.oldest = store.get(next).map_or(NEVER, |entry| entry.last_activity);
        } else {
            store[prev].next = next;
        }
    }
}

/// For each client address, a linked list of its sticks whose keys have a `slice` (such as bytes
/// from a first message). The stick that most recently routed a connection comes first.
#[derive(Debug, Default)]
pub(in crate::stick_table) struct RoutedLists {
    /// Maps each client address to the storage slot at the head of its list.
    first: SlotIndex,
}

impl RoutedLists {
    /// Returns the storage slots on this address's list, starting with the most recently routed
    /// stick.
    pub fn of<'s>(
        &self,
        store: &'s Store<Entry>,
        ip_hash: u64,
        ip: ClientIp,
    ) -> impl Iterator<Item = u32> + use<'s> {
        let first = self.first.find(ip_hash, |slot| store[slot].ip == ip);
        std::iter::successors(first, |&slot| {
            let older = store[slot].slice.as_ref()?.older;
            (older != NO_SLOT).then_some(older)
        })
    }

    /// Inserts a stick at the front of its client address's list.
    pub fn push(&mut self, store: &mut Store<Entry>, slot: u32) {
        let ip = store[slot].ip;
        let ip_hash = store.hasher().ip(ip);
        let before = self.first.find(ip_hash, |other| store[other].ip == ip);
        if let Some(before) = before {
            self.first.replace(ip_hash, before, slot);
            slice_key(store, before).newer = slot;
        } else {
            self.first.insert(ip_hash, slot);
        }
        let own = slice_key(store, slot);
        own.newer = NO_SLOT;
        own.older = before.unwrap_or(NO_SLOT);
    }

    pub fn remove(&mut self, store: &mut Store<Entry>, slot: u32) {
        let own = slice_key(store, slot);
        let (newer, older) = (own.newer, own.older);
        if older != NO_SLOT {
            slice_key(store, older).newer = newer;
        }
        if newer != NO_SLOT {
            slice_key(store, newer).older = older;
            return;
        }
        let ip_hash = store.hasher().ip(store[slot].ip);
        if older == NO_SLOT {
            self.first.remove(ip_hash, slot);
        } else {
            self.first.replace(ip_hash, slot, older);
        }
    }

    /// Moves a stick that was just routed to the front of its client address's list.
    pub fn move_to_front(&mut self, store: &mut Store<Entry>, slot: u32) {
        if slice_key(store, slot).newer != NO_SLOT {
            self.remove(store, slot);
            self.push(store, slot);
        }
    }
}

fn slice_key(store: &mut Store<Entry>, slot: u32) -> &mut SliceKey {
    let slice = store[slot].slice.as_deref_mut();
    slice.expect("only entries with a slice are on these lists")
}
