//! The stick table of a cluster: the nodes agree on it through a Raft log.
//!
//! ```text
//!            proposes commands               applies them
//! workers ─▶ node ───────────────▶ Raft log ─────────────▶ machine ─▶ state
//!              ▲                                                        │ changes
//!              └──────────── reads known clients ── replica ◀───────────┘
//! ```
//!
//! The state depends on the log alone: on its commands, memberships and times, in their order. The
//! [`Replica`] is the part that workers read while the log is applied: the entries, and what is
//! agreed on (`Agreed`). The rest of the state belongs to the thread that applies the log.

pub(crate) mod codec; // commands and results as bytes
pub(crate) mod ops; // what nodes propose, and the results

pub(crate) mod machine; // connects the state to Raft
mod state; // what commands do

pub(crate) mod agreed; // settings, groups and members
mod entry; // one entry
mod history; // past statuses, for nodes that have missed them
mod idle_checks; // which entries no node uses
mod questions; // what operators ask all nodes about their connections
pub(crate) mod replica; // what workers read
mod shard; // entries, and copies for a snapshot
pub(crate) mod snapshot; // the state as bytes
mod surplus; // entries beyond the limit, for clients that are not answered yet

pub mod node; // what a node answers its connections, and reports to the log

#[cfg(any(test, feature = "testing"))]
pub mod exercise; // checks for arbitrary bytes, for tests and fuzz targets

pub use agreed::AgreedGroup;
pub(crate) use agreed::{Labels, LogView, MAX_NAMES, Roles};
pub use idle_checks::IdleCheck;
pub use replica::Replica;

#[cfg(not(test))]
pub use crate::released::command;
#[cfg(not(test))]
pub use crate::released::replicated::{
    Agreed, AgreedMember, Listener, ReplicaEntry, encode, machine, seed,
};
