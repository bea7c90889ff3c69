//! What the silence of a server means for a session whose group fails its checks.

use std::time::Duration;

use crate::net::sys::PeerState;
use crate::util::clock::Millis;

/// Between two probes. The kernel allows no less.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A server is silent when it has missed two probes: one may be lost. That takes this long from the
/// first probe ...
const MIN_PROBING: Duration = Duration::from_millis(1_250);
/// ... and this long from its last answer.
const MIN_SILENCE: Duration = Duration::from_millis(2_250);
/// How often a server is looked at that is overdue.
const SILENT_POLL: Duration = Duration::from_millis(250);

/// A session whose server is being probed.
#[derive(Clone, Copy, Debug)]
pub struct Probed {
    pub since: Millis,
    pub server: PeerState,
    /// The server has closed the connection. Its host may still answer probes.
    pub has_closed: bool,
    /// Neither checks nor connects reach the server's host.
    pub is_unreachable: bool,
}

impl Probed {
    /// Whether the server has stopped answering, and when to look again.
    ///
    /// Data that waits for room at the server keeps the kernel from sending probes, for up to two
    /// minutes. Then the checks tell whether the host is there.
    pub fn judge(&self, now: Millis) -> (bool, Millis) {
        if self.has_closed {
            return (true, now + PROBE_INTERVAL);
        }
        let due = (self.since + MIN_PROBING).max(now - self.server.silent + MIN_SILENCE);
        if now < due {
            return (false, due);
        }
        let is_silent =
            self.server.unanswered > 0 || (self.server.has_unacknowledged && self.is_unreachable);
        (is_silent, now + SILENT_POLL)
    }

    /// The same for a UDP session. It has no probes: only a recent answer shows that the server is
    /// there.
    pub fn judge_udp(&self, now: Millis) -> (bool, Millis) {
        let due = now - self.server.silent + MIN_SILENCE;
        (due <= now, due.max(now + SILENT_POLL))
    }
}
