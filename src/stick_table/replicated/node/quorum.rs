//! Detects whether a leader answers this node.
//!
//! The leader is considered silent if proposals have had no answer for `no_quorum_after`, or if the
//! node has had no lease for that long. The state of the network connections to other nodes is
//! ignored. An answered proposal is needed to end the silence, so a node without a quorum keeps
//! proposing.
//!
//! Only the time in which this process was running is measured. A paused node cannot tell whether
//! the leader was silent, so the timer restarts after a pause.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tcpffee_raft::ids::NodeTime;

use super::phase::Leader;
use super::runtime::Runtime;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// The tolerance between the two clocks of a [`Moment`]. If they drift apart by no more than this,
/// the process is not considered to have been paused.
const INACCURACY_MS: i64 = 100;

/// One instant, read from both clocks of a node. Comparing the two clocks reveals pauses of the
/// process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    /// The time by the clock used for leases, which keeps running while the process is paused.
    pub boot: NodeTime,
    /// The time by the clock that stops while the process is paused. Read this clock after `boot`.
    /// Otherwise a delay of the thread between the two reads would be mistaken for a pause.
    pub running: Millis,
}

impl Moment {
    pub fn of(runtime: &dyn Runtime) -> Moment {
        let boot = runtime.boot_time();
        let running = if mutated!(CountsPauses) {
            Millis(boot.0)
        } else {
            runtime.running_time()
        };
        Moment { boot, running }
    }

    /// Returns the difference between the two clocks. It grows by the length of each pause of the
    /// process, and is otherwise constant.
    fn paused_ms(self) -> i64 {
        self.boot.0.wrapping_sub(self.running.0).cast_signed()
    }
}

#[derive(Debug)]
pub(super) struct Quorum {
    /// The value of [`Moment::paused_ms`] at the last tick. A higher value now means that the
    /// process was paused.
    paused_ms: AtomicI64,
    seen: Mutex<Observations>,
}

#[derive(Debug)]
struct Observations {
    /// The time of the last answer to a proposal. It is also set when the process starts or wakes
    /// from a pause.
    answered_at: Millis,
    /// When the last answered proposal was sent, and when its answer arrived.
    last_answer: (Millis, Millis),
    /// The last time at which this node had a lease.
    leased_at: Millis,
    /// The send time of each unanswered proposal, by proposal number.
    proposals: BTreeMap<u64, Millis>,
    next_number: u64,
}

impl Observations {
    fn unanswered_for(&self, now: Millis) -> Duration {
        let oldest = self.proposals.values().min();
        oldest.map_or(Duration::ZERO, |&sent_at| {
            now.since(self.answered_at.max(sent_at))
        })
    }
}

impl Quorum {
    pub fn new(now: Moment) -> Quorum {
        Quorum {
            paused_ms: AtomicI64::new(now.paused_ms()),
            seen: Mutex::new(Observations {
                answered_at: now.running,
                last_answer: Default::default(),
                leased_at: now.running,
                proposals: BTreeMap::new(),
                next_number: 0,
            }),
        }
    }

    /// Returns whether the process was paused since the last call of [`Quorum::accept_pauses`].
    pub fn was_paused(&self, now: Moment) -> bool {
        now.paused_ms() > self.paused_ms.load(Ordering::Acquire) + INACCURACY_MS
    }

    /// Records that all pauses of the process up to `now` are handled, so that
    /// [`Quorum::was_paused`] returns `false` again. Call this only after the node's phase reflects
    /// those pauses. Otherwise a loss of quorum from before a pause would briefly look current.
    pub fn accept_pauses(&self, now: Moment) {
        self.paused_ms.store(now.paused_ms(), Ordering::Release);
    }

    /// Records that a proposal was sent at `now`. Returns the number to pass to
    /// [`Quorum::proposal_done`].
    pub fn proposed(&self, now: Millis) -> u64 {
        let mut seen = self.seen.locked();
        let number = seen.next_number;
        seen.next_number += 1;
        seen.proposals.insert(number, now);
        number
    }

    /// Records that a proposal has finished. `is_answered` is `false` if it failed without an
    /// answer.
    pub fn proposal_done(&self, number: u64, is_answered: bool, now: Millis) {
        let mut seen = self.seen.locked();
        if let Some(sent_at) = seen.proposals.remove(&number)
            && is_answered
        {
            seen.last_answer = (sent_at, now);
            seen.answered_at = now;
        }
    }

    /// Returns how long proposals have been waiting without any answer.
    pub fn unanswered_for(&self, now: Millis) -> Duration {
        self.seen.locked().unanswered_for(now)
    }

