//! Proposals: commands on their way to the leader, and the leader's replies.
//!
//! Each node has a [`client::Client`], which sends the node's commands to the leader and repeats
//! each command until it is answered. The leader has [`pending::PendingReplies`], which records the
//! requester to reply to when a log entry is applied. Neither type uses sockets, clocks or threads;
//! the driver does the I/O.

pub mod client; // sends a node's commands to the leader, and repeats them
pub mod pending; // the replies that the leader still has to send
pub mod refusal; // why a command was refused, as a number on the wire

use bytes::Bytes;

use crate::sessions::Refusal;

/// A callback that receives the result of a proposed command. It must not block. It runs in the
/// Raft driver's thread, or in the proposing thread if the command fails at once.
pub type ReplyCallback = Box<dyn FnOnce(Result<Bytes, ProposalError>) + Send>;

/// The reason why a proposed command failed. After some errors the command may have been applied
/// anyway; see [`ProposalError::is_certain`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposalError {
    /// The command's deadline passed before an answer arrived.
    #[error(
        "no answer before the deadline; the command may have been applied, or may be applied later"
    )]
    TimedOut,
    /// The command was rejected because the queue of commands waiting to be sent is full.
    #[error("too many commands are waiting already: {waiting} with {waiting_bytes} bytes")]
    Busy {
        /// The number of commands waiting to be sent.
        waiting: usize,
        /// The total size of the bodies of the waiting commands.
        waiting_bytes: usize,
    },
    /// The command's body exceeds the size limit.
    #[error("the command has {bytes} bytes, the limit is {limit_bytes}")]
    TooLarge {
        /// The size of the command's body.
        bytes: usize,
        /// The largest allowed size of a command's body.
        limit_bytes: usize,
    },
    /// At least one member of the cluster does not support the command's format version.
    #[error("not all members support version {version} of commands yet")]
    Version {
        /// The format version of the rejected command.
        version: u16,
    },
    /// The command reached the log, but the duplicate detection in [`crate::sessions`] refused it.
    #[error("the command was refused: {0}")]
    Refused(#[from] Refusal),
    /// This node is shutting down, and no longer waits for answers.
    #[error("the node is stopping; the command may have been applied, or may be applied later")]
    Stopped,
    /// The disk that stores this node's Raft log has failed.
    #[error(
        "the disk with this node's log has failed: repair it and restart the node; the command may have been applied, or may be applied later"
    )]
    DiskFailed,
    /// This node has halted because of an error, and needs a restart.
    #[error(
        "the node has halted and needs a restart; the command may have been applied, or may be applied later"
    )]
    Halted,
}

impl ProposalError {
    /// Returns `true` if the command was certainly not applied and never will be, and `false` if
    /// the outcome is unknown.
    pub fn is_certain(&self) -> bool {
        match self {
            ProposalError::Busy { .. }
            | ProposalError::TooLarge { .. }
            | ProposalError::Version { .. } => true,
            ProposalError::TimedOut
            | ProposalError::Refused(_)
            | ProposalError::Stopped
            | ProposalError::DiskFailed
            | ProposalError::Halted => false,
        }
    }
}
