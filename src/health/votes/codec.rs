//! Encodes the commands, replies and snapshots of the Raft group for health-check votes:
//! little-endian, without padding.
//!
//! Lists must be sorted and free of duplicates; any other list is malformed. So each value has
//! exactly one encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState;
use crate::util::bytes::{Malformed, Reader};

use super::command::{Command, MAX_CHECKS, MAX_CHECKS_OF_NODE, MAX_NODES, Reply, ReplyStatus};
use super::state::{NodeReport, VoteState};

/// The version of the snapshot format.
const STATE_VERSION: u16 = 1;
/// The encoded size of one check: the group's stick id, the check id, and the state.
const CHECK_BYTES: usize = 4 + 8 + 1;
/// The size of the largest possible snapshot, with every node's report, the agreed state of every
/// check, and the headers.
pub(super) const MAX_STATE_BYTES: usize =
    MAX_NODES * (2 * MAX_CHECKS_OF_NODE * CHECK_BYTES + 64) + 64;

// The first byte of an encoded command, which gives its kind.
const REGISTER: u8 = 1;
const CHANGE_VOTES: u8 = 2;
const SET_ALIVE: u8 = 3;

// The byte that encodes the state of a check.
const PASSING: u8 = 0;
const FAILING: u8 = 1;
/// The state byte in a `ChangeVotes` command for a check that the node no longer has.
const REMOVED: u8 = 2;

type Result<T> = std::result::Result<T, Malformed>;

pub(super) fn encode_command(command: &Command) -> Bytes {
    let mut out = Vec::new();
    match command {
        Command::Register { node, boot, checks } => {
            out.put_u8(REGISTER);
            out.put_u64_le(node.0);
            out.put_u64_le(*boot);
            put_checks(&mut out, &checks.iter().copied().collect());
        }
        Command::ChangeVotes {
            node,
            boot,
            changes,
        } => {
            out.put_u8(CHANGE_VOTES);
            out.put_u64_le(node.0);
            out.put_u64_le(*boot);
            let changes: BTreeMap<_, _> = changes.iter().copied().collect();
            put_count(&mut out, changes.len());
            for (key, state) in changes {
                put_check(&mut out, key, state.map_or(REMOVED, state_byte));
            }
        }
        Command::SetAlive { nodes } => {
            out.put_u8(SET_ALIVE);
            put_nodes(&mut out, nodes);
        }
    }
    out.into()
}

pub(super) fn decode_command(body: &[u8]) -> Result<Command> {
    let mut reader = Reader::new(body);
    let command = match reader.u8()? {
        REGISTER => Command::Register {
            node: NodeId(reader.u64()?),
            boot: reader.u64()?,
            checks: read_checks(&mut reader, MAX_CHECKS, state_from)?,
        },
        CHANGE_VOTES => Command::ChangeVotes {
            node: NodeId(reader.u64()?),
            boot: reader.u64()?,
            changes: read_checks(&mut reader, MAX_CHECKS, |byte| match byte {
                REMOVED => Ok(None),
                byte => state_from(byte).map(Some),
            })?,
        },
        SET_ALIVE => Command::SetAlive {
            nodes: read_nodes(&mut reader)?,
        },
        other => return Err(Malformed::UnknownKind(other)),
    };
    reader.finish()?;
    Ok(command)
}

pub(super) fn encode_reply(reply: Reply) -> Bytes {
    let mut out = Vec::with_capacity(9);
    out.put_u64_le(reply.index.0);
    out.put_u8(match reply.status {
        ReplyStatus::Done => 0,
        ReplyStatus::NotRegistered => 1,
        ReplyStatus::TooMany => 2,
        ReplyStatus::Malformed => 3,
    });
    out.into()
}

pub(super) fn decode_reply(bytes: &[u8]) -> Result<Reply> {
    let mut reader = Reader::new(bytes);
    let reply = Reply {
        index: Index(reader.u64()?),
        status: match reader.u8()? {
            0 => ReplyStatus::Done,
            1 => ReplyStatus::NotRegistered,
            2 => ReplyStatus::TooMany,
            3 => ReplyStatus::Malformed,
            other => return Err(Malformed::UnknownKind(other)),
        },
    };
    reader.finish()?;
    Ok(reply)
}

