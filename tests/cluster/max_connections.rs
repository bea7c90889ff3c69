//! `groups.N.max_connections` in a cluster: a client that waits for a slot longer than its entry
//! lives is still served in turn and by its group, and servers get no useless connections.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::cluster::{ClusterConfig, TestCluster, api};
use crate::support::wait::eventually_some;
use crate::support::{client, eventually, scaled};

const ALL: [usize; 3] = [1, 2, 3];
/// Short, so that tests can wait longer.
const EXPIRATION: Duration = Duration::from_secs(3);

/// So many groups, each with room for one connection per node.
fn config(groups: u32) -> ClusterConfig {
    let config = ClusterConfig::new(&ALL, groups)
        .set("expiration", 3)
        .set("queue_timeout", 30);
    (0..groups).fold(config, |config, group| {
        config.group_set(group, "max_connections", 1)
    })
}

fn started(groups: u32) -> TestCluster {
    let mut cluster = TestCluster::new(3, groups, config(groups));
    cluster.start(&ALL);
    cluster.wait_all_voters();
    cluster
}

/// A number that a node reports about a group.
fn reported(cluster: &TestCluster, node: usize, group: u32, field: &str) -> u64 {
    let path = format!("/api/v1/groups/{group}");
    let (_, shown) = api::get(cluster.node(node).host(), node, &path).expect("it answers");
    shown[field].as_u64().expect("a number")
}

fn queued(cluster: &TestCluster, node: usize, group: u32) -> u64 {
    reported(cluster, node, group, "queued")
}

/// Waits until no group has a connection at a node.
fn wait_free(cluster: &TestCluster, node: usize, groups: u32) {
    eventually("every slot is free", || {
        (0..groups).all(|group| reported(cluster, node, group, "places_taken") == 0)
    });
}

/// How many connections a group's server has accepted.
fn accepted(cluster: &TestCluster, group: u32) -> usize {
    cluster.server(group).accepted()
}

/// Clients 10, 11, … that wait at a node for group 0, in this order.
fn queue_up(cluster: &TestCluster, node: usize, count: u32) -> Vec<TcpStream> {
    let before = queued(cluster, node, 0);
    let join = |at: u32| {
        let stream = cluster.connect(10 + at, node);
        eventually("the client waits", || {
            queued(cluster, node, 0) == before + u64::from(at) + 1
        });
        stream
    };
    (0..count).map(join).collect()
}

/// Both groups are full at a node: the connections by group.
fn fill_both(cluster: &TestCluster, node: usize) -> [Option<TcpStream>; 2] {
    let mut open: [Option<TcpStream>; 2] = [None, None];
    for key in 1..=2 {
        let (group, stream) = cluster.open(key, node);
        open[group as usize] = Some(stream);
    }
    assert!(open.iter().all(Option::is_some), "one each");
    open
}

