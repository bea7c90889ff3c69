//! Encodes the keys of named services (`[services.NAME]`). These keys are stored on disk, so the
//! encoding must never change.
//!
//! To the stick tables, every key is an address plus a slice of bytes. The key of a named service
//! has a synthetic address in 101::/16, a range that the IETF has reserved and that is never
//! routed. That address contains the service's id and a hash of the client's address. If the key
//! does not use the client's address, the bytes from the client's first message are hashed instead.
//! The sticks of one client in one service thus share an address that no other stick has. The slice
//! contains the service's name, the real address and the bytes from the first message.

use super::key::{ClientIp, Key, KeyRef};
use super::rendezvous::key_hash;
use crate::config::{MAX_SERVICE_NAME, MAX_SLICE_END, ServiceId};
use crate::util::bytes::Reader;

const BLOCK: u128 = 0x101;

/// A flag in the encoded key of a named service: the client's IPv4 address follows. The flags byte
/// comes after the service's name.
const IPV4: u8 = 1;
const IPV6: u8 = 2;
const MESSAGE: u8 = 4;

/// Maximum number of bytes from a client's first message in the key of a named service. Further
/// bytes are dropped.
const MAX_MESSAGE_BYTES: usize = MAX_SLICE_END - MAX_SERVICE_NAME - 2 - size_of::<ClientIp>();

/// The components of a key. A key with neither `address` nor `message` treats all clients as one
/// (`key = "everybody"`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyParts<'k> {
    /// The name of the key's service, or `None` for the top-level service.
    pub service: Option<&'k str>,
    pub address: Option<ClientIp>,
    /// The bytes that were extracted from the client's first message.
    pub message: Option<&'k [u8]>,
}

impl ClientIp {
    /// Returns the address under which the stick tables store this client of `service`. For the
    /// top-level service, this is the address itself. For any other service, it is a reserved IPv6
    /// address that encodes the service's id and a hash of the client's address.
    pub(crate) fn in_service(self, service: ServiceId) -> ClientIp {
        if service == ServiceId::UNNAMED {
            return self;
        }
        let (ip, slice) = (self, None);
        ClientIp::of_service(service, key_hash(KeyRef { ip, slice }) | 1)
    }

    fn of_service(service: ServiceId, hash: u64) -> ClientIp {
        let bits = BLOCK << 112 | u128::from(service.0) << 80 | u128::from(hash);
        ClientIp::from_octets(bits.to_be_bytes())
    }

    /// Returns the service of a key with this address. Keys of named services have a reserved IPv6
    /// address that encodes the service's id. Any other address belongs to the top-level service.
    pub(crate) fn service(self) -> ServiceId {
        let bits = u128::from_be_bytes(self.octets());
        if bits >> 112 == BLOCK {
            ServiceId((bits >> 80) as u32)
        } else {
            ServiceId::UNNAMED
        }
    }

    /// Returns whether this is the placeholder address of `key = "everybody"`, under which all
    /// clients of a service share one stick.
    pub(crate) fn is_everybody(self) -> bool {
        match self.service() {
            ServiceId::UNNAMED => {
                self.octets()[..2] == [1, 0] && self == KeyRef::without_address(None).ip
            }
            service => self == ClientIp::of_service(service, 0),
        }
    }
}

impl Key {
    /// Returns the key that all clients of a service share with `key = "everybody"`.
    pub(crate) fn of_everybody(service: Option<&str>) -> Key {
        let parts = KeyRef::without_address(None).parts();
        KeyParts { service, ..parts }.to_key()
    }
}

