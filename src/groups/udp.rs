//! What UDP sessions and health checks find out about a group's server. UDP has no handshake and no
//! acknowledgements, so each needs what the other has seen.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::util::clock::Millis;

/// After one ICMP error, a host may send none for this long (icmp(7), `icmp_ratelimit`).
pub(crate) const ICMP_GAP: Duration = Duration::from_millis(1_100);

/// A server has stopped answering if it ignores so many sessions in a row.
const MANY_SESSIONS: u32 = 64;

/// What a failed check has got from the server.
// Of several checks, the last in this order counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    /// A refusal or a wrong answer. A server that wants no new clients sends these too.
    #[default]
    Negative,
    /// Nothing, although its host is there.
    Missing,
    /// No sign of its host either, or a port that clients use is closed.
    Gone,
}

/// The checks of this node whose last run has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedChecks {
    /// When they last passed; zero: never.
    pub passed_at: Millis,
    /// When they began to fail.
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

/// When something last happened, on any worker.
#[derive(Debug, Default)]
pub(crate) struct LastTime(AtomicU64);

impl LastTime {
    pub fn get(&self) -> Option<Millis> {
        let at = self.0.load(Ordering::Relaxed);
        (at != 0).then_some(Millis(at))
    }

    /// Writes at most once per millisecond, so that workers seldom take the cache line from each other.
    pub fn note(&self, now: Millis) {
        if self.0.load(Ordering::Relaxed) < now.0 {
            self.0.store(now.0, Ordering::Relaxed);
        }
    }
}

/// What the sessions of one target have seen.
#[derive(Debug, Default)]
pub(crate) struct UdpHistory {
    answered: LastTime,
    refused: LastTime,
    /// Sessions that have begun since the last answer, while the group failed its checks.
    ignored: AtomicU32,
    /// When there were [`MANY_SESSIONS`] of them.
    ignored_many: LastTime,
}

impl UdpHistory {
    pub fn note_answer(&self, now: Millis) {
        self.answered.note(now);
        if self.ignored.load(Ordering::Relaxed) > 0 {
            self.ignored.store(0, Ordering::Relaxed);
        }
    }

    pub fn note_refusal(&self, now: Millis) {
        self.refused.note(now);
    }

    /// A session begins while the group fails its checks.
    pub fn note_session(&self, now: Millis) {
        if self.ignored.load(Ordering::Relaxed) < MANY_SESSIONS {
            self.ignored_many.note(now);
            self.ignored.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn answered_at(&self) -> Option<Millis> {
        self.answered.get()
    }

    /// When it last refused a datagram, unless it has answered one since.
    pub fn refused_at(&self) -> Option<Millis> {
        let refused = self.refused.get();
        refused.filter(|_| refused >= self.answered.get())
    }

    /// Since when many sessions have waited, and none has got an answer.
    pub fn ignores_all_since(&self) -> Option<Millis> {
        let are_many = self.ignored.load(Ordering::Relaxed) >= MANY_SESSIONS;
        self.ignored_many.get().filter(|_| are_many)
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
