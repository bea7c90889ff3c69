//! Runs one health check against one target, in the calling thread.

mod children; // tracks and reaps the child processes of checks
mod command; // checks that run a program
mod connection; // connects, sends and receives, each with a deadline
mod http; // checks that send an HTTP request and examine the response
mod http_heads; // reads interim responses, and adapts the final one for ureq
mod secrets; // quotes an answer or a program's output without the check's secrets
mod steps; // checks with `send` and `expect` steps
#[cfg(test)]
mod tests;
mod tls; // TLS for HTTP checks and for checks with steps
mod tls_errors; // explains TLS errors in plain words
mod udp; // ICMP errors and silent hosts, for groups with UDP sessions

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use rustix::io::Errno;

use crate::config::{HealthCheck, KindOfCheck, Protocol, ProxyHeader, Step, TargetAddr};
use crate::groups::{Reply, TargetState};
use crate::net::address::Endpoint;
use crate::net::bind_source::{SourceAddresses, SourceWatch};
use crate::net::proxy_protocol::{self, LOCAL_V2};
use crate::util::clock::Clock;
use crate::util::locks::Lock;

use super::timing::{Deadline, Stopwatch};
pub(super) use children::kill_running_commands;
pub(crate) use children::reap_orphans;
use command::CommandProbe;
use connection::Connection;
use http::HttpProbe;
use steps::Exchange;
use tls::TlsClient;
use udp::{HostProbe, LastRuns};

/// The maximum total size of the headers of an HTTP response.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// The maximum number of bytes that a check reads of an HTTP response's body.
pub const MAX_BODY_BYTES: usize = 64 * 1024;
/// The maximum number of bytes that one `expect` step searches for its pattern.
pub const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// A health check prepared for one target, which can be run repeatedly. Each run opens a new
/// connection, or starts the check's program anew.
#[derive(Debug)]
pub struct Probe {
    /// The PROXY protocol header that each connection starts with.
    pub send_proxy: Option<ProxyHeader>,
    /// Whether a UDP check puts the PROXY protocol header before every datagram, not only the
    /// first.
    pub repeats_header: bool,
    timeout: Duration,
    fall: u32,
    /// Whether the check uses TCP or UDP.
    pub protocol: Protocol,
    method: Method,
    tls: Option<TlsClient>,
    /// Counts the check's connects, so that they rotate through the source addresses.
    runs: AtomicUsize,
    last: Mutex<LastRuns>,
}

/// The result of checking one address of a target.
struct AddressResult {
    outcome: Outcome,
    /// The kind of response that the server gave. Here [`Reply::Gone`] may merely mean that the
    /// check got no response. `Probe::run_for` then confirms it with a separate TCP connect to the
    /// server's host.
    reply: Reply,
}

#[derive(Debug)]
enum Method {
    /// The check passes if the target accepts the connection.
    Connect,
    Steps(Vec<Step>),
    Http(Box<HttpProbe>),
    Command(CommandProbe),
}

