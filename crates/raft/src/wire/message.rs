//! Encodes and decodes Raft messages as frames.
//!
//! The body of each frame begins with the term. Sender, receiver and the sender's incarnation are
//! not encoded, because the connection's handshake has established them.

use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::frame::{FrameError, FrameType, put_frame};
use crate::codec::{self, Malformed, finished};
use crate::entry::{Entry, Payload};
use crate::ids::{NodeTime, Position, Term};
use crate::message::{
    Exclusion, LeaseGrant, MAX_APPEND_ENTRIES, MAX_APPEND_MEMBERSHIPS, Message, SnapshotMeta,
};

type Result<T> = std::result::Result<T, Malformed>;

/// The minimum size of an encoded log entry: the sum of its length, index, term, time and type
/// fields.
const MIN_ENTRY_BYTES: usize = 4 + 8 + 8 + 8 + 1;

/// Returns the type of the frame that carries `message`.
pub fn frame_type(message: &Message) -> FrameType {
    match message {
        Message::PreVote { .. } => FrameType::PreVote,
        Message::PreVoteReply { .. } => FrameType::PreVoteReply,
        Message::Vote { .. } => FrameType::Vote,
        Message::VoteReply { .. } => FrameType::VoteReply,
        Message::Append { .. } => FrameType::Append,
        Message::Appended { .. } => FrameType::Appended,
        Message::AppendRejected { .. } => FrameType::AppendRejected,
        Message::Heartbeat { .. } => FrameType::Heartbeat,
        Message::HeartbeatReply { .. } => FrameType::HeartbeatReply,
        Message::TimeoutNow => FrameType::TimeoutNow,
        Message::SnapshotChunk { .. } => FrameType::SnapshotChunk,
        Message::SnapshotProgress { .. } => FrameType::SnapshotProgress,
        Message::Excluded(_) => FrameType::Excluded,
    }
}

/// Returns the approximate encoded size of `message`, which is used to limit send queues.
pub fn size_bytes(message: &Message) -> usize {
    const FIXED: usize = 64;
    FIXED
        + match message {
            Message::Append { entries, .. } => {
                entries.iter().map(|entry| 4 + entry.size_bytes()).sum()
            }
            Message::SnapshotChunk { snapshot, data, .. } => {
                snapshot.membership.size_bytes() + data.len()
            }
            Message::HeartbeatReply {
                statement: Some(statement),
                ..
            } => statement.peers.len() * 8,
            _ => 0,
        }
}

/// Encodes `term` and `message` as a frame, and appends the frame to `out`.
///
/// # Errors
/// Fails if the message is longer than its frame type allows.
pub fn put(
    out: &mut Vec<u8>,
    term: Term,
    message: &Message,
) -> std::result::Result<(), FrameError> {
    put_frame(out, frame_type(message), |out| {
        out.put_u64_le(term.0);
        put_body(out, message);
    })
}

fn put_body(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::PreVote { last } => codec::put_position(out, *last),
        Message::Vote { last, transfer } => {
            codec::put_position(out, *last);
            out.put_u8((*transfer).into());
        }
        Message::PreVoteReply { granted } | Message::VoteReply { granted } => {
            out.put_u8((*granted).into());
        }
        Message::Append {
            previous,
            commit,
            entries,
        } => {
            codec::put_position(out, *previous);
            out.put_u64_le(commit.0);
            out.put_u32_le(entries.len() as u32);
            for entry in entries {
                let start = out.len();
                out.put_u32_le(0);
                codec::put_entry(out, entry);
                let length = (out.len() - start - 4) as u32;
                out[start..start + 4].copy_from_slice(&length.to_le_bytes());
            }
        }
        Message::Appended { matched } => out.put_u64_le(matched.0),
        Message::AppendRejected { previous, hint } => {
            out.put_u64_le(previous.0);
            codec::put_position(out, *hint);
        }
        Message::Heartbeat {
            round,
            commit,
            time,
            lease,
        } => {
            out.put_u64_le(*round);
            out.put_u64_le(commit.0);
            out.put_u64_le(time.0);
            codec::put_option(out, lease.as_ref(), |out, lease| {
                out.put_u64_le(lease.stamp.0);
                out.put_u64_le(lease.time.0);
                out.put_u64_le(lease.commit.0);
            });
        }
        Message::HeartbeatReply {
            round,
            stamp,
            applied,
            statement,
        } => {
            out.put_u64_le(*round);
            out.put_u64_le(stamp.0);
            out.put_u64_le(applied.0);
            codec::put_option(out, statement.as_ref(), |mut out, statement| {
                codec::put_statement(&mut out, statement);
            });
        }
        Message::TimeoutNow => {}
        Message::SnapshotChunk {
            snapshot,
            offset,
            data,
        } => {
            codec::put_snapshot_meta(out, snapshot);
            out.put_u64_le(*offset);
            out.put_slice(data);
        }
        Message::SnapshotProgress { snapshot, offset } => {
            codec::put_position(out, *snapshot);
            out.put_u64_le(*offset);
        }
        Message::Excluded(Exclusion::NotAMember) => out.put_u8(0),
        Message::Excluded(Exclusion::StoreRetired(incarnation)) => {
            out.put_u8(1);
            codec::put_incarnation(out, incarnation);
        }
    }
}

