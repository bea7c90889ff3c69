//! The setting `bind_source`, which lists the source addresses for connections to servers.
//!
//! All connections of one client use the same source address, because some servers (FTP) recognise
//! related connections by their address. Health checks rotate through all source addresses.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType};

use crate::config::{ProcessSettings, ServiceSettings, common_prefix};
use crate::net::address::family;
use crate::net::address_changes::RemovalWatch;
use crate::net::fault::{Fault, is_link_local, route_socket};
use crate::net::{rtnetlink, sys};
use crate::util::locks::Lock;
use crate::util::split_mix::mix;

/// The `bind_source` addresses of a service, by IP family. If a family has no such address, the
/// kernel chooses the source address.
#[derive(Debug, Default)]
pub struct SourceAddresses {
    v4: Vec<IpAddr>,
    v6: Vec<IpAddr>,
    /// The addresses of the setting `movable_addresses`. Health checks avoid connecting from them.
    movable: Vec<IpAddr>,
    exhausted: Exhausted,
}

/// An address of `bind_source` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BindSourceError {
    /// The source address is not assigned to this host.
    #[error(
        "bind_source: this host does not hold {source_ip}; add it (`ip address add`), or remove it here"
    )]
    NotHere {
        /// The address from `bind_source` that this host lacks.
        source_ip: IpAddr,
    },
    /// Binding the source address failed for a reason other than a missing address.
    #[error("bind_source: cannot connect from {source_ip}: {error}")]
    Other {
        /// The address from `bind_source` that could not be bound.
        source_ip: IpAddr,
        /// The error from creating or binding the socket.
        error: io::Error,
    },
}

impl SourceAddresses {
    /// Collects the source addresses of a service from its `bind_source` setting.
    pub(crate) fn new(config: &ProcessSettings, service: &ServiceSettings) -> SourceAddresses {
        let all = service
            .bind_source
            .iter()
            .flat_map(|range| range.addresses());
        let (v4, v6) = all.partition(IpAddr::is_ipv4);
        SourceAddresses {
            v4,
            v6,
            movable: config.movable_addresses.clone(),
            exhausted: Exhausted::default(),
        }
    }

    /// Returns the source addresses of the target's IP family, in the order of the configuration.
    pub fn towards(&self, target: SocketAddr) -> &[IpAddr] {
        match target {
            SocketAddr::V4(_) => &self.v4,
            SocketAddr::V6(_) => &self.v6,
        }
    }

    /// Returns how many `bind_source` addresses are configured for IPv4 or for IPv6, whichever is
    /// fewer. An IP family without addresses is ignored. Returns 1 without `bind_source`.
    pub(crate) fn fewest_of_a_family(&self) -> usize {
        let counts = [self.v4.len(), self.v6.len()].into_iter();
        counts.filter(|&count| count > 0).min().unwrap_or(1)
    }

