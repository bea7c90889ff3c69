//! An example on one node, with working servers, and with regular clients that stay connected.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::clients::{Ask, Client};
use super::rows::{self, Clients, Row};
use super::servers::Start;
use super::site::{self, Machine};
use super::trial::SetAtDrop;
use crate::support::{eventually, http, real};

/// The clients with an id below this connect at the start, and stay connected.
const REGULARS: u32 = 4;
/// Every example takes a server out within this time, if its checks get wrong answers.
pub const SLOWEST_VERDICT: Duration = Duration::from_secs(26);
/// Between two new clients, and between two looks at the statistics.
pub const PAUSE: Duration = Duration::from_millis(250);

pub struct Node<'a> {
    pub row: &'static Row,
    pub machine: &'a Machine,
    pub servers: &'a [Machine],
    next_id: AtomicU32,
}

/// Runs `test` in the network of a node with the file of this row. Fails if a regular client is cut or moved,
/// or if the server of a regular client is ever disabled.
pub fn harms_no_client(row: &str, start: Start, test: impl FnOnce(&Node<'_>) + Send) {
    run(row, start, |node| {
        let kept = Mutex::default();
        let ask_regulars = || {
            let ask = |id| {
                (node.row.ask)(&Client {
                    kept: Some(&kept),
                    ..node.client(id)
                })
            };
            // Connect one client after the other. Two workers that choose at once may take the same server,
            // and `least-connections` would then send all visitors to the other one.
            Vec::from_iter((0..REGULARS).map(|id| ask(id).expect("a regular client is refused")))
        };
        let before = ask_regulars();
        assert!(before.contains(&0), "the first server has no client");
        test(node);
        assert!(
            kept.lock().unwrap().iter().all(is_open),
            "a connection was cut"
        );
        if node.row.clients != Clients::GoAnywhere {
            assert_eq!(ask_regulars(), before, "a client has moved");
            for line in node.machine.proxy.as_ref().unwrap().log.lines() {
                let Some((group, _)) = line.split_once("-> Disabled") else {
                    continue;
                };
                let is_used = before
                    .iter()
                    .any(|&it| group.contains(node.row.servers[it]));
                assert!(!is_used, "{line}");
            }
        }
    });
}

/// Runs `test` in the network of a node with the file of this row, once the servers have passed their checks.
pub fn run(row: &str, start: Start, test: impl FnOnce(&Node<'_>) + Send) {
    let (row, files, switch) = (rows::named(row), real::directory(), site::switch());
    let servers = Vec::from_iter(row.servers.iter().map(|ip| {
        let mut server = Machine::new(&switch, ip.parse().unwrap(), files.path());
        server.start(start);
        server
    }));
    let mut machine = Machine::new(&switch, Ipv4Addr::new(10, 77, 0, 1), files.path());
    machine.start_proxy(row.file.read(), row.servers);
    let node = Node {
        row,
        machine: &machine,
        servers: &servers,
        next_id: AtomicU32::new(REGULARS),
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            node.machine.enter();
            eventually("the servers have passed their checks", || {
                node.has_passed_checks()
            });
            test(&node);
        });
    });
}

pub fn is_open(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    io::copy(&mut stream, &mut io::sink()).is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
}

/// Repeats `step` in another thread for as long as `main` runs.
pub fn repeat_during(mut step: impl FnMut() + Send, main: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetAtDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                step();
                thread::sleep(PAUSE);
            }
        });
        main();
    });
}

pub fn statistics() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 2340).into()
}