/// The result of one run of a health check.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The target passed the check.
    Passed,
    /// The target failed the check, for this reason.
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
    /// The target refused the connection, because nothing listens on its port.
    #[error("connection refused")]
    Refused,
    /// The connection was not established within this timeout.
    #[error("no connection within {} s", to_the_millisecond(.0))]
    NoConnection(Duration),
    /// Connecting failed with this error, for example because the host is unreachable.
    #[error("cannot connect: {0}")]
    Connect(Errno),
    /// The target sent no complete answer within this timeout.
    #[error("no answer within {} s", to_the_millisecond(.0))]
    NoAnswer(Duration),
    /// The target closed the connection before it had answered.
    #[error("closed the connection without an answer")]
    Closed,
    /// The target reset the connection before it had answered.
    #[error("reset the connection")]
    Reset,
    /// The check expects one particular HTTP status, and the response has a different status.
    #[error("answered {found}, expected {expected}")]
    Status {
        /// The status of the response.
        found: u16,
        /// The status that the check expects.
        expected: u16,
    },
    /// The HTTP response has an unexpected status or body, as the text explains.
    #[error("{0}")]
    Answer(String),
    /// The program of a `command` check has failed, as the text explains.
    #[error("{0}")]
    Command(String),
    /// The headers of the HTTP response exceed [`MAX_HEADER_BYTES`].
    #[error("headers larger than {} KiB", MAX_HEADER_BYTES / 1024)]
    LargeHeaders,
    /// The response is not valid HTTP.
    #[error("the answer is not HTTP: {0}")]
    NotHttp(String),
    /// The connection failed with this error before the target had answered.
    #[error("lost the connection: {0}")]
    Lost(Errno),
    /// The TLS handshake failed, or a TLS record was invalid.
    #[error("TLS: {0}")]
    Tls(String),
    /// An `expect` step has read [`MAX_ANSWER_BYTES`] without finding its pattern.
    #[error("no match within {} KiB", MAX_ANSWER_BYTES / 1024)]
    LargeAnswer,
    /// One of the check's `steps` failed.
    #[error("step {number} ({step}): {problem}")]
    Step {
        /// The position of the failed step, counted from 1.
        number: usize,
        /// A description of the step that is safe to log: it omits the bytes of a `send`.
        step: String,
        /// What went wrong in the step, including any unexpected bytes that were received.
        problem: String,
        /// Whether unexpected bytes have arrived since the last `send`.
        is_answered: bool,
    },
}

impl Failure {
    /// Returns whether the target's host did not respond at all, as after a power loss.
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Failure::NoConnection(_) | Failure::Connect(Errno::HOSTUNREACH | Errno::NETUNREACH)
        )
    }

    /// Returns whether the server has sent something that the check does not accept. A program's
    /// failure never counts, because its cause is unknown.
    pub(super) fn is_wrong_answer(&self) -> bool {
        use Failure::{Answer, LargeHeaders, NotHttp, Status, Step, Tls};
        match self {
            Status { .. } | Answer(_) | LargeHeaders | NotHttp(_) | Tls(_) => true,
            Step { is_answered, .. } => *is_answered,
            _ => false,
        }
    }

    /// Returns whether an ICMP error caused the failure. The result is meaningful only for a UDP
    /// check.
    fn is_icmp_error(&self) -> bool {
        matches!(self, Failure::Refused | Failure::Connect(_))
    }

    /// Returns whether the failure is valid even if this process was paused during the check. Only
    /// a refused connection is. Other failures may be caused by the pause, because servers give up
    /// on clients that stall.
    fn is_valid_after_pause(&self) -> bool {
        matches!(self, Failure::Refused)
    }
}

/// Why this host could not run a check.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum NotRun {
    /// This host has run out of file descriptors, local ports or memory.
    #[error("{0}")]
    Local(Errno),
    /// This `bind_source` address has no free local port for the target. The other `bind_source`
    /// addresses were unusable too, in this run or a moment earlier.
    #[error("bind_source: no port of {0} is left for connections to the target")]
    NoPort(IpAddr),
    /// This address of `bind_source` is not assigned to this host, or has left it during the run.
    #[error("bind_source: this host does not hold {0}")]
    NotHere(IpAddr),
    /// The target cannot be reached from this address of `bind_source`.
    #[error("bind_source: cannot connect from {0}: {1}")]
    Source(IpAddr, Errno),
    /// The HTTP request or the TLS session cannot be created from the check's settings.
    #[error("cannot create the request: {0}")]
    Request(String),
    /// The program of a `command` check cannot be started.
    #[error("cannot run the program: {0}")]
    Command(String),
    /// The target's only addresses are listeners of this process.
    #[error("the target is a listener of this load balancer itself")]
    OwnListener,
    /// The target had no address, or the timeout left no time to try an address.
    #[error("no address could be tried")]
    NoAddress,
    /// The run is inconclusive. A UDP check that expects no answer fails only by an ICMP error, and
    /// the server's host or a router may currently suppress that error because of its ICMP rate
    /// limit.
    #[error("the host has just sent an ICMP error, and may not send another one yet")]
    IcmpLimit,
    /// The check failed, but this process was paused for the given time meanwhile, which may have
    /// caused the failure.
    #[error("this process did not run for {} s meanwhile", to_the_millisecond(.0))]
    Paused(Duration),
}

