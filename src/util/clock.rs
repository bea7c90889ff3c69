//! The process's clock, which counts the monotonic milliseconds during which this process was
//! running.
//!
//! Every expiry is measured in [`Millis`]. So tests can supply any time, and a change of the wall
//! clock never shortens a stick's life.
//!
//! A process can be paused: a virtual machine is migrated, a container is frozen, or an operator
//! sends SIGSTOP. Data that peers sent meanwhile is merely unread, so the pause must not cause
//! timeouts. A thread, the ticker, records the time every `TICK`. If more than [`LONGEST_STEP`]
//! passes between two ticks, the process was paused, and the clock leaves out the rest of the gap:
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

/// The interval at which the clock's ticker thread records that the process is running.
const TICK: Duration = Duration::from_millis(100);

/// The furthest that the clock advances after the last run of its ticker thread. A longer gap is
/// treated as a pause of the process, and the rest of the gap is left out. The value allows for a
/// ticker that is a few ticks late on a busy machine.
pub const LONGEST_STEP: Duration = Duration::from_millis(400);

/// A pause of the process is logged if it lasts at least this long.
const LOGGED_PAUSE: Duration = Duration::from_secs(1);

/// A point in time on the process's [`Clock`], in milliseconds. Zero lies long before the start of
/// the process, so that restored sticks can have times before the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct Millis(pub u64);

thread_local! {
    /// The offset that is added to every [`Millis`] deserialised on this thread.
    /// [`with_times_shifted`] sets it.
    static SHIFT_MS: Cell<i64> = const { Cell::new(0) };
}

impl<'de> serde::Deserialize<'de> for Millis {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Millis, D::Error> {
        u64::deserialize(from).map(|ms| Millis(ms.saturating_add_signed(SHIFT_MS.get())))
    }
}

/// Calls `read`, and adds `by_ms` to every [`Millis`] that is deserialised during the call. This
/// converts the times in a message from a machine whose clock is `by_ms` behind.
pub(crate) fn with_times_shifted<T>(by_ms: i64, read: impl FnOnce() -> T) -> T {
    let before = SHIFT_MS.replace(by_ms);
    let result = read();
    SHIFT_MS.set(before);
    result
}

/// The offset from [`Millis`] zero to the machine's boot: about 34 years.
const EPOCH_OFFSET_MS: u64 = 1 << 40;

impl Millis {
    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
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

/// A period during which this process did not run, such as after SIGSTOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The time at which the process resumed.
    pub ended: Millis,
    /// The length of the pause in real time.
    pub length: Duration,
}

/// A handle to the process's monotonic clock, which leaves out pauses of the process. All handles
/// show the same time, on all threads.
#[derive(Clone, Copy, Debug)]
pub struct Clock(());

impl Clock {
    /// Returns a handle to the clock. The first call starts the thread that detects pauses of the
    /// process.
    pub fn start() -> Clock {
        static TICKER: Once = Once::new();
        TICKER.call_once(|| {
            if let Err(error) = super::threads::spawn_new("clock", tick) {
                log::warn!(
                    "cannot start the clock's thread: {error}; while this process is paused, its \
                     clients and servers will be taken for silent"
                );
            }
        });
        Clock(())
    }

    /// Returns the total ms of process pauses that the clock has left out. An upgrade passes this
    /// value to [`Clock::continue_after`].
    pub fn left_out_ms(&self) -> u64 {
        RUNNING.left_out_ms.load(Ordering::Acquire)
    }

    /// Aligns this process's clock with that of another process on this machine, so that their
    /// [`Millis`] values are comparable. `left_out_ms` is the other process's
    /// [`Clock::left_out_ms`]. Call this before [`Clock::start`].
    pub fn continue_after(left_out_ms: u64) {
        RUNNING.left_out_ms.store(left_out_ms, Ordering::Release);
    }

    /// Returns the current time, which advances only while this process runs.
    ///
    /// - Pauses of the process are left out, except for their first [`LONGEST_STEP`]. Use this
    ///   clock for every timeout of a client, a server, a check or a name server. Even so, read
    ///   pending input before you treat a peer as timed out.
    /// - The time never goes backwards. A call takes no lock and makes no system call.
    /// - While the process runs, the clock is as fast as real time. After a wait, read the clock
    ///   again: a pause of the process postpones every deadline, so it may not have passed yet.
    /// - For uptimes, dates and leases, use [`std::time::Instant`], [`std::time::SystemTime`] or
    ///   the boot time instead.
    pub fn now(&self) -> Millis {
        Millis(EPOCH_OFFSET_MS + RUNNING.now_ms(monotonic_ms))
    }

    /// Returns the process's last pause if it ended less than `within` ago. A pause is reported
    /// immediately, even before the clock's ticker thread has run again.
    pub fn recent_pause(&self, within: Duration) -> Option<Pause> {
        let now = self.now();
        let (ended_ms, length) = RUNNING.last_pause(monotonic_ms)?;
        let ended = Millis(EPOCH_OFFSET_MS + ended_ms);
        (now.since(ended) < within).then_some(Pause { ended, length })
    }
}

/// The body of the ticker thread, which detects and logs pauses of the process. It runs until the
/// process exits.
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

/// Converts monotonic time to running time, which leaves out pauses of the process. Only the ticker
/// thread changes the fields after the start.
struct RunningTime {
    /// The total monotonic time that was left out because the process was paused.
    left_out_ms: AtomicU64,
    /// The highest value that the clock may return until the ticker thread runs again. This limit
    /// makes the clock stand still during a pause of the process.
    horizon_ms: AtomicU64,
    /// The clock's value, in ms, at the end of the process's last pause.
    paused_at_ms: AtomicU64,
    /// The length of the last pause of the process, or zero if there has been none.
    paused_for_ms: AtomicU64,
}

impl RunningTime {
    /// Creates the initial state, in which no time is left out until the first tick.
    const fn new() -> RunningTime {
        RunningTime {
            left_out_ms: AtomicU64::new(0),
            horizon_ms: AtomicU64::new(u64::MAX),
            paused_at_ms: AtomicU64::new(0),
            paused_for_ms: AtomicU64::new(0),
        }
    }

    /// Returns the monotonic time in ms, less the pauses of the process. `monotonic_ms` reads the
    /// monotonic clock.
    fn now_ms(&self, monotonic_ms: impl FnOnce() -> u64) -> u64 {
        // Load `horizon_ms` first; the ticker stores it last. Otherwise this thread could combine
        // the new horizon with the old `left_out_ms`. It would count the pause as time, and the
        // next reading would go backwards.
        let horizon = self.horizon_ms.load(Ordering::Acquire);
        let left_out = self.left_out_ms.load(Ordering::Acquire);
        monotonic_ms().saturating_sub(left_out).min(horizon)
    }

    /// Returns the clock's value in ms at the end of the process's last pause, and the pause's
    /// length. Returns `None` if there has been no pause.
    fn last_pause(&self, monotonic_ms: impl FnOnce() -> u64) -> Option<(u64, Duration)> {
        let horizon = self.horizon_ms.load(Ordering::Acquire);
        let left_out = self.left_out_ms.load(Ordering::Acquire);
        let beyond = monotonic_ms().saturating_sub(left_out);
        let beyond = beyond.saturating_sub(horizon);
        if beyond > 0 {
            // A pause has just ended, and the ticker has not recorded it yet.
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

    /// Records that the process is running at `monotonic_ms`. Returns the length of the pause since
    /// the last tick, or zero if there was none.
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

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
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
        // Read the clock after a pause of 60 s, before the ticker has noticed the pause.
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
                // Make every third step long enough to be a pause.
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
