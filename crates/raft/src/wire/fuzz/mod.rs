//! The checks that fuzz targets and property tests run on the protocol between nodes. They feed it
//! arbitrary bytes, or values generated from those bytes ([`Source`]). The protocol must not panic,
//! and must not buffer more than it has received.
//!
//! This module is compiled only for tests and with the feature `testing`.

pub mod endpoint; // simulates both ends of a connection without a network
mod generate; // generates any valid protocol message from arbitrary bytes
mod handshake; // connects two nodes, and corrupts one byte of their handshake
mod round_trip; // encodes, corrupts and decodes generated messages

use bytes::Bytes;

use super::frame::{AllowedFrames, FrameReader, FrameType, HEADER_BYTES};
use super::hello::Hello;
use super::rejection::Rejection;
use super::secrets::Secrets;
use super::{Purpose, message, noise, proposal};
use crate::bootstrap;
use endpoint::{Endpoint, OTHER_SECRET, SECRET, local_node, secrets};

pub use super::source::{Damage, Source};

/// The threshold for the first byte of a fuzz input. If that byte is at least this value, the rest
/// of the input is used to generate valid messages or nodes. Otherwise the rest is fed to the
/// protocol as raw bytes.
pub const GENERATED: u8 = 128;

/// Decodes fuzz input as frames, and checks that each decoded message is unchanged after encoding
/// and decoding it again. The first input byte selects the allowed frame types. The second byte
/// selects the size of the pieces in which the remaining bytes arrive.
///
/// If the first byte is at least [`GENERATED`], the function instead generates a message, checks
/// its round trip, and then decodes a corrupted copy.
pub fn frames(input: &[u8]) {
    let [allowed, piece, bytes @ ..] = input else {
        return;
    };
    if *allowed >= GENERATED {
        return round_trip::run(bytes);
    }
    let allowed = match allowed % 5 {
        0 => AllowedFrames::Handshake,
        1 => AllowedFrames::Messages,
        2 => AllowedFrames::Proposals,
        3 => AllowedFrames::Replies,
        _ => AllowedFrames::Nothing,
    };
    decode_frames(allowed, bytes, usize::from(*piece) + 1);
}

fn decode_frames(allowed: AllowedFrames, bytes: &[u8], piece: usize) {
    let mut reader = FrameReader::new(allowed);
    for piece in bytes.chunks(piece) {
        reader.feed(piece);
        assert!(reader.buffered_bytes() <= bytes.len(), "buffers too much");
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => decode_body(frame.frame_type, frame.body),
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}

fn decode_body(frame_type: FrameType, body: Bytes) {
    const SAME: &str = "encoded and decoded again";
    let mut out = Vec::new();
    match frame_type {
        FrameType::Proposals => {
            if let Ok(requests) = proposal::get_requests(body) {
                proposal::put_requests(&mut out, &requests).expect("it was one frame");
                assert_eq!(proposal::get_requests(body_of(out)), Ok(requests), "{SAME}");
            }
        }
        FrameType::Replies => {
            if let Ok(replies) = proposal::get_replies(body) {
                proposal::put_replies(&mut out, &replies).expect("it was one frame");
                assert_eq!(proposal::get_replies(body_of(out)), Ok(replies), "{SAME}");
            }
        }
        FrameType::Hello => {
            if let Ok(hello) = Hello::get(body) {
                hello.put(&mut out);
                assert_eq!(Hello::get(out.into()), Ok(hello), "{SAME}");
            }
        }
        FrameType::Rejected => {
            if let Ok(reason) = Rejection::get(&mut body.clone()) {
                reason.put(&mut out);
                assert_eq!(Rejection::get(&mut out.into()), Ok(reason), "{SAME}");
            }
        }
        FrameType::Bootstrap => {
            if let Ok(message) = bootstrap::Message::decode(body) {
                let again = bootstrap::Message::decode(message.encode());
                assert_eq!(again, Ok(message), "{SAME}");
            }
        }
        FrameType::Accepted => {}
        _ => {
            if let Ok((term, message)) = message::get(frame_type, body) {
                message::put(&mut out, term, &message).expect("it was one frame");
                let again = message::get(frame_type, body_of(out));
                assert_eq!(again, Ok((term, message)), "{SAME}");
            }
        }
    }
}

/// Returns the body of the single encoded frame in `bytes`.
fn body_of(bytes: Vec<u8>) -> Bytes {
    Bytes::from(bytes).slice(HEADER_BYTES..)
}

/// Feeds fuzz input to both the accepting and the connecting side of a new connection. The first
/// input byte selects the secrets and the connection's purpose.
///
/// If the first byte is at least [`GENERATED`], the function instead connects two generated nodes,
/// and corrupts one byte of their handshake.
pub fn handshake(input: &[u8]) {
    let [setting, piece, bytes @ ..] = input else {
        return;
    };
    if *setting >= GENERATED {
        return handshake::run(bytes);
    }
    let mut local = local_node(1);
    local.secrets = match setting % 3 {
        0 => Secrets::none(),
        1 => secrets(&[SECRET]),
        _ => secrets(&[SECRET, OTHER_SECRET]),
    };
    let purpose = Purpose::ALL[usize::from(setting / 3 % 2)];
    let piece = usize::from(*piece) + 1;
    Endpoint::accepting(local.clone(), purpose).receive(bytes, piece);
    Endpoint::connecting(local, 2, purpose).receive(bytes, piece);
}

/// Feeds fuzz input to the receiving end of an encrypted connection. If the first input byte is
/// odd, the other end first encrypts the input, and one byte of the result may then be corrupted.
pub fn noise(input: &[u8]) {
    let [setting, piece, bytes @ ..] = input else {
        return;
    };
    let Some((mut ours, mut theirs)) = noise_pair(&secrets(&[SECRET])) else {
        return;
    };
    let is_message = setting % 2 == 1;
    let change = setting / 2;
    let mut received = bytes.to_vec();
    if is_message {
        received.clear();
        let encrypted = theirs.encrypt(bytes, &mut received);
        encrypted.expect("it is the first message");
        let at = usize::from(*piece) % received.len().max(1);
        if let Some(byte) = received.get_mut(at) {
            *byte ^= change;
        }
    }
    let mut reader = FrameReader::new(AllowedFrames::Messages);
    for piece in received.chunks(usize::from(*piece) + 1) {
        if ours.decrypt(piece, &mut reader).is_err() {
            return;
        }
        assert!(reader.buffered_bytes() <= bytes.len(), "buffers too much");
    }
    let is_unchanged = is_message && change == 0;
    assert!(is_unchanged || reader.buffered_bytes() < bytes.len().max(1));
}

/// Performs a Noise handshake in memory, and returns the connecting and the accepting end.
fn noise_pair(secrets: &Secrets) -> Option<(noise::Noise, noise::Noise)> {
    let key = secrets.keys().first()?;
    let (mut request, mut response) = (Vec::new(), Vec::new());
    let state = noise::request(key, b"", &mut request).ok()?;
    let theirs = noise::respond(key, b"", &request, &mut response).ok()?;
    Some((noise::finish(state, &response).ok()?, theirs))
}
