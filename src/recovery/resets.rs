//! Makes clients and servers drop the TCP connections that another process has lost.
//!
//! This host sends a SYN with the addresses and ports of a lost connection. The peer answers with an ACK,
//! and this host's kernel answers that with a valid reset (RFC 9293, section 3.5.1). If this host has a
//! connection with those addresses and ports, the kernel refuses to send the SYN.
//!
//! A server may limit the rate of these ACKs (`net.ipv4.tcp_challenge_ack_limit`), and then keeps
//! some dead connections.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType, sockopt};

use super::lists::{Loss, Owner};
use super::probe::Probe;
use crate::config::canonical;
use crate::net::address::family;
use crate::net::sys;
use crate::proxy::lasting::{Ends, Record, Recovered};
use crate::proxy::sockets::{outgoing_ports, source_port};
use crate::util::clock::Millis;

/// The pauses between the rounds of SYNs. ARP caches may be stale at first, and Linux answers only one
/// such SYN in 0.5 s.
const PAUSES_MS: &[u64] = &[600, 700, 1_700, 4_000];
/// The pauses after a start, when a switch may block the host's port for half a minute.
const PAUSES_AFTER_START_MS: &[u64] = &[600, 700, 1_700, 4_000, 8_000, 20_000];
/// Clients with a lower port get no reset. They reconnect from the same port, as NFS does, and a stateful
/// firewall on this host would drop that connect as invalid after the SYN.
const LOWEST_CLIENT_PORT: u16 = 1024;
/// At most `BATCH` connections are handled in each `BATCH_TIME`.
const BATCH: usize = 200;
const BATCH_TIME: Duration = Duration::from_millis(10);

/// The lost connections that are still to be reset.
#[derive(Default)]
pub(super) struct Resets {
    jobs: Vec<Job>,
    next_batch: Millis,
}

/// The lost connections of one address.
struct Job {
    address: IpAddr,
    connections: Vec<Connection>,
    /// Describes the connections for the log.
    text: String,
    /// The test that must pass before the first round.
    probe: Option<Probe>,
    pauses_ms: &'static [u64],
    round: usize,
    /// The time at which the round begins.
    due: Millis,
    /// The number of connections that the round has handled.
    done: usize,
}

struct Connection {
    ends: Ends,
    kind: Kind,
    is_counted: bool,
}

/// The kinds of lost connections, in the order of their resets. Servers come first, so that seats and
/// locks are free when the clients return.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Server,
    TransparentServer,
    Client,
}

impl Resets {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Schedules the resets of those connections in `records` that belong to the address of `loss`.
    /// `owner` names the process that has lost them.
    pub fn add(
        &mut self,
        (loss, owner): (&Loss, &str),
        records: impl Iterator<Item = Record>,
        probe: Option<Probe>,
        now: Millis,
    ) {
        let mut connections = Vec::new();
        for record in records {
            let client = Some(record.client).filter(|it| it.peer.port() >= LOWEST_CLIENT_PORT);
            let server = if record.is_transparent {
                Kind::TransparentServer
            } else {
                Kind::Server
            };
            let sides = [(client, Kind::Client), (record.server, server)];
            for ((ends, kind), address) in sides.into_iter().zip(record.own_addresses()) {
                let ends = ends.filter(|_| address == loss.address);
                connections.extend(ends.map(|ends| Connection {
                    ends,
                    kind,
                    is_counted: false,
                }));
            }
        }
        connections.sort_by_key(|it| it.kind);
        let servers = connections.partition_point(|it| it.kind != Kind::Client);
        let (address, clients) = (loss.address, connections.len() - servers);
        let text = format!(
            "the TCP connections that {owner} has lost at {address}: {clients} with clients, {servers} with servers"
        );
        let pauses_ms = if loss.owner == Owner::PreviousProcess {
            PAUSES_AFTER_START_MS
        } else {
            PAUSES_MS
        };
        if !connections.is_empty() {
            self.jobs.push(Job {
                address,
                text,
                probe,
                connections,
                pauses_ms,
                round: 0,
                due: now,
                done: 0,
            });
        }
    }

    /// Cancels the resets at the addresses for which `may_send` is false.
    pub fn retain(&mut self, may_send: impl Fn(IpAddr) -> bool) {
        self.jobs.retain(|it| may_send(it.address));
    }

    fn poll_probes(&mut self, now: Millis) {
        self.jobs.retain_mut(|job| {
            if let Some(due) = job.probe.as_mut().and_then(|it| it.poll(now)) {
                (job.probe, job.due) = (None, due);
            }
            let has_failed = job.probe.as_ref().is_some_and(Probe::has_failed);
            if has_failed {
                log::warn!(
                    "this host reaches no server or client, so it does not reset {}",
                    job.text
                );
            }
            !has_failed
        });
    }

    /// Sends one batch, if one is due.
    pub fn send_due(&mut self, now: Millis, counts: &Recovered) {
        self.poll_probes(now);
        let due = self
            .jobs
            .iter_mut()
            .filter(|it| it.probe.is_none() && it.due.max(self.next_batch) <= now);
        let Some(job) = due.min_by_key(|it| (it.round, it.connections[it.done].kind)) else {
            return;
        };
        if (job.round, job.done) == (0, 0) {
            log::info!("resetting {}", job.text);
        }
        self.next_batch = now + BATCH_TIME;
        for connection in job.connections[job.done..].iter_mut().take(BATCH) {
            job.done += 1;
            if send_syn(connection.ends, connection.kind == Kind::TransparentServer).is_ok()
                && !std::mem::replace(&mut connection.is_counted, true)
            {
                let count = if connection.kind == Kind::Client {
                    &counts.reset_at_client
                } else {
                    &counts.reset_at_server
                };
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
        if job.done == job.connections.len() {
            job.due = job.due + Duration::from_millis(*job.pauses_ms.get(job.round).unwrap_or(&0));
            (job.round, job.done) = (job.round + 1, 0);
        }
        self.jobs.retain(|it| it.round <= it.pauses_ms.len());
    }
}

/// Starts a connect between `ends`, and abandons it at once. `is_foreign` allows a local address that this host does not have.
fn send_syn(ends: Ends, is_foreign: bool) -> Result<(), Errno> {
    let [local, peer] = [ends.local, ends.peer].map(canonical);
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family(local.ip()), SocketType::STREAM, flags, None)?;
    // Withhold the handshake's last ACK, and close with a reset. So a server that no longer has the old
    // connection sees no new one.
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Share the port with its listener from the start. Otherwise the kernel compares the socket with
    // all connections of that listener.
    sockopt::set_socket_reuseport(&socket, true)?;
    if is_foreign {
        sys::set_transparent(&socket, local.is_ipv6(), true).map_err(|_| Errno::PERM)?;
    }
    match rustix::net::bind(&socket, &local) {
        // A new connection to another server may have got the same local port.
        Err(Errno::ADDRINUSE)
            if outgoing_ports::range().is_some_and(|it| it.contains(&local.port())) =>
        {
            source_port::bind_shared(&socket, local)?
        }
        bound => bound?,
    }
    match rustix::net::connect(&socket, &peer) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(()),
        Err(error) => Err(error),
    }
}
