//! The machines of one trial, on one switch: servers, tcpffee alone and as a cluster, and another balancer.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use rustix::thread::move_into_link_name_space;
use tempfile::TempDir;

use super::rows::{Rival, Row};
use super::servers::{ARBITER, LMUTIL, Place, Start};
use crate::support::host::Host;
use crate::support::real::{self, Server};
use crate::support::{Proxy, cannot_run, eventually};

/// Makes a file for one node a file for a pair.
const PAIR: &str =
    "raft_bind_addr = '0.0.0.0'\npeers = [{ host = '10.77.0.1' }, { host = '10.77.0.2' }]\n";

pub fn switch() -> Host {
    let switch = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    switch.ip("link add name switch up type bridge");
    switch
}

/// A host with its programs. All other addresses are on its link.
pub struct Machine {
    programs: Vec<Server>,
    pub proxy: Option<Proxy>,
    pub host: Host,
    place: Place,
}

impl Machine {
    pub fn new(switch: &Host, ip: Ipv4Addr, files: &Path) -> Machine {
        let host = Host::new().unwrap();
        let mac = format!("02:77:00:00:00:{:02x}", ip.octets()[3]);
        switch.ip(format!(
            "link add name {ip} type veth peer name eth0 address {mac} netns {}",
            host.namespace()
        ));
        switch.ip(format!("link set {ip} master switch up"));
        host.ip(format!("address add {ip} dev eth0"));
        host.ip("link set eth0 up");
        host.ip("route add default dev eth0");
        Machine {
            programs: Vec::new(),
            proxy: None,
            host,
            place: Place::new(ip, files),
        }
    }

    /// Moves the calling thread into this host's network.
    pub fn enter(&self) {
        let network = fs::File::open(self.host.namespace()).unwrap();
        move_into_link_name_space(network.as_fd(), None).unwrap();
    }

    pub fn start(&mut self, start: Start) {
        self.kill();
        let place = self.place.clone();
        self.programs = self.host.run(move || start(&place));
        self.reap_daemons();
    }

    /// Collects each daemon of this host when it ends, as init would. The tests adopt orphans, and Patroni
    /// never finishes a demotion while its PostgreSQL is a zombie.
    fn reap_daemons(&self) {
        let is_program = |pid: &Pid| {
            let pid = pid.as_raw_pid().cast_unsigned();
            self.programs.iter().any(|it| it.pid() == pid)
        };
        for pid in self.processes().filter(|it| !is_program(it)) {
            thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
        }
    }

    /// Asks the program that serves the clients to end.
    pub fn end_program(&mut self) {
        self.programs.pop();
    }

    /// Returns all processes that were started on this host.
    fn processes(&self) -> impl Iterator<Item = Pid> {
        let own = fs::read_link(self.host.namespace()).unwrap();
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter(move |it| fs::read_link(it.path().join("ns/net")).is_ok_and(|it| it == own))
            .filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?))
    }

    /// Signals all processes of this host, and returns them.
    pub fn signal(&self, signal: Signal) -> Vec<Pid> {
        self.processes()
            .filter(|&pid| kill_process(pid, signal).is_ok())
            .collect()
    }

    pub fn kill(&mut self) {
        self.signal(Signal::STOP); // none may start another one meanwhile
        let killed = self.signal(Signal::KILL);
        self.programs.clear();
        // The tests adopt orphans, and PostgreSQL takes a zombie for a server that still runs.
        for pid in killed {
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }

    /// Installs what the examples ask for, and starts tcpffee.
    pub fn start_proxy(&mut self, file: String, servers: &[&str]) {
        let peers = (0..3).map(|pod| format!("10.77.0.{} tcpffee-{pod}.tcpffee-peers\n", pod + 1));
        let names = servers
            .iter()
            .map(|ip| format!("{ip} web servers brokers.example.net\n"));
        let hosts: String = peers.chain(names).collect();
        self.proxy = Some(self.host.run(move || {
            let mut mount = Command::new("sh");
            mount.arg("-ec").arg(
                "mount -t tmpfs tmpfs /usr/local/sbin; mount -t tmpfs tmpfs /run; mkdir /run/etc /run/work
                 mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
                 mkdir -p /etc/tcpffee /run/secrets; ln -s /etc/tcpffee /run/secrets",
            );
            real::run(mount);
            for (path, text) in [
                ("/etc/hosts", &*hosts),
                ("/etc/host.conf", "multi on\n"),
                ("/etc/nsswitch.conf", "hosts: files\n"),
                ("/etc/tcpffee/peer_secret", "the secret of the example's nodes\n"),
                ("/etc/tcpffee/radius_secret", "secret\n"),
                ("/usr/local/sbin/lmutil", LMUTIL),
            ] {
                fs::write(path, text).unwrap();
                fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
            }
            Proxy::builder_from_text(file).env("RUST_LOG", "info,tcpffee::session=off").start()
        }));
    }

    fn start_rival(&mut self, row: &'static Row) {
        let (place, port) = (self.place.clone(), row.port);
        let each = |line: &dyn Fn(&str) -> String| {
            String::from_iter(row.servers.iter().map(|ip| line(ip)))
        };
        self.programs.push(self.host.run(move || match row.rival {
            Rival::Haproxy(parts) => {
                let target = row.server_port.map_or_default(|it| format!(":{it}"));
                let config = format!(
                    "global\nnbthread 1\nmaxconn 1000\ndefaults\nmode tcp\ntimeout connect 5s\n\
                     timeout client 1h\ntimeout server 1h\nlisten test\nbind :{port}\nbalance roundrobin\n\
                     default-server check port {}\n{}\n{}",
                    row.server_port.unwrap_or(port),
                    parts.join("\n"),
                    each(&|ip| format!("server {ip} {ip}{target}\n"))
                );
                place.write("haproxy.cfg", &config);
                place.start("haproxy -db -f haproxy.cfg", &[])
            }
            Rival::Nginx(balance) => {
                let config = format!(
                    "stream {{ upstream all {{ {balance} {} }}\n\
                     server {{ listen {port} udp; proxy_pass all; proxy_responses 1; proxy_timeout 1s; }} }}",
                    each(&|ip| format!("server {ip}:{port};"))
                );
                place.nginx(&config, &[])
            }
        }));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.proxy = None;
        self.kill();
    }
}

