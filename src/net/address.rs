//! Types for listening ports and for the addresses of servers.

use std::fmt::{Display, Formatter, Result};
use std::net::{IpAddr, SocketAddr};

use rustix::net::AddressFamily;

use crate::config::{Protocol, ServiceSettings, UnixPath, show_ports};

/// A listening port with its protocol. It is displayed as `5060` for TCP and `udp/5060` for UDP.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub enum Port {
    /// A TCP port, from the setting `ports`.
    Tcp(u16),
    /// A UDP port, from the setting `udp_ports`.
    Udp(u16),
}

impl Port {
    /// Returns all ports of a service in ascending order, TCP before UDP.
    pub(crate) fn of_service(config: &ServiceSettings) -> impl Iterator<Item = Port> {
        let tcp = config.ports.iter().copied().map(Port::Tcp);
        tcp.chain(config.udp_ports.iter().copied().map(Port::Udp))
    }

    pub(crate) fn new(protocol: Protocol, number: u16) -> Port {
        match protocol {
            Protocol::Tcp => Port::Tcp(number),
            Protocol::Udp => Port::Udp(number),
        }
    }

    /// Formats ports, given in ascending order, as ranges: `21, 80-89, udp/5060`.
    pub fn show(ports: impl IntoIterator<Item = Port>) -> String {
        let (udp, tcp): (Vec<Port>, Vec<Port>) = ports.into_iter().partition(|port| port.is_udp());
        let [tcp, udp] = [tcp, udp].map(|ports| show_ports(ports.into_iter().map(Port::number)));
        let tcp = tcp.split_terminator(", ").map(str::to_owned);
        let udp = udp
            .split_terminator(", ")
            .map(|range| format!("udp/{range}"));
        tcp.chain(udp).collect::<Vec<_>>().join(", ")
    }

    /// Returns the port number, without the protocol.
    pub fn number(self) -> u16 {
        let (Port::Tcp(number) | Port::Udp(number)) = self;
        number
    }

    pub(crate) fn protocol(self) -> Protocol {
        if self.is_udp() {
            Protocol::Udp
        } else {
            Protocol::Tcp
        }
    }

    /// Returns whether this is a UDP port.
    pub fn is_udp(self) -> bool {
        matches!(self, Port::Udp(_))
    }
}

impl Display for Port {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Port::Tcp(number) => number.fmt(f),
            Port::Udp(number) => write!(f, "udp/{number}"),
        }
    }
}

/// The address of a target, after any host name has been resolved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A Unix stream socket of this host.
    Unix(UnixPath),
}

/// Returns the address family that a socket needs for this IP address.
pub fn family(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::INET,
        IpAddr::V6(_) => AddressFamily::INET6,
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Endpoint {
        Endpoint::Ip(address)
    }
}

impl Display for Endpoint {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Endpoint::Ip(address) => address.fmt(f),
            Endpoint::Unix(path) => path.fmt(f),
        }
    }
}
