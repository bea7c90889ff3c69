//! Reads the connections in turn, and converts their frames to events. Data is read only when the
//! transport's owner calls `next_event`.

use super::Transport;
use super::close::CloseReason;
use super::connection::{ConnectionId, HANDSHAKE_READ_BYTES};
use crate::bootstrap;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::message::Envelope;
use crate::wire::error::ProtocolError;
use crate::wire::frame::{Frame, FrameType};
use crate::wire::protocol::ProtocolEvent;
use crate::wire::{Purpose, message, proposal};

/// A received message or a change of a connection, as returned by [`Transport::next_event`].
#[derive(PartialEq, Eq, Debug)]
pub enum TransportEvent {
    /// A Raft message has arrived from a peer.
    Message(Envelope),
    /// A message about creating a new cluster has arrived from a peer.
    Bootstrap {
        /// The id of the node that sent the message.
        from: NodeId,
        /// The sender's incarnation, which identifies its data directory and the run of its
        /// process.
        incarnation: Incarnation,
        /// The decoded bootstrap message.
        message: bootstrap::Message,
    },
    /// Proposals have arrived from a peer.
    Proposals {
        /// The connection on which the proposals arrived. Pass it to [`Transport::reply`].
        connection: ConnectionId,
        /// The proposed commands, each with the id that its reply must have.
        proposals: Vec<proposal::ProposalRequest>,
    },
    /// Replies to this node's proposals have arrived.
    Replies {
        /// The id of the node that sent the replies.
        from: NodeId,
        /// The outcomes, each with the id of the proposal that it belongs to.
        replies: Vec<proposal::ProposalReply>,
    },
    /// An outgoing connection to a peer has completed its handshake.
    PeerUp {
        /// The peer's node id.
        peer: NodeId,
        /// The peer's incarnation, which identifies its data directory and the run of its process.
        incarnation: Incarnation,
        /// The id of the peer's cluster. `None` if the peer has not joined a cluster yet.
        cluster: Option<ClusterId>,
        /// Whether the connection is for Raft messages or for proposals.
        purpose: Purpose,
    },
    /// An open outgoing connection to a peer has closed. Messages, proposals and replies that were
    /// in flight may be lost.
    PeerDown {
        /// The peer's node id.
        peer: NodeId,
        /// Whether the connection was for Raft messages or for proposals.
        purpose: Purpose,
    },
    /// This node has rejected another node in the handshake, or was rejected by it. The event
    /// recurs with each attempt to connect.
    Rejected {
        /// The id of the other node. On an incoming connection, the id is unverified, and it is
        /// `None` if the handshake failed before that node sent its id.
        peer: Option<NodeId>,
        /// Which side has rejected the other, and why.
        error: ProtocolError,
    },
}

/// What `next_event` does with a connection after one step of reading or decoding.
enum Next {
    /// Return this event to the caller, and keep the connection in the list of connections to read.
    Return(TransportEvent),
    /// Keep the connection in the list of connections to read.
    Continue,
    /// Stop reading the connection until the poll reports it again.
    Wait,
    /// Stop reading the connection until the next `tick`, because it has reached
    /// `Limits::turn_bytes`.
    EndTurn,
}

