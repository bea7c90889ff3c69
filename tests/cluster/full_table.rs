//! A full stick table with `stick_table_full = "evict"`.

use std::net::Shutdown;
use std::time::Duration;

use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::{client, eventually};

const ALL: [usize; 3] = [1, 2, 3];
/// Clients that have come back at least once.
const KNOWN: std::ops::Range<u32> = 0..10;

#[test]
#[ignore = "needs root"]
fn a_full_table_evicts_neither_returning_clients_nor_open_connections() {
    let config = ClusterConfig::new(&ALL, 4)
        .set("expiration", 3_600)
        .set("stick_table_full", "evict")
        .set("stick_table_max_entries", 20);
    let mut cluster = TestCluster::started_with(config, 3);
    cluster.wait_all_voters();
    let known: Vec<u32> = KNOWN.map(|key| cluster.group_of(key, 1)).collect();
    for node in ALL {
        for (key, group) in KNOWN.zip(&known) {
            assert_eq!(cluster.group_of(key, node), *group);
        }
    }
    // This client came only once, and its connection stays open.
    let (group, open) = cluster.open(50, 2);
    for new_client in 100..160 {
        cluster.group_of(new_client, ALL[new_client as usize % 3]);
    }
    for (key, group) in KNOWN.zip(&known) {
        assert_eq!(cluster.group_of(key, 3), *group, "client {key}");
    }
    for node in ALL {
        assert_eq!(cluster.open(50, node).0, group);
    }
    client::exchange(&open, b"still here").expect("the connection still works");
    for node in ALL {
        eventually("no node has more entries than allowed", || {
            cluster.node(node).entries() <= 20
        });
    }
}

#[test]
#[ignore = "needs root"]
fn scans_evict_no_regular_client() {
    let config = ClusterConfig::new(&ALL, 4)
        .set("expiration", 3_600)
        .set("stick_table_max_entries", 20);
    let mut cluster = TestCluster::started_with(config, 3);
    cluster.wait_all_voters();
    let talk = |cluster: &TestCluster, key: u32, node| {
        let (_, stream) = cluster.open(key, node);
        client::exchange(&stream, b"hello").expect("the server answers");
        stream.shutdown(Shutdown::Write).expect("it is open");
        client::read_to_end(&stream).expect("it ends in order");
    };
    let assert_all_known = |cluster: &TestCluster| {
        let listed = cluster.node(3).subcommand(&["sticks"]).text;
        for key in KNOWN {
            let address = network::client(key).to_string();
            assert!(
                listed.split_whitespace().any(|it| it == address),
                "{address} in {listed}"
            );
        }
    };
    KNOWN.for_each(|key| talk(&cluster, key, 1));
    for scanner in 100..160 {
        let node = ALL[scanner as usize % 3];
        assert_eq!(
            cluster.group_of(scanner, node),
            cluster.group_of(scanner, node)
        );
    }
    assert_all_known(&cluster);
    cluster.sleep(Duration::from_millis(1_200));
    KNOWN.for_each(|key| talk(&cluster, key, 2));
    for scanner in (200..260).flat_map(|it| [it, it]) {
        talk(&cluster, scanner, ALL[scanner as usize % 3]);
    }
    assert_all_known(&cluster);
}
