//! Tests which nodes accept each other in the handshake, and that both sides get the reason for a
//! rejection.

use std::collections::BTreeSet;

use crate::codec::Malformed;
use crate::ids::{ClusterId, NodeId};
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::frame::{AllowedFrames, FrameError, FrameReader, FrameType, put_frame};
use crate::wire::fuzz::endpoint::{
    Endpoint, OTHER_SECRET, SECRET, exchange, incarnation, local_node, secrets,
};
use crate::wire::hello::{Hello, LocalNode};
use crate::wire::rejection::Rejection;

/// Runs a handshake for Raft messages, in which `connecting` tries to reach node `to`. Returns the
/// connecting and the accepting end.
fn handshake(connecting: LocalNode, to: u64, accepting: LocalNode) -> (Endpoint, Endpoint) {
    let mut a = Endpoint::connecting(connecting, to, Purpose::Logs);
    let mut b = Endpoint::accepting(accepting, Purpose::Logs);
    exchange(&mut a, &mut b, usize::MAX);
    (a, b)
}

fn assert_open(a: &Endpoint, b: &Endpoint) {
    assert_eq!((&a.error, &b.error), (&None, &None));
    assert!(a.open && b.open);
}

/// Returns the default test node `id`, modified by `change`.
fn node_with(id: u64, change: impl FnOnce(&mut LocalNode)) -> LocalNode {
    let mut local = local_node(id);
    change(&mut local);
    local
}

#[test]
fn nodes_of_one_cluster_accept_each_other() {
    for keys in [&[][..], &[SECRET]] {
        for purpose in [Purpose::Logs, Purpose::Proposals] {
            for piece in [1, 7, usize::MAX] {
                let node = |id| node_with(id, |local| local.secrets = secrets(keys));
                let mut a = Endpoint::connecting(node(1), 2, purpose);
                let mut b = Endpoint::accepting(node(2), purpose);
                exchange(&mut a, &mut b, piece);
                assert_open(&a, &b);
                let peer = |side: &Endpoint| side.protocol.peer().map(|hello| hello.id);
                assert_eq!(peer(&a), Some(NodeId(2)));
                assert_eq!(peer(&b), Some(NodeId(1)));
                let of_peer = b.protocol.peer().map(|hello| hello.incarnation);
                assert_eq!(of_peer, Some(incarnation(1)));
            }
        }
    }
}

#[test]
fn a_node_without_a_cluster_accepts_nodes_with_and_without_one() {
    let new = |id| node_with(id, |local| local.cluster = None);
    let (a, b) = handshake(new(1), 2, local_node(2));
    assert_open(&a, &b);
    let (a, b) = handshake(local_node(1), 2, new(2));
    assert_open(&a, &b);
    let (a, b) = handshake(new(1), 2, new(2));
    assert_open(&a, &b);
}

