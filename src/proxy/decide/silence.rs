//! What the silence of a server means: for a session whose group fails its checks, and for any UDP
//! session.

use std::time::Duration;

use crate::net::sys::PeerState;
use crate::proxy::End;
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

/// How often an unanswered UDP session has its entry confirmed within `expiration`, at least.
const CHECKS_PER_EXPIRATION: u32 = 6;
/// How long a UDP server may be silent if it fails its checks and refuses others on the same port.
const DEAD_SERVER_PATIENCE: Duration = Duration::from_secs(1);

/// A session whose server is being probed.
#[derive(Clone, Copy, Debug)]
pub struct Probed {
    pub since: Millis,
    pub server: PeerState,
    /// Neither checks nor connects reach the server's host.
    pub is_unreachable: bool,
}

impl Probed {
    /// Whether the server has stopped answering, and when to look again.
    ///
    /// Data that waits for room at the server keeps the kernel from sending probes, for up to two
    /// minutes, and UDP has none. Then the checks tell whether the host is there.
    pub fn judge(&self, now: Millis) -> (bool, Millis) {
        let due = (self.since + MIN_PROBING).max(now - self.server.silent + MIN_SILENCE);
        if now < due {
            return (false, due);
        }
        let is_silent =
            self.server.unanswered > 0 || (self.server.has_unacknowledged && self.is_unreachable);
        (is_silent, now + SILENT_POLL)
    }
}

/// A UDP session that forwards, and its group.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    pub connected: Millis,
    /// From either side.
    pub last_datagram: Millis,
    pub last_answer: Option<Millis>,
    pub udp_timeout: Duration,
    pub connect_timeout: Duration,
    pub expiration: Duration,
    pub fails_checks: bool,
    /// The group is configured, and not Disabled.
    pub is_served: bool,
    /// The target has refused another session since its last answer to this one.
    pub refuses_others: bool,
}

/// What a UDP session does when its timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowStep {
    Continue,
    /// It has no answer, and no refusal has come: it has its entry confirmed.
    Confirm,
    /// As after a connect that has timed out.
    FailOver,
    End(End),
}

impl Flow {
    pub fn is_idle(&self, now: Millis) -> bool {
        self.last_datagram + self.udp_timeout <= now
    }

    /// A client that keeps sending would stay with a dead server for ever. Silence alone proves
    /// nothing, but together with the group's status it does.
    pub fn judge(&self, now: Millis) -> FlowStep {
        let is_late = self.connected + self.connect_timeout <= now;
        // An idle session gets no refusal of its own, and would tie its client to the dead server.
        let patience = if self.fails_checks && self.refuses_others {
            DEAD_SERVER_PATIENCE.min(self.udp_timeout)
        } else {
            self.udp_timeout
        };
        let is_out = self.fails_checks || !self.is_served;
        match self.last_answer {
            None if self.fails_checks && (is_late || self.is_idle(now)) => FlowStep::FailOver,
            _ if self.is_idle(now) => FlowStep::End(End::UdpTimeout),
            None => FlowStep::Confirm,
            Some(answered) if is_out && answered + patience <= now => {
                FlowStep::End(End::TargetLost)
            }
            Some(_) => FlowStep::Continue,
        }
    }

    /// When it is judged next.
    pub fn next_look(&self, now: Millis) -> Millis {
        let look = match self.last_answer {
            Some(_) if self.fails_checks => now + DEAD_SERVER_PATIENCE,
            Some(answered) if answered + self.udp_timeout > now => answered + self.udp_timeout,
            _ => {
                now + self
                    .connect_timeout
                    .min(self.expiration / CHECKS_PER_EXPIRATION)
            }
        };
        look.min(self.last_datagram + self.udp_timeout)
    }
}
