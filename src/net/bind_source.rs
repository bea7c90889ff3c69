//! `bind_source`: the addresses of this host that connections to targets come from.
//!
//! Each client has one of them for all its connections, because servers recognise a session of
//! several connections by the address (FTP). Health checks use all of them in turn.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::net::{SocketFlags, SocketType};

use crate::config::{ProcessSettings, ServiceSettings, common_prefix};
use crate::net::address::family;
use crate::net::fault::{Fault, route_socket};
use crate::net::sys;
use crate::util::split_mix::mix;

/// The source addresses of a service, by IP family. For a family without any, the kernel
/// chooses the address.
#[derive(Debug, Default)]
pub struct SourceAddresses {
    v4: Vec<IpAddr>,
    v6: Vec<IpAddr>,
    /// `movable_addresses`, which health checks avoid.
    movable: Vec<IpAddr>,
    exhausted: Exhausted,
}

/// An address of `bind_source` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BindSourceError {
    /// It does not belong to this host.
    #[error(
        "bind_source: this host does not hold {source_ip}; add it (`ip address add`), or remove it here"
    )]
    NotHere {
        /// The address.
        source_ip: IpAddr,
    },
    /// Any other error.
    #[error("bind_source: cannot connect from {source_ip}: {error}")]
    Other {
        /// The address.
        source_ip: IpAddr,
        /// The error.
        error: io::Error,
    },
}

impl SourceAddresses {
    /// The source addresses of a service.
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

    /// The source addresses of a target's IP family, in the order of the configuration.
    pub fn towards(&self, target: SocketAddr) -> &[IpAddr] {
        match target {
            SocketAddr::V4(_) => &self.v4,
            SocketAddr::V6(_) => &self.v6,
        }
    }

    /// How many source addresses a target has at least.
    pub(crate) fn fewest_of_a_family(&self) -> usize {
        let counts = [self.v4.len(), self.v6.len()].into_iter();
        counts.filter(|&count| count > 0).min().unwrap_or(1)
    }

    /// Connects a client to a target from the client's own source address. Another one is used only
    /// while this host cannot use that one. `connect` gets `None` if the kernel is to choose.
    ///
    /// # Errors
    /// The fault of the last connect. If the client's source has no free port, no other one is
    /// tried.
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
        // The order depends on the client, so that the clients of an unusable source spread over
        // all others.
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

    /// Connects a health check to a target, beginning with source number `turn`. Sources that are
    /// unusable or have no free port are skipped; any other result is final. `connect` gets `None`
    /// if the kernel is to choose.
    ///
    /// # Errors
    /// The final fault. If all sources were skipped: that one had no free port, or else why the
    /// first is unusable.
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

    /// Binds each address once, as a check. With `freebind`, a missing address is only logged: it
    /// may be a virtual IP that another host has now.
    ///
    /// # Errors
    /// The first that cannot be bound.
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

    /// Whether addresses are configured, and this host holds none of them.
    pub(crate) fn are_all_gone(&self) -> bool {
        let mut all = self.v4.iter().chain(&self.v6).peekable();
        all.peek().is_some() && all.all(|&source| is_gone(source))
    }

    /// Whether no source address has the IP family of this target, although some are configured.
    pub fn leave_out(&self, target: SocketAddr) -> bool {
        self.towards(target).is_empty() && !(self.v4.is_empty() && self.v6.is_empty())
    }
}

/// A client uses the source with the highest affinity (rendezvous hashing). This is the same in
/// every process, and adding or removing a source moves as few clients as possible.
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

/// Binds a socket to a source address. The kernel chooses the port at connect, so that all ports
/// are available towards each target.
///
/// # Errors
/// When the source cannot be used.
pub fn bind(socket: impl AsFd, source: IpAddr) -> Result<(), Fault> {
    sys::bind_without_port(socket, SocketAddr::new(source, 0))
        .map_err(|error| Fault::Source(source, error))
}

/// Targets towards which no source had a free port. Each such search goes through all ports of all
/// sources (29,000 times 64 takes the kernel a tenth of a second or more), so the result is
/// remembered for a moment.
#[derive(Debug, Default)]
struct Exhausted {
    targets: Mutex<Vec<(SocketAddr, Instant)>>,
    /// The number of targets, to be read without the lock. It is nearly always zero.
    count: AtomicUsize,
}

/// Targets that are remembered to be exhausted.
const MAX_EXHAUSTED: usize = 64;
/// How long they are remembered. During this time each check tries only one source.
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

    /// The remembered targets, without expired ones.
    fn remembered(&self, now: Instant) -> MutexGuard<'_, Vec<(SocketAddr, Instant)>> {
        let mut targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.retain(|&(_, found)| now.saturating_duration_since(found) < EXHAUSTED_FOR);
        self.count.store(targets.len(), Ordering::Relaxed);
        targets
    }
}

/// The address from which the kernel would connect to the target.
pub(crate) fn usual_source(target: SocketAddr) -> Option<IpAddr> {
    let probe = route_socket(target.ip()).ok()?;
    rustix::net::connect(&probe, &target).ok()?;
    let chosen = SocketAddr::try_from(rustix::net::getsockname(&probe).ok()?);
    Some(chosen.ok()?.ip())
}

/// Another address of this host, if the kernel would connect to the target from one of `avoided`. It
/// may prefer a virtual IPv6 address.
pub(crate) fn source_besides(avoided: &[IpAddr], target: SocketAddr) -> Option<IpAddr> {
    avoided.iter().find(|it| it.is_ipv4() == target.is_ipv4())?;
    let chosen = usual_source(target)?;
    avoided.iter().find(|&&it| it == chosen)?;
    let is_usable = |ip: &IpAddr| {
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        ip.is_ipv4() == target.is_ipv4()
            && !ip.is_loopback()
            && !is_link_local
            && !avoided.contains(ip)
    };
    sys::interface_addresses()
        .ok()?
        .into_iter()
        .filter(is_usable)
        .min_by_key(|&it| Reverse(common_prefix(chosen, it)))
}

/// Whether this host does not hold the address.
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

    /// The sources that one connection tries, and the result, with these outcomes.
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
        // Another source does not help if the target fails, or this host lacks resources.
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
            // Its other connections use the same one.
            let no_port = Fault::NoPort(Some(own));
            assert_eq!(tried(client, &|_| Err(no_port)), (vec![own], Err(no_port)));
            let unusable = |source| Fault::Source(source, Errno::ADDRNOTAVAIL);
            let (in_vain, settled) = tried(client, &|source| Err(unusable(source)));
            assert_eq!((in_vain.len(), settled), (3, Err(unusable(own))));
            // Without the last address, only its own clients move.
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
        // On a busy machine this may take longer.
        if begun.elapsed() < EXHAUSTED_FOR {
            assert_eq!((again, settled), (vec![b], Err(Fault::NoPort(Some(b)))));
        }
        assert_eq!(elsewhere, [b, c, a], "another target has ports of its own");

        let (exhausted, found) = (Exhausted::default(), Instant::now());
        exhausted.note(one, found);
        let later = |ms| found + Duration::from_millis(ms);
        exhausted.note(one, later(400)); // this does not extend the time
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
