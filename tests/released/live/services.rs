//! A release that has services hands their connections and sessions over to this version, by an
//! upgrade and by an evacuation. Groups are renumbered first, so their numbers are not their stick ids.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, recv};

use super::{OpenClient, released_program, running_program};
use crate::support::bulk::Pattern;
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::proxy::{binary, subcommand};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{Traffic, eventually};

const SERVERS: u32 = 3;
const VIRTUAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);

/// The ports of the services, for TCP and UDP. The servers use the first one.
const TOP_LEVEL: u16 = 5280;
const PORTS: [u16; 5] = [TOP_LEVEL, 5290, 5291, 5292, 5293];

const SERVICES: &str = r#"
[services.users]
ports = 5290
udp_ports = 5290
groups.alder.portmap = "10.77.0.100:5280"
groups.birch.portmap = "10.77.0.101:5280"
[services.names]
ports = 5291
udp_ports = 5291
key = { regex = 'user=(\w+);' }
servers = ["10.77.0.101:5280", "10.77.0.102:5280"]
[services.writer]
ports = 5292
udp_ports = 5292
key = "everybody"
servers = ["10.77.0.100:5280", "10.77.0.102:5280"]
[services.readers]
ports = 5293
udp_ports = 5293
sticky = false
servers = ["10.77.0.101:5280"]
"#;

/// A client of one service.
struct Client {
    key: u32,
    port: u16,
    open: OpenClient,
}

/// Nodes that begin with the release, and their clients.
struct Scene {
    cluster: TestCluster,
    nodes: Vec<usize>,
    /// More settings of the top level.
    more: &'static str,
    servers: Vec<UdpServer>,
    clients: Vec<Client>,
}

impl Scene {
    fn start(nodes: &[usize], more: &'static str) -> Scene {
        let mut cluster = TestCluster::new(nodes.len(), SERVERS, ClusterConfig::standalone(0));
        let start = |it: u32| UdpServer::start(&it.to_string(), network::server(it), &[TOP_LEVEL]);
        let hosts = &cluster.network;
        let servers = hosts.servers.run(move || (0..SERVERS).map(start).collect());
        std::fs::write(
            cluster.node(1).path("secret"),
            "the secret of these nodes\n",
        )
        .unwrap();
        for &node in nodes {
            cluster.node_mut(node).install(&released_program());
        }
        let mut scene = Scene {
            cluster,
            nodes: nodes.to_vec(),
            more,
            servers,
            clients: Vec::new(),
        };
        scene.cluster.config = scene.config(0);
        scene.cluster.start(nodes);
        scene
    }

    /// At the top level, the group of a server has the server's number plus `shift`.
    fn config(&self, shift: u32) -> ClusterConfig {
        let mut text = format!(
            "ports = {TOP_LEVEL}\nudp_ports = {TOP_LEVEL}\nexpiration = 600\nudp_timeout = 600\n\
             workers = 2\n{}\n",
            self.more
        );
        for server in 0..SERVERS {
            let (number, address) = ((server + shift) % SERVERS, network::server(server));
            text +=
                &format!("groups.{number} = {{ portmap = '{address}', on_disabled = 'reset' }}\n");
        }
        if self.nodes.len() > 1 {
            let secret = self.cluster.node(1).path("secret");
            text += &format!("raft_bind_addr = '0.0.0.0'\npeer_secret_file = {secret:?}\n");
            text += "peers = [{ host = '10.77.0.1' }, { host = '10.77.0.2' }]\n";
        }
        ClusterConfig::from_file(&(text + SERVICES))
    }

    fn renumber(&mut self, shift: u32, nodes: &[usize]) {
        self.cluster.reload(&self.config(shift), nodes);
    }

    fn order(&self, node: usize, words: &[&str]) {
        let answer = self.cluster.node(node).installed_subcommand(words);
        assert_eq!(answer.code, 0, "{words:?}: {}", answer.text);
    }

