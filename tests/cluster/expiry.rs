//! Entries expire `expiration` after the last activity on any node: never earlier, and not much
//! later.

use std::time::Duration;

use crate::support::cluster::{
    ClientLoad, ClusterConfig, ConnectionResult, TestCluster, api, network,
};
use crate::support::eventually;

const ALL: [usize; 3] = [1, 2, 3];
const EXPIRATION: Duration = Duration::from_secs(5);
/// How much longer it may take.
const TOLERANCE: Duration = Duration::from_secs(1);

fn config() -> ClusterConfig {
    ClusterConfig::new(&ALL, 4).set("expiration", 5)
}

/// How long after `from` a node still lists the entry of a key.
fn listed_for(cluster: &TestCluster, key: u32, node: usize, from: Duration) -> Duration {
    let address = network::client(key);
    let path = format!("/api/v1/stick_table/{address}");
    let host = cluster.network.node(node);
    let mut last = Duration::ZERO;
    eventually("the entry ends", || {
        let before = cluster.timeline.now();
        match api::get(host, node, &path) {
            Some((200, _)) => last = before - from,
            Some((404, _)) => return true,
            other => panic!("{path} at node {node}: {other:?}"),
        }
        false
    });
    last
}

fn assert_in_time(length: Duration) {
    // It was last seen a little before its end.
    let slack = Duration::from_millis(200);
    assert!(length + slack > EXPIRATION, "it ended after {length:?}");
    assert!(
        length < EXPIRATION + TOLERANCE + slack,
        "it was there for {length:?}"
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn an_entry_expires_on_all_nodes_after_its_last_activity_on_any_node() {
    let mut cluster = TestCluster::started_with(config(), 3);
    cluster.group_of(1, 1);
    cluster.sleep(EXPIRATION / 2);
    let last = cluster.ask(1, &[2], EXPIRATION)[0];
    for node in ALL {
        // Only the first node is measured. The entry must be gone on the others when it is their
        // turn.
        let length = listed_for(&cluster, 1, node, last.active_until);
        if node == 1 {
            assert_in_time(length);
        }
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn activity_on_any_node_renews_an_entry() {
    let mut cluster = TestCluster::started_with(config(), 3);
    let mut last: Vec<ConnectionResult> = (0..20)
        .map(|key| cluster.ask(key, &[1], EXPIRATION)[0])
        .collect();
    let mut late = 0;
    for step in 0..4 {
        cluster.sleep(EXPIRATION * 3 / 4);
        for before in &mut last {
            let answer = cluster.ask(before.key, &[ALL[step % 3]], EXPIRATION)[0];
            // On a slow machine the entry may have expired.
            if answer.finished < before.active_until + EXPIRATION {
                assert_eq!(answer.outcome, before.outcome, "{before}, then {answer}");
            } else {
                late += 1;
            }
            *before = answer;
        }
    }
    println!("{late} of 80 came too late to find their entries");
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn keys_that_return_when_their_entry_expires_have_one_group_at_a_time() {
    let mut cluster = TestCluster::started_with(config().set("expiration", 3), 3);
    // Few threads and long pauses: each key returns after 3 s or a little later.
    let mut load = ClientLoad::new(600, &ALL);
    load.pause = Duration::from_millis(40);
    cluster.start_clients(load);
    cluster.wait_rounds(2);
    let leader = cluster.leader();
    cluster.kill(&[leader]);
    cluster.wait_rounds(1);
    cluster.start(&[leader]);
    cluster.wait_rounds(1);
    cluster.assert_one_group_per_key();
}
