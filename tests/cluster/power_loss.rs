//! A server loses power: no reset, no ICMP. Its clients leave it soon, and lose nothing if it is only
//! away for a while.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::wait::{eventually_some, holds_within};

const CONNECT_TIMEOUT_S: u32 = 4;
/// Longer than a silent server can hold its clients.
const PROBING: Duration = Duration::from_secs(4);

/// One node alone, or a cluster. Group 0 gets all clients while it is Up.
fn started(nodes: &[usize], change: impl FnOnce(ClusterConfig) -> ClusterConfig) -> TestCluster {
    let config = ClusterConfig::new(if nodes.len() > 1 { nodes } else { &[] }, 2)
        .set("connect_timeout", CONNECT_TIMEOUT_S)
        .group_set(1, "backup", true)
        .with(|it| {
            it.udp_ports(&[500])
                .check(0, "port = 5280\ninterval = 1\nfall = 2\nrise = 1")
        });
    let mut cluster = TestCluster::new(nodes.len(), 2, change(config));
    cluster.start(nodes);
    cluster
}

fn open(cluster: &TestCluster, key: u32) -> TcpStream {
    let (group, stream) = cluster.open(key, 1);
    assert_eq!(group, 0);
    stream
}

fn power_off(cluster: &TestCluster) {
    for node in cluster.running_nodes() {
        cluster.network.cut_from_server(node, 0);
    }
}

/// The group of a client that connects until it is served.
pub(super) fn served(cluster: &TestCluster, key: u32, node: usize) -> String {
    let to = (network::address(node), 5280).into();
    eventually_some("the client is served", || {
        let connect = move || client::connect(network::client(key).into(), to);
        client::read_line(&cluster.network.clients.run(connect).ok()?).ok()
    })
}

/// Sends without reading, until the server has no room left.
fn stall(mut stream: &TcpStream) {
    stream
        .set_write_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    assert!((0..2_000).any(|_| stream.write(&[0; 65_536]).is_err()));
}

#[test]
#[ignore = "takes long, needs root"]
fn every_client_is_served_within_connect_timeout_and_two_seconds_of_the_verdict() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        // Dead connections use up both limits.
        let cluster = started(nodes, |config| {
            config
                .set("max_connections_per_client", 1)
                .group_set(0, "max_connections", 5)
        });
        let [idle, mut waits, closed, stalled] = [0, 1, 2, 3].map(|key| open(&cluster, key));
        stall(&stalled);
        let hosts = &cluster.network;
        let _server = hosts
            .servers
            .run(|| UdpServer::start("0", network::server(0), &[500]));
        let udp = hosts
            .clients
            .run(|| UdpClient::new(network::client(4), (network::address(1), 500)));
        assert_eq!(udp.ask(), "0");
        power_off(&cluster);
        waits.write_all(b"anybody there?").unwrap();
        drop(closed);
        cluster.wait_status(nodes, 0, "Draining");
        let verdict = Instant::now();
        let groups = crate::support::fleet::parallel(5, 5, |key| {
            served(&cluster, key, nodes[key as usize % nodes.len()])
        });
        let took = verdict.elapsed();
        println!("{} nodes: served {took:?} after the verdict", nodes.len());
        assert_eq!(groups, ["1"; 5]);
        assert!(
            took.as_secs() < u64::from(CONNECT_TIMEOUT_S + 2),
            "{took:?}"
        );
        for left_behind in [idle, waits] {
            assert_eq!(client::drain(&left_behind).1, StreamEnd::Reset);
        }
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_leave_a_server_that_has_died_during_a_drain_when_the_drain_ends() {
    let cluster = started(&[1], |it| it.set("connect_timeout", 1));
    let (idle, proxy) = (open(&cluster, 0), cluster.node(1).process());
    assert_eq!(proxy.subcommand(&["drain", "0"]).code, 0);
    power_off(&cluster);
    proxy
        .log
        .wait("the verdict", |line| line.contains("has failed"));
    assert_eq!(proxy.subcommand(&["enable", "0"]).code, 0);
    assert_eq!(served(&cluster, 0, 1), "1");
    assert_eq!(client::drain(&idle).1, StreamEnd::Reset);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_that_waits_keeps_its_connection_and_its_server_through_an_outage() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        let mut cluster = started(nodes, |it| {
            it.set("expiration", 3).set("connect_timeout", 1)
        });
        let stream = open(&cluster, 0);
        power_off(&cluster);
        cluster.wait_status(nodes, 0, "Draining");
        cluster.node_mut(1).upgrade();
        let has_expired = || cluster.node(1).entries() == 0;
        assert!(!holds_within(PROBING + Duration::from_secs(2), has_expired));
        // The host is back, and serves its connections. But it takes no new ones, and fails its check.
        cluster.stop_server(0);
        for &node in nodes {
            cluster.network.heal_to_server(node, 0);
        }
        client::exchange(&stream, b"still here").unwrap();
        stall(&stream); // now the kernel sends no probes
        cluster.sleep(PROBING);
        assert_eq!(cluster.ask(0, &[1], PROBING)[0].group(), None, "it stays");
        assert!(stream.take_error().unwrap().is_none());
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_group_without_checks_keeps_its_clients() {
    let mut cluster =
        TestCluster::new(1, 2, ClusterConfig::standalone(2).set("connect_timeout", 3));
    cluster.start(&[1]);
    let stream = open(&cluster, 0);
    power_off(&cluster);
    assert_eq!(cluster.ask(0, &[1], PROBING)[0].group(), None);
    cluster.network.heal_to_server(1, 0);
    client::exchange(&stream, b"still here").unwrap();
}