impl NotRun {
    /// Returns whether the problem affects only one address of the target, so that another address
    /// is worth trying.
    fn concerns_one_address(&self) -> bool {
        match self {
            NotRun::Local(errno) => *errno == Errno::ADDRNOTAVAIL,
            NotRun::NoPort(_) | NotRun::NotHere(_) | NotRun::Source(..) => true,
            NotRun::Request(_)
            | NotRun::Command(_)
            | NotRun::OwnListener
            | NotRun::NoAddress
            | NotRun::IcmpLimit
            | NotRun::Paused(_) => false,
        }
    }
}

/// Converts an error from sending or receiving into the outcome of the check.
fn outcome_of_errno(errno: Errno, timeout: Duration) -> Outcome {
    Outcome::Failed(match errno {
        Errno::NOBUFS | Errno::NOMEM => return Outcome::NotRun(NotRun::Local(errno)),
        Errno::TIMEDOUT => Failure::NoAnswer(timeout),
        Errno::CONNRESET | Errno::PIPE => Failure::Reset,
        // On a UDP socket, this error reports an ICMP "port unreachable" message.
        Errno::CONNREFUSED => Failure::Refused,
        errno => Failure::Lost(errno),
    })
}

/// Returns the duration in seconds, rounded to the nearest millisecond.
fn to_the_millisecond(duration: &Duration) -> f64 {
    (duration.as_secs_f64() * 1_000.0).round() / 1_000.0
}

impl Probe {
    /// Prepares `check` for one target. For an HTTP check, the `Host` header is chosen by
    /// `http::host`.
    pub fn new(check: &HealthCheck, target: &TargetAddr, send_proxy: Option<ProxyHeader>) -> Probe {
        let host = http::host(check, target);
        let method = match &check.kind {
            KindOfCheck::Tcp if !check.tls.is_on && check.steps.is_empty() => Method::Connect,
            KindOfCheck::Tcp | KindOfCheck::Udp => Method::Steps(check.steps.clone()),
            KindOfCheck::Http(http) => {
                Method::Http(Box::new(HttpProbe::new(http, &host, check.timeout)))
            }
            KindOfCheck::Command(command) => Method::Command(CommandProbe::new(
                command,
                &check.steps,
                target,
                check.protocol,
            )),
        };
        Probe {
            send_proxy,
            repeats_header: false,
            last: Mutex::default(),
            timeout: check.timeout,
            fall: check.fall,
            runs: AtomicUsize::new(0),
            protocol: check.protocol,
            method,
            tls: check.tls.is_on.then(|| TlsClient::new(&check.tls, &host)),
        }
    }

    /// Runs the check once. The run ends within the check's timeout, plus a short extra wait if a
    /// separate connect has to test whether the server's host is alive.
    ///
    /// Tries the `endpoints` in order, and uses the first that accepts the connection, as the proxy
    /// does for clients. Each endpoint gets an equal share of the remaining time. `udp` is the
    /// group's UDP target on the same host, if it has such a target.
    pub fn run_for(
        &self,
        endpoints: &[Endpoint],
        udp: Option<&TargetState>,
        sources: &SourceAddresses,
        clock: Clock,
    ) -> Outcome {
        let watch = Stopwatch::start(clock);
        let probe_host = || {
            let address = SocketAddr::new(ip_of(endpoints.first()?)?, udp?.configured.port()?);
            Some(HostProbe::start(address, sources, clock))
        };
        // If the last run got no response, start the TCP connect that tests whether the server's
        // host is alive. This run will probably need that test too, and starting it alongside the
        // check saves time.
        let was_silent = self.last.locked().was_silent;
        let asked = was_silent.then(probe_host).flatten();
        let AddressResult { outcome, mut reply } =
            self.try_addresses(endpoints, udp, sources, clock);
        // Do not test the server's host with a TCP connect if a UDP check got an ICMP error. The
        // error is conclusive, and the connect would use up the next ICMP error that the rate limit
        // allows.
        let is_error = matches!(&outcome, Outcome::Failed(why) if why.is_icmp_error());
        let is_silent = reply == Reply::Gone && !(is_error && self.protocol == Protocol::Udp);
        if is_silent
            && !asked
                .or_else(probe_host)
                .is_some_and(HostProbe::finds_host_gone)
        {
            reply = Reply::Missing;
        }
        if !matches!(outcome, Outcome::NotRun(_)) {
            let mut last = self.last.locked();
            (last.reply, last.was_silent) = (reply, is_silent);
        }
        match (outcome, watch.paused()) {
            (Outcome::Failed(why), paused) if !paused.is_zero() && !why.is_valid_after_pause() => {
                Outcome::NotRun(NotRun::Paused(paused))
            }
            (outcome, _) => outcome,
        }
    }

