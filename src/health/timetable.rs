//! A queue of the times at which each target is checked next. It reads no clock: the caller passes
//! in the time.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use super::checks::TargetKey;

/// The minimum time between the start of a target's last check and a check that is run early. If
/// the check's interval is shorter, the interval is the minimum.
const HURRIED_GAP: Duration = Duration::from_secs(1);

/// The times at which all targets are checked next. A target's next check never starts while its
/// previous check is running.
#[derive(Debug, Default)]
pub(super) struct Timetable {
    targets: HashMap<TargetKey, Timing>,
    /// The due time of each target, earliest first. This is a set instead of a heap, so that an
    /// entry can be removed when a check is brought forward.
    queue: BTreeSet<(Instant, TargetKey)>,
}

#[derive(Debug)]
struct Timing {
    interval: Duration,
    due: Instant,
    started: Option<Instant>,
    is_running: bool,
    /// Whether an early check was requested while a check was running. The early check follows when
    /// the running check ends.
    is_hurried: bool,
    /// Whether the next check became due while a check was running. The overdue check follows when
    /// the running check ends. If `timeout` is at least `interval`, this happens at every timeout.
    is_overdue: bool,
}

/// What to do about a target whose next check has become due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// Start the target's check now. The check is considered running until [`Timetable::finished`]
    /// is called.
    Start(TargetKey),
    /// The target's previous check is still running, so the due check will start when that check
    /// ends.
    Postponed,
    /// The due check is skipped, because the target has a running check and a postponed check
    /// already.
    Skipped(TargetKey),
}

impl Timetable {
    pub fn has(&self, key: TargetKey) -> bool {
        self.targets.contains_key(&key)
    }

    /// Adds a target that is due at `first` and every `interval` after that.
    pub fn add(&mut self, key: TargetKey, interval: Duration, first: Instant) {
        let timing = Timing {
            interval,
            due: first,
            started: None,
            is_running: false,
            is_hurried: false,
            is_overdue: false,
        };
        self.targets.insert(key, timing);
        self.queue.insert((first, key));
    }

    /// Removes the targets for which `is_used` returns false. Returns how many of the removed
    /// targets have a running check.
    pub fn retain(&mut self, is_used: impl Fn(TargetKey) -> bool) -> usize {
        let mut abandoned = 0;
        self.targets.retain(|&key, timing| {
            let is_used = is_used(key);
            abandoned += usize::from(timing.is_running && !is_used);
            is_used
        });
        self.queue.retain(|&(_, key)| is_used(key));
        abandoned
    }

    /// Returns the next target that is due at `now`, if any, and schedules its following check.
    /// That check is due one interval after the old due time, not after `now`, so that delays do
    /// not add up.
    pub fn take_due(&mut self, now: Instant) -> Option<Due> {
        let &(due, key) = self.queue.first().filter(|(due, _)| *due <= now)?;
        let timing = self.targets.get_mut(&key);
        let timing = timing.expect("every target in the queue is in `targets`");
        self.queue.remove(&(due, key));
        timing.due = next_after(due, timing.interval, now);
        self.queue.insert((timing.due, key));
        if timing.is_running {
            let was_overdue = std::mem::replace(&mut timing.is_overdue, true);
            return Some(if was_overdue {
                Due::Skipped(key)
            } else {
                Due::Postponed
            });
        }
        timing.is_running = true;
        timing.started = Some(now);
        Some(Due::Start(key))
    }

    /// Records that a target's check has ended. If another check was postponed or requested
    /// meanwhile, that check is brought forward.
    pub fn finished(&mut self, key: TargetKey, now: Instant) {
        let Some(timing) = self.targets.get_mut(&key) else {
            return;
        };
        timing.is_running = false;
        if std::mem::take(&mut timing.is_hurried) | std::mem::take(&mut timing.is_overdue) {
            self.hurry(key, now);
        }
    }

    /// Brings a target's next check forward to `now`, but to no earlier than [`HURRIED_GAP`] after
    /// its last start. Later checks follow at the usual interval from the new time. If a check of
    /// the target is running, this takes effect when that check ends.
    pub fn hurry(&mut self, key: TargetKey, now: Instant) {
        let Some(timing) = self.targets.get_mut(&key) else {
            return;
        };
        if timing.is_running {
            timing.is_hurried = true;
            return;
        }
        let gap = timing.interval.min(HURRIED_GAP);
        let earliest = timing.started.map_or(now, |started| now.max(started + gap));
        if earliest < timing.due {
            self.queue.remove(&(timing.due, key));
            self.queue.insert((earliest, key));
            timing.due = earliest;
        }
    }

    /// Cancels an early check that was requested while the target's current check was running. The
    /// next check then runs at its usual time.
    pub fn cancel_hurry(&mut self, key: TargetKey) {
        if let Some(timing) = self.targets.get_mut(&key) {
            timing.is_hurried = false;
        }
    }

    /// Returns the earliest time at which any target is due.
    pub fn next(&self) -> Option<Instant> {
        self.queue.first().map(|(due, _)| *due)
    }
}

