//! Logs a repeated fault at once, then at intervals, with the number of lines left out.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::util::clock::Millis;

/// Limits how often a repeated fault is logged, without taking a lock. Each kind of fault has its
/// own `RateLimit`, in a `static` or beside the data that the fault concerns.
#[derive(Debug)]
pub struct RateLimit {
    every_ms: u64,
    /// When the fault was last logged, in [`Millis`]. Zero if it was never logged.
    last_ms: AtomicU64,
    left_out: AtomicU64,
}

impl RateLimit {
    /// Creates a limit of one log line per 10 seconds.
    pub const fn new() -> RateLimit {
        RateLimit::every(Duration::from_secs(10))
    }

    /// Creates a limit of one log line per `interval`, which is rounded down to milliseconds.
    pub const fn every(interval: Duration) -> RateLimit {
        RateLimit {
            // The cast is safe: a `u64` holds 584 million years in milliseconds.
            every_ms: interval.as_millis() as u64,
            last_ms: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
        }
    }

    /// Records an occurrence of the fault. Returns `None` if the caller should not log it.
    /// Otherwise returns how many occurrences were left out since the last logged line.
    pub fn admit(&self, now: Millis) -> Option<LeftOut> {
        if self.try_start_interval(now) {
            return Some(LeftOut(self.left_out.swap(0, Ordering::Relaxed)));
        }
        self.left_out.fetch_add(1, Ordering::Relaxed);
        None
    }

    /// Starts a new interval and returns `true` if the previous interval has passed. If several
    /// threads call at once, only one of them gets `true`.
    fn try_start_interval(&self, now: Millis) -> bool {
        let last = self.last_ms.load(Ordering::Relaxed);
        let due = last == 0 || now.0 >= last.saturating_add(self.every_ms);
        let order = Ordering::Relaxed;
        due && self
            .last_ms
            .compare_exchange(last, now.0.max(1), order, order)
            .is_ok()
    }
}

impl Default for RateLimit {
    fn default() -> RateLimit {
        RateLimit::new()
    }
}

/// How many occurrences of a fault were not logged. Zero is displayed as an empty string, so the
/// value can be appended to any log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeftOut(pub u64);

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => Ok(()),
            count => write!(f, " (and {count} more of these since the last such line)"),
        }
    }
}
