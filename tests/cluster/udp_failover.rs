//! The table of docs/UDP.md, over real links, on one node and on three: what happens to each kind of
//! traffic when its server refuses, is silent, fails its check, is drained, or is replaced.

use std::time::{Duration, Instant};

use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::eventually;
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer};

const QUESTIONS: u16 = 53;
const LOGS: u16 = 514;
const GAME: u16 = 7000;
/// Each client has an idle session here, on another node if there is one.
const IDLE: u16 = 5060;
const PORTS: [u16; 4] = [QUESTIONS, LOGS, GAME, IDLE];
/// Longer than any rule waits for an answer.
const STAYS_FOR: Duration = Duration::from_secs(4);

/// Three clients of server 0, one for each kind of traffic. Group 1 is its backup.
struct Scene {
    cluster: TestCluster,
    config: ClusterConfig,
    nodes: &'static [usize],
    servers: Vec<UdpServer>,
    sender: UdpClient,
    player: UdpClient,
    idle: Vec<UdpClient>,
    sent: u32,
}

fn session(cluster: &TestCluster, key: u32, node: usize, port: u16) -> UdpClient {
    let connect = move || UdpClient::new(network::client(key), (network::address(node), port));
    cluster.network.clients.run(connect)
}

impl Scene {
    fn on_one_node_and_on_three(check: &str, body: impl Fn(&mut Scene)) {
        for nodes in [&[1][..], &[1, 2, 3]] {
            let check = format!("interval = 1\nfall = 2\n{check}");
            let config = ClusterConfig::new(if nodes.len() > 1 { nodes } else { &[] }, 2)
                .set("expiration", 600)
                .group_set(1, "backup", true)
                .with(|it| it.udp_ports(&PORTS).check(0, &check));
            let mut cluster = TestCluster::new(nodes.len(), 2, config.clone());
            let start = |it: u32| UdpServer::start(&it.to_string(), network::server(it), &PORTS);
            let servers = cluster
                .network
                .servers
                .run(move || (0..3).map(start).collect());
            cluster.start(nodes);
            let idle = (0..3).map(|key| session(&cluster, key, nodes.len(), IDLE));
            let mut scene = Scene {
                idle: idle.collect(),
                sender: session(&cluster, 1, 1, LOGS),
                player: session(&cluster, 2, 1, GAME),
                sent: 0,
                cluster,
                config,
                nodes,
                servers,
            };
            assert!(scene.idle.iter().all(|it| it.ask() == "0"));
            scene.await_servers(["0"; 3]);
            body(&mut scene);
            for number in 1..=scene.sent {
                let copies = scene.servers.iter().map(|it| it.count(&log_line(number)));
                assert!(
                    copies.sum::<usize>() <= 1,
                    "datagram {number} arrived twice"
                );
            }
        }
    }

    /// The servers of a question, of the one-way stream and of the two-way stream; `-` for none.
    fn servers_now(&mut self) -> [String; 3] {
        self.sent += 1;
        let line = log_line(self.sent);
        self.sender.send(&line);
        let answer = session(&self.cluster, 0, 1, QUESTIONS).try_ask();
        let game = self.player.try_ask();
        self.cluster.sleep(Duration::from_millis(50));
        let collector = (0..).zip(&self.servers).find(|(_, it)| it.count(&line) > 0);
        let collector = collector.map(|(at, _)| (at + 3 - self.servers.len()).to_string());
        [answer, collector, game].map(|name| name.unwrap_or_else(|| "-".to_owned()))
    }

    fn await_servers(&mut self, expected: [&str; 3]) {
        eventually(&format!("the servers are {expected:?}"), || {
            self.servers_now() == expected
        });
    }

    /// The traffic goes on until the verdict, and has to reach these servers within 5 s of it.
    fn await_servers_after_verdict(&mut self, expected: [&str; 3]) {
        eventually("the verdict", || {
            self.servers_now();
            let status = api::group_status(self.cluster.network.node(1), 1, 0);
            status.as_deref() == Some("Draining")
        });
        let verdict = Instant::now();
        self.await_servers(expected);
        let took = verdict.elapsed();
        println!(
            "{} nodes: served {took:?} after the verdict",
            self.nodes.len()
        );
        assert!(took < Duration::from_secs(5), "{took:?}");
    }

    /// Nothing reaches another server, and both streams keep their ports.
    fn assert_all_stay(&mut self) {
        let since = Instant::now();
        while since.elapsed() < STAYS_FOR {
            self.servers_now();
        }
        assert_eq!(self.servers[1].arrivals(), []);
        let arrivals = self.servers[0].arrivals();
        let lines: Vec<_> = arrivals
            .iter()
            .filter(|(_, it)| it.starts_with(ONE_WAY))
            .collect();
        assert!(lines.len() + 1 >= self.sent as usize && lines.iter().all(|it| it.0 == lines[0].0));
        assert!(
            !self
                .cluster
                .node(1)
                .process()
                .log
                .text()
                .contains("end=target_lost")
        );
    }
}

fn log_line(number: u32) -> Vec<u8> {
    [ONE_WAY, &number.to_be_bytes()].concat()
}

const TCP_CHECK: &str = "port = 5280";
const UDP_CHECK: &str = "protocol = 'udp'\nport = 5060\nsteps = [{ send = 'x' }, { expect = 'x' }]";

#[test]
#[ignore = "takes long, needs root"]
fn all_leave_a_server_that_has_crashed() {
    Scene::on_one_node_and_on_three(TCP_CHECK, |scene| {
        scene.servers.remove(0);
        scene.cluster.stop_server(0);
        scene.await_servers_after_verdict(["1"; 3]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn all_leave_a_server_that_has_lost_power() {
    for check in [TCP_CHECK, UDP_CHECK] {
        Scene::on_one_node_and_on_three(check, |scene| {
            for &node in scene.nodes {
                scene.cluster.network.cut_from_server(node, 0);
            }
            scene.await_servers_after_verdict(["1"; 3]);
            assert_eq!(scene.idle[0].ask(), "1");
        });
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_that_need_answers_leave_a_frozen_server_and_a_sender_stays() {
    Scene::on_one_node_and_on_three(UDP_CHECK, |scene| {
        scene.servers[0].freeze();
        scene.await_servers_after_verdict(["1", "0", "1"]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn all_stay_with_a_silent_server_that_passes_its_check() {
    Scene::on_one_node_and_on_three(TCP_CHECK, |scene| {
        scene.servers[0].freeze();
        scene.assert_all_stay();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn all_stay_with_a_server_that_only_fails_its_check() {
    Scene::on_one_node_and_on_three(TCP_CHECK, |scene| {
        scene.cluster.stop_server(0);
        scene.await_servers_after_verdict(["0"; 3]);
        scene.assert_all_stay();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn all_stay_in_a_drained_group_and_only_the_answered_stream_in_a_disabled_one() {
    Scene::on_one_node_and_on_three(TCP_CHECK, |scene| {
        scene.cluster.drain(0, true);
        scene.assert_all_stay();
        scene.cluster.disable(0);
        scene.await_servers(["1", "1", "0"]);
        scene.servers[0].freeze();
        scene.await_servers(["1"; 3]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn all_follow_a_new_address_unless_the_old_one_still_answers_them() {
    Scene::on_one_node_and_on_three(TCP_CHECK, |scene| {
        let config = scene
            .config
            .clone()
            .with(|it| it.group(0, network::server(2)));
        scene.cluster.reload(&config, scene.nodes);
        scene.await_servers(["2", "2", "0"]);
        scene.servers[0].freeze();
        scene.await_servers(["2"; 3]);
    });
}
