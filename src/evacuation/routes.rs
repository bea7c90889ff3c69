//! Tests whether servers reply to connections from the virtual IPs (`movable_addresses`).
//! `net::movable_source` uses the results to choose source addresses.
//!
//! A server sees each test connection (a *trial*). So a server is tested only if it gets health
//! checks anyway, or if there is reason to doubt the route.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::{Shared, with_each};
use crate::net::bind_source::{is_gone, source_besides};
use crate::net::movable_source::Place;
use crate::net::sys;
use crate::util::clock::Clock;
use crate::util::counted;

/// The timeout of a test connection to a server. It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_200);
/// The minimum time between two tests of the route to one server.
const PAUSE: Duration = Duration::from_secs(15);
/// The maximum number of servers that are tested in one round.
const AT_ONCE: usize = 32;

/// Tests whether the servers reply to connections from the virtual IPs, and records when each
/// server was last tested.
#[derive(Debug, Default)]
pub(super) struct Trials(HashMap<IpAddr, Instant>);

#[derive(Clone, Copy)]
struct Server {
    /// The server's IP address, with one of the ports that it serves.
    address: SocketAddr,
    has_checks: bool,
    fails_clients: bool,
}

/// The result of a test connection to a server. The variants are ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    None,
    Refusal,
    Connection,
}

/// Returns the servers of all services that listen on one of the `held` virtual IPs. Servers on
/// this machine are left out.
fn servers(shared: &Shared, held: &[IpAddr]) -> BTreeMap<IpAddr, Server> {
    let (generation, mut servers) = (shared.proxy.generation(), BTreeMap::new());
    let groups = generation.groups.iter();
    for group in groups.filter(|it| held.iter().any(|&ip| it.settings.service.covers(ip))) {
        let server = |address, fails_clients| Server {
            address,
            has_checks: group.settings.has_deciding_check(),
            fails_clients,
        };
        for &address in group.targets.firsts().flat_map(|(_, it)| it.addresses()) {
            servers
                .entry(address.ip())
                .or_insert_with(|| server(address, false));
        }
        let ignoring = group
            .targets
            .all_used()
            .map(|(_, it)| it)
            .filter(|it| it.state.udp.ignores_all_since().is_some());
        let failing = ignoring.chain(group.failed_targets().map(|it| it.1));
        servers.extend(
            failing
                .flat_map(|it| it.addresses())
                .map(|&it| (it.ip(), server(it, true))),
        );
    }
    let own = sys::interface_addresses().unwrap_or_default();
    servers.retain(|ip, _| !ip.is_loopback() && !own.contains(ip));
    servers
}

/// Chooses the virtual IP to use as the source address for `server`, and returns whether it is in
/// the network that leads to the server, in another network, or in none. Returns `None` if no
/// virtual IP can be used.
fn place(shared: &Shared, server: &Server) -> Option<Place> {
    let chosen = shared.proxy.movable_sources().choose(
        shared.addresses.iter().copied(),
        server.address,
        Clock::start().now(),
    );
    chosen.map(|it| it.1)
}

/// Returns warnings about servers whose connections cannot be moved, or may hang after a move.
pub(super) fn warnings(shared: &Shared) -> Vec<String> {
    let servers = servers(shared, &shared.held());
    let with = |wanted| {
        let mut found = servers.values().filter(|it| place(shared, it) == wanted);
        let first = found.next()?.address.ip();
        Some(match found.count() as u64 {
            0 => first.to_string(),
            count => format!("{first} and {}", counted(count, "other server")),
        })
    };
    let remedy = "add a virtual IP of the servers' network to movable_addresses";
    let without = with(None).map(|it| format!("no route from a movable address to {it}, so those connections cannot move; {remedy}, or check their firewalls"));
    let doubtful = with(Some(Place::OtherNetwork)).map(|it| {
        format!(
            "connections to {it} hang after a move unless the servers' gateway moves too; {remedy}"
        )
    });
    without.into_iter().chain(doubtful).collect()
}

impl Trials {
    pub fn run(&mut self, shared: &Shared) {
        let (held, sources) = (shared.held(), shared.proxy.movable_sources());
        let servers = servers(shared, &held);
        self.0.retain(|ip, _| servers.contains_key(ip));
        if !held.is_empty() {
            sources.prune_trials(|ip| servers.contains_key(&ip));
        }
        let mut due = Vec::from_iter(servers.iter().filter_map(|(ip, server)| {
            let (last, place) = (self.0.get(ip).copied(), place(shared, server));
            let is_doubtful = server.fails_clients || place.is_none();
            let is_due = match last {
                Some(at) => is_doubtful && at.elapsed() >= PAUSE,
                None => is_doubtful || server.has_checks || place != Some(Place::Near),
            };
            is_due.then_some((last, server.address))
        }));
        due.sort();
        due.truncate(AT_ONCE);
        self.0
            .extend(due.iter().map(|it| (it.1.ip(), Instant::now())));
        with_each(due, |&(_, server)| {
            for &ip in held.iter().filter(|it| it.is_ipv4() == server.is_ipv4()) {
                if let Some(works) = trial(shared, ip, server) {
                    sources.note_trial((ip, server.ip()), works);
                }
            }
            Ok(())
        });
    }
}

/// Tests whether `server` replies to a connect from the virtual IP `from` at least as well as to
/// one from this node's fixed address. If it refuses both, that is a success, so the test also
/// works for UDP servers. Returns `None` if the server replies to neither, or if an evacuation
/// interferes.
fn trial(shared: &Shared, from: IpAddr, server: SocketAddr) -> Option<bool> {
    // Skip the test during a move, or if the address cannot be bound. A new IPv6 address cannot be
    // bound at first.
    let is_undisturbed =
        || !shared.block.is_on() && shared.held().contains(&from) && !is_gone(from);
    if !is_undisturbed() {
        return None;
    }

    let first = connect(Some(from), server);
    if first == Answer::Connection {
        return Some(true);
    }
    let usual = connect(source_besides(&shared.addresses, server), server);
    if first >= usual || !is_undisturbed() {
        return (first >= usual && first != Answer::None).then_some(true);
    }
    // Try the virtual IP once more, because the server may have come up between the first two
    // connects.
    let second = connect(Some(from), server);
    is_undisturbed().then_some(second >= usual)
}

fn connect(from: Option<IpAddr>, server: SocketAddr) -> Answer {
    let connect = || -> io::Result<()> {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM, None)?;
        if let Some(ip) = from {
            sys::bind_without_port(&socket, (ip, 0).into())?;
        }
        socket.connect_timeout(&server.into(), CONNECT_TIMEOUT)
    };
    match connect() {
        Ok(()) => Answer::Connection,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Answer::Refusal,
        Err(_) => Answer::None,
    }
}
