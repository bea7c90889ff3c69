//! The servers that a group's connections go to.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::addresses::{AddressClaim, NameAddresses, in_common_order};
use super::failures::LastFailure;
use super::udp::UdpHistory;
use crate::config::{GroupId, TargetAddr, UnixPath};
use crate::net::address::Endpoint;
use crate::util::clock::Millis;

/// One target of a group, with the address that it has in this generation. When a name gets another
/// address, a new generation begins.
#[derive(Clone, Debug)]
pub struct Target {
    /// As written in the portmap.
    pub configured: TargetAddr,
    /// Counts that outlive the generation.
    pub state: Arc<TargetState>,
    location: Location,
}

#[derive(Clone, Debug, PartialEq)]
enum Location {
    At(SocketAddr),
    /// The addresses of a name that has several.
    AtOneOf(Arc<[SocketAddr]>),
    AtUnix(UnixPath),
    Unresolved,
    OwnListener,
}

impl Target {
    /// A target at any of these addresses. Without one, its name is not resolved yet.
    pub fn new(state: Arc<TargetState>, addresses: &[SocketAddr]) -> Target {
        let addresses = in_common_order(addresses);
        if let Some(name) = &state.name {
            name.add(addresses.iter().map(SocketAddr::ip));
        }
        Target {
            configured: state.configured.clone(),
            state,
            location: match addresses.as_slice() {
                [] => Location::Unresolved,
                [address] => Location::At(*address),
                several => Location::AtOneOf(several.into()),
            },
        }
    }

    /// A target that is a Unix socket.
    pub fn unix(state: Arc<TargetState>, path: UnixPath) -> Target {
        Target {
            location: Location::AtUnix(path),
            ..Target::new(state, &[])
        }
    }

    /// A target at a fixed address, with counts of its own.
    pub fn fixed(group: GroupId, address: SocketAddr) -> Target {
        let state = TargetState::new(group, TargetAddr::Socket(address), None);
        Target::new(Arc::new(state), &[address])
    }

    /// A target that is one of this proxy's own listeners, and is never connected to.
    pub fn own_listener(state: Arc<TargetState>) -> Target {
        Target {
            location: Location::OwnListener,
            ..Target::new(state, &[])
        }
    }

    /// The target at another port of the same host.
    pub(super) fn with_state(&self, state: Arc<TargetState>) -> Target {
        let moved =
            |&address: &SocketAddr| super::with_port(address, state.configured.port().unwrap_or(0));
        let location = match &self.location {
            Location::At(address) => Location::At(moved(address)),
            Location::AtOneOf(addresses) => {
                Location::AtOneOf(addresses.iter().map(moved).collect())
            }
            other => other.clone(),
        };
        Target {
            configured: state.configured.clone(),
            state,
            location,
        }
    }

    pub(super) fn is_same(&self, other: &Target) -> bool {
        Arc::ptr_eq(&self.state, &other.state) && self.location == other.location
    }

    /// What new connections are made to first.
    pub fn endpoint(&self) -> Option<Endpoint> {
        match &self.location {
            Location::AtUnix(path) => Some(Endpoint::Unix(path.clone())),
            _ => self.first(|_| true).map(Endpoint::Ip),
        }
    }

    /// Whether it can be connected to.
    pub fn has_endpoint(&self) -> bool {
        !matches!(self.location, Location::Unresolved | Location::OwnListener)
    }

    /// The address that new connections try first, among those that `suit`.
    pub fn first(&self, suits: impl Fn(SocketAddr) -> bool) -> Option<SocketAddr> {
        match (self.addresses(), &self.state.name) {
            (several @ [_, _, ..], Some(name)) => name.first(several, suits),
            (addresses, _) => addresses.iter().copied().find(|&address| suits(address)),
        }
    }

    /// These addresses failed while another one answered: new connections, to any port of the name,
    /// try them last.
    pub fn avoid(&self, failed: &[IpAddr]) {
        self.state.avoid(failed);
    }

    /// How its group uses the addresses of its name.
    pub(super) fn name(&self) -> Option<&NameAddresses> {
        self.state.name.as_deref()
    }

    /// The address at which a client has open connections to the name, with the port of the first
    /// one.
    pub fn session_of(&self, client: IpAddr) -> Option<SocketAddr> {
        self.state.name.as_ref()?.of_client(client)
    }

