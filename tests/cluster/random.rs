//! Random faults from a seed.

use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};

/// What can happen.
#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    Restart,
    Pause,
    CutOff,
    CutOneWay,
    Wipe,
    Disable,
    Drain,
    Quiet,
}

const FAULTS: [Fault; 11] = [
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::KillAll,
    Fault::Restart,
    Fault::Pause,
    Fault::CutOff,
    Fault::CutOneWay,
    Fault::Wipe,
    Fault::Disable,
    Fault::Drain,
    Fault::Quiet,
];

fn one_fault(cluster: &mut TestCluster) {
    let chosen = cluster.random.below(FAULTS.len() as u64);
    let fault = FAULTS[usize::try_from(chosen).unwrap()];
    let length = Duration::from_millis(500 + cluster.random.below(4_500));
    println!(
        "{:8.2} s: {fault:?} for {length:?}, node {:?} leads",
        cluster.timeline.now().as_secs_f64(),
        cluster.current_leader()
    );
    let all = cluster.running_nodes();
    let group = u32::try_from(cluster.random.below(4)).unwrap();
    match fault {
        Fault::KillLeader => {
            let node = cluster.leader();
            kill_for(cluster, &[node], length);
        }
        Fault::KillFollower => {
            let node = cluster.follower();
            kill_for(cluster, &[node], length);
        }
        Fault::KillAll => kill_for(cluster, &all, length / 4),
        Fault::Restart => {
            for node in all {
                cluster.node_mut(node).stop();
                cluster.start(&[node]);
            }
        }
        Fault::Pause => {
            let node = any_of(cluster, &all);
            cluster.pause(node, length);
        }
        Fault::CutOff => {
            let node = any_of(cluster, &all);
            cluster.cut_off(&[node]);
            cluster.sleep(length);
            cluster.heal();
        }
        Fault::CutOneWay => {
            let (from, to) = (cluster.leader(), cluster.follower());
            let pair = if cluster.random.below(2) == 0 {
                (from, to)
            } else {
                (to, from)
            };
            cluster.cut(pair.0, pair.1);
            cluster.sleep(length);
            cluster.heal();
        }
        Fault::Wipe => {
            let node = any_of(cluster, &all);
            cluster.kill(&[node]);
            cluster.node_mut(node).wipe();
            cluster.start(&[node]);
            cluster.wait_all_voters();
        }
        Fault::Disable => {
            cluster.disable(group);
            cluster.sleep(length);
            cluster.enable(group);
        }
        Fault::Drain => {
            cluster.drain(group, true);
            cluster.sleep(length);
            cluster.drain(group, false);
        }
        Fault::Quiet => cluster.sleep(length),
    }
}

fn kill_for(cluster: &mut TestCluster, nodes: &[usize], length: Duration) {
    cluster.kill(nodes);
    cluster.sleep(length);
    cluster.start(nodes);
}

fn any_of(cluster: &mut TestCluster, nodes: &[usize]) -> usize {
    nodes[usize::try_from(cluster.random.below(nodes.len() as u64)).unwrap()]
}

/// How long the faults continue: `CLUSTER_SECONDS`, if it is set.
fn length(everyday: u64) -> Duration {
    let asked = std::env::var("CLUSTER_SECONDS").ok();
    let seconds = asked.map(|text| text.parse().expect("CLUSTER_SECONDS is a number"));
    Duration::from_secs(seconds.unwrap_or(everyday))
}

fn random_faults(nodes: usize, expiration: u32, everyday: u64) {
    let numbers: Vec<usize> = (1..=nodes).collect();
    let config = ClusterConfig::new(&numbers, 4).set("expiration", expiration);
    let mut cluster = TestCluster::started_with(config, nodes);
    let mut load = ClientLoad::background(&numbers);
    load.timeout = Duration::from_secs(5);
    cluster.start_clients(load);
    let length = length(everyday);
    while cluster.timeline.now() < length {
        one_fault(&mut cluster);
        cluster.wait_served();
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn random_faults_with_three_nodes_sends_no_key_to_another_group() {
    random_faults(3, 30, 12);
}

#[test]
#[ignore = "takes long, needs root"]
fn random_faults_with_five_nodes_sends_no_key_to_another_group() {
    random_faults(5, 30, 12);
}

#[test]
#[ignore = "takes long, needs root"]
fn random_faults_with_keys_that_expire_sends_no_key_to_another_group() {
    random_faults(3, 4, 12);
}
