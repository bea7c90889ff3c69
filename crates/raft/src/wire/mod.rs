//! Encodes and decodes the protocol between nodes. This module uses no sockets and no clock.
//!
//! ```text
//! connection = preamble  [Noise handshake]  frames
//! preamble   = "TCPFRF" version (u8) lowest version (u8) encryption (u8) reply (u8)
//! frame      = length of the rest (u32) version (u8) type (u8) body
//! ```
//!
//! Both sides send a preamble, the connecting side first. Next, both sides identify themselves
//! ([`hello`]), and each accepts or rejects the other. Only after that do they exchange Raft
//! messages ([`message`]) or proposals ([`proposal`]).
//!
//! Without a shared secret, frames are sent unencrypted. With a secret, each side sends one message
//! of the handshake `Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s` after its preamble. All frames are then
//! sent inside Noise messages, each of which is prefixed with its length (u16).
//!
//! Integers are little-endian. [`protocol::Protocol`] handles one connection: it takes received
//! bytes, and returns bytes to send, frames and errors. Any unexpected byte is an error that ends
//! the connection. A frame's length is checked against the limit of its type before it is used, and
//! buffers grow only as bytes arrive.

pub mod protocol; // the state machine of one connection: handshake, then frames

pub mod error; // the errors that end a connection
pub mod hello; // the handshake message with which a node identifies itself, and its checks
pub mod noise; // encryption with the Noise protocol
pub mod preamble; // the first bytes of a connection
pub mod rejection; // the reasons for rejecting a node in the handshake
pub mod secrets; // the shared secrets, and the keys made from them

mod fields; // encodes strings and `Purpose` inside frames
pub mod frame; // splits the byte stream into frames: length, version, type, body
pub mod message; // encodes Raft messages as frames
pub mod proposal; // encodes commands for the leader, and the leader's replies

// `source` is always compiled, because the tests of other crates use it. If it were behind a
// feature, `cargo test` would compile those crates twice.
#[doc(hidden)]
pub mod source; // generates test values from arbitrary bytes

#[cfg(any(test, feature = "testing"))]
pub mod fuzz; // the checks that fuzz targets and property tests run
#[cfg(test)]
pub(crate) mod tests;

/// The newest version of the protocol that this release supports.
pub const VERSION: u8 = 1;

/// The oldest version of the protocol that this release supports.
pub const LOWEST_VERSION: u8 = 1;

/// Which kind of traffic a connection between two nodes carries. Messages and proposals are sent by
/// the side that has connected. Replies to proposals come back on the same connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Purpose {
    /// The connection carries Raft messages.
    Logs,
    /// The connection carries commands for the leader, and the leader's replies.
    Proposals,
}

impl Purpose {
    /// Both purposes, in the order of all arrays that are indexed by purpose.
    pub const ALL: [Purpose; 2] = [Purpose::Logs, Purpose::Proposals];
}

impl std::fmt::Display for Purpose {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Purpose::Logs => "logs",
            Purpose::Proposals => "proposals",
        })
    }
}
