//! Defines which session a datagram belongs to.
//!
//! Usually there is one session for each pair of client address and local address. But a RADIUS or
//! SIP client sends for many devices or calls from one socket. Each device or call then has its own
//! key, group and session.

use std::hash::{Hash, Hasher};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::config::{MessagePart, ServiceSettings};
use crate::net::first_message::{self, Found};

/// The identity of a UDP session: the client's address, the local address that the client sends to,
/// and the hash of the datagram's key.
pub type Flow = (SocketAddr, SocketAddr, Tag);

/// A [`Flow`] as the key of a hash table. It is hashed for every datagram, so its `Hash` packs the
/// fields into two writes instead of ten.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FlowKey(pub Flow);

impl Hash for FlowKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let (client, local, Tag(tag)) = &self.0;
        let bits = |address: &SocketAddr| match address {
            SocketAddr::V4(address) => address.ip().to_bits().into(),
            SocketAddr::V6(address) => address.ip().to_bits(),
        };
        let ports = u32::from(client.port()) << 16 | u32::from(local.port());
        state.write_u128(bits(client));
        state.write_u128(
            u128::from(u64::from_ne_bytes(*tag)) << 64
                | u128::from(ports) << 32
                | bits(local) & 0xffff_ffff,
        );
    }
}

/// A hash of the key inside a datagram, such as a SIP Call-ID. It is the same in every process, and
/// is zero if the datagram has no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tag([u8; 8]);

impl Tag {
    /// The special tag of sessions that balance each datagram separately (`udp::spread`). A sender
    /// has one such session per group, all with the same [`Flow`].
    pub const SPREAD: Tag = Tag([0xff; 8]);

    /// Returns the message part from which each datagram on this port gets its own key. Returns
    /// `None` if the service does not use per-datagram keys on the port.
    pub(crate) fn part_at(service: &ServiceSettings, port: u16) -> Option<&MessagePart> {
        let part = service.key.as_ref()?.message.as_ref()?;
        let ports = service.first_message_ports.as_ref();
        (part.is_per_datagram() && ports.is_none_or(|it| it.contains(&port))).then_some(part)
    }

    pub fn of(part: &MessagePart, datagram: &[u8]) -> Tag {
        let Ok(Found::Key(key)) = first_message::read(part, datagram, true) else {
            return Tag::default();
        };
        let hash = Sha256::digest(key);
        Tag(std::array::from_fn(|at| hash[at]))
    }
}
