//! The keys of the stick table. A key identifies a client.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::service_key::KeyParts;
use crate::config::is_service_name;
use crate::util::bytes::hex_digit;

/// A client's IP address in the form used in keys. IPv4 is stored as IPv4-mapped IPv6, and IPv6 is
/// truncated to `key_ipv6_prefix` bits. Some keys hold a hash in a reserved IPv6 range instead of a
/// real address (see [`KeyRef::ip`]).
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(from = "IpAddr", into = "IpAddr")]
pub struct ClientIp([u8; 16]);

impl ClientIp {
    /// The unspecified address, which no client has.
    pub const NONE: ClientIp = ClientIp([0; 16]);

    /// Converts an IP address to the form used in keys. Of an IPv6 address, only the first
    /// `ipv6_prefix` bits (1 to 128) are kept.
    pub fn new(ip: IpAddr, ipv6_prefix: u8) -> ClientIp {
        match ip.to_canonical() {
            IpAddr::V4(v4) => ClientIp(v4.to_ipv6_mapped().octets()),
            IpAddr::V6(v6) => {
                let host_bits = 128 - u32::from(ipv6_prefix.min(128));
                let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
                ClientIp((u128::from_be_bytes(v6.octets()) & mask).to_be_bytes())
            }
        }
    }

    /// Rebuilds an address from the sixteen bytes that [`ClientIp::octets`] returned.
    pub fn from_octets(octets: [u8; 16]) -> ClientIp {
        ClientIp(octets)
    }

    /// Returns the address as sixteen bytes. An IPv4 address is in IPv4-mapped form.
    pub fn octets(self) -> [u8; 16] {
        self.0
    }

    /// Creates a client address from the four bytes of an IPv4 address.
    pub(super) fn from_ipv4_octets(octets: [u8; 4]) -> ClientIp {
        ClientIp(Ipv4Addr::from(octets).to_ipv6_mapped().octets())
    }

    /// Returns the four bytes of an IPv4 address, or `None` for IPv6.
    pub(super) fn ipv4_octets(self) -> Option<[u8; 4]> {
        let ipv4 = Ipv6Addr::from(self.0).to_ipv4_mapped();
        ipv4.map(|ipv4| ipv4.octets())
    }

    /// Returns the IP address. For an IPv6 address that was truncated to a prefix, this is the
    /// network's address.
    pub fn ip(self) -> IpAddr {
        IpAddr::V6(Ipv6Addr::from(self.0)).to_canonical()
    }
}

impl From<IpAddr> for ClientIp {
    fn from(ip: IpAddr) -> ClientIp {
        ClientIp::new(ip, 128)
    }
}

impl From<ClientIp> for IpAddr {
    fn from(client: ClientIp) -> IpAddr {
        client.ip()
    }
}

impl std::fmt::Display for ClientIp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ip().fmt(f)
    }
}

impl std::fmt::Debug for ClientIp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ip().fmt(f)
    }
}

/// A borrowed stick table key, which identifies a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyRef<'a> {
    /// The client's IP address. If the key does not use that address, or belongs to a service
    /// configured as `[services.NAME]`, this is instead a hash in a reserved IPv6 range.
    pub ip: ClientIp,
    /// The key's bytes from the client's first message. `None` if the key type does not use that
    /// message, or if the message did not arrive in time. For a service configured as
    /// `[services.NAME]`, this is always set and also encodes the service's name and the client's
    /// real address.
    pub slice: Option<&'a [u8]>,
}

/// The text that is shown in place of the address for a key without an address.
const ANY_ADDRESS: &str = "*";

