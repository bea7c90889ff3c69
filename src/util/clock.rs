//! The process's clock: monotonic milliseconds during which this process ran.
//!
//! Everything that expires is counted in [`Millis`], so that tests can pass in any time, and a
//! change of the wall clock never shortens a stick entry.
//!
//! A process can be paused: a virtual machine is migrated, a container is frozen, an operator sends
//! SIGSTOP. Data that peers sent meanwhile waits to be read, so this time must not count as their
//! silence. A thread, the ticker, notes the time every `TICK`. If it comes more than
//! [`LONGEST_STEP`] late, the process was paused, and the rest of the gap is left out:
//!
//! ```text
//! real time  ──●──●──●──●───────── paused ─────────●──●──●──▶     ● the ticker
//! now()      ──●──●──●──●──┤                       ├──●──●──▶
//!                        └─ LONGEST_STEP ─┘ the clock stands still here
//! ```

use std::cell::Cell;
use std::ops::{Add, Sub};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The ticker's interval.
const TICK: Duration = Duration::from_millis(100);

/// How far the clock advances without the ticker: the most that it counts of a pause. On a busy
/// machine the ticker can be late by a few ticks.
pub const LONGEST_STEP: Duration = Duration::from_millis(400);

/// Pauses of at least this length are logged.
const LOGGED_PAUSE: Duration = Duration::from_secs(1);

/// A point in the process's time, in milliseconds. Zero is long before the start of the process, so
/// that restored entries can have a time before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct Millis(pub u64);

thread_local! {
    /// See [`with_times_shifted`].
    static SHIFT_MS: Cell<i64> = const { Cell::new(0) };
}

impl<'de> serde::Deserialize<'de> for Millis {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Millis, D::Error> {
        u64::deserialize(from).map(|ms| Millis(ms.saturating_add_signed(SHIFT_MS.get())))
    }
}

/// Reads a message from a machine whose clock is so far behind: each [`Millis`] in it, however deep,
/// becomes a time of this process.
pub(crate) fn with_times_shifted<T>(by_ms: i64, read: impl FnOnce() -> T) -> T {
    let before = SHIFT_MS.replace(by_ms);
    let result = read();
    SHIFT_MS.set(before);
    result
}

/// How long before the machine's boot [`Millis`] zero is: about 34 years.
const EPOCH_OFFSET_MS: u64 = 1 << 40;

impl Millis {
    /// Milliseconds from `earlier` to `self`, zero if `earlier` is later.
    pub fn since(self, earlier: Millis) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Millis {
    type Output = Millis;
    fn add(self, by: Duration) -> Millis {
        Millis(self.0.saturating_add(in_ms(by)))
    }
}

impl Sub<Duration> for Millis {
    type Output = Millis;
    fn sub(self, by: Duration) -> Millis {
        Millis(self.0.saturating_sub(in_ms(by)))
    }
}

/// A time during which this process did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// When the process continued.
    pub ended: Millis,
    /// How long it was paused.
    pub length: Duration,
}

/// The process's clock. All clocks of a process agree, on all threads.
#[derive(Clone, Copy, Debug)]
pub struct Clock(());

impl Clock {
    /// The clock. The first call starts the ticker.
    pub fn start() -> Clock {
        static TICKER: Once = Once::new();
        TICKER.call_once(|| {
            let ticker = thread::Builder::new().name("clock".to_owned());
            if let Err(error) = ticker.spawn(tick) {
                log::warn!(
                    "cannot start the clock's thread: {error}; while this process is paused, its \
                     clients and servers will be taken for silent"
                );
            }
        });
        Clock(())
    }

    /// The time that this clock has left out, for [`Clock::continue_after`].
    pub fn left_out_ms(&self) -> u64 {
        RUNNING.left_out_ms.load(Ordering::Acquire)
    }

