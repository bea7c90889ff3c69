//! Generates values from arbitrary bytes, for the fuzz targets and property tests of this and other
//! crates.

use crate::wire::fields::truncated;

/// The maximum length of a list that [`Source::list`] generates.
const MAX_ITEMS: u8 = 8;

/// Generates test values by consuming a slice of arbitrary bytes. When the slice is used up,
/// further bytes read as zero.
#[derive(Clone, Debug)]
pub struct Source<'a>(&'a [u8]);

impl<'a> Source<'a> {
    /// Creates a generator that consumes `bytes`.
    pub fn new(bytes: &'a [u8]) -> Source<'a> {
        Source(bytes)
    }

    /// Returns whether all input bytes have been consumed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the next `N` input bytes, padded with zeros if the input ends.
    pub fn array<const N: usize>(&mut self) -> [u8; N] {
        let mut array = [0; N];
        let taken = self.take(N);
        array[..taken.len()].copy_from_slice(taken);
        array
    }

    fn take(&mut self, limit: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(limit.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Returns the next input byte, or 0 if the input has ended.
    pub fn byte(&mut self) -> u8 {
        self.array::<1>()[0]
    }

    /// Generates a `u16` from the next two input bytes.
    pub fn short(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    /// Generates a `u64` from the next eight input bytes.
    pub fn long(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    /// Generates a boolean from the next input byte.
    pub fn bool(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    /// Reads one input byte as a length, and returns that many input bytes, but at most `limit`.
    pub fn slice(&mut self, limit: usize) -> &'a [u8] {
        let length = usize::from(self.byte()).min(limit);
        self.take(length)
    }

    /// Generates a string of at most `limit` bytes, without control characters.
    pub fn text(&mut self, limit: usize) -> String {
        let text = String::from_utf8_lossy(self.slice(limit));
        let text: String = text.chars().filter(|c| !c.is_control()).collect();
        truncated(&text, limit).to_owned()
    }

    /// Generates a list of up to eight values, by calling `item` for each.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = self.byte() % (MAX_ITEMS + 1);
        (0..count).map(|_| item(self)).collect()
    }

    /// Generates either `None` or a value from `item`, depending on the next input byte.
    pub fn option<T>(&mut self, item: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.bool().then(|| item(self))
    }

    /// Generates a corruption that can be applied to encoded data.
    pub fn damage(&mut self) -> Damage<'a> {
        Damage {
            at: self.short(),
            kind: self.byte(),
            bytes: self.slice(16),
        }
    }
}

/// A corruption of encoded data at one position: a truncation, an insertion, an overwrite, appended
/// bytes, or flipped bits.
#[derive(Clone, Debug)]
pub struct Damage<'a> {
    at: u16,
    kind: u8,
    /// The new bytes for an insertion, an append or an overwrite.
    bytes: &'a [u8],
}

impl Damage<'_> {
    /// Returns a copy of `bytes` with this corruption applied.
    pub fn apply_to(&self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        let at = usize::from(self.at) % bytes.len().max(1);
        match self.kind % 8 {
            0 => bytes.truncate(at),
            1 => drop(bytes.splice(at..at, self.bytes.iter().copied())),
            2 => {
                let end = bytes.len().min(at + self.bytes.len());
                bytes[at..end].copy_from_slice(&self.bytes[..end - at]);
            }
            3 => bytes.extend_from_slice(self.bytes),
            _ => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= self.kind / 8 + 1;
                }
            }
        }
        bytes
    }
}
