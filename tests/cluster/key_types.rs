//! Other ways to tell what a client is, on three nodes.

use std::io::Write;

use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::{Traffic, client, eventually};

const ALL: [usize; 3] = [1, 2, 3];

fn started(key_type: &str, config: ClusterConfig) -> TestCluster {
    let mut cluster = TestCluster::new(3, 4, config);
    for node in ALL {
        let node = cluster.node_mut(node);
        node.env("TCPFFEE_KEY_TYPE", key_type);
        node.env("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_START", "0");
        node.env("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_END", "1");
    }
    cluster.start(&ALL);
    cluster
}

fn server_after(cluster: &TestCluster, key: u32, node: usize, message: &[u8]) -> String {
    let mut stream = cluster.connect(key, node);
    stream.write_all(message).unwrap();
    client::read_line(&stream).unwrap()
}

#[test]
#[ignore = "takes long, needs root"]
fn a_slice_has_one_server_from_any_address_on_any_node() {
    let cluster = started(
        "FIRST_MESSAGE_SLICE",
        ClusterConfig::new(&ALL, 4).set("expiration", 120),
    );
    for slice in 0..8 {
        let servers = ALL.map(|node| server_after(&cluster, node as u32, node, &[slice]));
        assert!(servers.iter().all(|it| *it == servers[0]), "{servers:?}");
    }
    eventually("each slice has an entry", || cluster.node(1).entries() == 8);
}

#[test]
#[ignore = "takes long, needs root"]
fn all_nodes_have_one_active_server_and_none_returns_to_the_former() {
    let mut cluster = started("NONE", ClusterConfig::new(&ALL, 4));
    let active = |cluster: &mut TestCluster| {
        let groups = ALL.map(|node| cluster.group_of(node as u32, node));
        assert_eq!(groups, [groups[0]; 3]);
        groups[0]
    };
    let first = active(&mut cluster);
    cluster.disable(first);
    let second = active(&mut cluster);
    assert_ne!(first, second);
    cluster.enable(first);
    cluster.kill(&ALL);
    cluster.start(&ALL);
    assert_eq!(active(&mut cluster), second);
}

#[test]
#[ignore = "takes long, needs root"]
fn optional_headers_and_the_idle_timeout_of_a_client_work_on_every_node() {
    let config = ClusterConfig::new(&ALL, 4)
        .set("idle_timeout", 2)
        .set("idle_timeout_scope", "client");
    let cluster = started(
        "IP",
        config.set("accept_proxy_optional_from", network::client(9).to_string()),
    );
    let mut traffic = Traffic::new();
    let controls = ALL.map(|node| {
        let (group, data) = cluster.open(0, node);
        traffic.spawn(move || {
            client::exchange(&data, b"data").unwrap();
            crate::support::traffic::rest();
        });
        let header = format!("PROXY TCP4 {} 192.0.2.1 4000 21\r\n", network::client(0));
        assert_eq!(
            server_after(&cluster, 9, node, header.as_bytes()),
            group.to_string()
        );
        cluster.open(0, node).1
    });
    assert_eq!(
        client::drain(&cluster.open(9, 1).1).1,
        client::StreamEnd::Reset
    );
    for control in controls {
        client::exchange(&control, b"still here").unwrap();
    }
    traffic.finish();
}
