//! The protocol between nodes, as bytes: no sockets, no clock.
//!
//! ```text
//! connection = preamble  [Noise handshake]  frames
//! preamble   = "TCPFRF" version (u8) lowest version (u8) encryption (u8) reply (u8)
//! frame      = length of the rest (u32) version (u8) type (u8) body
//! ```
//!
//! Both sides send a preamble; the side that connected sends it first. Then both introduce
//! themselves ([`hello`]), and each accepts or rejects the other. Only then do they exchange Raft
//! messages ([`message`]) or proposals ([`proposal`]).
//!
//! Without a secret, frames are sent as they are. With a secret, each side sends one message of the
//! handshake `Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s` after its preamble. All frames are then sent
//! inside Noise messages, each with its length (u16) before it.
//!
//! Integers are little-endian. [`protocol::Protocol`] handles one connection: bytes in; bytes,
//! frames and errors out. Any unexpected byte is an error that ends the connection. A length is
//! compared with the limit of its frame type before it is used, and memory grows only with the bytes
//! that have arrived.

pub mod protocol; // one connection, from its first byte on

pub mod error; // why a connection ends
pub mod hello; // who a node is, and whether it is accepted
pub mod noise; // encryption
pub mod preamble; // the first bytes of a connection
pub mod rejection; // why a node rejects another one
pub mod secrets; // the shared secrets, and the keys made from them

mod fields; // texts, flags and purposes inside frames
pub mod frame; // length, version, type, body
pub mod message; // Raft messages as frames
pub mod proposal; // commands for the leader, and its replies

// Other crates' tests use it. Behind a feature, `cargo test` would compile those crates twice.
#[doc(hidden)]
pub mod source; // values made from bytes

#[cfg(any(test, feature = "testing"))]
pub mod fuzz; // what fuzz targets and property tests run
#[cfg(test)]
pub(crate) mod tests;

/// The newest version of the protocol that this release supports.
pub const VERSION: u8 = 1;

/// The oldest version of the protocol that this release supports.
pub const LOWEST_VERSION: u8 = 1;

/// What a connection is used for. The side that connected sends; on a connection for proposals,
/// replies come back the same way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Purpose {
    /// Raft messages.
    Logs,
    /// Commands for the leader, and its replies.
    Proposals,
}

impl Purpose {
    /// Both purposes. Arrays with one item for each purpose have this order.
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
