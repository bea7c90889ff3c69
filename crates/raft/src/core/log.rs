//! The Raft log in memory. It holds all entries after the position `base`; older entries have been
//! compacted into a snapshot.

use std::collections::VecDeque;

use crate::entry::Entry;
use crate::ids::{Index, LogTime, Position, Term};

/// The consecutive log entries in memory. Their terms and timestamps never decrease.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Log {
    base: Position,
    base_time: LogTime,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The total size of the entries in memory that the newest snapshot also includes.
    covered_bytes: usize,
}

impl Log {
    /// Creates an empty log whose first entry will follow the position `base`.
    pub fn new(base: Position, base_time: LogTime) -> Log {
        Log {
            base,
            base_time,
            entries: VecDeque::new(),
            bytes: 0,
            covered_bytes: 0,
        }
    }

    /// Returns the index and term of the entry just before the first entry in memory.
    pub fn base(&self) -> Position {
        self.base
    }

    /// Returns the index of the first entry in memory. For an empty log, returns the index that the
    /// next entry will get.
    pub fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// Returns the position of the last entry. If no entry is in memory, returns the position of
    /// the last compacted entry.
    pub fn last(&self) -> Position {
        self.entries.back().map_or(self.base, Entry::position)
    }

    /// Returns the timestamp of the last entry. If no entry is in memory, returns the timestamp of
    /// the last compacted entry.
    pub fn last_time(&self) -> LogTime {
        self.entries
            .back()
            .map_or(self.base_time, |entry| entry.time)
    }

    /// Returns the total size of the entries in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the total size of the entries that no snapshot includes yet.
    pub fn uncovered_bytes(&self) -> usize {
        self.bytes - self.covered_bytes
    }

    /// Returns the entry at `index`, or `None` if it was compacted or does not exist yet.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.first_index().0)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Returns the term of the entry at `index`, or `None` if that entry is not in memory. The term
    /// of the last compacted entry is still available.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns whether `entry` can be put at its index. The log must have the preceding entry, and
    /// that entry's term and timestamp must not be higher. Any entry that is currently at the same
    /// index is ignored.
    pub fn fits_after_previous(&self, entry: &Entry) -> bool {
        let before = entry.index.previous();
        let time = match self.entry(before) {
            Some(before) => before.time,
            None => self.base_time,
        };
        entry.index > self.base.index
            && self.term_at(before).is_some_and(|term| term <= entry.term)
            && time <= entry.time
    }

    /// Returns whether the log has an entry with this index and term. The last compacted entry is
    /// included.
    pub fn holds(&self, position: Position) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// Returns the entries in `from..=to`, or fewer if the log ends before `to`.
    pub fn range(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let start = from.0.saturating_sub(self.first_index().0) as usize;
        self.entries
            .range(start.min(self.entries.len())..)
            .take_while(move |entry| entry.index <= to)
    }

    /// Returns copies of the entries in `from..=to`, up to a total of `max_bytes`. The first entry
    /// is returned even if it is larger than `max_bytes`.
    pub fn slice(&self, from: Index, to: Index, max_bytes: usize) -> Vec<Entry> {
        debug_assert!(
            from >= self.first_index(),
            "removed entries are not requested"
        );
        let mut bytes = 0;
        self.range(from, to)
            .take_while(|entry| {
                let first = bytes == 0;
                bytes += entry.size_bytes();
                first || bytes <= max_bytes
            })
            .cloned()
            .collect()
    }

