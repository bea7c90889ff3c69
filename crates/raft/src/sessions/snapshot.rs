//! The binary format of client sessions in snapshots.
//!
//! Decoding checks each number against its limit, and for consistency with the other numbers. So
//! the decoded result is always a state that [`super::Sessions`] could have reached by applying a
//! log.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};

use super::{
    AppliedCommand, LIFETIME_MS, MAX_ANSWER_BYTES, MAX_ANSWERS_BYTES, MAX_CLIENT_ANSWERS_BYTES,
    MAX_CLIENTS, Session, Sessions, WINDOW, expired,
};
use crate::codec::{self, Malformed, get_bytes, get_count, get_u8, get_u16, get_u64};
use crate::entry::ClientId;
use crate::ids::{LogTime, NodeId};

/// The version number of the binary format of sessions.
const FORMAT: u16 = 1;

/// An upper bound for the size of the output of [`Sessions::encode`].
pub const MAX_ENCODED_BYTES: u64 =
    64 + MAX_ANSWERS_BYTES as u64 + MAX_CLIENTS as u64 * (64 + WINDOW * 32);

/// The reason why the client sessions in a snapshot cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionsError {
    /// The sessions were written in this format version, which this build cannot read.
    #[error("the sessions have format {0}, but this version only reads format {FORMAT}")]
    Format(u16),
    /// The bytes are truncated or otherwise not a valid encoding.
    #[error("cannot decode the sessions: {0}")]
    Malformed(#[from] Malformed),
    /// The decoded values are inconsistent. The text names the check that failed.
    #[error("the sessions contradict themselves: {0}")]
    Contradiction(&'static str),
}

impl Sessions {
    /// Appends the encoded sessions to `out`.
    ///
    /// # Panics
    /// If an admitted command has no answer yet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        assert!(
            self.is_finished(),
            "sessions are only saved between batches"
        );
        out.put_u16_le(FORMAT);
        out.put_u64_le(self.time.0);
        out.put_u64_le(self.next_order);
        out.put_u32_le(self.clients.len() as u32);
        for (client, session) in &self.clients {
            out.put_u64_le(client.node.0);
            out.put_u64_le(client.boot);
            session.encode(out);
        }
    }

    /// Decodes the output of [`Sessions::encode`].
    ///
    /// # Errors
    /// If the bytes are invalid.
    pub fn decode(mut bytes: Bytes) -> Result<Sessions, SessionsError> {
        let bytes = &mut bytes;
        let format = get_u16(bytes)?;
        if format != FORMAT {
            return Err(SessionsError::Format(format));
        }
        let mut sessions = Sessions {
            time: LogTime(get_u64(bytes)?),
            next_order: get_u64(bytes)?,
            ..Sessions::default()
        };
        for _ in 0..get_count(bytes, MAX_CLIENTS)? {
            let client = ClientId {
                node: NodeId(get_u64(bytes)?),
                boot: get_u64(bytes)?,
            };
            let session = Session::decode(bytes)?;
            sessions.add_session(client, session)?;
        }
        codec::finished(bytes)?;
        check(
            sessions.answer_bytes <= MAX_ANSWERS_BYTES,
            "more answers than the limit",
        )?;
        Ok(sessions)
    }

    fn add_session(&mut self, client: ClientId, session: Session) -> Result<(), SessionsError> {
        let ascending = self
            .clients
            .last_key_value()
            .is_none_or(|(last, _)| *last < client);
        check(ascending, "clients out of order")?;
        let alive = !expired(self.time, session.newest_issued)
            && session.newest_issued.0 <= self.time.0.saturating_add(LIFETIME_MS);
        check(alive, "a session outside its lifetime")?;
        self.ends.insert((session.newest_issued, client));
        self.answer_bytes += session.answer_bytes;
        for (sequence, applied) in &session.applied {
            if let AppliedCommand::Answered { order, .. } = applied {
                check(*order < self.next_order, "an answer with an invalid order")?;
                let earlier = self.answers.insert(*order, (client, *sequence));
                check(earlier.is_none(), "two answers with the same order")?;
            }
        }
        self.clients.insert(client, session);
        Ok(())
    }
}

impl Session {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.newest_issued.0);
        out.put_u64_le(self.highest);
        out.put_u64_le(self.answered_below);
        out.put_u32_le(self.applied.len() as u32);
        for (sequence, applied) in &self.applied {
            out.put_u64_le(*sequence);
            match applied {
                AppliedCommand::Answered { order, answer } => {
                    out.put_u8(1);
                    out.put_u64_le(*order);
                    out.put_u32_le(answer.len() as u32);
                    out.put_slice(answer);
                }
                AppliedCommand::AnswerGone | AppliedCommand::Unfinished => out.put_u8(0),
            }
        }
    }

    fn decode(bytes: &mut Bytes) -> Result<Session, SessionsError> {
        let mut session = Session {
            newest_issued: LogTime(get_u64(bytes)?),
            highest: get_u64(bytes)?,
            answered_below: get_u64(bytes)?,
            applied: BTreeMap::new(),
            answer_bytes: 0,
        };
        for _ in 0..get_count(bytes, WINDOW as usize)? {
            let sequence = get_u64(bytes)?;
            let ascending = session
                .applied
                .last_key_value()
                .is_none_or(|(last, _)| *last < sequence);
            let within = sequence >= session.window_from()
                && sequence >= session.answered_below
                && sequence <= session.highest;
            check(ascending && within, "an invalid sequence")?;
            let applied = match get_u8(bytes)? {
                0 => AppliedCommand::AnswerGone,
                1 => {
                    let order = get_u64(bytes)?;
                    let length = get_count(bytes, MAX_ANSWER_BYTES)?;
                    // Copy the answer, because a `Bytes` slice would keep the whole encoded buffer
                    // in memory.
                    let answer = Bytes::copy_from_slice(&get_bytes(bytes, length)?);
                    session.answer_bytes += answer.len();
                    AppliedCommand::Answered { order, answer }
                }
                other => return Err(Malformed::UnknownKind(other).into()),
            };
            session.applied.insert(sequence, applied);
        }
        check(
            session.answer_bytes <= MAX_CLIENT_ANSWERS_BYTES,
            "more answers of one client than the limit",
        )?;
        Ok(session)
    }
}

fn check(holds: bool, what: &'static str) -> Result<(), SessionsError> {
    holds.ok_or(SessionsError::Contradiction(what))
}
