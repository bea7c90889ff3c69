//! Decides what follows a failed connect. The options, in order:
//!
//! 1. Try the target's next address ([`Attempt::after_failure`]).
//! 2. Move to another group, if that can help ([`Attempt::blame`]) and the stick table
//!    allows the move.
//! 3. Retry later, if the client gets no other group ([`Retry::next_try`]).
//! 4. End the session.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;

use crate::groups::StickId;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::util::clock::Millis;
use crate::util::split_mix::mix;

/// The shortened connect timeout for a host that has already been unreachable for
/// `connect_timeout`. It allows for one lost SYN, which the kernel repeats after a second.
const DEAD_HOST_TIMEOUT: Duration = Duration::from_millis(1_250);
/// The shortest and longest pause before a refusing server is tried again. Between these bounds,
/// the pause is half the time since the first refusal.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// The maximum jitter that is added to the pause before a UDP session retries.
const RETRY_SPREAD_MS: u64 = 128;

/// The port number that is recorded for a client's first connection to a server if that connection
/// is a UDP session. It means that no TCP port is known at which a connect could test whether the
/// server is alive.
pub const NO_PROBE: u16 = 0;

/// The progress of a session's connect to one target, whose addresses are tried one after another.
#[derive(Debug)]
pub struct Attempt {
    /// The address or Unix socket that the session is connecting to, or is connected to.
    pub endpoint: Endpoint,
    /// The number of addresses that may still be tried, including the current one.
    pub addresses_left: usize,
    /// The time at which the session gives up on the whole target.
    pub deadline: Millis,
    /// The first error that was the target's fault, if there has been one.
    pub refused: Option<Errno>,
    /// The addresses that have failed. If another address accepts the connection, later connections
    /// try these addresses last.
    pub failed: Vec<IpAddr>,
    pub affinity: Affinity,
    /// The reason with which the session ends if it cannot move to another group.
    pub end: End,
}

/// How a client's open connections to a host name restrict a new connect. A host name may resolve
/// to several servers, and all connections of one client must reach the same server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// The client has no connections that restrict the choice, so any address may be used.
    None,
    /// The client has open connections at the current address. The new connection uses another
    /// address only if that server is dead.
    Bound,
    /// The connect to the session's own port failed with this error. To test whether the server is
    /// dead, the session now connects to the server port that the client's first connection used.
    Probing(Errno),
    /// The server at this address is dead. The new connection may therefore use another address,
    /// although the client still has connections to this one.
    Released(IpAddr),
}

/// The state of repeated connects to a server that does not accept them, for a client that gets no
/// other group.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    /// The group whose server did not accept the latest connect.
    pub group: StickId,
    /// When the first connect failed.
    pub since: Millis,
    /// The deadline for all retries together.
    pub until: Millis,
}

/// The information from which a session chooses the next target address after a failed connect.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addresses {
    /// The target's next address after the failed one, skipping the dead server in
    /// [`Attempt::released`].
    pub next: Option<SocketAddr>,
    /// The target's preferred address among those with a different IP address than the failed one.
    pub elsewhere: Option<SocketAddr>,
    /// The server address to which the client already has open connections. Its port is the server
    /// port that the first of these connections used.
    pub in_use: Option<SocketAddr>,
    /// Whether a connect of this session can test that a server is alive. This is true for TCP and
    /// false for UDP.
    pub can_probe: bool,
    /// Whether the connect uses the client's own address as its source.
    pub is_transparent: bool,
    /// Whether `bind_source` has several usable addresses, so that other clients may connect from a
    /// different source.
    pub has_several_sources: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAddress {
    Connect(SocketAddr),
    /// Connect to this address only to test whether the server is still alive.
    Probe(SocketAddr),
}

/// The cause when no address of a target has accepted a connect. Only `Target` can move a known
/// client to another group. `ClientAddress` and `NoPort` move new clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    Target(Errno, End),
    /// The group is `transparent`, but the target cannot be reached from the client's address.
    ClientAddress,
    /// No local port is left at this source address. `None` means that the kernel chooses the
    /// source.
    NoPort(Option<IpAddr>),
    /// No address of `bind_source` can be used.
    Source,
    /// This host has no descriptor or memory left.
    Host(Errno),
}

impl Attempt {
    pub fn new(endpoint: Endpoint, addresses: usize, deadline: Millis) -> Attempt {
        Attempt {
            endpoint,
            addresses_left: addresses,
            deadline,
            refused: None,
            failed: Vec::new(),
            affinity: Affinity::None,
            end: End::ConnectFailed,
        }
    }

