//! The state of all connections, for statistics.

use std::net::{IpAddr, SocketAddr};

use super::Transport;
use super::connection::{Origin, Phase};
use super::peers::{Link, Peer};
use crate::ids::{Incarnation, NodeId, NodeTime};
use crate::wire::Purpose;

/// What was sent and received, including past connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Bytes that the kernel took.
    pub sent_bytes: u64,
    /// Messages, proposals or replies in them.
    pub sent_messages: u64,
    /// Messages that were not sent: there was no connection, the queue was full, or they were lost
    /// with a connection.
    pub dropped_messages: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Frames in them.
    pub received_messages: u64,
}

impl Counters {
    pub(super) fn add(&mut self, other: &Counters) {
        self.sent_bytes += other.sent_bytes;
        self.sent_messages += other.sent_messages;
        self.dropped_messages += other.dropped_messages;
        self.received_bytes += other.received_bytes;
        self.received_messages += other.received_messages;
    }
}

/// The state of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkState {
    /// There is no connection.
    Down {
        /// The next attempt. `None` for incoming connections, which the peer opens.
        next_attempt: Option<NodeTime>,
    },
    /// It is being opened.
    Connecting,
    /// It is open.
    Connected {
        /// Since when.
        since: NodeTime,
        /// The peer's incarnation.
        incarnation: Incarnation,
    },
}

/// One direction and purpose.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// What it is for.
    pub purpose: Purpose,
    /// The state of the connection.
    pub state: LinkState,
    /// Why the last one has ended or could not be opened.
    pub last_error: Option<String>,
    /// What was sent and received.
    pub counters: Counters,
}

/// One peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer.
    pub id: NodeId,
    /// Its addresses: for logs, for proposals.
    pub addresses: [SocketAddr; 2],
    /// Connections that this node opens: for logs, for proposals.
    pub outgoing: [LinkStatus; 2],
    /// Connections that the peer opens: for logs, for proposals.
    pub incoming: [LinkStatus; 2],
}

/// Incoming connections from all hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Connections that are in their handshake now.
    pub handshakes: usize,
    /// Connections accepted.
    pub accepted: u64,
    /// Connections closed before they were open, for any reason.
    pub rejected: u64,
    /// Of these, connections closed to make room for newer ones.
    pub replaced: u64,
}

impl Transport {
    /// The connections with each peer.
    pub fn status(&self) -> Vec<PeerStatus> {
        self.peers.values().map(|peer| self.peer(peer)).collect()
    }

    /// Incoming connections from all hosts.
    pub fn totals(&self) -> Totals {
        Totals {
            handshakes: self.handshakes().count(),
            ..self.totals
        }
    }

    /// The address from which a peer has a connection open to this node.
    pub(crate) fn source_of(&self, id: NodeId) -> Option<IpAddr> {
        let slot = self.peers.get(&id)?.incoming[Purpose::Logs as usize].slot?;
        match self.connections.get(slot)?.origin {
            Origin::Incoming(source) => Some(source),
            Origin::Outgoing(_) => None,
        }
    }

    fn peer(&self, peer: &Peer) -> PeerStatus {
        let outgoing = |purpose: Purpose| {
            let link = &peer.outgoing[purpose as usize];
            self.link(link, purpose, Some(link.connect_at))
        };
        let incoming = |purpose| self.link(&peer.incoming[purpose as usize], purpose, None);
        PeerStatus {
            id: peer.address.id,
            addresses: Purpose::ALL.map(|purpose| peer.address.of(purpose)),
            outgoing: Purpose::ALL.map(outgoing),
            incoming: Purpose::ALL.map(incoming),
        }
    }

    fn link(&self, link: &Link, purpose: Purpose, next_attempt: Option<NodeTime>) -> LinkStatus {
        let mut counters = link.counters;
        let state = match link.slot.and_then(|slot| self.connections.get(slot)) {
            None => LinkState::Down { next_attempt },
            Some(connection) => {
                counters.add(&connection.counters);
                match (connection.phase, connection.protocol.peer()) {
                    (Phase::Open { since }, Some(hello)) => LinkState::Connected {
                        since,
                        incarnation: hello.incarnation,
                    },
                    _ => LinkState::Connecting,
                }
            }
        };
        LinkStatus {
            purpose,
            state,
            last_error: link.last_error.clone(),
            counters,
        }
    }
}
