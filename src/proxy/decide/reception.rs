//! Decides what a TCP connection shows about its server: whether the server serves it, or *hangs up*.
//! A server hangs up if it closes first, at once, and without a byte.
//!
//! A server that closes its sending side at once and only receives looks the same until it has acknowledged
//! later data, so a client with one short message may lose its stick.

use crate::proxy::End;
use crate::proxy::session::Side;
use crate::util::clock::Millis;

/// A server that has acknowledged more bytes than this has read some of them.
const RECEIVE_BUFFER: u64 = 256 * 1024;

/// What a connection has shown so far about its server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reception {
    /// The server has neither served the connection nor hung up yet.
    Unknown,
    /// The server has hung up, unless it has closed only its sending side. `sent` has the low bits
    /// of the number of bytes that it had been sent by then.
    HungUp { sent: u16 },
    /// The server has kept the connection open, but has sent no byte yet.
    Unanswered,
    /// The connection has nothing more to report about its server.
    #[default]
    Settled,
}

impl Reception {
    /// Returns whether the connection can show anything new. `is_answered` is set once the server has
    /// sent a byte.
    pub fn may_change(self, is_answered: bool) -> bool {
        match self {
            Reception::Unknown | Reception::HungUp { .. } => true,
            Reception::Unanswered => is_answered,
            Reception::Settled => false,
        }
    }
}

/// Something new that a connection has shown about its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The server has sent its first byte.
    Answered,
    /// The server has kept the connection open for too long to hang up.
    KeptOpen,
    /// The client has sent something and closed first, without an answer.
    ShortUpload,
    HungUp,
    /// The server seemed to hang up, but keeps receiving.
    OnlyReceives,
    /// The connection ends, and nothing has disproved the server's hang-up.
    EndedAfterHangUp,
}

/// The facts about a relaying connection that show how its server has received it.
#[derive(Clone, Copy, Debug)]
pub struct Watched {
    pub reception: Reception,
    /// The time from which a close by the server is no hang-up.
    pub late: Millis,
    /// The number of bytes that were sent to the server.
    pub sent: u64,
    pub is_answered: bool,
    /// The side that has ended its stream first, if one has.
    pub first_finished: Option<Side>,
    pub is_server_reset: bool,
    /// Whether an earlier connection has shown that the server closes its sending side at once.
    pub only_receives: bool,
    /// The reason why the connection is about to end, if it is.
    pub end: Option<End>,
}

impl Watched {
    /// Returns what the connection shows about its server, if that is new.
    ///
    /// The two functions ask the server's socket for its unacknowledged bytes, and whether it is still
    /// connected. Each costs a system call, so they are called only after a hang-up.
    pub fn judge(
        &self,
        now: Millis,
        unacknowledged: impl FnOnce() -> u64,
        is_connected: impl FnOnce() -> bool,
    ) -> Option<Finding> {
        if !self.reception.may_change(self.is_answered) {
            None
        } else if let Reception::HungUp { sent } = self.reception {
            if !self.is_server_reset && self.keeps_receiving(sent, unacknowledged(), is_connected) {
                Some(Finding::OnlyReceives)
            } else {
                self.end.map(|_| Finding::EndedAfterHangUp)
            }
        } else if self.is_answered {
            Some(Finding::Answered)
        } else if now >= self.late {
            Some(Finding::KeptOpen)
        } else if self.has_server_closed_first() {
            Some(Finding::HungUp)
        } else {
            let is_finished = matches!(self.end, Some(End::ClientFinished | End::TargetFinished));
            (is_finished && self.sent > 0).then_some(Finding::ShortUpload)
        }
    }

    /// Returns the connection's state after `finding`.
    pub fn reception_after(&self, finding: Finding) -> Reception {
        match finding {
            Finding::Answered | Finding::ShortUpload | Finding::OnlyReceives => Reception::Settled,
            Finding::KeptOpen => Reception::Unanswered,
            Finding::HungUp => Reception::HungUp {
                sent: self.sent as u16,
            },
            Finding::EndedAfterHangUp => self.reception,
        }
    }

    fn has_server_closed_first(&self) -> bool {
        match self.first_finished {
            Some(Side::Client) => false,
            _ if self.end == Some(End::TargetReset) => true,
            Some(Side::Target) => !self.only_receives,
            None => false,
        }
    }

    /// Returns whether the server has taken data since its close. A closed socket would answer further
    /// bytes with a reset.
    fn keeps_receiving(
        &self,
        sent_before: u16,
        unacknowledged: u64,
        is_connected: impl FnOnce() -> bool,
    ) -> bool {
        self.sent > unacknowledged + RECEIVE_BUFFER
            || (self.sent as u16 != sent_before && unacknowledged == 0 && is_connected())
    }
}

#[cfg(test)]
mod tests;
