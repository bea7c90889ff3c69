//! Ranks clients by how much they have used their server. A full stick table evicts the lowest rank
//! first.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::net::address::Port;

/// Minimum time between a client's last activity and its next connection for the client to be
/// ranked as `Regular`. This excludes scanners, whose connections come in a burst.
const RETURN_PAUSE: Duration = Duration::from_secs(1);

/// A client's rank for eviction from a full stick table; the lowest rank is evicted first.
///
/// Only [`Visits::Unanswered`] clients can have forged addresses, so they never evict a client of a
/// higher rank. Each higher rank takes a scanner more effort to reach, so a scan does not evict
/// regular clients.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Visits {
    /// The client has sent UDP datagrams, but no server has answered it.
    Unanswered,
    /// The client has made or is making its first connection. No finished connection has carried
    /// data in both directions.
    Connected,
    /// The client has connected several times, but no finished connection has carried data in both
    /// directions.
    Reconnected,
    /// The client has finished one connection that carried data in both directions.
    #[default]
    Once,
    /// The client has finished several connections with data in both directions, but has not yet
    /// returned after a pause.
    Twice,
    /// The client has exchanged data with its server, and has connected again after `RETURN_PAUSE`.
    Regular,
}

impl Visits {
    /// All eviction ranks, starting with the rank that a full table evicts first.
    pub const ALL: [Visits; 6] = [
        Visits::Unanswered,
        Visits::Connected,
        Visits::Reconnected,
        Visits::Once,
        Visits::Twice,
        Visits::Regular,
    ];
    /// All eviction ranks except `Unanswered`, starting with the rank that a full table evicts
    /// first. The setting `stick_table_full` applies to clients of these ranks.
    pub const ANSWERED: [Visits; 5] = [
        Visits::Connected,
        Visits::Reconnected,
        Visits::Once,
        Visits::Twice,
        Visits::Regular,
    ];

    /// Returns the initial eviction rank of a new client that arrives on `port`.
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

    /// Returns the client's eviction rank after one of its connections has been established.
    pub fn answered(self) -> Visits {
        self.max(Visits::Connected)
    }

    /// Returns the client's eviction rank after it has finished a connection with data in both
    /// directions.
    pub fn exchanged(self) -> Visits {
        match self {
            Visits::Unanswered | Visits::Connected | Visits::Reconnected => Visits::Once,
            Visits::Once | Visits::Twice => Visits::Twice,
            Visits::Regular => Visits::Regular,
        }
    }

    /// Returns the client's eviction rank after it connects again. `pause` is the time since its
    /// last activity. An `Unanswered` client keeps its rank, because its address may still be
    /// forged.
    pub fn connected_again(self, pause: Duration) -> Visits {
        match self {
            Visits::Connected => Visits::Reconnected,
            Visits::Once | Visits::Twice if pause >= RETURN_PAUSE => Visits::Regular,
            same => same,
        }
    }

    /// Returns the client's eviction rank after its UDP session has delivered datagrams without
    /// getting an answer. Set `is_provisional` if no connection has reached the stick's group
    /// before.
    pub fn delivered(self, is_provisional: bool) -> Visits {
        if is_provisional && matches!(self, Visits::Connected | Visits::Once) {
            // Demote the new client. Its rank may be `Once` instead of `Connected` if an older
            // version of tcpffee created the stick.
            Visits::Unanswered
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
