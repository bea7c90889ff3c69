//! A hash index that maps the hash of a key to the storage slot of its stick.
//!
//! A look-up in this index costs one cache miss. A look-up in `hashbrown` costs two, which is
//! slower with a million sticks.

/// Number of index cells that fit in one 64-byte cache line.
const LINE_CELLS: usize = 8;

/// A hash index from key hashes to the numbers of storage slots.
///
/// The index is split into many small hash tables, because a growing table rehashes all its cells
/// while the shard is locked. With a million sticks in one shard (all clients behind one address),
/// the slowest insertion takes 0.2 ms.
#[derive(Debug, Default)]
pub(super) struct SlotIndex {
    /// The small hash tables that make up the index. Empty until the first insertion.
    parts: Box<[Part]>,
}

impl SlotIndex {
    const PARTS: usize = 64;

    /// Returns the storage slot that is indexed under `hash` and that `is_match` accepts.
    pub fn find(&self, hash: u64, is_match: impl Fn(u32) -> bool) -> Option<u32> {
        let tag = tag_of(hash);
        let part = self.parts.get(part_of(tag))?;
        let at = part.find(tag, is_match)?;
        Some(part.cell(at).slot())
    }

    /// Adds a storage slot under `hash`. The slot must not be in the index yet.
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

    /// Replaces the indexed storage slot `slot` by the slot `with`, which must have the same hash.
    pub fn replace(&mut self, hash: u64, slot: u32, with: u32) {
        let tag = tag_of(hash);
        let part = &mut self.parts[part_of(tag)];
        let at = part.find(tag, |found| found == slot);
        let at = at.expect("only slots in the index are replaced");
        *part.cell_mut(at) = Cell::new(tag, with);
    }

    /// Removes a storage slot from the index. Panics if it is not there.
    pub fn remove(&mut self, hash: u64, slot: u32) {
        let tag = tag_of(hash);
        let part = &mut self.parts[part_of(tag)];
        let at = part.find(tag, |found| found == slot);
        part.remove(at.expect("only slots in the index are removed"));
    }
}

/// Returns the upper 32 bits of a hash, which the index uses as a tag. The lower bits choose the
/// shard.
fn tag_of(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// Returns which of the index's hash tables holds `tag`, from the tag's highest bits. The lowest
/// bits choose the cache line within that table.
fn part_of(tag: u32) -> usize {
    tag as usize >> (u32::BITS - SlotIndex::PARTS.trailing_zeros())
}

/// One cell of the hash index: a storage slot's number and its tag (32 bits of the hash), or empty.
/// Thanks to the tag, neither a search nor a resize has to read unrelated sticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell(u64);

impl Cell {
    const EMPTY: Cell = Cell(0);

    /// Packs a tag and a slot number into a cell. It stores `slot + 1`, so the result is never
    /// [`Cell::EMPTY`]; slot numbers are below `u32::MAX`.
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

/// The index cells of one cache line. A search begins at a line's first cell, and seldom needs a
/// second line.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Line([Cell; LINE_CELLS]);

/// One of the index's hash tables, with linear probing. It always has empty cells, so every search
/// terminates.
#[derive(Debug, Default)]
struct Part {
    /// The hash table's cache lines. Their number is zero or a power of two.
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

    /// Returns the position of the cell at which the search for `tag` begins.
    fn home(&self, tag: u32) -> usize {
        self.wrap(tag as usize * LINE_CELLS)
    }

    /// Wraps a cell position around, so that the first cell follows the last.
    fn wrap(&self, at: usize) -> usize {
        at & self.cells().wrapping_sub(1)
    }

    fn find(&self, tag: u32, is_match: impl Fn(u32) -> bool) -> Option<usize> {
        if self.lines.is_empty() {
            return None;
        }
        let mut at = self.home(tag);
        loop {
            let cell = self.cell(at);
            if cell == Cell::EMPTY {
                return None;
            }
            if cell.tag() == tag && is_match(cell.slot()) {
                return Some(at);
            }
            at = self.wrap(at + 1);
        }
    }

    /// Returns whether three quarters of the cells are used. Below that load, few cache lines
    /// overflow into the next line.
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

    /// Empties a cell and moves later cells back to close the gap (Knuth, TAOCP 6.4, algorithm R).
    /// No gap may remain, because a search stops at the first empty cell.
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
        // The table has two cache lines. Nine slots hash to the last line, so they wrap around into
        // the first line, to which the other two slots hash.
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
