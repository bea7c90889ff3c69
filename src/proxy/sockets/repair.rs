//! Copies a connected socket to another machine (TCP_REPAIR, which needs CAP_NET_ADMIN).
//!
//! A socket in repair mode shows and takes sequence numbers and queues, connects without a handshake,
//! and closes without a word. It still sends and receives, so the caller has to block its packets.
//!
//! Received bytes, and those that wait for an acknowledgement, go into the copy. What cannot go there is
//! the [`Rest`], which the relay takes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use libc::{IPPROTO_TCP, SOL_SOCKET, c_int};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, bind, connect, getpeername,
    getsockname, recv, send, shutdown, sockopt,
};
use serde::{Deserialize, Serialize};

use super::datagrams;
use crate::config::canonical;
use crate::net::address::family;
use crate::net::channel::{ByteRange, Incoming, Outgoing};
use crate::net::sys::{self, get_option, set_int, set_option};

/// Values of TCP_REPAIR, linux/tcp.h. The probe makes the peer repeat its acknowledgement and window.
const REPAIR_ON: c_int = 1;
const REPAIR_OFF_WITH_PROBE: c_int = 0;
pub const REPAIR_OFF: c_int = -1;

/// Values of TCP_REPAIR_QUEUE.
const NO_QUEUE: c_int = 0;
const RECEIVE_QUEUE: c_int = 1;
const SEND_QUEUE: c_int = 2;

/// States in TCP_INFO, net/tcp_states.h.
const SYN_SENT: u8 = 2;
const FIN_WAIT1: u8 = 4;
const FIN_WAIT2: u8 = 5;
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const CLOSING: u8 = 11;

/// Flags in TCP_INFO, and the codes of these options in a header (RFC 9293, 7323, 2018).
const HAS_TIMESTAMPS: u8 = 1;
const HAS_SACK: u8 = 2;
const HAS_WINDOW_SCALE: u8 = 4;
const MSS: u32 = 2;
const WINDOW_SCALE: u32 = 3;
const SACK: u32 = 4;
const TIMESTAMPS: u32 = 8;

/// The most that TCP_MAXSEG takes.
const LARGEST_MSS: c_int = 32_767;
/// The kernel shows the first piece of the send queue whole, with bytes that are acknowledged already.
const LARGEST_PIECE: usize = 512 * 1024;
/// Since Linux 5.14, asm-generic/socket.h.
const SO_BUF_LOCK: c_int = 72;

/// Options that the copy gets as they are.
const PLAIN_OPTIONS: [(c_int, c_int); 6] = [
    (IPPROTO_TCP, libc::TCP_NODELAY),
    (IPPROTO_TCP, libc::TCP_KEEPIDLE),
    (IPPROTO_TCP, libc::TCP_KEEPINTVL),
    (IPPROTO_TCP, libc::TCP_KEEPCNT),
    (SOL_SOCKET, libc::SO_KEEPALIVE),
    (SOL_SOCKET, libc::SO_OOBINLINE),
];

