//! Builds PROXY protocol headers.

use std::net::{IpAddr, Ipv6Addr};

use super::{
    Addresses, CRC32C_TLV_BYTES, FIXED_BYTES, INET_BYTES, INET6_BYTES, SIGNATURE, TLV_CRC32C, Tlvs,
    crc32c,
};

/// The version 2 header with the command `LOCAL`, for connections that the proxy makes on its own
/// behalf. For version 1, send [`v1`] with the connection's own addresses instead, because many
/// receivers reject `UNKNOWN`.
pub const LOCAL_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";

const PROXY: u8 = 0x21; // version 2 in the high four bits, the command `PROXY` in the low four
const IPV4: u8 = 0x10;
const IPV6: u8 = 0x20;
const STREAM: u8 = 0x01;
const DGRAM: u8 = 0x02;

/// Builds the PROXY protocol version 1 header for a TCP connection.
pub fn v1(addresses: Addresses) -> Vec<u8> {
    let (source, destination) = in_one_family(addresses);
    let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
    let (source, destination) = (in_text(source), in_text(destination));
    let (from, to) = (addresses.source.port(), addresses.destination.port());
    format!("PROXY {family} {source} {destination} {from} {to}\r\n").into_bytes()
}

/// Formats an IP address for a version 1 header. An IPv4-mapped address is written in hexadecimal
/// instead of as `::ffff:192.0.2.1`, because section 2.1 allows no dots in IPv6 addresses.
fn in_text(address: IpAddr) -> String {
    match address {
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
            let [.., high, low] = v6.segments();
            format!("::ffff:{high:x}:{low:x}")
        }
        address => address.to_string(),
    }
}

/// Builds the PROXY protocol version 2 header for a client's TCP connection. Adds a checksum if the
/// header from which `tlvs` were received had a checksum.
pub fn v2(addresses: Addresses, tlvs: &Tlvs) -> Vec<u8> {
    v2_over(STREAM, addresses, tlvs)
}

/// Builds the PROXY protocol version 2 header for a client's UDP session.
pub fn v2_udp(addresses: Addresses) -> Vec<u8> {
    v2_over(DGRAM, addresses, &Tlvs::default())
}

fn v2_over(transport: u8, addresses: Addresses, tlvs: &Tlvs) -> Vec<u8> {
    let pair = in_one_family(addresses);
    let (family, address_bytes) = match pair.0 {
        IpAddr::V4(_) => (IPV4, INET_BYTES),
        IpAddr::V6(_) => (IPV6, INET6_BYTES),
    };
    let sum_bytes = if tlvs.is_checksummed {
        CRC32C_TLV_BYTES
    } else {
        0
    };
    let length = address_bytes + tlvs.bytes.len() + sum_bytes;
    let stated = u16::try_from(length).expect("TLVs come from a header of 4,096 bytes at most");
    let mut header = Vec::with_capacity(FIXED_BYTES + length);
    header.extend_from_slice(&SIGNATURE);
    header.extend_from_slice(&[PROXY, family | transport]);
    header.extend_from_slice(&stated.to_be_bytes());
    for address in [pair.0, pair.1] {
        match address {
            IpAddr::V4(address) => header.extend_from_slice(&address.octets()),
            IpAddr::V6(address) => header.extend_from_slice(&address.octets()),
        }
    }
    for end in [addresses.source, addresses.destination] {
        header.extend_from_slice(&end.port().to_be_bytes());
    }
    header.extend_from_slice(&tlvs.bytes);
    if tlvs.is_checksummed {
        header.extend_from_slice(&[TLV_CRC32C, 0, 4]);
        let sum = crc32c::of(&[&header, &[0; 4]]);
        header.extend_from_slice(&sum.to_be_bytes());
    }
    header
}

/// Returns the source and destination IP in the same family, as a PROXY header requires. If only
/// one of them is IPv6, the other becomes an IPv4-mapped IPv6 address.
fn in_one_family(addresses: Addresses) -> (IpAddr, IpAddr) {
    let (source, destination) = (addresses.source.ip(), addresses.destination.ip());
    if source.is_ipv4() == destination.is_ipv4() {
        return (source, destination);
    }
    (mapped(source).into(), mapped(destination).into())
}

fn mapped(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}
