//! Copies a connected socket to another machine, with TCP_REPAIR. This needs CAP_NET_ADMIN.
//!
//! In repair mode, a socket's sequence numbers and queues can be read and set. The socket connects
//! without a handshake, and closes without sending a FIN or reset. It still sends and receives
//! data, so the caller must block its packets.
//!
//! The copy includes the received but unread bytes, and the sent but unacknowledged bytes.
//! Everything else is returned as a [`Rest`], which the relay takes over.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use libc::{IPPROTO_TCP, SOL_SOCKET, c_int};
use rustix::event::PollFlags;
use rustix::net::{
    RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, connect, getpeername, getsockname,
    recv, send, shutdown, sockopt,
};
use serde::{Deserialize, Serialize};

use super::datagrams;
use crate::config::canonical;
use crate::net::address::family;
use crate::net::channel::{ByteRange, Incoming, Outgoing};
use crate::net::sys::{self, get_option, set_int, set_option};

/// The values of TCP_REPAIR, from linux/tcp.h. Leaving repair mode with a window probe makes the
/// peer repeat its acknowledgement and window.
const REPAIR_ON: c_int = 1;
const REPAIR_OFF_WITH_PROBE: c_int = 0;
pub const REPAIR_OFF: c_int = -1;

/// The values of TCP_REPAIR_QUEUE, which selects the queue that later calls read or fill.
const NO_QUEUE: c_int = 0;
const RECEIVE_QUEUE: c_int = 1;
const SEND_QUEUE: c_int = 2;

/// The TCP states that TCP_INFO reports, from net/tcp_states.h.
const SYN_SENT: u8 = 2;
const FIN_WAIT1: u8 = 4;
const FIN_WAIT2: u8 = 5;
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const CLOSING: u8 = 11;

/// The `HAS_` constants are bits of `tcpi_options` in TCP_INFO. The constants after them are the
/// option kinds in a TCP header (RFC 9293, 7323, 2018).
const HAS_TIMESTAMPS: u8 = 1;
const HAS_SACK: u8 = 2;
const HAS_WINDOW_SCALE: u8 = 4;
const HAS_MICROSECONDS: u8 = 64;
const MSS: u32 = 2;
const WINDOW_SCALE: u32 = 3;
const SACK: u32 = 4;
const TIMESTAMPS: u32 = 8;

/// The largest value that the TCP_MAXSEG option accepts.
const LARGEST_MSS: c_int = 32_767;
/// The extra buffer space needed to peek at a send queue. The kernel returns the queue's first
/// packet buffer in full, including bytes that are already acknowledged.
const LARGEST_PIECE: usize = 512 * 1024;

/// The socket options, as level and name, whose values are copied unchanged to the new socket.
const PLAIN_OPTIONS: [(c_int, c_int); 6] = [
    (IPPROTO_TCP, libc::TCP_NODELAY),
    (IPPROTO_TCP, libc::TCP_KEEPIDLE),
    (IPPROTO_TCP, libc::TCP_KEEPINTVL),
    (IPPROTO_TCP, libc::TCP_KEEPCNT),
    (SOL_SOCKET, libc::SO_KEEPALIVE),
    (SOL_SOCKET, libc::SO_OOBINLINE),
];