    fn upgrade(&mut self, node: usize) {
        assert_eq!(running_program(&self.cluster, node), released_program());
        self.cluster.node_mut(node).install(binary());
        print!("{}", self.cluster.node_mut(node).upgrade());
        let program = running_program(&self.cluster, node);
        assert_eq!(program, binary().canonicalize().unwrap());
        self.cluster.wait_healthy(&self.nodes);
    }

    /// A new connection and a new session, which must get the same server.
    fn open(&self, key: u32, to: SocketAddr) -> OpenClient {
        self.cluster.network.clients.run(move || {
            let (from, message) = (network::client(key), format!("user={key};\n"));
            let mut stream = client::connect(from.into(), to).unwrap();
            stream.write_all(message.as_bytes()).unwrap();
            let server = client::read_line(&stream).unwrap();
            assert_eq!(client::read_line(&stream).unwrap(), message.trim_end());
            let session = UdpClient::new(from, to);
            session.send(message.as_bytes());
            if let Err(error) = retry_on_intr(|| recv(&session.0, &mut [0], RecvFlags::PEEK)) {
                let (from, retry) = (session.address(), session.try_ask());
                panic!("no answer from {to} to {from}: {error}; a second datagram gets {retry:?}");
            }
            assert_eq!(session.receive(), message.as_bytes());
            assert_eq!(session.ask(), server, "client {key} at {to}");
            OpenClient {
                group: server.parse().unwrap(),
                stream,
                session,
                pattern: Pattern::new(key.into()),
            }
        })
    }

    /// Adds four clients to each service.
    fn add_clients(&mut self, address: Ipv4Addr) {
        for port in PORTS.repeat(4) {
            let key = u32::try_from(self.clients.len()).unwrap();
            let open = self.open(key, (address, port).into());
            self.clients.push(Client { key, port, open });
        }
    }

    /// One client of each service repeats `step`, with pauses that leave the processors to the nodes.
    fn start_traffic(&self, traffic: &mut Traffic, address: Ipv4Addr, step: fn(&mut OpenClient)) {
        for port in PORTS {
            let mut busy = self.open(1_000, (address, port).into());
            traffic.spawn(move || {
                step(&mut busy);
                std::thread::sleep(Duration::from_millis(20));
            });
        }
    }

    /// All connections and sessions go on, and the servers see no new sender.
    fn assert_nothing_is_cut(&mut self) {
        let senders = || Vec::from_iter(self.servers.iter().map(UdpServer::senders));
        let before = senders();
        for client in &mut self.clients {
            client.open.exchange();
        }
        assert_eq!(senders(), before, "sessions keep their sockets");
    }

    fn assert_clients_keep_their_servers(&self, address: Ipv4Addr) {
        for Client { key, port, open } in self.clients.iter().rev() {
            let again = self.open(*key, (address, *port).into());
            assert_eq!(again.group, open.group, "client {key} at {address}:{port}");
        }
    }

    /// The id of the group of each key.
    fn sticks(&self, node: usize) -> BTreeMap<String, u64> {
        let host = self.cluster.node(node).host();
        let (_, page) = api::get(host, node, "/api/v1/stick_table?limit=1000").unwrap();
        let sticks = page["entries"].as_array().unwrap().iter();
        let stick = |it: &serde_json::Value| (it["key"].to_string(), it["group"].as_u64().unwrap());
        sticks.map(stick).collect()
    }

    /// Disables the top level's group of server 0. That resets its connections, and no others.
    fn assert_connections_know_their_groups(&mut self, node: usize, shift: u32) {
        self.order(node, &["disable", &shift.to_string()]);
        let is_hit = |it: &mut Client| it.port == TOP_LEVEL && it.open.group == 0;
        let hit = Vec::from_iter(self.clients.extract_if(.., is_hit));
        assert!(!hit.is_empty());
        for Client { open, .. } in hit {
            assert_eq!(client::drain(&open.stream).1, StreamEnd::Reset);
        }
        self.assert_nothing_is_cut();
    }

