//! The state machine of one connection between two nodes: the handshake, and then frames.
//!
//! ```text
//! connecting side                accepting side
//! preamble [Noise] ────────────▶
//!                  ◀──────────── preamble [Noise]
//! hello            ────────────▶ accepts or rejects
//!                  ◀──────────── hello, accepted or rejected
//! accepts or rejects
//! accepted or rejected ────────▶
//! messages or proposals ───────▶
//!                  ◀──────────── replies, on a connection for proposals
//! ```
//!
//! If a shared secret is configured, a node sends its `hello` only after the other side has proved
//! that it has the secret.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use snow::HandshakeState;

use super::Purpose;
use super::error::ProtocolError;
use super::frame::{AllowedFrames, Frame, FrameError, FrameReader, FrameType, put_frame};
use super::hello::{Hello, LocalNode};
use super::noise::{self, DecryptError, HANDSHAKE_BYTES, Noise};
use super::preamble::{
    Encryption, PREAMBLE_BYTES, Preamble, PreambleReply, UnknownProtocol, may_be_preamble,
};
use super::rejection::Rejection;
use super::secrets::Key;
use crate::codec::finished;
use crate::ids::NodeId;

/// An event that [`Protocol::next_event`] returns for the caller to handle.
#[derive(PartialEq, Eq, Debug)]
pub enum ProtocolEvent {
    /// The other side's `Hello` has arrived, and has passed [`LocalNode::check`]. The caller must
    /// now accept or reject that node with [`Protocol::decide`].
    Introduced(Box<Hello>),
    /// The handshake is complete: both sides have accepted each other.
    Open,
    /// A frame has arrived on an open connection.
    Frame(Frame),
}

#[derive(Debug)]
enum Side {
    Connecting { to: NodeId },
    Accepting,
}

/// The stage of a connection's protocol, named after the input that it waits for.
#[derive(Debug)]
enum Stage {
    /// Waits for the other side's preamble. On a connecting side with a secret, contains the Noise
    /// handshake, whose request has already been sent.
    Preamble(Option<Box<HandshakeState>>),
    /// The connecting side waits for the response in the Noise handshake.
    NoiseResponse(Box<HandshakeState>),
    /// The accepting side waits for the request in the Noise handshake. Contains the connecting
    /// side's preamble.
    NoiseRequest([u8; PREAMBLE_BYTES]),
    /// Waits for the other side's `Hello` frame.
    Hello,
    /// Waits for the caller to accept or reject the other side with [`Protocol::decide`].
    Decision,
    /// Waits for the other side's `Accepted` or `Rejected` frame.
    PeerDecision,
    /// The handshake is complete, and received frames are returned to the caller.
    Open,
    /// The connection has failed, and further input is ignored.
    Failed,
}

/// The state machine of one connection between two nodes. It performs the handshake, and then
/// converts between bytes and frames. It does no I/O.
#[derive(Debug)]
pub struct Protocol {
    local: Arc<LocalNode>,
    side: Side,
    purpose: Purpose,
    stage: Stage,
    /// Buffers the received preamble and Noise handshake message, which precede the frames. It
    /// holds at most their 58 bytes plus the bytes of the last read.
    raw: BytesMut,
    /// The encryption state after the Noise handshake. `None` if frames are not encrypted.
    noise: Option<Box<Noise>>,
    reader: FrameReader,
    peer: Option<Box<Hello>>,
    /// The preamble that the peer has sent. It is not authenticated, so its versions are later
    /// compared with those in the peer's `Hello`.
    peer_preamble: Option<Preamble>,
    /// Handshake bytes that wait to be sent.
    output: Vec<u8>,
    /// A reusable buffer for outgoing frames before they are encrypted.
    plain: Vec<u8>,
}

impl Protocol {
    /// Starts the handshake as the side that connects to node `to`. With a `key`, the connection is
    /// encrypted.
    ///
    /// # Errors
    /// Fails if the operating system cannot supply random numbers.
    pub fn connect(
        local: Arc<LocalNode>,
        to: NodeId,
        purpose: Purpose,
        key: Option<&Key>,
    ) -> Result<Protocol, ProtocolError> {
        let mut protocol = Protocol::new(local, Side::Connecting { to }, purpose);
        let encryption = key.map_or(Encryption::None, |_| Encryption::Noise);
        let preamble = Preamble::new(encryption, PreambleReply::Accepted).to_bytes();
        protocol.output.extend(preamble);
        let request = key.map(|key| noise::request(key, &preamble, &mut protocol.output));
        protocol.stage = Stage::Preamble(request.transpose()?.map(Box::new));
        Ok(protocol)
    }

