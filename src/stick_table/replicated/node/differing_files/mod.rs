//! The rules that serve clients while the nodes' files list different groups.
//!
//! A group is *shared* if every node's file has it, and *missing* otherwise. The log treats a missing
//! group as Draining. Nodes of all versions must apply the log alike, so these rules only choose
//! which operations a node sends:
//!
//! | situation | rule | file |
//! | --- | --- | --- |
//! | this node lacks a client's group | the client gets another group here | `clients.rs` |
//! | no shared group takes new clients, or in a pair only a backup does | this node uses its own groups | `last_resort.rs` |
//! | a missing group fails its checks | the nodes that have the group act on their vote | `verdicts.rs` |
//!
//! The first two rules need `no_quorum = "assign"`, and leave out `key = "everybody"`. They act only
//! on a client's own connection, so a node without clients moves nobody. Where these two rules do
//! not apply, a new sticky service starts only when every node has loaded it.

mod clients;
mod last_resort;
mod resets; // remembers which missing groups have just cost clients their connections
pub(crate) mod verdicts;

pub(super) use clients::LookupPlan;
pub(crate) use clients::{DifferingFiles, Obstacle};
pub(crate) use last_resort::LastResort;

use crate::config::NoQuorum;

/// Returns whether a node may give clients other groups because files differ.
pub(crate) fn may_regroup(no_quorum: NoQuorum, is_everybody: bool) -> bool {
    no_quorum == NoQuorum::Assign && !is_everybody
}
