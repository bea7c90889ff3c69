//! Encodes the fields that occur only in the protocol between nodes. Fields that are also stored on
//! disk are encoded in `codec`.

use bytes::{BufMut, Bytes};

use super::Purpose;
use crate::codec::{self, Malformed};

/// Writes `text` with a length prefix, truncated to at most `limit` bytes.
pub(super) fn put_text(out: &mut Vec<u8>, text: &str, limit: usize) {
    let text = truncated(text, limit);
    out.put_u16_le(text.len() as u16);
    out.put_slice(text.as_bytes());
}

/// Returns the longest prefix of `text` that has at most `limit` bytes and ends at a character
/// boundary.
pub(super) fn truncated(text: &str, limit: usize) -> &str {
    &text[..text.floor_char_boundary(limit)]
}

/// Reads a length-prefixed string of at most `limit` bytes. Replaces control characters and invalid
/// UTF-8, because strings from other nodes are logged. Replacements can lengthen the string, so the
/// result is truncated to `limit`.
pub(super) fn get_text(body: &mut Bytes, limit: usize) -> Result<String, Malformed> {
    let length = usize::from(codec::get_u16(body)?);
    if length > limit {
        return Err(Malformed::TooLong(length as u64));
    }
    let bytes = codec::get_bytes(body, length)?;
    let text = String::from_utf8_lossy(&bytes);
    let text: String = text
        .chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect();
    Ok(truncated(&text, limit).to_owned())
}

pub(super) fn put_purpose(out: &mut Vec<u8>, purpose: Purpose) {
    out.put_u8(purpose as u8);
}

pub(super) fn get_purpose(body: &mut Bytes) -> Result<Purpose, Malformed> {
    let number = codec::get_u8(body)?;
    let purpose = Purpose::ALL.get(usize::from(number));
    purpose.copied().ok_or(Malformed::UnknownKind(number))
}
