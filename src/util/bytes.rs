//! Decodes and encodes the binary formats of files and network messages.
//!
//! Numbers are little-endian or LEB128 varints. Before memory is allocated for a length, the length
//! is checked against its limit and against the remaining bytes. For encoding, use [`BufMut`] and
//! the `put_` functions in this module.

use bytes::BufMut;

/// The reason why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input ends before the value is complete.
    #[error("the bytes end too early")]
    Truncated,
    /// A tag byte has this value, which the format does not define.
    #[error("unknown kind {0}")]
    UnknownKind(u8),
    /// The data has this format version, which this build cannot read.
    #[error("unknown version {0}")]
    UnknownVersion(u16),
    /// A length or count has this value, which exceeds its limit.
    #[error("length {0} is above the limit")]
    TooLong(u64),
    /// A number is outside its allowed range.
    #[error("a number is above its limit")]
    OutOfRange,
    /// Items are out of order, duplicated, or in conflict with each other.
    #[error("parts are out of order or contradict each other")]
    Disorder,
    /// A string is not valid UTF-8.
    #[error("a text is not UTF-8")]
    Text,
    /// This many bytes remain after the end of the decoded data.
    #[error("{0} bytes too many")]
    Trailing(usize),
}

type Result<T> = std::result::Result<T, Malformed>;

/// A cursor that decodes values from the front of a byte slice.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader(bytes)
    }

    /// Returns whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that all bytes have been read, and fails with [`Malformed::Trailing`] otherwise.
    pub fn finish(self) -> Result<()> {
        match self.0.len() {
            0 => Ok(()),
            left => Err(Malformed::Trailing(left)),
        }
    }

    /// Reads the next `count` bytes as a slice.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes as an array.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a little-endian `u16`.
    pub fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    pub fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    pub fn u64(&mut self) -> Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a LEB128 varint, which has seven bits per byte, lowest bits first.
    pub fn varint(&mut self) -> Result<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Malformed::OutOfRange);
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed::OutOfRange)
    }

    /// Reads a LEB128 varint, and fails if it does not fit in a `u32`.
    pub fn varint32(&mut self) -> Result<u32> {
        u32::try_from(self.varint()?).map_err(|_| Malformed::OutOfRange)
    }

    /// Reads one byte as a `bool`, and fails unless the byte is 0 or 1.
    pub fn flag(&mut self) -> Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(Malformed::UnknownKind(other)),
        }
    }

    /// Reads an optional value: a flag byte, followed by the value if the flag is 1.
    pub fn option<T>(&mut self, value: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        self.flag()?.then(|| value(self)).transpose()
    }

    /// Reads the number of items in a list, stored as a varint. Fails if the number exceeds `limit`
    /// or the number of remaining bytes.
    pub fn varint_count(&mut self, limit: usize) -> Result<usize> {
        let count = self.varint()?;
        self.checked_count(count, limit, 1)
    }

    /// Reads a UTF-8 string of at most `limit` bytes, which is preceded by its length as a varint.
    pub fn text(&mut self, limit: usize) -> Result<String> {
        let length = self.varint_count(limit)?;
        let text = std::str::from_utf8(self.take(length)?);
        text.map(str::to_owned).map_err(|_| Malformed::Text)
    }

    pub(super) fn checked_count(
        &self,
        count: u64,
        limit: usize,
        item_bytes: usize,
    ) -> Result<usize> {
        if count > limit as u64 {
            return Err(Malformed::TooLong(count));
        }
        let count = count as usize; // cannot overflow, as `count` is at most `limit`
        match count.saturating_mul(item_bytes) > self.0.len() {
            true => Err(Malformed::Truncated),
            false => Ok(count),
        }
    }
}

/// Writes `number` as a LEB128 varint, for [`Reader::varint`] to read.
pub fn put_varint(out: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Writes a flag byte, and then the value if there is one, for [`Reader::option`] to read.
pub fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

/// Writes the length of `bytes` as a varint, followed by the bytes.
pub fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Writes `text`, truncated to `limit` bytes and preceded by its length, for [`Reader::text`] to
/// read.
pub fn put_text(out: &mut impl BufMut, text: &str, limit: usize) {
    put_bytes(out, truncated(text, limit).as_bytes());
}

/// Returns the longest prefix of `text` that has at most `limit` bytes and ends at a character
/// boundary.
pub fn truncated(text: &str, limit: usize) -> &str {
    &text[..text.floor_char_boundary(limit)]
}

/// Returns the value of an ASCII hexadecimal digit, or `None` for any other byte.
pub fn hex_digit(digit: u8) -> Option<u8> {
    let value = char::from(digit).to_digit(16)?;
    u8::try_from(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_are_read_as_written() {
        for number in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, number);
            let mut reader = Reader::new(&out);
            assert_eq!(reader.varint(), Ok(number));
            assert!(reader.is_empty());
        }
        let too_large = [0xff; 11];
        assert_eq!(Reader::new(&too_large).varint(), Err(Malformed::OutOfRange));
    }

    #[test]
    fn counts_are_checked_before_they_are_used() {
        let bytes = [3, 0, 0, 0, 1, 2, 3];
        let count = |limit, item_bytes| {
            let mut reader = Reader::new(&bytes);
            let count = reader.u32()?;
            reader.checked_count(count.into(), limit, item_bytes)
        };
        assert_eq!(count(3, 1), Ok(3));
        assert_eq!(count(3, 2), Err(Malformed::Truncated));
        assert_eq!(count(2, 1), Err(Malformed::TooLong(3)));
        assert_eq!(
            Reader::new(&[9, 1]).varint_count(9),
            Err(Malformed::Truncated)
        );
    }

    #[test]
    fn a_long_text_is_cut_after_a_whole_character() {
        assert_eq!(truncated("aäb", 2), "a");
        assert_eq!(truncated("aäb", 3), "aä");
        assert_eq!(truncated("aäb", 9), "aäb");
    }
}
