//! A target: the server address to which a group sends the connections that arrive at one listening
//! port.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::addresses::{AddressClaim, NameAddresses, in_common_order};
use super::failures::LastFailure;
use super::misses::Misses;
use super::udp::UdpHistory;
use crate::config::{GroupId, TargetAddr, UnixPath};
use crate::net::address::Endpoint;

/// One target of a group, with its resolved addresses. A `Target` never changes: when its host name
/// resolves differently, the groups are rebuilt with a new `Target`.
#[derive(Clone, Debug)]
pub struct Target {
    /// The target's address or host name as written in the portmap.
    pub configured: TargetAddr,
    /// The target's counts and failure history, which outlive a reload.
    pub state: Arc<TargetState>,
    location: Location,
}

#[derive(Clone, Debug, PartialEq)]
enum Location {
    At(SocketAddr),
    /// The target's host name resolves to these addresses, of which there are at least two.
    AtOneOf(Arc<[SocketAddr]>),
    AtUnix(UnixPath),
    Unresolved,
    OwnListener,
}

impl Target {
    /// Creates a target that can be reached at any of the `addresses`. An empty slice means that
    /// the target's host name is not resolved yet.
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

    /// Creates a target that is a Unix socket.
    pub fn unix(state: Arc<TargetState>, path: UnixPath) -> Target {
        Target {
            location: Location::AtUnix(path),
            ..Target::new(state, &[])
        }
    }

    /// Creates a target at a fixed address, with fresh counts that it shares with no other target.
    pub fn fixed(group: GroupId, address: SocketAddr) -> Target {
        let state = TargetState::new(group, TargetAddr::Socket(address), None);
        Target::new(Arc::new(state), &[address])
    }

    /// Creates a target that is one of this proxy's own listeners. Such a target is never connected
    /// to.
    pub fn own_listener(state: Arc<TargetState>) -> Target {
        Target {
            location: Location::OwnListener,
            ..Target::new(state, &[])
        }
    }

    /// Returns a target on the same host as `self`, with the port and the counts of `state`.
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

    /// Returns the address or Unix socket that new connections try first. Returns `None` if the
    /// target is unresolved, or is this proxy itself.
    pub fn endpoint(&self) -> Option<Endpoint> {
        match &self.location {
            Location::AtUnix(path) => Some(Endpoint::Unix(path.clone())),
            _ => self.first(|_| true).map(Endpoint::Ip),
        }
    }

    /// Returns whether the target can be connected to: it is resolved, and is not this proxy
    /// itself.
    pub fn has_endpoint(&self) -> bool {
        !matches!(self.location, Location::Unresolved | Location::OwnListener)
    }

    /// Returns the address that a new connection should try first, among the target's addresses
    /// that `suits` accepts.
    pub fn first(&self, suits: impl Fn(SocketAddr) -> bool) -> Option<SocketAddr> {
        match (self.addresses(), &self.state.name) {
            (several @ [_, _, ..], Some(name)) => name.first(several, suits),
            (addresses, _) => addresses.iter().copied().find(|&address| suits(address)),
        }
    }

    /// Makes new connections to any port of the target's host name try the `failed` addresses last.
    /// Call this when they failed while another address worked.
    pub fn avoid(&self, failed: &[IpAddr]) {
        self.state.avoid(failed);
    }

    /// Returns the group's record of the addresses of the target's host name, or `None` if the
    /// target has no host name.
    pub(super) fn name(&self) -> Option<&NameAddresses> {
        self.state.name.as_deref()
    }

    /// Returns the address of the target's host name to which `client` has open connections, with
    /// the port of its first connection.
    pub fn session_of(&self, client: IpAddr) -> Option<SocketAddr> {
        self.state.name.as_ref()?.of_client(client)
    }

    /// Registers an open connection from `client` to `address`, so that the client's next
    /// connections go to the same address while the returned guard lives. Returns `Ok(None)` for a
    /// target without a host name, which has only one address.
    ///
    /// If the client is moving away from another server address, pass that address as `left`. The
    /// client's open connections to that address then cause no error.
    ///
    /// # Errors
    /// Returns the other address to which the client already has open connections.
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

    /// Returns the next address to try after `failed`, among the target's addresses that `suits`
    /// accepts.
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

    /// Returns the server's port, or `None` for a Unix socket.
    pub fn port(&self) -> Option<u16> {
        self.configured.port()
    }

