//! Lets a thread that works at intervals sleep longer while nothing happens.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

/// Any thread may ring it, and one waits for it.
#[derive(Debug, Default)]
pub(crate) struct Bell {
    has_rung: AtomicBool,
    sleeper: OnceLock<Thread>,
}

impl Bell {
    /// Only the first call after [`Bell::take`] writes to the shared cache line.
    pub fn ring(&self) {
        if !self.has_rung.load(Ordering::Relaxed) && !self.has_rung.swap(true, Ordering::AcqRel) {
            self.sleeper.get().inspect(|it| it.unpark());
        }
    }

    /// Whether it has rung since the last call.
    pub fn take(&self) -> bool {
        self.has_rung.swap(false, Ordering::AcqRel)
    }

    /// Returns when it rings, after `timeout`, or earlier.
    pub fn wait(&self, timeout: Duration) {
        self.sleeper.get_or_init(thread::current);
        if !self.has_rung.load(Ordering::Acquire) {
            thread::park_timeout(timeout);
        }
    }
}
