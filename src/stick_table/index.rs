//! Finds slots by the hash of their key.
//!
//! A search here costs one cache miss. In `hashbrown` it costs two, which is slower with a million entries.

/// Cells in a cache line.
const LINE_CELLS: usize = 8;

/// Slot numbers by hash.
///
/// A hash table that grows moves everything in it, while its shard is locked. So there are many small
/// ones: with a million entries in one shard (all clients behind one address) the longest insertion
/// takes 0.2 ms.
#[derive(Debug, Default)]
pub(super) struct SlotIndex {
    /// None before the first insertion.
    parts: Box<[Part]>,
}

impl SlotIndex {
    const PARTS: usize = 64;

    /// The slot with this hash for which `is_it` is true.
    pub fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let tag = tag_of(hash);
        let part = self.parts.get(part_of(tag))?;
        let at = part.find(tag, is_it)?;
        Some(part.cell(at).slot())
    }

    /// Adds a slot that is not in the index.
    pub fn insert(&mut self, hash: u64, slot: u32) {
        if self.parts.is_empty() {
            self.parts = (0..SlotIndex::PARTS).map(|_| Part::default()).collect();
        }
        let tag = tag_of(hash);
        let part = &mut self.parts[part_of(tag)];
        if part.is_full() {
            part.grow();
        }
        part.insert(Cell::new(tag, slot));
    }

    /// Replaces `slot` by `with`, which has the same hash.
    pub fn replace(&mut self, hash: u64, slot: u32, with: u32) {
        let tag = tag_of(hash);
        let part = &mut self.parts[part_of(tag)];
        let at = part.find(tag, |found| found == slot);
        let at = at.expect("only slots in the index are replaced");
        *part.cell_mut(at) = Cell::new(tag, with);
    }

    /// Removes a slot that is in the index.
    pub fn remove(&mut self, hash: u64, slot: u32) {
        let tag = tag_of(hash);
        let part = &mut self.parts[part_of(tag)];
        let at = part.find(tag, |found| found == slot);
        part.remove(at.expect("only slots in the index are removed"));
    }
}

