//! What follows a failed connect.
//!
//! In this order: the next address of the target ([`Attempt::after_failure`]), another group if the
//! target is at fault ([`Attempt::blame`]) and the stick table allows it, another try later if it does
//! not ([`Retry::next_try`]), and at last the end of the session.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;

use crate::groups::StickId;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::util::clock::Millis;
use crate::util::split_mix::mix;

/// How long a connect waits for a host that has been unreachable for `connect_timeout`. The kernel
/// repeats a lost SYN after a second.
const DEAD_HOST_PATIENCE: Duration = Duration::from_millis(1_250);
/// Limits of the pause before a server that refuses is tried again. The pause is half as long as the
/// server has refused.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// A UDP session pauses up to this much longer.
const RETRY_SPREAD_MS: u64 = 128;

/// In place of the port of a client's first connection, if that is a UDP session: no connect can
/// show whether its server is there.
pub const NO_PROBE: u16 = 0;

/// The connects to one target, which may have several addresses.
#[derive(Debug)]
pub struct Attempt {
    /// Where it connects to, or is connected.
    pub endpoint: Endpoint,
    /// Addresses that have not failed yet, this one included.
    pub addresses_left: usize,
    /// When the whole target is given up.
    pub deadline: Millis,
    /// Why the first address refused, if one did.
    pub refused: Option<Errno>,
    /// Failed addresses. Later connections try them last if another address answers.
    pub failed: Vec<IpAddr>,
    pub affinity: Affinity,
    /// How the session ends if no other group takes it.
    pub end: End,
}

/// A host name may stand for several servers, and all connections of a client have to reach the
/// same one. What its open connections to the name mean for this connect:
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// Nothing: any address will do.
    None,
    /// They are at this address. This one goes elsewhere only if the server there is gone.
    Bound,
    /// The server refused on this port, for this reason. A connect to the port of the client's first
    /// connection shows whether it is gone.
    Probing(Errno),
    /// The server at this address is gone.
    Released(IpAddr),
}

/// A server that refuses is tried again for a client that has to stay with it.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    /// The group that refused last.
    pub group: StickId,
    /// When the first connect failed.
    pub since: Millis,
    /// When the last one is given up.
    pub until: Millis,
}

/// Where a session could go from the address that has failed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addresses {
    /// The one after it, without [`Attempt::released`].
    pub next: Option<SocketAddr>,
    /// The first one of another host.
    pub elsewhere: Option<SocketAddr>,
    /// Where the client has connections open, with the port of the first one.
    pub in_use: Option<SocketAddr>,
    /// A connect of this session can show whether a server is there.
    pub can_probe: bool,
    /// The connect comes from the client's own address.
    pub is_transparent: bool,
    /// Other clients connect from other addresses of `bind_source`.
    pub has_several_sources: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAddress {
    Connect(SocketAddr),
    /// Only to see whether the server is still there.
    Probe(SocketAddr),
}

/// Why no address has accepted. Only the first two are a reason for another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    Target(Errno, End),
    /// The target is to see the client's address, and cannot.
    ClientAddress,
    /// This source address has no port left.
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

    /// The address that it connects to; `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.endpoint {
            Endpoint::Ip(address) => Some(address),
            Endpoint::Unix(_) => None,
        }
    }

    /// The address whose server is gone, although the client has connections there.
    pub fn released(&self) -> Option<IpAddr> {
        match self.affinity {
            Affinity::Released(ip) => Some(ip),
            Affinity::None | Affinity::Bound | Affinity::Probing(_) => None,
        }
    }

    /// When the present address is given up. Each gets an equal share of the time that is left. From
    /// `dead_at` on the host counts as dead, and gets only a short time to prove the opposite.
    pub fn address_deadline(&self, dead_at: Option<Millis>, now: Millis) -> Millis {
        let addresses = u32::try_from(self.addresses_left).unwrap_or(u32::MAX);
        let share = now + self.deadline.since(now) / addresses.max(1);
        dead_at.map_or(share, |at| at.max(now + DEAD_HOST_PATIENCE).min(share))
    }

    /// Goes on to the next address. `None` if there is none, if it would fail for the same reason, or
    /// if the time is over.
    pub fn after_failure(
        &mut self,
        fault: Fault,
        known: &Addresses,
        now: Millis,
    ) -> Option<NextAddress> {
        // Other clients may reach the address all the same: from their own addresses, or from
        // another one of `bind_source`.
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
                    // Without a probe, the client stays as long as it has anything open there.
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

    /// No address is left, and the last one failed for this reason.
    pub fn blame(&self, fault: Fault, is_transparent: bool) -> Blame {
        match (fault, self.refused) {
            (Fault::Local(error), _) => Blame::Host(error),
            // If one address refused, it does not count that another one was out of reach.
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
    /// After a failed attempt. All tries together get the time of the first.
    pub fn after(before: Option<&Retry>, group: StickId, attempt: &Attempt, now: Millis) -> Retry {
        let (since, until) = before.map_or((now, attempt.deadline), |it| (it.since, it.until));
        Retry {
            group,
            since,
            until,
        }
    }

    /// When to try again; `None` if the time is over, or a retry would change nothing.
    ///
    /// UDP sessions of a new client that come back together would tie each other to the group again.
    /// So their pauses differ by `spread_by`.
    pub fn next_try(&self, end: End, spread_by: Option<u16>, now: Millis) -> Option<Millis> {
        // The last try gets as much time as the shortest pause.
        let (least, most) = RETRY_PAUSE;
        let left = self.until.since(now).saturating_sub(least);
        if end == End::NotTransparent || left < least {
            return None;
        }
        let spread_ms = spread_by.map_or(0, |by| mix(now.0 ^ u64::from(by)) % RETRY_SPREAD_MS);
        let pause =
            (now.since(self.since) / 2).clamp(least, most) + Duration::from_millis(spread_ms);
        Some(now + pause.min(left))
    }
}
