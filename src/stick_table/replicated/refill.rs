//! Tracks whether the replica is being *refilled*.
//!
//! If the cluster rejects a node's Raft store, the running node empties its replica, and applies the
//! leader's log from the start. Until that is done, the replica lacks sticks or has outdated ones.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tcpffee_raft::ids::Index;

#[derive(Debug, Default)]
pub(super) struct Refills {
    /// Grows when a refill begins or ends. It is odd during a refill.
    sequence: AtomicU64,
    /// The log index that the replica had reached before it was emptied.
    target: AtomicU64,
}

/// Identifies one refill of the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Refill(u64);

impl Refills {
    /// Begins a refill of a replica that has applied the log up to `applied`. Call this before any
    /// stick is removed.
    pub fn begin(&self, applied: Index) {
        if self.current().is_some() {
            self.target.fetch_max(applied.0, SeqCst);
        } else {
            self.target.store(applied.0, SeqCst);
        }
        self.sequence.update(SeqCst, SeqCst, |it| (it + 1) | 1);
    }

    /// Ends the refill if the replica has got as far in the log as before.
    pub fn note_applied(&self, applied: Index) {
        if let Some(refill) = self.current()
            && applied.0 >= self.target.load(SeqCst)
        {
            self.end(refill);
        }
    }

    /// Ends `refill`. Does nothing if a later refill has begun.
    pub fn end(&self, Refill(sequence): Refill) {
        let _ = self
            .sequence
            .compare_exchange(sequence, sequence + 1, SeqCst, SeqCst);
    }

    pub fn current(&self) -> Option<Refill> {
        let sequence = self.sequence.load(SeqCst);
        (sequence % 2 == 1).then_some(Refill(sequence))
    }

    /// Calls `read`, and returns its result unless a refill was under way at any moment of the call.
    pub fn read_whole<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let before = self.sequence.load(SeqCst);
        let result = before.is_multiple_of(2).then(read)?;
        (self.sequence.load(SeqCst) == before).then_some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_overlaps_a_refill_is_discarded() {
        let refills = Refills::default();
        assert_eq!(refills.read_whole(|| 1), Some(1));
        assert_eq!(refills.read_whole(|| refills.begin(Index(9))), None);
        refills.note_applied(Index(8));
        assert_eq!(refills.read_whole(|| 1), None);
        refills.note_applied(Index(9));
        assert_eq!(refills.read_whole(|| 1), Some(1));
        let whole_refill = || {
            refills.begin(Index(9));
            refills.note_applied(Index(9));
        };
        assert_eq!(refills.read_whole(whole_refill), None);
    }

    #[test]
    fn a_second_refill_keeps_the_target_and_outlasts_the_end_of_the_first() {
        let refills = Refills::default();
        refills.begin(Index(9));
        let first = refills.current().unwrap();
        refills.begin(Index(3));
        refills.end(first);
        refills.note_applied(Index(8));
        assert!(refills.current().is_some());
        refills.note_applied(Index(9));
        assert_eq!(refills.current(), None);
    }
}
