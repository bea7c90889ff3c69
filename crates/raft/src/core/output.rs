//! The types that the core returns: actions for the caller, events and errors.

use std::sync::Arc;

use crate::durable::Write;
use crate::entry::Entry;
use crate::ids::{Index, NodeId, Position, StoreId, Term};
use crate::message::{Envelope, LeaseGrant, SnapshotMeta};

/// The work that the core's caller must carry out. The fields can be processed at different speeds,
/// except that `restore` must come before `committed`. The items within a field must be processed
/// in order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Output {
    /// Messages to send now. The network may lose, duplicate or reorder them.
    pub messages: Vec<Envelope>,
    /// Batches to write to disk, in this order. Call [`super::Core::persisted`] after each batch is
    /// synced.
    pub writes: Vec<Write>,
    /// A snapshot to restore into the state machine before any entry of `committed` is applied. The
    /// snapshot's file is already on disk. Afterwards, call [`super::Core::applied`] with the
    /// snapshot's last index.
    pub restore: Option<Arc<SnapshotMeta>>,
    /// Committed entries to apply, in this order. Report the progress regularly with
    /// [`super::Core::applied`].
    pub committed: Vec<Entry>,
    /// Snapshot chunks to read from disk for followers. Pass each chunk to
    /// [`super::Core::snapshot_chunk_read`].
    pub chunk_reads: Vec<ChunkRead>,
    /// Received snapshot chunks to write to disk. Call [`super::Core::snapshot_chunk_stored`] after
    /// writing each chunk.
    pub chunk_writes: Vec<ChunkWrite>,
    /// Notifications about changes in the core, such as a new role, leader or lease.
    pub events: Vec<CoreEvent>,
}

/// A request to read from disk the snapshot chunk that a follower needs next.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ChunkRead {
    /// The follower that the chunk will be sent to.
    pub to: NodeId,
    /// The snapshot to read from.
    pub snapshot: Arc<SnapshotMeta>,
    /// The byte offset of the chunk within the snapshot.
    pub offset: u64,
    /// The number of bytes to read. The last chunk of a snapshot may be shorter.
    pub length: usize,
}

/// A request to store a snapshot chunk from the leader on disk.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ChunkWrite {
    /// The snapshot that the chunk belongs to. If the previous chunk belonged to a different
    /// snapshot, that partly received snapshot is discarded.
    pub snapshot: Arc<SnapshotMeta>,
    /// The byte offset of the chunk within the snapshot. It equals the number of bytes stored so
    /// far, or is 0 if the transfer starts again.
    pub offset: u64,
    /// The bytes of the chunk.
    pub data: bytes::Bytes,
}

/// A notification about a change in the core's state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum CoreEvent {
    /// This node's role or term has changed.
    Role {
        /// The node's role from now on.
        role: Role,
        /// The node's term from now on.
        term: Term,
    },
    /// The leader has changed to this node id. `None` means that no leader is known.
    Leader(Option<NodeId>),
    /// This node is the leader of the given term, and has now applied all entries of earlier terms.
    LeaderReady(Term),
    /// This node has a new lease that lets it serve reads from its own state. The lease can be used
    /// at once.
    Lease(LeaseGrant),
    /// The membership from the log entry at this index is now in effect.
    Membership(Index),
    /// The cluster has removed this node.
    Removed,
    /// The cluster no longer accepts this store (data directory). The node must restart with an
    /// empty store.
    StoreRetired(StoreId),
    /// Uncommitted entries were dropped from this node's log. Their commands may be lost, so the
    /// proposers must resend them.
    Truncated {
        /// The index of the first dropped entry.
        from: Index,
    },
    /// This follower's log has reached its size limit. Entries from the leader are dropped until a
    /// snapshot has compacted the log.
    LogFull,
    /// Another node uses this node's id, which is the given value.
    DuplicateId(NodeId),
    /// The core has stopped permanently, because a message violates a Raft invariant, for example
    /// by contradicting a committed entry. The cause is a bug or a damaged disk.
    Halted {
        /// The log position at which the violation was detected.
        at: Position,
        /// A description of the violation, for the error message.
        what: &'static str,
    },
}

/// The current Raft role of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// The node is a voter that follows a leader, and may start an election.
    Follower,
    /// The node runs a pre-vote, to check whether it could win an election.
    PreCandidate,
    /// The node has started an election and is collecting votes.
    Candidate,
    /// The node is the leader of the current term.
    Leader,
    /// The node follows a leader, but is not a voter.
    Learner,
}

/// The reason why a proposal was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader.
    #[error("this node does not lead{}", .leader.map_or_default(|id| format!(", {id} does")))]
    NotLeader {
        /// The current leader, or `None` if it is unknown.
        leader: Option<NodeId>,
    },
    /// The uncommitted proposals have reached their size limit.
    #[error(
        "{uncommitted_bytes} bytes of proposals are not committed yet, the limit is {limit_bytes}"
    )]
    Busy {
        /// The total size of the uncommitted proposals.
        uncommitted_bytes: usize,
        /// The maximum total size of uncommitted proposals.
        limit_bytes: usize,
    },
    /// The log has reached its size limit. Proposals are rejected until a snapshot has compacted
    /// the log.
    #[error(
        "the log is full until the next snapshot: {log_bytes} bytes, the limit is {limit_bytes}"
    )]
    LogFull {
        /// The current size of the log in memory.
        log_bytes: usize,
        /// The maximum size of the log in memory.
        limit_bytes: usize,
    },
    /// The command's body exceeds the size limit.
    #[error("the command has {bytes} bytes, the limit is {limit_bytes}")]
    TooLarge {
        /// The size of the command's body.
        bytes: usize,
        /// The maximum size of a command's body.
        limit_bytes: usize,
    },
    /// At least one member does not support the command's format version.
    #[error("the command has version {version}, some members only support version {supported}")]
    Version {
        /// The format version of the rejected command.
        version: u16,
        /// The newest format version that all members support.
        supported: u16,
    },
    /// A leadership transfer is in progress.
    #[error("leadership is being transferred to {to}")]
    Transferring {
        /// The node that leadership is being transferred to.
        to: NodeId,
    },
}

/// The reason why a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader,
    /// The requested successor is not a voter, or is already the leader.
    #[error("{0} is not a voter, or leads already")]
    NotEligible(NodeId),
}
