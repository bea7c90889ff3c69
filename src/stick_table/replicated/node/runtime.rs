//! The interface through which a cluster node uses the rest of the process.

use bytes::Bytes;
use tcpffee_raft::ids::NodeTime;
use tcpffee_raft::proposals::ReplyCallback;

use super::LogProgress;
use crate::groups::Groups;
use crate::stick_table::Route;
use crate::stick_table::Ticket;
use crate::stick_table::question::Question;
use crate::util::clock::Millis;

/// Gives a cluster node access to the clocks, to Raft, to the proxy and to logging.
pub(crate) trait Runtime: Send + Sync {
    /// Returns the time by the clock used for leases, which keeps running while the process is
    /// paused.
    fn boot_time(&self) -> NodeTime;
    /// Returns the time by a clock that stops while the process is paused. Use this clock to judge
    /// whether other nodes are silent.
    fn running_time(&self) -> Millis;
    /// Proposes a command to the stick table's log. `done` is called with the result, on any
    /// thread.
    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback);
    /// Delivers `route` to the waiting connection that `ticket` identifies.
    fn complete(&self, ticket: Ticket, route: Route);
    /// Calls `look` with the groups of the current configuration. Does nothing if no configuration
    /// is in force yet.
    fn with_groups(&self, look: &mut dyn FnMut(&Groups));
    /// Writes a message for the operator to the process's log, as a warning if `is_warning` is set.
    fn note(&self, is_warning: bool, text: String);
    /// Returns the commands at the end of this node's Raft log that have not been applied yet.
    fn unapplied_commands(&self) -> Vec<Bytes>;
    fn log_progress(&self) -> LogProgress;

    /// Returns whether the process was started from scratch, and not by an upgrade.
    fn has_started_cold(&self) -> bool;
    /// Returns whether the replica has been loaded with all the state stored on this node, and no
    /// leader is reachable to update it.
    fn has_stored_table(&self) -> bool;
    /// Returns whether the cluster's agreed health check results would disable a group that this
    /// node's own checks find healthy.
    fn are_verdicts_outdated(&self) -> bool;
    /// Wakes the threads that depend on the node's phase or on its [`Absence`](super::Absence).
    /// Called when either has changed.
    fn phase_changed(&self);
    /// Returns the number of this node's connections that match the question, and closes them if
    /// the question demands it. Returns `None` if the connections cannot be counted now.
    fn answer(&self, question: &Question) -> Option<u64>;
}
