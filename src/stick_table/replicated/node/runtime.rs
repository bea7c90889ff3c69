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
    /// The answer to a question about this node's connections; `None` if it cannot be given now.
    fn answer(&self, _question: &Question) -> Option<u64> {
        Some(0)
    }
}
