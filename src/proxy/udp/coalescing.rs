//! Delays a worker briefly so that the datagrams of a fast stream accumulate, like interrupt
//! coalescing in a network card.
//!
//! A worker that keeps up with a stream finds only two or three datagrams at a time. Each such
//! small batch costs system calls and a pass through the kernel's network stack.

use std::time::Duration;

use crate::util::clock::Millis;

/// How long the worker sleeps to let datagrams accumulate. The kernel adds up to 50 µs of timer
/// slack (prctl(2)).
const DELAY: Duration = Duration::from_micros(50);
/// The minimum rate of streamed datagrams per millisecond at which sleeping collects enough
/// datagrams to be worthwhile.
const MIN_STREAMED_PER_MS: u64 = 50;
/// The worker does not sleep after a turn of its event loop that handled at least this many
/// datagrams or events, because such a turn is already efficient.
const FULL_TURN: u64 = 32;

/// Decides whether a worker sleeps between two turns of its event loop to collect larger batches.
/// Datagrams are treated as a stream if one session sends several at once, which does not happen
/// with single requests and responses.
#[derive(Debug, Default)]
pub struct Coalescing {
    streamed_in_turn: u64,
    millisecond: Millis,
    streamed_in_ms: u64,
    streamed_in_previous_ms: u64,
}

impl Coalescing {
    /// Records that one session has sent this many datagrams in one batch.
    pub fn note_batch(&mut self, datagrams: u64) {
        if datagrams > 1 {
            self.streamed_in_turn += datagrams;
        }
    }

    /// Ends a turn of the event loop that handled `events` events. Returns how long the worker
    /// should sleep, or `None` if it should not.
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

    /// Simulates `turns` turns of the event loop in each millisecond of `times`. Each turn has one
    /// batch of `batch` datagrams. Returns how often the worker would sleep.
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
