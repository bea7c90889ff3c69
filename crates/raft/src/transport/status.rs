//! The state of all connections, for statistics.

use std::net::{IpAddr, SocketAddr};

use super::Transport;
use super::connection::{Origin, Phase};
use super::peers::{Link, Peer};
use crate::ids::{Incarnation, NodeId, NodeTime};
use crate::wire::Purpose;

/// Traffic counters of the current and all earlier connections with one peer, for one direction and
/// purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The number of bytes written to the socket.
    pub sent_bytes: u64,
    /// The number of messages, proposals and replies that were sent.
    pub sent_messages: u64,
    /// The number of messages that were not sent, because there was no connection, the send queue
    /// was full, or the connection closed while they were queued.
    pub dropped_messages: u64,
    /// The number of bytes read from the socket.
    pub received_bytes: u64,
    /// The number of frames received. A batch of proposals or replies is one frame.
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

/// The state of the connection with one peer, for one direction and purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkState {
    /// There is no connection.
    Down {
        /// The time of the next attempt to connect. `None` for incoming connections, which the peer
        /// opens.
        next_attempt: Option<NodeTime>,
    },
    /// The TCP connect or the handshake is in progress.
    Connecting,
    /// The connection has completed its handshake, and is open.
    Connected {
        /// The time at which the handshake was completed.
        since: NodeTime,
        /// The peer's incarnation, which identifies its data directory and the run of its process.
        incarnation: Incarnation,
    },
}

/// The status of the connection with one peer, for one direction and purpose.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// Whether the connection is for Raft messages or for proposals.
    pub purpose: Purpose,
    /// Whether the connection is down, being opened, or open.
    pub state: LinkState,
    /// Why the last connection ended or could not be opened. It is cleared when a new connection
    /// opens.
    pub last_error: Option<String>,
    /// The traffic counters of the current and all earlier connections.
    pub counters: Counters,
}

/// The status of the four connections between this node and one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer's node id.
    pub id: NodeId,
    /// The addresses on which the peer listens: first for Raft messages, then for proposals.
    pub addresses: [SocketAddr; 2],
    /// The connections that this node opens to the peer: first for Raft messages, then for
    /// proposals.
    pub outgoing: [LinkStatus; 2],
    /// The connections that the peer opens to this node: first for Raft messages, then for
    /// proposals.
    pub incoming: [LinkStatus; 2],
    /// For how long nothing has arrived from the peer since this node wrote to it. Pauses of this
    /// process do not count.
    pub unanswered_ms: u64,
}

/// Counters of the incoming connections from all hosts, whether or not they are peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// The number of incoming connections whose handshake is currently unfinished.
    pub handshakes: usize,
    /// The number of TCP connections that the listeners have accepted.
    pub accepted: u64,
    /// The number of incoming connections that were closed, for any reason, before their handshake
    /// was complete.
    pub rejected: u64,
    /// The number of incoming connections that were closed during their handshake to make room for
    /// newer connections. They are included in `rejected`.
    pub replaced: u64,
}

impl Transport {
    /// Returns the status of the connections with each configured peer.
    pub fn status(&self) -> Vec<PeerStatus> {
        self.peers.values().map(|peer| self.peer(peer)).collect()
    }

    /// Returns the counters of the incoming connections from all hosts.
    pub fn totals(&self) -> Totals {
        Totals {
            handshakes: self.handshakes().count(),
            ..self.totals
        }
    }

    /// Returns the IP address from which peer `id` has connected to this node for Raft messages, or
    /// `None` if no such connection is open.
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
            unanswered_ms: peer.unanswered_since.map_or(0, |at| self.now.since(at)),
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
