//! What a node needs from the process around it.

use bytes::Bytes;
use tcpffee_raft::ids::NodeTime;
use tcpffee_raft::proposals::ReplyCallback;

use crate::groups::Groups;
use crate::stick_table::Ticket;
use crate::stick_table::question::Question;
use crate::stick_table::route::Route;
use crate::util::clock::Millis;

/// Clocks, Raft, the proxy, the log.
pub(crate) trait Runtime: Send + Sync {
    /// The clock of leases. It continues while the process is paused.
    fn boot_time(&self) -> NodeTime;
    /// The time in which this process ran. Use it to judge whether others are silent.
    fn running_time(&self) -> Millis;
    /// Proposes a command to the stick table's log. `done` gets the result, in any thread.
    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback);
    /// Answers a connection that waits.
    fn complete(&self, ticket: Ticket, route: Route);
    /// Calls `look` with the groups of the configuration in force, once there is one.
    fn with_groups(&self, look: &mut dyn FnMut(&Groups));
    /// Logs something that people should know.
    fn note(&self, is_warning: bool, text: String);
    /// The commands at the end of this node's log that it has not applied.
    fn unapplied_commands(&self) -> Vec<Bytes> {
        Vec::new()
    }
    /// Whether the process has started by itself, and not by an upgrade.
    fn has_started_cold(&self) -> bool {
        false
    }
    /// Whether the replica has all that this node has stored, and no leader is bringing it up to date.
    fn has_stored_table(&self) -> bool {
        false
    }
    /// Whether the cluster's health checks would disable a group that this node finds well.
    fn are_verdicts_outdated(&self) -> bool {
        false
    }
    /// The node has another phase, or its absence has changed. Wakes the threads that follow them.
    fn phase_changed(&self) {}
    /// The answer to a question about this node's connections; `None` if it cannot be given now.
    fn answer(&self, _question: &Question) -> Option<u64> {
        Some(0)
    }
}
