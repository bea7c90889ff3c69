//! Finds a client's key in its first message.
//!
//! Each reader is a function of the bytes so far. It decides as soon as further bytes cannot change the
//! result, so the result does not depend on how the message was split.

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

/// A protocol's key has to be within so many bytes.
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// A longer key is cut. Clients whose keys begin alike then share a group, which harms nobody.
const MAX_KEY_BYTES: usize = 1024;

/// What a message says about its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found<'m> {
    Key(Cow<'m, [u8]>),
    /// A broker has sent the client to this server.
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

/// Why there is no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Further bytes may bring one.
    NeedMore,
    None,
}

type Result<T> = std::result::Result<T, Missing>;

/// The most bytes that [`read`] looks at.
pub(crate) fn limit(part: &MessagePart) -> usize {
    match part {
        MessagePart::Slice(slice) => slice.end,
        MessagePart::Regex(_) => MAX_SLICE_END,
        _ => MAX_MESSAGE_BYTES,
    }
}

/// Reads the key. `is_whole`: no further bytes can come.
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

/// The rest of a field whose length is known, of which not all may have arrived.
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

    /// The next bytes as a field of their own, which may be skipped before it has arrived.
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

    /// A big-endian number of so many bytes.
    fn number(&mut self, bytes: usize) -> Result<usize> {
        let bytes = self.field(bytes)?.rest()?.iter();
        Ok(bytes.fold(0, |number, &byte| number << 8 | usize::from(byte)))
    }

    /// A field that begins with its length, in so many bytes.
    fn sized(&mut self, bytes: usize) -> Result<Field<'m>> {
        let length = self.number(bytes)?;
        self.field(length)
    }

    /// Passes these bytes. Others end the search as soon as they arrive.
    fn expect(&mut self, bytes: &[u8]) -> Result<()> {
        let field = self.field(bytes.len())?;
        require(bytes.starts_with(field.arrived))?;
        field.rest().map(drop)
    }
}

fn require(holds: bool) -> Result<()> {
    holds.then_some(()).ok_or(Missing::None)
}
