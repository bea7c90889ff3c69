//! Writes and reads frames, the units of the protocol between nodes. A frame consists of length,
//! version, type and body.

use bytes::{Buf, Bytes, BytesMut};

/// The size of a frame's header, which holds length, version and type.
pub const HEADER_BYTES: usize = 6;

/// The maximum body size of the largest frames: batches of log entries, proposals or replies, and
/// snapshot chunks. With the default settings, four commands of the maximum size fit.
pub const MAX_BODY_BYTES: usize = 4 * 1024 * 1024;

/// The maximum body size of a bootstrap frame, which holds a message about creating a cluster.
pub const MAX_BOOTSTRAP_BYTES: usize = 64 * 1024;

/// The maximum body size of small frames, such as handshake frames, election messages and
/// heartbeats.
pub const MAX_SMALL_BYTES: usize = 2 * 1024;

/// The largest buffer that a `FrameReader` keeps while empty. A larger buffer is freed.
const MAX_IDLE_BYTES: usize = 128 * 1024;

macro_rules! frame_types {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $limit:expr;)*) => {
        /// The type of a frame, which determines the content and the maximum size of its body.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum FrameType {
            $($(#[$doc])* $name = $number,)*
        }

        impl FrameType {
            /// All frame types.
            pub const ALL: &[FrameType] = &[$(FrameType::$name,)*];

            /// Returns the frame type that is encoded as `number`, or `None` if the number is
            /// unknown.
            pub fn from_number(number: u8) -> Option<FrameType> {
                match number {
                    $($number => Some(FrameType::$name),)*
                    _ => None,
                }
            }

            /// Returns the maximum body size for frames of this type.
            pub fn max_body_bytes(self) -> usize {
                match self {
                    $(FrameType::$name => $limit,)*
                }
            }
        }
    };
}

frame_types! {
    /// Carries the sender's node id, cluster and shared settings during the handshake.
    Hello = 1, MAX_SMALL_BYTES;
    /// Ends the handshake: the sender accepts the receiver.
    Accepted = 2, 0;
    /// Ends the handshake: the sender rejects the receiver. The body holds the reason.
    Rejected = 3, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::PreVote`].
    PreVote = 16, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::PreVoteReply`].
    PreVoteReply = 17, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::Vote`].
    Vote = 18, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::VoteReply`].
    VoteReply = 19, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::Append`].
    Append = 20, MAX_BODY_BYTES;
    /// Carries a [`crate::message::Message::Appended`].
    Appended = 21, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::AppendRejected`].
    AppendRejected = 22, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::Heartbeat`].
    Heartbeat = 23, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::HeartbeatReply`].
    HeartbeatReply = 24, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::TimeoutNow`].
    TimeoutNow = 25, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::SnapshotChunk`].
    SnapshotChunk = 26, MAX_BODY_BYTES;
    /// Carries a [`crate::message::Message::SnapshotProgress`].
    SnapshotProgress = 27, MAX_SMALL_BYTES;
    /// Carries a [`crate::message::Message::Excluded`].
    Excluded = 28, MAX_SMALL_BYTES;
    /// Carries a message about creating a new cluster.
    Bootstrap = 48, MAX_BOOTSTRAP_BYTES;
    /// Carries a batch of commands that are proposed to the leader.
    Proposals = 64, MAX_BODY_BYTES;
    /// Carries a batch of replies to proposals.
    Replies = 65, MAX_BODY_BYTES;
}

/// The frame types that may be received at one stage of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllowedFrames {
    /// Only `Hello`, `Accepted` and `Rejected` frames are allowed.
    Handshake,
    /// Only Raft messages and messages about creating a cluster are allowed.
    Messages,
    /// Only proposals are allowed.
    Proposals,
    /// Only replies to proposals are allowed.
    Replies,
    /// No frame is allowed. This applies after the handshake to the side that has opened a
    /// connection for Raft messages, because that side only sends.
    Nothing,
}

impl AllowedFrames {
    fn allow(self, frame_type: FrameType) -> bool {
        self == match frame_type {
            FrameType::Hello | FrameType::Accepted | FrameType::Rejected => {
                AllowedFrames::Handshake
            }
            FrameType::Proposals => AllowedFrames::Proposals,
            FrameType::Replies => AllowedFrames::Replies,
            _ => AllowedFrames::Messages,
        }
    }
}

/// A received frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The type from the frame's header.
    pub frame_type: FrameType,
    /// The frame's body. It is copied out of the receive buffer, so a slice of the body does not
    /// keep that buffer alive.
    pub body: Bytes,
}

