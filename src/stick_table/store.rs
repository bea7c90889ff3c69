//! Where both tables keep their entries: in shards by client address, in slots that never move,
//! found by the hash of the key.

use std::hash::{BuildHasher, Hasher};
use std::ops::{Index, IndexMut};

use foldhash::quality::SeedableRandomState;

use crate::groups::StickId;

use super::index::SlotIndex;
use super::key::{ClientIp, KeyRef};

/// Shards of a table. All entries of one address are in one shard.
pub(super) const SHARDS: usize = 64;

/// Most slots that are looked at while a shard is locked.
pub(super) const SLOTS_PER_LOCK: usize = 4096;

/// Slots that are allocated at once. Adding them copies nothing, and those never used cost no
/// resident memory.
pub(super) const PAGE_SLOTS: usize = 1024;

/// In place of a slot number: none.
pub(super) const NO_SLOT: u32 = u32::MAX;

/// Hashes keys and addresses, with a seed of its own in each process.
#[derive(Clone, Debug)]
pub(super) struct KeyHasher(SeedableRandomState);

impl Default for KeyHasher {
    /// In unit tests the seed is always the same, so that a failure can be repeated.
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

    /// The hash of a key whose address hashes to `ip_hash`.
    pub fn key(&self, ip_hash: u64, key: KeyRef<'_>) -> u64 {
        let Some(slice) = key.slice else {
            return ip_hash;
        };
        let mut hasher = self.0.build_hasher();
        hasher.write_u64(ip_hash);
        hasher.write(slice);
        hasher.finish()
    }

    /// [`KeyHasher::key`] if the hash of the address is not known yet.
    pub fn whole_key(&self, key: KeyRef<'_>) -> u64 {
        self.key(self.ip(key.ip), key)
    }
}

/// The shard of an address with this hash. [`SlotIndex`] uses the other half of the hash.
pub(super) fn shard_of(ip_hash: u64) -> usize {
    ip_hash as usize % SHARDS
}

/// An entry of either table, or a free slot.
pub(super) trait StoredEntry {
    /// A slot without an entry. `next` is the next free one.
    fn free(next: u32) -> Self;
    /// The next free slot, if this one is free.
    fn next_free(&self) -> Option<u32>;
    fn key(&self) -> KeyRef<'_>;
    fn group(&self) -> StickId;
}

/// The entries of one shard. An entry keeps its slot as long as it exists.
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

    /// Slots that hold or once held an entry: every slot number is below this.
    pub fn slots(&self) -> u32 {
        self.used_slots
    }

    /// Slots in pieces of [`PAGE_SLOTS`].
    pub fn pages(&self) -> &[Vec<E>] {
        &self.pages
    }

    /// What is in a slot, even if it is free; `None` if there is no such slot.
    pub fn get(&self, slot: u32) -> Option<&E> {
        let page = self.pages.get(slot as usize / PAGE_SLOTS)?;
        page.get(slot as usize % PAGE_SLOTS)
    }

    /// The entry of a key, valid or not.
    pub fn find(&self, ip_hash: u64, key: KeyRef<'_>) -> Option<u32> {
        let hash = self.hasher.key(ip_hash, key);
        self.index.find(hash, |slot| self[slot].key() == key)
    }

    /// The slot that the next new entry gets.
    pub fn next_slot(&self) -> u32 {
        match self.first_free {
            NO_SLOT => self.used_slots,
            slot => slot,
        }
    }

    /// Adds an entry whose key has none.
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

    /// Removes an entry and frees its slot.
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

/// For changes to anything but the key.
impl<E> IndexMut<u32> for Store<E> {
    fn index_mut(&mut self, slot: u32) -> &mut E {
        &mut self.pages[slot as usize / PAGE_SLOTS][slot as usize % PAGE_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stick_table::tests::fixtures::key;

    /// A key's number, or the next free slot.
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
