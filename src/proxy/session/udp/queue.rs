//! Datagrams that wait for a target. At the start of a session, and after a pause of a one-way
//! stream, they also stay for a moment after they were sent: one that is refused goes to the next target.
//!
//! Nothing is sent again that may have been delivered. So a datagram counts as refused only if an ICMP
//! error quotes it.

use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::proxy::sockets::datagrams::Datagram;

/// Limits of one queue. Later datagrams are not kept.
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

/// The queue of one session. Its bytes count for `max_buffered_bytes`.
#[derive(Debug, Default)]
pub struct Queue {
    datagrams: Vec<Kept>,
    bytes: u32,
    /// How many of them were sent to the present target.
    sent: usize,
}

impl Queue {
    /// Adds a datagram. Returns false if there is no room; there always is for the first one.
    pub fn push(&mut self, datagram: Datagram<'_>, buffered: &BufferedBytes) -> bool {
        let bytes = self.bytes as usize + datagram.bytes.len();
        let is_full = self.datagrams.len() >= MAX_DATAGRAMS || bytes > MAX_BYTES;
        if !self.datagrams.is_empty() && (is_full || buffered.is_full()) {
            return false;
        }
        self.push_anyway(datagram, buffered);
        true
    }

    /// Adds a datagram that another process has kept.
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

    /// Those that no server has got.
    pub fn undelivered(&self) -> impl Iterator<Item = Datagram<'_>> {
        let (sent, unsent) = self.datagrams.split_at(self.sent);
        let refused = sent.iter().filter(|it| it.is_refused);
        refused.chain(unsent).map(Kept::datagram)
    }

    /// Whether an error may still come for one that was sent.
    pub fn has_doubtful(&self) -> bool {
        self.datagrams[..self.sent].iter().any(|it| !it.is_refused)
    }

    /// An ICMP error has quoted these first bytes of one datagram. Returns its length, if it is clear
    /// which one that is. Equal datagrams can stand for each other.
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

    /// Forgets those that may have been delivered. The others count as unsent.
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
