//! Tests that encrypted connections deliver all frames, and that replaying or tampering fails.

use std::sync::Arc;

use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::frame::{FrameType, MAX_BODY_BYTES, put_frame};
use crate::wire::fuzz::endpoint::{Endpoint, OTHER_SECRET, SECRET, exchange, local_node, secrets};
use crate::wire::hello::LocalNode;
use crate::wire::protocol::Protocol;
use crate::wire::secrets::{MIN_SECRET_BYTES, SecretError, Secrets};

fn node(id: u64, keys: &[&[u8]]) -> LocalNode {
    let mut local = local_node(id);
    local.secrets = secrets(keys);
    local
}

/// Returns the connecting and the accepting end of an encrypted connection that has completed its
/// handshake.
fn pair() -> (Endpoint, Endpoint) {
    let mut a = Endpoint::connecting(node(1, &[SECRET]), 2, Purpose::Logs);
    let mut b = Endpoint::accepting(node(2, &[SECRET]), Purpose::Logs);
    exchange(&mut a, &mut b, usize::MAX);
    assert!(a.open && b.open);
    (a, b)
}

/// Returns a frame with this `body`, encrypted by `side`.
fn encrypt(side: &mut Endpoint, body: &[u8]) -> Vec<u8> {
    let mut encrypted = Vec::new();
    let put = side.protocol.put_frames(&mut encrypted, |out| {
        put_frame(out, FrameType::Bootstrap, |out| out.extend(body)).expect("it fits");
    });
    put.expect("it is encrypted");
    encrypted
}

#[test]
fn a_frame_longer_than_a_noise_message_is_split_and_arrives_whole() {
    let (mut a, mut b) = pair();
    let mut encrypted = Vec::new();
    let body: Vec<u8> = (0..MAX_BODY_BYTES).map(|at| (at % 251) as u8).collect();
    let put = a.protocol.put_frames(&mut encrypted, |out| {
        put_frame(out, FrameType::Append, |out| out.extend(&body)).expect("it fits");
    });
    put.expect("it is encrypted");
    b.receive(&encrypted, 10_000);
    assert_eq!(b.frames.len(), 1);
    assert_eq!(b.frames[0].body, body);
}

#[test]
fn nothing_is_sent_unencrypted() {
    let (mut a, mut b) = pair();
    let body = b"a secret message";
    let encrypted = encrypt(&mut a, body);
    let contains = |bytes: &[u8], text: &[u8]| bytes.windows(text.len()).any(|at| at == text);
    assert!(!contains(&encrypted, body));
    assert!(!contains(&a.sent, b"stick"), "not even the group's name");
    b.receive(&encrypted, usize::MAX);
    assert_eq!(b.frames[0].body, &body[..]);
}

#[test]
fn replaying_a_recorded_connection_fails() {
    let (mut a, _) = pair();
    let frame = encrypt(&mut a, b"once");
    // Replay everything that the connecting side has sent, on a new connection to the same node.
    let mut b = Endpoint::accepting(node(2, &[SECRET]), Purpose::Logs);
    b.receive(&a.sent, usize::MAX);
    b.receive(&frame, usize::MAX);
    assert!(!b.open);
    assert!(b.protocol.peer().is_none());
    assert!(
        matches!(b.error, Some(ProtocolError::Decrypt(_))),
        "{:?}",
        b.error
    );
    assert_eq!(b.take_output().len(), 10 + 48, "it reveals nothing");
}

#[test]
fn replaying_recorded_replies_fails() {
    let (_, b) = pair();
    let mut a = Endpoint::connecting(node(1, &[SECRET]), 2, Purpose::Logs);
    a.receive(&b.sent, usize::MAX);
    assert!(!a.open);
    assert!(
        matches!(a.error, Some(ProtocolError::Decrypt(_))),
        "{:?}",
        a.error
    );
}