/// The group that a client waits for at a node.
fn awaited_group(cluster: &TestCluster, node: usize) -> u32 {
    eventually_some("the client waits", || {
        (0..2).find(|&group| queued(cluster, node, group) == 1)
    })
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_that_wait_longer_than_half_of_expiration_are_served_in_turn() {
    let mut cluster = started(1);
    for node in [cluster.leader(), cluster.follower()] {
        let (_, mut served) = cluster.open(1, node);
        let queue = queue_up(&cluster, node, scaled(3, 5));
        let already = accepted(&cluster, 0);
        for (at, stream) in queue.into_iter().enumerate() {
            cluster.sleep(EXPIRATION * 2 / 3);
            drop(served);
            // If another client were served, this one would wait in vain.
            assert_eq!(client::read_line(&stream).unwrap(), "0", "the {at}th");
            let now = accepted(&cluster, 0);
            assert_eq!(now, already + at + 1, "no other client was connected");
            served = stream;
        }
        drop(served);
        wait_free(&cluster, node, 1);
    }
    cluster.group_of(1, 1);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_that_waits_longer_than_expiration_is_served_by_the_group_it_waited_for() {
    let mut cluster = started(2);
    let node = cluster.follower();
    let mut open = fill_both(&cluster, node);
    let waits = cluster.connect(10, node);
    let group = awaited_group(&cluster, node);
    let before = [accepted(&cluster, 0), accepted(&cluster, 1)];
    cluster.sleep(EXPIRATION + Duration::from_secs(2));
    open[group as usize] = None;
    assert_eq!(client::read_line(&waits).unwrap(), group.to_string());
    assert_eq!(accepted(&cluster, group), before[group as usize] + 1);
    assert_eq!(accepted(&cluster, 1 - group), before[1 - group as usize]);
    drop((waits, open));
    cluster.group_of(1, node);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_that_wait_while_the_leader_is_killed_are_served_in_turn() {
    let mut cluster = started(1);
    let (leader, node) = (cluster.leader(), cluster.follower());
    let (_, first) = cluster.open(1, node);
    let queue = queue_up(&cluster, node, 3);
    let already = accepted(&cluster, 0);
    cluster.kill(&[leader]);
    drop(first);
    for (at, stream) in queue.into_iter().enumerate() {
        assert_eq!(client::read_line(&stream).unwrap(), "0", "the {at}th");
        assert_eq!(accepted(&cluster, 0), already + at + 1);
        cluster.sleep(EXPIRATION * 2 / 3);
    }
    cluster.group_of(1, node);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn all_waits_of_a_client_together_last_at_most_queue_timeout() {
    let mut cluster = TestCluster::new(3, 1, config(1).set("queue_timeout", 5));
    cluster.start(&ALL);
    let node = cluster.follower();
    let (_, first) = cluster.open(1, node);
    let begun = Instant::now();
    let waits = cluster.connect(10, node);
    client::drain(&waits);
    let took = begun.elapsed();
    assert!(took > Duration::from_millis(4_900), "{took:?}");
    assert!(took < Duration::from_secs(9), "{took:?}");
    client::exchange(&first, b"still here").unwrap();
    drop(first);
    cluster.group_of(1, node);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_new_client_that_waits_gets_the_first_group_with_room_on_all_nodes() {
    let mut cluster = started(2);
    for (key, node) in [(10, cluster.leader()), (11, cluster.follower())] {
        let mut open = fill_both(&cluster, node);
        let waits = cluster.connect(key, node);
        let other = 1 - awaited_group(&cluster, node);
        open[other as usize] = None;
        assert_eq!(client::read_line(&waits).unwrap(), other.to_string());
        for elsewhere in ALL.into_iter().filter(|&at| at != node) {
            assert_eq!(cluster.group_of(key, elsewhere), other);
        }
        drop((waits, open));
        wait_free(&cluster, node, 2);
        if key == 10 {
            // The entries of the first two clients expire, so that each group gets one of them
            // again.
            cluster.sleep(EXPIRATION * 2);
        }
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_that_is_served_through_another_node_waits_only_for_its_group() {
    let mut cluster = started(2);
    let (node, elsewhere) = (cluster.follower(), cluster.leader());
    let mut open = fill_both(&cluster, node);
    let waits = cluster.connect(10, node);
    let group = awaited_group(&cluster, node);
    let (served_by, served) = cluster.open(10, elsewhere);
    assert_eq!(served_by, group);
    open[1 - group as usize] = None;
    // The node checks ten times a second whether another group has room.
    cluster.sleep(Duration::from_secs(1));
    open[group as usize] = None;
    assert_eq!(client::read_line(&waits).unwrap(), group.to_string());
    drop((waits, served, open));
    cluster.group_of(10, node);
    cluster.assert_one_group_per_key();
}

/// Without a leader all nodes choose alike, so the client must not move to another group.
#[test]
#[ignore = "takes long, needs root"]
fn without_a_leader_a_client_waits_only_for_its_group() {
    let config = config(2)
        .set("no_quorum", "assign")
        .set("no_quorum_after", 1);
    let mut cluster = TestCluster::new(3, 2, config);
    cluster.start(&ALL);
    let node = cluster.follower();
    let mut open = fill_both(&cluster, node);
    cluster.cut_off(&[node]);
    eventually("the node has noticed", || !cluster.node(node).is_healthy());
    let waits = cluster.connect(10, node);
    let group = awaited_group(&cluster, node);
    open[1 - group as usize] = None;
    cluster.sleep(Duration::from_secs(1));
    assert_eq!(queued(&cluster, node, group), 1);
    open[group as usize] = None;
    assert_eq!(client::read_line(&waits).unwrap(), group.to_string());
    drop((waits, open));
    cluster.heal();
    cluster.group_of(1, node);
    cluster.assert_one_group_per_key();
}