    /// Registers a client's open connection, so that its next ones go to the same address. A target
    /// without a name needs no claim. `left`: the address of the client's other connections, if it
    /// is given up for this one.
    ///
    /// # Errors
    /// The client has connections open at this other address.
    pub fn claim(
        &self,
        client: IpAddr,
        address: SocketAddr,
        left: Option<IpAddr>,
    ) -> Result<Option<AddressClaim>, SocketAddr> {
        let Some(name) = &self.state.name else {
            return Ok(None);
        };
        let claimed = name.claim(client, address, left);
        claimed
            .map(Some)
            .map_err(|elsewhere| SocketAddr::new(elsewhere, address.port()))
    }

    /// The address to try after `failed`, among those that `suit`.
    pub fn next_after(
        &self,
        failed: SocketAddr,
        suits: impl Fn(SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        let mut addresses = self.addresses().to_vec();
        self.state.sort(&mut addresses);
        let at = addresses.iter().position(|&address| address == failed)?;
        let in_turn = addresses[at + 1..].iter().chain(&addresses[..at]);
        in_turn.copied().find(|&address| suits(address))
    }

    /// The port of its addresses; `None` for a Unix socket.
    pub fn port(&self) -> Option<u16> {
        match self.configured {
            TargetAddr::Socket(address) => Some(address.port()),
            TargetAddr::Name { port, .. } => Some(port),
            TargetAddr::Unix(_) => None,
        }
    }

    /// Its addresses, in an order that does not depend on the look-up; empty for a Unix socket.
    pub fn addresses(&self) -> &[SocketAddr] {
        match &self.location {
            Location::At(address) => std::slice::from_ref(address),
            Location::AtOneOf(addresses) => addresses,
            Location::AtUnix(_) | Location::Unresolved | Location::OwnListener => &[],
        }
    }

    /// Whether it is one of this proxy's own listeners.
    pub fn is_own_listener(&self) -> bool {
        matches!(self.location, Location::OwnListener)
    }
}

/// What client connections have shown about one target of a group.
#[derive(Debug)]
pub struct TargetState {
    /// The group.
    pub group: GroupId,
    /// The target, as written in the portmap.
    pub configured: TargetAddr,
    failed_connects: AtomicU64,
    /// In [`Millis`]; zero: never.
    failed_at_ms: AtomicU64,
    is_reported: AtomicBool,
    pub(super) failure: LastFailure,
    pub(crate) udp: UdpHistory,
    /// The addresses of its host name, shared by all ports.
    name: Option<Arc<NameAddresses>>,
}

impl TargetState {
    /// `name`: the addresses of its host name in this group, if it has one.
    pub fn new(
        group: GroupId,
        configured: TargetAddr,
        name: Option<Arc<NameAddresses>>,
    ) -> TargetState {
        TargetState {
            group,
            configured,
            failed_connects: AtomicU64::new(0),
            failed_at_ms: AtomicU64::new(0),
            is_reported: AtomicBool::new(false),
            failure: LastFailure::default(),
            udp: UdpHistory::default(),
            name,
        }
    }

    /// A new state for another port of the same host.
    pub(super) fn beside(&self, configured: TargetAddr) -> TargetState {
        TargetState::new(self.group, configured, self.name.clone())
    }

    /// Its name has these addresses now. One that it loses and gets again counts as new.
    pub(crate) fn note_listed(&self, listed: &[SocketAddr]) {
        if let Some(name) = &self.name
            && !listed.is_empty()
        {
            name.keep_only(listed);
        }
    }

    /// See [`Target::avoid`].
    pub(crate) fn avoid(&self, failed: &[IpAddr]) {
        if let Some(name) = &self.name {
            name.avoid(failed);
        }
    }

    /// Puts addresses of its name into the order in which they are tried.
    pub(crate) fn sort(&self, addresses: &mut [SocketAddr]) {
        if let Some(name) = &self.name {
            name.sort(addresses);
        }
    }

    /// Counts a failed connect. True: report the target to the health checks. False: it is reported
    /// already, and has not been checked since.
    pub fn note_failed_connect(&self, now: Millis) -> bool {
        self.failed_at_ms.store(now.0, Ordering::Relaxed);
        self.failed_connects.fetch_add(1, Ordering::Relaxed);
        self.note_doubt()
    }

    /// One of its addresses failed, but another one may work. Returns the same as
    /// [`TargetState::note_failed_connect`].
    pub fn note_doubt(&self) -> bool {
        !self.is_reported.swap(true, Ordering::AcqRel)
    }

    /// Whether a connect has failed after this time.
    pub fn has_failed_since(&self, time: Millis) -> bool {
        self.failed_at_ms.load(Ordering::Relaxed) > time.0
    }

    /// Reports the next failed connect again.
    pub fn forget_report(&self) {
        self.is_reported.store(false, Ordering::Release);
    }

