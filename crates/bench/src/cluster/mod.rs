//! `cluster`: measures a cluster of three real processes on this machine.
//!
//! Each part starts its own nodes. The README describes the parts.

mod api; // what a node reports about its Raft group
mod burst; // part: clients at two nodes, while nodes are killed
mod clients; // clients that read which server they got
mod configuration; // of the nodes
mod discovery; // part: an address changes beside a large service
mod held_connections; // part: idle connections
mod huge_table; // part: ten million entries
mod idle; // part: nodes without clients
mod kernel_costs; // parts: slow readers, and scarce local ports
mod known_keys; // part: CPU time per connection
mod leader; // part: the leader is killed
mod many_keys; // part: what a large table costs
mod many_servers; // part: new clients with thousands of servers
mod new_keys; // part: new keys through connections
pub mod node; // `cluster-node`: a node without a proxy
mod node_addresses; // addresses and ports of the nodes
mod proposals; // part: new keys without a proxy, recovery, a wiped node
mod proxies; // the processes
mod servers; // servers that send their group

use std::path::Path;

use crate::cli::{ClusterOptions, PartName};
use crate::process;
use crate::raft::machine::Machine;
use crate::raft::report::Report;

use self::node_addresses::NodeAddresses;
use self::proxies::{Proxies, ProxyKind};

/// What every part needs.
struct Setup<'a> {
    options: &'a ClusterOptions,
    directory: &'a Path,
    report: Report,
}

impl Setup<'_> {
    /// The amount of work: all, or a tenth with `--quick`.
    fn amount(&self, full: u64) -> u64 {
        if self.options.quick { full / 10 } else { full }
    }

    /// The number of rounds. Results are medians.
    fn rounds(&self) -> usize {
        if self.options.quick { 2 } else { 5 }
    }

    /// Proxies that are not started yet.
    fn proxies(
        &self,
        kind: ProxyKind,
        node_addresses: NodeAddresses,
        stick_seconds: u32,
    ) -> anyhow::Result<Proxies> {
        let program = match kind {
            ProxyKind::Tcpffee | ProxyKind::StandaloneTcpffee => &self.options.tcpffee,
            ProxyKind::Haproxy => &self.options.haproxy,
        };
        Proxies::new(kind, program, node_addresses, stick_seconds, self.directory)
    }
}

type Part = fn(&mut Setup<'_>) -> anyhow::Result<()>;

/// In this order. The last one pins this process to a core.
const PARTS: [(PartName, Part); 13] = [
    (PartName::Burst, burst::measure),
    (PartName::Agreed, proposals::measure),
    (PartName::New, new_keys::measure),
    (PartName::Many, many_keys::measure),
    (PartName::Servers, many_servers::measure),
    (PartName::Slow, kernel_costs::slow_readers),
    (PartName::Ports, kernel_costs::local_ports),
    (PartName::Discover, discovery::measure),
    (PartName::Idle, idle::measure),
    (PartName::Huge, huge_table::measure),
    (PartName::Leader, leader::measure),
    (PartName::Held, held_connections::measure),
    (PartName::Known, known_keys::measure),
];

/// Measures the selected parts, and prints the table.
///
/// # Errors
/// A program is missing or does not start, or a cluster does not answer. The table of the parts
/// before is still printed.
pub fn run(options: &ClusterOptions) -> anyhow::Result<()> {
    let directory = process::work_directory(options.directory.as_deref())?;
    process::raise_descriptor_limit()?;
    let syncs = if options.quick { 50 } else { 500 };
    let machine = Machine::measure(directory.path(), syncs)?;
    eprintln!("{machine}");
    let mut setup = Setup {
        options,
        directory: directory.path(),
        report: Report::new(machine),
    };
    let mut failed = None;
    for (name, measure) in PARTS {
        if failed.is_none() && (options.only.is_empty() || options.only.contains(&name)) {
            failed = measure(&mut setup).err();
        }
    }
    println!("\n{}", setup.report);
    failed.map_or(Ok(()), Err)
}
