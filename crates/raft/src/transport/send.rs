//! Queues messages for peers, and writes the send queues to the sockets.

use bytes::Bytes;

use super::Transport;
use super::connection::{Connection, ConnectionId};
use super::send_queue::Outgoing;
use crate::ids::NodeId;
use crate::message::Envelope;
use crate::wire::frame::{MAX_BODY_BYTES, MAX_BOOTSTRAP_BYTES};
use crate::wire::proposal::{
    ProposalOutcome, ProposalReply, ProposalRequest, RESULT_TOO_LARGE, fits_in_frame, split_batches,
};

/// Why a message, proposal or reply was not queued for sending.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SendError {
    /// There is no connection to the peer. Try again later.
    #[error("there is no connection to {0}")]
    NotConnected(NodeId),
    /// The replies cannot be sent, because the connection on which the proposals arrived has
    /// closed.
    #[error("the connection of these proposals is closed")]
    ConnectionClosed,
    /// The send queue is full. Try again later. If the proposals or replies were split into several
    /// batches, the first batches may have been queued.
    #[error("the send queue is full")]
    Full,
    /// The message or proposal is too large for one frame.
    #[error("{bytes} bytes are too large for a frame, the limit is {limit}")]
    TooLarge {
        /// The size of the message or proposal.
        bytes: usize,
        /// The maximum size of the frame's body, in bytes.
        limit: usize,
    },
}

impl Transport {
    /// Queues a Raft message for the next [`Transport::flush`]. If the peer is not connected, or
    /// the send queue is full, the message is dropped and counted.
    pub fn send(&mut self, envelope: Envelope) {
        let outgoing = Outgoing::Message(envelope.term, envelope.message);
        // Ignore a dropped message, because Raft resends the messages that are still needed.
        let _ = self.push(envelope.to, outgoing);
    }

    /// Queues a message about creating a new cluster. `body` may have at most 64 KiB.
    ///
    /// # Errors
    /// Fails if `body` is too large, the peer is not connected, or the send queue is full.
    pub fn send_bootstrap(&mut self, to: NodeId, body: Bytes) -> Result<(), SendError> {
        if body.len() > MAX_BOOTSTRAP_BYTES {
            return Err(SendError::TooLarge {
                bytes: body.len(),
                limit: MAX_BOOTSTRAP_BYTES,
            });
        }
        self.push(to, Outgoing::Bootstrap(body))
    }

    /// Queues proposals for `to`, the presumed leader. The replies arrive as
    /// [`super::TransportEvent::Replies`]. If the connection closes first
    /// ([`super::TransportEvent::PeerDown`]), the replies are lost.
    ///
    /// # Errors
    /// Fails if the peer is not connected, or the send queue is full. If any proposal is too large
    /// for a frame, fails without queueing any.
    pub fn propose(&mut self, to: NodeId, requests: Vec<ProposalRequest>) -> Result<(), SendError> {
        let mut sizes = requests.iter().map(ProposalRequest::size_bytes);
        if let Some(bytes) = sizes.find(|size| !fits_in_frame(*size)) {
            return Err(SendError::TooLarge {
                bytes,
                limit: MAX_BODY_BYTES,
            });
        }
        for batch in split_batches(requests, ProposalRequest::size_bytes) {
            self.push(to, Outgoing::Proposals(batch))?;
        }
        Ok(())
    }

    /// Queues replies on the connection `to`, on which the proposals arrived. If a result is too
    /// large for a frame, a refusal with [`RESULT_TOO_LARGE`] is sent instead.
    ///
    /// # Errors
    /// Fails if the connection is closed, or its send queue is full because the peer does not read.
    pub fn reply(
        &mut self,
        to: ConnectionId,
        replies: Vec<ProposalReply>,
    ) -> Result<(), SendError> {
        let slot = self.connections.find(to);
        let connection = slot.and_then(|slot| self.connections.get_mut(slot));
        let Some(connection) = connection.filter(|one| one.is_open()) else {
            return Err(SendError::ConnectionClosed);
        };
        let replies = replies.into_iter().map(refuse_if_too_large).collect();
        for batch in split_batches(replies, ProposalReply::size_bytes) {
            let pushed = connection.push(Outgoing::Replies(batch));
            pushed.map_err(|_| SendError::Full)?;
        }
        Ok(())
    }

    fn push(&mut self, to: NodeId, outgoing: Outgoing) -> Result<(), SendError> {
        let Some(peer) = self.peers.get_mut(&to) else {
            return Err(SendError::NotConnected(to));
        };
        let link = &mut peer.outgoing[outgoing.purpose() as usize];
        let connection = link.slot.and_then(|slot| self.connections.get_mut(slot));
        match connection.filter(|one| one.is_open()) {
            Some(connection) => {
                peer.unanswered_since.get_or_insert(self.now);
                connection.push(outgoing).map_err(|_| SendError::Full)
            }
            None => {
                link.counters.dropped_messages += outgoing.count();
                Err(SendError::NotConnected(to))
            }
        }
    }

    /// Writes each connection's send queue to its socket, until the socket would block or 1 MiB is
    /// written. A later call writes the rest.
    pub fn flush(&mut self) {
        for slot in 0..self.connections.len() {
            if self
                .connections
                .get(slot)
                .is_some_and(Connection::can_write)
            {
                self.write(slot);
            }
        }
    }

    pub(super) fn write(&mut self, slot: usize) {
        let written = self.connections.get_mut(slot).map(Connection::write);
        if let Some(Err(reason)) = written {
            self.close(slot, reason);
        }
    }

    /// Makes a last attempt to write the queued data of a connection that this node is about to
    /// close.
    pub(super) fn flush_before_close(&mut self, slot: usize) {
        if let Some(connection) = self.connections.get_mut(slot)
            && connection.is_open()
            && let Err(reason) = connection.write()
        {
            log::debug!("data was lost while a connection was closed: {reason}");
        }
    }
}

/// Returns `reply` unchanged if it fits in a frame, and otherwise a refusal with the same id.
fn refuse_if_too_large(reply: ProposalReply) -> ProposalReply {
    let bytes = reply.size_bytes();
    if fits_in_frame(bytes) {
        return reply;
    }
    ProposalReply {
        id: reply.id,
        outcome: ProposalOutcome::Refused {
            code: RESULT_TOO_LARGE,
            text: format!("the command was applied, but its result of {bytes} bytes is too large"),
        },
    }
}
