//! The counters and statistics of a cluster node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::util::histogram::{self, Histogram};

use super::{Node, Policy};

/// Increments `counter` by one.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The event counters of a cluster node since its start. All threads increment them.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        /// Event counts of a cluster node since its start.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema))]
        #[serde(default)]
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

// These names appear as fields in the JSON API, so they must not change.
counters! {
    /// Connections that this node routed by its own copy of the stick table.
    hits,
    /// Connections that had to wait for the cluster to look up or assign their group.
    waits,
    /// Lookups of a client's group that this node sent to the cluster's leader.
    asks,
    /// Connections that the stick table refused, for any reason.
    refusals,
    /// New clients that this node assigned to a group while no leader answered.
    alone,
    /// Clients assigned without a leader that had a different group on another node, so that only
    /// one of the two groups was kept. Also counts such clients that the cluster could not store.
    yielded,
    /// Confirmed reports of client activity, each of which postponed a stick's expiry.
    renewals,
    /// Confirmed reports that a client has open connections. Such a report keeps the client's stick
    /// from expiring.
    holds,
    /// Confirmed reports that a client's last open connection has closed, so that its stick can
    /// expire again.
    releases,
    /// Activity reports for sticks that the cluster no longer had.
    lost,
    /// Batches of operations that this node proposed to the Raft log.
    batches,
    /// Operations in all the batches that this node proposed.
    operations,
    /// Proposed batches that failed, for example because no answer arrived in time.
    failures,
    /// Times that this node lost the quorum: no leader answered for `no_quorum_after`.
    quorum_losses,
}

/// The upper bounds of the buckets of the proposal latency histogram. They range from a round trip
/// within one machine to more than the duration of an election.
const LATENCY_BOUNDS_US: &[u64] = &[
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// A histogram of the time from proposing a batch to receiving its answer. Any thread may record
/// values.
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

/// The state and statistics of a cluster node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStats {
    /// Whether the node has a lease, which allows it to route clients by its own copy of the table.
    pub has_lease: bool,
    /// The time since the last tick at which the node had a lease.
    pub without_lease_for: Duration,
    /// Whether this process's configuration is in the log.
    pub is_stated: bool,
    /// Whether `no_quorum` applies, normally because no leader has answered for `no_quorum_after`.
    pub has_lost_quorum: bool,
    /// The reason why the cluster rejects the node, if it does. A rejected node serves no clients.
    pub rejected: Option<String>,
    /// The settings that control how the node routes clients.
    pub policy: Policy,
    /// The number of queued operations that have not been proposed yet.
    pub operations_waiting: u64,
    /// The number of proposed batches that have no answer yet.
    pub batches_out: u64,
    /// The number of clients for which the node keeps local state, such as open connections or
    /// unreported activity.
    pub records: u64,
    /// The memory used for copies of sticks that changed while a snapshot is being written.
    pub snapshot_held_bytes: u64,
    /// The node's event counts since its start.
    pub counts: NodeCounts,
    /// A histogram of the time from proposing a batch to receiving its answer.
    pub latency: Histogram,
}

impl Node {
    /// Returns a histogram of the time from proposing a batch to receiving its answer.
    pub fn latency(&self) -> Histogram {
        self.proposer.latency.read()
    }

    /// Adds the counts and latencies of the previous process to this node's, so that statistics
    /// continue across an upgrade.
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

    /// Returns the node's current state and statistics.
    pub fn stats(&self) -> NodeStats {
        let (operations, batches) = self.proposer.lengths();
        let is_rejected = self.cx.is_rejected(self.cx.runtime.boot_time());
        let rejection = self.cx.rejection.load();
        NodeStats {
            has_lease: self.cx.has_lease(),
            without_lease_for: self
                .cx
                .quorum
                .without_lease_for(self.cx.runtime.running_time()),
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