/// All that another machine needs to make the same socket.
#[derive(Debug, Serialize, Deserialize)]
pub enum SocketCopy {
    Tcp(Ends, Box<TcpCopy>),
    /// With the size of its receive buffer.
    Udp(Ends, usize),
    /// The connection is over. Its copy is a socket that was never connected, at the same address:
    /// that tells that its session can move again.
    Closed(IpAddr),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ends {
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TcpCopy {
    /// The sequence number of the first byte of each queue, and the bytes.
    unread: (u32, ByteRange),
    unacknowledged: (u32, ByteRange),
    /// The end of the stream follows the unacknowledged bytes.
    has_sent_end: bool,
    mss: c_int,
    /// The peer's in the low half, this side's in the high one.
    window_scales: u32,
    has_sack: bool,
    timestamp: Option<u32>,
    /// `struct tcp_repair_window`.
    window: [u32; 5],
    /// The largest window that it would offer.
    #[serde(default)]
    window_clamp: Option<c_int>,
    /// For receiving, and for sending.
    buffer_bytes: [usize; 2],
    plain_options: [c_int; PLAIN_OPTIONS.len()],
}

/// What a copy cannot hold.
#[derive(Debug, Default)]
pub struct Rest {
    /// Bytes that were written, and never sent.
    pub unsent: Vec<u8>,
    /// The same for the end of the stream.
    pub is_end_unsent: bool,
    /// The peer's stream ends after the unread bytes. The copy will not report that.
    pub has_ended: bool,
    /// The copy is [`SocketCopy::Closed`]. The next two are only for that.
    pub is_closed: bool,
    pub unread: Vec<u8>,
    pub is_reset: bool,
}

/// The addresses that decide whether a socket can move.
#[derive(Debug)]
pub struct Addresses {
    pub movable: Vec<IpAddr>,
    /// Those of this machine. No packet block works between two of them.
    pub own: Vec<IpAddr>,
}

impl Addresses {
    /// Why a socket cannot move, if it cannot.
    pub fn obstacle(&self, socket: BorrowedFd<'_>) -> Option<&'static str> {
        let Some(local) = local_address(socket) else {
            return Some("the server is a Unix socket");
        };
        // Without a peer, the connection is over or will be made anew.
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

/// Describes a socket whose packets are blocked. A TCP socket stays in repair mode until [`resume`].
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
    // Reading the error would clear it, and this node may yet go on.
    let mut polled = [PollFd::new(&socket, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default()))?;
    Ok(Rest {
        unread: peek_unread(socket)?,
        is_closed: true,
        is_reset: polled[0].revents().contains(PollFlags::ERR),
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
    // The end of a stream takes a sequence number, and counts as the last byte of the queue.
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
        has_ended: matches!(state, CLOSE_WAIT | CLOSING | LAST_ACK),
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
        timestamp: Some(get_tcp(socket, libc::TCP_TIMESTAMP)?.cast_unsigned())
            .filter(|_| has(HAS_TIMESTAMPS)),
        window: settable(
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

/// The kernel refuses some windows that it reports itself: after a lack of memory has shrunk the receive
/// window, the peer's last update may lie beyond it. An earlier one only lets the next update count.
fn settable(window: [u32; 5], received_upto: u32) -> [u32; 5] {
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

/// All received bytes, which stay in the socket.
fn peek_unread(socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; rustix::io::ioctl_fionread(socket)? as usize];
    let mut done = 0;
    while done < bytes.len() {
        // A read stops at an urgent byte. TCP has this option since Linux 6.9.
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

/// The last `length` bytes of the send queue, which is selected.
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

/// Lets a TCP socket go on, here or as a copy. Its packets are not blocked any more.
pub fn resume(socket: impl AsFd) -> io::Result<()> {
    leave_repair_mode(socket, REPAIR_OFF_WITH_PROBE)
}

pub fn leave_repair_mode(socket: impl AsFd, how: c_int) -> io::Result<()> {
    set_tcp(&socket, libc::TCP_REPAIR, how)?;
    // It has just lost this, and would keep a listener from its port.
    Ok(sockopt::set_socket_reuseaddr(socket, true)?)
}

impl SocketCopy {
    /// Makes the socket, though this machine does not have its address yet. Until it is started, it
    /// closes without a word.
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
        bind(&socket, &local)?;
        connect(&socket, &peer)?;
        if let SocketCopy::Tcp(_, tcp) = self {
            tcp.after_connect(&socket, attached)?;
        }
        Ok(socket)
    }

    /// The first step of the start, while incoming packets are still blocked. The peer may have
    /// acknowledged the end of the stream, and a socket ignores that unless it has sent one.
    pub fn end_stream(&self, socket: &OwnedFd) -> io::Result<()> {
        if !matches!(self, SocketCopy::Tcp(_, tcp) if tcp.has_sent_end) {
            return Ok(());
        }
        // No probe is sent afterwards, and a stateful firewall needs one to learn of the connection.
        resume(socket)?;
        set_tcp(socket, libc::TCP_REPAIR, REPAIR_ON)?;
        set_tcp(socket, libc::TCP_REPAIR_QUEUE, SEND_QUEUE)?;
        shutdown(socket, Shutdown::Write)?;
        leave_repair_mode(socket, REPAIR_OFF)
    }

    /// The second step: the address is here, and nothing is blocked.
    pub fn start(&self, socket: &OwnedFd) -> io::Result<()> {
        let (SocketCopy::Tcp(ends, _) | SocketCopy::Udp(ends, _)) = self else {
            return Ok(());
        };
        if let SocketCopy::Tcp(..) = self {
            resume(socket)?;
        }
        // Or it would go on sending when this machine has lost the address.
        sys::set_transparent(socket, ends.local.is_ipv6(), false)
    }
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
        // Otherwise segments stay as small as if the peer had named no size.
        set_tcp(socket, libc::TCP_MAXSEG, self.mss.min(LARGEST_MSS))
    }

    fn after_connect(&self, socket: &OwnedFd, attached: &Incoming) -> io::Result<()> {
        let set =
            |code, value| set_option(socket, IPPROTO_TCP, libc::TCP_REPAIR_OPTIONS, [code, value]);
        set(MSS, self.mss.cast_unsigned())?;
        set(WINDOW_SCALE, self.window_scales)?; // also if zero: the connect has chosen one
        if self.has_sack {
            set(SACK, 0)?;
        }
        if let Some(timestamp) = self.timestamp {
            set(TIMESTAMPS, 0)?;
            // The lowest bit is its unit. It must not be below any that the peer has seen.
            set_tcp(
                socket,
                libc::TCP_TIMESTAMP,
                timestamp.wrapping_add(2).cast_signed(),
            )?;
        }
        let [receive_bytes, send_bytes] = self.buffer_bytes;
        let unread = attached.bytes(self.unread.1)?;
        fill(
            socket,
            (RECEIVE_QUEUE, libc::SO_RCVBUFFORCE),
            unread,
            receive_bytes,
        )?;
        set_option(socket, IPPROTO_TCP, libc::TCP_REPAIR_WINDOW, self.window)?;
        let unacknowledged = attached.bytes(self.unacknowledged.1)?;
        fill(
            socket,
            (SEND_QUEUE, libc::SO_SNDBUFFORCE),
            unacknowledged,
            send_bytes,
        )?;
        // Linux 6.1 raises this only when the buffer grows, and that one may be at its limit.
        let clamp = self.window_clamp.unwrap_or((receive_bytes / 2) as c_int);
        set_tcp(socket, libc::TCP_WINDOW_CLAMP, clamp.max(1))?;
        // The kernel adjusts the sizes again. An older one keeps them.
        let _ = set_int(socket, SOL_SOCKET, SO_BUF_LOCK, 0);
        let mut options = PLAIN_OPTIONS.into_iter().zip(self.plain_options);
        options.try_for_each(|((level, option), value)| set_int(socket, level, option, value))
    }
}

/// Puts bytes into a queue, and leaves its buffer at this size.
fn fill(
    socket: &OwnedFd,
    (queue, size_option): (c_int, c_int),
    mut bytes: &[u8],
    buffer_bytes: usize,
) -> io::Result<()> {
    // The kernel doubles the value.
    let set_size = |size: usize| {
        set_int(
            socket,
            SOL_SOCKET,
            size_option,
            (size / 2).min(1 << 29) as c_int,
        )
    };
    if !bytes.is_empty() {
        set_size(buffer_bytes + 4 * bytes.len())?;
        set_tcp(socket, libc::TCP_REPAIR_QUEUE, queue)?;
    }
    while !bytes.is_empty() {
        bytes = &bytes[send(socket, bytes, SendFlags::NOSIGNAL)?..];
    }
    set_size(buffer_bytes)
}

#[test]
fn a_window_is_changed_only_where_the_kernel_would_refuse_it() {
    assert_eq!(settable([90, 5, 7, 3, 100], 100), [90, 5, 7, 3, 100]);
    assert_eq!(settable([120, 9, 7, 0, 101], 100), [100, 9, 9, 0, 100]);
    assert_eq!(
        settable([4, 5, 7, 0, u32::MAX - 9], u32::MAX),
        [u32::MAX, 5, 7, 0, u32::MAX - 9]
    );
}
