//! Tests of the standalone table. Those of one file are beside it.

pub mod fixtures;

mod balance;
mod bounds;
mod candidates;
mod life;
mod many_groups;
mod model;
mod threads;
mod unanswered;
