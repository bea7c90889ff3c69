//! Finds the listeners that a start could not open. Ports that the running tcpffee service holds
//! are not reported, because they are free after it stops.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::SocketAddr;

use rustix::io::Errno;

use super::service::Service;
use crate::config::{ProcessSettings, Protocol, show_ports};
use crate::proxy::sockets::listener::{self, ListenError};
use crate::proxy::sockets::outgoing_ports::{overlap, parse};
use crate::proxy::sockets::udp_ports;
use crate::stats;

pub(super) fn problems(config: &ProcessSettings, service: &Service) -> Vec<String> {
    let tcp = LazyCell::new(|| BoundPorts::read("tcp", service));
    let udp = LazyCell::new(|| BoundPorts::read("udp", service));
    let of_tcp =
        |address, bound: io::Result<()>| bound.err().and_then(|it| tcp.at_start(address, it));

    let listeners = config.listen_addresses(Protocol::Tcp).into_iter();
    let failed = listeners.filter_map(|at| Some((at, of_tcp(at, listener::try_bind(at, config))?)));
    let mut lines = summarize(failed, ListenError::new);

    let tried = udp_ports::try_bind_all(config).into_iter();
    let failed = tried.filter_map(|(at, bound)| Some((at, bound.err()?)));
    let failed = failed.filter_map(|(at, error)| Some((at, udp.at_start(at, error)?)));
    lines.extend(summarize(failed, ListenError::of_udp));

    let address = config.stats_bind_socket;
    if let Some(source) = of_tcp(address, stats::try_bind(address)) {
        lines.push(stats::ListenError { address, source }.to_string());
    }
    if !config.peers.is_empty() {
        for (key, address) in config.raft_sockets.with_keys() {
            if let Some(error) = of_tcp(address, tcpffee_raft::transport::try_bind(address)) {
                lines.push(format!(
                    "cannot listen on {address}: {error}; set another {key}"
                ));
            }
        }
    }
    lines
}

/// Turns bind errors into lines of text. All ports of one IP address that have the same error share
/// one line.
fn summarize(
    failed: impl Iterator<Item = (SocketAddr, io::Error)>,
    explain: fn(SocketAddr, io::Error) -> ListenError,
) -> Vec<String> {
    let mut kinds: BTreeMap<_, (ListenError, Vec<u16>)> = BTreeMap::new();
    for (address, error) in failed {
        kinds
            .entry((address.ip(), error.raw_os_error()))
            .and_modify(|(_, others)| others.push(address.port()))
            .or_insert_with(|| (explain(address, error), Vec::new()));
    }
    let line = |(first, others): (ListenError, Vec<u16>)| {
        if others.is_empty() {
            first.to_string()
        } else {
            format!("{first} (the same for {})", show_ports(others))
        }
    };
    kinds.into_values().map(line).collect()
}

/// The TCP listeners or the UDP sockets in this network namespace, read from proc_pid_net(5).
struct BoundPorts<'a> {
    by_port: HashMap<u16, Vec<BoundSocket>>,
    service: &'a Service,
}

struct BoundSocket {
    address: SocketAddr,
    is_of_service: bool,
}

impl<'a> BoundPorts<'a> {
    fn read(protocol: &str, service: &'a Service) -> BoundPorts<'a> {
        const LISTENS: &str = "0A";
        let is_of_service = service.socket_test();
        let socket = |line: String| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, _, state, _, _, _, user, _, inode, ..] = fields[..] else {
                return None;
            };
            (protocol == "udp" || state == LISTENS).then_some(BoundSocket {
                address: parse(local)?,
                is_of_service: is_of_service(user.parse().ok()?, inode),
            })
        };
        let mut by_port: HashMap<u16, Vec<BoundSocket>> = HashMap::new();
        let tables =
            ["", "6"].map(|family| File::open(format!("/proc/self/net/{protocol}{family}")));
        for table in tables.into_iter().flatten() {
            let lines = BufReader::new(table).lines().skip(1).map_while(Result::ok);
            // Stop at the first socket that is not a listener. The kernel lists TCP listeners
            // first, and a million connections may follow.
            for socket in lines.map_while(socket) {
                by_port
                    .entry(socket.address.port())
                    .or_default()
                    .push(socket);
            }
        }
        BoundPorts { by_port, service }
    }

    /// Converts the `error` from this process's trial bind into the error that a real start would
    /// get. Returns `None` if a start would probably succeed.
    fn at_start(&self, address: SocketAddr, error: io::Error) -> Option<io::Error> {
        let sockets = self.by_port.get(&address.port()).into_iter().flatten();
        let mut sockets = sockets.filter(|it| overlap(it.address, address));
        // Compare only sockets of the same address family, because /proc does not show whether an
        // IPv6 socket also accepts IPv4.
        let is_taken = sockets
            .clone()
            .any(|it| !it.is_of_service && it.address.is_ipv4() == address.is_ipv4());
        match error.kind() {
            // Report the port only if /proc lists sockets on it, and all belong to other programs.
            // If it lists none, an outgoing connection of the running tcpffee may be using the
            // port.
            ErrorKind::AddrInUse if self.service.is_running() && !is_taken => {
                let has_any = sockets.clone().next().is_some();
                (has_any && sockets.all(|it| !it.is_of_service)).then_some(error)
            }
            ErrorKind::PermissionDenied if !self.service.has_no_extra_capabilities() => {
                is_taken.then(|| Errno::ADDRINUSE.into())
            }
            _ => Some(error),
        }
    }
}
