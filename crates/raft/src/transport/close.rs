//! Closes connections, reports the reason to the peer, the transport's owner and the log, and
//! schedules the next attempt to connect.

use std::io;
use std::net::Shutdown;

use log::Level;

use super::connection::{Origin, Phase};
use super::log_limit::LogSubject;
use super::status::Counters;
use super::{Transport, TransportEvent};
use crate::ids::NodeId;
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::rejection::Rejection;

/// The number of pending events at which no more `Rejected` events are queued. Dropping them is
/// harmless, because a rejection recurs with each attempt to connect.
const MAX_EVENTS: usize = 1024;

/// How long a connection stays open after a failed handshake, so that the other side can read the
/// reason.
const CLOSING_MS: u64 = 1_000;

/// Why a connection is closed, or could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the other side has closed it")]
    ClosedByPeer,
    #[error("no connection within {0} ms")]
    ConnectTimeout(u64),
    #[error("the handshake took longer than {0} ms")]
    HandshakeTimeout(u64),
    #[error("too many connections are in their handshake")]
    TooManyHandshakes,
    #[error("a newer connection of the same node replaces it")]
    Replaced,
    #[error("the configuration of this node has changed")]
    Reconfigured,
}

impl CloseReason {
    fn log_level(&self) -> Level {
        match self {
            CloseReason::Reconfigured | CloseReason::Replaced => Level::Info,
            CloseReason::Protocol(
                ProtocolError::PeerRejected(reason) | ProtocolError::RejectedByPeer(reason),
            ) => match reason {
                Rejection::SameId(_)
                | Rejection::DuplicateId { .. }
                | Rejection::SharedSettings { .. } => Level::Error,
                _ => Level::Warn,
            },
            _ => Level::Warn,
        }
    }
}

/// The data that is needed to report a closed connection or a failed attempt to connect.
struct Closed {
    /// The connection's index in `Connections`. `None` if the attempt failed before it was added
    /// there.
    slot: Option<usize>,
    origin: Origin,
    purpose: Purpose,
    peer: Option<NodeId>,
    /// How long the connection was open after its handshake. `None` if it never completed the
    /// handshake.
    open_ms: Option<u64>,
    counters: Counters,
}

impl Transport {
    /// Closes connections that have missed their deadline for connecting, for the handshake, or for
    /// closing.
    pub(super) fn close_overdue(&mut self) {
        for slot in 0..self.connections.len() {
            let Some(connection) = self.connections.get(slot) else {
                continue;
            };
            if connection.deadline().is_none_or(|at| self.now < at) {
                continue;
            }
            let reason = match connection.phase {
                Phase::Connecting { .. } => CloseReason::ConnectTimeout(self.limits.handshake_ms),
                Phase::Handshake { .. } => CloseReason::HandshakeTimeout(self.limits.handshake_ms),
                Phase::Open { .. } | Phase::Closing { .. } => CloseReason::ClosedByPeer,
            };
            self.close(slot, reason);
        }
    }

    /// Closes the connection with index `slot`. If its handshake has failed with a protocol error,
    /// any pending reply, such as a rejection, is sent to the other side first.
    pub(super) fn close(&mut self, slot: usize, reason: CloseReason) {
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        if connection.is_closing() {
            self.remove(slot);
            return;
        }
        connection.drop_queue();
        let closed = Closed {
            slot: Some(slot),
            origin: connection.origin,
            purpose: connection.protocol.purpose(),
            peer: connection.peer(),
            open_ms: match connection.phase {
                Phase::Open { since } => Some(self.now.since(since)),
                _ => None,
            },
            counters: std::mem::take(&mut connection.counters),
        };
        let has_failed_handshake = matches!(connection.phase, Phase::Handshake { .. })
            && matches!(reason, CloseReason::Protocol(_));
        self.report(&closed, &reason);
        if has_failed_handshake {
            self.close_after_reply(slot);
        } else {
            self.remove(slot);
        }
    }

    /// Reports an attempt to connect to peer `id` that failed before a socket was registered, and
    /// schedules the next attempt.
    pub(super) fn connect_failed(&mut self, id: NodeId, purpose: Purpose, reason: &CloseReason) {
        let closed = Closed {
            slot: None,
            origin: Origin::Outgoing(id),
            purpose,
            peer: Some(id),
            open_ms: None,
            counters: Counters::default(),
        };
        self.report(&closed, reason);
    }

