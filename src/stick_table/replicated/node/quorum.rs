//! Whether a leader answers.
//!
//! The quorum is lost when nothing was answered for `no_quorum_after`, whatever the connections to
//! other nodes show: proposals had no answer for that long or, if there were none, the lease was
//! not renewed for that long. The next answer ends that, so a node without a quorum keeps
//! proposing.
//!
//! Only time in which this process ran counts. After a pause the node cannot know whether the
//! others were silent, and what it has is old. Whatever it found before, connections then wait for
//! a leader again, for `no_quorum_after` from the end of the pause.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tcpffee_raft::ids::NodeTime;

use crate::util::clock::Millis;

use super::lock;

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
    /// Grows by the length of every pause, and by nothing else.
    fn paused_ms(self) -> i64 {
        self.boot.0.wrapping_sub(self.running.0).cast_signed()
    }
}

#[derive(Debug)]
pub(super) struct Quorum {
    is_lost: AtomicBool,
    /// [`Moment::paused_ms`] at the last tick.
    paused_ms: AtomicI64,
    state: Mutex<Observations>,
}

#[derive(Debug)]
struct Observations {
    /// When anything was last answered, or this process last woke from a pause.
    answered_at: Millis,
    /// When this node last had a lease.
    leased_at: Millis,
    /// Proposals without an answer by number, with the time of each.
    proposals: BTreeMap<u64, Millis>,
    next_number: u64,
    quorum: QuorumState,
    /// Before the first lease there is no quorum to be lost, unless the node has a stored table.
    had_lease: bool,
    stored: StoredTable,
    /// Answers do not end a loss yet.
    is_held_back: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuorumState {
    /// A leader answers, or has not been silent for long.
    Present,
    /// No leader answers, since this time.
    Lost(Millis),
    /// It was lost before this process was paused. The pause ended at this time.
    Unknown(Millis),
}

/// What a process could serve from before its first lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredTable {
    /// Nothing, or a leader is bringing it up to date.
    None,
    /// The replica has all that this node has stored.
    Read,
    /// The same, and the process before an upgrade was serving alone.
    InUse,
}

/// What a tick has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QuorumChange {
    Lost,
    Regained,
}

impl Quorum {
    pub fn new(now: Moment) -> Quorum {
        Quorum {
            is_lost: AtomicBool::new(false),
            paused_ms: AtomicI64::new(now.paused_ms()),
            state: Mutex::new(Observations {
                answered_at: now.running,
                leased_at: now.running,
                proposals: BTreeMap::new(),
                next_number: 0,
                quorum: QuorumState::Present,
                had_lease: false,
                stored: StoredTable::None,
                is_held_back: false,
            }),
        }
    }

    /// Whether it is lost now. Right after a pause, before the next tick, it is not known to be.
    pub fn is_lost(&self, now: impl FnOnce() -> Moment) -> bool {
        self.is_lost.load(Ordering::Acquire) && !self.was_paused(now())
    }

    /// Whether a leader answers, or has not been silent for long.
    pub fn is_present(&self) -> bool {
        self.lock().quorum == QuorumState::Present
    }

    pub fn set_stored_table(&self, stored: StoredTable) {
        self.lock().stored = stored;
    }

    pub fn may_be_lost(&self) -> bool {
        let state = self.lock();
        state.had_lease || state.stored != StoredTable::None
    }

    /// Counts the quorum as lost, whatever was answered so far.
    pub fn lose(&self, now: Millis) {
        self.lock().quorum = QuorumState::Lost(now);
        self.is_lost.store(true, Ordering::Release);
    }

    /// While this is set, a quorum that is lost stays lost.
    pub fn hold_back(&self, is_held_back: bool) {
        self.lock().is_held_back = is_held_back;
    }

    /// Whether the process was paused since the last tick.
    fn was_paused(&self, now: Moment) -> bool {
        let known_ms = self.paused_ms.load(Ordering::Acquire);
        now.paused_ms() > known_ms + INACCURACY_MS
    }

    /// Notes a proposal, and returns its number.
    pub fn proposed(&self, now: Millis) -> u64 {
        let mut state = self.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.proposals.insert(number, now);
        number
    }

