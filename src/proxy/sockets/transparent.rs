//! Transparent proxying: targets see the client's own address (`groups.N.transparent`), and listeners
//! accept connections to other addresses (`transparent_listen`).
//!
//! Both are one socket option, IP_TRANSPARENT (ip(7)). The rest is routing: packets for addresses of
//! other hosts have to be delivered to this one, see docs/TRANSPARENT.md.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rustix::io::Errno;
use rustix::net::{connect, getsockname, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

use crate::config::ProcessSettings;
use crate::net::fault::{Fault, route_socket};
use crate::net::sys;

/// A configuration needs transparent sockets, and this process may not have them.
#[derive(Debug, thiserror::Error)]
pub enum TransparentError {
    /// A capability is missing.
    #[error(
        "{setting} = true needs the capability CAP_NET_ADMIN or CAP_NET_RAW, which this process \
         does not have; the service gets it by the drop-in \
         /usr/share/doc/tcpffee/examples/transparent.conf and a restart"
    )]
    Forbidden {
        /// The first setting that needs it.
        setting: String,
    },
    /// Any other error of the system.
    #[error("{setting} = true: this system has no transparent sockets: {source}")]
    Unavailable {
        /// The first setting that needs them.
        setting: String,
        /// The error.
        source: io::Error,
    },
}

/// Checks whether this process may do what the configuration says, with a socket that is not used
/// otherwise. IPv4 and IPv6 need the same capability.
pub(crate) fn check(config: &ProcessSettings) -> Result<(), TransparentError> {
    let group = config.groups.iter().find(|group| group.transparent);
    let setting = match group {
        Some(group) => format!("{}.transparent", group.path()),
        None if config.transparent_listen => "transparent_listen".to_owned(),
        None => return Ok(()),
    };
    let probe = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))
        .and_then(|socket| sys::set_transparent(&socket, false, true));
    probe.map_err(|source| match source.raw_os_error() {
        Some(libc::EPERM) => TransparentError::Forbidden { setting },
        _ => TransparentError::Unavailable { setting, source },
    })
}

/// A client whose own address the target is to see.
#[derive(Clone, Copy, Debug)]
pub struct TransparentClient {
    pub address: SocketAddr,
    /// The address comes from a PROXY protocol header. It may be anything, since no packet has come
    /// from there.
    pub is_from_header: bool,
}

impl TransparentClient {
    /// The client's address in the IP family of `target`, without a port. `None` if the families
    /// differ, or if no single host can have the address.
    pub fn in_family_of(self, target: SocketAddr) -> Option<SocketAddr> {
        let ip = self.address.ip().to_canonical();
        if !is_unicast(self.address) {
            return None;
        }
        match (ip, target, target.ip().to_canonical()) {
            (IpAddr::V4(_), SocketAddr::V4(_), _) => Some(SocketAddr::new(ip, 0)),
            // An IPv4 target written as an IPv6 address.
            (IpAddr::V4(v4), SocketAddr::V6(_), IpAddr::V4(_)) => {
                Some(SocketAddr::new(v4.to_ipv6_mapped().into(), 0))
            }
            (IpAddr::V6(_), SocketAddr::V6(_), IpAddr::V6(_)) => {
                let mut source = self.address; // with the scope of a link-local address
                source.set_port(0);
                Some(source)
            }
            _ => None,
        }
    }

    /// The source of the client's connection to `target`.
    ///
    /// # Errors
    /// A [`Fault::Source`] if no packet from the client's address can reach the target, or no answer
    /// would come back here. From an IPv4 loopback address to another host connect(2) reports it.
    pub fn source_towards(self, target: SocketAddr) -> Result<SocketAddr, Fault> {
        let ip = self.address.ip().to_canonical();
        let unusable = Fault::Source(ip, Errno::INVAL);
        let source = self.in_family_of(target).ok_or(unusable)?;
        let is_unusable = match ip {
            // The kernel would use the address of the interface instead.
            IpAddr::V4(v4) => self.is_from_header && is_broadcast(v4)?,
            // The kernel would send packets that nobody answers.
            IpAddr::V6(v6) if v6.is_loopback() || v6.is_unicast_link_local() => {
                leads_to_other_host(target)?
            }
            IpAddr::V6(_) => false,
        };
        match is_unusable {
            true => Err(unusable),
            false => Ok(source),
        }
    }
}

/// Whether a single host can have the address.
fn is_unicast(address: SocketAddr) -> bool {
    match (address.ip().to_canonical(), address) {
        // The kernel would replace 0.0.0.0 by one of this host's addresses.
        (IpAddr::V4(v4), _) => {
            !(v4.octets()[0] == 0 || v4.is_multicast() || v4 == Ipv4Addr::BROADCAST)
        }
        // A PROXY protocol header does not name the link of a link-local address.
        (IpAddr::V6(v6), SocketAddr::V6(scoped)) if v6.is_unicast_link_local() => {
            scoped.scope_id() != 0
        }
        (IpAddr::V6(v6), _) => !(v6.is_unspecified() || v6.is_multicast()),
    }
}

