//! Queues a UDP session's datagrams until they can be sent to a target.
//!
//! At the start of a session, and after a gap in a one-way stream, sent datagrams also stay in the
//! queue briefly. If the server refuses them, they are sent to the next target. To avoid
//! duplicates, a datagram is sent again only if an ICMP error quotes it, which proves that it was
//! not delivered.

use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::proxy::sockets::datagrams::Datagram;

/// The maximum number of datagrams in one session's queue. Datagrams beyond this limit or
/// `MAX_BYTES` are not queued.
const MAX_DATAGRAMS: usize = 64;
const MAX_BYTES: usize = 128 * 1024;

#[derive(Debug)]
struct Kept {
    bytes: Box<[u8]>,
    traffic_class: u8,
    is_refused: bool,
}

impl Kept {
    fn datagram(&self) -> Datagram<'_> {
        Datagram {
            bytes: &self.bytes,
            traffic_class: self.traffic_class,
        }
    }
}

/// The datagrams of one session that are unsent, or that were sent but may still be refused. Their
/// bytes count towards `max_buffered_bytes`.
#[derive(Debug, Default)]
pub struct Queue {
    datagrams: Vec<Kept>,
    bytes: u32,
    /// The number of datagrams at the front of the queue that have been sent to the current target.
    sent: usize,
}

impl Queue {
    /// Adds a datagram. Returns false if a limit is reached. An empty queue always accepts one
    /// datagram.
    pub fn push(&mut self, datagram: Datagram<'_>, buffered: &BufferedBytes) -> bool {
        let bytes = self.bytes as usize + datagram.bytes.len();
        let is_full = self.datagrams.len() >= MAX_DATAGRAMS || bytes > MAX_BYTES;
        if !self.datagrams.is_empty() && (is_full || buffered.is_full()) {
            return false;
        }
        self.push_anyway(datagram, buffered);
        true
    }

    /// Adds a datagram without checking the limits, for example one handed over from another
    /// process.
    pub fn push_anyway(&mut self, datagram: Datagram<'_>, buffered: &BufferedBytes) {
        self.resize(self.bytes + datagram.bytes.len() as u32, buffered);
        self.datagrams.push(Kept {
            bytes: datagram.bytes.into(),
            traffic_class: datagram.traffic_class,
            is_refused: false,
        });
    }

    pub fn next_unsent(&self) -> Option<Datagram<'_>> {
        self.datagrams.get(self.sent).map(Kept::datagram)
    }

    pub fn mark_sent(&mut self) {
        self.sent += 1;
    }

    /// Returns the datagrams that certainly have not reached a server: the refused ones, followed
    /// by the unsent ones.
    pub fn undelivered(&self) -> impl Iterator<Item = Datagram<'_>> {
        let (sent, unsent) = self.datagrams.split_at(self.sent);
        let refused = sent.iter().filter(|it| it.is_refused);
        refused.chain(unsent).map(Kept::datagram)
    }

    /// Returns whether any sent datagram has not been refused yet, so that an ICMP error for it may
    /// still arrive.
    pub fn may_get_refusal(&self) -> bool {
        self.datagrams[..self.sent].iter().any(|it| !it.is_refused)
    }

    /// Marks as refused the sent datagram whose first bytes an ICMP error has quoted, and returns
    /// its length. Returns `None` if no datagram matches, or if several different datagrams match.
    pub fn note_refused(&mut self, quoted: &[u8]) -> Option<usize> {
        let sent = &mut self.datagrams[..self.sent];
        let is_whole = sent.iter().any(|it| !it.is_refused && *it.bytes == *quoted);
        let mut matching = sent.iter_mut().filter(|it| {
            !it.is_refused
                && it.bytes.starts_with(quoted)
                && (!is_whole || it.bytes.len() == quoted.len())
        });
        let first = matching.next()?;
        first.is_refused = matching.all(|other| other.bytes == first.bytes);
        first.is_refused.then_some(first.bytes.len())
    }

    /// Drops the sent datagrams, unless the server refused them. Refused datagrams become unsent
    /// again.
    pub fn forget_sent(&mut self, buffered: &BufferedBytes) {
        let mut sent = 0..std::mem::take(&mut self.sent);
        self.datagrams
            .retain_mut(|it| sent.next().is_none() || std::mem::take(&mut it.is_refused));
        self.resize(
            self.datagrams.iter().map(|it| it.bytes.len() as u32).sum(),
            buffered,
        );
        if self.datagrams.is_empty() {
            self.datagrams = Vec::new();
        }
    }

    pub fn clear(&mut self, buffered: &BufferedBytes) {
        std::mem::take(self).resize(0, buffered);
    }

    fn resize(&mut self, bytes: u32, buffered: &BufferedBytes) {
        if bytes != self.bytes {
            buffered.resize(std::mem::replace(&mut self.bytes, bytes), bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_an_error_has_quoted_is_sent_again() {
        let cases: [(&[&str], &[&str], &[&str]); 7] = [
            (&["a", "b", "c"], &[], &[]),
            (&["a", "b", "c"], &["c", "a"], &["a", "c"]),
            (&["a", "a", "a"], &["a", "a"], &["a", "a"]),
            (&["10", "1"], &["1"], &["1"]),
            (&["long one", "short"], &["lo"], &["long one"]),
            (&["long one", "long two"], &["long"], &[]),
            (&["a"], &[""], &["a"]),
        ];
        for (sent, quoted, expected) in cases {
            let (mut queue, buffered) = (Queue::default(), BufferedBytes::default());
            for text in sent.iter().chain(&["unsent"]) {
                queue.push_anyway(
                    Datagram {
                        bytes: text.as_bytes(),
                        traffic_class: 0,
                    },
                    &buffered,
                );
            }
            sent.iter().for_each(|_| queue.mark_sent());
            for text in quoted {
                queue.note_refused(text.as_bytes());
            }
            queue.forget_sent(&buffered);
            let left: Vec<_> = queue
                .undelivered()
                .map(|it| it.bytes.escape_ascii().to_string())
                .collect();
            assert_eq!(
                left,
                [expected, &["unsent"]].concat(),
                "{sent:?} {quoted:?}"
            );
        }
    }
}