/// The half of a hash that an index uses. The shard is chosen by the other one.
fn tag_of(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// The highest bits of a tag. The lowest ones choose a line in the part.
fn part_of(tag: u32) -> usize {
    tag as usize >> (u32::BITS - SlotIndex::PARTS.trailing_zeros())
}

/// A slot and its tag, or nothing. With the tag here, other entries need not be read: neither when a
/// part is searched nor when it grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell(u64);

impl Cell {
    const EMPTY: Cell = Cell(0);

    /// Slots are below `u32::MAX`, so no cell with one is [`Cell::EMPTY`].
    fn new(tag: u32, slot: u32) -> Cell {
        Cell(u64::from(tag) << 32 | (u64::from(slot) + 1))
    }

    fn tag(self) -> u32 {
        (self.0 >> 32) as u32
    }

    fn slot(self) -> u32 {
        (self.0 as u32).wrapping_sub(1)
    }
}

/// The cells of one cache line. A search begins at the first of them, and seldom needs another line.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Line([Cell; LINE_CELLS]);

/// A hash table with linear probing. Some of its cells are always empty.
#[derive(Debug, Default)]
struct Part {
    /// None, or a power of two.
    lines: Box<[Line]>,
    used: usize,
}

impl Part {
    fn cells(&self) -> usize {
        self.lines.len() * LINE_CELLS
    }

    fn cell(&self, at: usize) -> Cell {
        self.lines[at / LINE_CELLS].0[at % LINE_CELLS]
    }

    fn cell_mut(&mut self, at: usize) -> &mut Cell {
        &mut self.lines[at / LINE_CELLS].0[at % LINE_CELLS]
    }

    /// The cell where the search for a tag begins.
    fn home(&self, tag: u32) -> usize {
        self.wrap(tag as usize * LINE_CELLS)
    }

    /// The first cell follows the last one.
    fn wrap(&self, at: usize) -> usize {
        at & self.cells().wrapping_sub(1)
    }

    fn find(&self, tag: u32, is_it: impl Fn(u32) -> bool) -> Option<usize> {
        if self.lines.is_empty() {
            return None;
        }
        let mut at = self.home(tag);
        loop {
            let cell = self.cell(at);
            if cell == Cell::EMPTY {
                return None;
            }
            if cell.tag() == tag && is_it(cell.slot()) {
                return Some(at);
            }
            at = self.wrap(at + 1);
        }
    }

    /// At three quarters: then few lines overflow into the next one.
    fn is_full(&self) -> bool {
        self.used >= self.cells() / 4 * 3
    }

    fn grow(&mut self) {
        let lines = (self.lines.len() * 2).max(1);
        let grown = Part {
            lines: vec![Line([Cell::EMPTY; LINE_CELLS]); lines].into(),
            used: 0,
        };
        let old = std::mem::replace(self, grown);
        let cells = old.lines.iter().flat_map(|line| line.0);
        cells
            .filter(|&cell| cell != Cell::EMPTY)
            .for_each(|cell| self.insert(cell));
    }

    fn insert(&mut self, cell: Cell) {
        let mut at = self.home(cell.tag());
        while self.cell(at) != Cell::EMPTY {
            at = self.wrap(at + 1);
        }
        *self.cell_mut(at) = cell;
        self.used += 1;
    }

    /// Empties a cell and closes the gap (Knuth, TAOCP 6.4, algorithm R): a search ends at the first
    /// empty cell.
    fn remove(&mut self, at: usize) {
        let mut gap = at;
        let mut next = at;
        loop {
            next = self.wrap(next + 1);
            let cell = self.cell(next);
            if cell == Cell::EMPTY {
                break;
            }
            let from_home = self.wrap(next.wrapping_sub(self.home(cell.tag())));
            let from_gap = self.wrap(next.wrapping_sub(gap));
            if from_home >= from_gap {
                *self.cell_mut(gap) = cell;
                gap = next;
            }
        }
        *self.cell_mut(gap) = Cell::EMPTY;
        self.used -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher;

    use super::*;

    fn hash_of(slot: u32) -> u64 {
        foldhash::quality::FixedState::with_seed(7).hash_one(slot)
    }

    #[test]
    fn every_slot_is_found_while_others_come_and_go() {
        let mut index = SlotIndex::default();
        assert_eq!(index.find(hash_of(0), |_| true), None);
        let count = 100_000;
        for slot in 0..count {
            index.insert(hash_of(slot), slot);
        }
        for slot in (0..count).step_by(2) {
            index.remove(hash_of(slot), slot);
        }
        for slot in 0..count {
            let found = index.find(hash_of(slot), |found| found == slot);
            assert_eq!(found.is_some(), slot % 2 == 1);
        }
        for slot in (1..count).step_by(2) {
            index.replace(hash_of(slot), slot, slot - 1);
            index.remove(hash_of(slot), slot - 1);
        }
        assert!(index.parts.iter().all(|part| part.used == 0));
    }

    #[test]
    fn slots_with_equal_hashes_are_told_apart() {
        let mut index = SlotIndex::default();
        for slot in 0..5_000 {
            index.insert(u64::MAX, slot);
        }
        for slot in 0..5_000 {
            assert_eq!(index.find(u64::MAX, |found| found == slot), Some(slot));
            index.remove(u64::MAX, slot);
        }
        assert_eq!(index.find(u64::MAX, |_| true), None);
    }

    #[test]
    fn gaps_are_closed_across_the_end_of_the_cells() {
        let mut index = SlotIndex::default();
        // Two lines. Nine slots belong into the last one, and some into the first in between.
        let tags = [1, 0, 1, 1, 1, 0, 1, 1, 1, 1, 1];
        for removed in 0..tags.len() as u32 {
            for (slot, tag) in (0..).zip(tags) {
                index.insert(tag << 32, slot);
            }
            assert_eq!(index.parts[0].cells(), 2 * LINE_CELLS);
            index.remove(tags[removed as usize] << 32, removed);
            for (slot, tag) in (0..).zip(tags) {
                let found = index.find(tag << 32, |found| found == slot);
                assert_eq!(found.is_some(), slot != removed, "{removed} removed");
            }
            for (slot, tag) in (0..).zip(tags).filter(|&(slot, _)| slot != removed) {
                index.remove(tag << 32, slot);
            }
        }
    }
}
