//! Clusters of the real binary, with a network namespace for each node. While nodes are killed,
//! paused, cut off, wiped, reloaded and replaced, no key is sent to two groups.
//!
//! There is one file for each kind of fault; `support/cluster` has what they share. Every test
//! prints its seed and what its clients got. To run random faults for longer, or again:
//!
//! ```sh
//! CLUSTER_SECONDS=3600 CLUSTER_SEED=42 cargo test --test integration cluster::random -- --ignored --nocapture
//! ```

mod bgp;
mod checker;
mod clocks;
mod crashes;
mod dead_servers;
mod differing_files;
mod disks;
mod expiry;
mod failing_servers;
mod full_table;
pub mod guides;
mod harness;
mod health_votes;
mod idle;
mod keepalived;
mod key_types;
mod many_entries;
mod max_connections;
mod membership;
mod migrating;
mod missing_votes;
mod no_quorum;
mod one_active_server;
mod pair;
mod partitions;
mod pauses;
mod power_loss;
mod random;
mod ready;
mod reloads;
mod retries;
mod same_servers;
mod secrets;
mod slow_parts;
mod slow_start;
mod udp;
mod udp_failover;
mod upgrades;
mod virtual_source;
