//! System calls that the standard library does not offer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::sys::socket::SockaddrStorage;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// Returns how many bytes in the socket's send queue the peer has not acknowledged yet (`SIOCOUTQ`,
/// tcp(7)).
pub fn unsent_bytes(socket: impl AsFd) -> io::Result<u32> {
    let mut count: libc::c_int = 0;
    // SAFETY: TIOCOUTQ (the same number as SIOCOUTQ) writes one int to the pointer, which is
    // valid for the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(count.unsigned_abs())
    }
}

/// Returns which of the `wanted` events the socket has now, and whether it has an error or is closed.
/// Does not wait, and leaves the error pending.
pub(crate) fn pending_events(socket: impl AsFd, wanted: PollFlags) -> io::Result<PollFlags> {
    let mut polled = [PollFd::new(&socket, wanted)];
    poll(&mut polled, Some(&Timespec::default()))?;
    Ok(polled[0].revents())
}

/// The kernel's information on whether a TCP connection's peer still responds (TCP_INFO, tcp(7)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerState {
    /// Whether some outgoing data or the FIN is still unsent or not yet acknowledged by the peer.
    pub has_unacknowledged: bool,
    /// Number of retransmissions and window probes sent since the peer's last segment. Any segment
    /// resets the count, even one that announces a closed window.
    pub unanswered: u32,
    /// Time since the last TCP segment arrived from the peer.
    pub silent: Duration,
}

impl From<&libc::tcp_info> for PeerState {
    fn from(info: &libc::tcp_info) -> PeerState {
        let silent_ms = info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv);
        PeerState {
            has_unacknowledged: info.tcpi_unacked > 0 || info.tcpi_notsent_bytes > 0,
            unanswered: u32::from(info.tcpi_retransmits) + u32::from(info.tcpi_probes),
            silent: Duration::from_millis(u64::from(silent_ms)),
        }
    }
}

pub(crate) fn tcp_info(socket: impl AsFd) -> io::Result<libc::tcp_info> {
    get_option(socket, libc::IPPROTO_TCP, libc::TCP_INFO)
}

/// A type that can be the value of a socket option. It consists only of integers and raw pointers.
///
/// # Safety
/// Every bit pattern must be a valid value of the type.
pub(crate) unsafe trait OptionValue: Sized {}

// SAFETY: every bit pattern is a valid integer.
unsafe impl OptionValue for libc::c_int {}
// SAFETY: every bit pattern is a valid array of integers.
unsafe impl<const N: usize> OptionValue for [u32; N] {}
// SAFETY: the struct contains only integers, for which every bit pattern is valid.
unsafe impl OptionValue for libc::tcp_info {}
// SAFETY: the struct contains an integer and a raw pointer, for which every bit pattern is valid.
unsafe impl OptionValue for libc::sock_fprog {}

