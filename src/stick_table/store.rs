//! The storage of sticks, for both the standalone and the replicated table. Sticks are sharded by
//! client address. Each stick stays in one storage slot, which is found by the hash of its key.

use std::hash::{BuildHasher, Hasher};
use std::ops::{Index, IndexMut};

use foldhash::quality::SeedableRandomState;

use crate::groups::StickId;

use super::index::SlotIndex;
use super::key::{ClientIp, KeyRef};

/// Number of shards in a stick table. All sticks of one client address are in the same shard.
pub(super) const SHARDS: usize = 64;

/// Maximum number of storage slots that one operation scans while it holds a shard's lock.
pub(super) const SLOTS_PER_LOCK: usize = 4096;

/// Number of storage slots that are allocated together as one page. Adding a page copies no sticks,
/// and slots that were never used cost no resident memory.
pub(super) const PAGE_SLOTS: usize = 1024;

/// The slot number that means "no slot", for example at the end of a linked list.
pub(super) const NO_SLOT: u32 = u32::MAX;

/// Hashes keys and client addresses, with a different random seed in each process.
#[derive(Clone, Debug)]
pub(super) struct KeyHasher(SeedableRandomState);

impl Default for KeyHasher {
    /// Creates a hasher with a random seed. Unit tests use a fixed seed, so that failures can be
    /// reproduced.
    fn default() -> KeyHasher {
        KeyHasher(match cfg!(test) {
            true => SeedableRandomState::fixed(),
            false => SeedableRandomState::random(),
        })
    }
}

impl KeyHasher {
    pub fn ip(&self, ip: ClientIp) -> u64 {
        let mut hasher = self.0.build_hasher();
        hasher.write_u128(u128::from_ne_bytes(ip.octets()));
        hasher.finish()
    }

    /// Returns the hash of a whole key. `ip_hash` must be the hash of the key's address.
    pub fn key(&self, ip_hash: u64, key: KeyRef<'_>) -> u64 {
        let Some(slice) = key.slice else {
            return ip_hash;
        };
        let mut hasher = self.0.build_hasher();
        hasher.write_u64(ip_hash);
        hasher.write(slice);
        hasher.finish()
    }

    /// Returns the hash of a whole key, for callers that do not have the hash of its address yet.
    pub fn whole_key(&self, key: KeyRef<'_>) -> u64 {
        self.key(self.ip(key.ip), key)
    }
}

/// Returns the shard for an address with this hash, from the hash's low bits. [`SlotIndex`] uses
/// the upper 32 bits.
pub(super) fn shard_of(ip_hash: u64) -> usize {
    ip_hash as usize % SHARDS
}

/// The content of a storage slot: either a stick, or a link in the list of free slots.
pub(super) trait StoredEntry {
    /// Creates the content of a free storage slot, which links to the free slot `next`.
    fn free(next: u32) -> Self;
    /// Returns the link to the next free slot if this slot is free, or `None` if it holds a stick.
    fn next_free(&self) -> Option<u32>;
    fn key(&self) -> KeyRef<'_>;
    fn group(&self) -> StickId;
}

/// Stores the sticks of one shard. A stick keeps its storage slot as long as it exists.
#[derive(Debug)]
pub(super) struct Store<E> {
    pages: Vec<Vec<E>>,
    used_slots: u32,
    first_free: u32,
    index: SlotIndex,
    hasher: KeyHasher,
}

impl<E: StoredEntry> Store<E> {
    pub fn new(hasher: KeyHasher) -> Store<E> {
        Store {
            pages: Vec::new(),
            used_slots: 0,
            first_free: NO_SLOT,
            index: SlotIndex::default(),
            hasher,
        }
    }

    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Returns how many storage slots have ever been used. Every slot number is below this value.
    pub fn slots(&self) -> u32 {
        self.used_slots
    }

    /// Returns all storage slots, in pages of [`PAGE_SLOTS`].
    pub fn pages(&self) -> &[Vec<E>] {
        &self.pages
    }

    /// Returns the content of a storage slot, even a free one. Returns `None` if the slot does not
    /// exist.
    pub fn get(&self, slot: u32) -> Option<&E> {
        let page = self.pages.get(slot as usize / PAGE_SLOTS)?;
        page.get(slot as usize % PAGE_SLOTS)
    }

    /// Returns the storage slot of the stick with this key, even if the stick has expired.
    pub fn find(&self, ip_hash: u64, key: KeyRef<'_>) -> Option<u32> {
        let hash = self.hasher.key(ip_hash, key);
        self.index.find(hash, |slot| self[slot].key() == key)
    }

