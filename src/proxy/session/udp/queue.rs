//! The first datagrams of a session. They wait here until the session has a target, and stay for a
//! moment after they were sent: if the target refuses them, the next one gets them.

use crate::proxy::limits::buffered_bytes::BufferedBytes;

/// Limits of one queue. Later datagrams are not kept.
const MAX_DATAGRAMS: usize = 64;
const MAX_BYTES: usize = 128 * 1024;

/// The queue of one session. Its bytes count for `max_buffered_bytes`.
#[derive(Debug, Default)]
pub struct FirstDatagrams {
    datagrams: Vec<Box<[u8]>>,
    bytes: u32,
    /// How many of them the present target has got.
    sent: usize,
}

impl FirstDatagrams {
    /// A queue from another process; the last `unsent` datagrams are still to be sent.
    pub fn of(
        datagrams: Vec<Box<[u8]>>,
        unsent: usize,
        buffered: &BufferedBytes,
    ) -> FirstDatagrams {
        let bytes = datagrams.iter().map(|it| it.len() as u32).sum();
        buffered.resize(0, bytes);
        FirstDatagrams {
            sent: datagrams.len().saturating_sub(unsent),
            datagrams,
            bytes,
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &[u8]> {
        self.datagrams.iter().map(|datagram| &**datagram)
    }

    /// Adds a datagram. Returns false if there is no room; there always is for the first one.
    pub fn push(&mut self, datagram: &[u8], buffered: &BufferedBytes) -> bool {
        let bytes = self.bytes as usize + datagram.len();
        let is_full = self.datagrams.len() >= MAX_DATAGRAMS || bytes > MAX_BYTES;
        if !self.is_empty() && (is_full || buffered.is_full()) {
            return false;
        }
        buffered.resize(self.bytes, bytes as u32);
        self.bytes = bytes as u32;
        self.datagrams.push(datagram.into());
        true
    }

    pub fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }

    pub fn unsent(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.datagrams[self.sent..]
            .iter()
            .map(|datagram| &**datagram)
    }

    pub fn mark_sent(&mut self) {
        self.sent = self.datagrams.len();
    }

    /// The target has refused them: all count as unsent again. Returns the bytes that it had got.
    pub fn rewind(&mut self) -> u64 {
        let sent = &self.datagrams[..std::mem::take(&mut self.sent)];
        sent.iter().map(|datagram| datagram.len() as u64).sum()
    }

    pub fn clear(&mut self, buffered: &BufferedBytes) {
        buffered.resize(std::mem::take(self).bytes, 0);
    }
}
