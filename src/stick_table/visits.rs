//! What a client has done with its server. A full table evicts entries in this order.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::net::address::Port;

/// A client that connects so long after its last activity has returned. A scanner's connections come
/// in a burst.
const RETURN_PAUSE: Duration = Duration::from_secs(1);

/// Only [`Visits::Unanswered`] clients can have forged addresses, so they never displace others. The
/// next ranks cost a scanner more and more, so that a scan doesn't displace regular clients.
///
/// An *exchange* is a connection or session that has ended, and had data in both directions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Visits {
    /// It has sent datagrams, and no server has answered it.
    Unanswered,
    /// One connection, and no exchange. In a provisional entry: the first one is being made.
    Connected,
    /// Several connections, and no exchange.
    Reconnected,
    /// One exchange.
    #[default]
    Once,
    /// Several exchanges, without a pause.
    Twice,
    /// It has returned after an exchange and a pause.
    Regular,
}

impl Visits {
    /// In the order of eviction.
    pub const ALL: [Visits; 6] = [
        Visits::Unanswered,
        Visits::Connected,
        Visits::Reconnected,
        Visits::Once,
        Visits::Twice,
        Visits::Regular,
    ];
    /// Those that `stick_table_full` is about, in the same order.
    pub const ANSWERED: [Visits; 5] = [
        Visits::Connected,
        Visits::Reconnected,
        Visits::Once,
        Visits::Twice,
        Visits::Regular,
    ];

    /// Of a new client at this port.
    pub fn first_at(port: Port) -> Visits {
        if port.is_udp() {
            Visits::Unanswered
        } else {
            Visits::Connected
        }
    }

    pub fn is_answered(self) -> bool {
        self != Visits::Unanswered
    }

    /// After a connection was established.
    pub fn answered(self) -> Visits {
        self.max(Visits::Connected)
    }

    /// After an exchange.
    pub fn exchanged(self) -> Visits {
        match self {
            Visits::Unanswered | Visits::Connected | Visits::Reconnected => Visits::Once,
            Visits::Once | Visits::Twice => Visits::Twice,
            Visits::Regular => Visits::Regular,
        }
    }

    /// After a further connection, `pause` after the last activity. That proves nothing about an
    /// unanswered client.
    pub fn connected_again(self, pause: Duration) -> Visits {
        match self {
            Visits::Connected => Visits::Reconnected,
            Visits::Once | Visits::Twice if pause >= RETURN_PAUSE => Visits::Regular,
            same => same,
        }
    }

    /// After a session has delivered datagrams without an answer.
    pub fn delivered(self, is_provisional: bool) -> Visits {
        if is_provisional && matches!(self, Visits::Connected | Visits::Once) {
            Visits::Unanswered // a new client; in older versions it begins as `Once`
        } else {
            self
        }
    }
}

#[test]
fn a_client_rises_by_exchanges_and_by_returning_after_one() {
    let (short, long) = (RETURN_PAUSE / 2, RETURN_PAUSE);
    let scanner = Visits::Connected
        .connected_again(long)
        .connected_again(long);
    assert_eq!(scanner, Visits::Reconnected);
    let once = scanner.exchanged();
    assert_eq!(once.connected_again(short), Visits::Once);
    assert_eq!(once.exchanged().exchanged(), Visits::Twice);
    assert_eq!(once.connected_again(long).exchanged(), Visits::Regular);
    assert_eq!(Visits::Unanswered.connected_again(long), Visits::Unanswered);
}
