//! Encodes the commands, replies and snapshots of the Raft group for health-check votes:
//! little-endian, without padding.
//!
//! Lists must be sorted and free of duplicates; any other list is malformed. So each value has
//! exactly one encoding.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState;
use crate::util::bytes::{Malformed, Reader};
use crate::util::layout::{Content, Fixed, Layout, List, Map, Result, layouts};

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

/// The usual layout of each value in this format. Numbers have a fixed width.
struct Wide;

/// The layout of at most `MAX` checks, each with a state.
type Checks<const MAX: usize> = Map<Wide, Wide, MAX, Fixed>;

layouts! { Wide:
    struct NodeId { 0: Fixed };
    struct Index { 0: Fixed };
    struct StickId { 0: Fixed };
    struct CheckId { 0: Fixed };
    struct CheckKey { group, check };
    enum CheckState {
        0: [] => (CheckState::Passing),
        1: [] => (CheckState::Failing),
    };
    // `None` stands for a check that the node no longer has.
    enum Option<CheckState> {
        0: [] => (Some(CheckState::Passing)),
        1: [] => (Some(CheckState::Failing)),
        2: [] => (None),
    };
    enum Command {
        1: [node, boot: Fixed, checks: Changes] => (Command::Register { node, boot, checks }),
        2: [node, boot: Fixed, changes: Changes] => (Command::ChangeVotes { node, boot, changes }),
        3: [nodes] => (Command::SetAlive { nodes }),
    };
    struct Reply { index, status };
    enum ReplyStatus {
        0: [] => (ReplyStatus::Done),
        1: [] => (ReplyStatus::NotRegistered),
        2: [] => (ReplyStatus::TooMany),
        3: [] => (ReplyStatus::Malformed),
    };
    struct VoteState {
        index, members, alive, reports: Map<Self, Content<Self>, MAX_NODES, Fixed>,
        verdicts: Content<Checks<{ MAX_NODES * MAX_CHECKS_OF_NODE }>>
    };
    struct NodeReport { boot: Fixed, is_registered: Fixed, checks: Checks<MAX_CHECKS_OF_NODE> };
}

/// The layout of a command's list of checks. It is stored as a map, so encoding sorts the list and
/// drops duplicates.
struct Changes;

impl<T: Copy> Layout<Vec<(CheckKey, T)>> for Changes
where
    Wide: Layout<T>,
{
    fn put(out: &mut Vec<u8>, checks: &Vec<(CheckKey, T)>) {
        <Checks<MAX_CHECKS> as Layout<BTreeMap<CheckKey, T>>>::put(
            out,
            &BTreeMap::from_iter(checks.iter().copied()),
        );
    }

    fn get(reader: &mut Reader<'_>) -> Result<Vec<(CheckKey, T)>> {
        let checks = <Checks<MAX_CHECKS> as Layout<BTreeMap<CheckKey, T>>>::get(reader)?;
        Ok(checks.into_iter().collect())
    }
}

impl Layout<BTreeSet<NodeId>> for Wide {
    fn put(out: &mut Vec<u8>, nodes: &BTreeSet<NodeId>) {
        List::<Self, MAX_NODES, Fixed>::put(out, &Vec::from_iter(nodes.iter().copied()));
    }

    fn get(reader: &mut Reader<'_>) -> Result<BTreeSet<NodeId>> {
        let nodes: Vec<NodeId> = List::<Self, MAX_NODES, Fixed>::get(reader)?;
        if !nodes.is_sorted_by(|one, next| one < next) {
            return Err(Malformed::Disorder);
        }
        Ok(nodes.into_iter().collect())
    }
}

pub(super) fn encode_command(command: &Command) -> Bytes {
    Wide::encode(command).into()
}

pub(super) fn decode_command(body: &[u8]) -> Result<Command> {
    Wide::decode(body)
}

pub(super) fn encode_reply(reply: Reply) -> Bytes {
    Wide::encode(&reply).into()
}

pub(super) fn decode_reply(bytes: &[u8]) -> Result<Reply> {
    Wide::decode(bytes)
}

/// Encodes the health-check votes and the agreed check states as the content of a Raft snapshot.
pub(super) fn encode_state(state: &VoteState) -> Vec<u8> {
    let mut out = STATE_VERSION.to_le_bytes().to_vec();
    Wide::put(&mut out, state);
    out
}

pub(super) fn decode_state(bytes: &[u8]) -> Result<VoteState> {
    let (version, state) = bytes.split_first_chunk().ok_or(Malformed::Truncated)?;
    match u16::from_le_bytes(*version) {
        STATE_VERSION => Wide::decode(state),
        other => Err(Malformed::UnknownVersion(other)),
    }
}
