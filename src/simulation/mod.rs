//! Simulates whole clusters in one thread. The tests check that no client is sent to two servers,
//! and that operators' drain and disable orders stay in effect, despite faults of nodes, leaders,
//! files and disks.
//!
//! Each node runs the real code for the stick table, the phases, the synchronizer, the group
//! manager and their files, and for the streaks, votes, verdicts and holds of health checks. The
//! two Raft logs, the proxy, the servers and the disks are models. One seed
//! determines every random event. Raft's own guarantees are assumed here; the Raft crate has its
//! own simulation.
//!
//! Of a node's parts, only `Proposer` reads a real clock itself, for its latency statistics and for
//! gathering, which the simulation leaves out. Calls that block, such as operators' commands, sleep
//! in real time. The simulation calls the `Synchronizer`, the `Voter` of the health checks and
//! `Failover` directly, without their threads.

mod clients; // simulated clients and their connections
mod faults; // crashes, pauses and other faults of nodes and leaders
mod files; // generated configuration files, and a disk in memory
mod history; // records which group each client got, and checks the record
mod host; // one simulated node
pub(crate) mod mutation; // switches that plant bugs in the real code on purpose
pub(crate) mod odds; // the parameters of each kind of simulated cluster
mod operator; // simulated reloads and drain or disable orders, and checks of their effect
mod process; // stand-ins for the proxy, the clocks and Raft in one node
mod servers; // outages of servers
mod votes; // the Raft log of the health-check votes
pub(crate) mod world; // the simulated cluster: Raft log, leader and time

// The following modules contain the tests.
mod differing_files; // the nodes' files list different servers
mod hang_ups; // sticks that were kept although their servers hung up
mod lacking_nodes; // a listed node has never started, or the Raft store of a node is replaced
mod lone_nodes; // lossy links, slow disks, commands and failovers behind a virtual IP
mod old_retentions; // the retentions of a node that serves alone because its link flaps
mod orders; // drain and disable orders survive changes of the configuration files
mod outages; // random runs in which nodes serve without a leader
mod pair; // scripted scenarios with two nodes
mod planted; // the simulation detects each planted bug
mod races; // a connect completes just as its node loses or regains the cluster
mod rejoins; // a node returns that has lost its peers and the primary server
mod retries; // clients keep trying a dead server that no check takes out
mod slowness; // a slow disk or a flapping link costs no more than a dead machine
mod storms; // random faults while a majority of the nodes keeps working
mod unanswered; // UDP clients whose servers do not reply
mod verdicts; // servers fail and return, while nodes have trouble of their own

use std::ops::Range;

use world::World;

/// The default number of seeds for each kind of simulated cluster. `.ci/long` uses an optimised
/// build, and runs more.
const SEEDS: u64 = 6;

/// Returns the range of seeds to run. `STICK_SEED=n` selects only seed n. `STICK_SEEDS=n` sets the
/// number of seeds, and `STICK_FIRST_SEED=n` sets the first seed.
fn seeds() -> Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    if let Some(seed) = number("STICK_SEED") {
        return seed..seed + 1;
    }
    let first = number("STICK_FIRST_SEED").unwrap_or(0);
    first..first + number("STICK_SEEDS").unwrap_or(SEEDS)
}

fn assert_no_violation(seed: u64, world: &World) {
    let violations = world.history.violations();
    let Some(first) = violations.first() else {
        return;
    };
    let (count, log) = (violations.len(), world.log_of(first.key, first.at));
    let (text, events) = (&first.text, world.history.events(first.at));
    panic!("STICK_SEED={seed}: {count} violations, the first: {text}\n{events}{log}");
}
