//! The errors that end a connection between two nodes.

use super::frame::{FrameError, FrameType};
use super::noise::DecryptError;
use super::preamble::{Preamble, UnknownProtocol};
use super::rejection::Rejection;
use super::{LOWEST_VERSION, VERSION};
use crate::codec::Malformed;

/// An error in the handshake or in received data, which ends a connection between two nodes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    /// This node rejects the peer.
    #[error("this node rejects the peer: {0}")]
    PeerRejected(Rejection),
    /// The peer rejects this node.
    #[error("the peer rejects this node: {0}")]
    RejectedByPeer(Rejection),
    /// The other side does not use this crate's protocol.
    #[error(transparent)]
    UnknownProtocol(#[from] UnknownProtocol),
    /// The two nodes have no version of the protocol in common.
    #[error(
        "the peer supports versions {lowest} to {newest} of the protocol, this node \
         {LOWEST_VERSION} to {VERSION}: upgrade the older node"
    )]
    Version {
        /// The oldest protocol version that the peer supports.
        lowest: u8,
        /// The newest protocol version that the peer supports.
        newest: u8,
    },
    /// This node has a peer secret, but the peer has none.
    #[error("this node has a peer secret, the peer has none: set peer_secret_file on both")]
    SecretOnlyHere,
    /// The peer has a peer secret, but this node has none.
    #[error("the peer has a peer secret, this node has none: set peer_secret_file on both")]
    SecretOnlyThere,
    /// The accepting node does not have the peer secret that the connecting node has used.
    #[error("the peer secrets differ: compare peer_secret_file on both")]
    WrongSecret,
    /// Received data cannot be decrypted.
    #[error(transparent)]
    Decrypt(#[from] DecryptError),
    /// The received bytes are not a valid frame, or the frame's type is not allowed at this stage
    /// of the connection.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The body of a frame cannot be decoded.
    #[error("cannot decode a {frame_type:?} frame: {malformed}")]
    Malformed {
        /// The type of the frame that cannot be decoded.
        frame_type: FrameType,
        /// What is wrong with the frame's body.
        malformed: Malformed,
    },
}

impl ProtocolError {
    pub(super) fn version(theirs: &Preamble) -> ProtocolError {
        ProtocolError::Version {
            lowest: theirs.lowest,
            newest: theirs.version,
        }
    }

    /// Returns `true` if the two nodes do not accept each other, which an operator has to correct.
    /// Returns `false` if the error is about invalid data, which the next connection might not
    /// have.
    pub fn is_rejection(&self) -> bool {
        match self {
            ProtocolError::PeerRejected(_)
            | ProtocolError::RejectedByPeer(_)
            | ProtocolError::Version { .. }
            | ProtocolError::SecretOnlyHere
            | ProtocolError::SecretOnlyThere
            | ProtocolError::WrongSecret => true,
            ProtocolError::UnknownProtocol(_)
            | ProtocolError::Decrypt(_)
            | ProtocolError::Frame(_)
            | ProtocolError::Malformed { .. } => false,
        }
    }
}
