//! Decides whether a session's server has stopped responding, while the session's group fails its
//! health checks.

use std::time::Duration;

use crate::net::sys::PeerState;
use crate::util::clock::Millis;

/// The shortest interval between TCP keep-alive probes that the kernel allows. It is used for a
/// server that fails its health checks.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time from the first keep-alive probe until a server is considered silent. It covers
/// two probes, because one may be lost.
const MIN_PROBING: Duration = Duration::from_millis(1_250);
/// The minimum time from a server's last response until the server is considered silent.
const MIN_SILENCE: Duration = Duration::from_millis(2_250);
/// How often a session checks again on a server whose response is overdue.
const SILENT_POLL: Duration = Duration::from_millis(250);

/// The state of a session whose server is being tested with keep-alive probes.
#[derive(Clone, Copy, Debug)]
pub struct Probed {
    pub since: Millis,
    pub server: PeerState,
    /// Whether the server has closed the connection. Its host may still answer keep-alive probes.
    pub has_closed: bool,
    /// Whether neither health checks nor connects reach the server's host.
    pub is_unreachable: bool,
}

impl Probed {
    /// Returns whether the TCP server has stopped responding or has closed the connection, and the
    /// time at which to check again.
    ///
    /// While data waits for the server's receive window, the kernel may send no probe for up to two
    /// minutes. In that case `is_unreachable` decides.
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

    /// Returns whether a UDP server has stopped responding, and the time at which to check again.
    /// UDP has no probes, so only a recent answer shows that the server is alive.
    pub fn judge_udp(&self, now: Millis) -> (bool, Millis) {
        let due = now - self.server.silent + MIN_SILENCE;
        (due <= now, due.max(now + SILENT_POLL))
    }
}
