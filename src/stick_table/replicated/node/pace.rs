//! Detects a cluster that answers, but too slowly or with interruptions.
//!
//! A *stall* is a time in which this node's proposals wait, and no answer arrives, for longer than
//! the distance between the nodes explains. Stalls add up. When their sum reaches
//! `no_quorum_after`, the slow disk or link counts as an absent one. The sum shrinks only slowly,
//! so trouble that returns does not cost the whole wait again.
//!
//! A cluster that is merely busy has no stalls: its answers are late, but they keep arriving.
//!
//! A known client whose stick is more than half expired can wait for one slow answer. With three nodes, a
//! link that fails again after a quiet time can cost new clients half of `no_quorum_after`, because the node
//! must first rule out an election. If a link fails just as its node rejoins, known clients wait as long as
//! new ones.

use std::time::Duration;

use tcpffee_raft::ids::{Index, Term};

use crate::util::clock::Millis;

/// The time that disks and threads may add to the network's part of an answer.
const DISK_ALLOWANCE: Duration = Duration::from_millis(250);
/// The age that a follower's lease has even on a local network, because it waits for heartbeats.
/// The leader assumes the same, so that both nodes of a pair judge a disk alike.
const LEAST_DISTANCE: Duration = Duration::from_millis(110);
/// A lease that arrives this long after a stall began was not merely on its way from a dead leader.
const IN_FLIGHT: Duration = Duration::from_millis(150);
/// A lease that was renewed within this time shows that the leader is alive.
const RENEWED_WITHIN: Duration = Duration::from_millis(250);
/// How long the cluster must be quick before a node rejoins after slow commits or a flapping link.
pub(crate) const QUICK_FOR: Duration = Duration::from_secs(10);
/// How long a node tests a link that may be flapping, before it rejoins.
pub(crate) const LINK_TRIAL: Duration = Duration::from_secs(2);
/// A link may be flapping if it stays up, or down, for less than this time.
const FLAPS_WITHIN: Duration = Duration::from_secs(8);
/// Trouble counts as repeated if it returns within this time.
const REPEATED_WITHIN: Duration = Duration::from_secs(60);
/// Without stalls, their sum shrinks by one second in this many seconds.
const SHRINKS_BY_ONE_IN: u32 = 100;

/// The progress of this node's Raft logs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogProgress {
    /// The term of the stick table's Raft group.
    pub term: Term,
    /// The index of an entry that waits to be committed although its Raft group has a leader.
    pub uncommitted: Option<Index>,
}

/// What a node observes about the cluster's speed at one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub now: Millis,
    /// How long proposals have been waiting without any answer.
    pub unanswered_for: Duration,
    /// When the last answered proposal was sent, and when its answer arrived.
    pub last_answer: (Millis, Millis),
    /// The age of this node's lease, or `None` without a lease.
    pub lease_age: Option<Duration>,
    /// Whether the lease was renewed since the previous tick.
    pub is_renewed: bool,
    pub log: LogProgress,
    /// A number that changes whenever a new process of any member registers.
    pub processes: u64,
    /// Whether the cluster can elect a leader without one of its members.
    pub has_spare_member: bool,
    pub is_alone: bool,
    pub no_quorum_after: Duration,
}

/// The conclusions about the cluster's speed, for routing, readiness and the health page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Speed {
    /// Whether there was a stall or the lease has ended, and no quick answer has followed yet.
    pub is_late: bool,
    /// Whether the stalls have added up to `no_quorum_after`.
    pub is_too_slow: bool,
    /// Whether the cluster has not been quick for long enough that a node may rejoin it.
    pub is_unsteady: bool,
    /// Whether stalls recur or outlast renewed leases, and no slow commit explains a recent one.
    pub link_stalls: bool,
    /// Whether the leader was alive but slow to commit entries, within `no_quorum_after`.
    pub commits_slowly: bool,
    /// Whether leases kept arriving after the cluster became late. The other nodes then have this
    /// node's uncommitted entries too.
    pub shares_log: bool,
    /// Whether the node should send empty proposals, to measure the speed without any client.
    pub needs_probes: bool,
}

