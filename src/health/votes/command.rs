//! The commands that nodes write to the Raft log of the health-check votes, and the replies to
//! them.

use std::collections::BTreeSet;

use tcpffee_raft::ids::{Index, NodeId};
use tcpffee_raft::membership::MAX_MEMBERS;

use crate::health::check_id::CheckKey;
use crate::health::streak::CheckState;

/// The version of the commands in the Raft log of the health-check votes.
///
/// The next version must be 3, not 2. Each node announces the newest version that it understands,
/// and some builds in use announce 2 although they understand only version 1.
pub const VERSION: u16 = 1;

/// The maximum number of checks in one command. A node with more checks sends several commands.
pub const MAX_CHECKS: usize = 32 * 1024;

/// The maximum number of checks that one node may report. It equals the most that a configuration
/// can have.
pub const MAX_CHECKS_OF_NODE: usize = 4096 * 64;

/// The maximum number of nodes in one command or snapshot.
pub const MAX_NODES: usize = MAX_MEMBERS;

/// A command in the Raft log of the health-check votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Registers a node's process as a voter on health checks. It replaces everything that the node
    /// has reported before.
    Register {
        /// The node that registers.
        node: NodeId,
        /// A random number that identifies the node's process. It changes at each start.
        boot: u64,
        /// The node's checks with their states: at most [`MAX_CHECKS`], without duplicates. Further
        /// checks follow in [`Command::ChangeVotes`].
        checks: Vec<(CheckKey, CheckState)>,
    },
    /// Reports changed states of a node's health checks. It has no effect unless the sending
    /// process has registered with [`Command::Register`].
    ChangeVotes {
        /// The node whose checks have changed.
        node: NodeId,
        /// The random number with which the node's process has registered.
        boot: u64,
        /// The new state of each changed check, or `None` if the node no longer has the check.
        /// There are at most [`MAX_CHECKS`] entries.
        changes: Vec<(CheckKey, Option<CheckState>)>,
    },
    /// Sets which nodes are alive, as seen by the leader. The health-check votes of all other nodes
    /// are ignored until those nodes send [`Command::Register`] again.
    SetAlive {
        /// The leader, and the nodes that it has recently received messages from.
        nodes: BTreeSet<NodeId>,
    },
}

/// The state machine's reply to a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The index of the command's entry in the Raft log.
    pub index: Index,
    /// Whether the command took effect, or why it did not.
    pub status: ReplyStatus,
}

/// The result of applying a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyStatus {
    /// The command took effect.
    Done,
    /// The command was ignored, because the sender is not a member, or has to send
    /// [`Command::Register`] first.
    NotRegistered,
    /// Some checks were not added, because the node would exceed [`MAX_CHECKS_OF_NODE`].
    TooMany,
    /// The log entry is not a valid command of a known version.
    Malformed,
}
