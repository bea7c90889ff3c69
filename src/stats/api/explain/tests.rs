//! Compares forecasts with what a standalone proxy in this process then does with a connection.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use rustix::io::Errno;
use tcpffee_test_support::{AddressBlock, Backend, PATIENCE, client, ports};

use super::forecast::Forecast;
use super::*;
use crate::config::{self, GroupId, KeyType, ProcessSettings};
use crate::groups::{FirstCheck, GroupRegistry, SharedStatus, Status};
use crate::health::{self, HealthView};
use crate::net::resolve::Resolver;
use crate::proxy::{End, Health, Proxy, ProxyParts, Selection};
use crate::stats::Sources;
use crate::stick_table::{Table, TableReader};
use crate::util::clock::Clock;

const CLIENTS: u32 = 4;
const GROUPS: usize = 3;
/// The last port belongs to a second service, which competes for connections and sticks.
const PORTS: [u16; 3] = [5280, 5281, 5282];

/// Generates one of `lines` with the given probability, and otherwise an empty line.
fn maybe(probability: f64, lines: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    prop::option::weighted(probability, select(lines)).prop_map(Option::unwrap_or_default)
}

/// Generates a configuration file. `$0` to `$3` stand for the addresses of clients.
fn file() -> impl Strategy<Value = String> {
    let top = vec![
        maybe(0.15, &["allow = ['$0', '$1', '$2']"]),
        maybe(0.15, &["deny = ['$2']"]),
        maybe(0.2, &["max_connections_per_client = 1"]),
        maybe(0.1, &["max_new_connections_per_second_per_client = 0.001"]),
        maybe(0.2, &["max_connections = 3", "max_service_connections = 3"]),
        maybe(0.4, &["stick_table_max_entries = 2"]),
        maybe(0.7, &["stick_table_full = 'refuse'"]),
        maybe(0.6, &["balance = 'hash'", "balance = 'round-robin'"]),
        maybe(0.5, &["strict_clients = true"]),
        maybe(
            0.5,
            &["failback = true", "failback = true", "sticky = false"],
        ),
    ];
    let group = vec![
        maybe(
            0.4,
            &["clients = ['$0', '$1']", "clients = ['127.0.0.0/8']"],
        ),
        maybe(0.4, &["backup = 1", "backup = 2"]),
        maybe(0.3, &["max_connections = 1"]),
        maybe(0.15, &["drain = true", "disabled = true"]),
    ];
    let ports = select(vec![&PORTS[..2], &PORTS[..1], &PORTS[1..2]]);
    (top, vec((group, ports), 2..=GROUPS)).prop_map(|(top, groups)| {
        let mut text = top.join("\n");
        for (number, (lines, ports)) in groups.iter().enumerate() {
            text += &format!("\n[groups.{number}]\n{}", lines.join("\n"));
            for port in *ports {
                text += &format!("\nportmap.{port} = '$server:{port}'");
            }
        }
        text
    })
}

#[derive(Clone, Debug)]
enum Step {
    Connect { client: u32, port: u16, stays: bool },
    CloseOldest,
    Change(GroupId, Change),
    Reload(String),
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Verdict(Status),
    FirstCheck(FirstCheck),
    Order(Status),
    Hold,
    ConnectTimedOut,
}

fn step() -> impl Strategy<Value = Step> {
    let status = || select(&[Status::Up, Status::Draining, Status::Disabled]);
    let first = select(&[FirstCheck::Passed, FirstCheck::Running, FirstCheck::Failed]);
    let change = prop_oneof![
        status().prop_map(Change::Verdict),
        first.prop_map(Change::FirstCheck),
        status().prop_map(Change::Order),
        select(&[Change::Hold, Change::ConnectTimedOut]),
    ];
    let connect = (0..CLIENTS, select(&PORTS), any::<bool>());
    prop_oneof![
        20 => connect.prop_map(|(client, port, stays)| Step::Connect { client, port, stays }),
        4 => Just(Step::CloseOldest),
        6 => (0..GROUPS as u32, change).prop_map(|(id, it)| Step::Change(GroupId(id), it)),
        1 => file().prop_map(Step::Reload),
    ]
}

/// What happens to a new connection first. Groups are given by their labels.
#[derive(Clone, Debug, PartialEq)]
enum Fate {
    NotAccepted,
    Refused(End),
    AwaitsChecks,
    Queued(String),
    Connected(String),
}

