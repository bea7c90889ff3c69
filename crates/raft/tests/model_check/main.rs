//! A model check of three real cores: explores every order of messages, writes, timeouts and
//! crashes, up to a depth.
//!
//! Each test is one exploration (see `exploration`), breadth first and with one thread, so that the
//! depth is exact. The network keeps every message, and can deliver it at any time. This includes
//! loss, repetition and reordering. `MODEL_DEPTH=+n` adds `n` steps. With more than 3, some
//! explorations need many gigabytes.

mod cluster;
mod exploration;
mod hashed;
mod node;
mod properties;

use std::sync::Mutex;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use crate::cluster::StepCounts;
use crate::exploration::{Exploration, Start};
use crate::node::Disk;
use crate::properties::{Goal, ONE_LEADER};

/// Only messages and writes.
const NO_STEPS: StepCounts = StepCounts {
    timeouts: [0; node::NODES],
    heartbeats: 0,
    proposals: 0,
    transfers: 0,
    crashes: 0,
};

#[test]
#[ignore = "takes long"]
fn two_candidates_in_a_new_cluster_with_a_crash() {
    explore(&Exploration {
        name: "two candidates in a new cluster, with a crash",
        start: Start::Formed,
        disk: Disk::Honest,
        limits: StepCounts {
            timeouts: [1, 1, 0],
            crashes: 1,
            ..NO_STEPS
        },
        goals: &[Goal::Leader],
        depth: 12,
    });
}

#[test]
#[ignore = "takes long"]
fn commands_under_one_leader() {
    explore(&Exploration {
        name: "commands under one leader, with a crash",
        start: Start::Led,
        disk: Disk::Honest,
        limits: StepCounts {
            proposals: 2,
            crashes: 1,
            ..NO_STEPS
        },
        goals: &[Goal::AppliedTwice],
        depth: 11,
    });
}

#[test]
#[ignore = "takes long"]
fn a_leader_replaced_between_two_commands() {
    explore(&Exploration {
        name: "a leader replaced between two commands",
        start: Start::HalfCommitted,
        disk: Disk::Honest,
        limits: StepCounts {
            timeouts: [0, 1, 1],
            proposals: 1,
            crashes: 1,
            ..NO_STEPS
        },
        goals: &[Goal::OldLeader, Goal::ChangeAfterCommit],
        depth: 10,
    });
}

#[test]
#[ignore = "takes long"]
fn logs_that_differ_at_one_index() {
    explore(&Exploration {
        name: "logs that differ at one index, with a crash",
        start: Start::Diverged,
        disk: Disk::Honest,
        limits: StepCounts {
            timeouts: [1, 0, 1],
            heartbeats: 1,
            crashes: 1,
            ..NO_STEPS
        },
        goals: &[Goal::Overwritten],
        depth: 11,
    });
}

#[test]
#[ignore = "takes long"]
fn a_command_of_an_earlier_term_on_a_majority() {
    explore(&Exploration {
        name: "a command of an earlier term on a majority",
        start: Start::Reelected,
        disk: Disk::Honest,
        limits: StepCounts {
            timeouts: [0, 1, 1],
            ..NO_STEPS
        },
        goals: &[Goal::CommittedLater, Goal::Overwritten],
        depth: 13,
    });
}

#[test]
#[ignore = "takes long"]
fn leadership_transfer_with_heartbeats() {
    explore(&Exploration {
        name: "leadership transfer, with heartbeats",
        start: Start::Led,
        disk: Disk::Honest,
        limits: StepCounts {
            heartbeats: 1,
            proposals: 1,
            transfers: 1,
            ..NO_STEPS
        },
        goals: &[Goal::OldLeader],
        depth: 11,
    });
}

/// Shows that the explorations would find a bug: here the disk reports writes too early, so that a
/// node forgets its vote in a crash.
#[test]
#[ignore = "takes long"]
fn a_disk_that_lies_is_detected() {
    let exploration = Exploration {
        name: "a disk that lies",
        start: Start::Formed,
        disk: Disk::Lying,
        limits: StepCounts {
            timeouts: [1, 1, 0],
            crashes: 1,
            ..NO_STEPS
        },
        goals: &[],
        depth: 14,
    };
    let found = exploration
        .checker()
        .target_max_depth(14)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let path = found
        .discovery(ONE_LEADER)
        .expect("two leaders of one term");
    println!("{} states", found.unique_state_count());
    for action in path.into_actions() {
        println!("{action:?}");
    }
}

fn explore(exploration: &Exploration) {
    /// A deep exploration needs many gigabytes. One on each core would use up the memory.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let depth = match std::env::var("MODEL_DEPTH") {
        Ok(more) => exploration.depth + more.parse::<usize>().expect("MODEL_DEPTH is a number"),
        Err(_) => exploration.depth,
    };
    let _turn = (depth > exploration.depth).then(|| ONE_AT_A_TIME.lock());
    let start = Instant::now();
    // The checker counts the first state as depth 1.
    let checker = exploration
        .clone()
        .checker()
        .target_max_depth(depth + 1)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!(
        "{}: {} states, {} of them unique, depth {depth}, {:.1} s",
        exploration.name,
        checker.state_count(),
        checker.unique_state_count(),
        start.elapsed().as_secs_f64()
    );
    checker.assert_properties();
}