impl Transport {
    /// Reads from the connections, and returns the next event. Returns `None` if there are no more
    /// events in this pass of the event loop.
    pub fn next_event(&mut self) -> Option<TransportEvent> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            let slot = self.ready.pop_front()?;
            let next = self.advance(slot);
            if let Ok(Next::Wait) | Err(_) = next
                && let Some(connection) = self.connections.get_mut(slot)
            {
                connection.queued = false;
            }
            match next {
                Ok(Next::Return(event)) => {
                    self.ready.push_back(slot);
                    return Some(event);
                }
                Ok(Next::Continue) => self.ready.push_back(slot),
                Ok(Next::EndTurn) => self.next_turn.push(slot),
                Ok(Next::Wait) => {}
                Err(reason) => self.close(slot, reason),
            }
        }
    }

    /// Adds the connection with index `slot` to the list of connections to read, if it is readable
    /// and not listed yet.
    pub(super) fn queue_if_readable(&mut self, slot: usize) {
        if let Some(connection) = self.connections.get_mut(slot)
            && connection.readable
            && !connection.queued
        {
            connection.queued = true;
            self.ready.push_back(slot);
        }
    }

    /// Resets every connection's read budget for a new pass of the event loop, and resumes the
    /// connections whose reading was postponed.
    pub(super) fn start_reading_turn(&mut self) {
        self.ready.extend(self.next_turn.drain(..));
        for slot in 0..self.connections.len() {
            if let Some(connection) = self.connections.get_mut(slot) {
                connection.turn_bytes = 0;
            }
        }
    }

    /// Handles the next protocol event of the connection with index `slot`. If there is no event,
    /// reads more bytes from the socket.
    fn advance(&mut self, slot: usize) -> Result<Next, CloseReason> {
        let Some(connection) = self.connections.get_mut(slot) else {
            return Ok(Next::Wait);
        };
        if connection.is_closing() {
            return self.read(slot);
        }
        match connection.protocol.next_event()? {
            Some(ProtocolEvent::Frame(frame)) => {
                connection.counters.received_messages += 1;
                self.decode(slot, frame).map(Next::Return)
            }
            Some(ProtocolEvent::Introduced(hello)) => {
                self.decide(slot, &hello)?;
                Ok(Next::Continue)
            }
            Some(ProtocolEvent::Open) => {
                self.opened(slot)?;
                Ok(Next::Continue)
            }
            None => self.read(slot),
        }
    }

    fn read(&mut self, slot: usize) -> Result<Next, CloseReason> {
        let Some(connection) = self.connections.get_mut(slot) else {
            return Ok(Next::Wait);
        };
        if !connection.readable || connection.is_connecting() {
            return Ok(Next::Wait);
        }
        if connection.turn_bytes >= self.limits.turn_bytes {
            return Ok(Next::EndTurn);
        }
        let limit = match connection.is_open() {
            true => self.buffer.len(),
            false => HANDSHAKE_READ_BYTES,
        };
        let Some(bytes) = connection.read(&mut self.buffer[..limit])? else {
            return Ok(Next::Wait);
        };
        if connection.is_open()
            && let Some(peer) = connection.peer().and_then(|id| self.peers.get_mut(&id))
        {
            peer.unanswered_since = None;
        }
        if !connection.is_closing() {
            self.receive_or_start_side_stream(slot, bytes)?;
        }
        Ok(Next::Continue)
    }

    /// Decodes a frame from an open connection.
    fn decode(&self, slot: usize, frame: Frame) -> Result<TransportEvent, CloseReason> {
        let connection = self.connections.get(slot);
        let hello = connection.and_then(|one| one.protocol.peer());
        let hello = hello.ok_or(CloseReason::ClosedByPeer)?;
        let (from, incarnation) = (hello.id, hello.incarnation);
        let frame_type = frame.frame_type;
        let malformed = |malformed| ProtocolError::Malformed {
            frame_type,
            malformed,
        };
        Ok(match frame_type {
            FrameType::Bootstrap => TransportEvent::Bootstrap {
                from,
                incarnation,
                message: bootstrap::Message::decode(frame.body).map_err(malformed)?,
            },
            FrameType::Proposals => TransportEvent::Proposals {
                connection: self.connections.id(slot),
                proposals: proposal::get_requests(frame.body).map_err(malformed)?,
            },
            FrameType::Replies => TransportEvent::Replies {
                from,
                replies: proposal::get_replies(frame.body).map_err(malformed)?,
            },
            _ => {
                let (term, message) = message::get(frame_type, frame.body).map_err(malformed)?;
                TransportEvent::Message(Envelope {
                    from,
                    incarnation,
                    to: self.local.id,
                    term,
                    message,
                })
            }
        })
    }
}