/// Adds up the stalls of the cluster, as one node observes them.
#[derive(Debug, Default)]
pub(super) struct Pace {
    previous: Sample,
    /// The usual age of a lease when it arrives. A lease needs as many trips over the network as a
    /// proposal, but no disk.
    distance: Option<Duration>,
    /// When the lease was last renewed. `None` until the first lease after a start or a pause.
    renewed_at: Option<Millis>,
    stalled_for: Duration,
    stalls: u32,
    stalled_at: Option<Millis>,
    link_stalled_at: Option<Millis>,
    /// The last moment of a stall or without a lease, unless a quick answer has followed.
    late_at: Option<Millis>,
    uncommitted_since: Millis,
    shares_log: bool,
    slow_commit_at: Option<Millis>,
    /// The last moment at which this node served alone.
    alone_at: Option<Millis>,
    /// Whether this node last began to serve alone soon after it had rejoined.
    is_repeated: bool,
    /// How often in a row this node has begun to serve alone within [`FLAPS_WITHIN`] of rejoining.
    flaps: u32,
    /// How long the cluster must be free of stalls before this node rejoins.
    rejoin_delay: Duration,
}

impl Pace {
    /// Suspends the measurement until the next lease. Call this after a pause of the process.
    pub fn note_pause(&mut self) {
        (self.renewed_at, self.late_at) = (None, None);
    }

    /// Takes the observations of one tick, and returns the conclusions.
    pub fn observe(&mut self, sample: Sample) -> Speed {
        let within = |at: Option<Millis>, time| at.is_some_and(|at| sample.now.since(at) < time);
        self.measure_distance(sample);
        let limit = (self.distance.unwrap_or_default().max(LEAST_DISTANCE) + DISK_ALLOWANCE)
            .min(sample.no_quorum_after);
        let hears_leader = within(
            self.renewed_at,
            RENEWED_WITHIN + self.distance.unwrap_or_default(),
        );
        let is_stalled = self.renewed_at.is_some() && sample.unanswered_for > limit;
        let is_leader_alive = hears_leader
            && within(
                self.renewed_at,
                sample.unanswered_for.saturating_sub(IN_FLIGHT),
            );
        self.add_up_stalls(sample, is_stalled);

        self.watch_answers(sample, is_stalled, limit);
        self.watch_commits(sample, hears_leader, limit);
        if sample.is_alone {
            self.plan_rejoin(sample, is_stalled);
        }
        self.excuse_stalls(sample);
        self.previous = sample;

        let may_be_election = sample.has_spare_member
            && !is_leader_alive
            && sample.unanswered_for < sample.no_quorum_after / 2;
        let is_late = self.late_at.is_some();
        let commits_slowly = within(self.slow_commit_at, sample.no_quorum_after);
        if is_stalled && !(hears_leader && (commits_slowly || sample.log.uncommitted.is_some())) {
            self.link_stalled_at = Some(sample.now);
        }
        self.shares_log = is_late && (self.shares_log || (is_stalled && is_leader_alive));
        Speed {
            is_late,
            is_too_slow: is_stalled
                && self.stalled_for >= sample.no_quorum_after
                && !may_be_election
                && !mutated!(ForgetsStalls),
            is_unsteady: is_late
                || (sample.is_alone
                    && within(self.stalled_at, self.rejoin_delay)
                    && !mutated!(ForgetsStalls)),
            link_stalls: within(self.link_stalled_at, QUICK_FOR)
                && (self.stalls > 1 || self.shares_log)
                && self.stalled_for >= sample.no_quorum_after / 2,
            commits_slowly,
            shares_log: self.shares_log,
            needs_probes: is_late || commits_slowly,
        }
    }

    fn measure_distance(&mut self, sample: Sample) {
        if let Some(age) = sample.lease_age.filter(|_| sample.is_renewed) {
            // Follow a rise only slowly, because the first leases after an interruption are old.
            let known = self.distance.unwrap_or(age).min(age);
            self.distance = Some(known + (age - known) / 16);
            self.renewed_at = Some(sample.now);
        }
    }

    /// Marks the cluster as late at a stall or without a lease, until an answer takes at most
    /// `limit`.
    fn watch_answers(&mut self, sample: Sample, is_stalled: bool, limit: Duration) {
        let (sent_at, answered_at) = sample.last_answer;
        if is_stalled || (self.renewed_at.is_some() && sample.lease_age.is_none()) {
            self.late_at = Some(sample.now);
        } else if answered_at.since(sent_at) <= limit {
            self.late_at.take_if(|at| answered_at >= *at);
        }
    }

