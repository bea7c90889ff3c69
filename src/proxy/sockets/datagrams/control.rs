//! Control messages (cmsg(3)): what the kernel tells about a datagram, and is told.

use std::net::IpAddr;

use libc::{c_int, cmsghdr};

/// Room for the local address in both families, a segment size, a traffic class and an error.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
pub struct Control(pub [u8; 256]);

/// A control message begins with its length in a word, its level and its type.
const WORD: usize = size_of::<usize>();
const HEAD: usize = size_of::<cmsghdr>();
const _: () = assert!(HEAD == WORD + 8);

impl Control {
    /// Writes the messages for a source address with its interface, a segment size and a traffic
    /// class. Returns their length.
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
            // The kernel ignores the one of the other IP family.
            let value = c_int::from(traffic_class).to_ne_bytes();
            add(libc::IPPROTO_IP, libc::IP_TOS, &[&value]);
            add(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, &[&value]);
        }
        end
    }
}

/// Level, type and data of each control message.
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

/// A field of a structure that the kernel has written.
pub fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..]
        .first_chunk()
        .expect("the kernel had room for all of it")
}
