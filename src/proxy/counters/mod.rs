//! What the proxy counts.
//!
//! Workers write, and any thread reads. A worker has its own [`WorkerCounters`], and its own cell for
//! each port and each group, found through [`WorkerCells`]. It writes them without a lock, without a
//! locked instruction, and without touching another worker's cache lines. [`View`] adds them up.

mod cells; // finds and sums the cells of ports and groups
mod handover; // the counts at an upgrade
mod view; // the sums, for statistics

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::util::histogram::{Histogram, bucket, in_us};

use super::End;

pub use cells::{Cells, GroupTraffic, OTHER_PORT, PortTraffic, WorkerCells};
pub use handover::HandedCounters;
pub use view::View;

/// Limits of the buckets for connect times.
pub const CONNECT_BOUNDS_US: &[u64] = &[
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];
/// Limits of the buckets for session times, up to a day.
pub const SESSION_BOUNDS_US: &[u64] = &[
    10_000,
    30_000,
    100_000,
    300_000,
    1_000_000,
    3_000_000,
    10_000_000,
    30_000_000,
    100_000_000,
    300_000_000,
    1_000_000_000,
    3_600_000_000,
    10_800_000_000,
    36_000_000_000,
    86_400_000_000,
];

/// One worker's part of [`Totals`](view::Totals).
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct WorkerCounters {
    pub accept_pauses: Count,
    pub slice_timeouts: Count,
    pub keys_missing: Count,
    pub connect_failures: Count,
    pub moves: Count,
    pub buffer_pressure: Count,
    pub datagrams_in: Count,
    pub datagrams_out: Count,
    pub datagrams_dropped: Count,
    ends: Ends,
}

impl WorkerCounters {
    /// Connections that ended for this reason before they were given to a group. The others are
    /// counted in the [`GroupCell`].
    pub fn ended(&self, end: End) -> &Count {
        &self.ends.0[end as usize]
    }
}

/// One worker's part of [`PortTraffic`].
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct PortCell {
    pub accepted: Count,
    pub closed: Count,
}

/// One worker's part of [`GroupTraffic`].
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct GroupCell {
    pub connections: Count,
    pub bytes_in: Count,
    pub bytes_out: Count,
    pub connect_time: Times<{ CONNECT_BOUNDS_US.len() + 1 }>,
    pub session_time: Times<{ SESSION_BOUNDS_US.len() + 1 }>,
    ends: Ends,
}

impl GroupCell {
    /// Connections that ended for this reason and were last given to the group.
    pub fn ended(&self, end: End) -> &Count {
        &self.ends.0[end as usize]
    }
}

/// A count for each of [`End::ALL`].
#[derive(Debug)]
struct Ends([Count; End::ALL.len()]);

impl Default for Ends {
    fn default() -> Ends {
        Ends(std::array::from_fn(|_| Count::default()))
    }
}

/// A number that only grows, written by one thread and read by any. Who sees it grow also sees
/// everything that its thread has counted before.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Adds; only the owning thread calls this, so no locked instruction is needed.
    pub fn add(&self, by: u64) {
        self.0
            .store(self.0.load(Ordering::Relaxed) + by, Ordering::Release);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// A histogram of durations, written by one worker.
#[derive(Debug)]
pub struct Times<const BUCKETS: usize> {
    counts: [Count; BUCKETS],
    sum_us: Count,
}

impl<const BUCKETS: usize> Default for Times<BUCKETS> {
    fn default() -> Times<BUCKETS> {
        Times {
            counts: std::array::from_fn(|_| Count::default()),
            sum_us: Count::default(),
        }
    }
}

impl<const BUCKETS: usize> Times<BUCKETS> {
    /// Counts one duration, in the buckets with these limits.
    pub fn note(&self, bounds_us: &[u64], took: Duration) {
        let us = in_us(took);
        self.counts[bucket(bounds_us, us)].add(1);
        self.sum_us.add(us);
    }

    fn add_to(&self, sum: &mut Histogram) {
        sum.add(self.counts.iter().map(Count::get), self.sum_us.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_its_own_count_in_the_listed_order() {
        let counters = WorkerCounters::default();
        for (at, end) in End::ALL.into_iter().enumerate() {
            assert_eq!(end as usize, at);
            counters.ended(end).add(at as u64 + 1);
        }
        for (at, end) in End::ALL.into_iter().enumerate() {
            assert_eq!(counters.ended(end).get(), at as u64 + 1);
        }
    }
}
