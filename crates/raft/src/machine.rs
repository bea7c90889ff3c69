//! The interface to the replicated state machine.

use std::io::{self, Read};

use bytes::Bytes;

use crate::ids::{Index, LogTime, Term};
use crate::membership::Membership;

/// A state machine. Its state may only depend on the log, so that it is the same on every node.
///
/// All calls come from one thread, in the order of the log.
pub trait StateMachine: Send + 'static {
    /// Applies committed entries. Appends one answer for each [`Event::Command`], in their order.
    fn apply(&mut self, entries: &[Applied<'_>], answers: &mut Vec<Bytes>);

    /// Returns the current state. This must not take long: another thread reads the state from the
    /// result, while this one goes on applying entries.
    fn snapshot(&mut self) -> Box<dyn SnapshotSource>;

    /// Replaces the state by one from a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a valid state. The node then stops.
    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()>;

    /// Whether the state may change as time passes. While it may not and all members answer, the log's time
    /// stands still, and an idle leader writes nothing.
    fn needs_time(&self) -> bool {
        true
    }

    /// This node leads now, and has applied all entries of earlier terms.
    fn became_leader(&mut self, _term: Term) {}

    /// This node no longer leads.
    fn ceased_to_lead(&mut self) {}
}

/// A committed entry.
#[derive(Clone, Copy, Debug)]
pub struct Applied<'a> {
    /// Its index in the log.
    pub index: Index,
    /// The cluster's time.
    pub time: LogTime,
    /// Its content.
    pub event: Event<'a>,
}

/// The content of an entry, for a state machine.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A command.
    Command {
        /// The version of its format.
        version: u16,
        /// The command.
        body: &'a [u8],
    },
    /// Time has passed.
    Time,
    /// The membership has changed.
    Membership(&'a Membership),
}

/// The state at one index of the log, to be read in pieces.
pub trait SnapshotSource: Send {
    /// Appends the next piece, about 64 KiB, to `out`. Appends nothing at the end.
    ///
    /// # Errors
    /// If the state cannot be read. The snapshot is then taken again later.
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()>;
}