    #[cfg(test)]
    pub fn run(&self, endpoints: &[Endpoint], sources: &SourceAddresses, clock: Clock) -> Outcome {
        self.run_for(endpoints, None, sources, clock)
    }

    /// Returns the kind of response that the last run got from the server. The result is meaningful
    /// only if that run failed.
    pub fn last_reply(&self) -> Reply {
        self.last.locked().reply
    }

    fn try_addresses(
        &self,
        endpoints: &[Endpoint],
        udp: Option<&TargetState>,
        sources: &SourceAddresses,
        clock: Clock,
    ) -> AddressResult {
        let deadline = Deadline::after(clock, self.timeout);
        let (mut failed, mut silent) = (None, Vec::new());
        let mut not_run = NotRun::NoAddress;
        for (at, endpoint) in endpoints.iter().enumerate() {
            let left = deadline.left().min(self.timeout);
            let remaining = u32::try_from(endpoints.len() - at).unwrap_or(u32::MAX);
            let share = left / remaining;
            if share.is_zero() {
                break;
            }
            if let Method::Command(command) = &self.method {
                match command.run(endpoint, Deadline::after(clock, share), share) {
                    outcome @ Outcome::Failed(_) => failed = Some(outcome.into()),
                    outcome => return outcome.into(),
                }
                continue;
            }
            let mut source_watch = None;
            let opened = Connection::open(
                endpoint,
                self.protocol,
                (clock, share),
                sources,
                &self.runs,
                &mut source_watch,
            );
            let (finding, is_accepted) = match (opened, &self.method, endpoint) {
                (Ok(connection), Method::Steps(steps), &Endpoint::Ip(address))
                    if self.protocol == Protocol::Udp =>
                {
                    self.check_udp((&connection, address), steps, udp, (clock, share))
                }
                (Ok(connection), ..) => {
                    let outcome = self.check_over(connection, deadline);
                    let is_late = outcome != Outcome::Passed && deadline.left().is_zero();
                    let reply = if is_late {
                        Reply::Missing
                    } else {
                        Reply::Negative
                    };
                    (AddressResult { outcome, reply }, true)
                }
                (Err(Outcome::NotRun(why)), ..) if why.concerns_one_address() => {
                    not_run = why;
                    continue;
                }
                (Err(outcome @ Outcome::NotRun(_)), ..) => return outcome.into(),
                (Err(outcome), ..) => (outcome.into(), false),
            };
            // Discard a failure if the source address has left during the run, because the server's
            // answer may have gone to another host.
            if matches!(finding.outcome, Outcome::Failed(_))
                && let Some(source) = source_watch.and_then(SourceWatch::lost_source)
            {
                not_run = NotRun::NotHere(source);
                continue;
            }
            if is_accepted {
                // Steer UDP sessions away from the addresses that did not respond. A TCP client
                // would detect such an address by itself, but a UDP session cannot.
                if let Some(udp) = udp.filter(|_| finding.outcome == Outcome::Passed) {
                    udp.avoid(&silent);
                }
                return finding;
            }
            silent.extend(ip_of(endpoint).filter(|_| finding.reply == Reply::Gone));
            failed = Some(finding);
        }
        // Report a failure if any address failed, even if this host could not try some other
        // address.
        failed.unwrap_or(Outcome::NotRun(not_run).into())
    }

