//! Keeps track of the event loops that must keep running, for systemd's watchdog.
//!
//! The watchdog's thread probes each loop by setting a flag and waking the loop. The loop clears
//! the flag in its next iteration. A loop that leaves the flag set is considered stuck.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

use crate::util::clock::{Clock, Millis};

/// A callback that wakes an event loop for one iteration. A loop without access to its
/// [`WatchedLoop`] responds through the given [`Probe`] instead.
type Wake = Box<dyn Fn(Probe) + Send + Sync>;

/// The list of event loops that the watchdog probes. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct WatchedLoops {
    loops: Arc<Mutex<Vec<Arc<LoopState>>>>,
}

/// An event loop's registration with the watchdog. The loop keeps this value while it runs; after
/// the drop, the loop is no longer probed.
#[derive(Debug)]
pub struct WatchedLoop {
    state: Arc<LoopState>,
}

/// A handle for responding to the watchdog's probe, for a loop that has no access to its
/// [`WatchedLoop`].
#[derive(Debug)]
pub struct Probe {
    state: Arc<LoopState>,
}

/// A guard that exempts an event loop from the watchdog's probes, until the guard is dropped or its
/// time limit passes.
#[derive(Debug)]
pub struct Busy {
    state: Arc<LoopState>,
}

struct LoopState {
    name: String,
    wake: Wake,
    clock: Clock,
    /// Whether the watchdog has sent a probe to which the loop has not responded yet.
    is_probed: AtomicBool,
    has_ended: AtomicBool,
    /// The time, as [`Millis`], until which the loop is exempt from probes. Zero if the loop is not
    /// exempt.
    busy_until_ms: AtomicU64,
}

impl WatchedLoops {
    /// Registers an event loop under `name`, which appears in log lines. `wake` must make the loop
    /// run an iteration soon, and must not block.
    pub fn register(
        &self,
        name: impl Into<String>,
        wake: impl Fn(Probe) + Send + Sync + 'static,
    ) -> WatchedLoop {
        let state = Arc::new(LoopState {
            name: name.into(),
            wake: Box::new(wake),
            clock: Clock::start(),
            is_probed: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            busy_until_ms: AtomicU64::new(0),
        });
        self.lock().push(Arc::clone(&state));
        WatchedLoop { state }
    }

    /// Registers an event loop that blocks on channels. The loop must also select on the returned
    /// channel, through which each probe wakes it.
    pub fn register_channel(&self, name: impl Into<String>) -> (WatchedLoop, Receiver<()>) {
        let (sender, wakeups) = bounded(1);
        let wake = move |_| {
            // Wake the loop. If the channel is full, a wake-up is already pending.
            let _ = sender.try_send(());
        };
        (self.register(name, wake), wakeups)
    }

    /// Marks every registered loop as probed, and wakes the loop so that it can respond.
    pub fn probe(&self) {
        for state in self.running() {
            state.is_probed.store(true, Ordering::Relaxed);
            let probe = Probe {
                state: Arc::clone(&state),
            };
            (state.wake)(probe);
        }
    }

    /// Returns the names of the loops that have not responded to the last probe, except loops that
    /// hold a [`Busy`] guard.
    pub fn unresponsive(&self) -> Vec<String> {
        let mut running = self.running();
        running.retain(|state| !state.is_busy() && state.is_probed.load(Ordering::Relaxed));
        running.iter().map(|state| state.name.clone()).collect()
    }

    /// Removes the loops that have ended, and returns a copy of the list, so that loops can be
    /// woken without holding the lock.
    fn running(&self) -> Vec<Arc<LoopState>> {
        let mut loops = self.lock();
        loops.retain(|state| !state.has_ended.load(Ordering::Relaxed));
        loops.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<LoopState>>> {
        self.loops.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchedLoop {
    /// Responds to the watchdog's pending probe, if any. Call this in every iteration of the loop;
    /// it usually costs one relaxed load.
    pub fn alive(&self) {
        self.state.answer();
    }

    /// Exempts the loop from the watchdog's probes during long work, for at most `limit`. Dropping
    /// the returned guard ends the exemption, and responds to any pending probe.
    pub fn busy(&self, limit: Duration) -> Busy {
        let Millis(until) = self.state.clock.now() + limit;
        self.state.busy_until_ms.store(until, Ordering::Relaxed);
        Busy {
            state: Arc::clone(&self.state),
        }
    }
}

impl Drop for WatchedLoop {
    fn drop(&mut self) {
        self.state.has_ended.store(true, Ordering::Relaxed);
    }
}

impl Probe {
    /// Responds to the probe. Call this when the loop has run an iteration.
    pub fn answer(&self) {
        self.state.answer();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        // Respond to the probe before ending the exemption, or the watchdog could see the loop as
        // stuck in between.
        self.state.answer();
        self.state.busy_until_ms.store(0, Ordering::Release);
    }
}

impl LoopState {
    fn answer(&self) {
        if self.is_probed.load(Ordering::Relaxed) {
            self.is_probed.store(false, Ordering::Relaxed);
        }
    }

    fn is_busy(&self) -> bool {
        self.clock.now() < Millis(self.busy_until_ms.load(Ordering::Acquire))
    }
}

impl fmt::Debug for LoopState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoopState({})", self.name)
    }
}
