//! Classifies a failed connect as the target's fault or as this host's fault.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType};

use super::address::family;

/// The cause of a failed connect. Only [`Fault::Target`] is recorded as a failure of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The target refused the connection, timed out, or is unreachable. Another group may work.
    Target(Errno),
    /// This host has run out of a resource, such as file descriptors or memory.
    Local(Errno),
    /// This host has no free local port for a connection to the target. Contains the source
    /// address, or `None` if the kernel chose the source.
    NoPort(Option<IpAddr>),
    /// This source address does not belong to this host, or cannot reach the target. The address
    /// comes from `bind_source` or `movable_addresses`, or is the client's address if the group is
    /// transparent.
    Source(IpAddr, Errno),
}

impl Fault {
    /// Classifies an error of `socket(2)` or `connect(2)`.
    pub fn of(error: Errno) -> Fault {
        match error {
            Errno::MFILE
            | Errno::NFILE
            | Errno::NOBUFS
            | Errno::NOMEM
            | Errno::ADDRINUSE
            | Errno::AGAIN => Fault::Local(error),
            Errno::ADDRNOTAVAIL => Fault::NoPort(None),
            // Blame the target for all other errors. This includes packet filters and routes set to
            // blackhole, unreachable or prohibit, because they block only this target.
            _ => Fault::Target(error),
        }
    }

    /// Classifies an error of `connect(2)` on a socket that was explicitly bound to `source`.
    pub fn of_connect_from(source: IpAddr, error: Errno) -> Fault {
        match error {
            Errno::ADDRNOTAVAIL => Fault::NoPort(Some(source)),
            // The source cannot reach the target, such as a loopback source and a remote target.
            Errno::INVAL => Fault::Source(source, error),
            // A link-local source binds the socket to one link, and the target is on another link.
            Errno::NETUNREACH if is_link_local(source) => Fault::Source(source, error),
            _ => Fault::of(error),
        }
    }

    /// Turns `NoPort(None)` into an unreachable target if this host has no address that can reach
    /// `target`, such as an IPv6 target on a host without IPv6. The kernel reports EADDRNOTAVAIL
    /// both for that case and for a lack of ports.
    pub fn towards(self, target: SocketAddr) -> Fault {
        match self {
            Fault::NoPort(None) if !has_source_towards(target) => Fault::Target(Errno::NETUNREACH),
            fault => fault,
        }
    }

    /// Returns the error number of the failed system call.
    pub fn errno(self) -> Errno {
        match self {
            Fault::Target(error) | Fault::Local(error) | Fault::Source(_, error) => error,
            Fault::NoPort(_) => Errno::ADDRNOTAVAIL,
        }
    }
}

/// Creates a UDP socket of the address family of `ip`, for route look-ups. Connecting this socket
/// finds the route and the source address without sending anything (udp(7)).
pub fn route_socket(ip: IpAddr) -> Result<OwnedFd, Errno> {
    rustix::net::socket_with(family(ip), SocketType::DGRAM, SocketFlags::CLOEXEC, None)
}

/// Returns whether this host has a source address that can reach the target.
fn has_source_towards(target: SocketAddr) -> bool {
    let connected =
        route_socket(target.ip()).and_then(|socket| rustix::net::connect(&socket, &target));
    connected != Err(Errno::ADDRNOTAVAIL)
}

pub(crate) fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

/// Returns whether a socket is connected to itself. This happens if the socket's local port equals
/// the target's port and nothing listens there (simultaneous open, RFC 9293 section 3.5). Set
/// `has_source` if the socket was explicitly bound to a source address.
pub fn is_connected_to_itself(socket: impl AsFd, target: SocketAddr, has_source: bool) -> bool {
    const LOWEST_EPHEMERAL_PORT: u16 = 1024; // the lowest possible in ip_local_port_range
    target.port() >= LOWEST_EPHEMERAL_PORT
        && (has_source || may_be_this_host(target))
        && rustix::net::getsockname(socket)
            .is_ok_and(|own| SocketAddr::try_from(own).is_ok_and(|own| own == target))
}

/// Returns whether the kernel could choose the target's own IP address as the source address. This
/// cheap test saves a `getsockname` call for most loopback targets.
fn may_be_this_host(target: SocketAddr) -> bool {
    match target {
        // The kernel uses 127.0.0.1 as the source for all of 127.0.0.0/8.
        SocketAddr::V4(v4) if v4.ip().is_loopback() => v4.ip().octets() == [127, 0, 0, 1],
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_port_is_this_hosts_fault_only_if_the_target_can_be_reached() {
        let here: SocketAddr = "127.0.0.1:80".parse().expect("an address");
        let no_port = Fault::NoPort(None);
        assert_eq!(no_port.towards(here), no_port);
        let refused = Fault::Target(Errno::CONNREFUSED);
        assert_eq!(refused.towards(here), refused);
    }

    #[test]
    fn a_lack_of_resources_is_never_the_targets_fault() {
        let source = "192.0.2.1".parse().expect("an IP");
        for error in [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM] {
            assert_eq!(Fault::of(error), Fault::Local(error));
            assert_eq!(Fault::of_connect_from(source, error), Fault::Local(error));
        }
        let no_port = Errno::ADDRNOTAVAIL;
        assert_eq!(Fault::of(no_port), Fault::NoPort(None));
        assert_eq!(
            Fault::of_connect_from(source, no_port),
            Fault::NoPort(Some(source))
        );
        let unusable = Fault::Source(source, Errno::INVAL);
        assert_eq!(Fault::of_connect_from(source, Errno::INVAL), unusable);
        let out_of_reach = Errno::NETUNREACH;
        assert_eq!(
            Fault::of_connect_from(source, out_of_reach),
            Fault::Target(out_of_reach)
        );
        let of_a_link = "fe80::1".parse().expect("an IP");
        assert_eq!(
            Fault::of_connect_from(of_a_link, out_of_reach),
            Fault::Source(of_a_link, out_of_reach)
        );
        for error in [
            Errno::ACCESS,
            Errno::INVAL,
            Errno::CONNREFUSED,
            Errno::TIMEDOUT,
            Errno::HOSTUNREACH,
            Errno::NETUNREACH,
        ] {
            assert_eq!(Fault::of(error), Fault::Target(error));
        }
    }
}
