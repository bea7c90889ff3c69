//! Raft messages between nodes.

use std::sync::Arc;

use bytes::Bytes;

use crate::entry::{Entry, Payload};
use crate::ids::{Incarnation, Index, LogTime, NodeId, NodeTime, Position, Term};
use crate::membership::{Membership, Statement};

/// The maximum number of entries in one [`Message::Append`]. This limits the receiver's memory use:
/// an entry can be as small as 29 bytes on the wire, but takes about 110 bytes in memory.
pub const MAX_APPEND_ENTRIES: usize = 8192;

/// The maximum number of membership entries in one [`Message::Append`]. This limits the receiver's
/// memory use: a membership can be as small as 48 bytes on the wire, but takes about 1.5 KB in
/// memory.
pub const MAX_APPEND_MEMBERSHIPS: usize = 8;

/// A Raft message with its sender, receiver and term.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Envelope {
    /// The node that sent the message.
    pub from: NodeId,
    /// Identifies the run of the sender's process. It is not transmitted with each message; the
    /// transport takes it from the connection's handshake.
    pub incarnation: Incarnation,
    /// The node that the message is addressed to.
    pub to: NodeId,
    /// The sender's current term. In a pre-vote request, and in a reply that grants a pre-vote,
    /// this is instead the term of the planned election.
    pub term: Term,
    /// The type and content of the message.
    pub message: Message,
}

/// A request or reply of the Raft protocol.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Message {
    /// Checks whether the receiver would vote for the sender. Unlike a real election, a pre-vote
    /// does not disturb a working leader (Ongaro's thesis, section 9.6).
    PreVote {
        /// The index and term of the last entry in the sender's log.
        last: Position,
    },
    /// The reply to [`Message::PreVote`].
    PreVoteReply {
        /// Whether the replying node would vote for the node that sent the pre-vote request.
        granted: bool,
    },
    /// Requests the receiver's vote in an election (Raft's RequestVote).
    Vote {
        /// The index and term of the last entry in the candidate's log.
        last: Position,
        /// Whether the election is part of a leadership transfer. If so, voters handle the request
        /// even though the current leader is alive.
        transfer: bool,
    },
    /// The reply to [`Message::Vote`].
    VoteReply {
        /// Whether the replying node has voted for the candidate.
        granted: bool,
    },
    /// Replicates entries of the leader's log to a follower (Raft's AppendEntries).
    Append {
        /// The index and term of the log entry that precedes `entries`.
        previous: Position,
        /// The leader's commit index.
        commit: Index,
        /// Consecutive log entries: at most [`MAX_APPEND_ENTRIES`], of which at most
        /// [`MAX_APPEND_MEMBERSHIPS`] contain a membership. The list is empty if the leader only
        /// checks whether the logs match at `previous`, or only announces its commit index.
        entries: Vec<Entry>,
    },
    /// A follower's acknowledgement: its log matches the leader's up to `matched`, and is on disk
    /// up to that index.
    Appended {
        /// The last index up to which the follower has stored the leader's log.
        matched: Index,
    },
    /// A follower rejects a [`Message::Append`], because its log has no entry at `previous`, or an
    /// entry of a different term.
    AppendRejected {
        /// The index of `previous` in the rejected message.
        previous: Index,
        /// The last position in the follower's log at which it may still match the leader's log.
        hint: Position,
    },
    /// The leader's periodic message. It prevents elections, and renews the receiver's lease for
    /// serving reads locally.
    Heartbeat {
        /// The sequence number of this round of heartbeats within the leader's term.
        round: u64,
        /// The leader's commit index. The receiver commits only as far as its own log is known to
        /// match the leader's log.
        commit: Index,
        /// The leader's current log time (the cluster's shared clock). The receiver timestamps its
        /// own proposals with it ([`crate::entry::Command::issued`]).
        time: LogTime,
        /// A lease that lets the receiver serve reads from its own state, or `None` if the leader
        /// cannot grant a lease yet.
        lease: Option<LeaseGrant>,
    },
    /// The reply to [`Message::Heartbeat`].
    HeartbeatReply {
        /// The `round` of the heartbeat that is being answered.
        round: u64,
        /// The follower's current clock reading. The leader later sends it back as the start of the
        /// follower's lease for local reads. The follower adds a random offset, which differs for
        /// each run of its process, so that readings from an earlier run cannot pass as current.
        stamp: NodeTime,
        /// The index of the last entry that the follower has applied.
        applied: Index,
        /// The follower's configured peers, and the newest command format that it supports. `None`
        /// if the log already records the same values.
        statement: Option<Statement>,
    },
    /// Makes the receiver start an election immediately. The leader sends this to transfer its
    /// leadership.
    TimeoutNow,
    /// One chunk of a snapshot that the leader sends to a follower.
    SnapshotChunk {
        /// The snapshot that the chunk belongs to.
        snapshot: Arc<SnapshotMeta>,
        /// The byte offset of the chunk within the snapshot.
        offset: u64,
        /// The bytes of the chunk.
        data: Bytes,
    },
    /// A follower's reply to [`Message::SnapshotChunk`], which makes the leader continue at
    /// `offset`. Once the follower has installed the whole snapshot, it replies with
    /// [`Message::Appended`] instead.
    SnapshotProgress {
        /// Identifies the snapshot by the position of its last entry.
        snapshot: Position,
        /// The number of bytes of the snapshot that the follower has on disk.
        offset: u64,
    },
    /// Informs the receiver that it may no longer take part in the cluster, and why.
    Excluded(Exclusion),
}

/// The reason why a node may not take part in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Exclusion {
    /// The node was removed from the cluster, or has never been a member.
    NotAMember,
    /// The given run of the node uses a store (data directory) that may lack votes or acknowledged
    /// entries. Either the store was restored from a backup, or the node has used a different store
    /// in the meantime.
    StoreRetired(Incarnation),
}

/// The leader's permission for a node to serve reads from its own copy of the state (see
/// [`crate::lease`]).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct LeaseGrant {
    /// The start of the lease, by the lease holder's own clock. The leader takes the value from one
    /// of the holder's heartbeat replies.
    pub stamp: NodeTime,
    /// The time on the cluster's shared clock when the lease was granted.
    pub time: LogTime,
    /// The commit index when the lease was granted. The holder may use the lease only after it has
    /// applied the log up to this index.
    pub commit: Index,
}

/// The metadata of a snapshot: its place in the log, its membership, its size and its checksum.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotMeta {
    /// The index and term of the last entry that the snapshot includes.
    pub last: Position,
    /// The timestamp of the last entry that the snapshot includes, by the cluster's shared clock.
    pub time: LogTime,
    /// The cluster's membership as of the last entry that the snapshot includes.
    pub membership: Arc<Membership>,
    /// The index of the log entry that introduced `membership`.
    pub membership_index: Index,
    /// The size of the encoded state in the snapshot.
    pub size_bytes: u64,
    /// The CRC-32 of the encoded state in the snapshot.
    pub checksum: u32,
}

/// Returns how many entries from the start of `entries` fit into one [`Message::Append`].
pub(crate) fn entries_per_append(entries: &[Entry]) -> usize {
    let mut memberships = 0;
    entries
        .iter()
        .take(MAX_APPEND_ENTRIES)
        .take_while(|entry| {
            memberships += usize::from(matches!(entry.payload, Payload::Membership(_)));
            memberships <= MAX_APPEND_MEMBERSHIPS
        })
        .count()
}