    /// Returns how long this node has had no lease, counted at most from the start or the last pause
    /// of the process.
    pub fn without_lease_for(&self, now: Millis) -> Duration {
        now.since(self.seen.locked().leased_at)
    }

    /// Returns when the last answered proposal was sent, and when its answer arrived.
    pub fn last_answer(&self) -> (Millis, Millis) {
        self.seen.locked().last_answer
    }

    /// Returns whether any proposal is still waiting for an answer.
    pub fn has_proposals(&self) -> bool {
        !self.seen.locked().proposals.is_empty()
    }

    /// Returns whether a leader answers; `timeout` is `no_quorum_after`. Only an answer after
    /// `since` yields [`Leader::Answers`]. Call this at each tick.
    pub fn observe(
        &self,
        now: Moment,
        has_lease: bool,
        since: Millis,
        timeout: Duration,
    ) -> Leader {
        let mut seen = self.seen.locked();
        if has_lease {
            seen.leased_at = now.running;
        }
        if self.was_paused(now) {
            (seen.answered_at, seen.leased_at) = (now.running, now.running);
            return Leader::Forgotten;
        }
        let answers = seen.answered_at > since.max(now.running - timeout);
        let lacks_lease = now.running.since(seen.leased_at) > timeout;
        if lacks_lease && answers {
            Leader::GrantsNoLease
        } else if lacks_lease || seen.unanswered_for(now.running) > timeout {
            Leader::Silent
        } else if answers {
            Leader::Answers
        } else {
            Leader::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Leader::*;
    use super::*;

    /// Returns the moment `ms` after the start of a process that was never paused.
    fn at(ms: u64) -> Moment {
        after_pause(ms, 0)
    }

    fn after_pause(ms: u64, paused_ms: u64) -> Moment {
        Moment {
            boot: NodeTime(ms + paused_ms),
            running: Millis((1 << 40) + ms),
        }
    }

    fn tick(quorum: &Quorum, now: Moment, has_lease: bool) -> Leader {
        let leader = quorum.observe(now, has_lease, at(0).running, Duration::from_secs(3));
        quorum.accept_pauses(now);
        leader
    }

    #[test]
    fn an_idle_node_loses_the_leader_with_its_lease_and_regains_it_with_an_answer_and_a_lease() {
        let quorum = Quorum::new(at(0));
        assert_eq!(tick(&quorum, at(2_000), true), Unknown);
        assert_eq!(tick(&quorum, at(5_000), false), Unknown);
        assert_eq!(tick(&quorum, at(5_001), false), Silent);
        let probe = quorum.proposed(at(5_100).running);
        quorum.proposal_done(probe, true, at(5_200).running);
        assert_eq!(tick(&quorum, at(5_202), false), GrantsNoLease);
        assert_eq!(tick(&quorum, at(5_300), true), Answers);
    }

    #[test]
    fn an_unanswered_proposal_is_silence_even_with_a_lease() {
        let quorum = Quorum::new(at(0));
        let first = quorum.proposed(at(1_000).running);
        assert_eq!(tick(&quorum, at(4_000), true), Unknown);
        assert_eq!(tick(&quorum, at(4_001), true), Silent);
        // The first proposal fails while a second one is in flight. A failure is not an answer from
        // a leader.
        let second = quorum.proposed(at(4_100).running);
        quorum.proposal_done(first, false, at(4_200).running);
        assert_eq!(tick(&quorum, at(4_300), true), Unknown);
        quorum.proposal_done(second, true, at(4_400).running);
        assert_eq!(tick(&quorum, at(4_400), true), Answers);
    }

    #[test]
    fn an_answer_to_a_later_proposal_counts() {
        let quorum = Quorum::new(at(0));
        quorum.proposed(at(0).running);
        let second = quorum.proposed(at(2_000).running);
        quorum.proposal_done(second, true, at(2_500).running);
        assert_ne!(tick(&quorum, at(5_500), true), Silent);
        assert_eq!(tick(&quorum, at(5_501), true), Silent);
    }

    #[test]
    fn a_pause_does_not_count_as_silence() {
        let quorum = Quorum::new(at(0));
        quorum.proposed(at(1_000).running);
        tick(&quorum, at(3_900), false);
        // The process is paused for a minute, just before the leader would have been considered
        // silent.
        let woken = |ms| after_pause(ms, 60_000);
        assert!(quorum.was_paused(woken(4_090)));
        assert_eq!(tick(&quorum, woken(4_100), false), Forgotten);
        assert!(!quorum.was_paused(woken(4_110)));
        assert_ne!(tick(&quorum, woken(7_100), false), Silent);
        assert_eq!(tick(&quorum, woken(7_101), false), Silent);
    }
}
