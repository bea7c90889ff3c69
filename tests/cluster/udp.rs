//! A client has one server for TCP and UDP on all nodes, whether or not the server answers.

use std::time::{Duration, Instant};

use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::eventually;
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer, WHO};
use crate::support::wait::eventually_some;

const ALL: [usize; 3] = [1, 2, 3];
const PORTS: [u16; 2] = [500, 4500];

fn config() -> ClusterConfig {
    let config = ClusterConfig::new(&ALL, 4).set("balance", "round-robin");
    config.with(|settings| settings.udp_ports(&PORTS))
}

/// UDP servers for the groups, named by their numbers.
fn servers(cluster: &TestCluster) -> Vec<UdpServer> {
    let start = |group: u32| UdpServer::start(&group.to_string(), network::server(group), &PORTS);
    cluster
        .network
        .servers
        .run(move || (0..4).map(start).collect())
}

fn client(cluster: &TestCluster, key: u32, node: usize) -> UdpClient {
    let to = (network::address(node), PORTS[node % 2]);
    cluster
        .network
        .clients
        .run(move || UdpClient::new(network::client(key), to))
}

#[test]
#[ignore = "takes long, needs root"]
fn first_datagrams_at_all_nodes_reach_one_server_and_sessions_outlive_the_leader() {
    let mut cluster = TestCluster::started_with(config(), 3);
    let mut running = servers(&cluster);
    // Use each path once with other clients, so that ARP has resolved all addresses. Otherwise the
    // kernel can send a later datagram ahead of one that has waited for the ARP reply.
    for node in ALL {
        let mut groups = [200, 201, 202, 203].map(|key| cluster.group_of(key, node));
        groups.sort_unstable();
        assert_eq!(groups, [0, 1, 2, 3]);
    }
    let mut open = Vec::new();
    for key in 0..30 {
        let sessions = ALL.map(|node| client(&cluster, key, node));
        for datagram in [b"1", b"2", WHO] {
            sessions.iter().for_each(|session| session.send(datagram));
        }
        let group = cluster.group_of(key, 1).to_string();
        for (node, session) in ALL.into_iter().zip(&sessions) {
            for expected in ["1", "2", &group] {
                assert_eq!(
                    session.try_receive(),
                    Some(expected.into()),
                    "client {key} at node {node}; the servers have {:?} of {} datagrams",
                    Vec::from_iter(running.iter().map(|it| it.arrivals().len())),
                    9 * (key + 1)
                );
            }
        }
        open.push((group, sessions));
    }
    let (leader, other) = (cluster.leader(), cluster.follower());
    cluster.kill(&[leader]);
    for (key, (group, sessions)) in (0..).zip(&open) {
        assert_eq!(&sessions[other - 1].ask(), group);
        assert_eq!(&client(&cluster, key, other).ask(), group);
    }
    // New clients of a server that refuses are moved by the log.
    running.remove(0);
    for key in 100..105 {
        let group = client(&cluster, key, other).ask();
        assert_eq!(group, cluster.group_of(key, other).to_string());
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn one_way_clients_keep_one_server_beyond_expiration_and_then_expire() {
    let config = config().set("expiration", 3).set("udp_timeout", 2);
    let cluster = TestCluster::started_with(config, 3);
    let servers = servers(&cluster);
    let datagram = |key: u32| [ONE_WAY, &key.to_be_bytes()].concat();
    let (mut sessions, mut sent) = (Vec::new(), 0);
    // The last node sees the clients when their first entries would have expired.
    for (node, length_ms) in [(1, 300), (2, 4_000), (3, 300)] {
        let keys = (0..7).map(|key| (key + node as u32) % 7);
        sessions.extend(keys.map(|key| (key, client(&cluster, key, node))));
        let end = Instant::now() + Duration::from_millis(length_ms);
        while Instant::now() < end {
            sessions
                .iter()
                .for_each(|(key, session)| session.send(&datagram(*key)));
            sent += sessions.len();
            cluster.sleep(Duration::from_millis(50));
        }
    }
    // A first answer after all that time.
    sessions[0].1.ask();
    eventually("all datagrams have arrived", || {
        servers.iter().map(|it| it.arrivals().len()).sum::<usize>() == sent + 1
    });
    for key in 0..7 {
        let has_it = |it: &&UdpServer| it.arrivals().iter().any(|(_, got)| *got == datagram(key));
        assert_eq!(
            servers.iter().filter(has_it).count(),
            1,
            "servers of client {key}"
        );
    }
    let sockets: usize = servers.iter().map(|it| it.senders().len()).sum();
    assert_eq!(
        sockets,
        sessions.len(),
        "each session has kept its source port"
    );
    eventually("the unanswered clients are gone", || {
        cluster.node(1).entries() <= 1
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn sessions_go_on_through_upgrades_of_all_nodes() {
    let mut cluster = TestCluster::started_with(config(), 3);
    let servers = servers(&cluster);
    let answered = ALL.map(|node| client(&cluster, 0, node));
    let groups = answered.each_ref().map(UdpClient::ask);
    let unanswered = ALL.map(|node| client(&cluster, 1, node));
    unanswered.iter().for_each(|it| it.send(ONE_WAY));
    for node in ALL {
        cluster.node_mut(node).upgrade();
    }
    assert_eq!(answered.each_ref().map(UdpClient::ask), groups);
    let group = cluster.group_of(1, 1).to_string();
    assert!(unanswered.iter().all(|it| it.ask() == group));
    let senders: usize = servers.iter().map(|it| it.senders().len()).sum();
    assert_eq!(senders, 6);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_check_with_steps_on_a_mapped_range_keeps_its_verdict_through_upgrades() {
    let check = "protocol = 'udp'\ninterval = 0.5\nsteps = [{ send = 'who' }, { expect = 'good' }]";
    let ip = network::server(0);
    let portmap = format!("'5280-5281' = '{ip}:5280-5281'\n'udp/500-501' = '{ip}:600-601'");
    let config = ClusterConfig::new(&ALL, 1)
        .group_set(0, "portmap", portmap.parse::<toml::Table>().unwrap())
        .with(|settings| settings.udp_ports(&[500, 501]).check(0, check));
    let mut cluster = TestCluster::new(3, 1, config);
    let serve = |cluster: &TestCluster, name: &'static str| {
        cluster
            .network
            .servers
            .run(move || UdpServer::start(name, ip, &[600, 601]))
    };
    let good = serve(&cluster, "good");
    cluster.start(&ALL);
    drop(good);
    let wrong = serve(&cluster, "wrong");
    cluster.wait_status(&ALL, 0, "Draining");
    for node in ALL {
        cluster.node_mut(node).upgrade();
        let status = api::group_status(cluster.network.node(node), node, 0);
        assert_eq!(status.as_deref(), Some("Draining"));
    }
    drop(wrong);
    let _good = serve(&cluster, "good");
    cluster.wait_status(&ALL, 0, "Up");
    assert_eq!(client(&cluster, 0, 2).ask(), "good");
}

#[test]
#[ignore = "takes long, needs root"]
fn senders_keep_their_collector_after_a_pause_on_another_node_and_after_a_crash_of_all() {
    let config = config().set("expiration", 600).set("udp_timeout", 0.5);
    let mut cluster = TestCluster::started_with(config, 3);
    let servers = servers(&cluster);
    let export = |cluster: &TestCluster, round: u8| {
        let mut collectors = [0; 8];
        for key in (0..8).map(|key| (key + round) % 8) {
            let datagram = [ONE_WAY, &[key, round]].concat();
            client(cluster, key.into(), usize::from(round) + 1).send(&datagram);
            let collector = || servers.iter().position(|it| it.count(&datagram) == 1);
            collectors[usize::from(key)] = eventually_some("it arrives", collector);
        }
        cluster.sleep(Duration::from_secs(2));
        collectors
    };
    let first = export(&cluster, 0);
    assert_eq!(export(&cluster, 1), first);
    cluster.kill(&ALL);
    cluster.start(&ALL);
    assert_eq!(export(&cluster, 2), first);
}
