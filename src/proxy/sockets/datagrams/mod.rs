//! Receives and sends many datagrams with one system call (`recvmmsg(2)`, `sendmmsg(2)`).
//!
//! In addition, datagrams of equal size from one sender pass through the kernel as one packet,
//! which is split as late as possible (UDP_GRO and UDP_SEGMENT, udp(7)). This saves far more CPU
//! time than batching the system calls does.

mod control; // writes and parses control messages (cmsg(3))
mod receive;
mod send;

use std::io;
use std::os::fd::OwnedFd;

use libc::{c_int, mmsghdr};
use rustix::io::Errno;

use crate::net::sys;

pub use receive::{Packet, Receiver};
pub use send::{Path, Sender, Sent};

/// The maximum number of packets that one system call receives or sends.
pub const BATCH: usize = 64;
/// The largest UDP payload, in bytes, that both IPv4 and IPv6 can carry.
pub const MAX_PAYLOAD: usize = 65_507;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Datagram<'a> {
    pub bytes: &'a [u8],
    /// The DSCP and ECN bits from the datagram's IP header.
    pub traffic_class: u8,
}

/// Enlarges a new socket's receive buffer for bursts, up to `net.core.rmem_max`, and enables
/// UDP_GRO. Errors are ignored, because the socket works without either.
pub fn prepare(socket: &OwnedFd, buffer_bytes: usize) {
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, buffer_bytes);
    let _ = sys::set_int(socket, libc::SOL_UDP, libc::UDP_GRO, 1);
}

/// Makes a socket report ICMP errors and the traffic class of each datagram. The errors must then
/// be read with [`Receiver::receive_errors`].
///
/// In an upgrade, the new process calls this only once the old process can no longer take the
/// socket back, because the old process may not read such errors.
pub fn report_details(socket: &OwnedFd, is_ipv6: bool) {
    sys::report_icmp_errors(socket, is_ipv6);
    let _ = sys::set_int(socket, libc::IPPROTO_IP, libc::IP_RECVTOS, 1);
    if is_ipv6 {
        let _ = sys::set_int(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS, 1);
    }
}

fn empty_header() -> mmsghdr {
    // SAFETY: `mmsghdr` contains only integers and raw pointers, for which all-zero bytes are
    // valid.
    unsafe { std::mem::zeroed() }
}

fn result_of(count: c_int) -> Result<usize, Errno> {
    usize::try_from(count).map_err(|_| sys::errno_of(io::Error::last_os_error()))
}
