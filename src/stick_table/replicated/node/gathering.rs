//! Decides how long operations gather under load, so that more of them share a batch. Each batch costs every
//! node a write, a sync and several wake-ups. On a quiet node, nothing gathers.

use std::time::{Duration, Instant};

/// The node is under load if a recent batch had at least this many clients that waited for it.
const LOAD_FROM: u32 = 16;
/// How long the size of a batch counts as recent.
const LOAD_LASTS: Duration = Duration::from_millis(100);
/// How long a client waits for others: so long for each client of a large recent batch, up to `MAX_WAIT`.
/// A worker needs about as long to serve those clients, so it has work meanwhile.
const WAIT_PER_CLIENT: Duration = Duration::from_micros(100);
const MAX_WAIT: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// The number of clients in a large recent batch, and that batch's time.
    peak: Option<(u32, Instant)>,
    /// The number of clients that wait in the queue.
    clients: u32,
    /// The time at which the first of those clients has waited long enough.
    until: Option<Instant>,
}

impl Gathering {
    fn load(&self, now: Instant) -> Option<u32> {
        self.peak
            .filter(|&(_, at)| now < at + LOAD_LASTS)
            .map(|it| it.0)
    }

    pub fn is_under_load(&self, now: Instant) -> bool {
        self.load(now).is_some()
    }

    /// Notes that a client waits for a queued operation. Returns whether that has set [`Gathering::until`].
    pub fn note_client(&mut self, now: Instant) -> bool {
        self.clients += 1;
        if self.clients > 1 {
            return false;
        }
        self.until = self
            .load(now)
            .map(|peak| now + (WAIT_PER_CLIENT * peak).min(MAX_WAIT));
        self.until.is_some()
    }

    /// Notes that a batch with so many `clients` has left the queue.
    pub fn note_batch(&mut self, clients: u32, now: Instant) {
        self.clients -= clients;
        // Ignore a much smaller batch, which may be the rest of a burst.
        if clients >= self.load(now).map_or(0, |it| it / 2).max(LOAD_FROM) {
            self.peak = Some((clients, now));
        }
    }

    /// Returns the time at which the waiting clients are due.
    pub fn until(&self) -> Option<Instant> {
        self.until.filter(|_| self.clients > 0)
    }

    /// Returns whether the queued operations should wait for more. Those that no client waits for go with
    /// the next client, or at a tick.
    pub fn holds_back(&self, is_tick: bool, now: Instant) -> bool {
        match self.clients {
            0 => !is_tick && self.is_under_load(now),
            _ => self.until.is_some_and(|at| now < at),
        }
    }
}

#[test]
fn clients_wait_only_under_load_and_for_5_ms_at_most() {
    let (mut gathering, mut now) = (Gathering::default(), Instant::now());
    // The pause before a batch, its clients, and their wait in µs.
    for (pause_ms, clients, wait_us) in [
        (0, 1, 0),
        (1, 5, 0),
        (1, 40, 0),
        (1, 500, 4_000),
        (1, 1, 5_000),
        (100, 1, 0),
    ] {
        now += Duration::from_millis(pause_ms);
        assert_eq!(
            [false, true].map(|is_tick| gathering.holds_back(is_tick, now)),
            [wait_us > 0, false]
        );
        let timers = (0..clients).filter(|_| gathering.note_client(now)).count();
        assert_eq!(
            (timers, gathering.holds_back(true, now)),
            (usize::from(wait_us > 0), wait_us > 0)
        );
        now += Duration::from_micros(wait_us);
        assert_eq!(gathering.until(), (wait_us > 0).then_some(now));
        assert!(!gathering.holds_back(false, now));
        gathering.note_batch(clients, now);
    }
}
