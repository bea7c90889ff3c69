//! Values made from arbitrary bytes, for fuzz targets and property tests of this and other crates.

use crate::wire::fields::truncated;

/// The longest list that [`Source::list`] makes.
const MAX_ITEMS: u8 = 8;

/// Makes values from bytes. After the last byte, zeros follow.
#[derive(Clone, Debug)]
pub struct Source<'a>(&'a [u8]);

impl<'a> Source<'a> {
    /// Makes values from these bytes.
    pub fn new(bytes: &'a [u8]) -> Source<'a> {
        Source(bytes)
    }

    /// Whether only zeros follow.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next bytes.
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

    /// A byte.
    pub fn byte(&mut self) -> u8 {
        self.array::<1>()[0]
    }

    /// A number of two bytes.
    pub fn short(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    /// A number of eight bytes.
    pub fn long(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    /// A boolean.
    pub fn bool(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    /// Up to `limit` bytes. Their number is the next byte.
    pub fn slice(&mut self, limit: usize) -> &'a [u8] {
        let length = usize::from(self.byte()).min(limit);
        self.take(length)
    }

    /// A text of at most `limit` bytes, without control characters.
    pub fn text(&mut self, limit: usize) -> String {
        let text = String::from_utf8_lossy(self.slice(limit));
        let text: String = text.chars().filter(|c| !c.is_control()).collect();
        truncated(&text, limit).to_owned()
    }

    /// Up to eight values.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = self.byte() % (MAX_ITEMS + 1);
        (0..count).map(|_| item(self)).collect()
    }

    /// A value or `None`.
    pub fn option<T>(&mut self, item: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.bool().then(|| item(self))
    }

    /// A change of some bytes.
    pub fn damage(&mut self) -> Damage<'a> {
        Damage {
            at: self.short(),
            kind: self.byte(),
            bytes: self.slice(16),
        }
    }
}

/// A change of bytes at one place.
#[derive(Clone, Debug)]
pub struct Damage<'a> {
    at: u16,
    kind: u8,
    /// Inserted, or written over other bytes.
    bytes: &'a [u8],
}

impl Damage<'_> {
    /// The bytes with the change.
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
