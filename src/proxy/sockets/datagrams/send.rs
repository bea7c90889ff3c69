//! Sends batches of datagrams with `sendmmsg(2)` and segmentation offload (UDP_SEGMENT).

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use libc::{iovec, mmsghdr};
use rustix::io::Errno;
use rustix::net::{SendFlags, send, sendto};
use socket2::SockAddr;

use super::control::Control;
use super::{BATCH, Datagram, MAX_PAYLOAD, empty_header, result_of};
use crate::net::sys;

/// The maximum number of datagrams that are merged into one packet. This is UDP_MAX_SEGMENTS in the
/// oldest kernels that support UDP_SEGMENT.
const MAX_SEGMENTS: usize = 64;
/// The maximum number of times that a send is repeated after an error that may belong to an earlier
/// datagram.
const MAX_REPEATS: u8 = 3;

/// The socket, addresses and options with which a batch of datagrams is sent.
#[derive(Debug)]
pub struct Path<'a> {
    pub socket: &'a OwnedFd,
    /// The destination, or `None` if the socket is connected.
    pub to: Option<SocketAddr>,
    /// The source address and, for a link-local address, its interface index. `None` uses the
    /// address that the socket is bound to.
    pub from: Option<(IpAddr, u32)>,
    /// Bytes to put in front of each datagram, such as a PROXY protocol header.
    pub prefix: &'a [u8],
    /// The largest datagram size that is sent with segmentation offload (UDP_SEGMENT). Sending
    /// lowers this value if the route rejects a size.
    pub max_segment: &'a mut u16,
}

/// The result of sending a batch of datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    pub datagrams: u64,
    /// The number of payload bytes sent, not including the prefix that was added to each datagram.
    pub bytes: u64,
    /// The number of datagrams that were dropped because the kernel did not accept them.
    pub dropped: u64,
    /// The error that stopped the batch, if the socket is connected and its peer refuses datagrams
    /// or is unreachable. Datagrams after the first `datagrams + dropped` were not sent.
    pub error: Option<Errno>,
}

/// The size, including the prefix, and the traffic class of one datagram. These decide which
/// datagrams can be merged into one packet.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Shape {
    size: usize,
    traffic_class: u8,
}

/// Reusable buffers for the arguments of `sendmmsg`, so that sending does not allocate. The
/// pointers in them are valid only during [`Sender::send`].
#[derive(Default)]
pub struct Sender {
    shapes: Vec<Shape>,
    /// The `iovec`s of all datagrams. Each datagram has one for the prefix, if there is a prefix,
    /// and one for its payload.
    parts: Vec<iovec>,
    controls: Vec<Control>,
    headers: Vec<mmsghdr>,
    /// Whether the kernel supports UDP_SEGMENT, or `None` if that is not tested yet. A kernel
    /// without support would send the segments as one large datagram.
    has_segments: Option<bool>,
}

impl Sender {
    /// Sends the datagrams in order. Never blocks: datagrams for which the kernel has no room are
    /// dropped.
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
                // Drop the remaining datagrams: this host is out of buffers, or its packet filter
                // has rejected the datagram.
                Err(Errno::AGAIN | Errno::NOBUFS | Errno::NOMEM | Errno::PERM) => at = total,
                // Retry, because the error may belong to an earlier datagram, even one for another
                // client. A socket reports an ICMP error on its next call.
                Err(error)
                    if repeats < MAX_REPEATS && (error == Errno::MSGSIZE || path.to.is_some()) =>
                {
                    repeats += 1;
                }
                // Retry without segmentation for this size. Segments must fit the route's MTU, and
                // some devices do not support them.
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

    /// Sends the datagrams from index `first` on with one `sendmmsg` call. Returns how many
    /// datagrams the kernel accepted.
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
        // SAFETY: the headers point to `to`, to fields of `self`, and to the prefix and the
        // datagrams that `send` has borrowed. The kernel writes only to the headers.
        let count = unsafe { libc::sendmmsg(socket, self.headers.as_mut_ptr(), count as _, 0) };
        let sent = self.headers[..result_of(count)?].iter();
        Ok(sent
            .map(|header| header.msg_hdr.msg_iovlen as usize)
            .sum::<usize>()
            / parts_each)
    }
}

/// Returns how many of the leading datagrams can be merged into one packet. They must have the same
/// traffic class and size, except that the last may be shorter. An empty datagram cannot be merged.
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