    /// Runs a UDP check against one address. The returned `bool` is true if this result is final,
    /// and false if the target's next address should be tried.
    fn check_udp(
        &self,
        (connection, address): (&Connection, SocketAddr),
        steps: &[Step],
        udp: Option<&TargetState>,
        (clock, timeout): (Clock, Duration),
    ) -> (AddressResult, bool) {
        let started = clock.now();
        let expects = steps.iter().any(|step| matches!(step, Step::Expect(_)));
        if !expects
            && self
                .last
                .locked()
                .awaits_icmp_rate_limit(address, self.fall, started)
        {
            return (Outcome::NotRun(NotRun::IcmpLimit).into(), false);
        }
        let outcome = self.run_steps(connection, steps, Deadline::after(clock, timeout));
        let sessions = udp.filter(|it| it.configured.port() == Some(address.port()));
        let mut finding: AddressResult = match outcome {
            Outcome::Passed | Outcome::Failed(_) if connection.has_received() => {
                let reply = Reply::Negative;
                return (AddressResult { outcome, reply }, true);
            }
            Outcome::NotRun(_) => return (outcome.into(), true),
            Outcome::Passed => {
                let history = sessions.map(|target| &target.udp);
                let mut last = self.last.locked();
                last.outcome_of_silence(address, started, history).into()
            }
            Outcome::Failed(ref why) if why.is_icmp_error() => {
                self.last.locked().note_error(address, why, clock.now());
                outcome.into()
            }
            Outcome::Failed(_) => AddressResult {
                outcome,
                reply: Reply::Gone,
            },
        };
        if sessions.is_some() && finding.outcome == Outcome::Failed(Failure::Refused) {
            finding.reply = Reply::Gone;
        }
        let is_accepted = finding.outcome == Outcome::Passed;
        (finding, is_accepted)
    }

    /// Runs the check over an established connection.
    fn check_over(&self, connection: Connection, deadline: Deadline) -> Outcome {
        match &self.method {
            Method::Connect if self.send_proxy.is_none() => {
                connection.abort();
                Outcome::Passed
            }
            Method::Connect | Method::Command(_) => {
                // Send the PROXY protocol header, because a server that expects it would otherwise
                // log an error. The result is ignored: so few bytes always fit into a new socket's
                // buffer.
                let _ = connection.send(&self.header(&connection), deadline);
                Outcome::Passed
            }
            Method::Steps(steps) => self.run_steps(&connection, steps, deadline),
            Method::Http(http) => {
                let header = self.header(&connection);
                match self.tls.as_ref().map(TlsClient::session).transpose() {
                    Ok(tls) => http.run((connection, tls), header, deadline),
                    Err(why) => Outcome::NotRun(why),
                }
            }
        }
    }

    fn run_steps(&self, connection: &Connection, steps: &[Step], deadline: Deadline) -> Outcome {
        let exchange = match self.tls.as_ref().map(TlsClient::session).transpose() {
            Ok(tls) => Exchange::new((connection, tls), deadline, self.timeout),
            Err(why) => return Outcome::NotRun(why),
        };
        let result = exchange.run(steps, &self.header(connection), self.repeats_header);
        result.err().unwrap_or(Outcome::Passed)
    }

    /// Returns the PROXY protocol header to send, which is empty if the check sends none.
    fn header(&self, connection: &Connection) -> Vec<u8> {
        match self.send_proxy {
            None => Vec::new(),
            // Send real addresses, because Postfix and others reject `UNKNOWN`.
            Some(ProxyHeader::V1) => proxy_protocol::v1(connection.ends()),
            Some(ProxyHeader::V2) => LOCAL_V2.to_vec(),
        }
    }
}

impl From<Outcome> for AddressResult {
    fn from(outcome: Outcome) -> AddressResult {
        let reply = match &outcome {
            Outcome::Failed(why) if why.is_unreachable() => Reply::Gone,
            _ => Reply::Negative,
        };
        AddressResult { outcome, reply }
    }
}

fn ip_of(endpoint: &Endpoint) -> Option<IpAddr> {
    match endpoint {
        Endpoint::Ip(address) => Some(address.ip()),
        Endpoint::Unix(_) => None,
    }
}
