//! Feeds systemd's watchdog, so that the service manager kills the process if an event loop is
//! stuck.
//!
//! ```text
//! service manager ◀─WATCHDOG=1─ watchdog ──probe──▶ each loop: worker, supervisor, statistics, …
//!                                   ▲                 │
//!                                   └──── alive() ────┘
//! ```
//!
//! A thread probes all [`WatchedLoops`] four times per `WatchdogSec=`. It feeds the watchdog only
//! if every loop has responded. A stuck loop is named in the log and in the status line before the
//! service manager acts. If the watchdog is off, there is no thread and no loop is probed.

use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::ServiceManager;
use crate::util::clock::Clock;
use crate::util::threads;
use crate::util::watched_loops::WatchedLoops;

/// How many times the event loops are asked for a sign of life within the watchdog's timeout.
const ROUNDS: u32 = 4;
/// While an event loop is stuck, the watchdog checks for its recovery this many times more often
/// than usual. That way a recovery is noticed before systemd's timeout.
const CHECKS_WHILE_STUCK: u32 = 8;
/// The minimum interval between two checks of a stuck event loop.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Owns the thread that feeds systemd's watchdog. Dropping this value ends the thread.
#[derive(Debug)]
pub struct Watchdog {
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Watchdog {
    /// Starts the thread that feeds the watchdog, if the service manager has enabled a watchdog for
    /// this process.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        service_manager: &ServiceManager,
        watched_loops: &WatchedLoops,
    ) -> io::Result<Watchdog> {
        let Some(timeout) = service_manager.watchdog_timeout() else {
            return Ok(Watchdog { thread: None });
        };
        let (stop, stopped) = bounded(0);
        let (service_manager, watched_loops) = (service_manager.clone(), watched_loops.clone());
        let watch = move || watch(&service_manager, &watched_loops, timeout, &stopped);
        let thread = threads::spawn("watchdog", watch)?;
        Ok(Watchdog {
            thread: Some((stop, thread)),
        })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // Ignore the result: a panic in the thread would already have ended the process.
            let _ = thread.join();
        }
    }
}

fn watch(
    service_manager: &ServiceManager,
    watched_loops: &WatchedLoops,
    timeout: Duration,
    stopped: &Receiver<()>,
) {
    let clock = Clock::start();
    let mut rounds = Rounds::new(timeout, Instant::now());
    service_manager.feed_watchdog();
    watched_loops.probe();
    loop {
        let wait = rounds.wait(Instant::now());
        match stopped.recv_timeout(wait) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => return,
        }
        let unresponsive = watched_loops.unresponsive();
        // If the whole process was just paused, postpone the check so that the loops have time to
        // respond.
        if !unresponsive.is_empty() && clock.recent_pause(timeout / ROUNDS).is_some() {
            rounds.postpone(Instant::now());
            continue;
        }
        let check = rounds.check(Instant::now(), unresponsive);
        report(service_manager, &check, timeout);
        if check.all_stuck.is_empty() {
            service_manager.feed_watchdog();
            watched_loops.probe();
        }
    }
}

fn report(service_manager: &ServiceManager, check: &Check, timeout: Duration) {
    for name in &check.newly_stuck {
        log::error!(
            "event loop {name} is stuck; unless it continues, the service manager will end the process \
             within {} s (WatchdogSec=)",
            timeout.as_secs_f64()
        );
    }
    for (name, time) in &check.recovered {
        log::warn!(
            "event loop {name} runs again after {:.1} s",
            time.as_secs_f64()
        );
    }
    if !check.newly_stuck.is_empty() || !check.recovered.is_empty() {
        service_manager.set_stuck(match check.all_stuck.as_slice() {
            [] => String::new(),
            names => format!("stuck: {}", names.join(", ")),
        });
    }
}

/// Schedules the watchdog's checks of the event loops, and compares each result with the previous
/// one. A round begins when every loop is asked for a sign of life (a probe). It ends when
/// `interval` has passed and all loops have responded.
#[derive(Debug)]
struct Rounds {
    interval: Duration,
    probed_at: Instant,
    next_check: Instant,
    stuck: Vec<String>,
}

/// The result of checking which event loops have given the watchdog a sign of life in this round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Check {
    /// The loops that are stuck now, but were not at the previous check.
    newly_stuck: Vec<String>,
    /// The loops that have recovered since the previous check, each with the time that it took to
    /// respond.
    recovered: Vec<(String, Duration)>,
    /// All loops that are stuck now. If there are none, the watchdog is fed and the next round
    /// begins.
    all_stuck: Vec<String>,
}

impl Rounds {
    /// Creates the schedule for a watchdog with this `timeout`. The first round begins at `now`.
    fn new(timeout: Duration, now: Instant) -> Rounds {
        let interval = timeout / ROUNDS;
        Rounds {
            interval,
            probed_at: now,
            next_check: now + interval,
            stuck: Vec::new(),
        }
    }

    /// Returns the time until the next check of the event loops is due.
    fn wait(&self, now: Instant) -> Duration {
        self.next_check.saturating_duration_since(now)
    }

    /// Skips the current check of the event loops, and schedules another check shortly.
    fn postpone(&mut self, now: Instant) {
        self.next_check = now + self.short_interval();
    }

    fn short_interval(&self) -> Duration {
        (self.interval / CHECKS_WHILE_STUCK).max(MIN_CHECK_INTERVAL)
    }

    /// Records which loops are `unresponsive` at `now`, and schedules the next check. Returns the
    /// stuck loops, and the changes since the previous check.
    fn check(&mut self, now: Instant, unresponsive: Vec<String>) -> Check {
        let since_probe = now.saturating_duration_since(self.probed_at);
        let is_new = |name: &&String| !self.stuck.contains(name);
        let has_recovered = |name: &&String| !unresponsive.contains(name);
        let recovered = self.stuck.iter().filter(has_recovered);
        let check = Check {
            newly_stuck: unresponsive.iter().filter(is_new).cloned().collect(),
            recovered: recovered.map(|name| (name.clone(), since_probe)).collect(),
            all_stuck: unresponsive.clone(),
        };
        if unresponsive.is_empty() {
            self.next_check = now + self.interval;
            self.probed_at = now;
        } else {
            self.next_check = now + self.short_interval();
        }
        self.stuck = unresponsive;
        check
    }
}

#[cfg(test)]
mod tests;