    /// Calls `connect` with the source address that hashing assigns to `client`, or with `None` if
    /// the kernel should choose. Tries the other source addresses only if this host cannot use the
    /// assigned address.
    ///
    /// # Errors
    /// The fault of the last connect, or of the first if all source addresses are unusable. If the
    /// assigned address has no free port, no other address is tried.
    pub fn connect_client<T>(
        &self,
        client: IpAddr,
        target: SocketAddr,
        mut connect: impl FnMut(Option<IpAddr>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let sources = self.towards(target);
        match sources {
            [] => return connect(None).map_err(|fault| fault.towards(target)),
            [source] => return connect(Some(*source)),
            _ => {}
        }
        let first = sources
            .iter()
            .copied()
            .max_by_key(|&ip| affinity(client, ip));
        let first = connect(first);
        let Err(unusable @ Fault::Source(..)) = first else {
            return first;
        };
        // Try the other sources in an order that depends on the client. This spreads the clients of
        // an unusable source over all remaining sources.
        let mut others = sources.to_vec();
        others.sort_by_key(|&ip| Reverse(affinity(client, ip)));
        for source in others.into_iter().skip(1) {
            match connect(Some(source)) {
                Err(Fault::Source(..)) => {}
                settled => return settled,
            }
        }
        Err(unusable)
    }

    /// Connects a health check to a target by calling `connect` with one source address after
    /// another, starting at index `turn`. Moves on to the next source only if a source is unusable
    /// or has no free port. `connect` gets `None` if the kernel should choose.
    ///
    /// # Errors
    /// Returns the error of the last connect. If every source that was tried is unusable or has no
    /// free port, `Fault::NoPort` takes precedence; otherwise the first source's error is returned.
    pub fn connect<T>(
        &self,
        target: SocketAddr,
        turn: usize,
        mut connect: impl FnMut(Option<IpAddr>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let sources = self.towards(target);
        let tries = match self.exhausted.contains(target) {
            true => sources.len().min(1),
            false => sources.len(),
        };
        let mut passed_over: Option<Fault> = None;
        for at in 0..tries {
            let source = sources[turn.wrapping_add(at) % sources.len()];
            match connect(Some(source)) {
                Err(fault @ Fault::NoPort(_)) => passed_over = Some(fault),
                Err(fault @ Fault::Source(..)) => passed_over = passed_over.or(Some(fault)),
                settled => return settled,
            }
        }
        match passed_over {
            None => connect(source_besides(&self.movable, target))
                .map_err(|fault| fault.towards(target)),
            Some(fault) => {
                if let Fault::NoPort(_) = fault {
                    self.exhausted.note(target, Instant::now());
                }
                Err(fault)
            }
        }
    }

    /// Checks that each source address can be bound. With `freebind`, an address that this host
    /// lacks only causes a warning: it may be a virtual IP that another host has now.
    ///
    /// # Errors
    /// Names the first source address that cannot be bound.
    pub fn probe(&self, freebind: bool) -> Result<(), BindSourceError> {
        for &source_ip in self.v4.iter().chain(&self.v6) {
            match try_bind(source_ip) {
                Ok(()) => {}
                Err(error) if error.raw_os_error() != Some(libc::EADDRNOTAVAIL) => {
                    return Err(BindSourceError::Other { source_ip, error });
                }
                Err(_) if freebind => log::warn!(
                    "bind_source: this host does not hold {source_ip} yet; it is not used \
                     until then (freebind)"
                ),
                Err(_) => return Err(BindSourceError::NotHere { source_ip }),
            }
        }
        Ok(())
    }

    /// Returns `true` if source addresses are configured but none of them is assigned to this host.
    pub(crate) fn are_all_gone(&self) -> bool {
        let mut all = self.v4.iter().chain(&self.v6).peekable();
        all.peek().is_some() && all.all(|&source| is_gone(source))
    }

    /// Returns `true` if source addresses are configured but none has the IP family of this target.
    pub fn leave_out(&self, target: SocketAddr) -> bool {
        self.towards(target).is_empty() && !(self.v4.is_empty() && self.v6.is_empty())
    }
}

/// Detects that the source address of a health check leaves this host while the check runs.
pub(crate) struct SourceWatch {
    source: IpAddr,
    removals: RemovalWatch,
}

impl SourceWatch {
    pub(crate) fn begin(source: IpAddr) -> SourceWatch {
        let removals = RemovalWatch::begin();
        SourceWatch { source, removals }
    }

    /// Returns the source address if it has left this host since the watch began, even if it is back.
    pub(crate) fn lost_source(self) -> Option<IpAddr> {
        // Ask for the route too, because a source from a `local` route leaves without a notification.
        (self.removals.has_seen(self.source) || !is_held(self.source)).then_some(self.source)
    }
}

/// Returns the rendezvous-hashing score of a source address for a client. The client uses the
/// source with the highest score. Scores are equal in every process, and adding or removing a
/// source moves as few clients as possible.
fn affinity(client: IpAddr, source: IpAddr) -> u64 {
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
        IpAddr::V6(v6) => v6.to_bits(),
    };
    let halves = [bits(client), bits(source)].map(|bits| [(bits >> 64) as u64, bits as u64]);
    halves
        .as_flattened()
        .iter()
        .fold(0, |hash, half| mix(hash ^ half))
}

/// Binds a socket to a source address without choosing a port. The kernel chooses the port at
/// connect, so each target can use the whole range of local ports.
pub fn bind(socket: impl AsFd, source: IpAddr) -> Result<(), Fault> {
    sys::bind_without_port(socket, SocketAddr::new(source, 0))
        .map_err(|error| Fault::Source(source, error))
}

/// Binds a socket as [`bind`] does, but also fails if only `ip_nonlocal_bind` allows the source address.
/// A server's answers to such an address would go to another host.
pub(crate) fn bind_if_held(socket: impl AsFd, source: IpAddr) -> Result<(), Fault> {
    bind(socket, source)?;
    if !is_held(source) {
        return Err(Fault::Source(source, Errno::ADDRNOTAVAIL));
    }
    Ok(())
}

/// Returns whether packets for `address` reach this host. Returns `true` if the kernel cannot be asked.
pub(crate) fn is_held(address: IpAddr) -> bool {
    // Look at the interfaces too, because the route look-up misses an address in a VRF.
    rtnetlink::has_local_route(address).unwrap_or(true)
        || sys::interface_addresses().map_or(true, |own| own.contains(&address))
}

/// A short-lived cache of the targets for which no source address had a free local port. It avoids
/// repeating the search, which takes the kernel 0.1 s or more for 64 sources with 29,000 ports
/// each.
#[derive(Debug, Default)]
struct Exhausted {
    targets: Mutex<Vec<(SocketAddr, Instant)>>,
    /// The length of `targets`, readable without the lock. It is nearly always zero.
    count: AtomicUsize,
}

/// Maximum number of targets that are remembered as having no free local port.
const MAX_EXHAUSTED: usize = 64;
/// How long a target is remembered as having no free local port. During this time, each health
/// check of the target tries only one source address.
const EXHAUSTED_FOR: Duration = Duration::from_millis(500);

impl Exhausted {
    fn contains(&self, target: SocketAddr) -> bool {
        self.count.load(Ordering::Relaxed) > 0 && self.contains_at(target, Instant::now())
    }

