//! Whole nodes in one process, with real sockets, files and threads.

mod cluster;
#[path = "../../examples/node/config.rs"]
mod config;
mod disk;
mod faults;
mod identity;
#[path = "../../examples/node/register.rs"]
mod register;
mod secrets;
mod service;
mod warnings;

tcpffee_test_support::prepare_at_startup!();
