//! Records when a group was disabled or draining, because those statuses can end open connections.
//!
//! A node that was cut off or paused receives many status changes at once, or only the final status
//! in a snapshot. This history shows the node which changes it missed.

use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::Status;
use crate::stick_table::GroupPast;

/// The maximum number of past drains kept per group. Beyond this number, the oldest drain is
/// dropped.
pub(super) const MAX_DRAINS: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StatusHistory {
    /// The last log index at which the group's status was recorded as Disabled, or 0 if it never
    /// was. The status is recorded at every change of the agreed state.
    pub disabled_at: Index,
    pub draining_since: Option<LogTime>,
    /// The finished drains, oldest first. Each is shorter than the one before it. An earlier drain
    /// is dropped if a later one lasted at least as long, because the later drain would close every
    /// connection that the earlier one would.
    pub drains: Vec<Drain>,
}

/// A finished period in which a group was Draining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Drain {
    pub from: LogTime,
    pub to: LogTime,
    pub ended_at: Index,
}

impl StatusHistory {
    /// Records that the group has `status` at this log index and time.
    pub fn note(&mut self, status: Status, index: Index, time: LogTime) {
        if status == Status::Disabled {
            self.disabled_at = index;
        }
        if status == Status::Draining {
            self.draining_since.get_or_insert(time);
        } else if let Some(from) = self.draining_since.take() {
            let length = between(from, time);
            self.drains.retain(|it| between(it.from, it.to) > length);
            if self.drains.len() == MAX_DRAINS {
                self.drains.remove(0);
            }
            self.drains.push(Drain {
                from,
                to: time,
                ended_at: index,
            });
        }
    }

    /// Returns the disables and drains since log index `after` that affect a connection opened at
    /// the time `connected`.
    pub fn past(&self, after: Index, connected: LogTime, now: LogTime) -> GroupPast {
        let drains = self.drains.iter().filter(|it| it.ended_at > after);
        GroupPast {
            was_disabled: self.disabled_at > after,
            drained_for: drains
                .map(|it| between(it.from.max(connected), it.to))
                .max(),
            draining_for: self.draining_since.map(|since| between(since, now)),
        }
    }
}

fn between(from: LogTime, to: LogTime) -> Duration {
    Duration::from_millis(to.0.saturating_sub(from.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Status::{Disabled, Draining, Up};

    /// Builds a history from pairs of a time in seconds and a status. The time also serves as the
    /// log index.
    fn history(changes: impl IntoIterator<Item = (u64, Status)>) -> StatusHistory {
        let mut history = StatusHistory::default();
        for (at, status) in changes {
            history.note(status, Index(at), LogTime(at * 1_000));
        }
        history
    }

    #[test]
    fn a_connection_gets_only_the_changes_of_its_own_time() {
        let history = history([
            (5, Disabled),
            (10, Draining),
            (20, Draining),
            (40, Up),
            (50, Draining),
            (55, Up),
            (90, Draining),
        ]);
        for (after, connected, was_disabled, drained_for) in [
            (1, 1, true, Some(30)),
            (10, 1, false, Some(30)),
            (20, 30, false, Some(10)),
            (20, 38, false, Some(5)),
            (40, 1, false, Some(5)),
            (55, 1, false, None),
        ] {
            let expected = GroupPast {
                was_disabled,
                drained_for: drained_for.map(Duration::from_secs),
                draining_for: Some(Duration::from_secs(9)),
            };
            let past = history.past(Index(after), LogTime(connected * 1_000), LogTime(99_000));
            assert_eq!(past, expected, "after {after}, connected at {connected}");
        }
    }

    #[test]
    fn the_drains_of_a_group_are_limited() {
        let drains = |length: fn(u64) -> u64| {
            let one = |turn| [(turn * 100, Draining), (turn * 100 + length(turn), Up)];
            history((0..50).flat_map(one)).drains.len()
        };
        assert_eq!(drains(|turn| 99 - turn), MAX_DRAINS);
        assert_eq!(drains(|_| 7), 1);
    }
}
