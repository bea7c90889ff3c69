//! Extracts the client id from an MQTT CONNECT packet (MQTT 3.1, 3.1.1 and 5).

use super::{Field, Missing, Result, require};

const CONNECT: u8 = 0x10;

pub(super) fn client_id(message: &[u8]) -> Result<&[u8]> {
    let mut packet = Field::of(message);
    packet.expect(&[CONNECT])?;
    let length = variable_integer(&mut packet)?;
    let mut packet = packet.field(length)?;
    let name: &[u8] = match packet.number(2)? {
        4 => b"MQTT",
        6 => b"MQIsdp",
        _ => return Err(Missing::None),
    };
    packet.expect(name)?;
    let level = packet.number(1)? & 0x7f; // MQTT bridges set the highest bit of the level
    require((3..=5).contains(&level))?;
    packet.field(3)?; // skip flags and keep-alive
    if level == 5 {
        let properties = variable_integer(&mut packet)?;
        packet.field(properties)?;
    }
    packet.sized(2)?.rest()
}

/// Reads an MQTT variable byte integer: one to four bytes of seven bits each, lowest bits first.
fn variable_integer(field: &mut Field<'_>) -> Result<usize> {
    let mut number = 0;
    for shift in [0, 7, 14, 21] {
        let byte = field.number(1)?;
        number |= (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Missing::None)
}