impl<'a> KeyRef<'a> {
    /// Creates a key that identifies a client only by `slice` (bytes from its first message),
    /// whatever its IP address.
    ///
    /// Tables are sharded by address, so the key gets a synthetic address: a hash of the slice in
    /// the discard block 100::/64 (RFC 6666). That address is stored on disk, so its computation
    /// must never change.
    pub fn without_address(slice: Option<&'a [u8]>) -> KeyRef<'a> {
        let hash = super::rendezvous::key_hash(KeyRef {
            ip: ClientIp::NONE,
            slice,
        });
        KeyRef {
            ip: ClientIp((0x100 << 112 | u128::from(hash)).to_be_bytes()),
            slice,
        }
    }

    pub(super) fn has_address(self) -> bool {
        self.ip != KeyRef::without_address(self.slice).ip
    }

    /// Copies this borrowed key into an owned [`Key`].
    pub fn to_key(self) -> Key {
        Key {
            ip: self.ip,
            slice: self.slice.map(Into::into),
        }
    }
}

/// An owned stick table key, which identifies a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Key {
    /// The client's IP address. If the key does not use that address, or belongs to a service
    /// configured as `[services.NAME]`, this is instead a hash in a reserved IPv6 range.
    pub ip: ClientIp,
    /// The key's bytes from the client's first message, if it has any. For a service configured as
    /// `[services.NAME]`, this is always set and also encodes the service's name and the client's
    /// real address.
    pub slice: Option<Box<[u8]>>,
}

impl Key {
    /// Borrows this key as a [`KeyRef`].
    pub fn as_ref(&self) -> KeyRef<'_> {
        KeyRef {
            ip: self.ip,
            slice: self.slice.as_deref(),
        }
    }

    /// Returns this key with its IPv6 address truncated to the first `ipv6_prefix` bits.
    pub fn cut_to(self, ipv6_prefix: u8) -> Key {
        let parts = self.as_ref().parts();
        let address = parts.address.map(|it| ClientIp::new(it.ip(), ipv6_prefix));
        KeyParts { address, ..parts }.to_key()
    }

    /// Parses a key from the text form in which [`KeyRef`] is displayed.
    ///
    /// # Errors
    /// If the text has another form, or the slice is longer than a key allows.
    pub fn parse(text: &str) -> Result<Key, KeyError> {
        let (address, slice) = match text.split_once('/') {
            Some((address, slice)) => (address, Some(slice)),
            None => (text, None),
        };
        let named = address
            .split_once('@')
            .filter(|(name, _)| is_service_name(name));
        let (service, address) = named.map_or((None, address), |(name, rest)| (Some(name), rest));
        let ip = (address != ANY_ADDRESS)
            .then(|| address.parse::<IpAddr>())
            .transpose();
        let ip = ip.map_err(|_| KeyError::Address(shown(address)))?;
        let message = slice.map(parse_slice).transpose()?;
        let parts = KeyParts {
            service,
            address: ip.map(ClientIp::from),
            message: message.as_deref(),
        };
        Ok(parts.to_key())
    }
}

/// The reason why a text cannot be parsed as a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key's address part, before the first slash, is neither an IP address nor `*`.
    #[error("{0:?} is not an IP address; a key is `ADDRESS` or `ADDRESS/SLICE`")]
    Address(String),
    /// The key's slice (the text after the slash) contains a byte that must be written as `\xNN`.
    #[error("byte {at} of the slice has to be written as `\\x{byte:02x}`")]
    Raw {
        /// The byte's position in the text after the slash, counted from 0.
        at: usize,
        /// The byte that must be escaped.
        byte: u8,
    },
    /// The key's slice (the text after the slash) contains a backslash that starts no valid escape.
    #[error(
        "at byte {at} of the slice: expected a second backslash, or `x` and two hexadecimal digits, \
         after the backslash"
    )]
    Escape {
        /// The backslash's position in the text after the slash, counted from 0.
        at: usize,
    },
    /// The key's slice (the text after the slash) is longer than allowed.
    #[error("the slice has more than {} bytes", crate::config::MAX_SLICE_END)]
    TooLong,
}

/// Returns the first 64 characters of `text`, for quoting in an error message.
fn shown(text: &str) -> String {
    text.chars().take(64).collect()
}