    /// Appends an entry. Panics if its index is not the next index, or if its term is lower than
    /// the last term.
    pub fn append(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last().index.next(), "a log has no gaps");
        assert!(entry.term >= self.last().term, "terms never decrease");
        debug_assert!(entry.time >= self.last_time(), "time never decreases");
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
    }

    /// Drops the entry at `from` and all later entries.
    pub fn truncate(&mut self, from: Index) {
        while self.last().index >= from {
            let Some(entry) = self.entries.pop_back() else {
                unreachable!("entries up to the base are never dropped");
            };
            self.bytes -= entry.size_bytes();
        }
    }

    /// Records that a snapshot includes all entries up to `up_to`, without dropping any entry.
    pub fn cover(&mut self, up_to: Index) {
        self.covered_bytes = self
            .entries
            .iter()
            .take_while(|entry| entry.index <= up_to)
            .map(Entry::size_bytes)
            .sum();
    }

    /// Compacts the log after a snapshot up to the index `up_to`. Of the entries that the snapshot
    /// includes, only the newest `tail_bytes` stay in memory.
    pub fn compact(&mut self, up_to: Index, tail_bytes: usize) {
        self.cover(up_to);
        while self.covered_bytes > tail_bytes {
            let Some(entry) = self.entries.pop_front() else {
                return;
            };
            self.covered_bytes -= entry.size_bytes();
            self.bytes -= entry.size_bytes();
            self.base = entry.position();
            self.base_time = entry.time;
        }
    }

    /// Returns the last position at which this log can still match another log, given that the
    /// other log contains `at`. The search goes backwards from `at.index`, and skips entries whose
    /// term is higher than `at.term` (Raft paper, end of section 5.3).
    pub fn last_possible_match(&self, at: Position) -> Position {
        let mut index = at.index.min(self.last().index);
        while index > self.base.index {
            match self.term_at(index) {
                Some(term) if term > at.term => index = index.previous(),
                Some(term) => return Position { term, index },
                None => break,
            }
        }
        self.base
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Payload;

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::new(Position::default(), LogTime(0));
        for (at, term) in terms.iter().enumerate() {
            log.append(Entry {
                index: Index(at as u64 + 1),
                term: Term(*term),
                time: LogTime(at as u64),
                payload: Payload::Empty,
            });
        }
        log
    }

    fn at(index: u64, term: u64) -> Position {
        Position {
            term: Term(term),
            index: Index(index),
        }
    }

    #[test]
    fn hints_skip_terms_that_cannot_match() {
        let log = log(&[1, 1, 1, 4, 4, 5, 5]);
        assert_eq!(log.last_possible_match(at(9, 5)), at(7, 5));
        assert_eq!(log.last_possible_match(at(6, 4)), at(5, 4));
        assert_eq!(log.last_possible_match(at(7, 3)), at(3, 1));
        assert_eq!(log.last_possible_match(at(2, 1)), at(2, 1));
        assert_eq!(log.last_possible_match(at(7, 0)), at(0, 0));
    }

    #[test]
    fn compaction_keeps_a_tail_and_counts_its_bytes() {
        let mut log = log(&[1, 1, 2, 2, 2]);
        let each = log.bytes() / 5;
        log.compact(Index(4), 2 * each);
        assert_eq!(log.base(), at(2, 1));
        assert_eq!(log.bytes(), 3 * each);
        assert_eq!(log.uncovered_bytes(), each);
        log.compact(Index(4), 0);
        assert_eq!(log.uncovered_bytes(), log.bytes());
        assert_eq!((log.base(), log.first_index()), (at(4, 2), Index(5)));
        assert!(log.holds(at(4, 2)) && !log.holds(at(4, 1)) && !log.holds(at(3, 2)));
    }

    #[test]
    fn slice_has_at_least_one_entry_and_at_most_max_bytes() {
        let log = log(&[1, 1, 1, 1]);
        let each = log.bytes() / 4;
        assert_eq!(log.slice(Index(2), Index(4), 0).len(), 1);
        assert_eq!(log.slice(Index(1), Index(4), 2 * each).len(), 2);
        assert_eq!(log.slice(Index(1), Index(3), usize::MAX).len(), 3);
        assert!(log.slice(Index(5), Index(9), usize::MAX).is_empty());
    }

    #[test]
    fn truncation_subtracts_the_bytes() {
        let mut log = log(&[1, 2, 3]);
        log.truncate(Index(2));
        assert_eq!(log.last(), at(1, 1));
        log.truncate(Index(1));
        assert_eq!((log.last(), log.bytes()), (at(0, 0), 0));
    }
}
