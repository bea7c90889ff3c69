//! Faults of nodes while clients work.

use std::time::{Duration, Instant};

use crate::process::{Cluster, NODES};
use crate::workload::Workload;
use tcpffee_test_support::random::Random;
use tcpffee_test_support::wait::eventually;

/// Longer than the longest election timeout, so that another node leads when a paused one resumes.
const PAUSE: Duration = Duration::from_millis(900);

/// The number of results that clients must get after each fault.
const RESULTS_BETWEEN: u64 = 30;

/// One kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// `kill -9` of the leader, restarted once another leads.
    KillLeader,
    /// `kill -9` of a follower, restarted after some operations without it.
    KillFollower,
    /// The leader is paused for longer than an election takes.
    PauseLeader,
    /// The same with a follower.
    PauseFollower,
    /// `kill -9` of the leader and a follower. Nothing works until one is restarted.
    KillMajority,
    /// `kill -9` of all nodes.
    KillAll,
    /// The leader is paused and resumed, and its successor is killed.
    PauseLeaderThenKillNext,
}

/// Every kind of fault.
pub const ALL: [Fault; 7] = [
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::PauseLeader,
    Fault::PauseFollower,
    Fault::KillMajority,
    Fault::KillAll,
    Fault::PauseLeaderThenKillNext,
];

/// Causes all kinds of faults in random order, each at least once, until `duration` is over.
/// Returns the number of faults.
pub fn cause_faults(
    cluster: &mut Cluster,
    workload: &Workload,
    random: &mut Random,
    duration: Duration,
) -> usize {
    let end = Instant::now() + duration;
    let mut count = 0;
    wait_for_results(cluster, workload);
    loop {
        let mut faults = ALL;
        random.shuffle(&mut faults);
        for fault in faults {
            if count >= ALL.len() && Instant::now() >= end {
                return count;
            }
            eprintln!("{fault:?}");
            cause(cluster, workload, random, fault);
            cluster.heal();
            wait_for_results(cluster, workload);
            count += 1;
        }
    }
}

fn cause(cluster: &mut Cluster, workload: &Workload, random: &mut Random, fault: Fault) {
    let leader = cluster.leader();
    let follower = (leader + 1 + usize::try_from(random.below(2)).expect("small")) % NODES;
    match fault {
        Fault::KillLeader => {
            cluster.kill(leader);
            wait_for_results(cluster, workload);
        }
        Fault::KillFollower => {
            cluster.kill(follower);
            wait_for_results(cluster, workload);
        }
        Fault::PauseLeader => pause(cluster, leader),
        Fault::PauseFollower => pause(cluster, follower),
        Fault::KillMajority => {
            cluster.kill(leader);
            cluster.kill(follower);
            cluster.restart(follower);
            wait_for_results(cluster, workload);
        }
        Fault::KillAll => (0..NODES).for_each(|node| cluster.kill(node)),
        Fault::PauseLeaderThenKillNext => {
            pause(cluster, leader);
            let next = cluster.leader();
            cluster.kill(next);
            wait_for_results(cluster, workload);
        }
    }
}

/// The sleep is the fault itself.
fn pause(cluster: &mut Cluster, node: usize) {
    cluster.pause(node);
    std::thread::sleep(PAUSE);
    cluster.resume(node);
}

/// Waits until clients have got some more results.
fn wait_for_results(cluster: &mut Cluster, workload: &Workload) {
    let enough = workload.answered() + RESULTS_BETWEEN;
    eventually("clients get results", || {
        (0..NODES).for_each(|node| cluster.assert_alive(node));
        workload.answered() >= enough
    });
}