impl KeyParts<'_> {
    pub fn to_key(self) -> Key {
        let Some(name) = self.service else {
            let slice = self.message;
            let with_address = self.address.map(|ip| KeyRef { ip, slice });
            return with_address
                .unwrap_or_else(|| KeyRef::without_address(slice))
                .to_key();
        };
        self.to_key_in(ServiceId::of(name), name)
    }

    /// Builds the key for the named service `name`. Unlike [`KeyParts::to_key`], it takes the
    /// service's id from the caller instead of hashing the name.
    pub fn to_key_in(self, service: ServiceId, name: &str) -> Key {
        let message = self
            .message
            .map(|it| &it[..it.len().min(MAX_MESSAGE_BYTES)]);
        let ip = match (self.address, message) {
            (Some(address), _) => address.in_service(service),
            (None, Some(_)) => KeyRef::without_address(message).ip.in_service(service),
            (None, None) => ClientIp::of_service(service, 0),
        };
        let octets = self.address.map_or_default(ClientIp::octets);
        let (flag, address) = match self.address.map(ClientIp::ipv4_octets) {
            Some(Some(_)) => (IPV4, &octets[12..]),
            Some(None) => (IPV6, &octets[..]),
            None => (0, &[][..]),
        };
        let flags = flag | message.map_or(0, |_| MESSAGE);
        let slice = [
            &[name.len() as u8],
            name.as_bytes(),
            &[flags],
            address,
            message.unwrap_or_default(),
        ];
        Key {
            ip,
            slice: Some(slice.concat().into()),
        }
    }

    fn of_slice(slice: &[u8]) -> Option<KeyParts<'_>> {
        let mut reader = Reader::new(slice);
        let length = reader.u8().ok()?;
        let name = str::from_utf8(reader.take(length.into()).ok()?).ok();
        let name = name.filter(|name| crate::config::is_service_name(name))?;
        let flags = reader.u8().ok()?;
        let (address, used) = match flags & !MESSAGE {
            IPV4 => (Some(ClientIp::from_ipv4_octets(reader.array().ok()?)), 4),
            IPV6 => (Some(ClientIp::from_octets(reader.array().ok()?)), 16),
            _ => (None, 0),
        };
        Some(KeyParts {
            service: Some(name),
            address,
            message: (flags & MESSAGE != 0).then(|| &slice[name.len() + 2 + used..]),
        })
    }
}

impl<'k> KeyRef<'k> {
    pub(crate) fn parts(self) -> KeyParts<'k> {
        let slice = self
            .slice
            .filter(|_| self.ip.service() != ServiceId::UNNAMED);
        slice
            .and_then(KeyParts::of_slice)
            .unwrap_or_else(|| KeyParts {
                service: None,
                address: self.has_address().then_some(self.ip),
                message: self.slice,
            })
    }
}

/// Methods for keys in records of bounded size.
impl KeyParts<'_> {
    /// Builds the key with only the start of its message part.
    pub(crate) fn to_short_key(self) -> Key {
        let message = self.message.map(shortened);
        KeyParts { message, ..self }.to_key()
    }

    /// Returns whether this key from [`KeyParts::to_short_key`] has this message part.
    pub(crate) fn has_short_message(self, message: &[u8]) -> bool {
        self.message == Some(shortened(message))
    }
}

fn shortened(message: &[u8]) -> &[u8] {
    const MAX_BYTES: usize = 128;
    &message[..message.len().min(MAX_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_services_are_read_as_they_are_shown_and_differ_from_all_others() {
        let texts = [
            "writer@*",
            "reader@*",
            "writer@*/",
            "writer@192.0.2.1",
            "writer@2001:db8::1/a@b/\\x00",
            "writer@*/meter",
            "*/writer@*",
            "192.0.2.1",
            "*",
        ];
        let keys = texts.map(|text| Key::parse(text).unwrap());
        assert_eq!(keys.each_ref().map(|key| key.as_ref().to_string()), texts);
        let addresses: std::collections::BTreeSet<_> = keys.iter().map(|key| key.ip).collect();
        assert_eq!(addresses.len(), keys.len());
        let lasting = texts
            .iter()
            .zip(&keys)
            .filter(|(_, key)| key.ip.is_everybody());
        assert!(
            lasting
                .map(|(text, _)| *text)
                .eq(["writer@*", "reader@*", "*"])
        );
    }

    #[test]
    fn the_stored_form_stays() {
        let key = Key::parse("db@192.0.2.1/x").unwrap();
        assert_eq!(
            key.slice.as_deref(),
            Some(&b"\x02db\x05\xc0\x00\x02\x01x"[..])
        );
        assert_eq!(key.ip.to_string(), "101:3545:a43a:0:e18:af31:2c09:ecff");
    }
}
