//! Parses the PROXY protocol header at the start of a stream.

use std::net::{IpAddr, SocketAddr};

use super::{
    Addresses, CRC32C_TLV_BYTES, FIXED_BYTES, Header, INET_BYTES, INET6_BYTES, MAX_HEADER_BYTES,
    MAX_LINE_BYTES, SIGNATURE, TLV_CRC32C, TLV_HEAD_BYTES, TLV_NETNS, TLV_NOOP, Tlvs, UNIX_BYTES,
    crc32c,
};

const LINE_START: &[u8] = b"PROXY ";

/// The reason why a PROXY protocol header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The stream starts with the signature of neither version 1 nor version 2.
    #[error("it does not start with a PROXY protocol header")]
    NoHeader,
    /// A version 1 header has no line end within [`MAX_LINE_BYTES`].
    #[error("its version 1 header has no line end within {MAX_LINE_BYTES} bytes")]
    LongLine,
    /// A version 1 header has an invalid protocol name, address, port or line end.
    #[error(
        "its version 1 header is not `PROXY TCP4`, `TCP6` or `UNKNOWN` with the addresses and \
         ports of a connection"
    )]
    Words,
    /// A binary header has this version number instead of 2.
    #[error("its binary header is of version {0}, not 2")]
    Version(u8),
    /// A version 2 header has this command, which is neither `LOCAL` nor `PROXY`.
    #[error("its version 2 header has the unknown command {0}")]
    Command(u8),
    /// A version 2 header has an unknown address family or transport.
    #[error("its version 2 header has the unknown family and transport {0:#04x}")]
    Family(u8),
    /// A version 2 header has this many bytes, which is more than [`MAX_HEADER_BYTES`].
    #[error("its version 2 header has {0} bytes, more than {MAX_HEADER_BYTES}")]
    Long(usize),
    /// A version 2 header is too short for the addresses of its family.
    #[error("its version 2 header is too short for its addresses")]
    Short,
    /// A TLV extends beyond the end of its version 2 header.
    #[error("its version 2 header has a TLV beyond its end")]
    Tlv,
    /// The CRC32C checksum of a version 2 header does not match.
    #[error("its version 2 header has a wrong checksum")]
    Checksum,
}

/// Parses the PROXY header at the start of `bytes`, and returns it with its length in bytes. The
/// remaining bytes are the client's data. Returns `None` if more bytes are needed.
///
/// # Errors
/// The header is malformed, and further bytes cannot change that.
pub fn read(bytes: &[u8]) -> Result<Option<(Header, usize)>, Malformed> {
    if is_prefix(bytes, &SIGNATURE) {
        return read_v2(bytes);
    }
    if is_prefix(bytes, LINE_START) {
        return read_v1(bytes);
    }
    Err(Malformed::NoHeader)
}

/// Returns whether `bytes` begins with the complete signature of PROXY protocol version 1 or 2.
pub fn has_signature(bytes: &[u8]) -> bool {
    bytes.starts_with(&SIGNATURE) || bytes.starts_with(LINE_START)
}

/// Returns whether `bytes` and `start` are equal up to the length of the shorter slice.
fn is_prefix(bytes: &[u8], start: &[u8]) -> bool {
    let common = bytes.len().min(start.len());
    bytes[..common] == start[..common]
}

fn read_v1(bytes: &[u8]) -> Result<Option<(Header, usize)>, Malformed> {
    let window = &bytes[..bytes.len().min(MAX_LINE_BYTES)];
    let Some(end) = window.iter().position(|&byte| byte == b'\n') else {
        return match bytes.len() >= MAX_LINE_BYTES {
            true => Err(Malformed::LongLine),
            false => Ok(None),
        };
    };
    let line = window[..end].strip_suffix(b"\r").ok_or(Malformed::Words)?;
    let words = line.strip_prefix(LINE_START).ok_or(Malformed::Words)?;
    let addresses = read_words(words).ok_or(Malformed::Words)?;
    let header = Header {
        addresses,
        tlvs: Tlvs::default(),
    };
    Ok(Some((header, end + 1)))
}

/// Parses the part of a version 1 header between `PROXY ` and the line end. Returns `None` if it is
/// malformed, and `Some(None)` for `UNKNOWN`.
fn read_words(words: &[u8]) -> Option<Option<Addresses>> {
    // Ignore whatever follows `UNKNOWN` on the line (section 2.1 of the specification).
    if words == b"UNKNOWN" || words.starts_with(b"UNKNOWN ") {
        return Some(None);
    }
    let mut words = std::str::from_utf8(words).ok()?.split(' ');
    if !matches!(words.next()?, "TCP4" | "TCP6") {
        return None;
    }
    // Accept either IP family for each address, regardless of `TCP4` or `TCP6`. nginx sends `TCP6`
    // with an IPv4 destination if the client uses IPv6 but a load balancer in front of nginx
    // forwards over IPv4.
    let mut address = || words.next()?.parse::<IpAddr>().ok();
    let (source, destination) = (address()?, address()?);
    let source = SocketAddr::new(source, port(words.next()?)?);
    let destination = SocketAddr::new(destination, port(words.next()?)?);
    match words.next() {
        None => Some(Some(Addresses::new(source, destination))),
        Some(_) => None,
    }
}