/// Has a socket connect from `source`. The connect chooses a port that is free towards its target
/// (IP_BIND_ADDRESS_NO_PORT). The client's own port would be in use if the client connects to two
/// ports that lead to the same target, or reuses its port at once.
pub fn bind(socket: impl std::os::fd::AsFd, source: SocketAddr) -> Result<(), Errno> {
    sys::set_transparent(&socket, source.is_ipv6(), true).map_err(sys::errno_of)?;
    sys::bind_without_port(&socket, source)
}

/// For connects that only ask the kernel for a route: nothing is sent there.
const ANY_PORT: u16 = 9;

/// Whether an address is the broadcast address of one of this host's networks.
///
/// # Errors
/// This host has no descriptor or memory to find out.
fn is_broadcast(ip: Ipv4Addr) -> Result<bool, Fault> {
    let address = SocketAddr::new(ip.into(), ANY_PORT);
    let socket = route_socket(ip.into()).map_err(Fault::Local)?;
    match connect(&socket, &address) {
        // Either a broadcast address, which can be allowed, or a route set to `prohibit`.
        Err(Errno::ACCESS) => {
            sockopt::set_socket_broadcast(&socket, true).map_err(Fault::Local)?;
            Ok(connect(&socket, &address).is_ok())
        }
        Err(error) => no_route(error),
        Ok(()) => Ok(false),
    }
}

/// Whether the route to an address leads to another host. This host uses the same address as the
/// source for what it sends to itself. Also false if there is no route, which the connect will report.
///
/// # Errors
/// This host has no descriptor or memory to find out.
fn leads_to_other_host(address: SocketAddr) -> Result<bool, Fault> {
    let ip = address.ip();
    if ip.is_loopback() || ip.is_unspecified() {
        return Ok(false);
    }
    let socket = route_socket(ip).map_err(Fault::Local)?;
    if let Err(error) = connect(&socket, &address) {
        return no_route(error);
    }
    let own = getsockname(&socket).map_err(Fault::Local)?;
    Ok(SocketAddr::try_from(own).is_ok_and(|own| own.ip() != ip))
}

fn no_route(error: Errno) -> Result<bool, Fault> {
    match Fault::of(error) {
        local @ Fault::Local(_) => Err(local),
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_the_clients_address_in_the_targets_family() {
        for (client, target, expected) in [
            ("192.0.2.1:5", "198.51.100.1:80", Some("192.0.2.1:0")),
            (
                "[::ffff:192.0.2.1]:5",
                "198.51.100.1:80",
                Some("192.0.2.1:0"),
            ),
            (
                "192.0.2.1:5",
                "[::ffff:198.51.100.1]:80",
                Some("[::ffff:192.0.2.1]:0"),
            ),
            (
                "[2001:db8::1]:5",
                "[2001:db8::2]:80",
                Some("[2001:db8::1]:0"),
            ),
            ("[fe80::1%3]:5", "[fe80::2%3]:80", Some("[fe80::1%3]:0")),
            ("192.0.2.1:5", "[2001:db8::2]:80", None),
            ("[2001:db8::1]:5", "198.51.100.1:80", None),
            ("[2001:db8::1]:5", "[::ffff:198.51.100.1]:80", None),
            ("0.0.0.0:5", "198.51.100.1:80", None),
            ("[::ffff:0.0.0.0]:5", "198.51.100.1:80", None),
            ("0.1.2.3:5", "198.51.100.1:80", None),
            ("224.0.0.1:5", "198.51.100.1:80", None),
            ("255.255.255.255:5", "198.51.100.1:80", None),
            ("[::]:5", "[2001:db8::2]:80", None),
            ("[ff02::1]:5", "[2001:db8::2]:80", None),
            ("[fe80::1]:5", "[fe80::2%3]:80", None),
        ] {
            let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
            let client_address = TransparentClient {
                address: address(client),
                is_from_header: true,
            };
            assert_eq!(
                client_address.in_family_of(address(target)),
                expected.map(address),
                "{client} to {target}"
            );
        }
    }

    #[test]
    fn routes_to_own_addresses_stay_on_this_host() {
        for own in ["127.0.0.1:80", "127.0.0.9:80", "[::1]:80", "[::]:80"] {
            assert_eq!(
                leads_to_other_host(own.parse().expect("an address")),
                Ok(false)
            );
        }
        assert_eq!(is_broadcast(Ipv4Addr::LOCALHOST), Ok(false));
        // The loopback network, 127.0.0.0/8, has one.
        assert_eq!(is_broadcast([127, 255, 255, 255].into()), Ok(true));
    }
}
