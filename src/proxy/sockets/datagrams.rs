//! Receives and sends many datagrams with one system call (`recvmmsg(2)`, `sendmmsg(2)`).
//!
//! Datagrams of one size from one sender also travel through the kernel as one packet, which is cut
//! into segments as late as possible (UDP_GRO and UDP_SEGMENT, udp(7)). That saves far more than the
//! system calls do.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr::null_mut;

use libc::{c_int, cmsghdr, iovec, mmsghdr};
use rustix::io::Errno;
use rustix::net::{SendFlags, send, sendto};
use socket2::SockAddr;

use crate::net::sys;

/// Packets that one call receives.
pub const BATCH: usize = 64;
/// Room for the largest packet. The odd cache lines keep the slots in different cache sets.
const SLOT_BYTES: usize = 65_536 + 21 * 64;
/// Datagrams in one packet (UDP_MAX_SEGMENTS of the oldest kernels that have it).
const MAX_SEGMENTS: usize = 64;
/// The largest payload that both IP families can carry.
pub const MAX_PAYLOAD: usize = 65_507;

/// Control messages (cmsg(3)): room for the local address in both families, and a segment size.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
struct Control([u8; 112]);

/// A socket address of either IP family, as the kernel writes it.
type RawAddress = [u8; size_of::<libc::sockaddr_in6>()];

/// One or several datagrams of one sender.
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    bytes: &'a [u8],
    /// The size of each datagram but the last.
    segment: usize,
    /// The address that it was sent to, if the socket reports it and it is this host's alone: not
    /// for a broadcast or multicast.
    pub local: Option<IpAddr>,
}

impl<'a> Packet<'a> {
    /// Its datagrams; at least one, which may be empty.
    pub fn datagrams(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        let empty = self.bytes.is_empty().then_some(self.bytes);
        self.bytes.chunks(self.segment.max(1)).chain(empty)
    }
}

/// Buffers for [`BATCH`] packets. Only the pages that packets have reached take memory.
pub struct Receiver {
    bytes: Vec<u8>,
    senders: Vec<RawAddress>,
    controls: Vec<Control>,
    slots: Vec<iovec>,
    /// They point into the other fields, which never grow.
    headers: Vec<mmsghdr>,
    /// Headers in which the last call has changed the lengths.
    used: usize,
}

impl Receiver {
    pub fn new() -> Receiver {
        let mut new = Receiver {
            bytes: vec![0; BATCH * SLOT_BYTES],
            senders: vec![RawAddress::default(); BATCH],
            controls: vec![Control([0; _]); BATCH],
            slots: Vec::new(),
            headers: vec![empty_header(); BATCH],
            used: BATCH,
        };
        new.slots.extend((0..BATCH).map(|at| iovec {
            iov_base: new.bytes.as_mut_ptr().wrapping_add(at * SLOT_BYTES).cast(),
            iov_len: SLOT_BYTES,
        }));
        for (at, header) in new.headers.iter_mut().enumerate() {
            let header = &mut header.msg_hdr;
            header.msg_name = new.senders.as_mut_ptr().wrapping_add(at).cast();
            header.msg_control = new.controls.as_mut_ptr().wrapping_add(at).cast();
            header.msg_iov = new.slots.as_mut_ptr().wrapping_add(at);
            header.msg_iovlen = 1;
        }
        new
    }

    /// Returns the number of packets. With fewer than [`BATCH`], the socket is empty.
    pub fn receive(&mut self, socket: &OwnedFd) -> Result<usize, Errno> {
        for header in &mut self.headers[..std::mem::take(&mut self.used)] {
            header.msg_hdr.msg_namelen = size_of::<RawAddress>() as _;
            header.msg_hdr.msg_controllen = size_of::<Control>() as _;
        }
        let (socket, headers) = (socket.as_raw_fd(), self.headers.as_mut_ptr());
        // SAFETY: there are BATCH headers, and each points to buffers of the lengths that it states.
        let count = unsafe { libc::recvmmsg(socket, headers, BATCH as _, 0, null_mut()) };
        self.used = match result_of(count) {
            Err(Errno::AGAIN) => 0,
            result => result?,
        };
        Ok(self.used)
    }