/// Decodes the term and the Raft message from the body of a frame.
///
/// # Errors
/// Fails if the body is malformed, or `frame_type` is not a Raft message. Also fails if the
/// indexes, terms or times in the message contradict each other.
pub fn get(frame_type: FrameType, mut body: Bytes) -> Result<(Term, Message)> {
    let term = codec::get_term(&mut body)?;
    let message = get_body(frame_type, &mut body)?;
    finished(&body)?;
    let is_consistent = match &message {
        Message::Append {
            previous, entries, ..
        } => are_consecutive(term, *previous, entries),
        Message::SnapshotChunk { snapshot, .. } => is_possible_in(term, snapshot),
        _ => true,
    };
    if !is_consistent {
        return Err(Malformed::Disorder);
    }
    Ok((term, message))
}

fn get_body(frame_type: FrameType, body: &mut Bytes) -> Result<Message> {
    Ok(match frame_type {
        FrameType::PreVote => Message::PreVote {
            last: codec::get_position(body)?,
        },
        FrameType::PreVoteReply => Message::PreVoteReply {
            granted: codec::get_bool(body)?,
        },
        FrameType::Vote => Message::Vote {
            last: codec::get_position(body)?,
            transfer: codec::get_bool(body)?,
        },
        FrameType::VoteReply => Message::VoteReply {
            granted: codec::get_bool(body)?,
        },
        FrameType::Append => Message::Append {
            previous: codec::get_position(body)?,
            commit: codec::get_index(body)?,
            entries: get_entries(body)?,
        },
        FrameType::Appended => Message::Appended {
            matched: codec::get_index(body)?,
        },
        FrameType::AppendRejected => Message::AppendRejected {
            previous: codec::get_index(body)?,
            hint: codec::get_position(body)?,
        },
        FrameType::Heartbeat => Message::Heartbeat {
            round: codec::get_u64(body)?,
            commit: codec::get_index(body)?,
            time: codec::get_log_time(body)?,
            lease: codec::get_option(body, |body| {
                Ok(LeaseGrant {
                    stamp: NodeTime(codec::get_u64(body)?),
                    time: codec::get_log_time(body)?,
                    commit: codec::get_index(body)?,
                })
            })?,
        },
        FrameType::HeartbeatReply => Message::HeartbeatReply {
            round: codec::get_u64(body)?,
            stamp: NodeTime(codec::get_u64(body)?),
            applied: codec::get_index(body)?,
            statement: codec::get_option(body, codec::get_statement)?,
        },
        FrameType::TimeoutNow => Message::TimeoutNow,
        FrameType::SnapshotChunk => Message::SnapshotChunk {
            snapshot: Arc::new(codec::get_snapshot_meta(body)?),
            offset: codec::get_u64(body)?,
            data: std::mem::take(body),
        },
        FrameType::SnapshotProgress => Message::SnapshotProgress {
            snapshot: codec::get_position(body)?,
            offset: codec::get_u64(body)?,
        },
        FrameType::Excluded => Message::Excluded(match codec::get_u8(body)? {
            0 => Exclusion::NotAMember,
            1 => Exclusion::StoreRetired(codec::get_incarnation(body)?),
            other => return Err(Malformed::UnknownKind(other)),
        }),
        other => return Err(Malformed::UnknownKind(other as u8)),
    })
}

fn get_entries(body: &mut Bytes) -> Result<Vec<Entry>> {
    let limit = MAX_APPEND_ENTRIES.min(body.len() / MIN_ENTRY_BYTES);
    let count = codec::get_count(body, limit)?;
    let mut entries = Vec::with_capacity(count);
    let mut memberships = 0;
    for _ in 0..count {
        let length = codec::get_u32(body)? as usize;
        let entry = codec::get_entry(codec::get_bytes(body, length)?)?;
        memberships += usize::from(matches!(entry.payload, Payload::Membership(_)));
        if memberships > MAX_APPEND_MEMBERSHIPS {
            return Err(Malformed::TooLong(memberships as u64));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns whether a leader of `term` could have `entries` directly after `previous` in its log:
/// the indexes have no gap, terms and times never decrease, and no term exceeds `term`.
fn are_consecutive(term: Term, previous: Position, entries: &[Entry]) -> bool {
    let mut before = previous;
    let mut time = None;
    entries.iter().all(|entry| {
        let follows = entry.index == before.index.next()
            && entry.term >= before.term
            && Some(entry.time) >= time;
        before = entry.position();
        time = Some(entry.time);
        follows
    }) && before.term <= term
}

/// Returns whether a leader of `term` could have this snapshot: the snapshot is not from a later
/// term, and its membership entry is not after its last entry.
fn is_possible_in(term: Term, snapshot: &SnapshotMeta) -> bool {
    snapshot.last.term <= term && snapshot.membership_index <= snapshot.last.index
}
