//! Extracts an attribute from a RADIUS request (RFC 2865, section 3).

use super::{Field, Missing, Result, require};

pub(super) const USER_NAME: usize = 1;
pub(super) const CALLING_STATION_ID: usize = 31;

/// The RADIUS packet codes of requests: Access, Accounting, Status-Server, Disconnect and CoA.
const REQUESTS: [usize; 5] = [1, 4, 12, 40, 43];

const HEADER_BYTES: usize = 20;
const AUTHENTICATOR_BYTES: usize = 16;

pub(super) fn attribute(message: &[u8], wanted: usize) -> Result<&[u8]> {
    let mut packet = Field::of(message);
    require(REQUESTS.contains(&packet.number(1)?))?;
    packet.field(1)?; // skip the identifier
    let length = packet.number(2)?.checked_sub(HEADER_BYTES);
    packet.field(AUTHENTICATOR_BYTES)?;
    let mut attributes = packet.field(length.ok_or(Missing::None)?)?;
    loop {
        let kind = attributes.number(1)?;
        let length = attributes.number(1)?.checked_sub(2).ok_or(Missing::None)?;
        let value = attributes.field(length)?;
        if kind == wanted {
            return value.rest();
        }
    }
}