/// The state that another machine needs to recreate a socket.
#[derive(Debug, Serialize, Deserialize)]
pub enum SocketCopy {
    Tcp(Ends, Box<TcpCopy>),
    /// A connected UDP socket, with the size of its receive buffer in bytes.
    Udp(Ends, usize),
    /// A socket that is no longer connected. It is recreated as an unconnected socket bound to this
    /// address, so that a later evacuation still recognises the session as movable.
    Closed(IpAddr),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ends {
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TcpCopy {
    /// The received bytes that were not read yet, with the sequence number of the first byte.
    /// `unacknowledged` has the same form for the send queue.
    unread: (u32, ByteRange),
    unacknowledged: (u32, ByteRange),
    /// Whether a FIN has been sent after the unacknowledged bytes.
    has_sent_end: bool,
    mss: c_int,
    /// The window scale of the peer in the low 16 bits, and that of this socket in the high 16
    /// bits.
    window_scales: u32,
    has_sack: bool,
    timestamp: Option<u32>,
    /// Whether `timestamp` counts microseconds instead of milliseconds.
    has_microseconds: bool,
    /// The socket's window state, as the five fields of the kernel's `struct tcp_repair_window`.
    window: [u32; 5],
    /// The largest receive window that the socket would advertise (TCP_WINDOW_CLAMP).
    window_clamp: Option<c_int>,
    /// The sizes of the receive buffer and of the send buffer, in that order.
    buffer_bytes: [usize; 2],
    plain_options: [c_int; PLAIN_OPTIONS.len()],
}

/// The data and state of a socket that a [`SocketCopy`] cannot hold. The session's relay takes them
/// over.
#[derive(Debug, Default)]
pub struct Rest {
    /// Bytes that were written to the socket, but that the kernel has not sent yet.
    pub unsent: Vec<u8>,
    /// Whether the socket was shut down for writing, but the kernel has not sent the FIN yet.
    pub is_end_unsent: bool,
    /// Whether the peer's FIN has arrived after the unread bytes. The recreated socket will not
    /// report this end of stream.
    pub has_fin: bool,
    /// Whether the socket is no longer connected, so that its copy is [`SocketCopy::Closed`].
    /// `unread` and `is_reset` are filled in only for such a socket.
    pub is_closed: bool,
    pub unread: Vec<u8>,
    pub is_reset: bool,
}

/// This machine's own IP addresses, and those that an evacuation moves to another machine. A
/// socket's local and peer addresses are compared with them to decide whether the socket can move.
#[derive(Debug)]
pub struct Addresses {
    pub movable: Vec<IpAddr>,
    /// All addresses of this machine. A connection between two of them cannot move, because a
    /// socket's packets must be blocked while it is copied, and packets within this machine cannot
    /// be.
    pub own: Vec<IpAddr>,
}

impl Addresses {
    /// Returns the reason why the socket cannot move to another machine, or `None` if it can.
    pub fn obstacle(&self, socket: BorrowedFd<'_>) -> Option<&'static str> {
        let Some(local) = local_address(socket) else {
            return Some("the server is a Unix socket");
        };
        // A socket without a peer is no obstacle: its connection has ended, or the other machine
        // will connect again.
        let peer = peer_address(socket)?.ip();
        if peer.is_loopback() || self.own.contains(&peer) {
            Some("the client or the server is on this machine")
        } else if !self.movable.contains(&local.ip()) {
            Some("no movable address has a route to the server")
        } else {
            None
        }
    }
}

fn local_address(socket: BorrowedFd<'_>) -> Option<SocketAddr> {
    Some(canonical(getsockname(socket).ok()?.try_into().ok()?))
}

fn peer_address(socket: BorrowedFd<'_>) -> Option<SocketAddr> {
    Some(canonical(getpeername(socket).ok()??.try_into().ok()?))
}

fn set_tcp(socket: impl AsFd, option: c_int, value: c_int) -> io::Result<()> {
    set_int(socket, IPPROTO_TCP, option, value)
}

fn get_tcp(socket: impl AsFd, option: c_int) -> io::Result<c_int> {
    get_option(socket, IPPROTO_TCP, option)
}

/// Copies the state of a socket whose packets are blocked. A TCP socket stays in repair mode until
/// [`resume`] is called.
pub fn copy(
    socket: BorrowedFd<'_>,
    is_udp: bool,
    attached: &mut Outgoing<'_>,
) -> io::Result<(SocketCopy, Rest)> {
    let local = canonical(getsockname(socket)?.try_into()?);
    match peer_address(socket).map(|peer| Ends { local, peer }) {
        Some(ends) if is_udp => {
            let buffer_bytes = sockopt::socket_recv_buffer_size(socket)?;
            Ok((SocketCopy::Udp(ends, buffer_bytes), Rest::default()))
        }
        Some(ends) => {
            let (tcp, rest) = copy_tcp(socket, attached)?;
            Ok((SocketCopy::Tcp(ends, Box::new(tcp)), rest))
        }
        None if is_udp => Ok((SocketCopy::Closed(local.ip()), Rest::default())),
        None => Ok((SocketCopy::Closed(local.ip()), rest_of_closed(socket)?)),
    }
}

fn rest_of_closed(socket: BorrowedFd<'_>) -> io::Result<Rest> {
    // Detect an error with poll(2) instead of reading it. Reading would clear the error, and the
    // session may still continue on this node.
    let events = sys::pending_events(socket, PollFlags::empty())?;
    Ok(Rest {
        unread: peek_unread(socket)?,
        is_closed: true,
        is_reset: events.contains(PollFlags::ERR),
        ..Rest::default()
    })
}

fn copy_tcp(socket: BorrowedFd<'_>, attached: &mut Outgoing<'_>) -> io::Result<(TcpCopy, Rest)> {
    let unread = peek_unread(socket)?;
    set_tcp(socket, libc::TCP_REPAIR, REPAIR_ON)?;
    let info = sys::tcp_info(socket)?;
    let state = info.tcpi_state;
    if matches!(state, SYN_SENT | CLOSE) {
        return Err(io::Error::other(
            "a connection has ended while it was copied",
        ));
    }
    // A FIN takes a sequence number, and the kernel counts it as the last byte of the send queue.
    // Subtract it from the byte counts.
    let has_end = u32::from(matches!(state, FIN_WAIT1 | FIN_WAIT2 | CLOSING | LAST_ACK));
    let queued = sys::unsent_bytes(socket)?.saturating_sub(has_end);
    let unsent = info.tcpi_notsent_bytes.saturating_sub(has_end).min(queued);
    let is_end_unsent = has_end == 1 && info.tcpi_notsent_bytes > 0;

    set_tcp(socket, libc::TCP_REPAIR_QUEUE, RECEIVE_QUEUE)?;
    let received_upto = get_tcp(socket, libc::TCP_QUEUE_SEQ)?.cast_unsigned();
    set_tcp(socket, libc::TCP_REPAIR_QUEUE, SEND_QUEUE)?;
    let written_upto = get_tcp(socket, libc::TCP_QUEUE_SEQ)?.cast_unsigned();
    let mut written = peek_written(socket, queued as usize)?;
    set_tcp(socket, libc::TCP_REPAIR_QUEUE, NO_QUEUE)?;

    let rest = Rest {
        unsent: written.split_off((queued - unsent) as usize),
        is_end_unsent,
        has_fin: matches!(state, CLOSE_WAIT | CLOSING | LAST_ACK),
        ..Rest::default()
    };
    let has = |flag| info.tcpi_options & flag != 0;
    let (low, high) = (info.tcpi_snd_rcv_wscale & 15, info.tcpi_snd_rcv_wscale >> 4);
    let (of_peer, own) = if cfg!(target_endian = "little") {
        (low, high)
    } else {
        (high, low)
    };
    let mut plain_options = [0; PLAIN_OPTIONS.len()];
    for (value, (level, option)) in plain_options.iter_mut().zip(PLAIN_OPTIONS) {
        *value = get_option(socket, level, option)?;
    }
    let copy = TcpCopy {
        unread: (
            received_upto.wrapping_sub(unread.len() as u32),
            attached.bytes(&unread),
        ),
        unacknowledged: (
            written_upto.wrapping_sub(queued + has_end),
            attached.bytes(&written),
        ),
        has_sent_end: has_end == 1 && !is_end_unsent,
        mss: get_tcp(socket, libc::TCP_MAXSEG)?,
        window_scales: u32::from(has(HAS_WINDOW_SCALE))
            * (u32::from(of_peer) | u32::from(own) << 16),
        has_sack: has(HAS_SACK),
        timestamp: has(HAS_TIMESTAMPS)
            .then_some(get_tcp(socket, libc::TCP_TIMESTAMP)?.cast_unsigned())
            .map(|it| with_unit(it, has(HAS_MICROSECONDS))),
        has_microseconds: has(HAS_MICROSECONDS),
        window: acceptable_window(
            get_option(socket, IPPROTO_TCP, libc::TCP_REPAIR_WINDOW)?,
            received_upto,
        ),
        window_clamp: Some(get_tcp(socket, libc::TCP_WINDOW_CLAMP)?),
        buffer_bytes: [
            sockopt::socket_recv_buffer_size(socket)?,
            sockopt::socket_send_buffer_size(socket)?,
        ],
        plain_options,
    };
    Ok((copy, rest))
}

/// Adjusts a `tcp_repair_window` so that the kernel accepts it. The kernel rejects some windows
/// that it reports itself: after memory pressure has shrunk the receive window, the peer's last
/// update may lie beyond that window. Lowering that sequence number is harmless, because it only
/// makes the socket accept the next window update.
fn acceptable_window(window: [u32; 5], received_upto: u32) -> [u32; 5] {
    let [updated_at, send, largest_send, receive, advertised_at] = window;
    let not_ahead = |sequence: u32| match sequence.wrapping_sub(received_upto).cast_signed() {
        1.. => received_upto,
        _ => sequence,
    };
    [
        not_ahead(updated_at),
        send,
        largest_send.max(send),
        receive,
        not_ahead(advertised_at),
    ]
}

/// Returns all bytes in the socket's receive queue, without removing them.
fn peek_unread(socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; rustix::io::ioctl_fionread(socket)? as usize];
    let mut done = 0;
    while done < bytes.len() {
        // A peek stops at an urgent byte, so continue from an offset. TCP supports SO_PEEK_OFF
        // since Linux 6.9. On older kernels, a connection with an unread urgent byte cannot move.
        let set_offset = |offset| match done {
            0 => Ok(()),
            _ => set_int(socket, SOL_SOCKET, libc::SO_PEEK_OFF, offset),
        };
        set_offset(done as c_int)?;
        let peeked = recv(socket, &mut bytes[done..], RecvFlags::PEEK);
        set_offset(-1)?;
        match peeked? {
            (0, _) => break,
            (length, _) => done += length,
        }
    }
    bytes.truncate(done);
    Ok(bytes)
}

/// Returns the last `length` bytes of the send queue. The caller must have selected that queue with
/// TCP_REPAIR_QUEUE.
fn peek_written(socket: BorrowedFd<'_>, length: usize) -> io::Result<Vec<u8>> {
    if length == 0 {
        return Ok(Vec::new());
    }
    let mut bytes = Vec::with_capacity(length + LARGEST_PIECE);
    recv(
        socket,
        rustix::buffer::spare_capacity(&mut bytes),
        RecvFlags::PEEK,
    )?;
    let start = bytes.len().checked_sub(length);
    let start =
        start.ok_or_else(|| io::Error::other("the kernel shows only part of a send queue"))?;
    Ok(bytes[start..].to_vec())
}

/// Takes an original or recreated TCP socket out of repair mode, and sends a window probe. The
/// socket's outgoing packets must not be blocked.
pub fn resume(socket: impl AsFd) -> io::Result<()> {
    leave_repair_mode(socket, REPAIR_OFF_WITH_PROBE)
}

pub fn leave_repair_mode(socket: impl AsFd, how: c_int) -> io::Result<()> {
    set_tcp(&socket, libc::TCP_REPAIR, how)?;
    // Set SO_REUSEADDR again, because leaving repair mode clears it. Without it, this socket would
    // prevent a listener from binding its port.
    Ok(sockopt::set_socket_reuseaddr(socket, true)?)
}

impl SocketCopy {
    /// Recreates the socket, even if this machine does not have its local address yet. Until
    /// [`SocketCopy::start`] is called, closing the socket sends nothing to the peer.
    pub fn restore(&self, attached: &Incoming) -> io::Result<OwnedFd> {
        let open = |ip: IpAddr, kind| {
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let socket = rustix::net::socket_with(family(ip), kind, flags, None)?;
            sys::set_transparent(&socket, ip.is_ipv6(), true)?;
            io::Result::Ok(socket)
        };
        let (Ends { local, peer }, kind) = match *self {
            SocketCopy::Closed(ip) => {
                let socket = open(ip, SocketType::STREAM)?;
                sys::bind_without_port(&socket, (ip, 0).into())?;
                return Ok(socket);
            }
            SocketCopy::Tcp(ends, _) => (ends, SocketType::STREAM),
            SocketCopy::Udp(ends, _) => (ends, SocketType::DGRAM),
        };
        let socket = open(local.ip(), kind)?;
        match self {
            SocketCopy::Tcp(_, tcp) => tcp.before_connect(&socket)?,
            SocketCopy::Udp(_, buffer_bytes) => datagrams::prepare(&socket, buffer_bytes / 2),
            SocketCopy::Closed(_) => {}
        }
        super::source_port::bind(&socket, local)?;
        connect(&socket, &peer)?;
        if let SocketCopy::Tcp(_, tcp) = self {
            tcp.after_connect(&socket, attached)?;
        }
        Ok(socket)
    }

    /// Restores the FIN of a recreated socket whose original had sent one. Call this before
    /// [`SocketCopy::start`], while incoming packets are still blocked. The peer may already have
    /// acknowledged the FIN, and a socket that has not sent one would ignore that acknowledgement.
    pub fn end_stream(&self, socket: &OwnedFd) -> io::Result<()> {
        if !matches!(self, SocketCopy::Tcp(_, tcp) if tcp.has_sent_end) {
            return Ok(());
        }
        // Send a window probe now, because none is sent after the shutdown. A stateful firewall
        // needs a packet to start tracking the connection.
        resume(socket)?;
        set_tcp(socket, libc::TCP_REPAIR, REPAIR_ON)?;
        set_tcp(socket, libc::TCP_REPAIR_QUEUE, SEND_QUEUE)?;
        shutdown(socket, Shutdown::Write)?;
        leave_repair_mode(socket, REPAIR_OFF)
    }

    /// Activates a recreated socket. Call this after [`SocketCopy::end_stream`], once this machine
    /// has the address and packets are no longer blocked.
    pub fn start(&self, socket: &OwnedFd) -> io::Result<()> {
        let (SocketCopy::Tcp(ends, _) | SocketCopy::Udp(ends, _)) = self else {
            return Ok(());
        };
        if let SocketCopy::Tcp(..) = self {
            resume(socket)?;
        }
        // Clear IP_TRANSPARENT. Otherwise the socket would keep sending if this machine later loses
        // the address.
        sys::set_transparent(socket, ends.local.is_ipv6(), false)
    }
}

/// Sets the lowest bit of a TCP_TIMESTAMP value, which selects microseconds since Linux 6.7. On older
/// kernels the bit is a part of the time. Both nodes set it, because either may run an older tcpffee.
fn with_unit(timestamp: u32, has_microseconds: bool) -> u32 {
    timestamp & !1 | u32::from(has_microseconds)
}

impl TcpCopy {
    fn before_connect(&self, socket: &OwnedFd) -> io::Result<()> {
        set_tcp(socket, libc::TCP_REPAIR, REPAIR_ON)?;
        for (queue, (sequence, _)) in [
            (RECEIVE_QUEUE, self.unread),
            (SEND_QUEUE, self.unacknowledged),
        ] {
            set_tcp(socket, libc::TCP_REPAIR_QUEUE, queue)?;
            set_tcp(socket, libc::TCP_QUEUE_SEQ, sequence.cast_signed())?;
        }
        // Set the MSS before the connect. Otherwise segments stay as small as if the peer had
        // announced no MSS.
        set_tcp(socket, libc::TCP_MAXSEG, self.mss.min(LARGEST_MSS))
    }

    fn after_connect(&self, socket: &OwnedFd, attached: &Incoming) -> io::Result<()> {
        let set =
            |code, value| set_option(socket, IPPROTO_TCP, libc::TCP_REPAIR_OPTIONS, [code, value]);
        set(MSS, self.mss.cast_unsigned())?;
        // Set the window scales even if they are zero, to override the values that the connect has
        // chosen.
        set(WINDOW_SCALE, self.window_scales)?;
        if self.has_sack {
            set(SACK, 0)?;
        }
        if let Some(timestamp) = self.timestamp {
            set(TIMESTAMPS, 0)?;
            // Add 2, so that the timestamp is not lower than any that the peer has seen. Adding 1
            // would change the lowest bit, which selects the timestamp's unit.
            set_tcp(
                socket,
                libc::TCP_TIMESTAMP,
                with_unit(timestamp, self.has_microseconds)
                    .wrapping_add(2)
                    .cast_signed(),
            )?;
        }
        let [receive_bytes, send_bytes] = self.buffer_bytes;
        let unread = attached.bytes(self.unread.1)?;
        fill(socket, RECEIVE_QUEUE, unread, receive_bytes)?;
        set_option(socket, IPPROTO_TCP, libc::TCP_REPAIR_WINDOW, self.window)?;
        let unacknowledged = attached.bytes(self.unacknowledged.1)?;
        fill(socket, SEND_QUEUE, unacknowledged, send_bytes)?;
        // Set the window clamp explicitly. Linux 6.1 raises it only when the receive buffer grows,
        // and the buffer may already be at its maximum.
        let clamp = self.window_clamp.unwrap_or((receive_bytes / 2) as c_int);
        set_tcp(socket, libc::TCP_WINDOW_CLAMP, clamp.max(1))?;
        // Unlock the buffer sizes, so that the kernel tunes them again. An older kernel lacks this
        // option and keeps the sizes fixed.
        let _ = set_int(socket, SOL_SOCKET, libc::SO_BUF_LOCK, 0);
        let mut options = PLAIN_OPTIONS.into_iter().zip(self.plain_options);
        options.try_for_each(|((level, option), value)| set_int(socket, level, option, value))
    }
}

/// Writes `bytes` into the receive or send queue of a socket in repair mode. Afterwards sets the
/// size of that queue's buffer to `buffer_bytes`.
fn fill(socket: &OwnedFd, queue: c_int, mut bytes: &[u8], buffer_bytes: usize) -> io::Result<()> {
    if !bytes.is_empty() {
        set_buffer_size(socket, queue, buffer_bytes + 4 * bytes.len())?;
        set_tcp(socket, libc::TCP_REPAIR_QUEUE, queue)?;
    }
    while !bytes.is_empty() {
        bytes = &bytes[send(socket, bytes, SendFlags::NOSIGNAL)?..];
    }
    set_buffer_size(socket, queue, buffer_bytes)
}

/// Sets the size of the buffer of a socket's receive or send queue.
///
/// The forcing options need the host's CAP_NET_ADMIN, which an unprivileged container lacks. There the
/// plain options are used, which `net.core.rmem_max` and `net.core.wmem_max` limit. An evacuation then
/// resets a very fast transfer that has more unacknowledged bytes, or before Linux 5.14 unread bytes.
fn set_buffer_size(socket: &OwnedFd, queue: c_int, bytes: usize) -> io::Result<()> {
    let set = |option, value| set_int(socket, SOL_SOCKET, option, value);
    // Pass half the size, because the kernel doubles the value.
    let half = (bytes / 2).min(1 << 29) as c_int;
    let (forcing, plain) = match queue {
        RECEIVE_QUEUE => (libc::SO_RCVBUFFORCE, libc::SO_RCVBUF),
        _ => (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF),
    };
    match set(forcing, half) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => set(plain, half)?,
        result => return result,
    }
    // Raise the low-water mark for a moment. The kernel then grows an unlocked receive buffer up to the
    // limit of `tcp_rmem`. A stalled download has more unread bytes than `rmem_max` usually allows.
    if queue == RECEIVE_QUEUE && set(libc::SO_BUF_LOCK, 0).is_ok() {
        set(libc::SO_RCVLOWAT, half)?;
        set(libc::SO_RCVLOWAT, 1)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn queues_are_restored_without_the_hosts_capability() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    stream.set_nonblocking(true).unwrap();
    let socket = OwnedFd::from(stream);
    set_tcp(&socket, libc::TCP_REPAIR, REPAIR_ON).unwrap();
    let limits = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap();
    let largest_buffer: usize = limits.split_whitespace().nth(2).unwrap().parse().unwrap();
    // With the kernel's defaults, this is more than `rmem_max` allows.
    let unread = vec![7; largest_buffer / 3];
    // Capabilities belong to a thread, so the other tests keep theirs.
    let in_a_container = move || {
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::NET_ADMIN);
        set_capabilities(None, sets).unwrap();
        fill(&socket, RECEIVE_QUEUE, &unread, largest_buffer).unwrap();
        let queued = rustix::io::ioctl_fionread(&socket).unwrap();
        assert_eq!(queued as usize, unread.len());
        let low_water: c_int = get_option(&socket, SOL_SOCKET, libc::SO_RCVLOWAT).unwrap();
        assert_eq!(low_water, 1);
        fill(&socket, SEND_QUEUE, &[7; 100_000], 200_000).unwrap();
        assert_eq!(sys::unsent_bytes(socket.as_fd()).unwrap(), 100_000);
    };
    std::thread::spawn(in_a_container).join().unwrap();
}

#[test]
fn a_window_is_changed_only_where_the_kernel_would_refuse_it() {
    assert_eq!(
        acceptable_window([90, 5, 7, 3, 100], 100),
        [90, 5, 7, 3, 100]
    );
    assert_eq!(
        acceptable_window([120, 9, 7, 0, 101], 100),
        [100, 9, 9, 0, 100]
    );
    assert_eq!(
        acceptable_window([4, 5, 7, 0, u32::MAX - 9], u32::MAX),
        [u32::MAX, 5, 7, 0, u32::MAX - 9]
    );
}

#[test]
fn an_odd_timestamp_of_an_old_kernel_does_not_select_microseconds() {
    assert_eq!([6, 7].map(|it| with_unit(it, false)), [6, 6]);
    assert_eq!([6, 7].map(|it| with_unit(it, true)), [7, 7]);
}
