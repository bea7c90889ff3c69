//! How many connections are open, over all workers (`max_connections`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mio::Waker;

/// The count, its limit, and the workers that wait for room.
pub struct Connections {
    open: AtomicUsize,
    max: AtomicUsize,
    /// By worker.
    waiting: Vec<AtomicBool>,
    wakers: Vec<Arc<Waker>>,
}

impl Connections {
    pub fn new(max: usize, wakers: Vec<Arc<Waker>>) -> Connections {
        Connections {
            open: AtomicUsize::new(0),
            max: AtomicUsize::new(max),
            waiting: wakers.iter().map(|_| AtomicBool::new(false)).collect(),
            wakers,
        }
    }

    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the limit. Connections beyond it stay open.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::SeqCst);
        self.wake_waiting();
    }

    /// Counts a new connection of `worker`. Returns false if there is no room; the worker is woken
    /// when there may be.
    pub fn enter(&self, worker: usize) -> bool {
        if self.try_enter() {
            return true;
        }
        self.waiting[worker].store(true, Ordering::SeqCst);
        // A connection may have ended just before the worker was marked as waiting.
        if self.try_enter() {
            self.waiting[worker].store(false, Ordering::SeqCst);
            return true;
        }
        false
    }

    fn try_enter(&self) -> bool {
        if self.open.fetch_add(1, Ordering::SeqCst) < self.max.load(Ordering::SeqCst) {
            return true;
        }
        self.open.fetch_sub(1, Ordering::SeqCst);
        false
    }

    /// Counts a connection that is open already, whatever the limit.
    pub fn count_existing(&self) {
        self.open.fetch_add(1, Ordering::SeqCst);
    }

    /// A connection has ended.
    pub fn leave(&self) {
        self.open.fetch_sub(1, Ordering::SeqCst);
        self.wake_waiting();
    }

    fn wake_waiting(&self) {
        for (waiting, waker) in self.waiting.iter().zip(&self.wakers) {
            // Read first: usually nobody waits, and no shared cache line is written.
            if waiting.load(Ordering::SeqCst) && waiting.swap(false, Ordering::SeqCst) {
                waker
                    .wake()
                    .expect("the worker's eventfd is open as long as the process");
            }
        }
    }
}