    /// Returns the address that the session is connecting to, or `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.endpoint {
            Endpoint::Ip(address) => Some(address),
            Endpoint::Unix(_) => None,
        }
    }

    /// Returns the address of a server that was found dead although the client still has
    /// connections to it.
    pub fn released(&self) -> Option<IpAddr> {
        match self.affinity {
            Affinity::Released(ip) => Some(ip),
            Affinity::None | Affinity::Bound | Affinity::Probing(_) => None,
        }
    }

    /// Returns the deadline for the connect to the current address. Each remaining address gets an
    /// equal share of the remaining time. From `dead_at` on, the host is presumed dead, and a
    /// connect gets only `DEAD_HOST_TIMEOUT`.
    pub fn address_deadline(&self, dead_at: Option<Millis>, now: Millis) -> Millis {
        let addresses = u32::try_from(self.addresses_left).unwrap_or(u32::MAX);
        let share = now + self.deadline.since(now) / addresses.max(1);
        dead_at.map_or(share, |at| at.max(now + DEAD_HOST_TIMEOUT).min(share))
    }

    /// Records a failed connect, and advances to the next address to try. Returns `None` if no
    /// address is left, the next one would fail for the same reason, the client must stay at this
    /// address, or the deadline has passed.
    pub fn after_failure(
        &mut self,
        fault: Fault,
        known: &Addresses,
        now: Millis,
    ) -> Option<NextAddress> {
        // Find out whether the failure is specific to this client's source address. If so, the
        // target address is not marked as failed, because other clients may reach it from other
        // sources.
        let concerns_client = match fault {
            Fault::Target(error) => {
                self.refused.get_or_insert(error);
                false
            }
            Fault::NoPort(_) => known.is_transparent || known.has_several_sources,
            Fault::Source(..) => known.is_transparent,
            Fault::Local(_) => return None,
        };
        let failed = self.address()?;
        let next = match (self.affinity, fault) {
            (Affinity::None | Affinity::Released(_), _) => known.next?,
            (Affinity::Bound | Affinity::Probing(_), Fault::Target(error)) => {
                let elsewhere = known.elsewhere?;
                if let Some(open) = known.in_use.filter(|open| open.ip() == failed.ip()) {
                    // If no TCP connect can test whether the server is dead, keep the client at
                    // this address as long as it has any session open there.
                    if !known.can_probe || open.port() == NO_PROBE {
                        return None;
                    }
                    if open != failed && self.affinity == Affinity::Bound {
                        self.affinity = Affinity::Probing(error);
                        return Some(NextAddress::Probe(self.go_to(open)));
                    }
                }
                self.affinity = Affinity::Released(failed.ip());
                elsewhere
            }
            (Affinity::Bound | Affinity::Probing(_), _) => return None,
        };
        if !concerns_client {
            self.failed.push(failed.ip());
        }
        (self.addresses_left > 1 && now < self.deadline)
            .then(|| NextAddress::Connect(self.go_to(next)))
    }

    fn go_to(&mut self, address: SocketAddr) -> SocketAddr {
        self.addresses_left = self.addresses_left.saturating_sub(1);
        self.endpoint = Endpoint::Ip(address);
        address
    }

    /// Determines the cause of the failure after all addresses have been tried. `fault` is the
    /// error of the last address.
    pub fn blame(&self, fault: Fault, is_transparent: bool) -> Blame {
        match (fault, self.refused) {
            (Fault::Local(error), _) => Blame::Host(error),
            // Blame the target if any of its addresses refused, even if the last address failed for
            // lack of a local port or source address.
            (Fault::Target(error), _) | (_, Some(error)) => match error {
                Errno::TIMEDOUT => Blame::Target(error, End::ConnectTimeout),
                _ => Blame::Target(error, End::ConnectFailed),
            },
            (Fault::NoPort(source), None) => Blame::NoPort(source),
            (Fault::Source(..), None) if is_transparent => Blame::ClientAddress,
            (Fault::Source(..), None) => Blame::Source,
        }
    }
}

impl Retry {
    /// Returns the retry state after a failed attempt. `before` is the previous retry state, if
    /// any. All retries share the deadline of the first attempt.
    pub fn after(before: Option<&Retry>, group: StickId, attempt: &Attempt, now: Millis) -> Retry {
        let (since, until) = before.map_or((now, attempt.deadline), |it| (it.since, it.until));
        Retry {
            group,
            since,
            until,
        }
    }

    /// Returns the time of the next retry, or `None` if the deadline is too close or a retry cannot
    /// succeed.
    ///
    /// `spread_by` seeds a jitter for UDP sessions. A new client can move to another group only
    /// while just one session uses its stick, so its sessions must not all retry at once.
    pub fn next_try(&self, end: End, spread_by: Option<u16>, now: Millis) -> Option<Millis> {
        // Leave the last retry at least as much time before the deadline as the shortest pause.
        let (least, most) = RETRY_PAUSE;
        let left = self.until.since(now).saturating_sub(least);
        // Look for a local port only once more, because the kernel's search is slow. That is enough
        // for a new client whose simultaneous connections have kept each other from moving.
        let lacks_port = end == End::NoPort && now > self.since;
        if end == End::NotTransparent || lacks_port || left < least {
            return None;
        }
        let spread_ms = spread_by.map_or(0, |by| mix(now.0 ^ u64::from(by)) % RETRY_SPREAD_MS);
        let pause =
            (now.since(self.since) / 2).clamp(least, most) + Duration::from_millis(spread_ms);
        Some(now + pause.min(left))
    }
}