    /// Continues the count of another process.
    pub(super) fn set_failed_connects(&self, count: u64) {
        self.failed_connects.store(count, Ordering::Relaxed);
    }

    /// Failed connects since the start, or since the target was added to the configuration.
    pub fn failed_connects(&self) -> u64 {
        self.failed_connects.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failed_connect_is_counted_but_reported_once_until_the_next_check() {
        let address = "127.0.0.1:80".parse().expect("it is an address");
        let target = TargetState::new(GroupId(1), TargetAddr::Socket(address), None);
        assert!(target.note_failed_connect(Millis(1)));
        assert!(!target.note_failed_connect(Millis(1)));
        target.forget_report();
        assert!(target.note_failed_connect(Millis(1)));
        assert_eq!(target.failed_connects(), 3);
    }

    /// A target for a port of the name, at these addresses.
    fn named<const N: usize>(
        name: &Arc<NameAddresses>,
        port: u16,
        addresses: [&str; N],
    ) -> (Target, [SocketAddr; N]) {
        let host = "a.test".to_owned();
        let configured = TargetAddr::Name { host, port };
        let state = TargetState::new(GroupId(1), configured, Some(Arc::clone(name)));
        let ip = |text: &str| text.parse().expect("it is an IP");
        let addresses = addresses.map(|text| SocketAddr::new(ip(text), port));
        (Target::new(Arc::new(state), &addresses), addresses)
    }

    #[test]
    fn all_ports_of_a_name_use_the_same_address() {
        let name = Arc::default();
        let (control, [a, b]) = named(&name, 21, ["192.0.2.1", "192.0.2.2"]);
        // Its look-up has another order.
        let (data, [b_data, a_data]) = named(&name, 30_000, ["192.0.2.2", "192.0.2.1"]);
        let first = |target: &Target| target.first(|_| true);
        assert_eq!((first(&control), first(&data)), (Some(a), Some(a_data)));
        data.avoid(&[a.ip()]);
        assert_eq!((first(&control), first(&data)), (Some(b), Some(b_data)));
        assert_eq!(control.endpoint(), Some(Endpoint::Ip(b)));

        let client = "198.51.100.1".parse().expect("it is an IP");
        assert_eq!(control.session_of(client), None);
        let claim = control.claim(client, a, None).expect("it has no other");
        assert_eq!(data.session_of(client), Some(a));
        let elsewhere = data.claim(client, b_data, None);
        assert_eq!(elsewhere.err(), Some(a_data));
        drop(claim);
        assert!(data.claim(client, b_data, None).is_ok());

        let fixed = Target::fixed(GroupId(1), a);
        assert_eq!(first(&fixed), Some(a));
        assert!(matches!(fixed.claim(client, a, None), Ok(None)));
    }

    #[test]
    fn the_address_in_use_stays_while_it_is_listed_and_works() {
        let name = Arc::default();
        let all = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
        named(&name, 80, [all[1], all[2]]);
        let (target, [a, b, c]) = named(&name, 80, all);
        let any = |_| true;
        assert_eq!(target.first(any), Some(b), "a lower address is new");
        assert_eq!(target.next_after(b, any), Some(c));
        target.avoid(&[b.ip()]);
        assert_eq!(target.first(any), Some(c), "it has answered");
        target.state.note_listed(&[]);
        assert_eq!(target.first(any), Some(c), "a look-up has failed");
        target.state.note_listed(&[a, b]);
        let (target, _) = named(&name, 80, all);
        assert_eq!(target.first(any), Some(a), "the lost address is back");
    }

    #[test]
    fn every_suitable_address_is_tried() {
        let found = ["192.0.2.1", "2001:db8::1", "192.0.2.2"];
        let (target, [a, b, c]) = named(&Arc::default(), 80, found);
        assert_eq!(target.addresses(), [a, c, b]);
        let any = |_| true;
        assert_eq!(target.next_after(a, any), Some(c));
        assert_eq!(target.next_after(c, any), Some(b));
        assert_eq!(target.next_after(b, any), Some(a));
        let (v4, v6) = (SocketAddr::is_ipv4, SocketAddr::is_ipv6);
        assert_eq!(target.first(|address| v6(&address)), Some(b));
        assert_eq!(target.next_after(b, |address| v6(&address)), None);
        target.avoid(&[a.ip()]);
        assert_eq!(target.first(|address| v4(&address)), Some(c));
        assert_eq!(target.next_after(c, |address| v4(&address)), Some(a));
        assert_eq!(target.first(|_| false), None);
        assert_eq!(Target::fixed(GroupId(1), a).next_after(a, any), None);
    }
}