    /// Returns the storage slot that the next `insert` will use.
    pub fn next_slot(&self) -> u32 {
        match self.first_free {
            NO_SLOT => self.used_slots,
            slot => slot,
        }
    }

    /// Adds a stick and returns its storage slot. No stick with the same key may exist yet.
    pub fn insert(&mut self, ip_hash: u64, entry: E) -> u32 {
        debug_assert!(entry.next_free().is_none(), "a free slot is no entry");
        let hash = self.hasher.key(ip_hash, entry.key());
        let slot = self.next_slot();
        if slot == self.used_slots {
            assert!(slot < NO_SLOT, "a shard never has 4 billion entries");
            if (slot as usize).is_multiple_of(PAGE_SLOTS) {
                self.pages.push(Vec::with_capacity(PAGE_SLOTS));
            }
            let last = self.pages.last_mut();
            last.expect("the first slot of a page adds it").push(entry);
            self.used_slots += 1;
        } else {
            self.first_free = self[slot].next_free().unwrap_or(NO_SLOT);
            self[slot] = entry;
        }
        self.index.insert(hash, slot);
        slot
    }

    /// Removes and returns the stick in `slot`, and frees the slot.
    pub fn remove(&mut self, slot: u32) -> E {
        let free = E::free(self.first_free);
        let entry = std::mem::replace(&mut self[slot], free);
        debug_assert!(entry.next_free().is_none(), "removed twice");
        self.first_free = slot;
        self.index.remove(self.hasher.whole_key(entry.key()), slot);
        entry
    }
}

impl<E> Index<u32> for Store<E> {
    type Output = E;
    fn index(&self, slot: u32) -> &E {
        &self.pages[slot as usize / PAGE_SLOTS][slot as usize % PAGE_SLOTS]
    }
}

/// Gives mutable access to a storage slot. The caller must not change the stick's key, because the
/// hash index would not be updated.
impl<E> IndexMut<u32> for Store<E> {
    fn index_mut(&mut self, slot: u32) -> &mut E {
        &mut self.pages[slot as usize / PAGE_SLOTS][slot as usize % PAGE_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stick_table::tests::fixtures::key;

    /// A minimal slot content for tests: a key, or the number of the next free slot.
    #[derive(Clone, Copy, Debug)]
    enum Numbered {
        Free(u32),
        Entry(KeyRef<'static>),
    }

    impl StoredEntry for Numbered {
        fn free(next: u32) -> Numbered {
            Numbered::Free(next)
        }

        fn next_free(&self) -> Option<u32> {
            match *self {
                Numbered::Free(next) => Some(next),
                Numbered::Entry(_) => None,
            }
        }

        fn key(&self) -> KeyRef<'_> {
            match *self {
                Numbered::Free(_) => panic!("a free slot has no key"),
                Numbered::Entry(key) => key,
            }
        }

        fn group(&self) -> StickId {
            StickId(0)
        }
    }

    fn insert(store: &mut Store<Numbered>, number: u32) -> u32 {
        let ip_hash = store.hasher().ip(key(number).ip);
        store.insert(ip_hash, Numbered::Entry(key(number)))
    }

    fn find(store: &Store<Numbered>, number: u32) -> Option<u32> {
        store.find(store.hasher().ip(key(number).ip), key(number))
    }

    #[test]
    fn free_slots_are_used_before_new_ones() {
        let mut store = Store::new(KeyHasher::default());
        let slots: Vec<u32> = (0..3 * PAGE_SLOTS as u32)
            .map(|number| insert(&mut store, number))
            .collect();
        assert_eq!(slots, (0..3 * PAGE_SLOTS as u32).collect::<Vec<_>>());
        for slot in [5, 2000, 7] {
            store.remove(slot);
        }
        let again: Vec<u32> = (0..4)
            .map(|number| insert(&mut store, 10_000 + number))
            .collect();
        assert_eq!(again, [7, 2000, 5, 3 * PAGE_SLOTS as u32]);
        assert!(store.get(store.slots()).is_none());
    }

    #[test]
    fn every_entry_is_found_while_others_come_and_go() {
        let mut store = Store::new(KeyHasher::default());
        let count = 100_000;
        for number in 0..count {
            assert_eq!(insert(&mut store, number), number);
        }
        for slot in (0..count).step_by(2) {
            store.remove(slot);
        }
        for number in 0..count {
            let expected = (number % 2 == 1).then_some(number);
            assert_eq!(find(&store, number), expected);
        }
        for slot in (1..count).step_by(2) {
            store.remove(slot);
        }
        assert!((0..count).all(|number| find(&store, number).is_none()));
    }
}
