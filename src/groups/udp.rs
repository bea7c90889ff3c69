//! Observations of a group's server that UDP sessions and health checks share. UDP has no handshake
//! and no acknowledgements, so neither sessions nor checks see enough by themselves to judge the
//! server.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::util::clock::Millis;

/// How long a host may suppress further ICMP errors after sending one (icmp(7), `icmp_ratelimit`).
pub(crate) const ICMP_GAP: Duration = Duration::from_millis(1_100);

/// A UDP server is considered unresponsive after it has left this many sessions in a row
/// unanswered.
const MAX_UNANSWERED_SESSIONS: u32 = 64;

/// The kind of response that a failed health check got from the server.
// If several checks have failed, the variant that comes last in this list applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    /// The server refused the check or sent a wrong answer. The server may be alive, and merely
    /// rejecting new clients.
    #[default]
    Negative,
    /// The server sent no answer, although its host is reachable.
    Missing,
    /// The server's host does not respond at all, or a port that clients use is closed.
    Gone,
}

/// A summary of those checks of a group whose last run on this node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedChecks {
    /// The earliest of the times at which each failing check last passed, or zero if one of these
    /// checks has never passed.
    pub passed_at: Millis,
    /// When the first of the failing checks began to fail.
    pub since: Millis,
    pub reply: Reply,
}

impl FailedChecks {
    pub fn merge(self, other: FailedChecks) -> FailedChecks {
        FailedChecks {
            passed_at: self.passed_at.min(other.passed_at),
            since: self.since.min(other.since),
            reply: self.reply.max(other.reply),
        }
    }
}

/// The time of the latest occurrence of an event, which any worker can update without a lock.
#[derive(Debug, Default)]
pub(crate) struct LastTime(AtomicU64);

impl LastTime {
    pub fn get(&self) -> Option<Millis> {
        let at = self.0.load(Ordering::Relaxed);
        (at != 0).then_some(Millis(at))
    }

    /// Records that the event happened at `now`. Writes at most once per millisecond, so that
    /// workers seldom contend for the cache line.
    pub fn note(&self, now: Millis) {
        if self.0.load(Ordering::Relaxed) < now.0 {
            self.0.store(now.0, Ordering::Relaxed);
        }
    }
}

/// The answers and refusals that UDP sessions have received from one target.
#[derive(Debug, Default)]
pub(crate) struct UdpHistory {
    answered: LastTime,
    refused: LastTime,
    /// The last refusal that followed another, with no answer between them.
    refused_again: LastTime,
    /// When a session last sent its first datagram to the target soon after a refusal.
    retried: LastTime,
    /// The number of sessions that have begun since the target's last answer, while the group was
    /// failing its checks. Counting stops at [`MAX_UNANSWERED_SESSIONS`].
    ignored: AtomicU32,
    /// When the count in `ignored` last grew. That count stops growing at
    /// [`MAX_UNANSWERED_SESSIONS`].
    ignored_grew_at: LastTime,
}

impl UdpHistory {
    pub fn note_answer(&self, now: Millis) {
        self.answered.note(now);
        if self.ignored.load(Ordering::Relaxed) > 0 {
            self.ignored.store(0, Ordering::Relaxed);
        }
    }

    pub fn note_refusal(&self, now: Millis) {
        if self.refused_at().is_some() {
            self.refused_again.note(now);
        }
        self.refused.note(now);
    }

    pub fn note_retry(&self, now: Millis) {
        self.retried.note(now);
    }

    /// Counts a new session as unanswered so far. Call this only while the group fails its checks.
    pub fn note_session(&self, now: Millis) {
        if self.ignored.load(Ordering::Relaxed) < MAX_UNANSWERED_SESSIONS {
            self.ignored_grew_at.note(now);
            self.ignored.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn answered_at(&self) -> Option<Millis> {
        self.answered.get()
    }

    /// Returns when the target last refused a datagram, or `None` if it has answered a datagram
    /// since.
    pub fn refused_at(&self) -> Option<Millis> {
        let refused = self.refused.get();
        refused.filter(|_| refused >= self.answered.get())
    }

    /// Returns whether the target answered within twice `ICMP_GAP`, then refused two datagrams, and
    /// then left a new session unanswered. A target that has restarted answers that session.
    /// After a single refusal, the host still has ICMP errors left for the health check.
    pub fn has_stopped_answering(&self, now: Millis) -> bool {
        let is_ignored = |refused| self.retried.get() > Some(refused);
        self.refused_at().is_some_and(is_ignored)
            && self.refused_again.get() >= self.answered_at()
            && self.answered_at().is_some_and(|at| now < at + ICMP_GAP * 2)
    }

    /// Returns when the number of unanswered sessions in a row reached [`MAX_UNANSWERED_SESSIONS`],
    /// or `None` if there are fewer.
    pub fn ignores_all_since(&self) -> Option<Millis> {
        let are_many = self.ignored.load(Ordering::Relaxed) >= MAX_UNANSWERED_SESSIONS;
        self.ignored_grew_at.get().filter(|_| are_many)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_outweighs_earlier_refusals_and_ignored_sessions() {
        let history = UdpHistory::default();
        history.note_refusal(Millis(10));
        for at in 1..=100 {
            let expected = (at > 64).then_some(Millis(64));
            assert_eq!(history.ignores_all_since(), expected);
            history.note_session(Millis(at));
        }
        assert_eq!(history.refused_at(), Some(Millis(10)));
        history.note_answer(Millis(101));
        assert_eq!(history.refused_at(), None);
        assert_eq!(history.ignores_all_since(), None);
    }
}
