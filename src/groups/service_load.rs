//! Counts one service's connections and UDP sessions, for the limits that all services share. The
//! counts outlive reloads.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub(crate) struct ServiceLoad {
    /// The number of the service's open TCP connections and UDP sessions.
    pub open: AtomicUsize,
    /// How many of the service's open sessions are connected to a server.
    pub connected: AtomicI64,
    /// The number of the service's UDP sessions of each rank: unanswered, answered and long-lived.
    pub udp: [AtomicUsize; 3],
    /// Whether a worker is waiting for the service to drop below `max_service_connections`.
    pub is_awaited: AtomicBool,
}

impl ServiceLoad {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Returns how many of the service's sessions still wait for a server, on all workers.
    pub fn waiting(&self) -> usize {
        usize::try_from(self.open() as i64 - self.connected.load(Ordering::Relaxed)).unwrap_or(0)
    }
}
