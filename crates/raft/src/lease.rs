//! Leases: how long a node may serve reads from its own copy of the state.
//!
//! The leader grants leases (`core/lease.rs` explains how). A lease starts at its `stamp`, a
//! reading of the node's own clock. It guarantees that the node has applied everything that was
//! committed by then. The node may lack later commits, so it serves reads only for
//! [`crate::settings::Settings::hit_lease_ms`] after the stamp.
//!
//! Even then, the node serves only records that are far from expiry. A record close to expiry may
//! already have expired on the leader, and been replaced. Expiry is measured in log time, the
//! cluster's shared clock. The node estimates the current log time from the value in the lease,
//! assuming that the leader's clock runs 1 % faster than its own.
//!
//! Every check of the lease uses the current time, so a process that was paused finds its lease
//! expired.

use std::sync::Arc;

use crossbeam_utils::atomic::AtomicCell;

use crate::driver::boot_time;
use crate::ids::{LogTime, NodeTime};
use crate::message::LeaseGrant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Lease {
    /// The start of the lease, by this node's clock.
    stamp: NodeTime,
    /// The time on the cluster's shared clock when the leader granted the lease. The grant happened
    /// after `stamp`.
    time: LogTime,
    /// The last moment at which the lease is valid. A value before `stamp` means that there is no
    /// lease.
    until: NodeTime,
}

const NO_LEASE: Lease = Lease {
    stamp: NodeTime(1),
    time: LogTime(0),
    until: NodeTime(0),
};

/// Lets any thread check this node's lease: the leader's permission to serve reads from the local
/// state. It is cheap to clone and to use. A sequence lock guards the lease, so a reader waits at
/// most for the few instructions of a write.
#[derive(Clone, Debug)]
pub struct LeaseReader {
    lease: Arc<AtomicCell<Lease>>,
}

/// Publishes this node's lease (its permission to serve reads from the local state) to all
/// [`LeaseReader`]s.
#[derive(Debug)]
pub struct LeaseWriter {
    lease: Arc<AtomicCell<Lease>>,
    hit_lease_ms: u64,
}

impl LeaseWriter {
    /// Creates a writer that has no lease yet. Each lease that is set later lasts `hit_lease_ms`.
    pub fn new(hit_lease_ms: u64) -> LeaseWriter {
        LeaseWriter {
            lease: Arc::new(AtomicCell::new(NO_LEASE)),
            hit_lease_ms,
        }
    }

    /// Creates a reader that sees every lease that this writer sets.
    pub fn reader(&self) -> LeaseReader {
        LeaseReader {
            lease: Arc::clone(&self.lease),
        }
    }

    /// Replaces the current lease by `grant`. This node must already have applied the log up to
    /// `grant.commit`.
    pub fn granted(&self, grant: LeaseGrant) {
        self.lease.store(Lease {
            stamp: grant.stamp,
            time: grant.time,
            until: grant.stamp.plus(self.hit_lease_ms),
        });
    }

    /// Revokes the current lease at once, so that this node stops serving reads from its local
    /// state.
    pub fn end(&self) {
        self.lease.store(NO_LEASE);
    }
}

impl LeaseReader {
    /// Returns whether the node may serve a read at `now` from its own copy of a record that
    /// expires at `entry_expires`. The node must have a valid lease, and at least half of the
    /// record's lifetime (`expiration_ms`) must be left.
    pub fn may_hit(&self, now: NodeTime, entry_expires: LogTime, expiration_ms: u64) -> bool {
        let lease = self.lease.load();
        if now > lease.until || now < lease.stamp {
            return false;
        }
        let latest = lease.time.0 + with_drift(now.since(lease.stamp));
        let left = entry_expires.0.saturating_sub(latest);
        left.saturating_mul(2) >= expiration_ms && left > 0
    }

    /// Calls [`LeaseReader::may_hit`] with the current time as `now`.
    pub fn may_hit_now(&self, entry_expires: LogTime, expiration_ms: u64) -> bool {
        self.may_hit(boot_time(), entry_expires, expiration_ms)
    }

    /// Returns an upper bound for the log time (the cluster's shared clock) at `now`, extrapolated
    /// from the last lease. The bound holds even after that lease has expired. Returns [`u64::MAX`]
    /// if no lease was granted yet, if the lease was revoked, or if `now` is before the lease's
    /// start.
    pub fn latest_time(&self, now: NodeTime) -> LogTime {
        let lease = self.lease.load();
        if lease == NO_LEASE || now < lease.stamp {
            return LogTime(u64::MAX);
        }
        LogTime(
            lease
                .time
                .0
                .saturating_add(with_drift(now.since(lease.stamp))),
        )
    }

    /// Returns the time at which the lease ends, or `None` if no lease is valid at `now`.
    pub fn until(&self, now: NodeTime) -> Option<NodeTime> {
        let lease = self.lease.load();
        (now >= lease.stamp && now <= lease.until).then_some(lease.until)
    }
}

/// Adds 1 % to `ms`, rounded up, to allow for a leader whose clock runs faster than this node's.
fn with_drift(ms: u64) -> u64 {
    ms + ms.div_ceil(100)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Index;

    fn granted() -> (LeaseWriter, LeaseReader) {
        let writer = LeaseWriter::new(1500);
        let reader = writer.reader();
        writer.granted(LeaseGrant {
            stamp: NodeTime(10_000),
            time: LogTime(500),
            commit: Index(1),
        });
        (writer, reader)
    }

    #[test]
    fn a_node_without_a_lease_does_not_answer() {
        let reader = LeaseWriter::new(1500).reader();
        for now in [0, 1, 5000] {
            assert!(!reader.may_hit(NodeTime(now), LogTime(u64::MAX), 0));
            assert_eq!(reader.until(NodeTime(now)), None);
        }
    }

    #[test]
    fn a_lease_is_counted_from_its_stamp() {
        let (writer, reader) = granted();
        assert!(reader.may_hit(NodeTime(11_500), LogTime(1 << 40), 1000));
        assert!(!reader.may_hit(NodeTime(11_501), LogTime(1 << 40), 1000));
        assert!(!reader.may_hit(NodeTime(9_999), LogTime(1 << 40), 1000));
        assert_eq!(reader.until(NodeTime(11_500)), Some(NodeTime(11_500)));
        writer.end();
        assert!(!reader.may_hit(NodeTime(10_000), LogTime(1 << 40), 1000));
    }

    #[test]
    fn latest_time_is_an_upper_bound_of_log_time() {
        let (writer, reader) = granted();
        assert_eq!(reader.latest_time(NodeTime(10_000)), LogTime(500));
        assert_eq!(reader.latest_time(NodeTime(11_000)), LogTime(1510));
        // `latest_time` is still an upper bound after the lease has expired.
        assert_eq!(reader.latest_time(NodeTime(20_000)), LogTime(10_600));
        assert_eq!(reader.latest_time(NodeTime(1)), LogTime(u64::MAX));
        writer.end();
        assert_eq!(reader.latest_time(NodeTime(11_000)), LogTime(u64::MAX));
    }

    #[test]
    fn an_entry_needs_half_of_its_expiration_left() {
        let (_writer, reader) = granted();
        // The lease started at 10,000 with log time 500. Allowing for 1 % of clock drift, the log
        // time 1000 ms later is at most 1510.
        let now = NodeTime(11_000);
        assert!(reader.may_hit(now, LogTime(1510 + 5000), 10_000));
        assert!(!reader.may_hit(now, LogTime(1510 + 4999), 10_000));
        assert!(!reader.may_hit(now, LogTime(0), 10_000));
    }
}
