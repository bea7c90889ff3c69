//! The binary format of entries and memberships, on disk and on the wire.
//!
//! Numbers are little-endian, and there is no padding. The decoder checks each length before it
//! allocates memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use crate::durable::HardState;
use crate::entry::{ClientId, Command, Entry, Payload};
use crate::ids::{Incarnation, Index, LogTime, NodeId, Position, StoreId, Term};
use crate::membership::{
    MAX_MEMBERS, MAX_RETIRED, Member, Membership, RecordedIncarnation, Role, Statement,
};
use crate::message::SnapshotMeta;

/// The reason why bytes cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Malformed {
    /// The input ends in the middle of a value.
    #[error("the bytes end too early")]
    Truncated,
    /// The byte that selects an enum variant has this unknown value.
    #[error("unknown kind {0}")]
    UnknownKind(u8),
    /// A count or length has this value, which exceeds its limit.
    #[error("the length {0} is above its limit")]
    TooLong(u64),
    /// A term, index or time has this value, which exceeds [`MAX_NUMBER`].
    #[error("the term, index or time {0} is above its limit")]
    OutOfRange(u64),
    /// The decoded terms, indexes or times contradict each other.
    #[error("terms, indexes or times contradict each other")]
    Disorder,
    /// This many bytes remain after the end of the decoded value.
    #[error("{0} bytes too many")]
    Trailing(usize),
}

type Result<T> = std::result::Result<T, Malformed>;

/// The largest term, index or time that the decoder accepts. A real cluster never reaches this
/// value, and the sum of two valid values cannot overflow.
pub const MAX_NUMBER: u64 = u64::MAX / 2;

/// Returns [`Malformed::Trailing`] if `bytes` still contains unread bytes.
pub fn finished(bytes: &Bytes) -> Result<()> {
    match bytes.len() {
        0 => Ok(()),
        left => Err(Malformed::Trailing(left)),
    }
}

macro_rules! get {
    ($name:ident, $kind:ty, $method:ident) => {
        pub(crate) fn $name(bytes: &mut Bytes) -> Result<$kind> {
            bytes.$method().map_err(|_| Malformed::Truncated)
        }
    };
}

get!(get_u8, u8, try_get_u8);
get!(get_u16, u16, try_get_u16_le);
get!(get_u32, u32, try_get_u32_le);
get!(get_u64, u64, try_get_u64_le);
get!(get_u128, u128, try_get_u128_le);

/// Reads `length` bytes without copying them.
pub(crate) fn get_bytes(bytes: &mut Bytes, length: usize) -> Result<Bytes> {
    if bytes.len() < length {
        return Err(Malformed::Truncated);
    }
    Ok(bytes.split_to(length))
}

/// Reads a 32-bit count. Fails if the count exceeds `max`.
pub(crate) fn get_count(bytes: &mut Bytes, max: usize) -> Result<usize> {
    let count = get_u32(bytes)?;
    if count as usize > max {
        return Err(Malformed::TooLong(count.into()));
    }
    Ok(count as usize)
}

fn get_number(bytes: &mut Bytes) -> Result<u64> {
    match get_u64(bytes)? {
        number if number <= MAX_NUMBER => Ok(number),
        beyond => Err(Malformed::OutOfRange(beyond)),
    }
}

pub(crate) fn get_term(bytes: &mut Bytes) -> Result<Term> {
    get_number(bytes).map(Term)
}

pub(crate) fn get_index(bytes: &mut Bytes) -> Result<Index> {
    get_number(bytes).map(Index)
}

pub(crate) fn get_log_time(bytes: &mut Bytes) -> Result<LogTime> {
    get_number(bytes).map(LogTime)
}

pub(crate) fn put_position(out: &mut impl BufMut, position: Position) {
    out.put_u64_le(position.term.0);
    out.put_u64_le(position.index.0);
}

pub(crate) fn get_position(bytes: &mut Bytes) -> Result<Position> {
    Ok(Position {
        term: get_term(bytes)?,
        index: get_index(bytes)?,
    })
}

pub(crate) fn put_incarnation(out: &mut impl BufMut, incarnation: &Incarnation) {
    out.put_u128_le(incarnation.store.0);
    out.put_u64_le(incarnation.start);
    out.put_u64_le(incarnation.boot);
}

pub(crate) fn get_incarnation(bytes: &mut Bytes) -> Result<Incarnation> {
    Ok(Incarnation {
        store: StoreId(get_u128(bytes)?),
        start: get_u64(bytes)?,
        boot: get_u64(bytes)?,
    })
}

pub(crate) fn put_option<T>(
    out: &mut impl BufMut,
    value: Option<&T>,
    put: impl FnOnce(&mut dyn BufMut, &T),
) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

pub(crate) fn get_option<T>(
    bytes: &mut Bytes,
    get: impl FnOnce(&mut Bytes) -> Result<T>,
) -> Result<Option<T>> {
    get_bool(bytes)?.then(|| get(bytes)).transpose()
}

pub(crate) fn get_bool(bytes: &mut Bytes) -> Result<bool> {
    match get_u8(bytes)? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(Malformed::UnknownKind(other)),
    }
}

pub(crate) fn put_statement(out: &mut impl BufMut, statement: &Statement) {
    out.put_u16_le(statement.version);
    out.put_u32_le(statement.peers.len() as u32);
    for peer in &statement.peers {
        out.put_u64_le(peer.0);
    }
}

pub(crate) fn get_statement(bytes: &mut Bytes) -> Result<Statement> {
    let version = get_u16(bytes)?;
    let count = get_count(bytes, MAX_MEMBERS)?;
    let peers = (0..count)
        .map(|_| get_u64(bytes).map(NodeId))
        .collect::<Result<_>>()?;
    Ok(Statement { peers, version })
}