/// Asserts that the handshake has failed on both ends, with a rejection whose reason satisfies
/// `is_it`.
fn assert_rejected(name: &str, a: &Endpoint, b: &Endpoint, is_it: impl Fn(&Rejection) -> bool) {
    assert!(!a.open && !b.open, "{name}: open");
    for side in [a, b] {
        match &side.error {
            Some(ProtocolError::PeerRejected(reason) | ProtocolError::RejectedByPeer(reason)) => {
                assert!(is_it(reason), "{name}: {reason}");
            }
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn nodes_that_do_not_fit_reject_each_other_and_both_know_why() {
    type Case = (&'static str, LocalNode, LocalNode, fn(&Rejection) -> bool);
    let cases: Vec<Case> = vec![
        (
            "another group",
            node_with(1, |local| local.group = "health".into()),
            local_node(2),
            |reason| matches!(reason, Rejection::Group { .. }),
        ),
        (
            "another cluster",
            node_with(1, |local| local.cluster = Some(ClusterId(78))),
            local_node(2),
            |reason| matches!(reason, Rejection::Cluster { .. }),
        ),
        (
            "other settings",
            node_with(1, |local| {
                local.shared_settings.hash = [8; 32];
                local.shared_settings.text = "key_type IP_WITH_FIRST_MESSAGE_SLICE".into();
            }),
            local_node(2),
            |reason| match reason {
                Rejection::SharedSettings { found, expected } => {
                    // Compare the two descriptions in any order, because either side may have
                    // rejected the other.
                    let texts = BTreeSet::from([found.as_str(), expected.as_str()]);
                    texts == ["key_type IP", "key_type IP_WITH_FIRST_MESSAGE_SLICE"].into()
                }
                _ => false,
            },
        ),
        (
            "another node at the address",
            local_node(1),
            local_node(3),
            |reason| {
                let (expected, found) = (NodeId(2), NodeId(3));
                *reason == Rejection::WrongNode { expected, found }
            },
        ),
        (
            "not a peer of the accepting node",
            local_node(1),
            node_with(2, |local| local.peers = [NodeId(3)].into()),
            |reason| *reason == Rejection::NotAPeer(NodeId(1)),
        ),
        (
            "not a peer of the connecting node",
            node_with(1, |local| local.peers = [NodeId(3)].into()),
            local_node(2),
            |reason| *reason == Rejection::NotAPeer(NodeId(2)),
        ),
        (
            "the same id",
            local_node(2),
            node_with(2, |local| local.incarnation.boot = 5),
            |reason| *reason == Rejection::SameId(NodeId(2)),
        ),
        ("itself", local_node(2), local_node(2), |reason| {
            *reason == Rejection::SameNode
        }),
    ];
    for keys in [&[][..], &[SECRET]] {
        for (name, mut a, mut b, is_it) in cases.clone() {
            a.secrets = secrets(keys);
            b.secrets = secrets(keys);
            let (a, b) = handshake(a, 2, b);
            assert_rejected(name, &a, &b, is_it);
        }
    }
}

#[test]
fn a_connection_for_another_purpose_is_rejected() {
    let mut a = Endpoint::connecting(local_node(1), 2, Purpose::Logs);
    let mut b = Endpoint::accepting(local_node(2), Purpose::Proposals);
    exchange(&mut a, &mut b, usize::MAX);
    assert_rejected("purpose", &a, &b, |reason| {
        matches!(reason, Rejection::Purpose { .. })
    });
}

#[test]
fn a_node_that_the_owner_rejects_learns_why() {
    for connecting_rejects in [false, true] {
        let mut a = Endpoint::connecting(local_node(1), 2, Purpose::Logs);
        let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
        let reason = Rejection::DuplicateId {
            id: NodeId(1),
            connected: incarnation(5),
            rejected: incarnation(1),
        };
        let rejecting = if connecting_rejects { &mut a } else { &mut b };
        rejecting.decision = Err(reason.clone());
        exchange(&mut a, &mut b, usize::MAX);
        assert_rejected("duplicate", &a, &b, |found| *found == reason);
    }
}

#[test]
fn with_different_secrets_both_sides_know_what_is_wrong() {
    let node = |id, keys: &[&[u8]]| node_with(id, |local| local.secrets = secrets(keys));
    let errors = |a: LocalNode, b: LocalNode| {
        let (a, b) = handshake(a, 2, b);
        assert!(!a.open && !b.open);
        (a.error, b.error)
    };
    assert_eq!(
        errors(node(1, &[SECRET]), node(2, &[])),
        (
            Some(ProtocolError::SecretOnlyHere),
            Some(ProtocolError::SecretOnlyThere)
        )
    );
    assert_eq!(
        errors(node(1, &[]), node(2, &[SECRET])),
        (
            Some(ProtocolError::SecretOnlyThere),
            Some(ProtocolError::SecretOnlyHere)
        )
    );
    assert_eq!(
        errors(node(1, &[SECRET]), node(2, &[OTHER_SECRET])),
        (
            Some(ProtocolError::WrongSecret),
            Some(ProtocolError::WrongSecret)
        )
    );
}

#[test]
fn with_different_versions_both_sides_know_what_is_wrong() {
    let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
    b.receive(b"TCPFRF\x07\x05\x00\x00", usize::MAX);
    let newest = ProtocolError::Version {
        lowest: 5,
        newest: 7,
    };
    assert_eq!(b.error, Some(newest));
    // The connecting node gets an `UnsupportedVersion` reply from a newer node that supports only
    // versions 5 to 7.
    let mut a = Endpoint::connecting(local_node(1), 2, Purpose::Logs);
    a.receive(b"TCPFRF\x07\x05\x00\x01", usize::MAX);
    std::assert_matches!(a.error, Some(ProtocolError::Version { .. }));
    // A newer node is accepted if it still supports this release's protocol version. Here its
    // preamble states versions 1 to 7.
    let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
    b.receive(b"TCPFRF\x07\x01\x00\x00", usize::MAX);
    assert_eq!(b.error, None);
}

#[test]
fn another_protocol_is_detected_by_its_first_byte() {
    for hello in [
        &b"G"[..],
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01",
        b"TCPFRX",
    ] {
        let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
        b.receive(hello, usize::MAX);
        assert!(
            matches!(b.error, Some(ProtocolError::UnknownProtocol(_))),
            "{hello:?}"
        );
        let mut a = Endpoint::connecting(local_node(1), 2, Purpose::Logs);
        a.receive(hello, usize::MAX);
        assert!(
            matches!(a.error, Some(ProtocolError::UnknownProtocol(_))),
            "{hello:?}"
        );
    }
}

#[test]
fn other_frames_are_not_allowed_in_the_handshake() {
    let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
    b.receive(b"TCPFRF\x01\x01\x00\x00", usize::MAX);
    let mut frame = Vec::new();
    let put = put_frame(&mut frame, FrameType::TimeoutNow, |out| out.extend([0; 8]));
    put.expect("it fits");
    b.receive(&frame, usize::MAX);
    let unexpected = FrameError::Unexpected(FrameType::TimeoutNow);
    assert_eq!(b.error, Some(ProtocolError::Frame(unexpected)));
}

#[test]
fn a_node_introduces_itself_only_to_nodes_that_know_the_secret() {
    let node = |id| node_with(id, |local| local.secrets = secrets(&[SECRET]));
    let mut b = Endpoint::accepting(node(2), Purpose::Logs);
    let mut a = Endpoint::connecting(node(1), 2, Purpose::Logs);
    let first = a.take_output();
    assert_eq!(first.len(), 10 + 48, "preamble and an ephemeral key");
    b.receive(&first, usize::MAX);
    assert_eq!(b.take_output().len(), 10 + 48);
}

#[test]
fn control_characters_from_other_nodes_are_replaced() {
    let mut hello = local_node(1).hello(Purpose::Logs, NodeId(2));
    hello.group = "\x1b[2J\nfake line".into();
    let mut bytes = Vec::new();
    hello.put(&mut bytes);
    let read = Hello::get(bytes.into()).expect("it is read");
    assert_eq!(read.group, "\u{fffd}[2J\u{fffd}fake line");
}

#[test]
fn the_accepting_side_must_not_send_on_a_connection_for_logs() {
    let (mut a, _) = handshake(local_node(1), 2, local_node(2));
    let mut frame = Vec::new();
    let put = put_frame(&mut frame, FrameType::TimeoutNow, |out| out.extend([0; 8]));
    put.expect("it fits");
    a.receive(&frame, usize::MAX);
    let unexpected = FrameError::Unexpected(FrameType::TimeoutNow);
    assert_eq!(a.error, Some(ProtocolError::Frame(unexpected)));
}

#[test]
fn the_handshake_is_allowed_at_the_start() {
    let mut reader = FrameReader::new(AllowedFrames::Handshake);
    let mut frame = Vec::new();
    put_frame(&mut frame, FrameType::Accepted, |_| {}).expect("it fits");
    reader.feed(&frame);
    assert!(reader.next_frame().expect("a frame").is_some());
}

#[test]
fn a_rejection_with_trailing_bytes_is_an_error() {
    let mut a = Endpoint::connecting(local_node(1), 2, Purpose::Logs);
    let mut b = Endpoint::accepting(local_node(2), Purpose::Logs);
    b.receive(&a.take_output(), usize::MAX);
    a.receive(&b.take_output(), usize::MAX);
    b.decision = Err(Rejection::SameNode);
    b.receive(&a.take_output(), usize::MAX);
    let mut sent = b.take_output();
    let mut reason = Vec::new();
    put_frame(&mut reason, FrameType::Rejected, |out| {
        Rejection::SameNode.put(out)
    })
    .expect("it fits");
    assert!(sent.ends_with(&reason));
    sent.truncate(sent.len() - reason.len());
    put_frame(&mut sent, FrameType::Rejected, |out| {
        Rejection::SameNode.put(out);
        out.push(0);
    })
    .expect("it fits");
    a.receive(&sent, usize::MAX);
    assert_eq!(
        a.error,
        Some(ProtocolError::Malformed {
            frame_type: FrameType::Rejected,
            malformed: Malformed::Trailing(1)
        })
    );
}
