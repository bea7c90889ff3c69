//! Writes and parses control messages (cmsg(3)), which carry a datagram's metadata to and from the
//! kernel.

use std::net::IpAddr;

use libc::{c_int, cmsghdr};

/// A buffer for the control messages of one packet. It has room for the local address in both IP
/// families, a segment size, a traffic class and an error.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
pub struct Control(pub [u8; 256]);

/// The size of the length field that starts a control message. The message's level and type follow
/// that field.
const WORD: usize = size_of::<usize>();
const HEAD: usize = size_of::<cmsghdr>();
const _: () = assert!(HEAD == WORD + 8);

impl Control {
    /// Writes the control messages that set a packet's source address and interface, segment size
    /// and traffic class. Returns the number of bytes written.
    pub fn write(
        &mut self,
        from: Option<(IpAddr, u32)>,
        segment: Option<u16>,
        traffic_class: u8,
    ) -> usize {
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
            Some((IpAddr::V4(ip), _)) => add(
                libc::IPPROTO_IP,
                libc::IP_PKTINFO,
                &[ANY, &ip.octets(), ANY],
            ),
            Some((IpAddr::V6(ip), interface)) => add(
                libc::IPPROTO_IPV6,
                libc::IPV6_PKTINFO,
                &[&ip.octets(), &interface.to_ne_bytes()],
            ),
            None => {}
        }
        if let Some(size) = segment {
            add(libc::SOL_UDP, libc::UDP_SEGMENT, &[&size.to_ne_bytes()]);
        }
        if traffic_class != 0 {
            // Set the traffic class for both IP families. The kernel ignores the message that does
            // not apply.
            let value = c_int::from(traffic_class).to_ne_bytes();
            add(libc::IPPROTO_IP, libc::IP_TOS, &[&value]);
            add(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, &[&value]);
        }
        end
    }
}

/// Parses a buffer of control messages, and returns the level, type and data of each message.
pub fn control_messages(mut bytes: &[u8]) -> impl Iterator<Item = ((c_int, c_int), &[u8])> {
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

/// Returns the `N` bytes at offset `at` of a structure that the kernel has written.
pub fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..]
        .first_chunk()
        .expect("the kernel had room for all of it")
}
