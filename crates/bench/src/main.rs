//! `tcpffee-bench`: measures tcpffee, and compares it with other TCP load balancers.
//!
//! One process contains both the clients and the servers behind the balancer, pinned to one core.
//! The balancer runs on another core. The result is the CPU time of the balancer's processes per
//! unit of work. The crate's README.md explains the method.

mod addresses;
mod balancer;
mod bare;
mod cli;
mod cluster;
mod compare;
mod config;
mod cores;
mod process;
mod raft;
mod regression;
mod sample;
mod table;
mod workload;

use std::process::ExitCode;

use clap::Parser;
#[cfg(feature = "criterion")]
use criterion as _; // only benches/stick_table.rs uses this crate

fn main() -> ExitCode {
    let done = match cli::Cli::parse().command {
        cli::Command::Compare(options) => compare::run(&options),
        cli::Command::Bare(options) => bare::run(&options),
        cli::Command::Raft(options) => raft::run(&options),
        cli::Command::Cluster(options) => cluster::run(&options),
        cli::Command::ClusterNode(options) => cluster::node::run(&options),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
