//! A node loses power: its TCP connections are reset at both ends, and its UDP sessions continue.

mod living; // connections that must not be hit
mod programs; // MQTT and DTLS
mod sessions; // a single node, a plain pair, and a pair with `movable_addresses`
mod transparent; // the client's own port

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::cluster::network::{mac, plug_in};
use crate::support::host::{Host, WITH_ITS_PARENT};
use crate::support::proxy::ProxyFiles;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::wait::eventually_some;
use crate::support::{Proxy, client, eventually, http, real};

/// The last numbers of the addresses. Nodes have 1 and 2.
const SERVER: usize = 100;
const VIRTUAL: usize = 200;
const CLIENT: usize = 254;
/// The ports of the IPv4 service and of the IPv6 service.
const PORTS: [u16; 2] = [7004, 7006];
/// Within this time, a session is in the file and at the peers.
const LISTED_WITHIN: Duration = Duration::from_secs(4);

const SERVICES: &str = "
services.four = { ports = 7004, udp_ports = 7004, servers = ['10.77.0.100'] }
services.six = { ports = 7006, udp_ports = 7006, servers = ['fd77::100'] }";
/// A pair that resets lost connections without a wait.
const PAIR: &str = "reset_lost_after = 0\nno_quorum_after = 0.3\nraft_bind_addr = '0.0.0.0'\npeer_secret_file = 'SECRET'
peers = [{ host = '10.77.0.1' }, { host = '10.77.0.2' }]";
const MOVABLE: &str = "movable_addresses = ['10.77.0.200', 'fd77::200']";

fn addresses(host: usize) -> [IpAddr; 2] {
    [format!("10.77.0.{host}"), format!("fd77::{host}")].map(|it| it.parse().unwrap())
}

/// Adds the addresses with this last number to `host`, or deletes them.
fn change_addresses(host: &Host, verb: &str, number: usize) {
    let [four, six] = addresses(number);
    host.ip(format!("address {verb} {four}/24 dev eth0"));
    // As with keepalived, the kernel must not choose the virtual IP as a source by itself.
    let lifetime = if number == VIRTUAL { "0" } else { "forever" };
    host.ip(format!(
        "address {verb} {six}/64 dev eth0 nodad preferred_lft {lifetime}"
    ));
}

fn nft(host: &Host, rules: &str) {
    let mut nft = Command::new("nft");
    nft.arg(rules);
    host.run(|| real::run(nft));
}

