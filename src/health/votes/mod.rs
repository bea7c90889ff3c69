//! How the nodes of a cluster vote on health checks.
//!
//! ```text
//! checks: a state changes → vote thread ──proposes──▶ log → state machine: VoteState
//!                               ▲                                             │
//!                               └──── verdict → checks → group's status ◀─────┘
//! ```
//!
//! Each node reports the state of its checks to the log of a Raft group, and the leader reports
//! which nodes are alive. The [`VoteState`] follows from the log alone: a verdict changes only by
//! more than half of the live nodes that have the check. A thread on each node proposes what the
//! log lacks, until it has it, and applies new verdicts to the node's checks. Without a leader the
//! last verdicts stay, until the node serves alone or gives up waiting (`cluster/sync/missing_votes.rs`).
//! Then its own results count (`checks/own_verdicts.rs`).
//!
//! The cluster starts the Raft group with [`machine`] and [`VERSION`], and passes [`HealthVotes`]
//! to the health checks in [`Dependencies`](super::Dependencies).

mod codec; // commands, replies and snapshots as bytes
mod command; // what nodes write to the log
#[cfg(any(test, feature = "testing"))]
pub mod exercise; // tests with random bytes, also for the fuzzer
mod machine; // applies the log
mod node; // pure decisions of one node: what to report
mod offer; // whether a node can take the traffic, written as votes
mod proposal; // one pending proposal at a time
mod shared; // what a node's threads share
mod state; // the rules of the votes
mod voter; // the node's vote thread

#[cfg(test)]
mod tests;

pub use command::VERSION;
pub use machine::machine;
pub use shared::SharedVotes;
pub use state::{Vote, VoteState};
pub use voter::HealthVotes;

pub(crate) use offer::{Offer, Offers};
pub(super) use voter::VoteThread;
