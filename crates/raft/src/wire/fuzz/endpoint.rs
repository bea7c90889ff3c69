//! Simulates both ends of a connection in memory, without a network.

use std::sync::Arc;

use crate::ids::{ClusterId, Incarnation, NodeId, StoreId};
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::frame::Frame;
use crate::wire::hello::{LocalNode, SharedSettings};
use crate::wire::protocol::{Protocol, ProtocolEvent};
use crate::wire::rejection::Rejection;
use crate::wire::secrets::Secrets;

/// A valid peer secret for tests.
pub const SECRET: &[u8] = b"a secret of many bytes";

/// A second valid peer secret for tests, different from [`SECRET`].
pub const OTHER_SECRET: &[u8] = b"another one of many bytes";

/// Builds [`Secrets`] from the given secret values.
///
/// # Panics
/// Panics if a secret is too short, or there are too many secrets.
pub fn secrets(contents: &[&[u8]]) -> Secrets {
    Secrets::new(contents).expect("long enough")
}

/// Returns the incarnation of test node `id` at its first start.
pub fn incarnation(id: u64) -> Incarnation {
    Incarnation {
        store: StoreId(u128::from(id) * 100),
        start: 1,
        boot: id * 1000,
    }
}

/// Returns the handshake data of node `id` in a test cluster of the nodes 1 to 3, without a secret.
pub fn local_node(id: u64) -> LocalNode {
    LocalNode {
        id: NodeId(id),
        incarnation: incarnation(id),
        group: "stick".into(),
        cluster: Some(ClusterId(77)),
        shared_settings: SharedSettings {
            hash: [9; 32],
            text: "key_type IP".into(),
        },
        secrets: Secrets::none(),
        peers: (1..=3).filter(|peer| *peer != id).map(NodeId).collect(),
    }
}

/// One simulated end of a connection, with a record of what it has sent and received.
pub struct Endpoint {
    /// The protocol state machine under test.
    pub protocol: Protocol,
    /// Whether the handshake is complete, because both sides have accepted each other.
    pub open: bool,
    /// The error that has ended the connection at this end, if any.
    pub error: Option<ProtocolError>,
    /// The frames received since the handshake was completed.
    pub frames: Vec<Frame>,
    /// The value that this end passes to `Protocol::decide`, to accept or reject the other side.
    pub decision: Result<(), Rejection>,
    /// All bytes that this end has sent during the handshake.
    pub sent: Vec<u8>,
}

impl Endpoint {
    /// Wraps `protocol` in an endpoint that accepts any node that passes the protocol's own checks.
    pub fn new(protocol: Protocol) -> Endpoint {
        Endpoint {
            protocol,
            open: false,
            error: None,
            frames: Vec::new(),
            decision: Ok(()),
            sent: Vec::new(),
        }
    }

    /// Creates the end that connects to node `to`. It uses the first secret of `local`, if there is
    /// one.
    ///
    /// # Panics
    /// Panics if the operating system cannot supply random numbers.
    pub fn connecting(local: LocalNode, to: u64, purpose: Purpose) -> Endpoint {
        let local = Arc::new(local);
        let key = local.secrets.keys().first().cloned();
        let protocol = Protocol::connect(local, NodeId(to), purpose, key.as_ref());
        Endpoint::new(protocol.expect("random numbers"))
    }

    /// Creates the end that accepts a connection.
    pub fn accepting(local: LocalNode, purpose: Purpose) -> Endpoint {
        Endpoint::new(Protocol::accept(Arc::new(local), purpose))
    }

    /// Feeds `bytes` to the protocol in chunks of `piece` bytes, and stops at the first error.
    pub fn receive(&mut self, bytes: &[u8], piece: usize) {
        for piece in bytes.chunks(piece) {
            if self.error.is_some() {
                return;
            }
            self.error = self.receive_piece(piece).err();
        }
    }

    fn receive_piece(&mut self, bytes: &[u8]) -> Result<(), ProtocolError> {
        self.protocol.receive(bytes)?;
        while let Some(event) = self.protocol.next_event()? {
            match event {
                ProtocolEvent::Introduced(_) => self.protocol.decide(self.decision.clone())?,
                ProtocolEvent::Open => self.open = true,
                ProtocolEvent::Frame(frame) => self.frames.push(frame),
            }
        }
        Ok(())
    }

    /// Removes and returns the handshake bytes that wait to be sent, and records them in `sent`.
    pub fn take_output(&mut self) -> Vec<u8> {
        let output = self.protocol.take_output();
        self.sent.extend(&output);
        output
    }
}

/// Passes handshake bytes between `a` and `b`, in chunks of `piece` bytes, until neither end has
/// more to send.
pub fn exchange(a: &mut Endpoint, b: &mut Endpoint, piece: usize) {
    exchange_with(a, b, piece, |_, _, _| {});
}

/// Passes handshake bytes between `a` and `b` like [`exchange`], and lets `change` modify them in
/// transit. The arguments of `change` are whether `a` is the sender, the number of bytes that the
/// sender has sent earlier, and the bytes.
pub fn exchange_with(
    a: &mut Endpoint,
    b: &mut Endpoint,
    piece: usize,
    mut change: impl FnMut(bool, usize, &mut [u8]),
) {
    loop {
        let (mut from_a, mut from_b) = (a.take_output(), b.take_output());
        if from_a.is_empty() && from_b.is_empty() {
            return;
        }
        change(true, a.sent.len() - from_a.len(), &mut from_a);
        change(false, b.sent.len() - from_b.len(), &mut from_b);
        b.receive(&from_a, piece);
        a.receive(&from_b, piece);
    }
}
