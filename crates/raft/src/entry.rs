//! Log entries.

use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{Index, LogTime, NodeId, Position, Term};
use crate::membership::Membership;

/// An entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    /// The entry's index in the log.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The time on the cluster's shared clock when the leader created the entry. It is never
    /// earlier than the time of the previous entry.
    pub time: LogTime,
    /// The content of the entry, such as a command or a new membership.
    pub payload: Payload,
}

impl Entry {
    /// Returns the entry's index and term.
    pub fn position(&self) -> Position {
        Position {
            term: self.term,
            index: self.index,
        }
    }

    /// Returns the entry's approximate size in memory, which the byte limits for entries are based
    /// on. The entry takes about the same space on disk, and less on the wire.
    pub fn size_bytes(&self) -> usize {
        size_of::<Entry>()
            + match &self.payload {
                Payload::Empty | Payload::Time => 0,
                Payload::Membership(membership) => membership.size_bytes(),
                Payload::Command(command) => command.body.len(),
            }
    }
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Payload {
    /// The no-op entry that a new leader appends at the start of its term. Committing this entry
    /// also commits the entries of earlier terms.
    Empty,
    /// An entry without data, whose only purpose is to advance the cluster's shared clock
    /// ([`LogTime`]).
    Time,
    /// The complete new membership. It takes effect on a node as soon as the entry is in that
    /// node's log, even before it is committed.
    Membership(Arc<Membership>),
    /// A command for the state machine.
    Command(Command),
}

/// A command for the state machine, with the metadata that [`crate::sessions`] needs to apply the
/// command only once.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Command {
    /// The client that proposed the command.
    pub client: ClientId,
    /// The command's number among the commands of its client, starting at 1. A resent command keeps
    /// its number.
    pub sequence: u64,
    /// The lowest sequence number for which the client still awaits a result. Its earlier commands
    /// have been answered or have timed out, and are never resent.
    pub answered_below: u64,
    /// The newest log time (the cluster's shared clock) that the client had seen when it first sent
    /// the command.
    pub issued: LogTime,
    /// The version of the format of `body`.
    pub version: u16,
    /// The encoded command. Only the state machine interprets these bytes.
    pub body: Bytes,
}

impl Command {
    /// An upper bound for the bytes that a command takes on the wire in addition to its body. It is
    /// used to limit the size of messages.
    pub const HEADER_BYTES: usize = 48;
}

/// Identifies a client that proposes commands. Each run of a node's process is a separate client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId {
    /// The node on which the client runs.
    pub node: NodeId,
    /// The random number that the node drew at its start ([`crate::ids::Incarnation::boot`]). The
    /// node's start counter is not used here, because its values repeat after the disk has been
    /// wiped.
    pub boot: u64,
}
