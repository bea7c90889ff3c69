//! Runs every example of the README, the pages in docs/ and the man pages as printed.
//!
//! Commands run in a shell on a [`stage::Machine`], which has its own network and file system, and
//! `tcpffee` installed as by the package. Their output must match the printed one; numbers may
//! differ, and `…` stands for anything. Examples that need another environment are run by the tests
//! in [`page::ELSEWHERE`].

pub mod client_jobs;
mod cluster;
pub mod console;
mod files;
mod guides;
mod haproxy_pair;
pub mod jobs;
pub(crate) mod links;
mod manuals;
mod monitoring;
mod network;
mod node_jobs;
pub mod page;
mod pair;
mod server_jobs;
mod sharing_jobs;
mod speed;
mod stage;