    /// Makes this process's clock agree with that of another process on this machine, so that both
    /// mean the same by a [`Millis`]. Call it before [`Clock::start`].
    pub fn continue_after(left_out_ms: u64) {
        RUNNING.left_out_ms.store(left_out_ms, Ordering::Release);
    }

    /// How long this process has run, from a point before its start.
    ///
    /// - Pauses are left out, except for the first [`LONGEST_STEP`]. Use this clock for every
    ///   timeout of a client, a server, a check or a name server. Even so, read pending input
    ///   before you call a peer silent.
    /// - It never goes backwards. A call takes no lock and makes no system call.
    /// - While the process runs, it is as fast as real time. After a wait, check the clock again:
    ///   if the process was paused meanwhile, the deadline is not reached yet.
    /// - For uptimes, dates and leases use [`std::time::Instant`], [`std::time::SystemTime`] or the
    ///   boot time.
    pub fn now(&self) -> Millis {
        Millis(EPOCH_OFFSET_MS + RUNNING.now_ms(monotonic_ms))
    }

    /// The last pause, if it ended less than `within` ago. Known at once after the pause, before
    /// the ticker runs.
    pub fn recent_pause(&self, within: Duration) -> Option<Pause> {
        let now = self.now();
        let (ended_ms, length) = RUNNING.last_pause(monotonic_ms)?;
        let ended = Millis(EPOCH_OFFSET_MS + ended_ms);
        (now.since(ended) < within).then_some(Pause { ended, length })
    }
}

/// The ticker's thread; it ends with the process.
fn tick() {
    loop {
        let pause = RUNNING.tick(monotonic_ms());
        if pause >= LOGGED_PAUSE {
            log::warn!(
                "this process did not run for {:.1} s (a paused machine or container, SIGSTOP, or \
                 no CPU time); timeouts do not count that time",
                pause.as_secs_f64()
            );
        }
        thread::sleep(TICK);
    }
}

static RUNNING: RunningTime = RunningTime::new();

/// Converts monotonic time to running time. Only the ticker writes it.
struct RunningTime {
    /// Monotonic time that was left out.
    left_out_ms: AtomicU64,
    /// The latest running time that may be returned before the next tick.
    horizon_ms: AtomicU64,
    /// The running time at the end of the last pause, and its length. Zero: there was none.
    paused_at_ms: AtomicU64,
    paused_for_ms: AtomicU64,
}

impl RunningTime {
    /// Before the first tick nothing is left out.
    const fn new() -> RunningTime {
        RunningTime {
            left_out_ms: AtomicU64::new(0),
            horizon_ms: AtomicU64::new(u64::MAX),
            paused_at_ms: AtomicU64::new(0),
            paused_for_ms: AtomicU64::new(0),
        }
    }

    /// The running time when `monotonic_ms` is called.
    fn now_ms(&self, monotonic_ms: impl FnOnce() -> u64) -> u64 {
        // In the reverse order of the ticker's writes: a thread that reads the old horizon with the
        // new `left_out` returns the old horizon, from which the clock continues.
        let horizon = self.horizon_ms.load(Ordering::Acquire);
        let left_out = self.left_out_ms.load(Ordering::Acquire);
        monotonic_ms().saturating_sub(left_out).min(horizon)
    }

    /// The last pause: the running time at its end, and its length.
    fn last_pause(&self, monotonic_ms: impl FnOnce() -> u64) -> Option<(u64, Duration)> {
        let horizon = self.horizon_ms.load(Ordering::Acquire);
        let left_out = self.left_out_ms.load(Ordering::Acquire);
        let beyond = monotonic_ms().saturating_sub(left_out);
        let beyond = beyond.saturating_sub(horizon);
        if beyond > 0 {
            // It has just ended, before the ticker ran.
            let length = Duration::from_millis(beyond) + LONGEST_STEP;
            return Some((horizon, length));
        }
        match self.paused_for_ms.load(Ordering::Acquire) {
            0 => None,
            length => {
                let at = self.paused_at_ms.load(Ordering::Relaxed);
                Some((at, Duration::from_millis(length)))
            }
        }
    }

