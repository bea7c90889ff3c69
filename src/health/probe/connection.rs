//! The connection of a health check, to an IP address or a Unix socket. It uses `bind_source` if
//! that is set.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, Shutdown, SocketAddrUnix, SocketFlags, SocketType,
    getsockname,
};

use crate::config::{Protocol, UnixPath};
use crate::net::address::{Endpoint, family};
use crate::net::bind_source::{self, SourceAddresses, SourceWatch};
use crate::net::fault::{Fault, is_connected_to_itself};
use crate::net::proxy_protocol::Addresses;
use crate::net::sys;
use crate::util::clock::Clock;

use super::{Deadline, Failure, MAX_ANSWER_BYTES, NotRun, Outcome};

/// A check's connected stream socket or UDP socket. Every blocking method takes a deadline.
#[derive(Debug)]
pub(super) struct Connection {
    socket: OwnedFd,
    pub protocol: Protocol,
    /// The target's address, or `None` for a Unix socket.
    target: Option<SocketAddr>,
    has_received: AtomicBool,
}

impl Connection {
    /// Connects within `timeout`, from one of the `sources` (`bind_source`) if there are any.
    /// `runs` counts the check's connects, so that they rotate through the source addresses.
    /// Sets `source_watch` to a watch of the chosen source, even if the connect fails.
    ///
    /// # Errors
    /// If the connect fails, returns the resulting outcome of the check.
    pub fn open(
        endpoint: &Endpoint,
        protocol: Protocol,
        (clock, timeout): (Clock, Duration),
        sources: &SourceAddresses,
        runs: &AtomicUsize,
        source_watch: &mut Option<SourceWatch>,
    ) -> Result<Connection, Outcome> {
        let deadline = Deadline::after(clock, timeout);
        let (connected, target) = match endpoint {
            Endpoint::Unix(path) => (to_unix(path, deadline), None),
            Endpoint::Ip(address) => {
                let turn = runs.fetch_add(1, Ordering::Relaxed);
                let has_sources = !sources.towards(*address).is_empty();
                let connect = |source: Option<IpAddr>| {
                    *source_watch = source.filter(|_| has_sources).map(SourceWatch::begin);
                    to_ip(*address, protocol, deadline, source)
                };
                (sources.connect(*address, turn, connect), Some(*address))
            }
        };
        match connected {
            Ok(socket) => Ok(Connection {
                socket,
                protocol,
                target,
                has_received: AtomicBool::new(false),
            }),
            Err(fault) => Err(outcome_of(fault, timeout)),
        }
    }

    /// Resets a TCP connection before the server's program can accept it.
    ///
    /// A plain TCP check needs only the SYN-ACK of the server's kernel. This side delays the final
    /// ACK by 200 ms (see [`begin_connect`]), so the reset arrives first and the handshake never
    /// completes. Otherwise MySQL and other servers would count the connection as a failed login,
    /// and block this host's address.
    ///
    /// A Unix socket has no handshake, so its server does see the check.
    pub fn abort(self) {
        if self.target.is_some() {
            // Ignore an error: the server then sees a normal close, and the check has still passed.
            let _ = sockopt::set_socket_linger(&self.socket, Some(Duration::ZERO));
        }
    }

    /// Sends the delayed final ACK of the TCP handshake now, so that a server that sends first can
    /// begin.
    pub fn complete_handshake(&self) {
        if self.protocol == Protocol::Tcp && self.target.is_some() {
            let _ = sockopt::set_tcp_quickack(&self.socket, true);
        }
    }

