//! The queue of sticks that still have to be written to the journal by the [`save`](super::save)
//! thread.

use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;

use crate::stick_table::Key;
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};
use crate::util::locks::Lock;

use super::Table;
use super::entry::{Entry, EntryState, Flags};

/// Wakes the thread that writes the journal. Many queued sticks cause only one wake-up.
#[derive(Debug, Default)]
pub(super) struct JournalSignal {
    /// Set when a stick is queued for the journal, and cleared by the journal's thread.
    is_set: AtomicBool,
    thread: Mutex<Option<Thread>>,
}

impl JournalSignal {
    /// Wakes the journal's thread because a stick was queued. If the signal is already set, this
    /// costs only one atomic load.
    pub fn notify(&self) {
        if self.is_set.load(Ordering::Acquire) || self.is_set.swap(true, Ordering::AcqRel) {
            return;
        }
        let thread = self.thread.locked();
        if let Some(thread) = &*thread {
            thread.unpark();
        }
    }
}

impl Table {
    /// Starts or stops queueing changed sticks for the journal. Start queueing before clients are
    /// served: a stick that is not queued reaches the disk only with the next full save.
    pub(crate) fn set_journal_queueing(&self, is_on: bool) {
        for cell in &self.shards {
            cell.lock().is_queueing = is_on;
        }
    }

    /// Sets the thread that is unparked whenever sticks are queued for the journal.
    pub(super) fn set_journal_thread(&self, thread: Thread) {
        *self.journal_signal.thread.locked() = Some(thread);
    }

    /// Returns whether sticks were queued for the journal since [`Table::clear_journal_signal`].
    pub(super) fn has_queued(&self) -> bool {
        self.journal_signal.is_set.load(Ordering::Acquire)
    }

    /// Clears the signal that sticks are queued. Call this before draining the queue, so that a
    /// stick queued meanwhile sets the signal again.
    pub(super) fn clear_journal_signal(&self) {
        self.journal_signal.is_set.store(false, Ordering::SeqCst);
    }

    /// Drains one shard's journal queue, and passes each active stick in its current state to
    /// `take`. Stops when `take` breaks or after [`SLOTS_PER_LOCK`] sticks. Returns whether more
    /// are queued.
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
            entry.flags.set(Flags::QUEUED, false);
            if entry.state != EntryState::Active {
                entry.stored = false; // the stick is queued again if it becomes active
            } else if take(entry).is_break() {
                break;
            }
        }
        !shard.journal_queue.is_empty()
    }

    /// Takes one shard's list of removed keys, for the journal. Keys that have an active stick
    /// again are left out.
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

    /// Drops all sticks and removals that are queued for the journal. Used when the journal cannot
    /// be written.
    pub(super) fn discard_queued(&self) {
        for shard in 0..SHARDS {
            self.shards[shard].lock().removed = Vec::new();
            while self.take_queued(shard, |_| ControlFlow::Continue(())) {}
        }
    }

    /// Returns a counter that increases whenever the table changes in a way that affects the save
    /// file. The mere passing of time does not increase it.
    pub(super) fn changes(&self) -> u64 {
        let shards = self.shards.iter();
        shards.map(|cell| cell.lock().changes).sum()
    }
}