/// Reads the sentences of a forecast as an operator would, and returns the fates that they allow.
fn announced(forecast: &Forecast) -> Vec<Fate> {
    let obstacles = [
        ("until a connection ends", Fate::NotAccepted),
        ("deny has", Fate::Refused(End::Denied)),
        ("no entry of allow", Fate::Refused(End::Denied)),
        (
            "max_connections_per_client",
            Fate::Refused(End::ClientConnections),
        ),
        ("per_second_per_client", Fate::Refused(End::ClientRate)),
        ("it waits for the first results", Fate::AwaitsChecks),
        ("that group has no target", Fate::Refused(End::NoTarget)),
    ];
    let (mut groups, mut fates) = ("", Vec::new());
    let mut in_group: fn(String) -> Fate = Fate::Connected;
    // Lines with "then" apply after a failed connect, and the server accepts every connection.
    for line in forecast.lines.iter().filter(|it| !it.starts_with("then ")) {
        let after = |start| line.strip_prefix(start);
        if let Some((_, fate)) = obstacles.iter().find(|it| line.contains(it.0)) {
            return vec![fate.clone()];
        } else if let Some(rest) = after("its stick has ").or(after("it would get ")) {
            groups = rest;
        } else if let Some(label) = after("from the queue it may move to group ") {
            fates.push(Fate::Connected(label.to_owned()));
        } else if line.ends_with("in its queue") {
            in_group = Fate::Queued;
        } else if line.starts_with("the stick table is full") && !line.ends_with("has to give way")
        {
            fates.push(Fate::Refused(End::TableFull));
        }
    }
    if forecast.outcome != Outcome::Refused {
        let is_label = |it: &&str| it.parse::<u32>().is_ok() || it.starts_with("other/");
        let labels = groups.split([' ', ',']).filter(is_label);
        fates.extend(labels.map(|it| in_group(it.to_owned())));
    } else if fates.is_empty() {
        fates.push(Fate::Refused(End::NoGroup));
    }
    fates
}

/// Repeats `attempt` until it has a result. The pauses are short, as there are thousands of waits.
fn poll<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = std::time::Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(start.elapsed() < PATIENCE, "waited in vain for {what}");
        std::thread::sleep(Duration::from_micros(100));
    }
}

fn settings(block: &AddressBlock, address: Ipv4Addr, file: &str) -> ProcessSettings {
    let mut text = format!(
        "bind_addr = '{address}'\nports = [5280, 5281]\nexpiration = 3600\nqueue_timeout = 3600\n{file}
        [services.other]\nports = 5282\nservers = '$server'"
    );
    for client in 0..CLIENTS {
        text = text.replace(&format!("${client}"), &block.client(client).to_string());
    }
    config::valid(&text.replace("$server", &block.backend(0).to_string()))
}

fn all_up() -> Health<'static> {
    Health {
        of: &|_| Arc::new(SharedStatus::up()),
        descriptors: 0,
    }
}

struct Rig<'a> {
    block: &'a AddressBlock,
    address: Ipv4Addr,
    proxy: Proxy,
    table: Arc<Table>,
    sources: Sources,
    open: Vec<TcpStream>,
}