    fn give_address(&self, node: usize) {
        let hosts = &self.cluster.network;
        hosts
            .node(node)
            .ip(format!("address add {VIRTUAL}/24 dev eth0"));
        for host in [&hosts.clients, &hosts.servers] {
            let mac = network::mac(node);
            host.ip(format!("neighbour replace {VIRTUAL} lladdr {mac} dev eth0"));
        }
    }

    /// The test moves the address, in the place of keepalived.
    fn evacuate(&self, from: usize, to: usize) {
        let node = self.cluster.node(from);
        let is_on_standby = |node: usize| {
            let file = self.cluster.node(node).path("tcpffee.standby");
            std::fs::read_to_string(file).unwrap() == "1\n"
        };
        eventually("the last move is over", || {
            !is_on_standby(from) && !is_on_standby(to)
        });
        let files = node.process().state().clone();
        let command = std::thread::spawn(move || subcommand(&files, &["evacuate"]));
        eventually("the node is on standby", || {
            is_on_standby(from) || command.is_finished()
        });
        node.host()
            .ip(format!("address delete {VIRTUAL}/24 dev eth0"));
        self.give_address(to);
        let answer = command.join().unwrap();
        print!("{}", answer.text);
        assert!(answer.code == 0 && !answer.text.contains("could not"));
    }
}

/// Upgrades one node after the other, while clients use all services on all nodes.
fn upgrade_with_services(nodes: &[usize]) {
    let mut scene = Scene::start(nodes, "");
    let addresses = Vec::from_iter(nodes.iter().map(|&node| network::address(node)));
    // No table that has forgotten this stick chooses the last server.
    scene.order(
        1,
        &["sticks", "move", "writer@*", "writer/10.77.0.102:5280"],
    );
    scene.add_clients(addresses[0]);
    scene.renumber(1, nodes);
    let mut traffic = Traffic::new();
    for &address in &addresses {
        scene.add_clients(address);
        scene.start_traffic(&mut traffic, address, OpenClient::exchange);
    }
    for &node in nodes {
        // Each node has all sticks once it has answered all clients.
        scene.assert_clients_keep_their_servers(network::address(node));
        let sticks = scene.sticks(node);
        scene.upgrade(node);
        assert_eq!(scene.sticks(node), sticks);
        scene.assert_nothing_is_cut();
        // Old and new nodes agree on the clients that either of them assigns.
        addresses.iter().for_each(|&at| scene.add_clients(at));
        for &address in &addresses {
            scene.assert_clients_keep_their_servers(address);
        }
    }
    traffic.finish();
    scene.renumber(2, nodes);
    scene.assert_clients_keep_their_servers(addresses[0]);
    scene.assert_connections_know_their_groups(1, 2);
}

#[test]
#[ignore = "needs root and the released program"]
fn a_standalone_node_is_upgraded_with_its_services() {
    upgrade_with_services(&[1]);
}

#[test]
#[ignore = "needs root and the released program"]
fn a_pair_is_upgraded_with_its_services() {
    upgrade_with_services(&[1, 2]);
}

#[test]
#[ignore = "needs root and the released program"]
fn connections_are_evacuated_between_the_versions_in_both_directions() {
    let mut scene = Scene::start(&[1, 2], "movable_addresses = ['10.77.0.200']");
    scene.give_address(1);
    scene.add_clients(VIRTUAL);
    // The nodes number the groups differently, and neither by their stick ids.
    scene.renumber(1, &[1]);
    scene.renumber(2, &[2]);
    scene.upgrade(2);
    for (from, to) in [(1, 2), (2, 1), (1, 2)] {
        scene.add_clients(VIRTUAL);
        // Datagrams may be lost during a move, so only connections are busy.
        let mut traffic = Traffic::new();
        scene.start_traffic(&mut traffic, VIRTUAL, |busy| {
            client::exchange(&busy.stream, busy.pattern.take(60_000)).unwrap();
        });
        scene.evacuate(from, to);
        scene.assert_nothing_is_cut();
        scene.assert_clients_keep_their_servers(VIRTUAL);
        traffic.finish();
    }
    scene.assert_connections_know_their_groups(2, 2);
}
