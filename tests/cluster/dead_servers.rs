//! The server of a group dies: its clients get another group, unless a connection of theirs still
//! works.

use std::time::Duration;

use crate::support::cluster::{ClusterConfig, ConnectionResult, TestCluster};
use crate::support::{client, eventually};

const ALL: [usize; 3] = [1, 2, 3];
/// The group whose server dies.
const DIES: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(15);

/// A cluster with a health check for [`DIES`], and some clients of that group.
fn cluster_with_clients(count: usize) -> (TestCluster, Vec<u32>) {
    let check = "port = 5280\ninterval = 0.5\ntimeout = 0.5\nfall = 2\nrise = 2";
    let config = ClusterConfig::new(&ALL, 3)
        .set("expiration", 3_600)
        .set("connect_timeout", 2)
        .with(|settings| settings.check(DIES, check));
    let mut cluster = TestCluster::new(3, 3, config);
    cluster.start(&ALL);
    cluster.wait_all_voters();
    let clients = cluster.clients_of(DIES, count);
    (cluster, clients)
}

/// The one group that all connections got.
fn only_group(results: &[ConnectionResult]) -> u32 {
    let groups: Vec<_> = results.iter().map(ConnectionResult::group).collect();
    let first = groups[0].unwrap_or_else(|| panic!("no group: {}", results[0]));
    assert!(
        groups.iter().all(|group| *group == Some(first)),
        "{groups:?}"
    );
    first
}

#[test]
#[ignore = "needs root"]
fn clients_of_a_dead_server_get_one_other_group_on_all_nodes_at_once() {
    let (mut cluster, clients) = cluster_with_clients(4);
    cluster.stop_server(DIES);
    for (turn, key) in clients.into_iter().enumerate() {
        // An FTP client opens its second connection at once, mostly through the same node.
        let nodes = match turn % 2 {
            0 => [1, 1, 1],
            _ => ALL,
        };
        let group = only_group(&cluster.ask(key, &nodes, TIMEOUT));
        assert_ne!(group, DIES, "client {key}");
        let everywhere = only_group(&cluster.ask(key, &ALL, TIMEOUT));
        assert_eq!(everywhere, group, "client {key}");
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "needs root"]
fn a_client_with_a_working_connection_stays_with_its_dead_server() {
    let (mut cluster, clients) = cluster_with_clients(2);
    let [connected, idle] = clients[..] else {
        panic!("{clients:?}");
    };
    let (_, stream) = cluster.open(connected, 2);
    cluster.stop_server(DIES);
    let other = cluster.group_of(idle, 3);
    assert_ne!(other, DIES);
    for node in ALL {
        assert_eq!(cluster.group_of(idle, node), other);
    }
    let refused = cluster.ask(connected, &[1], TIMEOUT)[0];
    assert_eq!(
        refused.group(),
        None,
        "its connection is on the second node"
    );
    client::exchange(&stream, b"still here").expect("the connection still works");
    drop(stream);
    eventually("the client gets another group", || {
        cluster.ask(connected, &[1], TIMEOUT)[0].group().is_some()
    });
}
