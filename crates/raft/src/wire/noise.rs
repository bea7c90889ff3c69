//! Encrypts connections with the Noise protocol.
//!
//! The pattern `NNpsk0` uses one shared secret, no static keys, and new ephemeral keys for each
//! connection. A recorded connection therefore cannot be decrypted later, even with the secret.
//! Replaying it fails too, because the other side uses a new ephemeral key (Noise specification,
//! revision 34, sections 7.4 and 9).

use bytes::{Buf, BytesMut};
use snow::{Builder, HandshakeState, TransportState};

use super::frame::FrameReader;
use super::secrets::Key;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";

/// The maximum size of a Noise message (Noise specification, section 3).
const MAX_NOISE_BYTES: usize = 65_535;

/// The size of the authentication tag that Noise adds to each message.
const TAG_BYTES: usize = 16;

/// The size of a Noise handshake message: an ephemeral key, and the authentication tag of an empty
/// payload.
pub(crate) const HANDSHAKE_BYTES: usize = 32 + TAG_BYTES;

/// Decryption has failed: the bytes were encrypted with another key, or were changed in transit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "received data cannot be decrypted: it was changed on the way, or is of another connection"
)]
pub struct DecryptError;

impl From<snow::Error> for DecryptError {
    fn from(_: snow::Error) -> DecryptError {
        DecryptError
    }
}

/// Prepares a Noise handshake with `key`. The connecting side's `preamble` is used as the prologue,
/// so that the handshake authenticates it too.
fn builder<'a>(key: &'a Key, preamble: &'a [u8]) -> Result<Builder<'a>, snow::Error> {
    Builder::new(PATTERN.parse()?)
        .psk(0, &key.0)?
        .prologue(preamble)
}

/// Starts the Noise handshake on the connecting side, and appends the request to `out`.
pub(crate) fn request(
    key: &Key,
    preamble: &[u8],
    out: &mut Vec<u8>,
) -> Result<HandshakeState, DecryptError> {
    let mut state = builder(key, preamble)?.build_initiator()?;
    put_handshake(&mut state, out)?;
    Ok(state)
}

/// Completes the Noise handshake on the accepting side. Appends the response to `out`, and returns
/// the encrypted channel.
///
/// # Errors
/// Fails if `request` was made with another key.
pub(crate) fn respond(
    key: &Key,
    preamble: &[u8],
    request: &[u8],
    out: &mut Vec<u8>,
) -> Result<Noise, DecryptError> {
    let mut state = builder(key, preamble)?.build_responder()?;
    state.read_message(request, &mut [0; HANDSHAKE_BYTES])?;
    put_handshake(&mut state, out)?;
    Noise::new(state)
}

/// Completes the Noise handshake on the connecting side, and returns the encrypted channel.
pub(crate) fn finish(mut state: HandshakeState, response: &[u8]) -> Result<Noise, DecryptError> {
    state.read_message(response, &mut [0; HANDSHAKE_BYTES])?;
    Noise::new(state)
}

fn put_handshake(state: &mut HandshakeState, out: &mut Vec<u8>) -> Result<(), DecryptError> {
    let mut message = [0; HANDSHAKE_BYTES];
    let length = state.write_message(&[], &mut message)?;
    out.extend(&message[..length]);
    Ok(())
}

/// Encrypts and decrypts the data of one connection, after its Noise handshake.
#[derive(Debug)]
pub struct Noise {
    state: TransportState,
    /// Received bytes that are not decrypted yet: at most one Noise message plus the bytes of the
    /// last read.
    encrypted: BytesMut,
    /// A reusable buffer for the plaintext of one Noise message.
    decrypted: Box<[u8]>,
}

impl Noise {
    fn new(state: HandshakeState) -> Result<Noise, DecryptError> {
        Ok(Noise {
            state: state.into_transport_mode()?,
            encrypted: BytesMut::new(),
            decrypted: vec![0; MAX_NOISE_BYTES].into(),
        })
    }

    /// Encrypts `frames`, and appends the resulting Noise messages to `out`.
    ///
    /// # Errors
    /// Fails only after 2^64 Noise messages, when the nonces are used up.
    pub fn encrypt(&mut self, frames: &[u8], out: &mut Vec<u8>) -> Result<(), DecryptError> {
        for piece in frames.chunks(MAX_NOISE_BYTES - TAG_BYTES) {
            let length = piece.len() + TAG_BYTES;
            out.extend((length as u16).to_le_bytes());
            let start = out.len();
            out.resize(start + length, 0);
            self.state.write_message(piece, &mut out[start..])?;
        }
        Ok(())
    }

    /// Decrypts received bytes, and feeds the plaintext to `reader`.
    ///
    /// # Errors
    /// Fails if a Noise message was not encrypted by the other side, or arrives out of order.
    pub fn decrypt(&mut self, bytes: &[u8], reader: &mut FrameReader) -> Result<(), DecryptError> {
        self.decrypt_to(bytes, |plain| reader.feed(plain))
    }

    pub(crate) fn decrypt_to(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), DecryptError> {
        self.encrypted.extend_from_slice(bytes);
        while let Some(&[low, high]) = self.encrypted.first_chunk() {
            let length = usize::from(u16::from_le_bytes([low, high]));
            let Some(message) = self.encrypted.get(2..2 + length) else {
                break;
            };
            let decrypted = self.state.read_message(message, &mut self.decrypted)?;
            take(&self.decrypted[..decrypted]);
            self.encrypted.advance(2 + length);
        }
        Ok(())
    }
}
