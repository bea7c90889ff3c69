//! `tcpffee evacuate`: open connections follow their virtual IP to another node.

mod drains; // `drain_timeout` of moved connections
mod failures; // with the test in keepalived's place, to stop at each step
mod far; // a link with delay and loss
mod foresight; // before a move, and after the return
mod gone_clients; // whose bytes still wait for the server
mod load; // connections in every state
mod moves; // with keepalived
pub(crate) mod networks; // firewalls, routes, active/active
mod programs; // SSH and PostgreSQL
mod speed;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::guides::{self, Program};
use crate::operators::expect;
use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::guide::changed;
use crate::support::host::Host;
use crate::support::wait::eventually_some;
use crate::support::{Settings, client, eventually};

const VIRTUAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 200));
const VIRTUAL_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x200));
const SERVER_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100));
const CLIENT_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x254));

/// A pair with the default timeouts.
const PAIR: &str = "ports = [5280, 5281]\nexpiration = 300\nservers = ['10.77.0.100', '10.77.0.101']
healthchecks = [{}]\nraft_bind_addr = '0.0.0.0'\n[[peers]]\nhost = '10.77.0.1'\n[[peers]]\nhost = '10.77.0.2'\n";

/// The pair's port, with servers that greet and echo.
const ECHO: u16 = 5280;
/// At these, the test has the server's end too: by IPv4, by IPv6, and of a server with one slot.
const BOTH_ENDS: u16 = 7000;
const BOTH_ENDS_6: u16 = 7006;
const ONE_SLOT: u16 = 7001;

const SERVICES: &str = r#"
[services.four]
ports = [7000]
udp_ports = [7000]
servers = ["10.77.0.100"]
[services.six]
ports = [7006]
udp_ports = [7006]
servers = ["fd77::100"]
[services.narrow]
ports = [7001]
servers = ["10.77.0.100"]
max_connections = 1
queue_timeout = "1h"
expiration = "1h"
"#;

/// The guide's cluster, with more services and with IPv6.
struct Scene {
    keepalived: Vec<Program>,
    cluster: TestCluster,
    nodes: Vec<usize>,
    listeners: Vec<TcpListener>,
}

/// Both ends of a connection through the proxy.
struct Ends {
    client: TcpStream,
    server: TcpStream,
}

impl Scene {
    /// Nothing runs yet. `more` is added to the file.
    fn new(nodes: usize, more: &str) -> Scene {
        let mut cluster = guides::cluster_with(PAIR, &["keepalived", "curl"]);
        let third = if nodes == 3 {
            "[[peers]]\nhost = \"10.77.0.3\"\n"
        } else {
            ""
        };
        let add =
            |settings: Settings| Settings::of_file(&(settings.text() + third + SERVICES + more));
        let texts = |all: [&str; 2]| all.map(str::to_owned).to_vec();
        cluster.config = (cluster.config.clone().with(add))
            .set("bind_addr", texts(["0.0.0.0", "::"]))
            .set("movable_addresses", texts(["10.77.0.200", "fd77::200"]))
            .set("udp_timeout", "1h")
            .set("workers", 2);
        let hosts = &cluster.network;
        let own = (1..=nodes).map(|node| (hosts.node(node), format!("fd77::{node}")));
        for (host, ip) in own.chain([
            (&hosts.servers, SERVER_6.to_string()),
            (&hosts.clients, CLIENT_6.to_string()),
        ]) {
            host.ip(format!("address add {ip}/64 dev eth0 nodad"));
        }
        let listeners = hosts.servers.run(|| {
            let listen = |port| TcpListener::bind(server_of(port)).unwrap();
            [BOTH_ENDS, BOTH_ENDS_6, ONE_SLOT].map(listen).into()
        });
        Scene {
            keepalived: Vec::new(),
            cluster,
            nodes: (1..=nodes).collect(),
            listeners,
        }
    }

    fn start(mut self) -> Scene {
        self.cluster.start(&self.nodes.clone());
        self
    }

    /// Starts keepalived with the packaged file on all nodes. With `has_script`, a node that is not ready gives
    /// up the address, which a busy machine can cause.
    fn with_keepalived(mut self, has_script: bool) -> Scene {
        for &number in &self.nodes {
            let node = self.cluster.node(number);
            let mut text = include_str!("../../packaging/examples/keepalived.conf").to_owned();
            let standby = node.path("tcpffee.standby");
            text = changed(
                &text,
                "/run/tcpffee/tcpffee.standby",
                standby.to_str().unwrap(),
            );
            text = changed(
                &text,
                "priority 200",
                &format!("priority {}", 250 - 50 * number),
            );
            let six = "virtual_ipaddress_excluded {\nfd77::200/64\n}\nvirtual_ipaddress {";
            text = changed(&text, "virtual_ipaddress {", six);
            // Under `.ci/debian-kernel`, curl needs 2 s of processor time just to start, and would run every second.
            if std::env::var_os("TESTS_EMULATED").is_some() {
                text = changed(&text, "/usr/bin/curl -fs -m 1", "/bin/busybox wget -qO-");
                text = changed(&text, "timeout 2\n", "timeout 20\n");
            }
            if !has_script {
                text = changed(&text, "    track_script {\n        tcpffee\n    }\n", "");
            }
            std::fs::write(node.path("keepalived.conf"), text).unwrap();
            let mut command = Program::command("keepalived");
            command.args(["--dont-fork", "--log-console", "--log-detail", "--vrrp"]);
            command.arg("--use-file").arg(node.path("keepalived.conf"));
            command.arg("--pid").arg(node.path("keepalived.pid"));
            command.arg("--vrrp_pid").arg(node.path("vrrp.pid"));
            command.env("TMPDIR", node.path("")); // for its statistics
            self.keepalived
                .push(Program::start("keepalived", node.host(), command));
            // The first one has the address, and keeps it.
            eventually("node 1 has the address", || self.holders() == [1]);
        }
        // A node takes the address only after it has heard from the one that has it.
        for (&number, keepalived) in self.nodes.iter().zip(&self.keepalived).skip(1) {
            let what = format!("keepalived on node {number} is a backup of node 1");
            eventually(&what, || {
                is_backup(keepalived) && self.advertisements_at(number).is_some_and(|it| it > 0)
            });
        }
        self
    }

