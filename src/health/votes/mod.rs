//! How the nodes of a cluster vote on health checks.
//!
//! ```text
//! checks: a state changes → vote thread ──proposes──▶ log → state machine: VoteState
//!                               ▲                                             │
//!                               └──── verdict → checks → group's status ◀─────┘
//! ```
//!
//! Each node reports the states of its checks to the log of a Raft group, and the leader reports
//! which nodes are alive. The [`VoteState`] is derived from that log alone. It holds each check's
//! *verdict*: the state that the cluster has agreed on. A verdict changes only if more than half of
//! the live nodes that have the check vote for the change.
//!
//! On each node, a vote thread keeps proposing the node's results until the log has them, and
//! applies new verdicts to the node's checks. `health/authority.rs` decides when the node uses its
//! own results instead.
//!
//! The cluster starts the Raft group with [`machine`] and [`VERSION`], and passes [`HealthVotes`]
//! to the health checks in [`Dependencies`](super::Dependencies).

mod codec; // encodes commands, replies and snapshots
mod command; // the commands that nodes write to the Raft log
#[cfg(any(test, feature = "testing"))]
pub mod exercise; // tests with random input, also used by the fuzzer
mod machine; // the Raft state machine, which applies the log
mod node; // decides, without I/O, what a node reports
mod offer; // reports whether a node can serve clients, encoded as health-check votes
mod proposal; // sends proposals, one at a time
mod shared; // the data about health-check votes that a node's threads share
mod state; // stores the health-check votes, and computes the majority
mod thread; // runs the voter with the real Raft group
mod voter; // reports this node's check states and applies the agreed states

#[cfg(test)]
mod tests;

pub use command::VERSION;
pub use machine::machine;
pub use shared::SharedVotes;
pub use state::{Vote, VoteState};
pub use thread::HealthVotes;

pub(crate) use offer::{Offer, Offers};
pub(super) use thread::VoteThread;
#[cfg(test)]
pub(crate) use voter::{VoteLog, Voter};