impl<'a> Rig<'a> {
    fn start(
        block: &'a AddressBlock,
        address: Ipv4Addr,
        health: HealthView,
        file: &str,
    ) -> Rig<'a> {
        let (config, clock) = (settings(block, address, file), Clock::start());
        let registry = Arc::new(GroupRegistry::new(1));
        let table = Arc::new(Table::new((&config).into(), Arc::clone(&registry)));
        let parts = ProxyParts {
            inherited: Default::default(),
            workers: 1,
            key_type: KeyType::Ip,
            sticks: Arc::clone(&table) as _,
            registry,
            clock,
            failed_targets: crossbeam_channel::bounded(1).0,
            descriptor_limit: 100_000,
            statistics_descriptors: 0,
            event_log: Arc::default(),
            watched_loops: Default::default(),
        };
        let proxy = Proxy::start(config, parts, all_up(), &|_| Vec::new()).unwrap();
        proxy.resume();
        let sources = Sources {
            clock,
            key_type: KeyType::Ip,
            config_path: None,
            proxy: proxy.view(),
            health,
            table: TableReader::Standalone(Arc::clone(&table)),
            saves: None,
            event_log: Arc::default(),
            cluster: None,
        };
        Rig {
            block,
            address,
            proxy,
            table,
            sources,
            open: Vec::new(),
        }
    }

    /// Lists the sessions. The worker has finished all earlier tasks when this returns.
    fn sessions(&self) -> Vec<OpenSession> {
        let list = || {
            self.sources
                .proxy
                .sessions(&Selection::default(), Cursor::START, 100)
        };
        poll("the worker", || list().ok()).0
    }

    fn session_of(&self, client: SocketAddr) -> Option<OpenSession> {
        self.sessions().into_iter().find(|it| it.client == client)
    }

    fn close(&self, stream: TcpStream) {
        let client = stream.local_addr().unwrap();
        client::reset(stream);
        poll("the close", || {
            self.session_of(client).is_none().then_some(())
        });
    }

    fn forecast(&self, client: SocketAddr, port: u16) -> Forecast {
        let generation = self.proxy.generation();
        let query = ExplainQuery {
            client: client.to_string(),
            port: Some(port.to_string()),
            service: None,
        };
        let question = Question::parse(&query, &generation, KeyType::Ip).unwrap();
        let forecaster = Forecaster {
            sources: &self.sources,
            generation: &generation,
            service: question.services[0],
            question: &question,
        };
        forecaster.forecast(&forecaster.keys([].iter()), &[Port::Tcp(port)])
    }

    /// Returns `None` while the connection is not accepted, or is connecting to its server.
    fn fate_of(&self, client: SocketAddr) -> Option<Fate> {
        let Some(session) = self.session_of(client) else {
            let failed = self.sources.proxy.failed_sessions();
            return Some(Fate::Refused(
                failed.find(|it| it.client == client).first()?.end,
            ));
        };
        let Some(id) = session.group else {
            return Some(Fate::AwaitsChecks);
        };
        let generation = self.proxy.generation();
        let group = generation.groups.by_stick_id(id).unwrap();
        match session.target {
            Some(_) => Some(Fate::Connected(group.label())),
            None => (group.counters.slots.queued() > 0).then(|| Fate::Queued(group.label())),
        }
    }

    fn change(&self, id: GroupId, change: Change) {
        let (generation, now) = (self.proxy.generation(), self.sources.clock.now());
        let Some(group) = generation.groups.get(id) else {
            return;
        };
        match change {
            Change::Verdict(status) => group.health.set(status, "checked"),
            Change::FirstCheck(first) => group.health.set_first_check(first),
            Change::Order(status) => group.set_ordered_status(Some(status)),
            Change::Hold => {
                group.set_ordered_status(None);
                group.set_order(group.order().after_hold(Status::Draining));
            }
            Change::ConnectTimedOut => {
                // Date the failure ahead, so that its pause cannot end between forecast and
                // connect.
                let at = now + Duration::from_secs(3600);
                group.note_failure(Port::Tcp(PORTS[0]), Errno::TIMEDOUT, now, at);
            }
        }
    }

    fn run(&mut self, steps: Vec<Step>) -> Result<(), TestCaseError> {
        for (source_port, step) in ports::unused(steps.len() as u16).zip(steps) {
            match step {
                Step::Connect {
                    client,
                    port,
                    stays,
                } => {
                    let from = SocketAddr::new(self.block.client(client), source_port);
                    if self.compare(from, port, stays)? == Fate::NotAccepted {
                        // The connection would be accepted during a later step, and disturb it.
                        break;
                    }
                }
                Step::CloseOldest if self.open.is_empty() => {}
                Step::CloseOldest => {
                    let oldest = self.open.remove(0);
                    self.close(oldest);
                }
                Step::Change(id, change) => self.change(id, change),
                Step::Reload(file) => {
                    let config = settings(self.block, self.address, &file);
                    self.table.apply((&config).into());
                    self.proxy
                        .reload(config, all_up(), &|_| Vec::new())
                        .unwrap();
                    self.sessions();
                }
            }
        }
        Ok(())
    }

    /// Makes a forecast, then connects, and fails if the two differ.
    fn compare(&mut self, from: SocketAddr, port: u16, stays: bool) -> Result<Fate, TestCaseError> {
        let forecast = self.forecast(from, port);
        let expected = announced(&forecast);
        // The reset of a refused client may arrive before its connect returns.
        let stream = client::connect_from(from, (self.address, port).into(), |it| {
            it.set_reuse_address(true)
        });
        let fate = if expected == [Fate::NotAccepted] {
            // Each look wakes the worker, which would accept the connection if it could.
            (0..10)
                .find_map(|_| self.fate_of(from))
                .unwrap_or(Fate::NotAccepted)
        } else {
            poll(&format!("{forecast:?}"), || self.fate_of(from))
        };
        let is_connected = matches!(fate, Fate::Connected(_));
        match stream {
            Ok(stream) if stays && is_connected => self.open.push(stream),
            Ok(stream) => self.close(stream),
            Err(error) => assert!(client::is_reset(&error), "{error}"),
        }
        let mildest = match fate {
            Fate::Connected(_) => Outcome::Served,
            Fate::Refused(End::TableFull) => Outcome::Doubtful,
            Fate::Refused(_) => Outcome::Refused,
            _ => Outcome::Waits,
        };
        let agrees = expected.contains(&fate) && forecast.outcome >= mildest;
        prop_assert!(agrees, "{from} on port {port}: {fate:?}, but {forecast:?}");
        Ok(fate)
    }
}

