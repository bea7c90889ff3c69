//! Asks the kernel about its routes and neighbours (rtnetlink(7)). No call blocks, because the kernel
//! produces its reply during the request or the read.

use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use super::address::family;

/// Size of `struct nlmsghdr`, the header of each netlink message.
pub(super) const HEADER_BYTES: usize = 16;
/// Size of `struct rtmsg`, which follows the netlink header in messages about a route.
const ROUTE_BYTES: usize = 12;
/// Offset of `rtm_type` in `struct rtmsg`.
const ROUTE_TYPE_AT: usize = 7;
/// Size of `struct rtattr`, the header of each attribute.
const ATTRIBUTE_BYTES: usize = 4;

/// Opens a non-blocking rtnetlink socket.
pub(super) fn socket() -> Result<OwnedFd, Errno> {
    let options = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, options, None)
}

/// Sends a request, and returns the socket from which to read the reply.
pub(super) fn request(kind: u16, flags: libc::c_int, body: &[u8]) -> Result<OwnedFd, Errno> {
    let socket = socket()?;
    let mut message = Vec::from(((HEADER_BYTES + body.len()) as u32).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    message.resize(HEADER_BYTES, 0);
    message.extend(body);
    rustix::net::send(&socket, &message, SendFlags::empty())?;
    Ok(socket)
}

/// Returns whether the kernel delivers packets for `address` to this host, as `ip route get` shows by
/// the word `local`.
pub(super) fn has_local_route(address: IpAddr) -> Result<bool, Errno> {
    let octets: &[u8] = match address {
        IpAddr::V4(it) => &it.octets(),
        IpAddr::V6(it) => &it.octets(),
    };
    let mut body = vec![family(address).as_raw() as u8, 8 * octets.len() as u8];
    body.resize(ROUTE_BYTES, 0);
    body.extend(((ATTRIBUTE_BYTES + octets.len()) as u16).to_ne_bytes());
    body.extend(libc::RTA_DST.to_ne_bytes());
    body.extend(octets);
    let socket = request(libc::RTM_GETROUTE, 0, &body)?;
    let mut reply = [0; HEADER_BYTES + ROUTE_BYTES];
    rustix::net::recv(&socket, &mut reply[..], RecvFlags::empty())?;
    // If the address has no route, the reply is an error message.
    Ok(short_at(&reply, 4) == Some(libc::RTM_NEWROUTE)
        && reply[HEADER_BYTES + ROUTE_TYPE_AT] == libc::RTN_LOCAL)
}

/// Returns the IP address in the first of a message's `attributes` that has the type `kind`.
pub(super) fn address_attribute(attributes: &[u8], kind: u16) -> Option<IpAddr> {
    let mut attributes = records(attributes, |bytes| short_at(bytes, 0).map(usize::from));
    let address = &attributes.find(|it| short_at(it, 2) == Some(kind))?[ATTRIBUTE_BYTES..];
    let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(address).map(IpAddr::from)).ok()
}

/// Splits `bytes` into netlink messages or attributes. Each begins with its own size, which
/// `length` reads, and is aligned to four bytes.
pub(super) fn records(
    mut bytes: &[u8],
    length: fn(&[u8]) -> Option<usize>,
) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let record = bytes.get(..length(bytes).filter(|&length| length >= 4)?)?;
        bytes = bytes
            .get(record.len().next_multiple_of(4)..)
            .unwrap_or_default();
        Some(record)
    })
}

pub(super) fn short_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}
