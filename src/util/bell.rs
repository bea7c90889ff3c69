//! A wake-up signal that lets a periodic thread sleep for long while idle, and still react at once
//! to new work.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

/// A wake-up signal. Any thread may ring the bell, but only one thread may wait for it.
#[derive(Debug, Default)]
pub(crate) struct Bell {
    has_rung: AtomicBool,
    sleeper: OnceLock<Thread>,
}

impl Bell {
    /// Wakes the waiting thread. Repeated calls are cheap: only the first call after [`Bell::take`]
    /// writes to shared memory.
    pub fn ring(&self) {
        if !self.has_rung.load(Ordering::Relaxed) && !self.has_rung.swap(true, Ordering::AcqRel) {
            self.sleeper.get().inspect(|it| it.unpark());
        }
    }

    /// Returns whether the bell has rung since the last call, and resets the bell.
    pub fn take(&self) -> bool {
        self.has_rung.swap(false, Ordering::AcqRel)
    }

    /// Blocks until the bell rings or `timeout` passes. It may also return early for no reason.
    pub fn wait(&self, timeout: Duration) {
        self.sleeper.get_or_init(thread::current);
        if !self.has_rung.load(Ordering::Acquire) {
            thread::park_timeout(timeout);
        }
    }
}
