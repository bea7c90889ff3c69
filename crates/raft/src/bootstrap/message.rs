//! Messages between nodes that create a cluster, and their encoding.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::initial_cluster::{InitialCluster, InitialLog};
use crate::codec::{
    Malformed, finished, get_incarnation, get_membership, get_option, get_position, get_statement,
    get_u8, get_u64, get_u128, put_incarnation, put_membership, put_option, put_position,
    put_statement,
};
use crate::ids::{ClusterId, Incarnation, NodeId, Position};
use crate::membership::Statement;

/// The maximum size of an encoded message. An initial cluster of 64 nodes that each list 64 peers
/// takes about 41 KiB.
pub const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// The version of the encoding, sent as the first byte of each message.
const VERSION: u8 = 1;

const NODE_INFO: u8 = 1;
const INITIAL_CLUSTER: u8 = 2;

/// A message that nodes exchange in order to create a cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Message {
    /// A report of the sender's configuration and store.
    NodeInfo {
        /// The receiver's incarnation (process run). Any other incarnation of the receiver ignores
        /// the report.
        to: Incarnation,
        /// The sender's configured peers and the content of its store.
        info: NodeInfo,
    },
    /// An initial cluster that the sender has on disk, for the receiver to accept.
    InitialCluster(InitialCluster),
}

/// A node's report of its configuration and its store. A report is valid only until the sender
/// restarts or disconnects.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NodeInfo {
    /// The peers in the sender's configuration, and the newest version of state machine commands
    /// that the sender supports.
    pub statement: Statement,
    /// The content of the sender's store.
    pub content: StoreContent,
}

/// A summary of the content of a node's store, as reported to peers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum StoreContent {
    /// The node has neither a log nor a table from running standalone.
    Empty,
    /// The node has no log, but has a table from running standalone.
    Seed {
        /// The number of entries in the standalone table.
        entries: u64,
    },
    /// The node has accepted the initial cluster with this id, and is still writing it to disk. The
    /// node accepts no other initial cluster.
    Joining(ClusterId),
    /// The node has a log, so it belongs to a cluster.
    Log(LogInfo),
}

/// A summary of a node's log: its cluster, its last entry, and the current leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogInfo {
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// The position of the log's last entry.
    pub last: Position,
    /// The node's current leader, which may be the node itself.
    pub leader: Option<NodeId>,
}

impl StoreContent {
    /// Returns whether the node can still accept an initial cluster.
    pub fn is_free(self) -> bool {
        matches!(self, StoreContent::Empty | StoreContent::Seed { .. })
    }

    /// Returns the cluster that the node belongs to or is joining.
    pub fn cluster(self) -> Option<ClusterId> {
        match self {
            StoreContent::Empty | StoreContent::Seed { .. } => None,
            StoreContent::Joining(cluster) => Some(cluster),
            StoreContent::Log(log) => Some(log.cluster),
        }
    }
}

impl Message {
    /// Encodes the message. An initial cluster in the message must have [`InitialLog::Empty`],
    /// because the encoding omits the log.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        match self {
            Message::NodeInfo { to, info } => {
                out.put_u8(NODE_INFO);
                put_incarnation(&mut out, to);
                put_statement(&mut out, &info.statement);
                put_content(&mut out, info.content);
            }
            Message::InitialCluster(initial) => {
                debug_assert_eq!(initial.log, InitialLog::Empty, "no other is sent");
                out.put_u8(INITIAL_CLUSTER);
                out.put_u128_le(initial.cluster.0);
                put_membership(&mut out, &initial.membership);
            }
        }
        debug_assert!(out.len() <= MAX_MESSAGE_BYTES, "members are limited");
        out.freeze()
    }

    /// Decodes a message. Never panics, and allocates only in proportion to the length of `bytes`.
    ///
    /// # Errors
    /// Fails if the message is too long, has an unknown version, or is malformed.
    pub fn decode(mut bytes: Bytes) -> Result<Message, Malformed> {
        if bytes.len() > MAX_MESSAGE_BYTES {
            return Err(Malformed::TooLong(bytes.len() as u64));
        }
        match get_u8(&mut bytes)? {
            VERSION => {}
            other => return Err(Malformed::UnknownKind(other)),
        }
        let message = match get_u8(&mut bytes)? {
            NODE_INFO => Message::NodeInfo {
                to: get_incarnation(&mut bytes)?,
                info: NodeInfo {
                    statement: get_statement(&mut bytes)?,
                    content: get_content(&mut bytes)?,
                },
            },
            INITIAL_CLUSTER => Message::InitialCluster(InitialCluster {
                cluster: ClusterId(get_u128(&mut bytes)?),
                membership: Arc::new(get_membership(&mut bytes)?),
                log: InitialLog::Empty,
            }),
            other => return Err(Malformed::UnknownKind(other)),
        };
        finished(&bytes)?;
        Ok(message)
    }
}

fn put_content(out: &mut impl BufMut, content: StoreContent) {
    match content {
        StoreContent::Empty => out.put_u8(0),
        StoreContent::Seed { entries } => {
            out.put_u8(1);
            out.put_u64_le(entries);
        }
        StoreContent::Joining(cluster) => {
            out.put_u8(2);
            out.put_u128_le(cluster.0);
        }
        StoreContent::Log(log) => {
            out.put_u8(3);
            out.put_u128_le(log.cluster.0);
            put_position(out, log.last);
            put_option(out, log.leader.as_ref(), |out, id| out.put_u64_le(id.0));
        }
    }
}

fn get_content(bytes: &mut Bytes) -> Result<StoreContent, Malformed> {
    Ok(match get_u8(bytes)? {
        0 => StoreContent::Empty,
        1 => StoreContent::Seed {
            entries: get_u64(bytes)?,
        },
        2 => StoreContent::Joining(ClusterId(get_u128(bytes)?)),
        3 => StoreContent::Log(LogInfo {
            cluster: ClusterId(get_u128(bytes)?),
            last: get_position(bytes)?,
            leader: get_option(bytes, |bytes| get_u64(bytes).map(NodeId))?,
        }),
        other => return Err(Malformed::UnknownKind(other)),
    })
}
