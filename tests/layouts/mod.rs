//! Runs one test with a standalone node, and with a cluster of three.

use std::net::{SocketAddr, TcpStream};

use crate::services::cluster::config;
use crate::support::backend::Conn;
use crate::support::cluster::{TestCluster, api, network};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{Backend, client, eventually, named_service};

pub const PORT: u16 = 5290;
pub const SECOND: u16 = 5291;

/// Makes two tests of each function that takes a [`Site`].
macro_rules! in_both_layouts {
    ($($name:ident,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "needs root"]
            fn standalone() {
                super::$name(super::Site::new(&[]));
            }

            #[test]
            #[ignore = "needs root"]
            fn in_a_cluster() {
                super::$name(super::Site::new(&[1, 2, 3]));
            }
        }
    )*};
}
pub(crate) use in_both_layouts;

/// The hosts of clients, servers and nodes. Clients use node 1.
pub struct Site {
    pub cluster: TestCluster,
    pub peers: &'static [usize],
}

impl Site {
    pub fn new(peers: &'static [usize]) -> Site {
        let cluster = TestCluster::new(peers.len().max(1), 0, config(peers, ""));
        Site { cluster, peers }
    }

    /// Starts all nodes. In `file`, the servers have the addresses `$0` to `$3`.
    pub fn start(&mut self, file: &str) {
        let config = config(self.peers, file);
        self.cluster.config = config.clone();
        if self.peers.is_empty() {
            self.cluster.node_mut(1).launch(&config);
            self.cluster.node_mut(1).wait_ready();
        } else {
            self.cluster.start(self.peers);
        }
    }

    pub fn server(&self, number: u32, ports: &'static [u16], serve: fn(Conn)) -> Backend {
        let start =
            move || Backend::start(&number.to_string(), network::server(number), ports, serve);
        self.cluster.network.servers.run(start)
    }

    pub fn udp_server(&self, number: u32) -> UdpServer {
        let start = move || UdpServer::start(&number.to_string(), network::server(number), &[PORT]);
        self.cluster.network.servers.run(start)
    }

    pub fn udp_client(&self, client: u32) -> UdpClient {
        let open = move || UdpClient::new(network::client(client), (network::address(1), PORT));
        self.cluster.network.clients.run(open)
    }

    pub fn try_connect(&self, client: u32, port: u16) -> std::io::Result<TcpStream> {
        let to = SocketAddr::from((network::address(1), port));
        let connect = move || client::connect(network::client(client).into(), to);
        self.cluster.network.clients.run(connect)
    }

    pub fn connect(&self, client: u32, port: u16) -> TcpStream {
        self.try_connect(client, port).unwrap()
    }

    /// Returns the name of the server that greets the client, or "-".
    pub fn ask(&self, client: u32, port: u16) -> String {
        self.try_connect(client, port)
            .map_or("-".to_owned(), |it| greeting(&it))
    }

    /// Lets the clients ask at `PORT` one after the other, and joins the results.
    pub fn ask_all(&self, clients: std::ops::Range<u32>) -> String {
        let sticks = |node| self.cluster.node(node).entries();
        let ask = |client| {
            // A follower serves a client a moment before its own copy of the table counts the stick.
            eventually("node 1 counts all sticks", || {
                self.peers.iter().skip(1).all(|&it| sticks(it) == sticks(1))
            });
            self.ask(client, PORT)
        };
        clients.map(ask).collect()
    }

    pub fn page(&self, path: &str) -> serde_json::Value {
        self.page_of(1, path)
    }

    pub fn page_of(&self, node: usize, path: &str) -> serde_json::Value {
        api::get(
            self.cluster.node(node).host(),
            node,
            &format!("/api/v1/{path}"),
        )
        .unwrap()
        .1
    }

    pub fn command(&self, line: &str) -> String {
        self.cluster
            .node(1)
            .subcommand(&Vec::from_iter(line.split(' ')))
            .text
    }

    /// Imports one stick for each of `clients`, with so many seconds left.
    pub fn import(&self, clients: std::ops::Range<u32>, group: u32, seconds: u32) {
        let path = self.cluster.node(1).path("import");
        let lines = clients.map(|client| {
            let (key, group) = (network::client(client).to_string(), group.to_string());
            let words = named_service::arguments(&["--key", &key, "--group", &group]);
            format!("{} {} {seconds}\n", words[1], words[3])
        });
        std::fs::write(&path, String::from_iter(lines)).unwrap();
        self.expect(
            &format!("sticks import {}", path.display()),
            &[" 0 skipped"],
        );
    }

    /// Runs a command on the last node, which in a cluster has none of the clients' connections. It must
    /// succeed, and print all `parts`.
    #[track_caller]
    pub fn expect(&self, line: &str, parts: &[&str]) {
        let node = self.cluster.node(self.peers.len().max(1));
        crate::operators::expect(&node.subcommand(&Vec::from_iter(line.split(' '))), 0, parts);
    }

    pub fn wait_statuses(&self, wanted: &[&str]) {
        eventually(&format!("the groups are {wanted:?}"), || {
            (1..=self.peers.len().max(1)).all(|node| {
                let (_, groups) =
                    api::get(self.cluster.node(node).host(), node, "/api/v1/groups").unwrap();
                wanted
                    .iter()
                    .enumerate()
                    .all(|(at, &it)| groups[at]["status"] == it)
            })
        });
    }

    pub fn wait_sticks(&self, count: usize) {
        eventually(&format!("there are {count} sticks"), || {
            self.page("stick_table")["entries"]
                .as_array()
                .unwrap()
                .len()
                == count
        });
    }

    pub fn wait_closed(&self) {
        eventually("no connection is open", || {
            self.page("")["totals"]["connections"] == 0
        });
    }
}

pub fn greeting(stream: &TcpStream) -> String {
    client::read_line(stream).unwrap_or("-".to_owned())
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "a server owns its connection"
)]
pub fn greet(conn: Conn) {
    let _ = conn.send_name().and_then(|()| conn.echo());
}
