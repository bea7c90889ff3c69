//! The proxy's traffic counters.
//!
//! Workers write the counters, and any thread can read them. Each worker has its own
//! [`WorkerCounters`], and its own *cell* (a set of counters) for each port and each group, which
//! it finds through [`WorkerCells`]. A worker therefore counts without locks, without locked
//! instructions, and without touching another worker's cache lines. [`View`] adds up the counters
//! of all workers.

mod cells; // finds and sums the counters of each port and group
mod handover; // passes the counters to the new process in an upgrade
mod view; // sums the counters of all workers for the statistics

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::util::histogram::{Histogram, bucket, in_us};

use super::End;

pub use cells::{Cells, GroupTraffic, OTHER_PORT, PortTraffic, WorkerCells};
pub use handover::HandedCounters;
pub use view::View;

/// The upper bounds of the histogram buckets for connect times, in microseconds.
pub const CONNECT_BOUNDS_US: &[u64] = &[
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];
/// The upper bounds of the histogram buckets for session durations, in microseconds. The last bound
/// is one day.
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

/// One worker's counters that belong to no port or group. [`Totals`](view::Totals) sums them over
/// all workers.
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
    /// Returns the counter of connections that ended for this reason before they were assigned to a
    /// group. Connections with a group are counted in its [`GroupCell`].
    pub fn ended(&self, end: End) -> &Count {
        &self.ends.0[end as usize]
    }
}

/// One worker's counters for one port. [`PortTraffic`] is their sum over all workers.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct PortCell {
    pub accepted: Count,
    pub closed: Count,
}

/// One worker's counters for one group. [`GroupTraffic`] is their sum over all workers.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct GroupCell {
    pub connections: Count,
    pub bytes_in: Count,
    pub bytes_out: Count,
    pub connect_time: Times<{ CONNECT_BOUNDS_US.len() + 1 }>,
    pub session_time: Times<{ SESSION_BOUNDS_US.len() + 1 }>,
    ends: Ends,
    /// Whether the group has ever sent data to a client. All workers' cells of the group share it.
    has_answered: Arc<AtomicBool>,
}

impl GroupCell {
    pub fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Relaxed)
    }

    /// Sets `has_answered` if this worker has counted bytes from the group.
    pub fn note_answers(&self) {
        if self.bytes_out.get() > 0 && !self.has_answered() {
            self.has_answered.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the counter of this group's connections that ended for this reason.
    pub fn ended(&self, end: End) -> &Count {
        &self.ends.0[end as usize]
    }
}

/// One counter for each reason why a connection ends, in the order of [`End::ALL`].
#[derive(Debug)]
struct Ends([Count; End::ALL.len()]);

impl Default for Ends {
    fn default() -> Ends {
        Ends(std::array::from_fn(|_| Count::default()))
    }
}

/// A counter that one thread increments and any thread reads. A reader that sees an increment also
/// sees all earlier increments that the writing thread made to other counters.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Increments the counter. Only the owning thread may call this, because it uses a plain load
    /// and store instead of a locked instruction.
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
    /// Adds one duration to the histogram. `bounds_us` has the upper bounds of the buckets.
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
