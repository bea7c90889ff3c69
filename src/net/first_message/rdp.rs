//! Extracts the cookie from an RDP connection request (MS-RDPBCGR, section 2.2.1.1). The cookie
//! contains a user name or a connection broker's routing token.
//!
//! Microsoft's clients 5.1 to 8.0 cut the user name to nine characters (note on section 3.2.5.3.1),
//! so `EXAMPLE\alice` and `EXAMPLE\anna` share one key.

use std::net::SocketAddr;

use super::{Field, Found, Missing, Result, require};

const TPKT_VERSION: u8 = 3;
const CONNECTION_REQUEST: usize = 0xe0;

pub(super) fn cookie(message: &[u8]) -> Result<Found<'_>> {
    let mut packet = Field::of(message);
    packet.expect(&[TPKT_VERSION, 0])?;
    let length = packet.number(2)?.checked_sub(4).ok_or(Missing::None)?;
    let mut request = packet.field(length)?;
    request.field(1)?; // skip the X.224 length indicator
    require(request.number(1)? & 0xf0 == CONNECTION_REQUEST)?;
    request.field(5)?; // skip the X.224 references and class
    request.expect(b"Cookie: msts")?;
    let Some(end) = request.arrived.windows(2).position(|it| it == b"\r\n") else {
        return request.rest().and(Err(Missing::None));
    };
    let line = &request.arrived[..end];
    if let Some(user) = line.strip_prefix(b"hash=") {
        // Convert the user name to lower case, because Windows ignores its case.
        let lower = str::from_utf8(user).map(|user| user.to_lowercase().into_bytes());
        return Ok(Found::Key(
            lower.unwrap_or_else(|_| user.to_ascii_lowercase()).into(),
        ));
    }
    let server = line.strip_prefix(b"=").and_then(server);
    server.map(Found::Server).ok_or(Missing::None)
}

/// Parses an RDP routing token such as `201326602.15629.0000`. The first two numbers are the
/// server's IPv4 address and port, each in little-endian byte order.
fn server(token: &[u8]) -> Option<SocketAddr> {
    let mut numbers = str::from_utf8(token).ok()?.split('.');
    let ip: u32 = numbers.next()?.parse().ok()?;
    let port: u16 = numbers.next()?.parse().ok()?;
    Some((ip.to_le_bytes(), port.swap_bytes()).into())
}
