//! Receives datagrams, and ICMP errors about datagrams that were sent earlier.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr::null_mut;

use libc::{c_int, iovec, mmsghdr};
use rustix::io::Errno;

use super::control::{Control, control_messages, field};
use super::{BATCH, Datagram, empty_header, result_of};

/// The size of the buffer for one packet. It holds the largest packet, plus an odd number of cache
/// lines, so that the buffers start in different CPU cache sets.
const SLOT_BYTES: usize = 65_536 + 21 * 64;

/// A socket address of either IP family, as the kernel writes it.
type RawAddress = [u8; size_of::<libc::sockaddr_in6>()];

/// A received packet, which holds one datagram or several datagrams of one sender that the kernel
/// has merged (UDP_GRO).
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    bytes: &'a [u8],
    /// The size in bytes of each datagram in the packet. The last datagram may be shorter.
    segment: usize,
    /// The local address that the packet was sent to. `None` for a broadcast or multicast, or if
    /// the socket does not report local addresses.
    pub local: Option<IpAddr>,
    /// The index of the interface that `local` belongs to, if `local` is a link-local address.
    /// Otherwise 0.
    pub interface: u32,
    traffic_class: u8,
}

/// An ICMP error which reports that a datagram sent by this host was not delivered.
#[derive(Clone, Copy, Debug)]
pub struct IcmpError<'a> {
    pub error: Errno,
    /// The destination of the undelivered datagram.
    pub to: SocketAddr,
    /// The source address of the undelivered datagram, if the socket reports local addresses.
    pub from: Option<IpAddr>,
    /// The first bytes of the undelivered datagram. Linux hosts quote about 500 bytes, and other
    /// systems may quote none.
    pub quoted: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Returns the datagrams in this packet. There is always at least one, which may be empty.
    pub fn datagrams(self) -> impl Iterator<Item = Datagram<'a>> + Clone {
        let empty = self.bytes.is_empty().then_some(self.bytes);
        let all = self.bytes.chunks(self.segment.max(1)).chain(empty);
        all.map(move |bytes| Datagram {
            bytes,
            traffic_class: self.traffic_class,
        })
    }
}

/// Buffers for receiving [`BATCH`] packets at once. Only the pages that packets have been written
/// to use physical memory.
pub struct Receiver {
    bytes: Vec<u8>,
    senders: Vec<RawAddress>,
    controls: Vec<Control>,
    slots: Vec<iovec>,
    /// The headers for `recvmmsg`. They point into the other vectors of this struct, which are
    /// never resized.
    headers: Vec<mmsghdr>,
    /// The number of headers whose length fields the last `recvmmsg` overwrote. These fields must
    /// be reset before the next call.
    used: usize,
}

impl Receiver {
    pub fn new() -> Box<Receiver> {
        Receiver::with(true)
    }

    /// Creates a receiver that does not record sender addresses, for use with connected sockets.
    /// This saves the kernel a copy for each packet.
    pub fn without_senders() -> Box<Receiver> {
        Receiver::with(false)
    }

    fn with(has_senders: bool) -> Box<Receiver> {
        let mut new = Box::new(Receiver {
            bytes: vec![0; BATCH * SLOT_BYTES],
            senders: vec![RawAddress::default(); BATCH],
            controls: vec![Control([0; _]); BATCH],
            slots: Vec::new(),
            headers: vec![empty_header(); BATCH],
            used: BATCH,
        });
        new.slots.extend((0..BATCH).map(|at| iovec {
            iov_base: new.bytes.as_mut_ptr().wrapping_add(at * SLOT_BYTES).cast(),
            iov_len: SLOT_BYTES,
        }));
        for (at, header) in new.headers.iter_mut().enumerate() {
            let header = &mut header.msg_hdr;
            if has_senders {
                header.msg_name = new.senders.as_mut_ptr().wrapping_add(at).cast();
            }
            header.msg_control = new.controls.as_mut_ptr().wrapping_add(at).cast();
            header.msg_iov = new.slots.as_mut_ptr().wrapping_add(at);
            header.msg_iovlen = 1;
        }
        new
    }

    /// Receives up to [`BATCH`] packets, and returns their number. If it returns fewer than
    /// [`BATCH`], the socket is empty.
    pub fn receive(&mut self, socket: &OwnedFd) -> Result<usize, Errno> {
        self.receive_with(socket, 0)
    }

    /// Reads up to [`BATCH`] entries from the socket's error queue, and returns their number.
    pub fn receive_errors(&mut self, socket: &OwnedFd) -> usize {
        self.receive_with(socket, libc::MSG_ERRQUEUE).unwrap_or(0)
    }

