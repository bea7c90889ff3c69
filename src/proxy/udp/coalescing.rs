//! Lets the datagrams of a fast stream collect, as a network card does before an interrupt.
//!
//! A worker that keeps up with a stream finds only two or three datagrams at a time, and pays for
//! system calls and a pass through the kernel for each such batch.

use std::time::Duration;

use crate::util::clock::Millis;

/// The kernel adds up to 50 µs (timer slack, prctl(2)).
const DELAY: Duration = Duration::from_micros(50);
/// From this rate on, the delay collects enough datagrams to pay.
const MIN_STREAMED_PER_MS: u64 = 50;
/// A turn with this many datagrams or events is efficient as it is.
const FULL_TURN: u64 = 32;

/// Decides whether a worker sleeps between two turns. Datagrams count as streamed if a session had
/// several at once, which single requests and responses never have.
#[derive(Debug, Default)]
pub struct Coalescing {
    streamed_in_turn: u64,
    millisecond: Millis,
    streamed_in_ms: u64,
    streamed_in_previous_ms: u64,
}

impl Coalescing {
    /// One session has sent this many datagrams together.
    pub fn note_batch(&mut self, datagrams: u64) {
        if datagrams > 1 {
            self.streamed_in_turn += datagrams;
        }
    }

    /// Ends a turn that had this many events. Returns how long to sleep.
    pub fn end_turn(&mut self, events: usize, now: Millis) -> Option<Duration> {
        let streamed = std::mem::take(&mut self.streamed_in_turn);
        if streamed == 0 {
            return None;
        }
        if now != self.millisecond {
            let is_next = now.0 == self.millisecond.0 + 1;
            self.streamed_in_previous_ms = if is_next { self.streamed_in_ms } else { 0 };
            (self.millisecond, self.streamed_in_ms) = (now, 0);
        }
        self.streamed_in_ms += streamed;
        let is_fast = self.streamed_in_previous_ms >= MIN_STREAMED_PER_MS;
        (is_fast && streamed.max(events as u64) < FULL_TURN).then_some(DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sleeps in some milliseconds, each with `turns` turns of one batch.
    fn sleeps(times: &[u64], turns: usize, batch: u64, events: usize) -> usize {
        let mut coalescing = Coalescing::default();
        let all = times.iter().flat_map(|&ms| vec![Millis(ms); turns]);
        all.filter_map(|now| {
            coalescing.note_batch(batch);
            coalescing.end_turn(events, now)
        })
        .count()
    }

    #[test]
    fn a_fast_stream_of_small_batches_is_collected_from_its_second_millisecond() {
        assert_eq!(sleeps(&[5, 6, 7], 25, 2, 1), 50);
    }

    #[test]
    fn other_traffic_is_not_delayed() {
        assert_eq!(sleeps(&[5, 6, 7], 500, 1, 1), 0, "requests and responses");
        assert_eq!(sleeps(&[5, 6, 7], 24, 2, 1), 0, "a slower stream");
        assert_eq!(sleeps(&[5, 7, 9], 100, 2, 1), 0, "short bursts");
        assert_eq!(sleeps(&[5, 6, 7], 25, 32, 1), 0, "large batches");
        assert_eq!(sleeps(&[5, 6, 7], 25, 2, 32), 0, "a busy worker");
    }
}