    /// Notices an entry of any node that stays uncommitted for `limit` while leases keep arriving.
    fn watch_commits(&mut self, sample: Sample, hears_leader: bool, limit: Duration) {
        let (entry, since) = (sample.log.uncommitted, self.uncommitted_since);
        if entry.is_none() || entry != self.previous.log.uncommitted || !hears_leader {
            self.uncommitted_since = sample.now;
        } else if sample.now.since(since) > limit && self.renewed_at > Some(since + IN_FLIGHT) {
            self.slow_commit_at = Some(sample.now);
        }
    }

    fn add_up_stalls(&mut self, sample: Sample, is_stalled: bool) {
        let since_last = self
            .stalled_at
            .map_or(Duration::MAX, |at| sample.now.since(at));
        if since_last > REPEATED_WITHIN {
            self.stalls = 0;
        }
        if is_stalled {
            self.stalls = self
                .stalls
                .saturating_add(u32::from(since_last >= sample.unanswered_for));
            self.stalled_for = (self.stalled_for + sample.unanswered_for.min(since_last))
                .min(sample.no_quorum_after);
            self.stalled_at = Some(sample.now);
        } else {
            self.stalled_for = self
                .stalled_for
                .saturating_sub(sample.now.since(self.previous.now) / SHRINKS_BY_ONE_IN);
        }
    }

    /// Sets the time for which the cluster must be quick before this lone node rejoins. After a
    /// plain outage there is no wait, because each second alone can give a client two servers.
    fn plan_rejoin(&mut self, sample: Sample, is_stalled: bool) {
        if !self.previous.is_alone {
            let joined_for = self
                .alone_at
                .map_or(Duration::MAX, |at| sample.now.since(at));
            self.is_repeated = joined_for < REPEATED_WITHIN;
            self.flaps = if joined_for < FLAPS_WITHIN {
                self.flaps.saturating_add(1)
            } else {
                0
            };
            self.rejoin_delay = match self.flaps {
                // A node of a pair can leave again at once. Others must first rule out an election.
                0 if !sample.has_spare_member => Duration::ZERO,
                0 | 1 => LINK_TRIAL,
                _ => QUICK_FOR,
            };
        }
        if is_stalled && self.slow_commit_at == Some(sample.now) {
            self.rejoin_delay = QUICK_FOR;
        } else if sample.unanswered_for > FLAPS_WITHIN && sample.lease_age.is_none() {
            (self.rejoin_delay, self.flaps) = (Duration::ZERO, 0);
        }
        self.alone_at = self.renewed_at.and(Some(sample.now));
    }

    /// Forgets the stalls that an election, an upgrade or a restart explains. A restart also ends
    /// the wait before a rejoin, because the new process waits for this node's clients.
    fn excuse_stalls(&mut self, sample: Sample) {
        let has_restarted = sample.processes != self.previous.processes;
        let has_elected = sample.has_spare_member
            && !sample.is_alone
            && sample.log.term != self.previous.log.term;
        self.is_repeated &= self.stalls > 0;
        if has_restarted {
            self.rejoin_delay = Duration::ZERO;
        }
        if has_elected || (has_restarted && !self.is_repeated) {
            (self.stalled_for, self.stalls) = (Duration::ZERO, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a pair becomes too slow within a minute, if its leases arrive at this age
    /// and its answers at this interval.
    fn becomes_too_slow(lease_age_ms: u64, interval_ms: u64) -> bool {
        let mut pace = Pace::default();
        (0..60_000).step_by(20).any(|ms| {
            let sample = Sample {
                now: Millis(ms),
                unanswered_for: Duration::from_millis(ms % interval_ms),
                lease_age: Some(Duration::from_millis(lease_age_ms)),
                is_renewed: true,
                no_quorum_after: Duration::from_secs(3),
                ..Sample::default()
            };
            pace.observe(sample).is_too_slow
        })
    }

    #[test]
    fn an_answer_may_take_longer_from_a_distant_node() {
        assert!(becomes_too_slow(100, 500));
        assert!(!becomes_too_slow(100, 200));
        assert!(!becomes_too_slow(650, 700));
        assert!(becomes_too_slow(650, 1_500));
    }
}
