//! The target of a session, and the addresses by which it may be reached.

use std::net::{IpAddr, SocketAddr};

use crate::config::Protocol;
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

/// The group that a session was given to, and the group's target for its port.
#[derive(Clone, Copy, Debug)]
pub struct Upstream<'g> {
    pub generation: &'g Generation,
    pub service: &'g Service,
    pub group: &'g Group,
    pub target: &'g Target,
    pub is_udp: bool,
    /// The client, if the target is to see its address (`transparent`).
    pub client: Option<TransparentClient>,
}

impl<'g> Upstream<'g> {
    /// `None` if the generation has no such target.
    pub fn new(
        generation: &'g Generation,
        group: StickId,
        port: Port,
        client: TransparentClient,
    ) -> Option<Upstream<'g>> {
        let group = generation.groups.of_stick(group)?;
        Some(Upstream {
            generation,
            service: generation.service(group.service)?,
            group,
            target: group.targets.get(port)?,
            is_udp: port.is_udp(),
            client: group.transparent.then_some(client),
        })
    }

    /// Whether the client's address can be seen there, if it has to be.
    fn suits(&self, address: SocketAddr) -> bool {
        self.client
            .is_none_or(|client| client.in_family_of(address).is_some())
    }

    /// The first connect of a client: to the address where its other connections to this host name
    /// are, or else to the one where all clients begin. `None`: no address suits it.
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
            // One more: the port of its first connection may be probed before another address.
            Some(_) if others > 0 => (others + 2, Affinity::Bound),
            _ => (others + 1, Affinity::None),
        };
        let attempt = Attempt::new(Endpoint::Ip(address), addresses, deadline);
        Some(Attempt {
            affinity,
            ..attempt
        })
    }

    /// The address to begin with, without this one.
    pub fn first_besides(&self, excluded: IpAddr) -> Option<SocketAddr> {
        self.target
            .first(|address| self.suits(address) && address.ip() != excluded)
    }

    /// The address to try after `failed`, without the one `excluded`.
    pub fn next_after(&self, failed: SocketAddr, excluded: Option<IpAddr>) -> Option<SocketAddr> {
        let suits = |address: SocketAddr| self.suits(address) && Some(address.ip()) != excluded;
        self.target.next_after(failed, suits)
    }

    /// Whether the client may connect to an address where it has connections. The host name may have
    /// lost the address since, and it must not be one of this proxy's own listeners.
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

    /// The client's address as the source of a connection, if the target is to see it.
    ///
    /// # Errors
    /// No connection from there can reach the target.
    pub fn client_source(&self, target: SocketAddr) -> Result<Option<Source>, Fault> {
        let source = self.client.map(|client| client.source_towards(target));
        Ok(source.transpose()?.map(Source::Client))
    }

    /// [`Target::claim`] for a session of either protocol.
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

    /// Whether at least one address can be reached from the client's, if the target is to see it. If
    /// this host cannot find out, the connect will.
    pub fn is_reachable(&self) -> bool {
        let mut addresses = self.target.addresses().iter();
        self.client.is_none()
            || addresses.any(|&to| !matches!(self.client_source(to), Err(Fault::Source(..))))
    }

    /// Whether the configuration, and not the kernel, chooses the source of connections to there.
    pub fn has_source(&self, address: SocketAddr) -> bool {
        self.client.is_some() || !self.service.sources.towards(address).is_empty()
    }
}
