//! Tries whether servers answer the movable addresses, for `net::movable_source`.
//!
//! A server notices a trial, so it gets one only if no address is known to fit, or if it is silent to clients.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::Shared;
use crate::net::bind_source::source_besides;
use crate::net::sys;
use crate::util::clock::Clock;
use crate::util::counted;

/// Long enough for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Between two trials of one server.
const PAUSE: Duration = Duration::from_secs(30);
/// No trial begins later in a round.
const ROUND: Duration = Duration::from_secs(2);

/// When each server was last tried.
#[derive(Debug, Default)]
pub(super) struct Trials(HashMap<IpAddr, Instant>);

/// One port of each server that clients of the `held` addresses can get, and whether it is silent to them.
fn servers(shared: &Shared, held: &[IpAddr]) -> BTreeMap<IpAddr, (SocketAddr, bool)> {
    let (generation, mut servers) = (shared.proxy.in_force(), BTreeMap::new());
    let groups = generation.groups.iter();
    for group in groups.filter(|it| held.iter().any(|&ip| it.settings.service.covers(ip))) {
        for &address in group.targets().values().flat_map(|it| it.addresses()) {
            servers.entry(address.ip()).or_insert((address, false));
        }
        let silent = group.failed_targets().filter(|(.., it)| it.is_silence());
        servers.extend(
            silent
                .flat_map(|(_, it, _)| it.addresses())
                .map(|&it| (it.ip(), (it, true))),
        );
    }
    let own = sys::interface_addresses().unwrap_or_default();
    servers.retain(|ip, _| !ip.is_loopback() && !own.contains(ip));
    servers
}

fn has_source(shared: &Shared, held: &[IpAddr], server: SocketAddr) -> bool {
    shared
        .proxy
        .movable_sources()
        .choose(held.iter().copied(), server, Clock::start().now())
        .is_some()
}

/// Names the servers whose connections cannot move.
pub(super) fn warning(shared: &Shared) -> Option<String> {
    let held = shared.held();
    let mut lacking = servers(shared, &held)
        .into_values()
        .filter(|it| !has_source(shared, &held, it.0));
    let first = lacking.next()?.0.ip();
    let more = match lacking.count() as u64 {
        0 => String::new(),
        count => format!(" and {}", counted(count, "other server")),
    };
    Some(format!(
        "no route from a movable address to {first}{more}, so those connections cannot move; add a virtual IP \
         of the servers' network, or check their routes and firewalls"
    ))
}

impl Trials {
    pub fn run(&mut self, shared: &Shared) {
        let (held, began) = (shared.held(), Instant::now());
        let servers = servers(shared, &held);
        self.0.retain(|ip, _| servers.contains_key(ip));
        if !held.is_empty() {
            shared
                .proxy
                .movable_sources()
                .keep_servers(|ip| servers.contains_key(&ip));
        }
        let doubtful = servers
            .into_values()
            .filter(|&(it, is_silent)| is_silent || !has_source(shared, &held, it));
        let mut doubtful =
            Vec::from_iter(doubtful.map(|(it, _)| (self.0.get(&it.ip()).copied(), it)));
        doubtful.sort();
        for (last, server) in doubtful {
            if began.elapsed() > ROUND || last.is_some_and(|at| at.elapsed() < PAUSE) {
                break;
            }
            self.0.insert(server.ip(), Instant::now());
            for &ip in held.iter().filter(|it| it.is_ipv4() == server.is_ipv4()) {
                if let Some(is_answered) = trial(shared, ip, server) {
                    shared
                        .proxy
                        .movable_sources()
                        .note_trial((ip, server.ip()), is_answered);
                }
            }
        }
    }
}

/// Whether the server answers this address. `None` if it answers nobody, or a move is in the way.
fn trial(shared: &Shared, from: IpAddr, server: SocketAddr) -> Option<bool> {
    let is_undisturbed = || !shared.block.is_on() && shared.held().contains(&from);
    if answers(Some(from), server) {
        return Some(true);
    }
    if !answers(source_besides(&shared.addresses, server), server) || !is_undisturbed() {
        return None;
    }
    // It may just have come back.
    Some(answers(Some(from), server)).filter(|_| is_undisturbed())
}

/// A refusal is an answer too, so this also works for servers of UDP.
fn answers(from: Option<IpAddr>, server: SocketAddr) -> bool {
    let connect = || -> io::Result<()> {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM, None)?;
        if let Some(ip) = from {
            sys::bind_without_port(&socket, (ip, 0).into())?;
        }
        socket.connect_timeout(&server.into(), CONNECT_TIMEOUT)
    };
    connect()
        .err()
        .is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused)
}