pub(crate) fn put_membership(out: &mut impl BufMut, membership: &Membership) {
    out.put_u32_le(membership.members.len() as u32);
    for (id, member) in &membership.members {
        out.put_u64_le(id.0);
        out.put_u8(match member.role {
            Role::Voter => 0,
            Role::Learner { promote: false } => 1,
            Role::Learner { promote: true } => 2,
        });
        put_option(out, member.incarnation.as_ref(), |mut out, recorded| {
            put_incarnation(&mut out, &recorded.incarnation);
            out.put_u64_le(recorded.recorded_at.0);
        });
        put_option(out, member.statement.as_ref(), |mut out, statement| {
            put_statement(&mut out, statement);
        });
    }
    out.put_u32_le(membership.retired.len() as u32);
    for store in &membership.retired {
        out.put_u128_le(store.0);
    }
}

pub(crate) fn get_membership(bytes: &mut Bytes) -> Result<Membership> {
    let count = get_count(bytes, MAX_MEMBERS)?;
    let mut members = BTreeMap::new();
    for _ in 0..count {
        let id = NodeId(get_u64(bytes)?);
        let role = match get_u8(bytes)? {
            0 => Role::Voter,
            1 => Role::Learner { promote: false },
            2 => Role::Learner { promote: true },
            other => return Err(Malformed::UnknownKind(other)),
        };
        let incarnation = get_option(bytes, |bytes| {
            Ok(RecordedIncarnation {
                incarnation: get_incarnation(bytes)?,
                recorded_at: get_index(bytes)?,
            })
        })?;
        let statement = get_option(bytes, get_statement)?;
        members.insert(
            id,
            Member {
                role,
                incarnation,
                statement,
            },
        );
    }
    let count = get_count(bytes, MAX_RETIRED)?;
    let retired = (0..count)
        .map(|_| get_u128(bytes).map(StoreId))
        .collect::<Result<_>>()?;
    Ok(Membership { members, retired })
}

/// Encodes an entry without a length prefix. The caller must record where the entry ends.
pub(crate) fn put_entry(out: &mut impl BufMut, entry: &Entry) {
    out.put_u64_le(entry.index.0);
    out.put_u64_le(entry.term.0);
    out.put_u64_le(entry.time.0);
    match &entry.payload {
        Payload::Empty => out.put_u8(0),
        Payload::Time => out.put_u8(1),
        Payload::Membership(membership) => {
            out.put_u8(2);
            put_membership(out, membership);
        }
        Payload::Command(command) => {
            out.put_u8(3);
            put_command(out, command);
        }
    }
}

/// Decodes an entry. `bytes` must contain exactly one entry.
pub(crate) fn get_entry(mut bytes: Bytes) -> Result<Entry> {
    let index = get_index(&mut bytes)?;
    let term = get_term(&mut bytes)?;
    let time = get_log_time(&mut bytes)?;
    let payload = match get_u8(&mut bytes)? {
        0 => Payload::Empty,
        1 => Payload::Time,
        2 => Payload::Membership(Arc::new(get_membership(&mut bytes)?)),
        3 => Payload::Command(get_command(std::mem::take(&mut bytes))?),
        other => return Err(Malformed::UnknownKind(other)),
    };
    finished(&bytes)?;
    Ok(Entry {
        index,
        term,
        time,
        payload,
    })
}

/// Encodes a command without a length prefix. The caller must record where the command ends.
pub(crate) fn put_command(out: &mut impl BufMut, command: &Command) {
    out.put_u64_le(command.client.node.0);
    out.put_u64_le(command.client.boot);
    out.put_u64_le(command.sequence);
    out.put_u64_le(command.answered_below);
    out.put_u64_le(command.issued.0);
    out.put_u16_le(command.version);
    out.put_slice(&command.body);
}

/// Decodes a command. All bytes after the fixed header become the command's body.
pub(crate) fn get_command(mut bytes: Bytes) -> Result<Command> {
    Ok(Command {
        client: ClientId {
            node: NodeId(get_u64(&mut bytes)?),
            boot: get_u64(&mut bytes)?,
        },
        sequence: get_u64(&mut bytes)?,
        answered_below: get_u64(&mut bytes)?,
        issued: LogTime(get_u64(&mut bytes)?),
        version: get_u16(&mut bytes)?,
        body: bytes,
    })
}

pub(crate) fn put_hard_state(out: &mut impl BufMut, state: &HardState) {
    out.put_u64_le(state.term.0);
    put_option(out, state.vote.as_ref(), |out, vote| out.put_u64_le(vote.0));
    out.put_u64_le(state.commit.0);
}

pub(crate) fn get_hard_state(bytes: &mut Bytes) -> Result<HardState> {
    Ok(HardState {
        term: get_term(bytes)?,
        vote: get_option(bytes, |bytes| get_u64(bytes).map(NodeId))?,
        commit: get_index(bytes)?,
    })
}

pub(crate) fn put_snapshot_meta(out: &mut impl BufMut, meta: &SnapshotMeta) {
    put_position(out, meta.last);
    out.put_u64_le(meta.time.0);
    put_membership(out, &meta.membership);
    out.put_u64_le(meta.membership_index.0);
    out.put_u64_le(meta.size_bytes);
    out.put_u32_le(meta.checksum);
}

pub(crate) fn get_snapshot_meta(bytes: &mut Bytes) -> Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last: get_position(bytes)?,
        time: get_log_time(bytes)?,
        membership: Arc::new(get_membership(bytes)?),
        membership_index: get_index(bytes)?,
        size_bytes: get_u64(bytes)?,
        checksum: get_u32(bytes)?,
    })
}