/// Encodes the health-check votes and the agreed check states as the content of a Raft snapshot.
pub(super) fn encode_state(state: &VoteState) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u16_le(STATE_VERSION);
    out.put_u64_le(state.index.0);
    put_nodes(&mut out, &state.members);
    put_nodes(&mut out, &state.alive);
    put_count(&mut out, state.reports.len());
    for (node, report) in &state.reports {
        out.put_u64_le(node.0);
        out.put_u64_le(report.boot);
        out.put_u8(report.is_registered.into());
        put_checks(&mut out, &report.checks);
    }
    put_checks(&mut out, &state.verdicts);
    out
}

pub(super) fn decode_state(bytes: &[u8]) -> Result<VoteState> {
    let mut reader = Reader::new(bytes);
    match reader.u16()? {
        STATE_VERSION => {}
        other => return Err(Malformed::UnknownVersion(other)),
    }
    let index = Index(reader.u64()?);
    let members = read_nodes(&mut reader)?;
    let alive = read_nodes(&mut reader)?;
    let mut reports = BTreeMap::new();
    for _ in 0..reader.count(MAX_NODES, 1)? {
        let node = NodeId(reader.u64()?);
        if reports
            .last_key_value()
            .is_some_and(|(last, _)| *last >= node)
        {
            return Err(Malformed::Disorder);
        }
        let report = NodeReport {
            boot: reader.u64()?,
            is_registered: reader.flag()?,
            checks: read_states(&mut reader, MAX_CHECKS_OF_NODE)?,
        };
        reports.insert(node, Arc::new(report));
    }
    let verdicts = Arc::new(read_states(&mut reader, MAX_NODES * MAX_CHECKS_OF_NODE)?);
    reader.finish()?;
    Ok(VoteState {
        index,
        members,
        alive,
        reports,
        verdicts,
    })
}

fn state_byte(state: CheckState) -> u8 {
    match state {
        CheckState::Passing => PASSING,
        CheckState::Failing => FAILING,
    }
}

fn state_from(byte: u8) -> Result<CheckState> {
    match byte {
        PASSING => Ok(CheckState::Passing),
        FAILING => Ok(CheckState::Failing),
        other => Err(Malformed::UnknownKind(other)),
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("all limits are far below 2^32"));
}

fn put_check(out: &mut Vec<u8>, key: CheckKey, state: u8) {
    out.put_u32_le(key.group.0);
    out.put_u64_le(key.check.0);
    out.put_u8(state);
}

fn put_checks(out: &mut Vec<u8>, checks: &BTreeMap<CheckKey, CheckState>) {
    put_count(out, checks.len());
    for (key, state) in checks {
        put_check(out, *key, state_byte(*state));
    }
}

/// Reads a sorted list of at most `limit` checks. `state` decodes the state byte of each check.
fn read_checks<T>(
    reader: &mut Reader<'_>,
    limit: usize,
    state: impl Fn(u8) -> Result<T>,
) -> Result<Vec<(CheckKey, T)>> {
    let count = reader.count(limit, CHECK_BYTES)?;
    let mut checks: Vec<(CheckKey, T)> = Vec::with_capacity(count);
    for _ in 0..count {
        let key = CheckKey {
            group: StickId(reader.u32()?),
            check: CheckId(reader.u64()?),
        };
        if checks.last().is_some_and(|(last, _)| *last >= key) {
            return Err(Malformed::Disorder);
        }
        checks.push((key, state(reader.u8()?)?));
    }
    Ok(checks)
}

fn read_states(reader: &mut Reader<'_>, limit: usize) -> Result<BTreeMap<CheckKey, CheckState>> {
    let checks = read_checks(reader, limit, state_from)?;
    Ok(checks.into_iter().collect())
}

fn put_nodes(out: &mut Vec<u8>, nodes: &BTreeSet<NodeId>) {
    put_count(out, nodes.len());
    for node in nodes {
        out.put_u64_le(node.0);
    }
}

fn read_nodes(reader: &mut Reader<'_>) -> Result<BTreeSet<NodeId>> {
    let mut nodes = BTreeSet::new();
    for _ in 0..reader.count(MAX_NODES, 8)? {
        let node = NodeId(reader.u64()?);
        if nodes.last().is_some_and(|last| *last >= node) {
            return Err(Malformed::Disorder);
        }
        nodes.insert(node);
    }
    Ok(nodes)
}