#[test]
fn a_repeated_changed_or_missing_frame_ends_the_connection() {
    let (mut a, mut b) = pair();
    let first = encrypt(&mut a, b"first");
    b.receive(&first, usize::MAX);
    b.receive(&first, usize::MAX);
    assert_eq!(b.frames.len(), 1, "received once");
    std::assert_matches!(b.error, Some(ProtocolError::Decrypt(_)));

    let (mut a, mut b) = pair();
    let mut changed = encrypt(&mut a, b"first");
    let last = changed.len() - 1;
    changed[last] ^= 1;
    b.receive(&changed, usize::MAX);
    assert!(b.frames.is_empty());
    std::assert_matches!(b.error, Some(ProtocolError::Decrypt(_)));

    let (mut a, mut b) = pair();
    encrypt(&mut a, b"left out");
    let second = encrypt(&mut a, b"second");
    b.receive(&second, usize::MAX);
    assert!(b.frames.is_empty());
    std::assert_matches!(b.error, Some(ProtocolError::Decrypt(_)));
}

#[test]
fn frames_of_another_connection_cannot_be_decrypted() {
    let (mut a, _) = pair();
    let (_, mut other) = pair();
    other.receive(&encrypt(&mut a, b"elsewhere"), usize::MAX);
    assert!(other.frames.is_empty());
    std::assert_matches!(other.error, Some(ProtocolError::Decrypt(_)));
}

#[test]
fn a_changed_preamble_is_detected() {
    let mut a = Endpoint::connecting(node(1, &[SECRET]), 2, Purpose::Logs);
    let mut first = a.take_output();
    // Tamper with byte 6 of the preamble, which holds the sender's newest protocol version.
    first[6] += 1;
    let mut b = Endpoint::accepting(node(2, &[SECRET]), Purpose::Logs);
    b.receive(&first, usize::MAX);
    assert_eq!(b.error, Some(ProtocolError::WrongSecret));
}

#[test]
fn preamble_and_hello_must_state_the_same_versions() {
    let mut a = Endpoint::connecting(node(1, &[SECRET]), 2, Purpose::Logs);
    let mut b = Endpoint::accepting(node(2, &[SECRET]), Purpose::Logs);
    b.receive(&a.take_output(), usize::MAX);
    let mut reply = b.take_output();
    reply[6] += 1;
    a.receive(&reply, usize::MAX);
    exchange(&mut a, &mut b, usize::MAX);
    assert!(!a.open && !b.open);
    assert!(
        matches!(a.error, Some(ProtocolError::Decrypt(_))),
        "{:?}",
        a.error
    );
}

#[test]
fn a_node_with_a_secret_never_connects_without_encryption() {
    let mut a = Endpoint::connecting(node(1, &[SECRET]), 2, Purpose::Logs);
    a.receive(b"TCPFRF\x01\x01\x00\x00", usize::MAX);
    assert_eq!(a.error, Some(ProtocolError::SecretOnlyHere));
}

#[test]
fn both_of_two_secrets_are_accepted() {
    let accepting = node(2, &[OTHER_SECRET, SECRET]);
    let connecting = Arc::new(node(1, &[SECRET, OTHER_SECRET]));
    for key in connecting.secrets.keys() {
        let protocol =
            Protocol::connect(connecting.clone(), accepting.id, Purpose::Logs, Some(key));
        let mut a = Endpoint::new(protocol.expect("random numbers"));
        let mut b = Endpoint::accepting(accepting.clone(), Purpose::Logs);
        exchange(&mut a, &mut b, usize::MAX);
        assert!(a.open && b.open);
    }
}

#[test]
fn line_ends_after_a_secret_do_not_count() {
    let plain = secrets(&[SECRET]);
    for end in ["\n", "\r\n", "\n\n"] {
        assert_eq!(plain, secrets(&[&[SECRET, end.as_bytes()].concat()]));
    }
    assert_ne!(plain, secrets(&[&[SECRET, b" "].concat()]));
}

#[test]
fn short_secrets_and_more_than_two_are_errors_and_none_is_printed() {
    let short = [b'x'; MIN_SECRET_BYTES - 1];
    assert_eq!(
        Secrets::new(&[&short]),
        Err(SecretError::TooShort(MIN_SECRET_BYTES - 1))
    );
    assert_eq!(Secrets::new(&[b"\n"]), Err(SecretError::TooShort(0)));
    assert_eq!(
        Secrets::new(&[SECRET, OTHER_SECRET, SECRET]),
        Err(SecretError::TooMany(3))
    );
    assert!(format!("{:?}", secrets(&[SECRET])).contains("Key(…)"));
}