    fn contains_at(&self, target: SocketAddr, now: Instant) -> bool {
        let targets = self.remembered(now);
        targets.iter().any(|&(address, _)| address == target)
    }

    fn note(&self, target: SocketAddr, now: Instant) {
        let mut targets = self.remembered(now);
        let is_known = targets.iter().any(|&(address, _)| address == target);
        if !is_known && targets.len() < MAX_EXHAUSTED {
            targets.push((target, now));
            self.count.store(targets.len(), Ordering::Relaxed);
        }
    }

    /// Locks the list of targets without a free local port, drops expired entries, and returns it.
    fn remembered(&self, now: Instant) -> MutexGuard<'_, Vec<(SocketAddr, Instant)>> {
        let mut targets = self.targets.locked();
        targets.retain(|&(_, found)| now.saturating_duration_since(found) < EXHAUSTED_FOR);
        self.count.store(targets.len(), Ordering::Relaxed);
        targets
    }
}

/// Returns the source address that the kernel would choose for a connection to `target`.
pub(crate) fn usual_source(target: SocketAddr) -> Option<IpAddr> {
    let probe = route_socket(target.ip()).ok()?;
    rustix::net::connect(&probe, &target).ok()?;
    let chosen = SocketAddr::try_from(rustix::net::getsockname(&probe).ok()?);
    Some(chosen.ok()?.ip())
}

