//! Parses and builds headers of the PROXY protocol, versions 1 and 2. This module does no I/O.
//!
//! Section numbers refer to HAProxy's specification (`proxy-protocol.txt`, 2020/03/05).

mod crc32c; // the checksum of version 2
#[cfg(any(test, feature = "testing"))]
pub mod exercise; // properties of the parser that tests and fuzz targets check on arbitrary bytes
mod read; // parses headers
mod write; // builds headers

#[cfg(test)]
mod tests;

use std::net::SocketAddr;

pub use read::{has_signature, read};
pub use write::{LOCAL_V2, v1, v2, v2_udp};

/// Maximum size of a version 2 header, including its 16 fixed bytes. Longer headers are rejected as
/// malformed. The specification considers 536 bytes sufficient.
pub const MAX_HEADER_BYTES: usize = 4096;
/// Longest version 1 header, including the line end (section 2.1).
pub const MAX_LINE_BYTES: usize = 107;

/// The start of every version 2 header (section 2.2).
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Size of the fixed part of a version 2 header: signature, command, family and length.
const FIXED_BYTES: usize = 16;

const INET_BYTES: usize = 12;
const INET6_BYTES: usize = 36;
const UNIX_BYTES: usize = 216;

/// Size of a TLV's type and length fields, which precede its value.
const TLV_HEAD_BYTES: usize = 3;
const TLV_CRC32C: u8 = 0x03;
const TLV_NOOP: u8 = 0x04;
const TLV_NETNS: u8 = 0x30;
/// Size of a whole CRC32C TLV, including its four-byte value.
const CRC32C_TLV_BYTES: usize = TLV_HEAD_BYTES + 4;

/// A parsed PROXY protocol header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The addresses of the client's original connection. `None` for `LOCAL`, `UNKNOWN`, `UNSPEC`,
    /// Unix sockets and datagrams. In those cases, the receiver uses the addresses of the
    /// connection on which the header arrived.
    pub addresses: Option<Addresses>,
    /// The TLVs of a version 2 header. Empty if `addresses` is `None`.
    pub tlvs: Tlvs,
}

/// Both addresses of the client's connection. IPv4-mapped addresses are stored as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The client's address.
    pub source: SocketAddr,
    /// The address to which the client connected.
    pub destination: SocketAddr,
}

impl Addresses {
    /// Creates the pair, converting IPv4-mapped IPv6 addresses to IPv4.
    pub fn new(source: SocketAddr, destination: SocketAddr) -> Addresses {
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Addresses {
            source: canonical(source),
            destination: canonical(destination),
        }
    }
}

/// The TLVs of a received PROXY header that are forwarded to the server. Three kinds are left out:
/// padding (`NOOP`), the network namespace (`NETNS`), which means nothing on another host, and the
/// checksum (`CRC32C`), which is computed again.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tlvs {
    bytes: Box<[u8]>,
    is_checksummed: bool,
}
