//! Times this process's writes to its state files and Raft logs, to report a slow or hanging disk.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clock::{Clock, Millis, in_ms};
use super::locks::Lock;

/// A disk hangs while one write or sync has been running for this long.
pub(crate) const HANGS_AFTER: Duration = Duration::from_secs(2);
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(250);
/// A disk is slow if this many slow syncs have ended within [`RECENT`].
const SLOW_SYNCS: usize = 4;
const RECENT: Duration = Duration::from_secs(10);
/// A rarely used disk counts as slow for this long if its last two syncs were slow.
const REMEMBERED: Duration = Duration::from_secs(120);

static WATCH: Mutex<Watch> = Mutex::new(Watch::new());

/// What is wrong with a node's disk. Its text completes "the disk of this node …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DiskTrouble {
    Slow { sync_ms: u64 },
    Hangs { seconds: u64 },
    Failed,
}

impl fmt::Display for DiskTrouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskTrouble::Slow { sync_ms } => write!(f, "is slow: a sync took {sync_ms} ms"),
            DiskTrouble::Hangs { seconds } => {
                write!(f, "hangs: a write has waited for {seconds} s")
            }
            DiskTrouble::Failed => write!(f, "has failed: the Raft log cannot be written"),
        }
    }
}

struct Watch {
    /// When each running operation began.
    running: Vec<Millis>,
    /// The end and the duration of the last slow syncs, newest first.
    slow: VecDeque<(Millis, Duration)>,
    slow_in_a_row: usize,
}

impl Watch {
    const fn new() -> Watch {
        Watch {
            running: Vec::new(),
            slow: VecDeque::new(),
            slow_in_a_row: 0,
        }
    }

    fn note_sync(&mut self, began: Millis, now: Millis) {
        if now.since(began) < SLOW_SYNC {
            self.slow_in_a_row = 0;
        } else if self.slow.front().is_none_or(|&(ended, _)| began >= ended) {
            // Count overlapping syncs once, because one hiccup of the disk delays them all.
            self.slow_in_a_row += 1;
            self.slow.truncate(SLOW_SYNCS - 1);
            self.slow.push_front((now, now.since(began)));
        }
    }

    fn trouble(&self, now: Millis) -> Option<DiskTrouble> {
        let longest = self.running.iter().map(|&began| now.since(began)).max();
        if let Some(waited) = longest.filter(|&it| it >= HANGS_AFTER) {
            return Some(DiskTrouble::Hangs {
                seconds: waited.as_secs(),
            });
        }
        let &(ended, took) = self.slow.front()?;
        let is_often_slow = self
            .slow
            .get(SLOW_SYNCS - 1)
            .is_some_and(|&(at, _)| now.since(at) < RECENT);
        let is_still_slow = self.slow_in_a_row >= 2 && now.since(ended) < REMEMBERED;
        (is_often_slow || is_still_slow).then(|| DiskTrouble::Slow {
            sync_ms: in_ms(took),
        })
    }
}

/// Runs an operation that changes a file, and notices if it hangs.
pub(crate) fn write<T>(operation: impl FnOnce() -> T) -> T {
    let began = Clock::start().now();
    WATCH.locked().running.push(began);
    let result = operation();
    let running = &mut WATCH.locked().running;
    if let Some(at) = running.iter().position(|&it| it == began) {
        running.swap_remove(at);
    }
    result
}

/// Runs a sync, and notices if it hangs or is slow.
pub(crate) fn sync<T>(operation: impl FnOnce() -> T) -> T {
    let clock = Clock::start();
    let (began, result) = (clock.now(), write(operation));
    WATCH.locked().note_sync(began, clock.now());
    result
}

/// Returns whether this process's disk is slow or hangs now.
pub(crate) fn trouble() -> Option<DiskTrouble> {
    WATCH.locked().trouble(Clock::start().now())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(syncs: &[(u64, u64)], now: u64) -> Option<DiskTrouble> {
        let mut watch = Watch::new();
        for &(began, ended) in syncs {
            watch.note_sync(Millis(began), Millis(ended));
        }
        watch.trouble(Millis(now))
    }

    #[test]
    fn one_hiccup_and_syncs_of_50_ms_are_no_trouble() {
        assert_eq!(
            after(&[(0, 900), (10, 900), (20, 901), (30, 902)], 1_000),
            None
        );
        assert_eq!(
            after(&[(0, 50), (50, 100), (100, 150), (150, 200)], 200),
            None
        );
    }

    #[test]
    fn a_disk_is_slow_until_a_sync_is_quick_again() {
        let slow = Some(DiskTrouble::Slow { sync_ms: 500 });
        assert_eq!(after(&[(0, 500), (500, 1_000)], 60_000), slow);
        assert_eq!(
            after(&[(0, 500), (500, 1_000), (2_000, 2_001)], 2_001),
            None
        );
    }

    #[test]
    fn a_quick_second_disk_does_not_hide_a_slow_one() {
        let syncs = Vec::from_iter(
            (0..4).flat_map(|n| [(n * 500, n * 500 + 500), (n * 500 + 500, n * 500 + 501)]),
        );
        assert_eq!(
            after(&syncs, 2_001),
            Some(DiskTrouble::Slow { sync_ms: 500 })
        );
    }
}
