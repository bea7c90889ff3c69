//! Reads connections, one after the other, and only as fast as the owner asks for events.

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

/// Something that has arrived or changed.
#[derive(PartialEq, Eq, Debug)]
pub enum TransportEvent {
    /// A Raft message.
    Message(Envelope),
    /// A message about creating a cluster.
    Bootstrap {
        /// The sender.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The message.
        message: bootstrap::Message,
    },
    /// Proposals from another node.
    Proposals {
        /// The connection for [`Transport::reply`].
        connection: ConnectionId,
        /// The proposals.
        proposals: Vec<proposal::ProposalRequest>,
    },
    /// Replies to proposals of this node.
    Replies {
        /// The sender.
        from: NodeId,
        /// The replies.
        replies: Vec<proposal::ProposalReply>,
    },
    /// A connection to a peer is open.
    PeerUp {
        /// The peer.
        peer: NodeId,
        /// The peer's incarnation.
        incarnation: Incarnation,
        /// The peer's cluster.
        cluster: Option<ClusterId>,
        /// What the connection is for.
        purpose: Purpose,
    },
    /// A connection to a peer is closed. What was on its way may be lost: messages, proposals, and
    /// the replies to them.
    PeerDown {
        /// The peer.
        peer: NodeId,
        /// What the connection was for.
        purpose: Purpose,
    },
    /// One side has rejected the other. This is repeated with each attempt to connect.
    Rejected {
        /// The other side, if it is a configured peer or claims to be one.
        peer: Option<NodeId>,
        /// Which side has rejected the other, and why.
        error: ProtocolError,
    },
}

/// What to do with a connection after it was read once.
enum Next {
    /// Return the event, and read again later.
    Return(TransportEvent),
    /// Read again.
    Continue,
    /// Wait for the next event of the poll.
    Wait,
    /// Wait for the next turn: it has been read enough in this one.
    EndTurn,
}

impl Transport {
    /// The next event of this turn.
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

    /// Adds a connection to those that are read, after an event of the poll.
    pub(super) fn queue_if_readable(&mut self, slot: usize) {
        if let Some(connection) = self.connections.get_mut(slot)
            && connection.readable
            && !connection.queued
        {
            connection.queued = true;
            self.ready.push_back(slot);
        }
    }

    /// Allows all connections to be read again.
    pub(super) fn start_reading_turn(&mut self) {
        self.ready.extend(self.next_turn.drain(..));
        for slot in 0..self.connections.len() {
            if let Some(connection) = self.connections.get_mut(slot) {
                connection.turn_bytes = 0;
            }
        }
    }

    /// Handles the next event of a connection, or reads more from it.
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
        if !connection.is_closing() {
            self.receive_or_give_away(slot, bytes)?;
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
