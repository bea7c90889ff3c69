//! Transparent proxying: targets see the client's own address (`groups.N.transparent`), and
//! listeners accept connections to addresses of other hosts (`transparent_listen`).
//!
//! Both features use the socket option IP_TRANSPARENT (ip(7)). They also need routing that delivers
//! packets for addresses of other hosts to this host; see docs/TRANSPARENT.md.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;

use rustix::io::Errno;
use rustix::net::{connect, getsockname, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

use super::source_port;
use crate::config::ProcessSettings;
use crate::net::fault::{Fault, route_socket};
use crate::net::sys;

/// The reason why this process cannot create the transparent sockets that a configuration needs.
#[derive(Debug, thiserror::Error)]
pub enum TransparentError {
    /// The process has neither CAP_NET_ADMIN nor CAP_NET_RAW.
    #[error(
        "{setting} = true needs the capability CAP_NET_ADMIN or CAP_NET_RAW, which this process \
         does not have; the service gets it by the drop-in \
         /usr/share/doc/tcpffee/examples/transparent.conf and a restart"
    )]
    Forbidden {
        /// The first setting in the configuration that needs transparent sockets.
        setting: String,
    },
    /// Creating a transparent socket failed with some other system error.
    #[error("{setting} = true: this system has no transparent sockets: {source}")]
    Unavailable {
        /// The first setting in the configuration that needs transparent sockets.
        setting: String,
        /// The error that the system call returned.
        source: io::Error,
    },
}

/// Checks that this process can create transparent sockets, if the configuration needs them. One
/// IPv4 test socket is enough, because IPv6 needs the same capability.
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

/// The address of a client, for use as the source of the connection to a `transparent` target.
#[derive(Clone, Copy, Debug)]
pub struct TransparentClient {
    pub address: SocketAddr,
    /// Whether the address comes from a PROXY protocol header. Such an address may be invalid,
    /// because no packet has actually arrived from it.
    pub is_from_header: bool,
}

impl TransparentClient {
    /// Returns the client's address and port in the IP family of `target`. Returns `None` if
    /// the families differ, or the address is not a unicast address.
    pub fn in_family_of(self, target: SocketAddr) -> Option<SocketAddr> {
        let ip = self.address.ip().to_canonical();
        if !is_unicast(self.address) {
            return None;
        }
        match (ip, target, target.ip().to_canonical()) {
            (IpAddr::V4(_), SocketAddr::V4(_), _) => Some(SocketAddr::new(ip, self.address.port())),
            // The target is an IPv4-mapped IPv6 address, so map the client's address too.
            (IpAddr::V4(v4), SocketAddr::V6(_), IpAddr::V4(_)) => Some(SocketAddr::new(
                v4.to_ipv6_mapped().into(),
                self.address.port(),
            )),
            (IpAddr::V6(_), SocketAddr::V6(_), IpAddr::V6(_)) => {
                Some(self.address) // keeps the scope id of a link-local address
            }
            _ => None,
        }
    }

    /// Returns the source address for this client's connection to `target`.
    ///
    /// # Errors
    /// Returns [`Fault::Source`] if no packet from the client's address can reach the target, or no
    /// reply would return to this host. An IPv4 loopback source with a remote target is not
    /// detected here, because connect(2) reports it.
    pub fn source_towards(self, target: SocketAddr) -> Result<SocketAddr, Fault> {
        let ip = self.address.ip().to_canonical();
        let unusable = Fault::Source(ip, Errno::INVAL);
        let source = self.in_family_of(target).ok_or(unusable)?;
        let is_unusable = match ip {
            // Reject a broadcast address as the source, because the kernel would silently use the
            // interface's address instead.
            IpAddr::V4(v4) => self.is_from_header && is_broadcast(v4)?,
            // Reject a loopback or link-local source for a remote target, because the kernel would
            // send packets that get no reply.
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

/// Returns whether the address identifies a single host, so that it can be the source of a
/// connection.
fn is_unicast(address: SocketAddr) -> bool {
    match (address.ip().to_canonical(), address) {
        // Exclude 0.0.0.0/8 too: the kernel would replace 0.0.0.0 with one of this host's
        // addresses.
        (IpAddr::V4(v4), _) => {
            !(v4.octets()[0] == 0 || v4.is_multicast() || v4 == Ipv4Addr::BROADCAST)
        }
        // A link-local address needs a scope id, which an address from a PROXY protocol header
        // lacks.
        (IpAddr::V6(v6), SocketAddr::V6(scoped)) if v6.is_unicast_link_local() => {
            scoped.scope_id() != 0
        }
        (IpAddr::V6(v6), _) => !(v6.is_unspecified() || v6.is_multicast()),
    }
}

/// Binds a socket to the client's address `source`. With port 0, the later connect chooses a free port.
pub fn bind(socket: impl AsFd, source: SocketAddr) -> Result<(), Errno> {
    sys::set_transparent(&socket, source.is_ipv6(), true).map_err(sys::errno_of)?;
    match source.port() {
        0 => sys::bind_without_port(&socket, source),
        _ => source_port::bind(&socket, source),
    }
}

/// An arbitrary port for UDP connects that only look up a route. No packet is sent to it.
const ANY_PORT: u16 = 9;

/// Returns whether `ip` is the broadcast address of one of this host's networks.
///
/// # Errors
/// Fails if this host lacks the descriptor or memory for the check.
fn is_broadcast(ip: Ipv4Addr) -> Result<bool, Fault> {
    let address = SocketAddr::new(ip.into(), ANY_PORT);
    let socket = route_socket(ip.into()).map_err(Fault::Local)?;
    match connect(&socket, &address) {
        // EACCES means either a broadcast address or a `prohibit` route. Only the connect to a
        // broadcast address succeeds once SO_BROADCAST is set.
        Err(Errno::ACCESS) => {
            sockopt::set_socket_broadcast(&socket, true).map_err(Fault::Local)?;
            Ok(connect(&socket, &address).is_ok())
        }
        Err(error) => no_route(error),
        Ok(()) => Ok(false),
    }
}

/// Returns whether the route to `address` leads to another host. For a local address, the kernel
/// chooses that same address as the source, which is how it is recognised. Also returns false if
/// there is no route; the real connect will report that.
///
/// # Errors
/// Fails if this host lacks the descriptor or memory for the check.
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
            ("192.0.2.1:5", "198.51.100.1:80", Some("192.0.2.1:5")),
            (
                "[::ffff:192.0.2.1]:5",
                "198.51.100.1:80",
                Some("192.0.2.1:5"),
            ),
            (
                "192.0.2.1:5",
                "[::ffff:198.51.100.1]:80",
                Some("[::ffff:192.0.2.1]:5"),
            ),
            (
                "[2001:db8::1]:5",
                "[2001:db8::2]:80",
                Some("[2001:db8::1]:5"),
            ),
            ("[fe80::1%3]:5", "[fe80::2%3]:80", Some("[fe80::1%3]:5")),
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
        // The loopback network 127.0.0.0/8 has a broadcast address too.
        assert_eq!(is_broadcast([127, 255, 255, 255].into()), Ok(true));
    }
}
