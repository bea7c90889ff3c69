//! Which session a datagram belongs to.
//!
//! Mostly that is one for each pair of addresses. But a RADIUS or SIP client speaks for many devices or
//! calls from one socket, and each of those has its own key, group and session.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::config::{Config, MessagePart};
use crate::net::first_message::{self, Found};

/// The client's address, the one that it writes to, and the tag of the key.
pub type Flow = (SocketAddr, SocketAddr, Tag);

/// A hash of a datagram's key, the same in every process; zero without one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tag([u8; 8]);

impl Tag {
    /// The part that each datagram to this port of the service is searched for, if any.
    pub fn part_at(service: &Config, port: u16) -> Option<&MessagePart> {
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