    /// Shuts down the sending side of the connection. An error, such as after a reset by the
    /// server, is ignored.
    pub fn finish_sending(&self) {
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Write);
    }

    /// Discards incoming data until the server closes the connection. Closing with unread data
    /// would reset the connection, which servers log as an error. Gives up after
    /// `MAX_ANSWER_BYTES`, half of the remaining time, or one second, whichever comes first.
    pub fn wait_for_close(&self, deadline: Deadline) {
        let (deadline, mut buffer, mut total) = (deadline.halfway(), [0; 4096], 0);
        while total < MAX_ANSWER_BYTES
            && let Ok(count @ 1..) = self.receive(&mut buffer, deadline)
        {
            total += count;
        }
    }

    pub fn has_received(&self) -> bool {
        self.has_received.load(Ordering::Relaxed)
    }

    /// Returns whether a sent datagram is still queued on this host, as happens while ARP resolves
    /// the next hop.
    pub fn has_unsent(&self) -> bool {
        sys::unsent_bytes(&self.socket).is_ok_and(|bytes| bytes > 0)
    }

    /// Returns the addresses of both ends of the connection. For a Unix socket, returns the
    /// loopback address for both ends.
    pub fn ends(&self) -> Addresses {
        const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 65_535);
        let own = getsockname(&self.socket).ok();
        let own = own.and_then(|own| SocketAddr::try_from(own).ok());
        match (own, self.target) {
            (Some(own), Some(target)) => Addresses::new(own, target),
            _ => Addresses::new(LOCAL, LOCAL),
        }
    }

    /// Sends all bytes, with a single system call if the socket's buffer has room. Over UDP the
    /// bytes form one datagram, which may be empty.
    ///
    /// # Errors
    /// Returns `TIMEDOUT` if not all bytes could be sent by the deadline, and otherwise the
    /// system's error.
    pub fn send(&self, mut bytes: &[u8], deadline: Deadline) -> Result<(), Errno> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        while !bytes.is_empty() || self.protocol == Protocol::Udp {
            match rustix::net::send(&self.socket, bytes, flags) {
                Ok(count) if count == bytes.len() => break,
                Ok(count) => bytes = &bytes[count..],
                Err(Errno::AGAIN) => wait(&self.socket, PollFlags::OUT, deadline)?,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits for data, reads it into `buffer`, and returns its length. Returns 0 at the end of the
    /// stream, and for an empty datagram.
    ///
    /// # Errors
    /// Returns `TIMEDOUT` if nothing has arrived by the deadline, and otherwise the system's error.
    pub fn receive(&self, buffer: &mut [u8], deadline: Deadline) -> Result<usize, Errno> {
        loop {
            // Wait before reading, because an answer has hardly ever arrived already.
            wait(&self.socket, PollFlags::IN, deadline)?;
            match rustix::net::recv(&self.socket, &mut *buffer, RecvFlags::DONTWAIT) {
                Ok((count, _)) => {
                    self.has_received.store(true, Ordering::Relaxed);
                    return Ok(count);
                }
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Waits until the socket has one of the `events`, an error, or the end of the stream. The caller's
/// next call on the socket reports which.
///
/// An event that has already happened is accepted even after the deadline, because this process may
/// have been late rather than the target.
fn wait(socket: &OwnedFd, events: PollFlags, deadline: Deadline) -> Result<(), Errno> {
    loop {
        let left = deadline.left();
        let timeout = Timespec::try_from(left).map_err(|_| Errno::INVAL)?;
        match poll(&mut [PollFd::new(socket, events)], Some(&timeout)) {
            Ok(0) if left.is_zero() => return Err(Errno::TIMEDOUT),
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Connects to an IP address, from the `source` address if that is given.
fn to_ip(
    address: SocketAddr,
    protocol: Protocol,
    deadline: Deadline,
    source: Option<IpAddr>,
) -> Result<OwnedFd, Fault> {
    let socket = begin_connect(address, protocol, source)?;
    if protocol == Protocol::Tcp {
        await_connect(&socket, deadline).map_err(|error| fault_of(error, source))?;
    }
    not_itself(socket, address, source.is_some())
}

/// Opens a non-blocking socket and starts connecting it. A blocking socket with a timeout is not
/// used, because the kernel's coarse timer would make a thousand checks time out at the same tick.
pub(super) fn begin_connect(
    address: SocketAddr,
    protocol: Protocol,
    source: Option<IpAddr>,
) -> Result<OwnedFd, Fault> {
    let kind = match protocol {
        Protocol::Tcp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
    };
    let socket = open_socket(family(address.ip()), kind, SocketFlags::NONBLOCK)?;
    if protocol == Protocol::Tcp {
        sockopt::set_tcp_nodelay(&socket, true).map_err(Fault::Local)?;
        // Delay the final ACK of the handshake until this side sends a request or a reset (see
        // `Connection::abort`). If setting this option fails, the check still works, but the
        // server's program sees the connection.
        let _ = sockopt::set_tcp_quickack(&socket, false);
    } else {
        sys::report_icmp_errors(&socket, address.is_ipv6());
    }
    if let Some(source) = source {
        bind_source::bind_if_held(&socket, source)?;
    }
    let begun = rustix::net::connect(&socket, &address);
    if protocol == Protocol::Tcp {
        // Allow a listener on this host to bind this socket's local port, even in TIME_WAIT
        // (socket(7)). The kernel has already chosen the port, so the option does not affect that
        // choice.
        let _ = sockopt::set_socket_reuseaddr(&socket, true);
    }
    match begun {
        Ok(()) | Err(Errno::INPROGRESS | Errno::INTR) => Ok(socket),
        Err(error) => Err(fault_of(error, source)),
    }
}

fn fault_of(error: Errno, source: Option<IpAddr>) -> Fault {
    source.map_or(Fault::of(error), |source| {
        Fault::of_connect_from(source, error)
    })
}

fn to_unix(path: &UnixPath, deadline: Deadline) -> Result<OwnedFd, Fault> {
    let address = SocketAddrUnix::new(path.path()).map_err(Fault::of)?;
    let socket = open_socket(
        AddressFamily::UNIX,
        SocketType::STREAM,
        SocketFlags::empty(),
    )?;
    match connect_to_unix(&socket, &address, deadline) {
        Ok(()) => Ok(socket),
        // The listener's backlog stayed full until the deadline, so report a timeout.
        Err(Errno::AGAIN) => Err(Fault::Target(Errno::TIMEDOUT)),
        Err(error) => Err(Fault::of(error)),
    }
}

fn open_socket(
    family: AddressFamily,
    kind: SocketType,
    flags: SocketFlags,
) -> Result<OwnedFd, Fault> {
    let flags = flags | SocketFlags::CLOEXEC;
    rustix::net::socket_with(family, kind, flags, None).map_err(Fault::of)
}

/// Waits until a non-blocking TCP connect has succeeded or failed.
pub(super) fn await_connect(socket: &OwnedFd, deadline: Deadline) -> Result<(), Errno> {
    wait(socket, PollFlags::OUT, deadline)?;
    match sockopt::socket_error(socket)? {
        // Treat a reset as a successful connect: it came after the handshake, because a reset
        // during the handshake is reported as a refusal.
        Err(Errno::CONNRESET | Errno::PIPE) => Ok(()),
        settled => settled,
    }
}

/// Connects a blocking Unix socket, and fails with `AGAIN` at the deadline.
///
/// The connect blocks while the listener's backlog is full, and poll(2) cannot report when the
/// backlog has room. So `SO_SNDTIMEO` limits the wait (socket(7)).
fn connect_to_unix(
    socket: &OwnedFd,
    address: &SocketAddrUnix,
    deadline: Deadline,
) -> Result<(), Errno> {
    loop {
        let left = deadline.left();
        if left.is_zero() {
            return Err(Errno::AGAIN);
        }
        sockopt::set_socket_timeout(socket, Timeout::Send, Some(left))?;
        match rustix::net::connect(socket, address) {
            // Try again, and let the loop check the deadline. A pause of this process postpones the
            // deadline, so the socket's timeout may have expired too early.
            Err(Errno::INTR | Errno::AGAIN) => {}
            settled => return settled,
        }
    }
}

/// Returns the socket unless it has connected to itself. A self-connection is reported as a
/// refusal, because it shows that nothing listens at the address.
pub(super) fn not_itself(
    socket: OwnedFd,
    address: SocketAddr,
    is_bound: bool,
) -> Result<OwnedFd, Fault> {
    match is_connected_to_itself(&socket, address, is_bound) {
        true => Err(Fault::Target(Errno::CONNREFUSED)),
        false => Ok(socket),
    }
}

/// Converts a failed connect into the outcome of the check.
pub(super) fn outcome_of(fault: Fault, timeout: Duration) -> Outcome {
    match fault {
        Fault::NoPort(Some(source)) => Outcome::NotRun(NotRun::NoPort(source)),
        Fault::Local(_) | Fault::NoPort(None) => Outcome::NotRun(NotRun::Local(fault.errno())),
        Fault::Source(source, Errno::ADDRNOTAVAIL) => Outcome::NotRun(NotRun::NotHere(source)),
        Fault::Source(source, errno) => Outcome::NotRun(NotRun::Source(source, errno)),
        Fault::Target(Errno::CONNREFUSED) => Outcome::Failed(Failure::Refused),
        Fault::Target(Errno::TIMEDOUT) => Outcome::Failed(Failure::NoConnection(timeout)),
        Fault::Target(errno) => Outcome::Failed(Failure::Connect(errno)),
    }
}