/// Why bytes are not a valid frame, or why the frame is not allowed at this stage of the
/// connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The length in the header is less than 2, the size of the version and type fields.
    #[error("a frame has an invalid length of {0}")]
    TooShort(u32),
    /// The frame is longer than its type allows.
    #[error("a {frame_type:?} frame has {bytes} bytes, the limit is {limit}")]
    TooLong {
        /// The type of the oversized frame.
        frame_type: FrameType,
        /// The frame's length, including the version and type fields.
        bytes: u32,
        /// The maximum length for this frame type, in bytes.
        limit: u32,
    },
    /// The frame has an unknown version.
    #[error("a frame has version {0}, which this node does not support")]
    Version(u8),
    /// The frame has an unknown type.
    #[error("a frame has the unknown type {0}")]
    UnknownType(u8),
    /// The frame's type is not allowed at this stage of the connection.
    #[error("a {0:?} frame is not allowed at this stage of the connection")]
    Unexpected(FrameType),
}

/// Appends a frame to `out`. The closure `put_body` writes the frame's body.
///
/// # Errors
/// Fails if the body is longer than `frame_type` allows. In that case `out` is unchanged.
pub fn put_frame(
    out: &mut Vec<u8>,
    frame_type: FrameType,
    put_body: impl FnOnce(&mut Vec<u8>),
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend([0, 0, 0, 0, super::VERSION, frame_type as u8]);
    put_body(out);
    let body_bytes = out.len() - start - HEADER_BYTES;
    if body_bytes > frame_type.max_body_bytes() {
        out.truncate(start);
        return Err(FrameError::TooLong {
            frame_type,
            bytes: u32::try_from(body_bytes + 2).unwrap_or(u32::MAX),
            limit: max_length(frame_type),
        });
    }
    let length = (body_bytes + 2) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Returns the maximum value of the header's length field for `frame_type`. The length covers
/// version, type and body.
fn max_length(frame_type: FrameType) -> u32 {
    frame_type.max_body_bytes() as u32 + 2
}

/// Splits received bytes into frames.
///
/// If the caller takes all complete frames before each call to `feed`, the buffer holds at most one
/// frame plus the bytes of the last call.
#[derive(Debug)]
pub struct FrameReader {
    bytes: BytesMut,
    allowed: AllowedFrames,
}

impl FrameReader {
    /// Creates an empty reader that accepts only the `allowed` frame types.
    pub fn new(allowed: AllowedFrames) -> FrameReader {
        FrameReader {
            bytes: BytesMut::new(),
            allowed,
        }
    }

    /// Sets which frame types are accepted, starting with the next frame.
    pub fn allow(&mut self, allowed: AllowedFrames) {
        self.allowed = allowed;
    }

    /// Appends received bytes to the reader's buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the number of received bytes that have not been returned in a frame yet.
    pub fn buffered_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the allocated size of the reader's buffer.
    #[cfg(test)]
    pub(super) fn capacity_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Removes the next frame from the buffer and returns it. Returns `None` if the frame has not
    /// arrived completely.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid frame, or the frame's type is not allowed. The caller
    /// must then close the connection.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some((length, frame_type)) = self.header()? else {
            return Ok(None);
        };
        let end = 4 + length as usize;
        if self.bytes.len() < end {
            return Ok(None);
        }
        let body = Bytes::copy_from_slice(&self.bytes[HEADER_BYTES..end]);
        self.bytes.advance(end);
        if self.bytes.is_empty() && self.bytes.capacity() > MAX_IDLE_BYTES {
            self.bytes = BytesMut::new();
        }
        Ok(Some(Frame { frame_type, body }))
    }

    /// Validates the header of the next frame, and returns its length and type. Returns `None` if
    /// the header has not arrived completely.
    fn header(&self) -> Result<Option<(u32, FrameType)>, FrameError> {
        let Some(&[a, b, c, d, version, number]) = self.bytes.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes([a, b, c, d]);
        if length < 2 {
            return Err(FrameError::TooShort(length));
        }
        if version != super::VERSION {
            return Err(FrameError::Version(version));
        }
        let frame_type = FrameType::from_number(number).ok_or(FrameError::UnknownType(number))?;
        if !self.allowed.allow(frame_type) {
            return Err(FrameError::Unexpected(frame_type));
        }
        if length > max_length(frame_type) {
            return Err(FrameError::TooLong {
                frame_type,
                bytes: length,
                limit: max_length(frame_type),
            });
        }
        Ok(Some((length, frame_type)))
    }
}