    fn receive_with(&mut self, socket: &OwnedFd, flags: c_int) -> Result<usize, Errno> {
        for header in &mut self.headers[..std::mem::take(&mut self.used)] {
            header.msg_hdr.msg_namelen = size_of::<RawAddress>() as _;
            header.msg_hdr.msg_controllen = size_of::<Control>() as _;
        }
        let (socket, headers) = (socket.as_raw_fd(), self.headers.as_mut_ptr());
        // SAFETY: `headers` has BATCH entries, and each entry points to buffers of the lengths
        // given in it.
        let count = unsafe { libc::recvmmsg(socket, headers, BATCH as _, flags as _, null_mut()) };
        self.used = match result_of(count) {
            Err(Errno::AGAIN) => 0,
            result => result?,
        };
        Ok(self.used)
    }

    /// Returns the packet at index `at` from the last call of [`Receiver::receive`].
    pub fn packet(&self, at: usize) -> Packet<'_> {
        let bytes = self.bytes(at);
        let mut packet = Packet {
            bytes,
            segment: bytes.len(),
            local: None,
            interface: 0,
            traffic_class: 0,
        };
        let int = |data, at| u32::from_ne_bytes(field(data, at));
        for (kind, data) in self.control(at) {
            match kind {
                (libc::SOL_UDP, libc::UDP_GRO) => packet.segment = int(data, 0) as usize,
                (libc::IPPROTO_IP, libc::IP_TOS) => packet.traffic_class = data[0],
                (libc::IPPROTO_IPV6, libc::IPV6_TCLASS) => {
                    packet.traffic_class = int(data, 0) as u8
                }
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    let [own, written] = [4, 8].map(|at| Ipv4Addr::from(field::<4>(data, at)));
                    packet.local = (own == written).then_some(own.into());
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    let ip = Ipv6Addr::from(field::<16>(data, 0));
                    if ip.to_ipv4_mapped().is_none() && !ip.is_multicast() {
                        packet.local = Some(ip.into());
                    }
                    if ip.is_unicast_link_local() {
                        packet.interface = int(data, 16);
                    }
                }
                _ => {}
            }
        }
        packet
    }

    /// Returns the error at index `at` from the last call of [`Receiver::receive_errors`]. Returns
    /// `None` if the error did not come from ICMP, or only reports that a datagram was too large.
    pub fn icmp_error(&self, at: usize) -> Option<IcmpError<'_>> {
        let (mut error, mut from) = (None, None);
        for (kind, data) in self.control(at) {
            match kind {
                // The data is a `struct sock_extended_err`, with the errno at offset 0 and the
                // origin at offset 4.
                (libc::IPPROTO_IP, libc::IP_RECVERR) | (libc::IPPROTO_IPV6, libc::IPV6_RECVERR)
                    if matches!(data[4], libc::SO_EE_ORIGIN_ICMP | libc::SO_EE_ORIGIN_ICMP6) =>
                {
                    error = Some(Errno::from_raw_os_error(c_int::from_ne_bytes(field(
                        data, 0,
                    ))));
                }
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => from = Some(field::<4>(data, 8).into()),
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    from = Some(Ipv6Addr::from(field::<16>(data, 0)).to_canonical());
                }
                _ => {}
            }
        }
        Some(IcmpError {
            error: error.filter(|&error| error != Errno::MSGSIZE)?,
            to: self.sender(at),
            from,
            quoted: self.bytes(at),
        })
    }

    fn bytes(&self, at: usize) -> &[u8] {
        &self.bytes[at * SLOT_BYTES..][..self.headers[at].msg_len as usize]
    }

    #[allow(clippy::unnecessary_cast, reason = "musl has other types")]
    fn control(&self, at: usize) -> impl Iterator<Item = ((c_int, c_int), &[u8])> {
        control_messages(&self.controls[at].0[..self.headers[at].msg_hdr.msg_controllen as usize])
    }

    /// Returns the sender of the packet at index `at`. An IPv4-mapped address is converted to IPv4.
    pub fn sender(&self, at: usize) -> SocketAddr {
        let raw = &self.senders[at];
        let port = u16::from_be_bytes(field(raw, 2));
        if c_int::from(u16::from_ne_bytes(field(raw, 0))) == libc::AF_INET {
            return (field::<4>(raw, 4), port).into();
        }
        let ip = Ipv6Addr::from(field::<16>(raw, 8));
        match ip.to_ipv4_mapped() {
            Some(ip) => (ip, port).into(),
            None => SocketAddrV6::new(ip, port, 0, u32::from_ne_bytes(field(raw, 24))).into(),
        }
    }
}
