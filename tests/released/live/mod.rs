//! A release hands its open connections and sessions over to this version.
//!
//! `TESTS_RELEASED` is the path of its program; `.ci/released` builds each release and runs these tests.

mod commands; // this version's commands reach a running release
mod going_back; // from this version to the release
mod messages; // records what the release sends
mod refused; // for releases that are too old
mod services; // upgrades with named services

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::stream_ends::{self, LARGE, Leaving, PAUSE, Rig, SMALL, Transfer, Way};
use crate::support::bulk::Pattern;
use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster, network};
use crate::support::proxy::binary;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{Traffic, cannot_run, client, eventually, netns};

const GROUPS: u32 = 4;
const DRAINED: u32 = 3;
const UDP_PORT: u16 = 500;

fn released_program() -> PathBuf {
    let path = std::env::var_os("TESTS_RELEASED");
    let path = path.unwrap_or_else(|| cannot_run("TESTS_RELEASED is not set; see `.ci/released`"));
    std::fs::canonicalize(path).expect("TESTS_RELEASED names a file")
}

fn running_program(cluster: &TestCluster, node: usize) -> PathBuf {
    let pid = cluster.node(node).process().pid();
    std::fs::read_link(format!("/proc/{pid}/exe")).unwrap()
}

/// A client with a TCP connection and a UDP session.
struct OpenClient {
    group: u32,
    stream: TcpStream,
    session: UdpClient,
    pattern: Pattern,
}

impl OpenClient {
    fn new(cluster: &TestCluster, key: u32, node: usize) -> OpenClient {
        let (group, stream) = cluster.open(key, node);
        let (from, to) = (network::client(key), (network::address(node), UDP_PORT));
        let mut client = OpenClient {
            group,
            stream,
            session: cluster
                .network
                .clients
                .run(move || UdpClient::new(from, to)),
            pattern: Pattern::new(key.into()),
        };
        client.exchange();
        client
    }

    /// Nothing is sent again, so one lost datagram fails the test.
    fn exchange(&mut self) {
        client::exchange(&self.stream, self.pattern.take(60_000)).unwrap();
        assert_eq!(self.session.ask(), self.group.to_string());
    }
}

/// Starts the program `from` on all nodes, and replaces it by `to` on one after the other, while clients
/// use all of them.
fn upgrade_under_load(config: ClusterConfig, nodes: &[usize], [from, to]: [&Path; 2]) {
    let config = config
        .set("expiration", 600)
        .set("udp_timeout", 600)
        .with(|settings| {
            settings
                .udp_ports(&[UDP_PORT])
                .check(0, "port = 5280\ninterval = 1")
        });
    let mut cluster = TestCluster::new(nodes.len(), GROUPS, config);
    let start =
        |group: u32| UdpServer::start(&group.to_string(), network::server(group), &[UDP_PORT]);
    let servers: Vec<_> = cluster
        .network
        .servers
        .run(move || (0..GROUPS).map(start).collect());
    for &node in nodes {
        cluster.node_mut(node).install(from);
    }
    cluster.start(nodes);

    let (mut traffic, mut idle) = (Traffic::new(), Vec::new());
    for (key, &node) in (1_000..).step_by(2).zip(nodes) {
        let mut busy = OpenClient::new(&cluster, key, node);
        traffic.spawn(move || busy.exchange());
        idle.push(OpenClient::new(&cluster, key + 1, node));
    }
    let senders = || servers.iter().map(UdpServer::senders).collect::<Vec<_>>();
    let senders_before = senders();
    let mut load = ClientLoad::new(300, nodes);
    load.timeout = Duration::from_secs(20);
    cluster.start_clients(load);
    cluster.wait_rounds(0);
    let drain = cluster
        .node(1)
        .installed_subcommand(&["drain", &DRAINED.to_string()]);
    assert_eq!(drain.code, 0, "{}", drain.text);

    let mut new_keys = 2_000..;
    for &node in nodes {
        assert_eq!(
            running_program(&cluster, node),
            from.canonicalize().unwrap()
        );
        cluster.node_mut(node).install(to);
        print!("{}", cluster.node_mut(node).upgrade());
        assert_eq!(running_program(&cluster, node), to.canonicalize().unwrap());
        cluster.wait_healthy(nodes);
        cluster.wait_status(nodes, DRAINED, "Draining");
        // Old and new nodes agree on the clients that either of them assigns.
        for (&first, key) in nodes.iter().zip(&mut new_keys) {
            let group = cluster.group_of(key, first);
            for &other in nodes {
                assert_eq!(cluster.group_of(key, other), group);
            }
        }
        let before = traffic.exchanges();
        eventually("the traffic goes on", || traffic.exchanges() > before + 10);
    }
    cluster.wait_rounds(1);
    traffic.finish();
    idle.iter_mut().for_each(OpenClient::exchange);
    assert_eq!(senders(), senders_before, "sessions keep their sockets");
    cluster.assert_one_group_per_key();
    let results = cluster.history().results;
    let unserved: Vec<_> = results.iter().filter(|it| !it.is_served()).collect();
    assert!(unserved.is_empty(), "{unserved:?}");
}

#[test]
#[ignore = "needs root and the released program"]
fn a_standalone_node_is_upgraded_and_cuts_nothing() {
    upgrade_under_load(
        ClusterConfig::standalone(GROUPS),
        &[1],
        [&released_program(), binary()],
    );
}

#[test]
#[ignore = "needs root and the released program"]
fn a_cluster_is_upgraded_node_by_node_and_cuts_nothing() {
    let nodes = [1, 2, 3];
    upgrade_under_load(
        ClusterConfig::new(&nodes, GROUPS),
        &nodes,
        [&released_program(), binary()],
    );
}

#[test]
#[ignore = "needs the released program, and root"]
fn a_stream_that_the_release_has_begun_outlasts_a_pause() {
    netns::in_new_namespace(|| {
        stream_ends::shorten_timers();
        // The release would give up 5 s after its first probe, so the upgrade comes first.
        let mut rig = Rig::of_program(&released_program(), |it, _| it.set("tcp_keepalive", 10));
        let transfers = [Way::Download, Way::Upload]
            .map(|way| [SMALL, LARGE].map(|size| rig.transfer(way, size, Leaving::Closes)));
        let open = [Way::Download, Way::Upload].map(|way| rig.connect(way));
        rig.proxy.state().install(binary());
        rig.proxy.upgrade();
        let cut = open.map(|ends| Transfer::start(ends, LARGE, Leaving::ClosesWithUnreadInput));
        std::thread::sleep(2 * PAUSE);
        let all = transfers.iter().flatten().chain(&cut);
        all.for_each(Transfer::expect_whole);
    });
}
