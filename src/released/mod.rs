//! The public items of released versions that the program no longer uses.
//!
//! What has compiled against a release must keep compiling and working, so a released type never gets a
//! new field or variant. When it needs one, the program gets a private type, and the released one moves
//! here. It is re-exported at its old path, and converts to the private one and back. A released method
//! with such a type in its signature moves here too, and calls the private one, which has another name.
//!
//! A `Config` that was read from a file keeps the settings that it has no field for. Other later features
//! are not available here.

// The released versions have the documentation of fields and variants.
#![allow(missing_docs)]
// A private type may still have the same fields and variants as its released one.
#![allow(clippy::needless_update, unreachable_patterns)]

pub mod cli;
pub mod cluster;
pub mod command;
pub mod config;
pub mod control;
mod groups;
mod mirror;
pub mod proxy;
pub mod replicated;
pub mod stick_table;
pub mod supervisor;
