//! What a service uses of the limits that all services share. It outlives reloads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub(crate) struct ServiceLoad {
    /// Connections and UDP sessions.
    pub open: AtomicUsize,
    /// Its UDP sessions, by their rank.
    pub udp: [AtomicUsize; 3],
    /// A worker waits until it is below `max_service_connections`.
    pub is_awaited: AtomicBool,
}

impl ServiceLoad {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}