/// Reads a socket option. If an older kernel fills only a part of the value, the rest is zero.
pub(crate) fn get_option<T: OptionValue>(
    socket: impl AsFd,
    level: libc::c_int,
    option: libc::c_int,
) -> io::Result<T> {
    // SAFETY: `OptionValue` guarantees that every bit pattern, including all zeros, is a valid `T`.
    let mut value: T = unsafe { std::mem::zeroed() };
    let socket = socket.as_fd().as_raw_fd();
    let mut length = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes, which is the size of `value`.
    let result = unsafe {
        libc::getsockopt(
            socket,
            level,
            option,
            (&raw mut value).cast(),
            &raw mut length,
        )
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(value)
}

/// Returns how many connections wait in a listener's accept queue, or 0 if the kernel does not
/// report the number.
pub fn queued_connections(listener: impl AsFd) -> usize {
    tcp_info(listener).map_or(0, |info| info.tcpi_unacked as usize)
}

/// Makes a TCP socket silently drop segments whose TTL or hop limit is below `hops` (IP_MINTTL,
/// IPV6_MINHOPCOUNT; RFC 5082). A value of 0 removes the limit.
///
/// On a listener, the limit does not affect handshakes in progress, except with SYN cookies.
/// Accepted connections inherit the limit.
pub fn require_hops_left(socket: impl AsFd, hops: u8) -> io::Result<()> {
    const IPV6_MINHOPCOUNT: libc::c_int = 73; // linux/in6.h; libc has no name for it
    let set = |level, option| set_int(&socket, level, option, libc::c_int::from(hops));
    // Set the IPv4 option on every socket, because an IPv6 socket may have IPv4 connections.
    set(libc::IPPROTO_IP, libc::IP_MINTTL)?;
    match set(libc::IPPROTO_IPV6, IPV6_MINHOPCOUNT) {
        // IPv4 sockets lack the IPv6 option
        Err(error) if error.raw_os_error() == Some(libc::ENOPROTOOPT) => Ok(()),
        done => done,
    }
}

/// Lets a socket use addresses of other hosts: connect from them, or accept connections to them
/// (IP_TRANSPARENT, ip(7); IPV6_TRANSPARENT). Turning it on requires CAP_NET_ADMIN or CAP_NET_RAW.
pub fn set_transparent(socket: impl AsFd, is_ipv6: bool, on: bool) -> io::Result<()> {
    let (level, option) = match is_ipv6 {
        true => (libc::IPPROTO_IPV6, libc::IPV6_TRANSPARENT),
        false => (libc::IPPROTO_IP, libc::IP_TRANSPARENT),
    };
    set_int(socket, level, option, libc::c_int::from(on))
}

/// Binds a socket to an address with port 0, without reserving a port (IP_BIND_ADDRESS_NO_PORT,
/// ip(7); also for IPv6). connect(2) later chooses the port, and may reuse a port that is in use
/// for other destinations.
pub fn bind_without_port(socket: impl AsFd, address: SocketAddr) -> Result<(), Errno> {
    let socket = socket.as_fd();
    set_int(socket, libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1).map_err(errno_of)?;
    rustix::net::bind(socket, &address)
}

/// Makes a UDP socket report all ICMP errors, each with the datagram that caused it (IP_RECVERR,
/// ip(7)). Without this option, a connected socket misses "host unreachable", and an unconnected
/// socket misses all ICMP errors.
pub(crate) fn report_icmp_errors(socket: impl AsFd, is_ipv6: bool) {
    // Ignore the results, because neither option can fail on a UDP socket. An IPv6 socket needs the
    // IPv4 option too, as it may have IPv4 peers.
    let _ = set_int(&socket, libc::IPPROTO_IP, libc::IP_RECVERR, 1);
    if is_ipv6 {
        let _ = set_int(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVERR, 1);
    }
}

/// Returns the error number of a failed system call, or EIO if the error has no number.
pub fn errno_of(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

/// Sets a socket option that is an int.
pub fn set_int(
    socket: impl AsFd,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    set_option(socket, level, option, value)
}

pub(crate) fn set_option<T: OptionValue>(
    socket: impl AsFd,
    level: libc::c_int,
    option: libc::c_int,
    value: T,
) -> io::Result<()> {
    // SAFETY: the value lives for the call, and the kernel only reads it.
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            level,
            option,
            (&raw const value).cast(),
            size_of_val(&value) as libc::socklen_t,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the IP addresses of all interfaces of this host.
pub fn interface_addresses() -> io::Result<Vec<IpAddr>> {
    Ok(interface_networks()?.into_iter().map(|it| it.0).collect())
}

/// Returns the IP addresses of all interfaces of this host, each with its network's prefix length.
pub(crate) fn interface_networks() -> io::Result<Vec<(IpAddr, u8)>> {
    let networks = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let prefix = ip_of(interface.netmask).map_or(0, |mask| match mask {
            IpAddr::V4(it) => it.to_bits().count_ones(),
            IpAddr::V6(it) => it.to_bits().count_ones(),
        });
        Some((ip_of(interface.address)?, prefix as u8))
    });
    Ok(networks.collect())
}

/// Returns an interface's address or netmask as an IP address, if it is one.
pub(crate) fn ip_of(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let ipv4 = address?.as_sockaddr_in().map(|it| it.ip().into());
    ipv4.or_else(|| Some(address?.as_sockaddr_in6()?.ip().into()))
}

pub(crate) fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Sets close-on-exec on all descriptors except stdin, stdout and stderr, so that programs started
/// by this process do not inherit them. Descriptors that this process opens have the flag already,
/// but inherited descriptors do not.
pub(crate) fn close_descriptors_at_exec() {
    // SAFETY: with CLOSE_RANGE_CLOEXEC, close_range(2) closes nothing and touches no memory.
    let result = unsafe {
        libc::syscall(
            libc::SYS_close_range,
            3,
            u32::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    };
    if result != 0 {
        // Linux before 5.11 lacks CLOSE_RANGE_CLOEXEC, so set the flag one by one. The first 1024
        // are enough, because inherited descriptors have low numbers.
        for descriptor in 3..1024 {
            // SAFETY: F_SETFD only sets a flag, and fails harmlessly if the descriptor is not open.
            unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
}

/// Returns the PID of a child process that has exited, without reaping the child. Uses libc because
/// rustix's `waitid` does not return the PID.
pub(crate) fn ended_child() -> Option<rustix::process::Pid> {
    let only_look = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
    // SAFETY: zeros are a valid `siginfo_t`, and waitid(2) writes only to that struct. The PID
    // stays zero if the call fails or no child has ended.
    let id = unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::waitid(libc::P_ALL, 0, &raw mut info, only_look);
        info.si_pid()
    };
    rustix::process::Pid::from_raw(id)
}