/// Returns a replacement source address if the kernel would connect to `target` from an address in
/// `avoided`, as it may do with a virtual IPv6 address. Returns `None` if the kernel's choice is
/// fine, or if this host has no other suitable address of that IP family.
pub(crate) fn source_besides(avoided: &[IpAddr], target: SocketAddr) -> Option<IpAddr> {
    avoided.iter().find(|it| it.is_ipv4() == target.is_ipv4())?;
    let chosen = usual_source(target)?;
    avoided.iter().find(|&&it| it == chosen)?;
    let is_usable = |ip: &IpAddr| {
        ip.is_ipv4() == target.is_ipv4()
            && !ip.is_loopback()
            && !is_link_local(*ip)
            && !avoided.contains(ip)
    };
    sys::interface_addresses()
        .ok()?
        .into_iter()
        .filter(is_usable)
        .min_by_key(|&it| Reverse(common_prefix(chosen, it)))
}

/// Returns `true` if the address is not assigned to this host, and `ip_nonlocal_bind` is off.
pub(crate) fn is_gone(address: IpAddr) -> bool {
    try_bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

fn try_bind(source: IpAddr) -> io::Result<()> {
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family(source), SocketType::STREAM, flags, None)?;
    Ok(sys::bind_without_port(&socket, SocketAddr::new(source, 0))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    const THREE: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];

    fn sources() -> (SourceAddresses, [IpAddr; 3]) {
        let list = THREE.map(|ip| ip.parse().expect("an IP"));
        let v4 = list.to_vec();
        let sources = SourceAddresses {
            v4,
            ..SourceAddresses::default()
        };
        (sources, list)
    }

    fn target(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    /// Simulates a health check's connect, in which `outcome` gives the result for each source
    /// address. Returns the sources that were tried, and the final result.
    fn tried(
        sources: &SourceAddresses,
        target: SocketAddr,
        turn: usize,
        mut outcome: impl FnMut(IpAddr) -> Result<(), Fault>,
    ) -> (Vec<IpAddr>, Result<(), Fault>) {
        let mut tried = Vec::new();
        let settled = sources.connect(target, turn, |source| {
            let source = source.expect("the target has sources");
            tried.push(source);
            outcome(source)
        });
        (tried, settled)
    }

    #[test]
    fn sources_take_turns_and_unusable_ones_are_skipped() {
        let (sources, [a, b, c]) = sources();
        let target = target("198.51.100.1:80");
        let no_port = |source| Fault::NoPort(Some(source));
        let unusable = |source| Fault::Source(source, Errno::INVAL);
        let refused = Fault::Target(Errno::CONNREFUSED);
        assert_eq!(tried(&sources, target, 0, |_| Ok(())), (vec![a], Ok(())));
        assert_eq!(tried(&sources, target, 4, |_| Ok(())), (vec![b], Ok(())));
        let only_c = |fault: fn(IpAddr) -> Fault| {
            move |source| match source == c {
                true => Ok(()),
                false => Err(fault(source)),
            }
        };
        let all = vec![a, b, c];
        assert_eq!(
            tried(&sources, target, 0, only_c(no_port)),
            (all.clone(), Ok(()))
        );
        assert_eq!(
            tried(&sources, target, 0, only_c(unusable)),
            (all.clone(), Ok(()))
        );
        // Only one source is tried if the target fails or this host lacks resources, because
        // another source would not help.
        for fault in [refused, Fault::Local(Errno::MFILE)] {
            let outcome = tried(&sources, target, 2, |_| Err(fault));
            assert_eq!(outcome, (vec![c], Err(fault)));
        }
        let outcome = tried(&sources, target, 0, |source| Err(unusable(source)));
        assert_eq!(outcome, (all.clone(), Err(unusable(a))));
        let outcome = tried(&sources, target, 0, |source| match source == b {
            true => Err(no_port(source)),
            false => Err(unusable(source)),
        });
        assert_eq!(outcome, (all, Err(no_port(b))));
    }

    #[test]
    fn a_client_keeps_its_source_unless_that_is_unusable() {
        let (sources, all) = sources();
        let target = target("198.51.100.1:80");
        let client = |last| IpAddr::from([10, 9, 8, last]);
        let tried = |client, outcome: &dyn Fn(IpAddr) -> Result<(), Fault>| {
            let mut tried = Vec::new();
            let settled = sources.connect_client(client, target, |source| {
                let source = source.expect("the target has sources");
                tried.push(source);
                outcome(source)
            });
            (tried, settled)
        };
        let (mut clients, mut moved) = ([0; 3], 0);
        for client in (0..=255).map(client) {
            let (first, settled) = tried(client, &|_| Ok(()));
            assert_eq!((first.len(), settled), (1, Ok(())));
            let own = first[0];
            clients[all.iter().position(|&ip| ip == own).expect("one of them")] += 1;
            // The client keeps its source address even if that address has no free port.
            let no_port = Fault::NoPort(Some(own));
            assert_eq!(tried(client, &|_| Err(no_port)), (vec![own], Err(no_port)));
            let unusable = |source| Fault::Source(source, Errno::ADDRNOTAVAIL);
            let (in_vain, settled) = tried(client, &|source| Err(unusable(source)));
            assert_eq!((in_vain.len(), settled), (3, Err(unusable(own))));
            // Removing the last source address moves only the clients that used it.
            let fewer = SourceAddresses {
                v4: all[..2].to_vec(),
                ..SourceAddresses::default()
            };
            let now = fewer.connect_client(client, target, Ok);
            let elsewhere = now != Ok(Some(own));
            assert_eq!(elsewhere, own == all[2]);
            moved += usize::from(elsewhere);
            let next = tried(client, &|source| match source == all[2] {
                true => Err(unusable(source)),
                false => Ok(()),
            });
            assert_eq!(next.0.last().copied().map(Some).map(Ok), Some(now));
        }
        assert!(clients.iter().all(|&count| count > 50), "{clients:?}");
        assert_eq!(moved, clients[2]);
    }

    #[test]
    fn the_source_of_a_client_is_the_same_in_every_version() {
        let (sources, [a, b, c]) = sources();
        let of = |client: &str| {
            let client = client.parse().expect("an IP");
            let source = sources.connect_client(client, target("198.51.100.1:80"), Ok);
            source.expect("it can be used").expect("there are some")
        };
        let clients = ["10.0.0.1", "10.0.0.5", "10.0.0.3", "2001:db8::1"];
        assert_eq!(clients.map(of), [a, b, c, c]);
    }

    #[test]
    fn targets_of_another_family_have_no_source() {
        let (sources, _) = sources();
        let settled = sources.connect(target("[2001:db8::1]:80"), 0, |source| Ok(source.is_none()));
        assert_eq!(settled, Ok(true));
    }

    #[test]
    fn without_a_free_port_only_one_source_is_tried_for_half_a_second() {
        let (sources, [a, b, c]) = sources();
        let (one, other) = (target("198.51.100.1:80"), target("198.51.100.1:81"));
        let begun = Instant::now();
        let (first, _) = tried(&sources, one, 0, |source| Err(Fault::NoPort(Some(source))));
        assert_eq!(first, [a, b, c]);
        let (again, settled) = tried(&sources, one, 1, |source| Err(Fault::NoPort(Some(source))));
        let (elsewhere, _) = tried(&sources, other, 1, |_| Err(Fault::Source(a, Errno::INVAL)));
        // Skip the assertion if a busy machine took so long that the cache entry has expired.
        if begun.elapsed() < EXHAUSTED_FOR {
            assert_eq!((again, settled), (vec![b], Err(Fault::NoPort(Some(b)))));
        }
        assert_eq!(elsewhere, [b, c, a], "another target has ports of its own");

        let (exhausted, found) = (Exhausted::default(), Instant::now());
        exhausted.note(one, found);
        let later = |ms| found + Duration::from_millis(ms);
        exhausted.note(one, later(400)); // does not extend the entry's lifetime
        assert!(exhausted.contains_at(one, later(499)));
        assert!(!exhausted.contains_at(other, later(499)));
        assert!(!exhausted.contains_at(one, later(500)));
        assert_eq!(exhausted.count.load(Ordering::Relaxed), 0);
        for port in 1..=200 {
            exhausted.note(SocketAddr::new(a, port), found);
        }
        assert_eq!(exhausted.remembered(found).len(), MAX_EXHAUSTED);
    }
}
