//! Extracts the server name (SNI) from a TLS ClientHello (RFC 8446, section 4.1.2, and RFC 6066,
//! section 3).
//!
//! rustls is not used because it needs the whole ClientHello. It also rejects old clients that the
//! servers may accept.

use super::{Field, Missing, Result};

const HANDSHAKE: u8 = 22;
const MAJOR_VERSION: u8 = 3;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: usize = 0;
const HOST_NAME: u8 = 0;

/// Returns the server name (SNI) of a ClientHello, in lower case and without a trailing dot.
pub(super) fn server_name(message: &[u8]) -> Result<Vec<u8>> {
    // Join the payloads of the TLS records, because a ClientHello may span several records.
    let (mut records, mut hello) = (Field::of(message), Vec::new());
    let end = loop {
        match record(&mut records) {
            Ok(part) => hello.extend_from_slice(part),
            Err(end) => break end,
        }
    };
    match name_in(&hello) {
        Ok(name) => Ok(name.trim_suffix(b".").to_ascii_lowercase()),
        Err(Missing::NeedMore) => Err(end),
        Err(Missing::None) => Err(Missing::None),
    }
}

/// Returns the payload of the next TLS handshake record, as far as it has arrived.
fn record<'m>(records: &mut Field<'m>) -> Result<&'m [u8]> {
    records.expect(&[HANDSHAKE, MAJOR_VERSION])?;
    records.field(1)?; // skip the minor version
    Ok(records.sized(2)?.arrived)
}

fn name_in(handshake: &[u8]) -> Result<&[u8]> {
    let mut handshake = Field::of(handshake);
    handshake.expect(&[CLIENT_HELLO])?;
    let mut hello = handshake.sized(3)?;
    hello.field(2 + 32)?; // skip version and random
    hello.sized(1)?; // skip the session id
    hello.sized(2)?; // skip the cipher suites
    hello.sized(1)?; // skip the compression methods
    let mut extensions = hello.sized(2)?;
    loop {
        let (kind, mut extension) = (extensions.number(2)?, extensions.sized(2)?);
        if kind == SERVER_NAME {
            let mut names = extension.sized(2)?;
            names.expect(&[HOST_NAME])?;
            return names.sized(2)?.rest();
        }
    }
}