    /// Returns the target's resolved addresses, sorted within each IP family. The slice is empty
    /// for a Unix socket, an unresolved name, or a listener of this proxy.
    pub fn addresses(&self) -> &[SocketAddr] {
        match &self.location {
            Location::At(address) => std::slice::from_ref(address),
            Location::AtOneOf(addresses) => addresses,
            Location::AtUnix(_) | Location::Unresolved | Location::OwnListener => &[],
        }
    }

    /// Returns whether the target is one of this proxy's own listeners.
    pub fn is_own_listener(&self) -> bool {
        matches!(self.location, Location::OwnListener)
    }
}

/// The failed connects and UDP replies that clients have seen at one target of a group. This state
/// outlives a reload.
#[derive(Debug)]
pub struct TargetState {
    /// The group that the target belongs to.
    pub group: GroupId,
    /// The target's address or host name as written in the portmap.
    pub configured: TargetAddr,
    failed_connects: AtomicU64,
    is_reported: AtomicBool,
    pub(super) failure: LastFailure,
    pub(crate) misses: Misses,
    pub(crate) udp: UdpHistory,
    /// The addresses of the target's host name, shared by all ports of the group. `None` if the
    /// target has no host name.
    name: Option<Arc<NameAddresses>>,
}

impl TargetState {
    /// Creates the state of a target without any failures. `name` holds the group's addresses for
    /// the target's host name, if the target has a host name.
    pub fn new(
        group: GroupId,
        configured: TargetAddr,
        name: Option<Arc<NameAddresses>>,
    ) -> TargetState {
        TargetState {
            group,
            configured,
            failed_connects: AtomicU64::new(0),
            is_reported: AtomicBool::new(false),
            failure: LastFailure::default(),
            misses: Misses::default(),
            udp: UdpHistory::default(),
            name,
        }
    }

    /// Creates a fresh state for another port of the same host. Both states share the host name's
    /// addresses.
    pub(super) fn for_other_port(&self, configured: TargetAddr) -> TargetState {
        TargetState::new(self.group, configured, self.name.clone())
    }

    /// Forgets the addresses of the target's host name that are not in `listed`, unless `listed` is
    /// empty. A forgotten address that returns is treated as new.
    pub(crate) fn note_listed(&self, listed: &[SocketAddr]) {
        if let Some(name) = &self.name
            && !listed.is_empty()
        {
            name.keep_only(listed);
        }
    }

    /// Makes new connections try the `failed` addresses of the target's host name last. See
    /// [`Target::avoid`].
    pub(crate) fn avoid(&self, failed: &[IpAddr]) {
        if let Some(name) = &self.name {
            name.avoid(failed);
        }
    }

    /// Sorts addresses of the target's host name into the order in which connections try them.
    pub(crate) fn sort(&self, addresses: &mut [SocketAddr]) {
        if let Some(name) = &self.name {
            name.sort(addresses);
        }
    }

    /// Counts a failed connect. Returns `true` if the caller should report the target to the health
    /// checks. Returns `false` if the target is already reported and has not been checked since.
    pub fn note_failed_connect(&self) -> bool {
        self.failed_connects.fetch_add(1, Ordering::Relaxed);
        self.note_doubt()
    }

    /// Records that one address of the target has failed while another may work, without counting a
    /// failed connect. Returns whether the caller should report the target to the health checks,
    /// like [`TargetState::note_failed_connect`].
    pub fn note_doubt(&self) -> bool {
        !self.is_reported.swap(true, Ordering::AcqRel)
    }

    /// Clears the "already reported" flag, so that the next failed connect is reported to the
    /// health checks again.
    pub fn forget_report(&self) {
        self.is_reported.store(false, Ordering::Release);
    }

    /// Takes over the count of failed connects from the old process at an upgrade.
    pub(super) fn set_failed_connects(&self, count: u64) {
        self.failed_connects.store(count, Ordering::Relaxed);
    }

    /// Returns the number of failed connects since the start, or since the target was added to the
    /// configuration.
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
        assert!(target.note_failed_connect());
        assert!(!target.note_failed_connect());
        target.forget_report();
        assert!(target.note_failed_connect());
        assert_eq!(target.failed_connects(), 3);
    }

    /// Builds a target for one port of the host name `a.test`, resolved to `addresses`. Also
    /// returns the parsed addresses.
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
        // The look-up for the data port returns the same addresses in the opposite order.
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
        std::assert_matches!(fixed.claim(client, a, None), Ok(None));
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
