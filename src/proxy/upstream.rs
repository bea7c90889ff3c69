//! The target of a session, and the choice among the target's addresses.

use std::net::{IpAddr, SocketAddr};

use crate::config::{Protocol, ProxyHeader};
use crate::groups::own_listeners::OwnListeners;
use crate::groups::{AddressClaim, Group, StickId, Target};
use crate::net::address::{Endpoint, Port};
use crate::net::fault::Fault;
use crate::util::clock::Millis;

use super::decide::failover::{Affinity, Attempt, NO_PROBE};
use super::generation::Generation;
use super::service::Service;
use super::sockets::connector::Source;
use super::sockets::transparent::TransparentClient;

/// The group that a session is assigned to, and that group's target for the session's port.
#[derive(Clone, Copy, Debug)]
pub struct Upstream<'g> {
    pub generation: &'g Generation,
    pub service: &'g Service,
    pub group: &'g Group,
    pub target: &'g Target,
    /// The listening port.
    port: u16,
    pub is_udp: bool,
    /// The client's address if the group is `transparent`, so that the target must see this
    /// address. Otherwise `None`.
    pub client: Option<TransparentClient>,
}

impl<'g> Upstream<'g> {
    /// Looks up a group and its target for `port`. Returns `None` if the configuration lacks the
    /// group, its service or the target.
    pub fn new(
        generation: &'g Generation,
        group: StickId,
        port: Port,
        client: TransparentClient,
    ) -> Option<Upstream<'g>> {
        let group = generation.groups.by_stick_id(group)?;
        Some(Upstream {
            generation,
            service: generation.service(group.service)?,
            group,
            target: group.targets.get(port)?,
            port: port.number(),
            is_udp: port.is_udp(),
            client: group.settings.transparent.then_some(client),
        })
    }

    /// Returns the PROXY protocol header that the target gets.
    pub fn header(&self) -> Option<ProxyHeader> {
        self.group.settings.header_at(self.port)
    }

    /// Returns whether this client can use the target address. In a `transparent` group, the client
    /// needs a unicast address of the same IP family.
    fn suits(&self, address: SocketAddr) -> bool {
        self.client
            .is_none_or(|client| client.in_family_of(address).is_some())
    }

    /// Plans the first connect of a session. If the target is a host name and the client already
    /// has connections to one of its addresses, that address is chosen. Otherwise the target's
    /// preferred address is chosen. Returns `None` if the client can use none of the addresses.
    pub fn first_attempt(&self, client: IpAddr, deadline: Millis) -> Option<Attempt> {
        let common = self.target.first(|address| self.suits(address))?;
        let in_use = self.target.session_of(client);
        let in_use = in_use.map(|open| SocketAddr::new(open.ip(), common.port()));
        let in_use = in_use.filter(|&address| self.may_connect_to(address));
        let address = in_use.unwrap_or(common);
        let all = self.target.addresses().iter();
        let others = all
            .filter(|&&other| other != address && self.suits(other))
            .count();
        let (addresses, affinity) = match in_use {
            // Allow one extra try, for a test whether the server is dead. If the connect fails, the
            // session may first connect to the server port that the client's first connection used.
            // It goes to another address only if that fails too.
            Some(_) if others > 0 => (others + 2, Affinity::Bound),
            _ => (others + 1, Affinity::None),
        };
        let attempt = Attempt::new(Endpoint::Ip(address), addresses, deadline);
        Some(Attempt {
            affinity,
            ..attempt
        })
    }

    /// Returns the target's preferred address for this client, ignoring the IP address `excluded`.
    pub fn first_besides(&self, excluded: IpAddr) -> Option<SocketAddr> {
        self.target
            .first(|address| self.suits(address) && address.ip() != excluded)
    }

    /// Returns the target address to try after `failed`, skipping the IP address `excluded`.
    pub fn next_after(&self, failed: SocketAddr, excluded: Option<IpAddr>) -> Option<SocketAddr> {
        let suits = |address: SocketAddr| self.suits(address) && Some(address.ip()) != excluded;
        self.target.next_after(failed, suits)
    }

    /// Returns whether the client may connect to an address at which it already has connections.
    /// The host name need not resolve to the address any more, but the address must not be one of
    /// this proxy's own listeners.
    pub fn may_connect_to(&self, address: SocketAddr) -> bool {
        let protocol = if self.is_udp {
            Protocol::Udp
        } else {
            Protocol::Tcp
        };
        self.suits(address)
            && (self.target.addresses().contains(&address)
                || !OwnListeners::new(&self.generation.config, protocol).contains(address))
    }

    /// Returns the client's address as the source for a connection to `target`, or `None` if the
    /// group is not `transparent`.
    ///
    /// # Errors
    /// Fails if no connection from the client's address can reach the target.
    pub fn client_source(&self, target: SocketAddr) -> Result<Option<Source>, Fault> {
        let source = self.client.map(|client| client.source_towards(target));
        Ok(source.transpose()?.map(Source::Client))
    }

    /// Registers the session with [`Target::claim`], so that the client's next connections to the
    /// target's host name also go to `address`. For a UDP session, `NO_PROBE` is stored instead of
    /// the port. If the client already has connections to another address of the host name, that
    /// address is returned as the error.
    pub fn claim(
        &self,
        client: IpAddr,
        address: SocketAddr,
        released: Option<IpAddr>,
    ) -> Result<Option<AddressClaim>, SocketAddr> {
        let port = if self.is_udp {
            NO_PROBE
        } else {
            address.port()
        };
        let claimed = self
            .target
            .claim(client, SocketAddr::new(address.ip(), port), released);
        claimed.map_err(|elsewhere| SocketAddr::new(elsewhere.ip(), address.port()))
    }

    /// Returns false if the group is `transparent` and no address of the target can be reached from
    /// the client's address. If a local error prevents the check, returns true and leaves the error
    /// to the connect.
    pub fn is_reachable(&self) -> bool {
        let mut addresses = self.target.addresses().iter();
        self.client.is_none()
            || addresses.any(|&to| !matches!(self.client_source(to), Err(Fault::Source(..))))
    }

    /// Returns whether `transparent` or `bind_source`, rather than the kernel, chooses the source
    /// address of connections to `address`.
    pub fn has_source(&self, address: SocketAddr) -> bool {
        self.client.is_some() || !self.service.sources.towards(address).is_empty()
    }
}
