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
use crate::groups::{ICMP_GAP, Reply, UdpHistory};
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

    /// Returns the outcome of a UDP run that got neither an answer nor an ICMP error.
    ///
    /// - The run passes if there was no ICMP error within `ICMP_GAP`.
    /// - The run fails if the latest error has not failed a run yet, or if the target has stopped
    ///   answering sessions. Another program may get all further errors that the rate limit allows.
    /// - Otherwise the run is inconclusive.
    pub fn outcome_of_silence(
        &mut self,
        address: SocketAddr,
        started: Millis,
        sessions: Option<&UdpHistory>,
    ) -> Outcome {
        let counted = self.error_of(address).map(|error| error.at);
        let latest = sessions.and_then(UdpHistory::refused_at).max(counted);
        let Some(at) = latest.filter(|&at| at + ICMP_GAP > started) else {
            self.icmp_error.take_if(|error| error.address == address);
            return Outcome::Passed;
        };
        if latest != counted {
            self.note_error(address, &Failure::Refused, at);
        } else if !sessions.is_some_and(|it| it.has_stopped_answering(started)) {
            return Outcome::NotRun(NotRun::IcmpLimit);
        }
        Outcome::Failed(Failure::Refused)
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
        let socket = sources.connect(address, 0, connect);
        if let Ok(socket) = &socket {
            // Close with a reset, even if nobody waits for the result. A FIN would complete the
            // handshake, and a server on this TCP port would see an empty connection.
            let _ = rustix::net::sockopt::set_socket_linger(socket, Some(Duration::ZERO));
        }
        HostProbe {
            socket,
            deadline: Deadline::after(clock, HOST_TIMEOUT),
        }
    }

    /// Waits for the connect, and returns whether the server's host neither accepted nor refused
    /// it. Returns `false` if this host could not even start the connect.
    pub fn finds_host_gone(self) -> bool {
        let result = match self.socket {
            Ok(socket) => await_connect(&socket, self.deadline),
            Err(Fault::Target(error)) => Err(error),
            Err(_) => return false,
        };
        result.is_err_and(|error| error != Errno::CONNREFUSED)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::net::TcpListener;

    use super::*;

    const ADDRESS: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 53);

    #[test]
    fn a_host_probe_ends_with_a_reset_even_if_its_result_is_not_needed() {
        for is_needed in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let probe = HostProbe::start(address, &SourceAddresses::default(), Clock::start());
            let (mut server, _) = listener.accept().unwrap();
            if is_needed {
                assert!(!probe.finds_host_gone());
            } else {
                drop(probe);
            }
            let end = server.read(&mut [0]).map_err(|error| error.kind());
            assert_eq!(end, Err(ErrorKind::ConnectionReset), "{is_needed}");
        }
    }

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
            let sessions = UdpHistory::default();
            if let Some(at) = of_session {
                sessions.note_refusal(Millis(at));
            }
            for expected in expected {
                let outcome = last.outcome_of_silence(ADDRESS, Millis(10_000), Some(&sessions));
                assert_eq!(&outcome, expected, "{own:?} {of_session:?}");
            }
        }
    }

    #[test]
    fn silence_fails_again_only_if_the_target_has_stopped_answering() {
        for (case, answered, refusals, retried, is_back, fails) in [
            ("has ended", Some(9_000), 2, 9_450, false, true),
            ("has restarted", Some(9_000), 2, 9_450, true, false),
            ("answers late", Some(9_000), 1, 9_450, false, false),
            ("was not asked again", Some(9_000), 2, 9_400, false, false),
            ("seldom answers", Some(7_000), 2, 9_450, false, false),
            ("never answers", None, 2, 9_450, false, false),
        ] {
            let (mut last, sessions) = (LastRuns::default(), UdpHistory::default());
            let mut run = |at| last.outcome_of_silence(ADDRESS, Millis(at), Some(&sessions));
            sessions.note_refusal(Millis(1_000)); // the next answer cancels this refusal
            if let Some(at) = answered {
                sessions.note_answer(Millis(at));
            }
            (0..refusals).for_each(|_| sessions.note_refusal(Millis(9_400)));
            sessions.note_retry(Millis(retried));
            assert_eq!(run(9_500), Outcome::Failed(Failure::Refused), "{case}");
            if is_back {
                sessions.note_answer(Millis(9_900));
            }
            assert_eq!(matches!(run(10_000), Outcome::Failed(_)), fails, "{case}");
            assert_eq!(run(10_500), Outcome::Passed, "{case}");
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
