//! Runs every example of the README, the pages in docs/ and the man pages as printed.
//!
//! Commands run in a shell on a [`stage::Machine`], which has its own network and file system, and
//! `tcpffee` installed as by the package. Their output must match the printed one; numbers may
//! differ, and `…` stands for anything. Examples that need another environment are run by the tests
//! in [`page::ELSEWHERE`].

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

#[path = "../config/man/mdoc.rs"]
#[allow(dead_code, reason = "the tests of the man pages use the rest")]
mod mdoc;
#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod console;
mod guides;
mod links;
mod manuals;
mod page;
mod stage;
