//! The preamble: the first bytes that each side of a connection sends. It is never encrypted, and
//! states the protocol versions and whether the rest is encrypted.

use super::{LOWEST_VERSION, VERSION};

/// The length of the preamble, which each side sends at the start of a connection.
pub const PREAMBLE_BYTES: usize = 10;

const MAGIC: [u8; 6] = *b"TCPFRF";

/// Whether frames are encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encryption {
    /// Frames are sent unencrypted.
    None,
    /// Frames are sent inside Noise messages, with a shared secret.
    Noise,
}

/// The accepting side's response to the connecting side's preamble. The connecting side's own
/// preamble always contains [`PreambleReply::Accepted`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PreambleReply {
    /// The preamble is accepted, and the handshake continues.
    Accepted,
    /// The two nodes have no protocol version in common.
    UnsupportedVersion,
    /// The accepting side has a shared secret, but the connecting side has none.
    SecretRequired,
    /// The connecting side has a shared secret, but the accepting side has none.
    NoSecret,
    /// The accepting side does not have the secret that the connecting side has used.
    WrongSecret,
}

impl PreambleReply {
    const ALL: [PreambleReply; 5] = [
        PreambleReply::Accepted,
        PreambleReply::UnsupportedVersion,
        PreambleReply::SecretRequired,
        PreambleReply::NoSecret,
        PreambleReply::WrongSecret,
    ];
}

/// The first bytes that each side of a connection sends, unencrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Preamble {
    /// The newest protocol version that the sender supports.
    pub version: u8,
    /// The oldest protocol version that the sender supports.
    pub lowest: u8,
    /// Whether the sender encrypts frames.
    pub encryption: Encryption,
    /// The accepting side's response to the preamble that it has received. Always `Accepted` in the
    /// connecting side's preamble.
    pub reply: PreambleReply,
}

/// The error that is returned if a connection does not start with a valid preamble, because the
/// other side uses another protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this is not the protocol of tcpffee: check that address and port are those of a peer")]
pub struct UnknownProtocol;

impl Preamble {
    /// Creates a preamble with the protocol versions that this release supports.
    pub fn new(encryption: Encryption, reply: PreambleReply) -> Preamble {
        Preamble {
            version: VERSION,
            lowest: LOWEST_VERSION,
            encryption,
            reply,
        }
    }

    /// Returns the preamble as it is sent on the wire.
    pub fn to_bytes(self) -> [u8; PREAMBLE_BYTES] {
        let [a, b, c, d, e, f] = MAGIC;
        let (encryption, reply) = (self.encryption as u8, self.reply as u8);
        #[rustfmt::skip]
        let bytes = [a, b, c, d, e, f, self.version, self.lowest, encryption, reply];
        bytes
    }

    /// Decodes a preamble.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid preamble.
    pub fn from_bytes(bytes: &[u8; PREAMBLE_BYTES]) -> Result<Preamble, UnknownProtocol> {
        let &[a, b, c, d, e, f, version, lowest, encryption, reply] = bytes;
        let encryption = match encryption {
            0 => Encryption::None,
            1 => Encryption::Noise,
            _ => return Err(UnknownProtocol),
        };
        let reply = PreambleReply::ALL
            .get(usize::from(reply))
            .ok_or(UnknownProtocol)?;
        if [a, b, c, d, e, f] != MAGIC || lowest > version {
            return Err(UnknownProtocol);
        }
        Ok(Preamble {
            version,
            lowest,
            encryption,
            reply: *reply,
        })
    }

    /// Returns whether this release supports any of the protocol versions that the preamble lists.
    pub fn has_common_version(&self) -> bool {
        self.version >= LOWEST_VERSION && self.lowest <= VERSION
    }
}

/// Returns whether `bytes` could be the start of a preamble. This detects another protocol as soon
/// as its first byte arrives.
pub fn may_be_preamble(bytes: &[u8]) -> bool {
    let compared = bytes.len().min(MAGIC.len());
    bytes[..compared] == MAGIC[..compared]
}