/// One balancer. Its clients run on its nodes, and use them in turn.
pub struct Balancer {
    pub name: &'static str,
    pub nodes: Vec<Machine>,
    pub address: SocketAddr,
}

pub struct Site {
    pub balancers: Vec<Balancer>,
    /// The first one fails.
    pub servers: Vec<Machine>,
    _arbiter: Option<Machine>,
    pub switch: Host,
    _files: TempDir,
}

impl Site {
    pub fn start(row: &'static Row) -> Site {
        let files = real::directory();
        let switch = switch();
        let server = |ip, start| {
            let mut machine = Machine::new(&switch, ip, files.path());
            machine.start(start);
            machine
        };
        let arbiter = row.arbiter.map(|start| server(ARBITER, start));
        let servers = row
            .servers
            .iter()
            .map(|ip| server(ip.parse().unwrap(), row.start))
            .collect();

        let file = row.file.read();
        let table: toml::Table = file.parse().unwrap();
        let bound = table
            .get("bind_addr")
            .map(|it| it.as_array().cloned().unwrap_or(vec![it.clone()]));
        let bound = bound.iter().flatten().map(|it| it.as_str().unwrap());
        let bound = Vec::from_iter(bound.filter(|it| !["0.0.0.0", "127.0.0.1"].contains(it)));
        let address = SocketAddr::new(
            bound.first().unwrap_or(&"127.0.0.1").parse().unwrap(),
            row.port,
        );
        let balancer = |name, numbers: std::ops::RangeInclusive<u8>, file: Option<String>| {
            let node = |number| {
                let mut node =
                    Machine::new(&switch, Ipv4Addr::new(10, 77, 0, number), files.path());
                bound
                    .iter()
                    .for_each(|ip| node.host.ip(format!("address add {ip} dev lo")));
                match file.clone() {
                    Some(file) => node.start_proxy(file, row.servers),
                    None => node.start_rival(row),
                }
                node
            };
            Balancer {
                name,
                nodes: numbers.map(node).collect(),
                address,
            }
        };
        let mut balancers = match table.get("peers").and_then(|it| it.as_array()) {
            Some(peers) => vec![balancer("cluster", 1..=peers.len() as u8, Some(file))],
            None => vec![
                balancer("standalone", 4..=4, Some(file.clone())),
                balancer("cluster", 1..=2, Some(PAIR.to_owned() + &file)),
            ],
        };
        for proxy in balancers
            .iter()
            .flat_map(|it| &it.nodes)
            .flat_map(|it| &it.proxy)
        {
            eventually("the node is healthy", || {
                thread::sleep(std::time::Duration::from_millis(200)); // each look starts a process
                proxy.subcommand(&["status"]).code == 0
            });
        }
        balancers.push(balancer(row.rival.name(), 5..=5, None));
        Site {
            balancers,
            servers,
            _arbiter: arbiter,
            switch,
            _files: files,
        }
    }
}
