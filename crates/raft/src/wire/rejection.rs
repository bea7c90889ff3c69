//! The reasons for rejecting a node in the handshake. The reason is sent to the rejected node, so
//! that both nodes can log it.

use bytes::{BufMut, Bytes};

use super::Purpose;
use super::fields::{get_purpose, get_text, put_purpose, put_text};
use super::hello::{MAX_GROUP_BYTES, MAX_SETTINGS_TEXT_BYTES};
use crate::codec::{self, Malformed};
use crate::ids::{ClusterId, Incarnation, NodeId};

/// Why a node rejects another node in the handshake.
///
/// Except in `WrongNode`, `expected` is the rejecting node's value, and `found` is the rejected
/// node's value. Both nodes log the same error text, so the texts avoid the words "this node".
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum Rejection {
    /// A connection for Raft messages has reached the port for proposals, or the reverse.
    #[error("a connection for {found} reached the port for {expected}: compare the ports of both")]
    Purpose {
        /// The purpose that the rejected node has stated for the connection.
        found: Purpose,
        /// The purpose that the rejecting node has expected on this port.
        expected: Purpose,
    },
    /// The two nodes belong to different Raft groups.
    #[error(
        "a node of Raft group {found:?} reached one of {expected:?}: compare the ports of both"
    )]
    Group {
        /// The name of the rejected node's Raft group.
        found: String,
        /// The name of the rejecting node's Raft group.
        expected: String,
    },
    /// The two nodes belong to different clusters.
    #[error("the rejected node belongs to cluster {found}, the other one to cluster {expected}")]
    Cluster {
        /// The cluster of the rejected node.
        found: ClusterId,
        /// The cluster of the rejecting node.
        expected: ClusterId,
    },
    /// The two nodes differ in settings that must be the same on all nodes.
    #[error(
        "settings that must be the same on all nodes differ: {found} on the rejected node, \
         {expected} on the other one"
    )]
    SharedSettings {
        /// A description of the rejected node's shared settings.
        found: String,
        /// A description of the rejecting node's shared settings.
        expected: String,
    },
    /// The address that is configured for a peer leads to a different node.
    #[error("the address of {expected} leads to {found}: check the addresses in [[peers]]")]
    WrongNode {
        /// The node that the connecting side has tried to reach.
        expected: NodeId,
        /// The node that actually listens on the address.
        found: NodeId,
    },
    /// A node has connected to itself.
    #[error("the node has connected to itself: check the addresses in [[peers]]")]
    SameNode,
    /// The rejected node has the same id as the rejecting node.
    #[error("two running nodes have the id {0}: give one of them another id")]
    SameId(NodeId),
    /// Two running processes have the same node id, and one of them is already connected to the
    /// rejecting node.
    #[error("two running nodes have the id {id}: {connected} is connected, {rejected} is new")]
    DuplicateId {
        /// The node id that both processes use.
        id: NodeId,
        /// The incarnation of the process that is already connected.
        connected: Incarnation,
        /// The incarnation of the process that is rejected.
        rejected: Incarnation,
    },
    /// The node with this id is not in the rejecting node's list of peers.
    #[error("{0} is missing from the [[peers]] of the node that rejects it")]
    NotAPeer(NodeId),
}

impl Rejection {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Rejection::Purpose { found, expected } => {
                out.put_u8(0);
                put_purpose(out, *found);
                put_purpose(out, *expected);
            }
            Rejection::Group { found, expected } => {
                out.put_u8(1);
                put_text(out, found, MAX_GROUP_BYTES);
                put_text(out, expected, MAX_GROUP_BYTES);
            }
            Rejection::Cluster { found, expected } => {
                out.put_u8(2);
                out.put_u128_le(found.0);
                out.put_u128_le(expected.0);
            }
            Rejection::SharedSettings { found, expected } => {
                out.put_u8(3);
                put_text(out, found, MAX_SETTINGS_TEXT_BYTES);
                put_text(out, expected, MAX_SETTINGS_TEXT_BYTES);
            }
            Rejection::WrongNode { expected, found } => {
                out.put_u8(4);
                out.put_u64_le(expected.0);
                out.put_u64_le(found.0);
            }
            Rejection::SameNode => out.put_u8(5),
            Rejection::SameId(id) => {
                out.put_u8(6);
                out.put_u64_le(id.0);
            }
            Rejection::DuplicateId {
                id,
                connected,
                rejected,
            } => {
                out.put_u8(7);
                out.put_u64_le(id.0);
                codec::put_incarnation(out, connected);
                codec::put_incarnation(out, rejected);
            }
            Rejection::NotAPeer(id) => {
                out.put_u8(8);
                out.put_u64_le(id.0);
            }
        }
    }

    pub(super) fn get(body: &mut Bytes) -> Result<Rejection, Malformed> {
        Ok(match codec::get_u8(body)? {
            0 => Rejection::Purpose {
                found: get_purpose(body)?,
                expected: get_purpose(body)?,
            },
            1 => Rejection::Group {
                found: get_text(body, MAX_GROUP_BYTES)?,
                expected: get_text(body, MAX_GROUP_BYTES)?,
            },
            2 => Rejection::Cluster {
                found: ClusterId(codec::get_u128(body)?),
                expected: ClusterId(codec::get_u128(body)?),
            },
            3 => Rejection::SharedSettings {
                found: get_text(body, MAX_SETTINGS_TEXT_BYTES)?,
                expected: get_text(body, MAX_SETTINGS_TEXT_BYTES)?,
            },
            4 => Rejection::WrongNode {
                expected: NodeId(codec::get_u64(body)?),
                found: NodeId(codec::get_u64(body)?),
            },
            5 => Rejection::SameNode,
            6 => Rejection::SameId(NodeId(codec::get_u64(body)?)),
            7 => Rejection::DuplicateId {
                id: NodeId(codec::get_u64(body)?),
                connected: codec::get_incarnation(body)?,
                rejected: codec::get_incarnation(body)?,
            },
            8 => Rejection::NotAPeer(NodeId(codec::get_u64(body)?)),
            other => return Err(Malformed::UnknownKind(other)),
        })
    }
}
