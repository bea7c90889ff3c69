//! Encodes and decodes proposals (commands for the leader) and the replies to them. One frame
//! carries a batch of proposals or replies.

use bytes::{BufMut, Bytes};

use super::fields::{get_text, put_text};
use super::frame::{FrameError, FrameType, MAX_BODY_BYTES, put_frame};
use crate::codec::{self, Malformed, finished};
use crate::entry::Command;
use crate::ids::NodeId;

/// The maximum length of the text in [`ProposalOutcome::Refused`]. A longer text is truncated.
pub const MAX_REFUSAL_TEXT_BYTES: usize = 256;

/// The code in [`ProposalOutcome::Refused`] if the command was applied, but its result is too large
/// for a frame.
pub const RESULT_TOO_LARGE: u16 = u16::MAX;

/// The maximum size of a batch of proposals or replies, which is sent as one frame. A single larger
/// item forms a batch of its own.
pub const BATCH_BYTES: usize = 256 * 1024;

/// A command that a node sends to the leader, to have it appended to the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalRequest {
    /// An id that the sender chooses. The reply carries the same id.
    pub id: u64,
    /// The command to append to the log.
    pub command: Command,
}

/// The reply to a [`ProposalRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalReply {
    /// The id of the request that this reply belongs to.
    pub id: u64,
    /// Whether the command was applied, with its result or the reason why not.
    pub outcome: ProposalOutcome,
}

/// The result of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposalOutcome {
    /// The command was applied. Contains the result of the state machine.
    Applied(Bytes),
    /// The node that received the proposal is not the leader.
    NotLeader {
        /// The id of the current leader, if the replying node has that information.
        leader: Option<NodeId>,
    },
    /// The leader has refused the command. With the code [`RESULT_TOO_LARGE`], the command was
    /// applied, but its result cannot be sent.
    Refused {
        /// A machine-readable reason. The only code that the transport itself sets is
        /// [`RESULT_TOO_LARGE`].
        code: u16,
        /// A human-readable reason, of at most [`MAX_REFUSAL_TEXT_BYTES`].
        text: String,
    },
}

impl ProposalRequest {
    const HEADER_BYTES: usize = 4 + 8 + 42;

    /// Returns the encoded size of this request.
    pub fn size_bytes(&self) -> usize {
        Self::HEADER_BYTES + self.command.body.len()
    }
}

impl ProposalReply {
    const HEADER_BYTES: usize = 8 + 1 + 4;

    /// Returns an upper bound for the encoded size of this reply.
    pub fn size_bytes(&self) -> usize {
        Self::HEADER_BYTES
            + match &self.outcome {
                ProposalOutcome::Applied(result) => result.len(),
                ProposalOutcome::NotLeader { .. } => 9,
                ProposalOutcome::Refused { text, .. } => 2 + text.len().min(MAX_REFUSAL_TEXT_BYTES),
            }
    }
}

/// Returns whether a single proposal or reply of this size fits in a frame.
pub fn fits_in_frame(size_bytes: usize) -> bool {
    const COUNT_BYTES: usize = 4;
    size_bytes + COUNT_BYTES <= MAX_BODY_BYTES
}

/// Splits items into batches of at most [`BATCH_BYTES`]. A larger item gets a batch of its own.
pub fn split_batches<T>(items: Vec<T>, size_bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let total: usize = items.iter().map(&size_bytes).sum();
    if total <= BATCH_BYTES {
        return Vec::from_iter((!items.is_empty()).then_some(items));
    }
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut last_bytes = 0;
    for item in items {
        let size = size_bytes(&item);
        match batches.last_mut() {
            Some(batch) if last_bytes + size <= BATCH_BYTES => {
                last_bytes += size;
                batch.push(item);
            }
            _ => {
                last_bytes = size;
                batches.push(vec![item]);
            }
        }
    }
    batches
}

/// Encodes `requests` as one frame, and appends the frame to `out`.
///
/// # Errors
/// Fails if the requests do not fit in one frame. Use [`split_batches`] to prevent that.
pub fn put_requests(out: &mut Vec<u8>, requests: &[ProposalRequest]) -> Result<(), FrameError> {
    put_frame(out, FrameType::Proposals, |out| {
        out.put_u32_le(requests.len() as u32);
        for request in requests {
            out.put_u32_le((request.size_bytes() - 4) as u32);
            out.put_u64_le(request.id);
            codec::put_command(out, &request.command);
        }
    })
}

/// Decodes the proposals of a frame.
///
/// # Errors
/// Fails if the body is malformed.
pub fn get_requests(mut body: Bytes) -> Result<Vec<ProposalRequest>, Malformed> {
    let limit = body.len() / ProposalRequest::HEADER_BYTES;
    let count = codec::get_count(&mut body, limit)?;
    let mut requests = Vec::with_capacity(count);
    for _ in 0..count {
        let length = codec::get_u32(&mut body)? as usize;
        let mut request = codec::get_bytes(&mut body, length)?;
        requests.push(ProposalRequest {
            id: codec::get_u64(&mut request)?,
            command: codec::get_command(request)?,
        });
    }
    finished(&body)?;
    Ok(requests)
}

/// Encodes `replies` as one frame, and appends the frame to `out`.
///
/// # Errors
/// Fails if the replies do not fit in one frame. Use [`split_batches`] to prevent that.
pub fn put_replies(out: &mut Vec<u8>, replies: &[ProposalReply]) -> Result<(), FrameError> {
    put_frame(out, FrameType::Replies, |out| {
        out.put_u32_le(replies.len() as u32);
        for reply in replies {
            out.put_u64_le(reply.id);
            put_outcome(out, &reply.outcome);
        }
    })
}

/// Decodes the replies of a frame.
///
/// # Errors
/// Fails if the body is malformed.
pub fn get_replies(mut body: Bytes) -> Result<Vec<ProposalReply>, Malformed> {
    const SHORTEST_BYTES: usize = 8 + 1 + 1;
    let limit = body.len() / SHORTEST_BYTES;
    let count = codec::get_count(&mut body, limit)?;
    let mut replies = Vec::with_capacity(count);
    for _ in 0..count {
        replies.push(ProposalReply {
            id: codec::get_u64(&mut body)?,
            outcome: get_outcome(&mut body)?,
        });
    }
    finished(&body)?;
    Ok(replies)
}

fn put_outcome(out: &mut Vec<u8>, outcome: &ProposalOutcome) {
    match outcome {
        ProposalOutcome::Applied(result) => {
            out.put_u8(0);
            out.put_u32_le(result.len() as u32);
            out.put_slice(result);
        }
        ProposalOutcome::NotLeader { leader } => {
            out.put_u8(1);
            codec::put_option(out, leader.as_ref(), |out, leader| out.put_u64_le(leader.0));
        }
        ProposalOutcome::Refused { code, text } => {
            out.put_u8(2);
            out.put_u16_le(*code);
            put_text(out, text, MAX_REFUSAL_TEXT_BYTES);
        }
    }
}

fn get_outcome(body: &mut Bytes) -> Result<ProposalOutcome, Malformed> {
    Ok(match codec::get_u8(body)? {
        0 => {
            let length = codec::get_u32(body)? as usize;
            ProposalOutcome::Applied(codec::get_bytes(body, length)?)
        }
        1 => ProposalOutcome::NotLeader {
            leader: codec::get_option(body, |body| codec::get_u64(body).map(NodeId))?,
        },
        2 => ProposalOutcome::Refused {
            code: codec::get_u16(body)?,
            text: get_text(body, MAX_REFUSAL_TEXT_BYTES)?,
        },
        other => return Err(Malformed::UnknownKind(other)),
    })
}
