//! Headers of the PROXY protocol, versions 1 and 2: from bytes to values and back, without sockets.
//!
//! Section numbers refer to HAProxy's specification (`proxy-protocol.txt`, 2020/03/05).

mod crc32c; // the checksum of version 2
#[cfg(any(test, feature = "testing"))]
pub mod exercise; // checks that must hold for any bytes
mod read; // bytes to values
mod write; // values to bytes

#[cfg(test)]
mod tests;

use std::net::SocketAddr;

pub use read::{Malformed, has_signature, read};
pub use write::{LOCAL_V2, v1, v2, v2_udp};

/// Longest version 2 header, including its first 16 bytes. The specification considers 536 sufficient.
/// Longer ones are malformed.
pub const MAX_HEADER_BYTES: usize = 4096;
/// Longest version 1 header, including the line end (section 2.1).
pub const MAX_LINE_BYTES: usize = 107;

/// The start of every version 2 header (section 2.2).
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The fixed part of a version 2 header, up to the length of the rest.
const FIXED_BYTES: usize = 16;

const INET_BYTES: usize = 12;
const INET6_BYTES: usize = 36;
const UNIX_BYTES: usize = 216;

/// Type and length of a TLV, which precede its value.
const TLV_HEAD_BYTES: usize = 3;
const TLV_CRC32C: u8 = 0x03;
const TLV_NOOP: u8 = 0x04;
const TLV_NETNS: u8 = 0x30;
/// A checksum TLV with its value.
const CRC32C_TLV_BYTES: usize = TLV_HEAD_BYTES + 4;

/// What a header says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The client's connection. `None` if the header has no address: for connections of the sender
    /// itself (`LOCAL`), and for `UNKNOWN`, `UNSPEC`, Unix sockets and datagrams. Then the connection's
    /// own addresses count.
    pub addresses: Option<Addresses>,
    /// Further data of version 2; empty without addresses.
    pub tlvs: Tlvs,
}

/// Both addresses of the client's connection. IPv4-mapped addresses are stored as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The client.
    pub source: SocketAddr,
    /// The address to which it connected.
    pub destination: SocketAddr,
}

impl Addresses {
    /// Addresses in any form.
    pub fn new(source: SocketAddr, destination: SocketAddr) -> Addresses {
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Addresses {
            source: canonical(source),
            destination: canonical(destination),
        }
    }
}

/// TLVs to send on. Without padding (`NOOP`), the network namespace (`NETNS`), which means nothing on
/// another host, and the checksum (`CRC32C`), which is computed again.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tlvs {
    bytes: Box<[u8]>,
    is_checksummed: bool,
}