    /// A proposal was answered, or given up without an answer.
    pub fn proposal_done(&self, number: u64, is_answered: bool, now: Millis) {
        let mut state = self.lock();
        state.proposals.remove(&number);
        if is_answered {
            state.answered_at = now;
        }
    }

    /// Whether a proposal has no answer yet.
    pub fn has_proposals(&self) -> bool {
        !self.lock().proposals.is_empty()
    }

    /// To be called regularly. Returns what has changed.
    pub fn tick(&self, now: Moment, has_lease: bool, timeout: Duration) -> Option<QuorumChange> {
        let mut state = self.lock();
        let was_paused = self.was_paused(now);
        let paused_ms = now.paused_ms();
        let now = now.running;
        if has_lease {
            state.leased_at = now;
            state.had_lease = true;
        }
        if was_paused {
            state.answered_at = now;
            if let QuorumState::Lost(_) = state.quorum {
                state.quorum = QuorumState::Unknown(now);
            }
        }
        let before = state.quorum;
        let change = match before {
            QuorumState::Lost(_) if state.is_held_back => None,
            QuorumState::Lost(since) if state.answered_at > since.max(now - timeout) => {
                Some(QuorumChange::Regained)
            }
            QuorumState::Unknown(since) if has_lease || state.answered_at > since => {
                Some(QuorumChange::Regained)
            }
            QuorumState::Lost(_) => None,
            QuorumState::Present | QuorumState::Unknown(_) => {
                let silent_since = match state.proposals.values().min() {
                    Some(oldest) => state.answered_at.max(*oldest),
                    None => state.answered_at.max(state.leased_at),
                };
                let is_silent = now.since(silent_since) > timeout;
                let is_lost = match state.stored {
                    _ if state.had_lease => is_silent,
                    StoredTable::None => false,
                    StoredTable::Read => is_silent,
                    StoredTable::InUse => true,
                };
                is_lost.then_some(QuorumChange::Lost)
            }
        };
        match change {
            Some(QuorumChange::Lost) => state.quorum = QuorumState::Lost(now),
            Some(QuorumChange::Regained) => state.quorum = QuorumState::Present,
            None => {}
        }
        let is_lost = matches!(state.quorum, QuorumState::Lost(_));
        // In this order: a loss from before a pause must never look like one of now.
        self.is_lost.store(is_lost, Ordering::Release);
        self.paused_ms.store(paused_ms, Ordering::Release);
        // Lost before a pause and still lost after it: nothing has changed.
        let was_unknown = matches!(before, QuorumState::Unknown(_));
        change.filter(|change| !(was_unknown && *change == QuorumChange::Lost))
    }

    fn lock(&self) -> MutexGuard<'_, Observations> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// In a process that was never paused.
    fn at(ms: u64) -> Moment {
        connected_agains(ms, 0)
    }

    /// In a process that was paused for `paused_ms` before.
    fn connected_agains(ms: u64, paused_ms: u64) -> Moment {
        Moment {
            boot: NodeTime(ms),
            running: Millis((1 << 40) + ms - paused_ms),
        }
    }

    fn is_lost(quorum: &Quorum, now: Moment) -> bool {
        quorum.is_lost(|| now)
    }

    #[test]
    fn an_idle_node_loses_the_quorum_with_its_lease_and_regains_it_with_an_answer() {
        let quorum = Quorum::new(at(0));
        assert_eq!(quorum.tick(at(2_000), true, TIMEOUT), None);
        assert_eq!(quorum.tick(at(5_000), false, TIMEOUT), None);
        let lost = quorum.tick(at(5_001), false, TIMEOUT);
        assert_eq!(
            (lost, is_lost(&quorum, at(5_001))),
            (Some(QuorumChange::Lost), true)
        );
        let probe = quorum.proposed(at(5_100).running);
        quorum.proposal_done(probe, true, at(5_200).running);
        let regained = quorum.tick(at(5_202), false, TIMEOUT);
        assert_eq!(regained, Some(QuorumChange::Regained));
        assert!(!is_lost(&quorum, at(5_202)));
    }

