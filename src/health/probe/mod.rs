//! One check of one target, in the calling thread.

mod connection; // connect, send, receive, each until a deadline
mod http; // send a request and read the status
mod steps; // send and expect
#[cfg(test)]
mod tests;
mod tls; // TLS below HTTP

use std::net::IpAddr;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use rustix::io::Errno;

use crate::config::{HealthCheck, Protocol, ProxyHeader, Step, TargetAddr};
use crate::net::address::Endpoint;
use crate::net::bind_source::SourceAddresses;
use crate::net::proxy_protocol::{self, LOCAL_V2};
use crate::util::clock::Clock;

use super::timing::{Deadline, Stopwatch};
use connection::Connection;
use http::HttpProbe;
use steps::Exchange;

/// The most bytes of headers in a response.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// The most bytes that are read of a response's body.
pub const MAX_BODY_BYTES: usize = 64 * 1024;
/// The most bytes in which one step looks for its answer.
pub const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// The check of one target, to be run again and again. Each run opens a connection of its own.
#[derive(Debug)]
pub struct Probe {
    /// The PROXY protocol header that each connection starts with.
    pub send_proxy: Option<ProxyHeader>,
    timeout: Duration,
    /// The protocol of its connections.
    pub protocol: Protocol,
    method: Method,
    /// Counts the runs, so that they use the source addresses in turn.
    runs: AtomicUsize,
}

#[derive(Debug)]
enum Method {
    /// Passes if the target accepts the connection.
    Connect,
    Steps(Vec<Step>),
    Http(Box<HttpProbe>),
}

/// How a check ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The target works.
    Passed,
    /// The target does not work.
    Failed(Failure),
    /// This host could not run the check; the target may be fine.
    NotRun(NotRun),
}

/// Why a target has failed a check.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The target's host name has no address.
    #[error("the name does not resolve")]
    Unresolved,
    /// Nothing listens there.
    #[error("connection refused")]
    Refused,
    /// The connection was not established in time.
    #[error("no connection within {} s", to_the_millisecond(.0))]
    NoConnection(Duration),
    /// The target cannot be reached.
    #[error("cannot connect: {0}")]
    Connect(Errno),
    /// The response's status did not arrive in time.
    #[error("no answer within {} s", to_the_millisecond(.0))]
    NoAnswer(Duration),
    /// The connection was closed before the status arrived.
    #[error("closed the connection without an answer")]
    Closed,
    /// The connection was reset before the status arrived.
    #[error("reset the connection")]
    Reset,
    /// The status is not the expected one.
    #[error("answered {found}, expected {expected}")]
    Status {
        /// In the response.
        found: u16,
        /// By the check's definition.
        expected: u16,
    },
    /// The headers exceed [`MAX_HEADER_BYTES`].
    #[error("headers larger than {} KiB", MAX_HEADER_BYTES / 1024)]
    LargeHeaders,
    /// The response is not HTTP.
    #[error("the answer is not HTTP: {0}")]
    NotHttp(String),
    /// Another error on the connection before the status arrived.
    #[error("lost the connection: {0}")]
    Lost(Errno),
    /// The TLS handshake failed, or a record is bad.
    #[error("TLS: {0}")]
    Tls(String),
    /// A step has read [`MAX_ANSWER_BYTES`].
    #[error("no match within {} KiB", MAX_ANSWER_BYTES / 1024)]
    LargeAnswer,
    /// One of the check's `steps` failed.
    #[error("step {number} ({step}): {problem}")]
    Step {
        /// From 1.
        number: usize,
        /// The step, as the log may show it.
        step: String,
        /// What happened instead.
        problem: String,
    },
}

impl Failure {
    /// Whether the target's host has not answered at all, as after a loss of power.
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Failure::NoConnection(_) | Failure::Connect(Errno::HOSTUNREACH | Errno::NETUNREACH)
        )
    }

    /// Whether the failure counts even if this process was paused during the check. A closed port
    /// is closed. Other failures may be due to the pause: servers give up on clients that stop
    /// halfway.
    fn counts_after_pause(&self) -> bool {
        matches!(self, Failure::Refused)
    }
}

/// Why this host could not run a check.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum NotRun {
    /// No descriptor, port or memory.
    #[error("{0}")]
    Local(Errno),
    /// All ports of this address of `bind_source` are in use, and so were those of the others a
    /// moment ago.
    #[error("bind_source: no port of {0} is left for connections to the target")]
    NoPort(IpAddr),
    /// This address of `bind_source` is not assigned to this host.
    #[error("bind_source: this host does not hold {0}")]
    NotHere(IpAddr),
    /// The target cannot be reached from this address of `bind_source`.
    #[error("bind_source: cannot connect from {0}: {1}")]
    Source(IpAddr, Errno),
    /// The request is invalid.
    #[error("cannot create the request: {0}")]
    Request(String),
    /// The target's only addresses are listeners of this process.
    #[error("the target is a listener of this load balancer itself")]
    OwnListener,
    /// There was no address, or no time to try one.
    #[error("no address could be tried")]
    NoAddress,
    /// This process was paused for so long, and the failure may be due to that.
    #[error("this process did not run for {} s meanwhile", to_the_millisecond(.0))]
    Paused(Duration),
}

