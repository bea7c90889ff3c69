//! Whole clusters on one machine. Each host is a network namespace, each node a process of the real
//! binary.
//!
//! A [`TestCluster`] holds all of it. Tests read like an operator's orders: kill the leader, cut
//! these two off, reload with that group disabled. Meanwhile [`Clients`] connect in the background,
//! and every result is recorded. [`TestCluster::assert_one_group_per_key`] checks the record at the
//! end.

pub mod api; // what a node reports
pub mod burst; // several connections of one client at once
pub mod checker; // checks the record
pub mod clients; // clients in the background
pub mod config; // the nodes' configuration
pub mod history; // the record
pub mod network; // hosts, addresses, cuts
pub mod node; // one node
pub mod saved_table; // a standalone node's saved stick table
pub mod test_cluster; // everything together
pub mod timeline; // the clock, and when which fault was there
pub mod wall_clock; // another time of day for one node

pub use crate::random::Random;
pub use clients::{ClientLoad, Clients};
pub use config::ClusterConfig;
pub use history::{ConnectionResult, History, Outcome};
pub use network::Network;
pub use node::Node;
pub use test_cluster::TestCluster;
pub use timeline::Timeline;
