//! Finds hosts on the local networks that do not answer ARP or neighbour discovery, by reading the
//! kernel's neighbour table (RTM_GETNEIGH, rtnetlink(7)).

use std::net::IpAddr;

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::rtnetlink::{HEADER_BYTES, address_attribute, records, request, short_at};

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
    address_attribute(neighbour.get(NEIGHBOUR_BYTES..)?, libc::NDA_DST)
}