    /// Sends the remaining output of a failed handshake, such as a rejection. The connection is
    /// removed when the other side closes it, or after [`CLOSING_MS`].
    fn close_after_reply(&mut self, slot: usize) {
        let deadline = self.now.plus(CLOSING_MS);
        if let Some(connection) = self.connections.get_mut(slot) {
            connection.phase = Phase::Closing { deadline };
        }
        self.write(slot);
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        if connection.stream.shutdown(Shutdown::Write).is_err() {
            self.remove(slot);
        } else if !connection.queued {
            // Read the connection in the next pass, because the other side may have closed it
            // already.
            connection.queued = true;
            self.next_turn.push(slot);
        }
    }

    fn remove(&mut self, slot: usize) {
        if let Some(mut connection) = self.connections.remove(slot) {
            // Ignore an error: closing the socket also removes it from the poll.
            let _ = self.registry.deregister(&mut connection.stream);
        }
        self.ready.retain(|ready| *ready != slot);
        self.next_turn.retain(|waiting| *waiting != slot);
    }

    /// Reports a closed connection or a failed attempt to connect: updates the peer's `Link` state,
    /// queues any `PeerDown` or `Rejected` event, and logs the reason.
    fn report(&mut self, closed: &Closed, reason: &CloseReason) {
        let what = self.describe(closed);
        if self.update_link(closed, reason) {
            let line =
                format!("{what}: the peer does not know the first peer secret, trying the second");
            self.log(self.subject(closed), Level::Info, &line);
            return;
        }
        match (closed.origin, closed.open_ms) {
            (Origin::Incoming(_), None) => self.totals.rejected += 1,
            (Origin::Outgoing(peer), Some(_)) => {
                let purpose = closed.purpose;
                let event = TransportEvent::PeerDown { peer, purpose };
                self.events.push_back(event);
            }
            _ => {}
        }
        if let CloseReason::Protocol(error) = reason
            && error.is_rejection()
            && self.events.len() < MAX_EVENTS
        {
            self.events.push_back(TransportEvent::Rejected {
                peer: closed.peer,
                error: error.clone(),
            });
        }
        let line = match closed.open_ms {
            Some(_) => format!("{what} was closed: {reason}"),
            None => format!("{what} failed: {reason}"),
        };
        self.log(self.subject(closed), reason.log_level(), &line);
    }

    /// Stores the counters and the error of a closed connection in the peer's `Link`. For an
    /// outgoing connection, also schedules the next attempt. Returns `true` if the peer has
    /// rejected the secret and the next secret will be tried immediately.
    fn update_link(&mut self, closed: &Closed, reason: &CloseReason) -> bool {
        let keys = self.local.secrets.keys().len();
        let Some(peer) = closed.peer.and_then(|id| self.peers.get_mut(&id)) else {
            return false;
        };
        let is_outgoing = matches!(closed.origin, Origin::Outgoing(_));
        let link = match is_outgoing {
            true => &mut peer.outgoing[closed.purpose as usize],
            false => &mut peer.incoming[closed.purpose as usize],
        };
        link.counters.add(&closed.counters);
        link.last_error = Some(reason.to_string());
        if is_outgoing {
            link.retry_later(self.now, closed.open_ms.unwrap_or(0), &self.limits);
            return matches!(reason, CloseReason::Protocol(ProtocolError::WrongSecret))
                && link.try_next_key(keys, self.now);
        }
        if link.slot == closed.slot {
            link.slot = None;
        }
        false
    }

    fn subject(&self, closed: &Closed) -> LogSubject {
        let purpose = closed.purpose;
        match (closed.origin, closed.peer) {
            (Origin::Outgoing(id), _) => LogSubject::Outgoing(id, purpose),
            (Origin::Incoming(_), Some(id)) if self.peers.contains_key(&id) => {
                LogSubject::Incoming(id, purpose)
            }
            (Origin::Incoming(_), _) => LogSubject::Unknown(purpose),
        }
    }

    fn describe(&self, closed: &Closed) -> String {
        let purpose = closed.purpose;
        match (closed.origin, self.subject(closed)) {
            (Origin::Outgoing(id), _) => match self.peers.get(&id) {
                Some(peer) => {
                    let address = peer.address.of(purpose);
                    format!("connection to {id} at {address} for {purpose}")
                }
                None => format!("connection to {id} for {purpose}"),
            },
            (Origin::Incoming(from), LogSubject::Incoming(id, _)) => {
                format!("connection from {id} at {from} for {purpose}")
            }
            (Origin::Incoming(from), _) => format!("connection from {from} for {purpose}"),
        }
    }
}
