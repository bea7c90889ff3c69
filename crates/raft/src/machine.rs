//! The interface to the replicated state machine.

use std::io::{self, Read};

use bytes::Bytes;

use crate::ids::{Index, LogTime, Term};
use crate::membership::Membership;

/// The application's replicated state machine. Its state must depend only on the log, so that the
/// state is the same on every node.
///
/// All methods are called from one thread, in the order of the log.
pub trait StateMachine: Send + 'static {
    /// Applies committed entries. Must push one result onto `answers` for each [`Event::Command`],
    /// in the order of the commands.
    fn apply(&mut self, entries: &[Applied<'_>], answers: &mut Vec<Bytes>);

    /// Captures the current state for a snapshot. This call must be quick. Another thread then
    /// reads the returned source, while the calling thread continues to apply entries.
    fn snapshot(&mut self) -> Box<dyn SnapshotSource>;

    /// Replaces the whole state by the state that is read from a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid state. The node then stops.
    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()>;

    /// Returns whether the mere passing of time can change the state, for example by expiring
    /// records. While this returns `false`, an idle leader may stop the cluster's shared clock
    /// ([`LogTime`]), and so avoids appending entries that only advance that clock.
    fn needs_time(&self) -> bool {
        true
    }

    /// Called when this node has become leader and has applied all entries of earlier terms.
    fn became_leader(&mut self, _term: Term) {}

    /// Called when this node has stopped being the leader, if `became_leader` was called before.
    fn ceased_to_lead(&mut self) {}
}

/// A committed log entry, in the form in which the state machine receives it.
#[derive(Clone, Copy, Debug)]
pub struct Applied<'a> {
    /// The entry's index in the log.
    pub index: Index,
    /// The time on the cluster's shared clock when the leader created the entry.
    pub time: LogTime,
    /// The content of the entry: a command, a new membership, or only an advance of the clock.
    pub event: Event<'a>,
}

/// The content of a committed entry, as the state machine receives it.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A command that a client has proposed. The state machine must produce a result for it.
    Command {
        /// The version of the format of `body`.
        version: u16,
        /// The encoded command.
        body: &'a [u8],
    },
    /// The entry only advances the cluster's shared clock. It has no data, or its command was a
    /// duplicate or was refused.
    Time,
    /// The cluster's membership has changed to this value.
    Membership(&'a Membership),
}

/// The state machine's state at one log index, which is read piece by piece to write a snapshot.
pub trait SnapshotSource: Send {
    /// Appends the next piece of the encoded state, about 64 KiB, to `out`. Appends nothing once
    /// the whole state has been read.
    ///
    /// # Errors
    /// Fails if the state cannot be read. The node then takes a new snapshot later.
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()>;
}
