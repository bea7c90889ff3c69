//! One shard of the cluster's table: its sticks, and the copies of changed pages that a snapshot in
//! progress needs.
//!
//! Only the thread that applies the log changes the sticks.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::entry::Entry;
use super::snapshot::put_page;
use crate::stick_table::store::{KeyHasher, NO_SLOT, PAGE_SLOTS, Store};
use crate::stick_table::{ClientIp, listing};

/// One separately locked part of the replica's sticks.
#[derive(Debug)]
pub(in crate::stick_table) struct Shard {
    store: Store<Entry>,
    /// An index of the sticks whose key has a slice (a part of the first message), as address,
    /// serial and storage slot. For each address, the newest stick comes first. The order depends
    /// only on the sticks, so it is the same after a snapshot is restored.
    newest: BTreeSet<(ClientIp, Reverse<u64>, u32)>,
    /// The copies of changed pages for the snapshot in progress, if there is one.
    copies: Option<PageCopies>,
}

impl listing::Shard for Shard {
    type Entry = Entry;

    fn store(&self) -> &Store<Entry> {
        &self.store
    }

    fn of_address(&self, _: u64, ip: ClientIp) -> impl Iterator<Item = u32> {
        let all = (ip, Reverse(u64::MAX), 0)..=(ip, Reverse(0), NO_SLOT);
        self.newest.range(all).map(|&(_, _, slot)| slot)
    }
}

impl Shard {
    pub fn new(hasher: KeyHasher) -> Shard {
        Shard {
            store: Store::new(hasher),
            newest: BTreeSet::new(),
            copies: None,
        }
    }

    /// Returns the contents of a storage slot, even if the slot is unused.
    pub fn entry(&self, slot: u32) -> &Entry {
        &self.store[slot]
    }

    /// Adds a stick, and returns its storage slot. The key must not have a stick yet.
    pub fn insert(&mut self, ip_hash: u64, entry: Entry) -> u32 {
        self.copy_page_of(self.store.next_slot());
        let newest = (entry.ip, Reverse(entry.serial));
        let has_slice = entry.slice.is_some();
        let slot = self.store.insert(ip_hash, entry);
        if has_slice {
            self.newest.insert((newest.0, newest.1, slot));
        }
        slot
    }

    /// Calls `change` on the stick in `slot`. `change` must not alter the key.
    pub fn change(&mut self, slot: u32, change: impl FnOnce(&mut Entry)) {
        self.copy_page_of(slot);
        let entry = &mut self.store[slot];
        let before = entry.serial;
        change(entry);
        let (ip, serial) = (entry.ip, entry.serial);
        if serial != before && entry.slice.is_some() {
            self.newest.remove(&(ip, Reverse(before), slot));
            self.newest.insert((ip, Reverse(serial), slot));
        }
    }

    /// Removes and returns the stick in `slot`.
    pub fn remove(&mut self, slot: u32) -> Entry {
        self.copy_page_of(slot);
        let entry = self.store.remove(slot);
        if entry.slice.is_some() {
            self.newest.remove(&(entry.ip, Reverse(entry.serial), slot));
        }
        entry
    }

    /// Starts the snapshot with this `number`: from now on, each page is copied before it changes.
    /// Returns the number of pages in the shard, and any page copies left from the previous
    /// snapshot.
    #[must_use = "the copies are to be freed without the lock"]
    pub fn begin_snapshot(
        &mut self,
        number: u64,
        copied_bytes: &Arc<AtomicU64>,
    ) -> (usize, Option<PageCopies>) {
        let pages = self.store.pages().len();
        let copies = PageCopies {
            number,
            pages: (0..pages).map(|_| PageCopy::Unchanged).collect(),
            copied_bytes: Arc::clone(copied_bytes),
        };
        (pages, self.copies.replace(copies))
    }

    /// Ends the snapshot with this `number`, and returns its page copies. Returns `None` and
    /// changes nothing if a newer snapshot has been started.
    #[must_use = "the copies are to be freed without the lock"]
    pub fn end_snapshot(&mut self, number: u64) -> Option<PageCopies> {
        self.copies.take_if(|copies| copies.number == number)
    }

    /// Appends a page to `out` as it was when the snapshot with this `number` started. Returns
    /// `None` if a newer snapshot has been started.
    pub fn read_snapshot(&mut self, number: u64, page: usize, out: &mut Vec<u8>) -> Option<()> {
        let copies = self.copies.as_mut()?;
        if copies.number != number {
            return None;
        }
        copies.read(page, page_of(&self.store, page), out);
        Some(())
    }

    fn copy_page_of(&mut self, slot: u32) {
        if let Some(copies) = &mut self.copies {
            let page = slot as usize / PAGE_SLOTS;
            copies.copy(page, page_of(&self.store, page));
        }
    }
}

fn page_of(store: &Store<Entry>, page: usize) -> &[Entry] {
    store.pages().get(page).map_or(&[], Vec::as_slice)
}

/// Keeps the old contents of the pages of one shard that have changed since a snapshot started.
#[derive(Debug)]
pub(in crate::stick_table) struct PageCopies {
    /// The sequence number of the snapshot that these copies belong to.
    number: u64,
    pages: Vec<PageCopy>,
    /// The total size of the page copies of all shards.
    copied_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
enum PageCopy {
    /// The page has not changed since the snapshot started.
    Unchanged,
    /// The page has changed. These bytes are its encoded contents from the start of the snapshot.
    Copied(Vec<u8>),
    /// The page has already been written to the snapshot, so no copy is needed.
    Read,
}

impl PageCopies {
    /// Saves the contents of a page that is about to change, unless the page was already copied or
    /// written to the snapshot.
    fn copy(&mut self, page: usize, entries: &[Entry]) {
        let Some(page @ PageCopy::Unchanged) = self.pages.get_mut(page) else {
            return;
        };
        let mut bytes = Vec::new();
        put_page(entries, &mut bytes);
        bytes.shrink_to_fit();
        self.copied_bytes
            .fetch_add(bytes.capacity() as u64, Ordering::Relaxed);
        *page = PageCopy::Copied(bytes);
    }

    /// Appends a page to `out` as it was when the snapshot started. Appends nothing if the page has
    /// been read before.
    fn read(&mut self, page: usize, entries: &[Entry], out: &mut Vec<u8>) {
        let Some(page) = self.pages.get_mut(page) else {
            return;
        };
        match std::mem::replace(page, PageCopy::Read) {
            PageCopy::Unchanged => put_page(entries, out),
            PageCopy::Copied(bytes) => {
                out.extend_from_slice(&bytes);
                self.uncount(&bytes);
            }
            PageCopy::Read => {}
        }
    }

    fn uncount(&self, bytes: &Vec<u8>) {
        self.copied_bytes
            .fetch_sub(bytes.capacity() as u64, Ordering::Relaxed);
    }
}

impl Drop for PageCopies {
    fn drop(&mut self) {
        for page in &self.pages {
            if let PageCopy::Copied(bytes) = page {
                self.uncount(bytes);
            }
        }
    }
}
