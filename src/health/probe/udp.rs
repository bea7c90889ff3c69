//! Lets a health check and the UDP sessions of its group use each other's observations.
//!
//! - A UDP server that never answers looks the same whether it works or has lost power. So when a
//!   check gets no response, it tries a TCP connect to the host: even a reset proves that the host
//!   is alive.
//! - A host sends about one ICMP error per second, and the sessions may receive all of these
//!   errors. So the sessions' errors fail the check too, and a run without any response soon after
//!   an error proves nothing.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;

use super::connection::{await_connect, begin_connect};
use super::{Deadline, Failure, NotRun, Outcome};
use crate::config::Protocol;
use crate::groups::{ICMP_GAP, Reply};
use crate::net::bind_source::SourceAddresses;
use crate::net::fault::Fault;
use crate::util::clock::{Clock, Millis};

/// How long to wait for a response to the TCP connect that tests whether a host is alive.
const HOST_TIMEOUT: Duration = Duration::from_millis(300);

/// The minimum time between runs of a UDP check that keeps getting "unreachable" errors. A Linux
/// router sends these errors only if the packets are more than two seconds apart.
const ROUTER_GAP: Duration = Duration::from_secs(4);

/// The facts that a check keeps from its last runs: the kind of response, and the last ICMP error.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRuns {
    /// The kind of response that the last run got. It is meaningful only if that run failed.
    pub reply: Reply,
    /// Whether the last run got no response at all from the target's host.
    pub was_silent: bool,
    icmp_error: Option<IcmpError>,
}

/// The last ICMP error that made a run of the check fail.
#[derive(Clone, Copy, Debug)]
struct IcmpError {
    address: SocketAddr,
    at: Millis,
    /// How many ICMP errors in a row have reported the host or network as unreachable.
    unreachable: u32,
}

impl LastRuns {
    fn error_of(&self, address: SocketAddr) -> Option<IcmpError> {
        self.icmp_error.filter(|error| error.address == address)
    }

    pub fn note_error(&mut self, address: SocketAddr, failure: &Failure, at: Millis) {
        let before = self.error_of(address).map_or(0, |error| error.unreachable);
        let unreachable = if failure.is_unreachable() {
            before.saturating_add(1)
        } else {
            0
        };
        self.icmp_error = Some(IcmpError {
            address,
            at,
            unreachable,
        });
    }

    /// Returns whether a UDP check that expects no answer should skip this run. That is the case
    /// for `ROUTER_GAP` after `fall` "unreachable" errors in a row. A run within that time could
    /// pass wrongly, because the router rate-limits its ICMP errors.
    pub fn awaits_icmp_rate_limit(&self, address: SocketAddr, fall: u32, now: Millis) -> bool {
        self.error_of(address)
            .is_some_and(|it| it.unreachable >= fall && now < it.at + ROUTER_GAP)
    }

    /// Returns the outcome of a UDP run that got neither an answer nor an ICMP error. `refused_at`
    /// is when a client's session last got an ICMP error from the target.
    ///
    /// - If a session got an ICMP error within `ICMP_GAP`, this run fails.
    /// - If the latest error within `ICMP_GAP` has already failed a run, this run is inconclusive.
    /// - If there was no error within `ICMP_GAP`, this run passes.
    pub fn outcome_of_silence(
        &mut self,
        address: SocketAddr,
        started: Millis,
        refused_at: Option<Millis>,
    ) -> Outcome {
        let counted = self.error_of(address).map(|error| error.at);
        match refused_at
            .max(counted)
            .filter(|&at| at + ICMP_GAP > started)
        {
            Some(at) if Some(at) == counted => Outcome::NotRun(NotRun::IcmpLimit),
            Some(at) => {
                self.note_error(address, &Failure::Refused, at);
                Outcome::Failed(Failure::Refused)
            }
            None => {
                self.icmp_error.take_if(|error| error.address == address);
                Outcome::Passed
            }
        }
    }
}

/// A TCP connect whose only purpose is to test whether a host is alive.
pub(super) struct HostProbe {
    socket: Result<OwnedFd, Fault>,
    deadline: Deadline,
}

impl HostProbe {
    pub fn start(address: SocketAddr, sources: &SourceAddresses, clock: Clock) -> HostProbe {
        let connect = |source| begin_connect(address, Protocol::Tcp, source);
        HostProbe {
            socket: sources.connect(address, 0, connect),
            deadline: Deadline::after(clock, HOST_TIMEOUT),
        }
    }

    /// Waits for the connect, and returns whether the server's host neither accepted nor refused
    /// it. Returns `false` if this host could not even start the connect.
    pub fn finds_host_gone(self) -> bool {
        let result = match self.socket {
            Ok(socket) => {
                // Close with a reset, so that a server listening on this TCP port never sees a
                // connection.
                let _ = rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO));
                await_connect(&socket, self.deadline)
            }
            Err(Fault::Target(error)) => Err(error),
            Err(_) => return false,
        };
        result.is_err_and(|error| error != Errno::CONNREFUSED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 53);

    #[test]
    fn silence_passes_only_if_the_host_could_have_sent_an_error() {
        let (unclear, refused) = (
            Outcome::NotRun(NotRun::IcmpLimit),
            Outcome::Failed(Failure::Refused),
        );
        for (own, of_session, expected) in [
            (None, None, [&Outcome::Passed; 2]),
            (Some(8_900), Some(8_900), [&Outcome::Passed; 2]),
            (Some(9_000), None, [&unclear; 2]),
            (None, Some(9_000), [&refused, &unclear]),
            (Some(9_500), Some(10_500), [&refused, &unclear]),
        ] {
            let mut last = LastRuns::default();
            if let Some(at) = own {
                last.note_error(ADDRESS, &Failure::Refused, Millis(at));
            }
            for expected in expected {
                let outcome =
                    last.outcome_of_silence(ADDRESS, Millis(10_000), of_session.map(Millis));
                assert_eq!(&outcome, expected, "{own:?} {of_session:?}");
            }
        }
    }

    #[test]
    fn a_router_is_asked_seldom_once_the_check_is_failing() {
        let mut last = LastRuns::default();
        for expected in [false, true] {
            last.note_error(ADDRESS, &Failure::Connect(Errno::NETUNREACH), Millis(1_000));
            assert_eq!(
                last.awaits_icmp_rate_limit(ADDRESS, 2, Millis(4_999)),
                expected
            );
        }
        assert!(!last.awaits_icmp_rate_limit(ADDRESS, 2, Millis(5_000)));
    }
}
