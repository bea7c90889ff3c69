//! The entries that the journal does not have yet, for the thread that writes it
//! ([`save`](super::save)).

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::Thread;

use crate::stick_table::Key;
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};

use super::Table;
use super::entry::{Entry, EntryState};

/// Wakes the thread that writes the journal, once for any number of entries.
#[derive(Debug, Default)]
pub(super) struct JournalSignal {
    /// Set from the first new entry until the thread clears it.
    is_set: AtomicBool,
    thread: Mutex<Option<Thread>>,
}

impl JournalSignal {
    /// Something was queued. Costs one load if the signal is set already.
    pub fn notify(&self) {
        if self.is_set.load(Ordering::Acquire) || self.is_set.swap(true, Ordering::AcqRel) {
            return;
        }
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = &*thread {
            thread.unpark();
        }
    }
}

impl Table {
    /// Queues entries for the journal from now on, and unparks `thread` when there are some.
    /// `None`: queues nothing any more.
    pub(super) fn set_journal_thread(&self, thread: Option<Thread>) {
        let signal = &self.journal_signal;
        let mut current = signal.thread.lock().unwrap_or_else(PoisonError::into_inner);
        for cell in &self.shards {
            cell.lock().has_journal = thread.is_some();
        }
        *current = thread;
    }

    /// Whether entries were queued since [`Table::clear_journal_signal`].
    pub(super) fn has_queued(&self) -> bool {
        self.journal_signal.is_set.load(Ordering::Acquire)
    }

    /// To be called before the queue is taken, so that whatever is queued meanwhile sets the signal
    /// again.
    pub(super) fn clear_journal_signal(&self) {
        self.journal_signal.is_set.store(false, Ordering::SeqCst);
    }

    /// Passes the queued entries of one shard to `take`, as they are now, until it breaks or
    /// [`SLOTS_PER_LOCK`] are taken. Returns whether there are more.
    pub(super) fn take_queued(
        &self,
        shard: usize,
        mut take: impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> bool {
        let mut shard = self.shards[shard].lock();
        for _ in 0..SLOTS_PER_LOCK {
            let Some(slot) = shard.journal_queue.pop_front() else {
                return false;
            };
            let entry = &mut shard.store[slot];
            entry.queued = false;
            if entry.state != EntryState::Active {
                entry.stored = false; // queued again if it becomes active
            } else if take(entry).is_break() {
                break;
            }
        }
        !shard.journal_queue.is_empty()
    }

    /// The removed keys of one shard that have not become active again.
    pub(super) fn take_removed(&self, shard: usize) -> Vec<Key> {
        let mut removed = std::mem::take(&mut self.shards[shard].lock().removed);
        removed.retain(|key| {
            let mut shard = self.shards[shard].lock();
            let Some(slot) = shard.store.find(self.hasher.ip(key.ip), key.as_ref()) else {
                return true;
            };
            let entry = &mut shard.store[slot];
            let is_active = entry.state == EntryState::Active;
            entry.stored &= is_active;
            !is_active
        });
        removed
    }

    /// Empties the queue because the journal can't be written.
    pub(super) fn discard_queued(&self) {
        for shard in 0..SHARDS {
            self.shards[shard].lock().removed = Vec::new();
            while self.take_queued(shard, |_| ControlFlow::Continue(())) {}
        }
    }

    /// A number that grows with every change that a save would show, except the passing of time.
    pub(super) fn changes(&self) -> u64 {
        let shards = self.shards.iter();
        shards.map(|cell| cell.lock().counts.changes).sum()
    }
}
