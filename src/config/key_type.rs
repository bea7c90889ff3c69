//! What identifies a client.

use std::ops::Range;

/// `TCPFFEE_KEY_TYPE` with its bounds. A slice is the bytes `start..end` of what the client sends
/// first, with `start < end <= 4096`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyType {
    /// Its address.
    Ip,
    /// Its address and a slice.
    IpWithFirstMessageSlice {
        /// First byte, from 0.
        start: usize,
        /// One past the last byte.
        end: usize,
    },
    /// A slice, from whichever address.
    FirstMessageSlice {
        /// First byte, from 0.
        start: usize,
        /// One past the last byte.
        end: usize,
    },
    /// Nothing: everybody is one client.
    None,
}

impl KeyType {
    /// Every type, with these bounds. Saved stick tables name a type by its place in this list.
    pub fn all(Range { start, end }: Range<usize>) -> [KeyType; 4] {
        [
            KeyType::Ip,
            KeyType::IpWithFirstMessageSlice { start, end },
            KeyType::FirstMessageSlice { start, end },
            KeyType::None,
        ]
    }

    /// The value of `TCPFFEE_KEY_TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            KeyType::Ip => "IP",
            KeyType::IpWithFirstMessageSlice { .. } => "IP_WITH_FIRST_MESSAGE_SLICE",
            KeyType::FirstMessageSlice { .. } => "FIRST_MESSAGE_SLICE",
            KeyType::None => "NONE",
        }
    }

    /// The bounds of the slice, if keys have one.
    pub fn slice(self) -> Option<Range<usize>> {
        match self {
            KeyType::IpWithFirstMessageSlice { start, end }
            | KeyType::FirstMessageSlice { start, end } => Some(start..end),
            KeyType::Ip | KeyType::None => None,
        }
    }
}
