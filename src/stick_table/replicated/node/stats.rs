//! What statistics show of a node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::util::histogram::{self, Histogram};

use super::{Node, Policy};

/// Counts one more.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts since the start, by all threads.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        /// Counters of a node in a cluster, since its start.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema))]
        pub struct NodeCounts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            fn add(&self, more: &NodeCounts) {
                $(self.$name.fetch_add(more.$name, Ordering::Relaxed);)*
            }

            fn read(&self) -> NodeCounts {
                NodeCounts {
                    $($name: self.$name.load(Ordering::Relaxed),)*
                }
            }
        }
    };
}

// The names are those of the API.
counters! {
    /// Connections answered from the replica.
    hits,
    /// Connections that waited for the log's answer.
    waits,
    /// Lookups sent to the log.
    asks,
    /// Connections refused, for whatever reason.
    refusals,
    /// Clients assigned without a leader.
    alone,
    /// Clients assigned without a leader that had another group on another node. One group gave way.
    yielded,
    /// Renewals acknowledged by the log.
    renewals,
    /// Holds acknowledged by the log.
    holds,
    /// Releases acknowledged by the log.
    releases,
    /// Reports about sticks that the log did not have any more.
    lost,
    /// Batches proposed.
    batches,
    /// Operations in proposed batches.
    operations,
    /// Batches without an answer.
    failures,
    /// How often the quorum was lost.
    quorum_losses,
}

/// Upper bounds of the latency's buckets: from within one machine to beyond an election.
const LATENCY_BOUNDS_US: &[u64] = &[
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// How long batches took from the proposal to the answer, recorded by all threads.
#[derive(Debug)]
pub(super) struct Latency {
    counts: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Default for Latency {
    fn default() -> Latency {
        Latency {
            counts: std::array::from_fn(|_| AtomicU64::new(0)),
            sum_us: AtomicU64::new(0),
        }
    }
}

impl Latency {
    pub fn record(&self, took: Duration) {
        let us = histogram::in_us(took);
        self.counts[histogram::bucket(LATENCY_BOUNDS_US, us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    fn read(&self) -> Histogram {
        let mut histogram = Histogram::new(LATENCY_BOUNDS_US);
        let counts = self.counts.iter();
        let counts = counts.map(|count| count.load(Ordering::Relaxed));
        histogram.add(counts, self.sum_us.load(Ordering::Relaxed));
        histogram
    }
}

/// A node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStats {
    /// Whether it may answer from its replica.
    pub has_lease: bool,
    /// Whether the log has what this process states.
    pub is_stated: bool,
    /// Whether no leader has answered for `no_quorum_after`.
    pub has_lost_quorum: bool,
    /// Why the cluster rejects it, so that it does not serve.
    pub rejected: Option<String>,
    /// The configuration of its decisions.
    pub policy: Policy,
    /// Operations that wait to be proposed.
    pub operations_waiting: u64,
    /// Batches without an answer.
    pub batches_out: u64,
    /// Clients about which it knows more than its replica.
    pub records: u64,
    /// Memory for sticks that have changed since a snapshot began that is still being read.
    pub snapshot_held_bytes: u64,
    /// Counts since the start.
    pub counts: NodeCounts,
    /// How long batches took from the proposal to the answer.
    pub latency: Histogram,
}

impl Node {
    /// How long batches took from the proposal to the answer.
    pub fn latency(&self) -> Histogram {
        self.proposer.latency.read()
    }

    /// Continues the counts of another process.
    pub fn continue_counts(&self, counts: &NodeCounts, latency: &histogram::Buckets) {
        self.cx.counters.add(counts);
        for (count, more) in self.proposer.latency.counts.iter().zip(&latency.counts) {
            count.fetch_add(*more, Ordering::Relaxed);
        }
        self.proposer
            .latency
            .sum_us
            .fetch_add(latency.sum_us, Ordering::Relaxed);
    }

    /// Its statistics now.
    pub fn stats(&self) -> NodeStats {
        let (operations, batches) = self.proposer.lengths();
        let is_rejected = self.cx.is_rejected(self.cx.runtime.boot_time());
        let rejection = self.cx.rejection.load();
        NodeStats {
            has_lease: self.cx.has_lease(),
            is_stated: self.cx.registration.is_stated(),
            has_lost_quorum: self.cx.phase_now().has_lost_quorum(),
            rejected: rejection
                .as_ref()
                .filter(|_| is_rejected)
                .map(|reason| reason.to_string()),
            policy: **self.cx.policy.load(),
            operations_waiting: operations as u64,
            batches_out: batches as u64,
            records: self.records.len() as u64,
            snapshot_held_bytes: self.cx.replica.snapshot_bytes(),
            counts: self.cx.counters.read(),
            latency: self.latency(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_counted_in_its_bucket_by_any_thread() {
        let latency = Latency::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| latency.record(Duration::from_micros(700)));
            }
        });
        latency.record(Duration::from_secs(60));
        let histogram = latency.read();
        assert_eq!(histogram.count(), 5);
        assert!((histogram.sum_seconds() - 60.002_8).abs() < 1e-9);
        let upto_1_ms = histogram.cumulative().find(|&(bound, _)| bound == 0.001);
        assert_eq!(upto_1_ms, Some((0.001, 4)));
    }
}