/// Starts the health checks of a file that has none.
fn no_checks(block: &AddressBlock, folder: &Path) -> health::Health {
    let no_checks = settings(block, block.proxy(), "[groups.0]\nportmap = '$server'");
    let checks = health::Prepared::new(&no_checks, &folder.join("health")).unwrap();
    let dependencies = health::Dependencies {
        names: Arc::new(Resolver::new(Box::new(|_| ()))),
        clock: Clock::start(),
        on_change: Arc::new(|_, _, _| ()),
        failed_targets: crossbeam_channel::never(),
        descriptor_limit: 1_000,
        votes: None,
        watched_loops: Default::default(),
    };
    checks.start(dependencies).unwrap()
}

#[test]
fn a_connection_fares_as_its_forecast_says() {
    let (block, folder) = (AddressBlock::claim(), tempfile::tempdir().unwrap());
    let _server = Backend::silent("server", block.backend(0), &PORTS);
    let checks = no_checks(&block, folder.path());
    let config = ProptestConfig {
        max_shrink_time: 10_000,
        ..ProptestConfig::default()
    };
    let case = Cell::new(0);
    proptest!(config, |(file in file(), steps in vec(step(), 1..80))| {
        // Use a new address, because a child process of another test may hold the last listeners.
        let address = block.address(2, 1 + case.replace((case.get() + 1) % 250));
        let mut rig = Rig::start(&block, address, checks.view(), &file);
        let result = catch_unwind(AssertUnwindSafe(|| rig.run(steps)));
        rig.open.into_iter().for_each(client::reset);
        rig.proxy.quit();
        result.unwrap_or_else(|panic| resume_unwind(panic))?;
    });
}

#[test]
fn only_a_recent_failed_connect_is_a_reason_to_disable_a_server() {
    let (block, folder) = (AddressBlock::claim(), tempfile::tempdir().unwrap());
    let _server = Backend::silent("server", block.backend(0), &PORTS);
    let checks = no_checks(&block, folder.path());
    let file = "groups.0.portmap = '$server'\ngroups.1 = { portmap = '$server', backup = true }";
    let mut rig = Rig::start(&block, block.address(2, 1), checks.view(), file);
    let client = SocketAddr::new(block.client(0), *ports::unused(1).start());
    rig.compare(client, PORTS[0], true).unwrap();
    let (generation, now) = (rig.proxy.generation(), rig.sources.clock.now());
    let group = generation.groups.get(GroupId(0)).unwrap();
    let forecasts = [61, 1].map(|seconds| {
        let at = now - Duration::from_secs(seconds);
        group.note_failure(Port::Tcp(PORTS[0]), Errno::CONNREFUSED, at, at);
        rig.forecast(client, PORTS[0])
    });
    rig.open.into_iter().for_each(client::reset);
    rig.proxy.quit();
    for (forecast, is_recent) in forecasts.iter().zip([false, true]) {
        let text = format!("{forecast:?}");
        assert_eq!(forecast.outcome, Outcome::Doubtful, "{text}");
        assert_eq!(text.contains("tcpffee disable"), is_recent, "{text}");
        assert_eq!(text.contains("over a minute ago"), !is_recent, "{text}");
    }
}
