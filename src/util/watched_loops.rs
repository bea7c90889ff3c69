//! Keeps track of the event loops that must keep running, for systemd's watchdog.
//!
//! The watchdog's thread probes each loop by setting a flag and waking the loop. The loop clears
//! the flag in its next iteration. A loop that leaves the flag set is considered stuck.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

use crate::util::clock::{Clock, Millis};
use crate::util::locks::Lock;

/// A callback that wakes an event loop for one iteration, so that the loop can give the watchdog a
/// sign of life. A loop without access to its [`WatchedLoop`] does that through the given
/// [`Probe`].
type Wake = Box<dyn Fn(Probe) + Send + Sync>;

/// The list of event loops that the watchdog regularly asks for a sign of life. Clones share the
/// same list.
#[derive(Clone, Debug, Default)]
pub struct WatchedLoops {
    loops: Arc<Mutex<Vec<Arc<LoopState>>>>,
}

/// An event loop's registration with the watchdog. The loop keeps this value while it runs. Once
/// the value is dropped, the watchdog ignores the loop.
#[derive(Debug)]
pub struct WatchedLoop {
    state: Arc<LoopState>,
}

/// A handle through which an event loop gives the watchdog a sign of life, if the loop has no
/// access to its [`WatchedLoop`].
#[derive(Debug)]
pub struct Probe {
    state: Arc<LoopState>,
}

/// A guard that keeps the watchdog from considering an event loop stuck, until the guard is dropped
/// or its time limit passes.
#[derive(Debug)]
pub struct Busy {
    state: Arc<LoopState>,
    /// What an enclosing guard had left of its time limit. It applies again after this guard.
    outer: Duration,
}

struct LoopState {
    name: String,
    wake: Wake,
    clock: Clock,
    /// Whether the watchdog has requested a sign of life that the loop has not given yet.
    is_probed: AtomicBool,
    has_ended: AtomicBool,
    /// The time, as [`Millis`], until which the watchdog does not consider the loop stuck.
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
        self.loops.locked().push(Arc::clone(&state));
        WatchedLoop { state }
    }

    /// Registers an event loop that blocks on channels. The loop must also select on the returned
    /// channel, through which the watchdog wakes it to get a sign of life.
    pub fn register_channel(&self, name: impl Into<String>) -> (WatchedLoop, Receiver<()>) {
        let (sender, wakeups) = bounded(1);
        let wake = move |_| {
            // Wake the loop. If the channel is full, a wake-up is already pending.
            let _ = sender.try_send(());
        };
        (self.register(name, wake), wakeups)
    }

    /// Requests a sign of life from every registered event loop, and wakes each loop so that it can
    /// respond.
    pub fn probe(&self) {
        for state in self.running() {
            state.is_probed.store(true, Ordering::Relaxed);
            let probe = Probe {
                state: Arc::clone(&state),
            };
            (state.wake)(probe);
        }
    }

    /// Returns the names of the event loops that have given no sign of life since the last
    /// [`WatchedLoops::probe`]. Loops with an unexpired [`Busy`] guard are left out.
    pub fn unresponsive(&self) -> Vec<String> {
        let mut running = self.running();
        running.retain(|state| !state.is_busy() && state.is_probed.load(Ordering::Relaxed));
        running.iter().map(|state| state.name.clone()).collect()
    }

    /// Removes the loops that have ended, and returns a copy of the list, so that loops can be
    /// woken without holding the lock.
    fn running(&self) -> Vec<Arc<LoopState>> {
        let mut loops = self.loops.locked();
        loops.retain(|state| !state.has_ended.load(Ordering::Relaxed));
        loops.clone()
    }
}

impl WatchedLoop {
    /// Gives the watchdog a sign of life. Call this in every iteration of the event loop; it
    /// usually costs one relaxed load.
    pub fn alive(&self) {
        self.state.answer();
    }

    /// Keeps the watchdog from considering the loop stuck during long work, for at most `limit`.
    /// Dropping the returned guard ends the exemption, and counts as a sign of life.
    pub fn busy(&self, limit: Duration) -> Busy {
        let Millis(until) = self.state.clock.now() + limit;
        let before = self.state.busy_until_ms.swap(until, Ordering::Relaxed);
        Busy {
            outer: Millis(before).since(self.state.clock.now()),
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
    /// Gives the watchdog a sign of life. Call this when the event loop has run an iteration.
    pub fn answer(&self) {
        self.state.answer();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        // Give the sign of life before ending the exemption, or the watchdog could see the loop as
        // stuck in between.
        self.state.answer();
        let Millis(until) = self.state.clock.now() + self.outer;
        self.state.busy_until_ms.store(until, Ordering::Release);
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