impl NotRun {
    /// Whether another address of the target may still be reached.
    fn concerns_one_address(&self) -> bool {
        match self {
            NotRun::Local(errno) => *errno == Errno::ADDRNOTAVAIL,
            NotRun::NoPort(_) | NotRun::NotHere(_) | NotRun::Source(..) => true,
            NotRun::Request(_) | NotRun::OwnListener | NotRun::NoAddress | NotRun::Paused(_) => {
                false
            }
        }
    }
}

/// The outcome of a check that could not send or receive.
fn outcome_of_errno(errno: Errno, timeout: Duration) -> Outcome {
    Outcome::Failed(match errno {
        Errno::NOBUFS | Errno::NOMEM => return Outcome::NotRun(NotRun::Local(errno)),
        Errno::TIMEDOUT => Failure::NoAnswer(timeout),
        Errno::CONNRESET | Errno::PIPE => Failure::Reset,
        // Over UDP: ICMP "port unreachable".
        Errno::CONNREFUSED => Failure::Refused,
        errno => Failure::Lost(errno),
    })
}

/// In seconds.
fn to_the_millisecond(duration: &Duration) -> f64 {
    (duration.as_secs_f64() * 1_000.0).round() / 1_000.0
}

impl Probe {
    /// The check of a target. The `Host` header names the target as configured, with the check's
    /// own port if it has one.
    pub fn new(check: &HealthCheck, target: &TargetAddr, send_proxy: Option<ProxyHeader>) -> Probe {
        Probe {
            send_proxy,
            timeout: check.timeout,
            runs: AtomicUsize::new(0),
            protocol: check.protocol,
            method: match &check.http {
                None if check.protocol == Protocol::Tcp && check.steps.is_empty() => {
                    Method::Connect
                }
                None => Method::Steps(check.steps.clone()),
                Some(http) => {
                    let host = http::host(http, target, check.port);
                    Method::Http(Box::new(HttpProbe::new(http, &host, check.timeout)))
                }
            },
        }
    }

    /// Checks the target, within the check's timeout. It tries the addresses in order and uses the
    /// first that accepts the connection, as for clients. Each address gets an equal share of the
    /// time left.
    pub fn run(&self, endpoints: &[Endpoint], sources: &SourceAddresses, clock: Clock) -> Outcome {
        let watch = Stopwatch::start(clock);
        let outcome = self.try_addresses(endpoints, sources, clock);
        match (outcome, watch.paused()) {
            (Outcome::Failed(why), paused) if !paused.is_zero() && !why.counts_after_pause() => {
                Outcome::NotRun(NotRun::Paused(paused))
            }
            (outcome, _) => outcome,
        }
    }

    fn try_addresses(
        &self,
        endpoints: &[Endpoint],
        sources: &SourceAddresses,
        clock: Clock,
    ) -> Outcome {
        let deadline = Deadline::after(clock, self.timeout);
        let mut failed = None;
        let mut not_run = NotRun::NoAddress;
        for (at, endpoint) in endpoints.iter().enumerate() {
            let left = deadline.left().min(self.timeout);
            let remaining = u32::try_from(endpoints.len() - at).unwrap_or(u32::MAX);
            let share = left / remaining;
            if share.is_zero() {
                break;
            }
            match Connection::open(endpoint, self.protocol, (clock, share), sources, &self.runs) {
                Ok(connection) => match self.check_over(connection, deadline) {
                    // A UDP port refuses only after a datagram was sent.
                    refused @ Outcome::Failed(Failure::Refused) => failed = Some(refused),
                    outcome => return outcome,
                },
                Err(Outcome::NotRun(why)) if why.concerns_one_address() => not_run = why,
                Err(Outcome::NotRun(why)) => return Outcome::NotRun(why),
                Err(outcome) => failed = Some(outcome),
            }
        }
        // If one address refused the connection, it does not matter that another was out of reach.
        failed.unwrap_or(Outcome::NotRun(not_run))
    }

    /// Checks the target over a connection.
    fn check_over(&self, connection: Connection, deadline: Deadline) -> Outcome {
        let header = self.send_proxy.map(|version| match version {
            ProxyHeader::V1 => proxy_protocol::v1(connection.ends()),
            ProxyHeader::V2 => LOCAL_V2.to_vec(),
        });
        match (&self.method, header) {
            (Method::Connect, None) => {
                connection.abort();
                Outcome::Passed
            }
            (Method::Connect, Some(header)) => {
                // A server that expects a header would log an error without it. So few bytes always
                // fit into a new socket's buffer.
                let _ = connection.send(&header, deadline);
                Outcome::Passed
            }
            (Method::Steps(steps), header) => {
                let exchange = Exchange::new(&connection, deadline, self.timeout);
                let result = exchange.run(steps, &header.unwrap_or_default());
                result.err().unwrap_or(Outcome::Passed)
            }
            (Method::Http(http), header) => {
                http.run(connection, header.unwrap_or_default(), deadline)
            }
        }
    }
}
