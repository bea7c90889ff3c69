//! Tests of the standalone stick table. Tests that concern a single source file are beside that
//! file.

pub mod fixtures;

mod balance;
mod bounds;
mod candidates;
mod life;
mod many_groups;
mod model;
mod stored_keys; // the stored form of keys without an address
mod threads;
mod unanswered;