    /// The advertisements that a node's keepalived has received. It writes the number after a signal,
    /// so this returns the answer to an earlier call.
    fn advertisements_at(&self, node: usize) -> Option<u32> {
        let read = |name| std::fs::read_to_string(self.cluster.node(node).path(name)).ok();
        let statistics = read("keepalived.stats");
        let pid = Pid::from_raw(read("vrrp.pid")?.trim().parse().ok()?)?;
        kill_process(pid, Signal::USR2).ok()?;
        let statistics = statistics?;
        let (_, rest) = statistics.split_once("Received: ")?;
        rest.lines().next()?.parse().ok()
    }

    fn host(&self, node: usize) -> &Host {
        self.cluster.node(node).host()
    }

    fn ip_output(&self, node: usize, words: &'static str) -> String {
        let output = self
            .host(node)
            .run(move || Command::new("ip").args(words.split(' ')).output());
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    fn holders(&self) -> Vec<usize> {
        let holds = |node: &usize| {
            self.ip_output(*node, "-o address")
                .contains(" 10.77.0.200/")
        };
        self.nodes.iter().copied().filter(holds).collect()
    }

    fn is_on_standby(&self, node: usize) -> bool {
        let text = std::fs::read_to_string(self.cluster.node(node).path("tcpffee.standby"));
        text.unwrap() == "1\n"
    }

    fn blocks_packets(&self, node: usize) -> bool {
        self.ip_output(node, "xfrm policy").contains("action block")
    }

    /// Running nodes are off standby, and no node blocks packets.
    fn wait_tidy(&self) {
        for &node in &self.nodes {
            let runs = self.cluster.node(node).runs();
            eventually(&format!("node {node} is tidy"), || {
                !(runs && self.is_on_standby(node) || self.blocks_packets(node))
            });
        }
    }

    /// Returns what the command has printed.
    fn evacuate(&self, from: usize, to: usize) -> String {
        let host = network::address(to).to_string();
        let done = self
            .cluster
            .node(from)
            .subcommand(&["evacuate", "--to", &host]);
        expect(&done, 0, &[&format!(" to {host}, paused for ")]);
        assert_eq!(self.holders(), [to]);
        done.text
    }

    /// A client connects from this host and address.
    fn connect_from(&self, (host, from): (&Host, IpAddr), port: u16) -> TcpStream {
        let to = if from.is_ipv4() { VIRTUAL } else { VIRTUAL_6 };
        host.run(move || client::connect(from, (to, port).into()))
            .unwrap()
    }

    fn accept(&self, port: u16) -> TcpStream {
        let listener = self
            .listeners
            .iter()
            .find(|it| it.local_addr().unwrap().port() == port)
            .unwrap();
        listener.set_nonblocking(true).unwrap();
        let (server, from) =
            eventually_some("the server gets the connection", || listener.accept().ok());
        assert!([VIRTUAL, VIRTUAL_6].contains(&from.ip()), "from {from}");
        server.set_read_timeout(Some(client::STALL)).unwrap();
        server.set_write_timeout(Some(client::STALL)).unwrap();
        server
    }

    fn open_from(&self, from: (&Host, IpAddr), port: u16) -> Ends {
        let client = self.connect_from(from, port);
        let server = client::server_end(&client, || self.accept(port));
        Ends { client, server }
    }

    /// The usual client, by IPv4.
    fn near(&self) -> (&Host, IpAddr) {
        (&self.cluster.network.clients, network::client(1).into())
    }

    fn change(&mut self, change: impl FnOnce(ClusterConfig) -> ClusterConfig) {
        self.cluster.config = change(self.cluster.config.clone());
    }
}

fn server_of(port: u16) -> SocketAddr {
    let ip = if port == BOTH_ENDS_6 {
        SERVER_6
    } else {
        network::server(0).into()
    };
    (ip, port).into()
}

/// Whether the last change of state that keepalived has logged made it a backup.
fn is_backup(keepalived: &Program) -> bool {
    let lines = keepalived.log.lines();
    let last = lines.iter().rfind(|line| line.contains(") Entering "));
    last.is_some_and(|line| line.contains("BACKUP STATE"))
}