/// Parses a port, which must be a decimal number without sign or leading zeros.
fn port(word: &str) -> Option<u16> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_digit());
    let leads = word.len() > 1 && word.starts_with('0');
    (is_plain && !leads).then(|| word.parse().ok()).flatten()
}

fn read_v2(bytes: &[u8]) -> Result<Option<(Header, usize)>, Malformed> {
    let Some((fixed, rest)) = bytes.split_first_chunk::<FIXED_BYTES>() else {
        return Ok(None);
    };
    let [.., version_command, family, high, low] = *fixed;
    if version_command >> 4 != 2 {
        return Err(Malformed::Version(version_command >> 4));
    }
    let length = usize::from(u16::from_be_bytes([high, low]));
    if FIXED_BYTES + length > MAX_HEADER_BYTES {
        return Err(Malformed::Long(FIXED_BYTES + length));
    }
    let is_local = match version_command & 0xF {
        0 => true,
        1 => false,
        command => return Err(Malformed::Command(command)),
    };
    // Validate the family only for `PROXY`: in a `LOCAL` header, it must be ignored (section 2.2 of
    // the specification).
    if !is_local && (family >> 4 > 3 || family & 0xF > 2) {
        return Err(Malformed::Family(family));
    }
    let Some(block) = rest.get(..length) else {
        return Ok(None);
    };
    let header = match is_local {
        true => Header::empty(),
        false => read_block(fixed, family, block)?,
    };
    Ok(Some((header, FIXED_BYTES + length)))
}

/// Reads the addresses and TLVs of a `PROXY` header.
fn read_block(fixed: &[u8], family: u8, block: &[u8]) -> Result<Header, Malformed> {
    let length = match family >> 4 {
        1 => INET_BYTES,
        2 => INET6_BYTES,
        3 => UNIX_BYTES,
        // The family is unspecified, so the start of the TLVs is unknown.
        _ => return Ok(Header::empty()),
    };
    let (found, tlvs) = block.split_at_checked(length).ok_or(Malformed::Short)?;
    let tlvs = read_tlvs(&[fixed, found], tlvs)?;
    const STREAM: u8 = 1;
    if family & 0xF != STREAM {
        return Ok(Header::empty());
    }
    let addresses = inet::<4>(found).or_else(|| inet::<16>(found));
    Ok(match addresses {
        None => Header::empty(),
        Some(_) => Header { addresses, tlvs },
    })
}

/// Reads two addresses of `N` bytes and two ports. Returns `None` if `block` has another length.
fn inet<const N: usize>(block: &[u8]) -> Option<Addresses>
where
    IpAddr: From<[u8; N]>,
{
    let (&source, rest) = block.split_first_chunk::<N>()?;
    let (&destination, ports) = rest.split_first_chunk::<N>()?;
    let [sp0, sp1, dp0, dp1] = ports.try_into().ok()?;
    let source = (source, u16::from_be_bytes([sp0, sp1]));
    let destination = (destination, u16::from_be_bytes([dp0, dp1]));
    Some(Addresses::new(source.into(), destination.into()))
}

/// Parses the TLVs of a version 2 header and returns those that are forwarded to the server.
/// Verifies a checksum TLV, if present. `before` has the header's fixed part and addresses, which
/// the checksum covers too.
fn read_tlvs(before: &[&[u8]; 2], tlvs: &[u8]) -> Result<Tlvs, Malformed> {
    let mut kept = Vec::new();
    let mut is_checksummed = false;
    let mut rest = tlvs;
    while !rest.is_empty() {
        let [kind, high, low, ..] = *rest else {
            return Err(Malformed::Tlv);
        };
        let length = TLV_HEAD_BYTES + usize::from(u16::from_be_bytes([high, low]));
        let (tlv, behind) = rest.split_at_checked(length).ok_or(Malformed::Tlv)?;
        match kind {
            TLV_NOOP | TLV_NETNS => {}
            TLV_CRC32C => {
                is_checksummed = true;
                let at = tlvs.len() - rest.len();
                verify(before, &tlvs[..at], tlv, behind)?;
            }
            _ => kept.extend_from_slice(tlv),
        }
        rest = behind;
    }
    Ok(Tlvs {
        bytes: kept.into(),
        is_checksummed,
    })
}

/// Verifies the CRC32C in `tlv` against the whole header, with zeros in place of the checksum
/// itself (section 2.2.3). `ahead` and `behind` are the TLVs before and after `tlv`.
fn verify(
    [fixed, addresses]: &[&[u8]; 2],
    ahead: &[u8],
    tlv: &[u8],
    behind: &[u8],
) -> Result<(), Malformed> {
    let tlv: &[u8; CRC32C_TLV_BYTES] = tlv.try_into().map_err(|_| Malformed::Checksum)?;
    let [kind, high, low, stated @ ..] = *tlv;
    let blank = [kind, high, low, 0, 0, 0, 0];
    let sum = crc32c::of(&[fixed, addresses, ahead, &blank, behind]);
    (u32::from_be_bytes(stated) == sum).ok_or(Malformed::Checksum)
}

impl Header {
    /// Returns a header without addresses or TLVs.
    fn empty() -> Header {
        Header {
            addresses: None,
            tlvs: Tlvs::default(),
        }
    }
}
