//! How often a client has reached its server. A full table evicts entries in this order.

use serde::{Deserialize, Serialize};

use crate::net::address::Port;

/// Only [`Visits::Unanswered`] clients can have forged addresses, so they never displace others.
/// Those that came once go next, so that a scan from thousands of addresses doesn't displace regular
/// clients.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Visits {
    /// It has sent datagrams, and no server has answered it.
    Unanswered,
    /// One connection or session was established. In a provisional entry: the first TCP connection
    /// is being made.
    #[default]
    Once,
    Several,
}

impl Visits {
    /// In the order of eviction.
    pub const ALL: [Visits; 3] = [Visits::Unanswered, Visits::Once, Visits::Several];
    /// Those that `stick_table_full` is about, in the same order.
    pub const ANSWERED: [Visits; 2] = [Visits::Once, Visits::Several];

    /// Of a new client at this port.
    pub fn first_at(port: Port) -> Visits {
        if port.is_udp() {
            Visits::Unanswered
        } else {
            Visits::Once
        }
    }

    pub fn is_answered(self) -> bool {
        self != Visits::Unanswered
    }

    /// After a connection was established, if it is no further visit.
    pub fn answered(self) -> Visits {
        self.max(Visits::Once)
    }

    /// After the client has come back. That proves nothing about an unanswered one.
    pub fn returned(self) -> Visits {
        if self.is_answered() {
            Visits::Several
        } else {
            self
        }
    }

    /// After a session has delivered datagrams without an answer.
    pub fn delivered(self, is_provisional: bool) -> Visits {
        if is_provisional && self == Visits::Once {
            Visits::Unanswered // no connection has been established yet
        } else {
            self
        }
    }

    /// After the entry has got another group. A client whose entry has expired counts as new, with
    /// the visits `first`; but only an answer ends [`Visits::Unanswered`].
    pub fn reassigned(self, is_provisional: bool, has_expired: bool, first: Visits) -> Visits {
        if has_expired {
            self.min(first)
        } else if is_provisional {
            self
        } else {
            self.returned()
        }
    }
}