/// Parses the part of a displayed key after the slash, and decodes its backslash escapes.
fn parse_slice(text: &str) -> Result<Vec<u8>, KeyError> {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let at = text.len() - rest.len();
        let (value, taken) = match (byte, after) {
            (b'\\', [b'\\', ..]) => (b'\\', 2),
            (b'\\', [b'x', high, low, ..]) => {
                let digits = hex_digit(*high).zip(hex_digit(*low));
                let (high, low) = digits.ok_or(KeyError::Escape { at })?;
                (high << 4 | low, 4)
            }
            (b'\\', _) => return Err(KeyError::Escape { at }),
            (0x21..=0x7e, _) => (byte, 1),
            _ => return Err(KeyError::Raw { at, byte }),
        };
        bytes.push(value);
        if bytes.len() > crate::config::MAX_SLICE_END {
            return Err(KeyError::TooLong);
        }
        rest = &rest[taken..];
    }
    Ok(bytes)
}

/// Formats a key as `ip` or `ip/slice`, with the prefix `NAME@` for a service configured as
/// `[services.NAME]`. A key without an address shows `*` for `ip`. In the slice, a backslash
/// becomes `\\`, and a space or unprintable byte becomes `\xNN`. A key is therefore always one word
/// in a log line.
impl std::fmt::Display for KeyRef<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = self.parts();
        if let Some(service) = parts.service {
            write!(f, "{service}@")?;
        }
        match parts.address {
            Some(address) => address.fmt(f)?,
            None => f.write_str(ANY_ADDRESS)?,
        }
        let Some(slice) = parts.message else {
            return Ok(());
        };
        f.write_str("/")?;
        for &byte in slice {
            match byte {
                b'\\' => f.write_str("\\\\")?,
                0x21..=0x7e => write!(f, "{}", char::from(byte))?,
                _ => write!(f, "\\x{byte:02x}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Key> {
        let ip = prop_oneof![
            any::<[u8; 4]>().prop_map(IpAddr::from),
            any::<[u8; 16]>().prop_map(IpAddr::from)
        ];
        let slice = prop::option::of(prop::collection::vec(any::<u8>(), 0..40));
        (ip, slice).prop_map(|(ip, slice)| Key {
            ip: ClientIp::new(ip, 128),
            slice: slice.map(Vec::into),
        })
    }

    proptest! {
        #[test]
        fn a_displayed_key_is_read_back(key in keys()) {
            let text = key.as_ref().to_string();
            prop_assert!(text.bytes().all(|byte| byte.is_ascii_graphic()), "{}", text);
            prop_assert_eq!(Key::parse(&text), Ok(key));
        }

        #[test]
        fn any_text_that_is_a_key_is_displayed_as_that_key(text in "(10\\.0\\.0\\.1|::1)?(/([a-f0-9x]|\\\\|\\PC){0,12})?") {
            if let Ok(key) = Key::parse(&text) {
                let shown = key.as_ref().to_string();
                prop_assert_eq!(Key::parse(&shown), Ok(key));
            }
        }
    }

    #[test]
    fn errors_say_what_is_wrong_with_a_key() {
        let wrong = |text: &str| Key::parse(text).expect_err(text).to_string();
        assert!(
            wrong("").contains("\"\" is not an IP address"),
            "{}",
            wrong("")
        );
        assert!(wrong("10.0.0/x").contains("\"10.0.0\" is not"));
        assert!(wrong("10.0.0.1/a b").contains("byte 1 of the slice has to be written as `\\x20`"));
        for text in ["::1/\\", "::1/\\x", "::1/\\x0", "::1/\\xg0", "::1/\\n"] {
            assert_eq!(Key::parse(text), Err(KeyError::Escape { at: 0 }), "{text}");
        }
        let long = format!("::1/{}", "a".repeat(4097));
        assert!(wrong(&long).contains("more than 4096 bytes"));
    }

    #[test]
    fn an_address_can_be_written_in_any_form() {
        let key = Key::parse("::ffff:10.0.0.1/A\\x0A").unwrap();
        assert_eq!(key.as_ref().to_string(), "10.0.0.1/A\\x0a");
        assert_eq!(key.slice.as_deref(), Some(&b"A\n"[..]));
    }
}
