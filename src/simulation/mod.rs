//! Whole clusters in one thread: no client is sent to two servers, and operators' orders hold, whatever
//! happens to nodes, leaders, files and disks.
//!
//! The nodes are the product's: stick table, phases, synchronizer, group manager and their files. The log,
//! the proxy, the servers and the disks are models. One seed decides everything that happens by chance.
//! What Raft itself guarantees is taken as given here; the Raft crate simulates it.

mod clients; // what clients do
mod faults; // what happens to nodes and leaders
mod files; // configuration files, and a disk in memory
mod history; // what clients got, and whether it was right
mod host; // one node
pub(crate) mod mutation; // faults planted on purpose
pub(crate) mod odds; // kinds of worlds
mod operator; // reloads and orders, and whether they hold
pub(crate) mod world; // the cluster: log, leader, time

// The tests.
mod orders; // orders while files change
mod outages; // nodes that serve alone, in random worlds
mod pair; // two nodes, step by step
mod planted; // each planted fault is found
mod races; // a connect ends just when its node leaves or returns
mod storms; // a majority that works, in random worlds
mod unanswered; // clients whose servers do not answer

use std::ops::Range;

use world::World;

/// The seeds that each kind of world runs with by default. `.ci/run` has an optimised build, and runs 100.
const SEEDS: u64 = 20;

/// `STICK_SEED=n` runs only that one, `STICK_SEEDS=n` so many, `STICK_FIRST_SEED=n` begins there.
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