    /// Notes that the process runs. Returns how long it was paused since the last tick.
    fn tick(&self, monotonic_ms: u64) -> Duration {
        let left_out = self.left_out_ms.load(Ordering::Relaxed);
        let horizon = self.horizon_ms.load(Ordering::Relaxed);
        let running = monotonic_ms.saturating_sub(left_out);
        let lost = running.saturating_sub(horizon);
        let pause = match lost {
            0 => 0,
            lost => lost + in_ms(LONGEST_STEP),
        };
        if pause > 0 {
            self.paused_at_ms.store(running - lost, Ordering::Relaxed);
            self.paused_for_ms.store(pause, Ordering::Release);
        }
        self.left_out_ms.store(left_out + lost, Ordering::Release);
        let horizon = running - lost + in_ms(LONGEST_STEP);
        self.horizon_ms.store(horizon, Ordering::Release);
        Duration::from_millis(pause)
    }
}

fn monotonic_ms() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    let (seconds, nanoseconds) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    seconds * 1_000 + nanoseconds / 1_000_000
}

/// A duration in milliseconds.
pub fn in_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = LONGEST_STEP.as_millis() as u64;

    #[test]
    fn a_process_that_runs_loses_no_time() {
        let time = RunningTime::new();
        assert_eq!(time.now_ms(|| 5_000), 5_000, "before the first tick");
        for now in (5_000..20_000).step_by(STEP as usize) {
            assert_eq!(time.tick(now), Duration::ZERO);
            assert_eq!(time.last_pause(|| now), None);
            for ahead in [0, 1, STEP] {
                assert_eq!(time.now_ms(|| now + ahead), now + ahead);
            }
        }
    }

    #[test]
    fn a_pause_counts_for_the_longest_step_whoever_wakes_first() {
        let time = RunningTime::new();
        time.tick(10_000);
        // Another thread reads before the ticker has noticed.
        assert_eq!(time.now_ms(|| 70_000), 10_000 + STEP);
        let seen = time.last_pause(|| 70_000);
        assert_eq!(seen, Some((10_000 + STEP, Duration::from_millis(60_000))));
        assert_eq!(time.tick(70_050), Duration::from_millis(60_050));
        assert_eq!(time.now_ms(|| 70_050), 10_000 + STEP);
        assert_eq!(time.now_ms(|| 70_060), 10_010 + STEP);
        assert_eq!(time.tick(70_150), Duration::ZERO);
        assert_eq!(time.now_ms(|| 70_160), 10_110 + STEP);
        let seen = time.last_pause(|| 70_160);
        assert_eq!(seen, Some((10_000 + STEP, Duration::from_millis(60_050))));
    }

    #[test]
    fn it_never_goes_backwards_while_the_ticker_writes() {
        let (time, real) = (RunningTime::new(), AtomicU64::new(0));
        time.tick(0);
        thread::scope(|scope| {
            let reader = || {
                let mut last = 0;
                while real.load(Ordering::SeqCst) < u64::MAX / 2 {
                    let now = time.now_ms(|| real.load(Ordering::SeqCst));
                    assert!(now >= last, "{now} after {last}");
                    last = now;
                }
            };
            scope.spawn(reader);
            scope.spawn(reader);
            for round in 0..200_000_u64 {
                // Every third step is a pause.
                let step = if round % 3 == 0 { 3 * STEP } else { STEP / 4 };
                let now = real.fetch_add(step, Ordering::SeqCst) + step;
                time.tick(now);
            }
            real.store(u64::MAX, Ordering::SeqCst);
        });
    }

    #[test]
    fn all_clocks_agree() {
        let (one, other) = (Clock::start(), Clock::start());
        let (first, second, third) = (one.now(), other.now(), one.now());
        assert!(first <= second && second <= third);
    }
}