impl Node<'_> {
    pub fn client(&self, id: u32) -> Client<'static> {
        Client {
            id,
            to: (Ipv4Addr::LOCALHOST, self.row.port).into(),
            servers: self.row.servers,
            timeout: Duration::from_secs(30),
            kept: None,
        }
    }

    pub fn new_client(&self) -> Client<'static> {
        self.client(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// A new client that bypasses the proxy. The server sees the same address as for the proxy's clients.
    pub fn direct_client(&self, server: usize) -> Client<'static> {
        let port = self.row.server_port.unwrap_or(self.row.port);
        Client {
            to: SocketAddr::new(self.row.servers[server].parse().unwrap(), port),
            ..self.new_client()
        }
    }

    /// Returns the server that answers a new client.
    pub fn visit(&self) -> Option<usize> {
        (self.row.ask)(&self.new_client())
    }

    /// Whether the latest run of each check has passed, or has found a Redis replica.
    pub fn has_passed_checks(&self) -> bool {
        thread::sleep(PAUSE);
        let checks = http::json(statistics(), "/api/v1/healthchecks");
        let checks = checks.as_array().unwrap().iter();
        let mut targets = checks.flat_map(|it| it["targets"].as_array().unwrap());
        targets.all(|it| {
            it["last_result"] == "passed" || it["last_error"].to_string().contains("role:slave")
        })
    }

    /// Returns the labels of the groups that are shown as Failing. The Redis replica is left out of the
    /// service for writers, where it always fails.
    fn failing(&self) -> Vec<String> {
        let metrics = http::get(statistics(), "/metrics").text();
        let groups = metrics
            .lines()
            .filter_map(|it| it.strip_circumfix("tcpffee_group_failing", " 1"));
        groups
            .filter(|it| !(it.contains("writer") && it.contains("10.0.0.12")))
            .map(str::to_owned)
            .collect()
    }

    /// Fails if a group is shown as Failing for more than a moment while `test` runs, except that of a `full` server.
    pub fn calls_no_server_failing(&self, full: Option<usize>, test: impl FnOnce()) {
        const LOOKS_IN_A_MOMENT: usize = 4;
        let mut seen = Vec::new();
        repeat_during(|| seen.extend(self.failing()), test);
        seen.retain(|group| full.is_none_or(|it| !group.contains(self.row.servers[it])));
        assert!(
            seen.len() <= LOOKS_IN_A_MOMENT,
            "shown as Failing {} times, first {}",
            seen.len(),
            seen[0]
        );
    }

    /// Takes every free connection of a server.
    pub fn fill(&self, server: usize, ask: Ask, kept: &Mutex<Vec<TcpStream>>) {
        let is_refused = |_| {
            ask(&Client {
                kept: Some(kept),
                ..self.direct_client(server)
            })
            .is_none()
        };
        assert!((0..200).any(is_refused), "the server has no limit");
    }

    /// Keeps the first server full until `test` has ended, and all checks have had time for a verdict.
    pub fn with_full_server(&self, test: impl FnOnce()) {
        let kept = Mutex::default();
        let fill = || self.fill(0, self.row.ask, &kept);
        self.calls_no_server_failing(Some(0), || {
            fill();
            assert!(
                !kept.lock().unwrap().is_empty(),
                "the server takes no connection"
            );
            repeat_during(fill, || {
                let begun = Instant::now();
                test();
                thread::sleep(SLOWEST_VERDICT.saturating_sub(begun.elapsed()));
            });
        });
        drop(kept);
        eventually("the server has room again", || {
            thread::sleep(PAUSE);
            (self.row.ask)(&self.direct_client(0)).is_some() && self.failing().is_empty()
        });
    }

    /// Fills the first server. Once the checks have noticed that, all new clients must get the second server.
    pub fn sends_new_clients_past_a_full_server(&self) {
        self.with_full_server(|| {
            let log = &self.machine.proxy.as_ref().unwrap().log;
            repeat_during(
                || _ = self.visit(),
                || {
                    log.wait("the full server is out", |it| {
                        it.contains("Up -> ")
                            && it.contains(self.row.servers[0])
                            && !it.contains("writer")
                    });
                },
            );
            for _ in 0..10 {
                assert_eq!(self.visit(), Some(1));
            }
        });
    }
}