    /// Starts the handshake as the side that has accepted the connection.
    pub fn accept(local: Arc<LocalNode>, purpose: Purpose) -> Protocol {
        Protocol::new(local, Side::Accepting, purpose)
    }

    fn new(local: Arc<LocalNode>, side: Side, purpose: Purpose) -> Protocol {
        Protocol {
            local,
            side,
            purpose,
            stage: Stage::Preamble(None),
            raw: BytesMut::new(),
            noise: None,
            reader: FrameReader::new(AllowedFrames::Handshake),
            peer: None,
            peer_preamble: None,
            output: Vec::new(),
            plain: Vec::new(),
        }
    }

    /// Returns whether the connection is for Raft messages or for proposals.
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Returns the other side's `Hello`, or `None` if it has not arrived. A `Hello` does not mean
    /// that the other side is accepted.
    pub fn peer(&self) -> Option<&Hello> {
        self.peer.as_deref()
    }

    /// Returns the number of received bytes that are buffered and not processed yet.
    #[cfg(test)]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.raw.len() + self.reader.buffered_bytes()
    }

    /// Returns whether handshake bytes are waiting to be sent.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Removes and returns the handshake bytes that wait to be sent. Call it after an error too,
    /// because the bytes may give the other side the reason.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Buffers bytes that were received from the other side. To keep the buffers small, call this
    /// only after [`Protocol::next_event`] has returned `None`.
    ///
    /// # Errors
    /// Fails if the bytes cannot be decrypted. The caller must then close the connection.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), ProtocolError> {
        match self.stage {
            Stage::Preamble(_) | Stage::NoiseResponse(_) | Stage::NoiseRequest(_) => {
                self.raw.extend_from_slice(bytes);
                Ok(())
            }
            Stage::Failed => Ok(()),
            _ => self.receive_frames(bytes),
        }
    }

    fn receive_frames(&mut self, bytes: &[u8]) -> Result<(), ProtocolError> {
        match &mut self.noise {
            Some(noise) => noise.decrypt(bytes, &mut self.reader)?,
            None => self.reader.feed(bytes),
        }
        Ok(())
    }

    /// Processes the received bytes, and returns the next event. Returns `None` if more input is
    /// needed.
    ///
    /// # Errors
    /// Fails if the handshake fails or the bytes are invalid. The caller must then close the
    /// connection.
    pub fn next_event(&mut self) -> Result<Option<ProtocolEvent>, ProtocolError> {
        let next = self.advance();
        if next.is_err() {
            self.stage = Stage::Failed;
        }
        next
    }

    fn advance(&mut self) -> Result<Option<ProtocolEvent>, ProtocolError> {
        loop {
            match std::mem::replace(&mut self.stage, Stage::Failed) {
                Stage::Preamble(request) => {
                    let Some(bytes) = self.take_raw::<PREAMBLE_BYTES>() else {
                        if !may_be_preamble(&self.raw) {
                            return Err(UnknownProtocol.into());
                        }
                        self.stage = Stage::Preamble(request);
                        return Ok(None);
                    };
                    self.stage = match self.side {
                        Side::Connecting { .. } => self.read_preamble_reply(&bytes, request)?,
                        Side::Accepting => self.reply_to_preamble(bytes)?,
                    };
                }
                Stage::NoiseResponse(state) => {
                    let Some(bytes) = self.take_raw::<HANDSHAKE_BYTES>() else {
                        self.stage = Stage::NoiseResponse(state);
                        return Ok(None);
                    };
                    self.noise = Some(Box::new(noise::finish(*state, &bytes)?));
                    self.stage = self.start_frames()?;
                }
                Stage::NoiseRequest(preamble) => {
                    let Some(bytes) = self.take_raw::<HANDSHAKE_BYTES>() else {
                        self.stage = Stage::NoiseRequest(preamble);
                        return Ok(None);
                    };
                    self.respond_with_noise(&preamble, &bytes)?;
                    self.stage = self.start_frames()?;
                }
                stage @ (Stage::Hello | Stage::PeerDecision) => {
                    let Some(frame) = self.reader.next_frame()? else {
                        self.stage = stage;
                        return Ok(None);
                    };
                    return self.handshake_frame(&stage, frame).map(Some);
                }
                Stage::Decision => {
                    self.stage = Stage::Decision;
                    return Ok(None);
                }
                Stage::Open => {
                    self.stage = Stage::Open;
                    return Ok(self.reader.next_frame()?.map(ProtocolEvent::Frame));
                }
                Stage::Failed => return Ok(None),
            }
        }
    }

    fn take_raw<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.raw.first_chunk::<N>()?;
        self.raw.advance(N);
        Some(bytes)
    }

    /// On the accepting side, checks the received preamble and returns the next stage. Queues the
    /// reply, unless it depends on the Noise request that follows.
    fn reply_to_preamble(&mut self, bytes: [u8; PREAMBLE_BYTES]) -> Result<Stage, ProtocolError> {
        let theirs = Preamble::from_bytes(&bytes)?;
        self.peer_preamble = Some(theirs);
        let (reply, error) = match (self.encryption(), theirs.encryption) {
            _ if !theirs.has_common_version() => (
                PreambleReply::UnsupportedVersion,
                ProtocolError::version(&theirs),
            ),
            (Encryption::Noise, Encryption::None) => {
                (PreambleReply::SecretRequired, ProtocolError::SecretOnlyHere)
            }
            (Encryption::None, Encryption::Noise) => {
                (PreambleReply::NoSecret, ProtocolError::SecretOnlyThere)
            }
            (Encryption::Noise, Encryption::Noise) => return Ok(Stage::NoiseRequest(bytes)),
            (Encryption::None, Encryption::None) => {
                self.send_preamble(PreambleReply::Accepted);
                return self.start_frames();
            }
        };
        self.send_preamble(reply);
        Err(error)
    }

    /// On the connecting side, checks the accepting side's preamble and returns the next stage.
    fn read_preamble_reply(
        &mut self,
        bytes: &[u8; PREAMBLE_BYTES],
        request: Option<Box<HandshakeState>>,
    ) -> Result<Stage, ProtocolError> {
        let theirs = Preamble::from_bytes(bytes)?;
        self.peer_preamble = Some(theirs);
        if !theirs.has_common_version() {
            return Err(ProtocolError::version(&theirs));
        }
        match theirs.reply {
            PreambleReply::UnsupportedVersion => Err(ProtocolError::version(&theirs)),
            PreambleReply::SecretRequired => Err(ProtocolError::SecretOnlyThere),
            PreambleReply::NoSecret => Err(ProtocolError::SecretOnlyHere),
            PreambleReply::WrongSecret => Err(ProtocolError::WrongSecret),
            PreambleReply::Accepted => match (request, theirs.encryption) {
                (Some(state), Encryption::Noise) => Ok(Stage::NoiseResponse(state)),
                (None, Encryption::None) => self.start_frames(),
                // Never fall back to an unencrypted connection, whatever the other side replies.
                (Some(_), Encryption::None) => Err(ProtocolError::SecretOnlyHere),
                (None, Encryption::Noise) => Err(ProtocolError::SecretOnlyThere),
            },
        }
    }

    /// Tries each of this node's secrets on the Noise `request`, and completes the Noise handshake
    /// using the secret that matches. If none matches, replies with `WrongSecret` and fails.
    fn respond_with_noise(
        &mut self,
        preamble: &[u8; PREAMBLE_BYTES],
        request: &[u8],
    ) -> Result<(), ProtocolError> {
        let local = self.local.clone();
        let mut response = Vec::with_capacity(HANDSHAKE_BYTES);
        for key in local.secrets.keys() {
            response.clear();
            if let Ok(noise) = noise::respond(key, preamble, request, &mut response) {
                self.send_preamble(PreambleReply::Accepted);
                self.output.extend(response);
                self.noise = Some(Box::new(noise));
                return Ok(());
            }
        }
        self.send_preamble(PreambleReply::WrongSecret);
        Err(ProtocolError::WrongSecret)
    }

    fn encryption(&self) -> Encryption {
        match self.local.secrets.is_none() {
            true => Encryption::None,
            false => Encryption::Noise,
        }
    }

    fn send_preamble(&mut self, reply: PreambleReply) {
        let preamble = Preamble::new(self.encryption(), reply);
        self.output.extend(preamble.to_bytes());
    }

    /// Switches to reading frames, after the preambles and any Noise handshake. The connecting side
    /// also sends its `Hello`, because it goes first.
    fn start_frames(&mut self) -> Result<Stage, ProtocolError> {
        let received = std::mem::take(&mut self.raw);
        self.receive_frames(&received)?;
        if let Side::Connecting { to } = self.side {
            self.send_hello(to)?;
        }
        Ok(Stage::Hello)
    }

    fn handshake_frame(
        &mut self,
        stage: &Stage,
        frame: Frame,
    ) -> Result<ProtocolEvent, ProtocolError> {
        let frame_type = frame.frame_type;
        let malformed = |malformed| ProtocolError::Malformed {
            frame_type,
            malformed,
        };
        match (stage, frame_type) {
            (Stage::Hello, FrameType::Hello) => {
                let hello = Hello::get(frame.body).map_err(malformed)?;
                let versions = self.peer_preamble.map(|peer| (peer.version, peer.lowest));
                if versions != Some((hello.version, hello.lowest)) {
                    return Err(DecryptError.into());
                }
                let connected_to = match self.side {
                    Side::Connecting { to } => Some(to),
                    Side::Accepting => None,
                };
                self.peer = Some(Box::new(hello.clone()));
                if let Err(reason) = self.local.check(&hello, self.purpose, connected_to) {
                    return Err(self.reject(hello.id, reason));
                }
                self.stage = Stage::Decision;
                Ok(ProtocolEvent::Introduced(Box::new(hello)))
            }
            (Stage::PeerDecision, FrameType::Accepted) => {
                if matches!(self.side, Side::Connecting { .. }) {
                    self.send(FrameType::Accepted, |_| {})?;
                }
                self.stage = Stage::Open;
                self.reader.allow(match (&self.side, self.purpose) {
                    (Side::Accepting, Purpose::Logs) => AllowedFrames::Messages,
                    (Side::Accepting, Purpose::Proposals) => AllowedFrames::Proposals,
                    (Side::Connecting { .. }, Purpose::Logs) => AllowedFrames::Nothing,
                    (Side::Connecting { .. }, Purpose::Proposals) => AllowedFrames::Replies,
                });
                Ok(ProtocolEvent::Open)
            }
            (Stage::PeerDecision, FrameType::Rejected) => {
                let mut body: Bytes = frame.body;
                let reason = Rejection::get(&mut body).map_err(malformed)?;
                finished(&body).map_err(malformed)?;
                Err(ProtocolError::RejectedByPeer(reason))
            }
            _ => Err(FrameError::Unexpected(frame_type).into()),
        }
    }

    /// Accepts or rejects the other side after [`ProtocolEvent::Introduced`].
    ///
    /// # Errors
    /// Fails if `decision` is a rejection. The caller must then close the connection.
    pub fn decide(&mut self, decision: Result<(), Rejection>) -> Result<(), ProtocolError> {
        let Some(peer) = self.peer.as_ref().map(|hello| hello.id) else {
            return Ok(());
        };
        if !matches!(self.stage, Stage::Decision) {
            return Ok(());
        }
        if let Err(reason) = decision {
            self.stage = Stage::Failed;
            return Err(self.reject(peer, reason));
        }
        if matches!(self.side, Side::Accepting) {
            self.send_hello(peer)?;
            self.send(FrameType::Accepted, |_| {})?;
        }
        self.stage = Stage::PeerDecision;
        Ok(())
    }

    /// Queues a `Rejected` frame with `reason` for the other side, and returns the error that ends
    /// the connection.
    fn reject(&mut self, peer: NodeId, reason: Rejection) -> ProtocolError {
        let sent = match self.side {
            Side::Accepting => self.send_hello(peer),
            Side::Connecting { .. } => Ok(()),
        };
        let sent = sent.and_then(|()| self.send(FrameType::Rejected, |out| reason.put(out)));
        match sent {
            Ok(()) => ProtocolError::PeerRejected(reason),
            Err(error) => error,
        }
    }

    fn send_hello(&mut self, expected: NodeId) -> Result<(), ProtocolError> {
        let hello = self.local.hello(self.purpose, expected);
        self.send(FrameType::Hello, |out| hello.put(out))
    }

    fn send(
        &mut self,
        frame_type: FrameType,
        put_body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), ProtocolError> {
        let mut frame = Vec::new();
        put_frame(&mut frame, frame_type, put_body)?;
        match &mut self.noise {
            Some(noise) => noise.encrypt(&frame, &mut self.output)?,
            None => self.output.extend(frame),
        }
        Ok(())
    }

    /// Calls `put` to encode frames, and appends those frames to `out`. The frames are encrypted if
    /// the connection uses Noise.
    ///
    /// # Errors
    /// Fails only if encryption fails, which happens after 2^64 Noise messages.
    pub fn put_frames(
        &mut self,
        out: &mut Vec<u8>,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), ProtocolError> {
        let Some(noise) = &mut self.noise else {
            put(out);
            return Ok(());
        };
        self.plain.clear();
        put(&mut self.plain);
        Ok(noise.encrypt(&self.plain, out)?)
    }
}
