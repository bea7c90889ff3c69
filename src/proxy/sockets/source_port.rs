//! Influences which local port an outgoing socket gets.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;

use super::outgoing_ports;
use crate::net::sys;
use crate::util::clock::Millis;

/// The socket option that narrows the ports from which connect(2) chooses (ip(7), since Linux 6.3).
const IP_LOCAL_PORT_RANGE: libc::c_int = 51;
/// The default of `ip_local_port_range`, which is assumed if the process cannot read the real
/// value.
const USUAL_RANGE: RangeInclusive<u16> = 32_768..=60_999;
/// How long the value of `ip_local_port_range` is cached before it is read again.
const RANGE_CACHE_TIME: Duration = Duration::from_secs(1);
/// The last `1 / RESERVE_SHARE` of the local port range is reserved for health checks, name lookups
/// and other programs.
const RESERVE_SHARE: usize = 16;
/// Local ports are reserved for other uses (`RESERVE_SHARE`) only while sessions occupy more than
/// `1 / FEW_SHARE` of the port range.
const FEW_SHARE: usize = 3;

/// A cached copy of `net.ipv4.ip_local_port_range`.
#[derive(Debug, Default)]
pub struct LocalPorts(Option<(RangeInclusive<u16>, Millis)>);

impl LocalPorts {
    pub fn range(&mut self, now: Millis) -> RangeInclusive<u16> {
        self.0.take_if(|(_, until)| now >= *until);
        let read = || {
            (
                outgoing_ports::range().unwrap_or(USUAL_RANGE),
                now + RANGE_CACHE_TIME,
            )
        };
        self.0.get_or_insert_with(read).0.clone()
    }

    /// Returns whether sessions must leave `port` to others, while they occupy `in_use` ports.
    pub fn is_reserved(&mut self, port: u16, in_use: usize, now: Millis) -> bool {
        let range = self.range(now);
        in_use > range.len() / FEW_SHARE
            && range.contains(&port)
            && usize::from(range.end() - port) < range.len() / RESERVE_SHARE
    }
}

/// Binds a socket to `source`, even if this process listens on the same port. Until the socket is gone,
/// the kernel gives the port to no outgoing connection, at any address.
pub fn bind(socket: impl AsFd, source: SocketAddr) -> Result<(), Errno> {
    match rustix::net::bind(&socket, &source) {
        Err(Errno::ADDRINUSE) => {
            sockopt::set_socket_reuseport(&socket, true)?;
            let bound = rustix::net::bind(&socket, &source);
            // Clear the option, so that no second UDP socket can get the same addresses and answers.
            sockopt::set_socket_reuseport(&socket, false).and(bound)
        }
        bound => bound,
    }
}

/// Makes a TCP socket connect from `source`, and leaves the port usable for other connections. The port
/// must be within `ip_local_port_range`, or the kernel chooses another. Fails before Linux 6.3.
pub fn bind_shared(socket: impl AsFd, mut source: SocketAddr) -> Result<(), Errno> {
    let port = u32::from(source.port());
    sys::set_option(
        &socket,
        libc::IPPROTO_IP,
        IP_LOCAL_PORT_RANGE,
        [port << 16 | port],
    )
    .map_err(sys::errno_of)?;
    source.set_port(0);
    sys::bind_without_port(socket, source)
}

/// Makes connect(2) search the local ports in order. By default it first searches all ports of one parity,
/// which takes milliseconds once those are in use. Has no effect before Linux 6.8.
pub fn search_all(socket: impl AsFd) {
    // Any range on the socket has that effect. The system's range still applies.
    let _ = sys::set_option(
        socket,
        libc::IPPROTO_IP,
        IP_LOCAL_PORT_RANGE,
        [u32::from(u16::MAX) << 16],
    );
}