/// Returns the earliest time `due + n × interval`, with `n` at least 1, that is later than `now`.
fn next_after(due: Instant, interval: Duration, now: Instant) -> Instant {
    let next = due + interval;
    if next > now {
        return next;
    }
    let behind = now.duration_since(due);
    let missed = behind.as_nanos() / interval.as_nanos().max(1);
    let missed = u32::try_from(missed).unwrap_or(u32::MAX);
    due + interval * missed + interval
}

/// Returns a random duration below `spread`. It staggers the first checks of many targets, and of
/// many load balancers that start together.
pub(super) fn random_delay(spread: Duration) -> Duration {
    let random = crate::util::random_number() >> 32;
    spread.mul_f64(random as f64 / f64::from(u32::MAX).next_up())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn random_delays_are_spread_evenly() {
        let mut quarters = [0; 4];
        for _ in 0..4_000 {
            let delay = random_delay(SECOND);
            assert!(delay < SECOND);
            quarters[delay.as_millis() as usize / 250] += 1;
        }
        assert!(quarters.iter().all(|&count| count > 800), "{quarters:?}");
        assert_eq!(random_delay(Duration::ZERO), Duration::ZERO);
    }

    fn keys() -> [TargetKey; 2] {
        [TargetKey::numbered(1), TargetKey::numbered(2)]
    }

    #[test]
    fn a_target_is_due_at_every_interval_without_drift() {
        let (mut table, start, [key, _]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND, start);
        for round in 0..5 {
            let due = start + SECOND * round;
            assert_eq!(table.take_due(due - SECOND / 10), None);
            // Take each check a little late. The delays must not add up.
            assert_eq!(table.take_due(due + SECOND / 20), Some(Due::Start(key)));
            assert_eq!(table.take_due(due + SECOND / 20), None);
            table.finished(key, due + SECOND / 20);
        }
        assert_eq!(table.next(), Some(start + SECOND * 5));
    }

    #[test]
    fn a_check_that_is_due_while_the_last_one_runs_follows_it() {
        let (mut table, start, [key, other]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND, start);
        table.add(other, SECOND, start + SECOND / 2);
        assert_eq!(table.take_due(start), Some(Due::Start(key)));
        let later = start + SECOND;
        assert_eq!(table.take_due(later), Some(Due::Start(other)));
        assert_eq!(table.take_due(later), Some(Due::Postponed));
        assert_eq!(table.take_due(later), None);
        table.retain(|it| it == key);
        let ended = later + SECOND / 100;
        table.finished(key, ended);
        assert_eq!(table.take_due(ended), Some(Due::Start(key)));
        assert_eq!(table.take_due(ended + SECOND), Some(Due::Postponed));
        assert_eq!(table.take_due(ended + SECOND * 2), Some(Due::Skipped(key)));
    }

    #[test]
    fn checks_missed_during_a_pause_are_not_made_up_for() {
        let (mut table, start, [key, _]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND, start);
        let woken = start + SECOND * 1_000 + SECOND / 2;
        assert_eq!(table.take_due(woken), Some(Due::Start(key)));
        assert_eq!(table.take_due(woken), None);
        assert_eq!(table.next(), Some(start + SECOND * 1_001));
    }

    #[test]
    fn a_hurried_target_is_due_now_but_at_most_once_a_second() {
        let (mut table, start, [key, _]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND * 3_600, start);
        assert_eq!(table.take_due(start), Some(Due::Start(key)));
        table.finished(key, start);
        let later = start + SECOND * 10;
        table.hurry(key, later);
        assert_eq!(table.take_due(later), Some(Due::Start(key)));
        table.finished(key, later);
        table.hurry(key, later + SECOND / 10);
        table.hurry(key, later + SECOND / 5);
        assert_eq!(table.take_due(later + SECOND / 2), None);
        assert_eq!(table.take_due(later + SECOND), Some(Due::Start(key)));
        assert_eq!(table.next(), Some(later + SECOND * 3_601));
    }

    /// If clients fail to connect while a check is running, the early check that they trigger must
    /// start as soon as the running check ends.
    #[test]
    fn a_target_hurried_during_a_check_is_due_right_after_it() {
        let (mut table, start, [key, _]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND * 5, start);
        assert_eq!(table.take_due(start), Some(Due::Start(key)));
        let later = start + SECOND * 2;
        table.hurry(key, later);
        table.hurry(key, later + SECOND / 10);
        assert_eq!(
            table.take_due(later + SECOND / 5),
            None,
            "the running check is not reported as skipped"
        );
        let done = start + SECOND * 5 / 2;
        table.finished(key, done);
        assert_eq!(table.take_due(done), Some(Due::Start(key)));
        table.finished(key, done);
        assert_eq!(table.next(), Some(done + SECOND * 5), "hurried once");
    }

    #[test]
    fn a_removed_target_is_never_due_again() {
        let (mut table, start, [key, other]) = (Timetable::default(), Instant::now(), keys());
        table.add(key, SECOND, start);
        table.add(other, SECOND, start);
        assert!(table.take_due(start).is_some());
        assert_eq!(table.retain(|key| key == other), 1, "one was being checked");
        table.finished(key, start);
        table.finished(other, start);
        for round in 1..4 {
            while let Some(due) = table.take_due(start + SECOND * round) {
                assert_eq!(due, Due::Start(other));
                table.finished(other, start + SECOND * round);
            }
        }
        assert!(table.has(other) && !table.has(key));
    }
}