/// Adds a firewall that drops the TCP packets of unknown connections, and invalid ones.
fn add_firewall(host: &Host) {
    nft(host, "add table inet test; add chain inet test input { type filter hook input priority 0; }
        add rule inet test input ct state established accept
        add rule inet test input ct state new tcp flags == syn tcp dport { 2340-2344, 7004-7006 } accept
        add rule inet test input meta l4proto tcp drop");
}

/// Clients, servers and up to two nodes on one switch. A node that boots gets a new kernel state.
struct Scene {
    nodes: [Option<(Proxy, Host)>; 2],
    disks: [ProxyFiles; 2],
    file: String,
    /// Prepares the host of each node that boots.
    prepare: fn(&Host),
    listeners: [TcpListener; 2],
    udp_servers: [UdpServer; 2],
    clients: Host,
    servers: Host,
    switch: Host,
}

/// TCP connections with both their ends, and UDP sessions. Even ones use IPv4, odd ones IPv6.
struct Sessions {
    clients: Vec<TcpStream>,
    servers: Vec<TcpStream>,
    /// Each client, with the source that its server sees.
    udp: Vec<(UdpClient, SocketAddr)>,
}

fn new_host(switch: &Host, number: usize) -> Host {
    let host = Host::new().unwrap();
    host.run(|| crate::support::netns::sysctl("net.ipv6.conf.default.accept_dad", "0"));
    plug_in(switch, &host, &format!("port{number}"), &mac(number));
    change_addresses(&host, "add", number);
    host
}

impl Scene {
    /// No node runs yet. `settings` are added to the nodes' file.
    fn new(settings: &[&str]) -> Scene {
        let switch = Host::new().unwrap_or_else(|reason| crate::support::cannot_run(reason));
        switch.ip("link add switch up type bridge mcast_snooping 0");
        let [clients, servers] = [CLIENT, SERVER].map(|it| new_host(&switch, it));
        let disks = [ProxyFiles::new(), ProxyFiles::new()];
        let secret = disks[0].path("secret");
        std::fs::write(&secret, "a secret that is only used by these tests").unwrap();
        std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)).unwrap();
        let settings = settings
            .join("\n")
            .replace("SECRET", secret.to_str().unwrap());
        let at = addresses(SERVER);
        Scene {
            nodes: [None, None],
            disks,
            file: format!(
                "bind_addr = ['0.0.0.0', '::']\nexpiration = 300\nudp_timeout = 200\nworkers = 3\nshutdown_grace = 0\n{settings}{SERVICES}"
            ),
            prepare: |_| {},
            listeners: servers
                .run(move || [0, 1].map(|it| TcpListener::bind((at[it], PORTS[it])).unwrap())),
            udp_servers: servers
                .run(move || [0, 1].map(|it| UdpServer::start("server", at[it], &[PORTS[it]]))),
            clients,
            servers,
            switch,
        }
    }

    /// Boots a node. It has no capability, unless its file needs one.
    fn boot(&mut self, node: usize) {
        let host = new_host(&self.switch, node);
        (self.prepare)(&host);
        self.start(node, host);
    }

    fn start(&mut self, node: usize, host: Host) {
        let mut wrapper = WITH_ITS_PARENT.to_vec();
        if !self.file.contains("movable") && !self.file.contains("transparent") {
            wrapper.insert(1, "--bounding-set=-net_admin,-net_raw,-sys_admin");
        }
        let builder = Proxy::builder_from_text(&self.file)
            .state(&self.disks[node - 1])
            .wrapped(&wrapper);
        self.nodes[node - 1] = Some((host.run(|| builder.start()), host));
    }

    /// Boots both nodes, and gives node 1 the virtual IPs.
    fn boot_pair(&mut self) {
        self.boot(1);
        self.boot(2);
        eventually("the pair has formed", || {
            [1, 2]
                .iter()
                .all(|&it| self.metric(it, "tcpffee_healthy") == 1)
        });
        self.give_virtual_ips(1);
    }

    fn host(&self, node: usize) -> &Host {
        &self.nodes[node - 1].as_ref().unwrap().1
    }

    fn proxy(&mut self, node: usize) -> &mut Proxy {
        &mut self.nodes[node - 1].as_mut().unwrap().0
    }

    fn cut_power(&mut self, node: usize) {
        self.switch.ip(format!("link delete port{node}"));
        self.nodes[node - 1].take().unwrap().0.kill9();
    }

    fn give_virtual_ips(&self, node: usize) {
        change_addresses(self.host(node), "add", VIRTUAL);
        self.announce(node);
    }

    /// Makes clients and servers send the packets for the virtual IPs to `node`.
    fn announce(&self, node: usize) {
        for ip in addresses(VIRTUAL) {
            for host in [&self.clients, &self.servers] {
                host.ip(format!(
                    "neighbour replace {ip} lladdr {} dev eth0",
                    mac(node)
                ));
            }
        }
    }

    fn metric(&self, node: usize, name: &str) -> usize {
        let page = self
            .host(node)
            .run(|| http::get(([127, 0, 0, 1], 2340).into(), "/metrics").text());
        page.lines()
            .find_map(|it| it.strip_prefix(name)?.trim().parse().ok())
            .unwrap()
    }

    /// Returns a node's counts of resets at clients, resets at servers, and continued sessions.
    fn counts(&self, node: usize) -> [usize; 3] {
        ["reset_at_client", "reset_at_server", "continued"].map(|it| {
            self.metric(
                node,
                &format!("tcpffee_lost_sessions_total{{action=\"{it}\"}}"),
            )
        })
    }

    fn wait_counts(&self, node: usize, wanted: [usize; 3]) {
        eventually(&format!("node {node} counts {wanted:?}"), || {
            self.counts(node) == wanted
        });
    }

    /// Returns the client's and the server's end of a new connection from `port` to the host `to`.
    fn connect(&self, family: usize, port: u16, to: usize) -> (TcpStream, TcpStream) {
        let (from, to) = (
            (addresses(CLIENT)[family], port),
            (addresses(to)[family], PORTS[family]),
        );
        let connect =
            move || client::connect_from(from.into(), to.into(), |it| it.set_reuse_address(true));
        let client = self.clients.run(connect).unwrap();
        self.listeners[family].set_nonblocking(true).unwrap();
        let server = client::server_end(&client, || {
            let (server, _) = eventually_some("the server gets the connection", || {
                self.listeners[family].accept().ok()
            });
            server.set_read_timeout(Some(client::STALL)).unwrap();
            server
        });
        (client, server)
    }

    /// Starts a UDP session, and returns the client and the source that the server sees.
    fn open_udp(&self, family: usize, to: usize) -> (UdpClient, SocketAddr) {
        let (from, to) = (
            addresses(CLIENT)[family],
            (addresses(to)[family], PORTS[family]),
        );
        let client = self.clients.run(move || UdpClient::new(from, to));
        client.send(b"hello");
        client.receive();
        (client, self.udp_servers[family].arrivals().pop().unwrap().0)
    }

    /// Opens `count` sessions of each protocol through node 1, and waits until they are listed.
    fn open(&self, count: usize, to: usize) -> Sessions {
        let (clients, servers) = (0..count).map(|it| self.connect(it % 2, 0, to)).unzip();
        let udp = (0..count).map(|it| self.open_udp(it % 2, to)).collect();
        self.wait_listed();
        Sessions {
            clients,
            servers,
            udp,
        }
    }

    fn list_path(&self) -> std::path::PathBuf {
        format!("{}.sessions", self.disks[0].stick_table_path().display()).into()
    }

    /// Waits until the sessions of node 1 are old enough, and its file has stopped changing.
    fn wait_listed(&self) {
        let since = Instant::now();
        eventually("the sessions are listed", || {
            let age = self.list_path().metadata().and_then(|it| it.modified());
            since.elapsed() >= LISTED_WITHIN
                && age.is_ok_and(|it| it.elapsed().unwrap_or_default() > LISTED_WITHIN / 3)
        });
    }

    /// The server speaks first, and then gets the client's plain datagram from the old source.
    fn expect_continued(&self, sessions: &Sessions) {
        for (number, (client, source)) in sessions.udp.iter().enumerate() {
            let server = &self.udp_servers[number % 2];
            server.send_to(b"news", *source);
            assert_eq!(client.receive(), b"news");
            client.send(b"thanks");
            assert_eq!(client.receive(), b"thanks");
            assert_eq!(
                server.arrivals().pop().unwrap(),
                (*source, b"thanks".to_vec())
            );
        }
    }
}

/// Each of these sockets, which send nothing, gets a reset.
#[track_caller]
fn expect_resets(streams: &[TcpStream]) {
    for stream in streams {
        assert_eq!(
            client::drain(stream).1,
            client::StreamEnd::Reset,
            "{stream:?}"
        );
    }
}

fn expect_alive(mut client: &TcpStream, mut server: &TcpStream) {
    client.write_all(b"?").unwrap();
    server.read_exact(&mut [0]).unwrap();
    server.write_all(b"!").unwrap();
    client.read_exact(&mut [0]).unwrap();
}
