//! The queues that carry work to the node's thread, and the waker that interrupts that thread's
//! sleep.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crossbeam_channel::{Receiver, SendError, Sender, TrySendError, bounded, unbounded};
use mio::Waker;

/// Wakes the node's thread if it is sleeping. However many items are queued, waking costs at most
/// one system call per sleep.
#[derive(Debug)]
pub(super) struct LoopWaker {
    waker: Waker,
    is_asleep: AtomicBool,
}

impl LoopWaker {
    pub(super) fn new(waker: Waker) -> Arc<LoopWaker> {
        Arc::new(LoopWaker {
            waker,
            is_asleep: AtomicBool::new(false),
        })
    }

    /// Wakes the node's thread if it is sleeping. Must be called after an item has been queued.
    fn wake(&self) {
        // This fence pairs with the fence in `before_sleep`. Either the node's thread sees the
        // queued item, or this thread sees that `is_asleep` is set.
        fence(Ordering::SeqCst);
        if self.is_asleep.load(Ordering::Relaxed) && self.is_asleep.swap(false, Ordering::Relaxed) {
            // Ignore the error: writing to the existing eventfd fails only if the kernel is out of
            // memory.
            let _ = self.waker.wake();
        }
    }

    /// Marks the node's thread as sleeping. The thread must check all its queues once more after
    /// this call, before it really sleeps.
    pub(super) fn before_sleep(&self) {
        self.is_asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub(super) fn after_sleep(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
    }
}

/// The sending end of a queue to the node's thread. Sending also wakes that thread.
#[derive(Debug)]
pub(super) struct QueueSender<T> {
    sender: Sender<T>,
    waker: Arc<LoopWaker>,
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        QueueSender {
            sender: self.sender.clone(),
            waker: Arc::clone(&self.waker),
        }
    }
}

/// Creates a queue to the node's thread, with room for `limit` items. Use `None` (unbounded) if the
/// node's thread may itself send to the queue, because it would deadlock on a full queue.
pub(super) fn queue<T>(
    limit: Option<usize>,
    waker: &Arc<LoopWaker>,
) -> (QueueSender<T>, Receiver<T>) {
    let (sender, receiver) = match limit {
        Some(limit) => bounded(limit),
        None => unbounded(),
    };
    let waker = Arc::clone(waker);
    (QueueSender { sender, waker }, receiver)
}

impl<T> QueueSender<T> {
    /// Queues the item and wakes the node's thread. Blocks while the queue is full.
    ///
    /// # Errors
    /// Returns the item if the node's thread has dropped the receiver.
    pub(super) fn send(&self, item: T) -> Result<(), T> {
        let sent = self.sender.send(item).map_err(|SendError(item)| item);
        self.waker.wake();
        sent
    }

    /// Queues the item without blocking, and wakes the node's thread.
    ///
    /// # Errors
    /// Returns the item if the queue is full, or if the node's thread has dropped the receiver.
    pub(super) fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        let sent = self.sender.try_send(item);
        self.waker.wake();
        sent
    }
}