    /// A packet of the last call.
    #[allow(clippy::unnecessary_cast, reason = "musl has other types")]
    pub fn packet(&self, at: usize) -> Packet<'_> {
        let header = &self.headers[at];
        let bytes = &self.bytes[at * SLOT_BYTES..][..header.msg_len as usize];
        let (mut segment, mut local) = (bytes.len(), None);
        let control = &self.controls[at].0[..header.msg_hdr.msg_controllen as usize];
        for (kind, data) in control_messages(control) {
            match kind {
                (libc::SOL_UDP, libc::UDP_GRO) => {
                    segment = u32::from_ne_bytes(field(data, 0)) as usize;
                }
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    let [own, written] = [4, 8].map(|at| Ipv4Addr::from(field::<4>(data, at)));
                    local = (own == written).then_some(own.into());
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    let ip = Ipv6Addr::from(field::<16>(data, 0));
                    if ip.to_ipv4_mapped().is_none() && !ip.is_multicast() {
                        local = Some(ip.into());
                    }
                }
                _ => {}
            }
        }
        Packet {
            bytes,
            segment,
            local,
        }
    }

    /// The sender of a packet; an IPv4 sender has an IPv4 address on any socket.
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

/// Where datagrams go.
#[derive(Debug)]
pub struct Path<'a> {
    pub socket: &'a OwnedFd,
    /// The receiver, unless the socket is connected.
    pub to: Option<SocketAddr>,
    /// The source address, unless the socket is bound to it.
    pub from: Option<IpAddr>,
    /// The largest datagrams that are sent as segments. It is lowered when the route refuses a size.
    pub max_segment: &'a mut u16,
}

/// What became of some datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    pub datagrams: u64,
    pub bytes: u64,
    /// Those that the kernel did not take.
    pub dropped: u64,
    /// The receiver refuses datagrams, or cannot be reached.
    pub error: Option<Errno>,
}

/// The arguments of `sendmmsg`, kept so that sending allocates nothing. Their pointers are valid
/// only within [`Sender::send`].
#[derive(Default)]
pub struct Sender {
    datagrams: Vec<iovec>,
    controls: Vec<Control>,
    headers: Vec<mmsghdr>,
    /// Whether the kernel knows UDP_SEGMENT. One that does not would join the datagrams.
    has_segments: Option<bool>,
}

impl Sender {
    /// Sends datagrams in their order. It never waits: what the kernel has no room for is dropped.
    pub fn send<'d>(&mut self, path: Path<'_>, datagrams: impl Iterator<Item = &'d [u8]>) -> Sent {
        let mut last: &[u8] = &[];
        self.datagrams.clear();
        datagrams.for_each(|datagram| {
            last = datagram;
            self.datagrams.push(iovec {
                iov_base: datagram.as_ptr().cast_mut().cast(),
                iov_len: datagram.len(),
            });
        });
        let total = self.datagrams.len();
        let (mut sent, mut at, mut repeated) = (Sent::default(), 0, None);
        while at < total {
            let result = match (total - at, path.from, path.to) {
                (1, None, None) => send(path.socket, last, SendFlags::empty()).map(|_| 1),
                (1, None, Some(to)) => {
                    sendto(path.socket, last, SendFlags::empty(), &to).map(|_| 1)
                }
                _ => self.send_from(at, &path),
            };
            let rest = &self.datagrams[at..];
            match result {
                Ok(count) => {
                    sent.datagrams += count as u64;
                    sent.bytes += rest[..count]
                        .iter()
                        .map(|it| it.iov_len as u64)
                        .sum::<u64>();
                    at += count;
                }
                // Segments must fit the route's MTU, and some devices take none.
                Err(Errno::INVAL | Errno::MSGSIZE | Errno::IO)
                    if segments(rest, *path.max_segment) > 1 =>
                {
                    *path.max_segment = rest[0].iov_len as u16 - 1;
                }
                // The first time it may be a router's report about an earlier datagram.
                Err(Errno::MSGSIZE) => at += usize::from(repeated.replace(at) == Some(at)),
                // This host is out of buffers, or its packet filter has dropped the datagram.
                Err(Errno::AGAIN | Errno::NOBUFS | Errno::NOMEM | Errno::PERM) => break,
                Err(error) => {
                    sent.error = Some(error);
                    break;
                }
            }
        }
        sent.dropped = total as u64 - sent.datagrams;
        sent
    }

    /// One system call for the datagrams from `first` on. Returns how many the kernel took.
    #[allow(clippy::unnecessary_cast, reason = "musl has other types")]
    fn send_from(&mut self, first: usize, path: &Path<'_>) -> Result<usize, Errno> {
        let probe = || sys::set_int(path.socket, libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok();
        let max_segment = match *self.has_segments.get_or_insert_with(probe) {
            true => *path.max_segment,
            false => 0,
        };
        let to = path.to.map(SockAddr::from);
        self.controls.resize(BATCH, Control([0; _]));
        self.headers.clear();
        let mut rest = &self.datagrams[first..];
        for control in &mut self.controls {
            if rest.is_empty() {
                break;
            }
            let packet;
            (packet, rest) = rest.split_at(segments(rest, max_segment));
            let segment = (packet.len() > 1).then(|| packet[0].iov_len as u16);
            let mut header = empty_header();
            header.msg_hdr.msg_controllen = control.write(path.from, segment) as _;
            header.msg_hdr.msg_control = control.0.as_mut_ptr().cast();
            header.msg_hdr.msg_iov = packet.as_ptr().cast_mut();
            header.msg_hdr.msg_iovlen = packet.len() as _;
            if let Some(to) = &to {
                header.msg_hdr.msg_name = to.as_ptr().cast_mut().cast();
                header.msg_hdr.msg_namelen = to.len();
            }
            self.headers.push(header);
        }
        let (socket, count) = (path.socket.as_raw_fd(), self.headers.len());
        // SAFETY: the headers point to `to`, to fields of `self`, and to the datagrams that `send`
        // has borrowed. The kernel writes only to the headers.
        let count = unsafe { libc::sendmmsg(socket, self.headers.as_mut_ptr(), count as _, 0) };
        let sent = self.headers[..result_of(count)?].iter();
        Ok(sent.map(|header| header.msg_hdr.msg_iovlen as usize).sum())
    }
}

