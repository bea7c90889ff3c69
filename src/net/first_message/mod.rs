//! Finds a client's key in its first message.
//!
//! Each protocol's parser is a pure function of the bytes received so far. It returns a result as
//! soon as further bytes cannot change that result. The key therefore does not depend on how the
//! message was split into packets.

mod mqtt;
mod radius;
mod rdp;
mod regex;
pub(crate) mod sip;
mod tls;

#[cfg(any(test, feature = "testing"))]
pub mod exercise; // checks for arbitrary bytes, for tests and fuzz targets
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::net::SocketAddr;

use crate::config::{MAX_SLICE_END, MessagePart};

/// How many bytes of a client's first message the protocol parsers search for the key.
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// Maximum length of a key from a first message; longer keys are truncated. Clients whose keys have
/// the same beginning then share a group, which is harmless.
const MAX_KEY_BYTES: usize = 1024;

/// The routing information that was found in a client's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found<'m> {
    Key(Cow<'m, [u8]>),
    /// The server to which an RDP connection broker has redirected the client.
    Server(SocketAddr),
}

impl Found<'_> {
    pub fn into_owned(self) -> Found<'static> {
        match self {
            Found::Key(key) => Found::Key(key.into_owned().into()),
            Found::Server(server) => Found::Server(server),
        }
    }
}

/// The reason why no key was found in a client's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// The message is incomplete, and further bytes may contain the key.
    NeedMore,
    None,
}

type Result<T> = std::result::Result<T, Missing>;

/// Returns the maximum number of bytes that [`read`] examines for this kind of key.
pub(crate) fn limit(part: &MessagePart) -> usize {
    match part {
        MessagePart::Slice(slice) => slice.end,
        MessagePart::Regex(_) => MAX_SLICE_END,
        _ => MAX_MESSAGE_BYTES,
    }
}

/// Extracts the key from a client's first message. Set `is_whole` if no further bytes can arrive.
pub(crate) fn read<'m>(part: &MessagePart, message: &'m [u8], is_whole: bool) -> Result<Found<'m>> {
    let message = &message[..message.len().min(limit(part))];
    let is_whole = is_whole || message.len() == limit(part);
    let key = |bytes| Found::Key(Cow::Borrowed(bytes));
    let found = match part {
        MessagePart::Slice(slice) if is_whole => {
            return Ok(key(message.get(slice.start..).unwrap_or_default()));
        }
        MessagePart::Slice(_) => Err(Missing::NeedMore),
        MessagePart::Regex(regex) => regex::first_match(regex, message, is_whole).map(key),
        MessagePart::TlsServerName => tls::server_name(message).map(|it| Found::Key(it.into())),
        MessagePart::MqttClientId => mqtt::client_id(message).map(key),
        MessagePart::RdpUser => rdp::cookie(message),
        MessagePart::RadiusCallingStationId => {
            radius::attribute(message, radius::CALLING_STATION_ID).map(key)
        }
        MessagePart::RadiusUserName => radius::attribute(message, radius::USER_NAME).map(key),
        MessagePart::SipCallId => sip::call_id(message).map(key),
    };
    match found {
        Ok(Found::Key(key)) if key.is_empty() => Err(Missing::None),
        Ok(Found::Key(key)) if key.len() > MAX_KEY_BYTES => {
            Ok(Found::Key(key[..MAX_KEY_BYTES].to_vec().into()))
        }
        Err(Missing::NeedMore) if is_whole => Err(Missing::None),
        found => found,
    }
}

/// A cursor over a protocol field whose length is known, but whose bytes may not all have arrived.
struct Field<'m> {
    arrived: &'m [u8],
    left: usize,
}

impl<'m> Field<'m> {
    fn of(message: &'m [u8]) -> Field<'m> {
        Field {
            arrived: message,
            left: usize::MAX,
        }
    }

    /// Consumes the next `length` bytes and returns them as a nested field. This succeeds even if
    /// the bytes have not arrived yet, so a parser can skip them.
    fn field(&mut self, length: usize) -> Result<Field<'m>> {
        self.left = self.left.checked_sub(length).ok_or(Missing::None)?;
        let (arrived, rest) = self.arrived.split_at(length.min(self.arrived.len()));
        self.arrived = rest;
        Ok(Field {
            arrived,
            left: length,
        })
    }

    fn rest(&self) -> Result<&'m [u8]> {
        self.arrived.get(..self.left).ok_or(Missing::NeedMore)
    }

    /// Reads a big-endian integer that is `bytes` bytes long.
    fn number(&mut self, bytes: usize) -> Result<usize> {
        let bytes = self.field(bytes)?.rest()?.iter();
        Ok(bytes.fold(0, |number, &byte| number << 8 | usize::from(byte)))
    }

    /// Reads a length-prefixed field whose big-endian prefix is `bytes` bytes long.
    fn sized(&mut self, bytes: usize) -> Result<Field<'m>> {
        let length = self.number(bytes)?;
        self.field(length)
    }

    /// Consumes `bytes`, which must come next in the message. Fails with `Missing::None` as soon as
    /// a different byte arrives.
    fn expect(&mut self, bytes: &[u8]) -> Result<()> {
        let field = self.field(bytes.len())?;
        require(bytes.starts_with(field.arrived))?;
        field.rest().map(drop)
    }
}

fn require(holds: bool) -> Result<()> {
    holds.ok_or(Missing::None)
}
