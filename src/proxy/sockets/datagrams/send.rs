//! Sends datagrams.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use libc::{iovec, mmsghdr};
use rustix::io::Errno;
use rustix::net::{SendFlags, send, sendto};
use socket2::SockAddr;

use super::control::Control;
use super::{BATCH, Datagram, MAX_PAYLOAD, empty_header, result_of};
use crate::net::sys;

/// Datagrams in one packet (UDP_MAX_SEGMENTS of the oldest kernels that have it).
const MAX_SEGMENTS: usize = 64;
/// How often a datagram is sent again after an error that may be about an earlier one.
const MAX_REPEATS: u8 = 3;

/// Where datagrams go.
#[derive(Debug)]
pub struct Path<'a> {
    pub socket: &'a OwnedFd,
    /// The receiver, unless the socket is connected.
    pub to: Option<SocketAddr>,
    /// The source address, unless the socket is bound to it. A link-local one needs its interface.
    pub from: Option<(IpAddr, u32)>,
    /// Each datagram begins with these bytes.
    pub prefix: &'a [u8],
    /// The largest datagrams that are sent as segments. It is lowered when the route refuses a size.
    pub max_segment: &'a mut u16,
}

/// What became of some datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    pub datagrams: u64,
    /// Without the prefix.
    pub bytes: u64,
    /// Those that the kernel did not take.
    pub dropped: u64,
    /// The receiver refuses datagrams, or cannot be reached. The datagrams after those counted here
    /// have not left.
    pub error: Option<Errno>,
}

/// One datagram with its prefix.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Shape {
    size: usize,
    traffic_class: u8,
}

/// The arguments of `sendmmsg`, kept so that sending allocates nothing. Their pointers are valid
/// only within [`Sender::send`].
#[derive(Default)]
pub struct Sender {
    shapes: Vec<Shape>,
    /// For each datagram its prefix, if there is one, and its bytes.
    parts: Vec<iovec>,
    controls: Vec<Control>,
    headers: Vec<mmsghdr>,
    /// Whether the kernel knows UDP_SEGMENT. One that does not would join the datagrams.
    has_segments: Option<bool>,
}

impl Sender {
    /// Sends datagrams in their order. It never waits: what the kernel has no room for is dropped.
    pub fn send<'d>(
        &mut self,
        path: Path<'_>,
        datagrams: impl Iterator<Item = Datagram<'d>>,
    ) -> Sent {
        let part = |bytes: &[u8]| iovec {
            iov_base: bytes.as_ptr().cast_mut().cast(),
            iov_len: bytes.len(),
        };
        let mut last = Datagram::default();
        self.shapes.clear();
        self.parts.clear();
        datagrams.for_each(|datagram| {
            last = datagram;
            self.shapes.push(Shape {
                size: path.prefix.len() + datagram.bytes.len(),
                traffic_class: datagram.traffic_class,
            });
            if !path.prefix.is_empty() {
                self.parts.push(part(path.prefix));
            }
            self.parts.push(part(datagram.bytes));
        });
        let is_plain = path.from.is_none() && path.prefix.is_empty() && last.traffic_class == 0;
        let total = self.shapes.len();
        let (mut sent, mut at, mut repeats) = (Sent::default(), 0, 0);
        while at < total {
            let flags = SendFlags::empty();
            let result = match (total - at, path.to) {
                (1, None) if is_plain => send(path.socket, last.bytes, flags).map(|_| 1),
                (1, Some(to)) if is_plain => sendto(path.socket, last.bytes, flags, &to).map(|_| 1),
                _ => self.send_from(at, &path),
            };
            let rest = &self.shapes[at..];
            match result {
                Ok(count) => {
                    let sizes = rest[..count].iter().map(|it| it.size - path.prefix.len());
                    sent.datagrams += count as u64;
                    sent.bytes += sizes.sum::<usize>() as u64;
                    (at, repeats) = (at + count, 0);
                }
                // This host is out of buffers, or its packet filter has dropped the datagram.
                Err(Errno::AGAIN | Errno::NOBUFS | Errno::NOMEM | Errno::PERM) => at = total,
                // A socket reports an ICMP error at its next call, even if another client caused it.
                Err(error)
                    if repeats < MAX_REPEATS && (error == Errno::MSGSIZE || path.to.is_some()) =>
                {
                    repeats += 1;
                }
                // Segments must fit the route's MTU, and some devices take none.
                Err(Errno::INVAL | Errno::MSGSIZE | Errno::IO)
                    if segments(rest, *path.max_segment) > 1 =>
                {
                    *path.max_segment = rest[0].size as u16 - 1;
                }
                Err(Errno::MSGSIZE) => (at, repeats) = (at + 1, 0),
                Err(_) if path.to.is_some() => at = total,
                Err(error) => {
                    sent.error = Some(error);
                    break;
                }
            }
        }
        sent.dropped = at as u64 - sent.datagrams;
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
        let parts_each = self.parts.len() / self.shapes.len();
        self.controls.resize(BATCH, Control([0; _]));
        self.headers.clear();
        let mut at = first;
        for control in &mut self.controls {
            let Some(shape) = self.shapes.get(at) else {
                break;
            };
            let count = segments(&self.shapes[at..], max_segment);
            let parts = &self.parts[at * parts_each..][..count * parts_each];
            at += count;
            let segment = (count > 1).then_some(shape.size as u16);
            let mut header = empty_header();
            header.msg_hdr.msg_controllen =
                control.write(path.from, segment, shape.traffic_class) as _;
            header.msg_hdr.msg_control = control.0.as_mut_ptr().cast();
            header.msg_hdr.msg_iov = parts.as_ptr().cast_mut();
            header.msg_hdr.msg_iovlen = parts.len() as _;
            if let Some(to) = &to {
                header.msg_hdr.msg_name = to.as_ptr().cast_mut().cast();
                header.msg_hdr.msg_namelen = to.len();
            }
            self.headers.push(header);
        }
        let (socket, count) = (path.socket.as_raw_fd(), self.headers.len());
        // SAFETY: the headers point to `to`, to fields of `self`, and to the prefix and the datagrams
        // that `send` has borrowed. The kernel writes only to the headers.
        let count = unsafe { libc::sendmmsg(socket, self.headers.as_mut_ptr(), count as _, 0) };
        let sent = self.headers[..result_of(count)?].iter();
        Ok(sent
            .map(|header| header.msg_hdr.msg_iovlen as usize)
            .sum::<usize>()
            / parts_each)
    }
}

/// How many of the first datagrams make one packet: those of one size and traffic class, and a
/// shorter last one. An empty datagram cannot be a segment.
fn segments(datagrams: &[Shape], max_segment: u16) -> usize {
    let first = datagrams[0];
    if first.size == 0 || first.size > usize::from(max_segment) {
        return 1;
    }
    let most = (MAX_PAYLOAD / first.size).clamp(1, MAX_SEGMENTS);
    let mut shapes = datagrams.iter().take(most);
    let equal = shapes.clone().take_while(|&&other| other == first).count();
    let fits = |last: &Shape| {
        last.traffic_class == first.traffic_class && (1..first.size).contains(&last.size)
    };
    equal + usize::from(shapes.nth(equal).is_some_and(fits))
}

impl std::ops::AddAssign for Sent {
    fn add_assign(&mut self, later: Sent) {
        self.datagrams += later.datagrams;
        self.bytes += later.bytes;
        self.dropped += later.dropped;
        self.error = self.error.or(later.error);
    }
}
