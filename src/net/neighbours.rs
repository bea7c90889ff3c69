//! Finds hosts on the local networks that do not answer ARP or neighbour discovery, by reading the
//! kernel's neighbour table (RTM_GETNEIGH, rtnetlink(7)).

use std::net::IpAddr;

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::rtnetlink::{HEADER_BYTES, request, short_at};

/// Size of `struct ndmsg`, which follows the netlink header.
const NEIGHBOUR_BYTES: usize = 12;
/// Size of the netlink receive buffer. The kernel returns at most this many bytes per read.
const BUFFER_BYTES: usize = 32 * 1024;

/// Returns the IP addresses whose ARP or neighbour discovery is still in progress or has failed.
/// Never blocks.
pub fn unresolved() -> Result<Vec<IpAddr>, Errno> {
    let socket = request(libc::RTM_GETNEIGH, libc::NLM_F_DUMP, &[0; NEIGHBOUR_BYTES])?;
    let (mut found, mut buffer) = (Vec::new(), vec![0; BUFFER_BYTES]);
    loop {
        let (length, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let message_length =
            |bytes: &[u8]| Some(u32::from_ne_bytes(*bytes.first_chunk()?) as usize);
        for message in records(&buffer[..length], message_length) {
            if short_at(message, 4) != Some(libc::RTM_NEWNEIGH) {
                return Ok(found); // the end of the table, or an error
            }
            found.extend(message.get(HEADER_BYTES..).and_then(unresolved_address));
        }
    }
}

fn unresolved_address(neighbour: &[u8]) -> Option<IpAddr> {
    if short_at(neighbour, 8)? & (libc::NUD_INCOMPLETE | libc::NUD_FAILED) == 0 {
        return None;
    }
    let length = |bytes: &[u8]| short_at(bytes, 0).map(usize::from);
    let mut attributes = records(neighbour.get(NEIGHBOUR_BYTES..)?, length);
    let address = &attributes.find(|it| short_at(it, 2) == Some(libc::NDA_DST))?[4..];
    let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(address).map(IpAddr::from)).ok()
}

/// Splits `bytes` into netlink messages or attributes. Each begins with its own size, which
/// `length` reads, and is aligned to four bytes.
fn records(mut bytes: &[u8], length: fn(&[u8]) -> Option<usize>) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let record = bytes.get(..length(bytes).filter(|&length| length >= 4)?)?;
        bytes = bytes
            .get(record.len().next_multiple_of(4)..)
            .unwrap_or_default();
        Some(record)
    })
}
