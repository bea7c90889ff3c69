//! Whether a leader answers.
//!
//! It is silent when nothing was answered for `no_quorum_after`, whatever the connections to other
//! nodes show: proposals had no answer for that long or, if there were none, the lease was not
//! renewed for that long. Only an answer ends that, so a node without a quorum keeps proposing.
//!
//! Only time in which this process ran counts. After a pause the node cannot know whether the
//! others were silent, so the time begins again.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tcpffee_raft::ids::NodeTime;

use super::lock;
use super::phase::Leader;
use super::runtime::Runtime;
use crate::util::clock::Millis;

/// Differences between the two clocks of a [`Moment`] that are no pause.
const INACCURACY_MS: i64 = 100;

/// One moment by both clocks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    /// The clock of leases, which continues while the process is paused.
    pub boot: NodeTime,
    /// The time in which the process ran. To be read after the other clock, or a thread that waits
    /// for a CPU in between would look like a pause.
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

    /// Grows by the length of every pause, and by nothing else.
    fn paused_ms(self) -> i64 {
        self.boot.0.wrapping_sub(self.running.0).cast_signed()
    }
}

#[derive(Debug)]
pub(super) struct Quorum {
    /// [`Moment::paused_ms`] at the last tick.
    paused_ms: AtomicI64,
    seen: Mutex<Observations>,
}

#[derive(Debug)]
struct Observations {
    /// When anything was last answered, or this process started or last woke from a pause.
    answered_at: Millis,
    /// When this node last had a lease.
    leased_at: Millis,
    /// Proposals without an answer by number, with the time of each.
    proposals: BTreeMap<u64, Millis>,
    next_number: u64,
}

impl Quorum {
    pub fn new(now: Moment) -> Quorum {
        Quorum {
            paused_ms: AtomicI64::new(now.paused_ms()),
            seen: Mutex::new(Observations {
                answered_at: now.running,
                leased_at: now.running,
                proposals: BTreeMap::new(),
                next_number: 0,
            }),
        }
    }

    /// Whether the process was paused since the last [`Quorum::accept_pauses`].
    pub fn was_paused(&self, now: Moment) -> bool {
        now.paused_ms() > self.paused_ms.load(Ordering::Acquire) + INACCURACY_MS
    }

    /// Call it once the phase allows for them: a loss from before a pause must never look like one of now.
    pub fn accept_pauses(&self, now: Moment) {
        self.paused_ms.store(now.paused_ms(), Ordering::Release);
    }

    /// Notes a proposal, and returns its number.
    pub fn proposed(&self, now: Millis) -> u64 {
        let mut seen = lock(&self.seen);
        let number = seen.next_number;
        seen.next_number += 1;
        seen.proposals.insert(number, now);
        number
    }

    /// A proposal was answered, or given up without an answer.
    pub fn proposal_done(&self, number: u64, is_answered: bool, now: Millis) {
        let mut seen = lock(&self.seen);
        seen.proposals.remove(&number);
        if is_answered {
            seen.answered_at = now;
        }
    }

    /// Whether a proposal has no answer yet.
    pub fn has_proposals(&self) -> bool {
        !lock(&self.seen).proposals.is_empty()
    }

    /// To be called at each tick. Answers count only if they came after `since`.
    pub fn observe(
        &self,
        now: Moment,
        has_lease: bool,
        since: Millis,
        timeout: Duration,
    ) -> Leader {
        let mut seen = lock(&self.seen);
        if has_lease {
            seen.leased_at = now.running;
        }
        if self.was_paused(now) {
            seen.answered_at = now.running;
            return Leader::Forgotten;
        }
        let oldest = seen.proposals.values().min();
        let silent_since = seen.answered_at.max(*oldest.unwrap_or(&seen.leased_at));
        if now.running.since(silent_since) > timeout {
            Leader::Silent
        } else if seen.answered_at > since.max(now.running - timeout) {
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

    /// In a process that was never paused.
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
    fn an_idle_node_loses_the_leader_with_its_lease_and_regains_it_with_an_answer() {
        let quorum = Quorum::new(at(0));
        assert_eq!(tick(&quorum, at(2_000), true), Unknown);
        assert_eq!(tick(&quorum, at(5_000), false), Unknown);
        assert_eq!(tick(&quorum, at(5_001), false), Silent);
        let probe = quorum.proposed(at(5_100).running);
        quorum.proposal_done(probe, true, at(5_200).running);
        assert_eq!(tick(&quorum, at(5_202), false), Answers);
    }

    #[test]
    fn an_unanswered_proposal_is_silence_even_with_a_lease() {
        let quorum = Quorum::new(at(0));
        let first = quorum.proposed(at(1_000).running);
        assert_eq!(tick(&quorum, at(4_000), true), Unknown);
        assert_eq!(tick(&quorum, at(4_001), true), Silent);
        // It was given up without an answer, and another one is out: still no leader answers.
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
        // Paused for a minute, just before the leader would have counted as silent.
        let woken = |ms| after_pause(ms, 60_000);
        assert!(quorum.was_paused(woken(4_090)));
        assert_eq!(tick(&quorum, woken(4_100), false), Forgotten);
        assert!(!quorum.was_paused(woken(4_110)));
        assert_ne!(tick(&quorum, woken(7_100), false), Silent);
        assert_eq!(tick(&quorum, woken(7_101), false), Silent);
    }
}
