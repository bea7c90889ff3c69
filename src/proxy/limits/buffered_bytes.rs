//! Counts the bytes that all connections have buffered for slow receivers (`max_buffered_bytes`).

use std::sync::atomic::{AtomicU64, Ordering};

/// The total number of bytes buffered for slow receivers, and the limit `max_buffered_bytes`.
#[derive(Debug, Default)]
pub struct BufferedBytes {
    bytes: AtomicU64,
    max: AtomicU64,
}

impl BufferedBytes {
    /// Changes the limit. Bytes that are already buffered are kept, even above the new limit.
    pub fn set_max(&self, max: u64) {
        self.max.store(max, Ordering::Relaxed);
    }

    pub fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn is_full(&self) -> bool {
        self.bytes() >= self.max()
    }

    /// Updates the total after a buffer has changed from `before` to `now` bytes. Usually both are
    /// zero, and then no shared cache line is written.
    pub fn resize(&self, before: u32, now: u32) {
        if now > before {
            self.bytes
                .fetch_add(u64::from(now - before), Ordering::Relaxed);
        } else if now < before {
            self.bytes
                .fetch_sub(u64::from(before - now), Ordering::Relaxed);
        }
    }
}
