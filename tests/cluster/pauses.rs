//! Processes that are paused for longer than an election takes, and then continue: a snapshot of a
//! virtual machine, SIGSTOP, a thread without CPU time.

use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster, api};
use crate::support::stopped_thread::StoppedThread;
use crate::support::{cannot_run, process, scaled};

const ALL: [usize; 3] = [1, 2, 3];

/// Longer than an election, than a lease, and than the others wait before they end a session.
const LONG: Duration = Duration::from_millis(3_500);

/// In seconds: shorter than a session's timeout, about as long, and longer than `no_quorum_after`.
const PAUSES: [u64; 3] = [1, 3, 6];
const LONG_PAUSES: [u64; 5] = [1, 3, 10, 30, 60];

/// The thread that applies the stick table's log. The system keeps 15 bytes of its name.
const APPLIER: &str = "raft apply stic";

#[test]
#[ignore = "takes long, needs root"]
fn a_leader_that_wakes_from_a_pause_sends_no_key_to_another_group() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.pause(leader, LONG);
        cluster.wait_served();
    }
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_follower_that_wakes_does_not_use_a_group_that_was_disabled_meanwhile() {
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    let follower = cluster.follower();
    cluster.timeline.fault_begins(follower);
    cluster.node(follower).pause();
    cluster.sleep(Duration::from_secs(1));
    // The follower's own table still has the keys of group 1.
    cluster.timeline.outage_begins(1);
    let config = cluster.config.clone().group_set(1, "disabled", true);
    cluster.reload(&config, &others(follower));
    cluster.sleep(LONG);
    cluster.node(follower).resume();
    cluster.wait_healthy(&[follower]);
    cluster.timeline.fault_ends(follower);
    cluster.reload(&config, &[follower]);
    cluster.wait_rounds(1);
    cluster.enable(1);
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "needs root"]
fn a_leader_that_wakes_assigns_nothing_without_the_others() {
    assigns_nothing_after_pauses(|cluster| cluster.leader());
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_wakes_assigns_nothing_without_the_others() {
    assigns_nothing_after_pauses(TestCluster::follower);
}

/// With `no_quorum = "assign"`, a node that wakes must not take its pause for silence of the
/// others.
fn assigns_nothing_after_pauses(pick: fn(&mut TestCluster) -> usize) {
    let config = ClusterConfig::new(&ALL, 4)
        .set("no_quorum", "assign")
        .set("expiration", 300);
    let mut cluster = TestCluster::started_with(config, 3);
    // New clients come all the time: there are more than can connect during the test. In the end
    // each thread waits in the paused node's accept queue.
    let mut load = ClientLoad::new(scaled(15_000, 60_000), &ALL);
    load.threads = 150;
    load.pause = Duration::from_millis(100);
    load.timeout = Duration::from_secs(90);
    cluster.start_clients(load);
    cluster.wait_served();
    for seconds in scaled(&PAUSES[..], &LONG_PAUSES[..]) {
        let node = pick(&mut cluster);
        cluster.pause(node, Duration::from_secs(*seconds));
        cluster.wait_served();
    }
    cluster.sleep(Duration::from_millis(500));
    cluster.stop_clients();
    let counts = |node: &usize| api::fallback_counts(cluster.node(*node).host(), *node);
    let assigned: u64 = ALL.iter().filter_map(counts).map(|(count, _)| count).sum();
    cluster.assert_one_group_per_key();
    assert_eq!(assigned, 0, "keys were assigned without a leader");
}

#[test]
#[ignore = "needs root"]
fn a_node_that_cannot_apply_the_log_does_not_delay_clients_of_the_others() {
    const DISABLED: u32 = 1;
    let mut cluster = TestCluster::started(3);
    let clients = cluster.clients_of(DISABLED, 3);
    let stuck = cluster.follower();
    let threads = process::threads(cluster.node(stuck).process().pid());
    let applier = threads.iter().find(|(_, name)| name == APPLIER);
    let (thread, _) = applier.unwrap_or_else(|| panic!("no thread {APPLIER} in {threads:?}"));
    cluster.timeline.fault_begins(stuck);
    let frozen = match StoppedThread::stop(*thread) {
        Ok(frozen) => frozen,
        Err(error) => cannot_run(format_args!("threads cannot be traced here: {error}")),
    };
    let others = others(stuck);
    cluster.timeline.outage_begins(DISABLED);
    let config = cluster.config.clone().group_set(DISABLED, "disabled", true);
    cluster.reload(&config, &others);
    cluster.wait_status(&others, DISABLED, "Disabled");
    let mut groups = Vec::new();
    for key in &clients {
        let results = cluster.ask(*key, &others, Duration::from_secs(15));
        let group = results[0].group();
        assert!(group.is_some() && group != Some(DISABLED), "{}", results[0]);
        assert_eq!(results[1].group(), group, "client {key}");
        groups.extend(group);
    }
    drop(frozen);
    cluster.wait_healthy(&[stuck]);
    cluster.timeline.fault_ends(stuck);
    for (key, group) in clients.iter().zip(groups) {
        assert_eq!(cluster.group_of(*key, stuck), group, "client {key}");
    }
    cluster.assert_one_group_per_key();
}

fn others(node: usize) -> Vec<usize> {
    ALL.into_iter().filter(|other| *other != node).collect()
}