    #[test]
    fn before_the_first_lease_there_is_no_quorum_to_lose() {
        let quorum = Quorum::new(at(0));
        quorum.proposed(at(0).running);
        assert_eq!(quorum.tick(at(60_000), false, TIMEOUT), None);
        assert!(!is_lost(&quorum, at(60_000)));
    }

    #[test]
    fn an_unanswered_proposal_loses_the_quorum_even_with_a_lease() {
        let quorum = Quorum::new(at(0));
        quorum.tick(at(500), true, TIMEOUT);
        let first = quorum.proposed(at(1_000).running);
        assert_eq!(quorum.tick(at(4_000), true, TIMEOUT), None);
        assert_eq!(
            quorum.tick(at(4_001), true, TIMEOUT),
            Some(QuorumChange::Lost)
        );
        // It was given up without an answer, and another one is out: still no leader answers.
        let second = quorum.proposed(at(4_100).running);
        quorum.proposal_done(first, false, at(4_200).running);
        assert_eq!(quorum.tick(at(4_300), true, TIMEOUT), None);
        quorum.proposal_done(second, true, at(4_400).running);
        assert_eq!(
            quorum.tick(at(4_400), true, TIMEOUT),
            Some(QuorumChange::Regained)
        );
    }

    #[test]
    fn an_answer_to_a_later_proposal_counts() {
        let quorum = Quorum::new(at(0));
        quorum.tick(at(0), true, TIMEOUT);
        quorum.proposed(at(0).running);
        let second = quorum.proposed(at(2_000).running);
        quorum.proposal_done(second, true, at(2_500).running);
        assert_eq!(quorum.tick(at(5_500), true, TIMEOUT), None);
        assert_eq!(
            quorum.tick(at(5_501), true, TIMEOUT),
            Some(QuorumChange::Lost)
        );
    }

    #[test]
    fn a_pause_does_not_count_as_silence() {
        let quorum = Quorum::new(at(0));
        quorum.tick(at(500), true, TIMEOUT);
        quorum.proposed(at(1_000).running);
        quorum.tick(at(3_900), false, TIMEOUT);
        // Paused for a minute, just before it would have lost the quorum.
        let woken = |ms: u64| connected_agains(60_000 + ms, 60_000);
        assert_eq!(quorum.tick(woken(4_100), false, TIMEOUT), None);
        assert_eq!(quorum.tick(woken(7_100), false, TIMEOUT), None);
        // It has run for long enough since, and nothing was answered.
        let lost = quorum.tick(woken(7_101), false, TIMEOUT);
        assert_eq!(lost, Some(QuorumChange::Lost));
    }

    #[test]
    fn a_quorum_lost_before_a_pause_is_not_known_to_be_lost_after_it() {
        let quorum = Quorum::new(at(0));
        quorum.tick(at(0), true, TIMEOUT);
        assert_eq!(
            quorum.tick(at(3_001), false, TIMEOUT),
            Some(QuorumChange::Lost)
        );
        let woken = |ms| connected_agains(ms, 5_000);
        // A thread may ask before the next tick.
        assert!(is_lost(&quorum, at(3_002)) && !is_lost(&quorum, woken(8_010)));
        assert_eq!(quorum.tick(woken(8_020), false, TIMEOUT), None);
        assert!(!is_lost(&quorum, woken(8_021)));
        assert_eq!(
            quorum.tick(woken(8_100), true, TIMEOUT),
            Some(QuorumChange::Regained)
        );
        assert!(!is_lost(&quorum, woken(8_100)));
    }

    #[test]
    fn a_quorum_that_is_still_lost_after_a_pause_is_not_reported_again() {
        let quorum = Quorum::new(at(0));
        quorum.tick(at(0), true, TIMEOUT);
        assert_eq!(
            quorum.tick(at(3_001), false, TIMEOUT),
            Some(QuorumChange::Lost)
        );
        let woken = |ms| connected_agains(ms, 5_000);
        quorum.tick(woken(8_020), false, TIMEOUT);
        assert_eq!(quorum.tick(woken(11_021), false, TIMEOUT), None);
        assert!(is_lost(&quorum, woken(11_021)));
    }
}
