//! The values of `TCPFFEE_KEY_TYPE`, which defines what identifies a client.

use std::ops::Range;

/// What identifies a client, as set by `TCPFFEE_KEY_TYPE`. A slice is the bytes `start..end` of the
/// client's first message, with `start < end <= 4096`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyType {
    /// The client is identified by its IP address.
    Ip,
    /// The client is identified by its IP address and a slice (a byte range) of its first message.
    IpWithFirstMessageSlice {
        /// The offset in the client's first message at which the key starts, counted from 0.
        start: usize,
        /// The offset in the client's first message just past the key's last byte.
        end: usize,
    },
    /// The client is identified by a slice (a byte range) of its first message, regardless of its
    /// address.
    FirstMessageSlice {
        /// The offset in the client's first message at which the key starts, counted from 0.
        start: usize,
        /// The offset in the client's first message just past the key's last byte.
        end: usize,
    },
    /// All clients share one key, so they are treated as a single client.
    None,
}

impl KeyType {
    /// Returns all key types, with the given slice bounds. The order must not change, because saved
    /// stick tables store a type as its index in this array.
    pub fn all(Range { start, end }: Range<usize>) -> [KeyType; 4] {
        [
            KeyType::Ip,
            KeyType::IpWithFirstMessageSlice { start, end },
            KeyType::FirstMessageSlice { start, end },
            KeyType::None,
        ]
    }

    /// Returns the value of `TCPFFEE_KEY_TYPE` that selects this type.
    pub fn name(self) -> &'static str {
        match self {
            KeyType::Ip => "IP",
            KeyType::IpWithFirstMessageSlice { .. } => "IP_WITH_FIRST_MESSAGE_SLICE",
            KeyType::FirstMessageSlice { .. } => "FIRST_MESSAGE_SLICE",
            KeyType::None => "NONE",
        }
    }

    /// Returns the byte range of the first message that is part of the key, or `None` if the key
    /// has no slice.
    pub fn slice(self) -> Option<Range<usize>> {
        match self {
            KeyType::IpWithFirstMessageSlice { start, end }
            | KeyType::FirstMessageSlice { start, end } => Some(start..end),
            KeyType::Ip | KeyType::None => None,
        }
    }
}
