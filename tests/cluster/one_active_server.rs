//! Node 1 misses changes of a group's status. A missed disable ends its open connections too, and
//! with the strict settings they never reach a second server. `drain_timeout` counts from when the
//! node itself sees the drain.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer};
use crate::support::wait::{eventually, eventually_some};

const ALL: [usize; 3] = [1, 2, 3];
/// Longer than a lease.
const LEASE: Duration = Duration::from_millis(1_700);

/// Group 0 is active. Returns a connection through node 1.
fn started(no_quorum: &str, key: &str, value: impl Into<toml::Value>) -> (TestCluster, TcpStream) {
    let config = ClusterConfig::new(&ALL, 2)
        .set("no_quorum", no_quorum)
        .group_set(0, key, value)
        .group_set(1, "backup", true)
        .with(|settings| settings.udp_ports(&[500]));
    let mut cluster = TestCluster::new(3, 2, config);
    for node in ALL {
        cluster.node_mut(node).env("TCPFFEE_KEY_TYPE", "NONE");
    }
    cluster.start(&ALL);
    cluster.wait_all_voters();
    let (group, stream) = cluster.open(0, 1);
    assert_eq!(group, 0);
    (cluster, stream)
}

fn order(cluster: &TestCluster, command: &str, status: &str) {
    cluster.node(2).subcommand(&[command, "0"]);
    cluster.wait_status(&[2, 3], 0, status);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_was_paused_during_a_switch_relays_no_further_byte() {
    let (cluster, mut stream) = started("refuse", "on_disabled", "reset");
    cluster.node(1).pause();
    order(&cluster, "disable", "Disabled");
    assert_eq!(cluster.open(0, 2).0, 1);
    order(&cluster, "enable", "Up");
    stream.write_all(b"a second writer").unwrap();
    cluster.node(1).resume();
    assert_eq!(client::drain(&stream), (0, StreamEnd::Reset));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_without_a_lease_relays_nothing_and_then_goes_on() {
    let (mut cluster, mut stream) = started("refuse", "on_disabled", "reset");
    let hosts = &cluster.network;
    let server = hosts
        .servers
        .run(|| UdpServer::start("0", network::server(0), &[500]));
    let udp = hosts
        .clients
        .run(|| UdpClient::new(network::client(0), (network::address(1), 500)));
    assert_eq!(udp.ask(), "0");
    cluster.node_mut(1).upgrade();
    client::exchange(&stream, b"after an upgrade").unwrap();
    cluster.cut_off(&[1]);
    cluster.sleep(LEASE);
    let arrived = server.arrivals().len();
    udp.send(ONE_WAY);
    stream.write_all(b"kept\n").unwrap();
    client::expect_silence(&stream);
    assert_eq!(server.arrivals().len(), arrived);
    cluster.sleep(LEASE); // until the leader has released the node's sticks
    cluster.heal();
    assert_eq!(client::read_line(&stream).unwrap(), "kept");
    assert_eq!(udp.ask(), "0");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_missed_disable_resets_the_connections_from_before_it_and_no_later_ones() {
    let (mut cluster, stream) = started("assign", "on_disabled", "reset");
    // Keep the node from serving alone. If it began to between receiving the log and getting its
    // lease, `Fallback::note_return` would take the disable for outdated; see the comment there.
    let patient = cluster.config.clone().set("no_quorum_after", 60);
    cluster.reload(&patient, &ALL);
    cluster.cut_off(&[1]);
    order(&cluster, "disable", "Disabled");
    order(&cluster, "enable", "Up");
    cluster.sleep(LEASE);
    client::exchange(&stream, b"\"assign\" goes on relaying").unwrap();
    cluster.heal();
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
    let (group, later) = cluster.open(0, 1);
    assert_eq!(group, 0, "nobody has connected meanwhile");
    cluster.node_mut(1).upgrade(); // it reads the whole log again
    client::expect_silence(&later);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_returns_resets_connections_whose_client_has_another_group() {
    let (mut cluster, stream) = started("assign", "on_disabled", "reset");
    cluster.cut_off(&[1]);
    order(&cluster, "drain", "Draining");
    assert_eq!(
        cluster.node(2).subcommand(&["sticks", "remove", "*"]).code,
        0
    );
    assert_eq!(cluster.open(0, 2).0, 1);
    cluster.sleep(LEASE);
    cluster.heal();
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_connection_whose_stick_was_removed_outlives_a_lost_lease_and_an_upgrade() {
    let (mut cluster, stream) = started("assign", "on_disabled", "reset");
    let removal = cluster.node(2).subcommand(&["sticks", "remove", "*"]);
    assert_eq!(removal.code, 0);
    order(&cluster, "drain", "Draining");
    cluster.wait_status(&[1], 0, "Draining");
    assert_eq!(cluster.open(0, 2).0, 1);
    cluster.cut_off(&[1]);
    cluster.sleep(LEASE);
    cluster.heal();
    cluster.wait_healthy(&[1]);
    client::expect_silence(&stream);
    cluster.node_mut(1).upgrade();
    cluster.sleep(LEASE); // the new process verifies the sticks of all connections meanwhile
    client::exchange(&stream, b"still at the old server").unwrap();
    order(&cluster, "disable", "Disabled");
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_drain_that_a_node_has_missed_resets_no_connection() {
    let (mut cluster, stream) = started("refuse", "drain_timeout", 3);
    cluster.cut_off(&[1]);
    order(&cluster, "drain", "Draining");
    cluster.sleep(2 * LEASE);
    order(&cluster, "enable", "Up");
    client::exchange(&stream, b"without on_disabled it needs no lease").unwrap();
    cluster.heal();
    cluster.wait_healthy(&[1]);
    cluster.wait_status(&[1], 0, "Up");
    assert_eq!(cluster.open(0, 1).0, 0);
    client::expect_silence(&stream);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_learns_of_a_drain_late_counts_drain_timeout_from_then() {
    let (mut cluster, stream) = started("refuse", "drain_timeout", 3);
    cluster.cut_off(&[1]);
    order(&cluster, "drain", "Draining");
    cluster.sleep(2 * LEASE);
    let returned = Instant::now();
    cluster.heal();
    cluster.wait_status(&[1], 0, "Draining");
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
    assert!(returned.elapsed() >= Duration::from_secs(3));
}

#[test]
#[ignore = "takes long, needs root"]
fn an_upgrade_and_a_reload_keep_the_start_of_a_drain_and_a_new_drain_does_not() {
    let (mut cluster, stream) = started("assign", "drain_timeout", 600);
    let age = |cluster: &TestCluster| {
        eventually_some("node 1 shows the drain", || {
            let (_, groups) = api::get(cluster.node(1).host(), 1, "/api/v1/groups")?;
            groups[0]["draining"]["for_seconds"].as_f64()
        })
    };
    order(&cluster, "drain", "Draining");
    eventually("the drain is 3 s old", || age(&cluster) >= 3.0);
    cluster.node_mut(1).upgrade();
    assert!(age(&cluster) >= 3.0);
    cluster.wait_healthy(&[1]);
    client::exchange(&stream, b"the timeout has not passed").unwrap();
    let shorter = cluster.config.clone().group_set(0, "drain_timeout", 3);
    cluster.reload(&shorter, &[1]);
    assert!(age(&cluster) >= 3.0);
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);

    order(&cluster, "enable", "Up");
    cluster.wait_status(&[1], 0, "Up");
    let again = Instant::now();
    order(&cluster, "drain", "Draining");
    assert!(age(&cluster) < again.elapsed().as_secs_f64() + 1.0);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_lone_nodes_move_loses_against_a_connection_at_another_node() {
    let (mut cluster, _first) = started("assign", "on_disabled", "reset");
    // The log does not show the connection, because a node reports six times per `expiration`.
    let config = cluster.config.clone().set("expiration", 3600);
    cluster.reload(&config.group_set(1, "on_disabled", "reset"), &ALL);
    let (_, kept) = cluster.open(0, 2);
    cluster.cut_off(&[1]);
    cluster
        .node(1)
        .process()
        .log
        .wait("it is alone", |it| it.contains("this node serves alone"));
    let moved = cluster
        .node(1)
        .subcommand(&["sticks", "move", "--close", "*", "1"]);
    let (group, lone) = cluster.open(0, 1);
    assert_eq!(group, 1, "{}", moved.text);
    cluster.heal();
    cluster.wait_healthy(&ALL);
    assert_eq!(client::drain(&lone), (0, StreamEnd::Reset));
    assert_eq!(ALL.map(|node| cluster.open(0, node).0), [0; 3]);
    client::exchange(&kept, b"no cut").unwrap();
}