/// How many of the first datagrams make one packet: those of one size, and a shorter last one. An
/// empty datagram cannot be a segment.
fn segments(datagrams: &[iovec], max_segment: u16) -> usize {
    let size = datagrams[0].iov_len;
    if size == 0 || size > usize::from(max_segment) {
        return 1;
    }
    let most = (MAX_PAYLOAD / size).clamp(1, MAX_SEGMENTS);
    let mut sizes = datagrams.iter().take(most).map(|it| it.iov_len);
    let equal = sizes.clone().take_while(|&other| other == size).count();
    equal
        + usize::from(
            sizes
                .nth(equal)
                .is_some_and(|last| (1..size).contains(&last)),
        )
}

/// A control message begins with its length in a word, its level and its type.
const WORD: usize = size_of::<usize>();
const HEAD: usize = size_of::<cmsghdr>();
const _: () = assert!(HEAD == WORD + 8);

impl Control {
    /// Writes the messages for a source address and a segment size. Returns their length.
    fn write(&mut self, from: Option<IpAddr>, segment: Option<u16>) -> usize {
        let mut end = 0;
        let mut add = |level: c_int, kind: c_int, data: &[&[u8]]| {
            let length = HEAD + data.iter().map(|part| part.len()).sum::<usize>();
            let head = [
                &length.to_ne_bytes()[..],
                &level.to_ne_bytes(),
                &kind.to_ne_bytes(),
            ];
            for part in head.iter().chain(data) {
                self.0[end..][..part.len()].copy_from_slice(part);
                end += part.len();
            }
            end = end.next_multiple_of(WORD);
        };
        const ANY: &[u8] = &[0; 4];
        match from {
            Some(IpAddr::V4(ip)) => add(
                libc::IPPROTO_IP,
                libc::IP_PKTINFO,
                &[ANY, &ip.octets(), ANY],
            ),
            Some(IpAddr::V6(ip)) => {
                add(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, &[&ip.octets(), ANY])
            }
            None => {}
        }
        if let Some(size) = segment {
            add(libc::SOL_UDP, libc::UDP_SEGMENT, &[&size.to_ne_bytes()]);
        }
        end
    }
}

/// Level, type and data of each control message.
fn control_messages(mut bytes: &[u8]) -> impl Iterator<Item = ((c_int, c_int), &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from_ne_bytes(*bytes.first_chunk()?);
        let data = bytes.get(HEAD..length)?;
        let kind = [WORD, WORD + 4].map(|at| c_int::from_ne_bytes(field(bytes, at)));
        bytes = bytes
            .get(length.next_multiple_of(WORD)..)
            .unwrap_or_default();
        Some((kind.into(), data))
    })
}

/// A field of a structure that the kernel has written.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..]
        .first_chunk()
        .expect("the kernel had room for all of it")
}

fn empty_header() -> mmsghdr {
    // SAFETY: it holds numbers and raw pointers only, for which zero is a value.
    unsafe { std::mem::zeroed() }
}

fn result_of(count: c_int) -> Result<usize, Errno> {
    usize::try_from(count).map_err(|_| sys::errno_of(io::Error::last_os_error()))
}

/// Gives a new socket room for bursts, as far as `net.core.rmem_max` allows, and lets it receive
/// several datagrams as one packet. It works without either.
pub fn prepare(socket: &OwnedFd, buffer_bytes: usize) {
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, buffer_bytes);
    let _ = sys::set_int(socket, libc::SOL_UDP, libc::UDP_GRO, 1);
}
