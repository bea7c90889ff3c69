//! Receives and sends many datagrams with one system call (`recvmmsg(2)`, `sendmmsg(2)`).
//!
//! Datagrams of one size from one sender also travel through the kernel as one packet, which is cut
//! into segments as late as possible (UDP_GRO and UDP_SEGMENT, udp(7)). That saves far more than the
//! system calls do.

mod control; // control messages
mod receive;
mod send;

use std::io;
use std::os::fd::OwnedFd;

use libc::{c_int, mmsghdr};
use rustix::io::Errno;

use crate::net::sys;

pub use receive::{Packet, Receiver};
pub use send::{Path, Sender, Sent};

/// Packets that one call receives.
pub const BATCH: usize = 64;
/// The largest payload that both IP families can carry.
pub const MAX_PAYLOAD: usize = 65_507;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Datagram<'a> {
    pub bytes: &'a [u8],
    /// DSCP and ECN of its IP header.
    pub traffic_class: u8,
}

/// Gives a new socket room for bursts, as far as `net.core.rmem_max` allows, and lets it receive
/// several datagrams as one packet. It works without either.
pub fn prepare(socket: &OwnedFd, buffer_bytes: usize) {
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, buffer_bytes);
    let _ = sys::set_int(socket, libc::SOL_UDP, libc::UDP_GRO, 1);
}

/// Makes a socket report the traffic class of each datagram, and ICMP errors. Those have to be read
/// ([`Receiver::receive_errors`]), so an upgrade does this only after its commit.
pub fn report_details(socket: &OwnedFd, is_ipv6: bool) {
    sys::report_icmp_errors(socket, is_ipv6);
    let _ = sys::set_int(socket, libc::IPPROTO_IP, libc::IP_RECVTOS, 1);
    if is_ipv6 {
        let _ = sys::set_int(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS, 1);
    }
}

fn empty_header() -> mmsghdr {
    // SAFETY: it holds numbers and raw pointers only, for which zero is a value.
    unsafe { std::mem::zeroed() }
}

fn result_of(count: c_int) -> Result<usize, Errno> {
    usize::try_from(count).map_err(|_| sys::errno_of(io::Error::last_os_error()))
}
