//! Measures time for health checks. Time in which this process was paused (by SIGSTOP, or in a
//! paused machine or container) is left out, because that delay is not the target's fault.

use std::time::{Duration, Instant};

use crate::util::clock::{Clock, Millis};

/// The shortest pause of this process that is left out of measured times. Shorter pauses happen on
/// any busy machine.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);

/// Measures the time since its creation, leaving out pauses of this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopwatch {
    clock: Clock,
    started: Instant,
    /// The start time according to `clock`, which stands still while this process is paused.
    started_running: Millis,
}

impl Stopwatch {
    pub fn start(clock: Clock) -> Stopwatch {
        Stopwatch {
            clock,
            started: Instant::now(),
            started_running: clock.now(),
        }
    }

    /// Returns the start time on the process's clock.
    pub fn started(&self) -> Millis {
        self.started_running
    }

    /// Returns how long this process has been paused since the stopwatch started. Returns zero if
    /// that is less than `SHORTEST_PAUSE`.
    pub fn paused(&self) -> Duration {
        let ran = self.clock.now().since(self.started_running);
        let paused = self.started.elapsed().saturating_sub(ran);
        match paused >= SHORTEST_PAUSE {
            true => paused,
            false => Duration::ZERO,
        }
    }

    /// Returns the time since the stopwatch started, minus the time for which this process was
    /// paused.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed().saturating_sub(self.paused())
    }
}

/// The time until which a check waits for its target. Pauses of this process postpone the deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    clock: Clock,
    at: Millis,
}

impl Deadline {
    /// Returns a deadline that is at least `timeout` from now.
    pub fn after(clock: Clock, timeout: Duration) -> Deadline {
        const RESOLUTION: Duration = Duration::from_millis(1);
        Deadline {
            clock,
            at: clock.now() + timeout + RESOLUTION,
        }
    }

    /// Returns an earlier deadline, which passes after half of the remaining time or after one
    /// second, whichever is sooner.
    pub fn halfway(&self) -> Deadline {
        let half = (self.left() / 2).min(Duration::from_secs(1));
        Deadline::after(self.clock, half)
    }

    /// Returns the time until the deadline, or zero if the deadline has passed.
    pub fn left(&self) -> Duration {
        self.at.since(self.clock.now())
    }
}
