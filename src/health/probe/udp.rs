//! What a check finds out for the UDP sessions of its group, and learns from them.
//!
//! - A server that never answers looks the same whether it works or has lost power. So when a check
//!   gets no reply, the host is asked for one by TCP: even a reset proves that it is there.
//! - A host sends about one ICMP error per second, and sessions may get them all. So silence soon
//!   after an error does not pass a check.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;

use super::connection::{await_connect, begin_connect};
use super::{Deadline, Failure, Outcome};
use crate::config::Protocol;
use crate::groups::{ICMP_GAP, Reply};
use crate::net::bind_source::SourceAddresses;
use crate::net::fault::Fault;
use crate::util::clock::{Clock, Millis};

/// How long a host may take to reply.
const HOST_TIMEOUT: Duration = Duration::from_millis(300);

/// What a check remembers of its last runs.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRuns {
    /// [`Reply::Negative`] after a run that has passed.
    pub reply: Reply,
    /// The last ICMP error, with the address that was checked and the time.
    pub icmp_error: Option<(SocketAddr, Millis, Failure)>,
}

impl LastRuns {
    /// The outcome of a run that has got neither an answer nor an error. `refused_at`: when a
    /// session last got one.
    pub fn outcome_of_silence(
        &self,
        address: Option<SocketAddr>,
        started: Millis,
        refused_at: Option<Millis>,
    ) -> Outcome {
        let of_session = refused_at.map(|at| (at, Failure::Refused));
        let own = self
            .icmp_error
            .clone()
            .filter(|error| Some(error.0) == address);
        let mut errors = own
            .map(|(_, at, failure)| (at, failure))
            .into_iter()
            .chain(of_session);
        let recent = errors.find(|&(at, _)| at + ICMP_GAP > started);
        recent.map_or(Outcome::Passed, |(_, failure)| Outcome::Failed(failure))
    }
}

/// A TCP connect that only shows whether a host is there.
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

    /// False also if this host could not ask.
    pub fn finds_host_gone(self) -> bool {
        let result = match self.socket {
            Ok(socket) => {
                // A reset, so that a server on this port sees no connection.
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

    #[test]
    fn silence_passes_only_if_the_host_could_have_sent_an_error() {
        let unreachable = Failure::Connect(Errno::HOSTUNREACH);
        let address = SocketAddr::from(([192, 0, 2, 1], 53));
        for (own, of_session, expected) in [
            (None, None, None),
            (Some(8_900), Some(8_900), None),
            (Some(9_000), None, Some(unreachable.clone())),
            (None, Some(9_000), Some(Failure::Refused)),
            (Some(1_000), Some(10_500), Some(Failure::Refused)),
        ] {
            let last = LastRuns {
                icmp_error: own.map(|at| (address, Millis(at), unreachable.clone())),
                ..LastRuns::default()
            };
            let outcome =
                last.outcome_of_silence(Some(address), Millis(10_000), of_session.map(Millis));
            assert_eq!(outcome, expected.map_or(Outcome::Passed, Outcome::Failed));
        }
    }
}
