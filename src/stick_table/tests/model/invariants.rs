//! The invariants that the model test checks after every step.

use std::time::Duration;

use super::GROUPS;
use super::world::{World, owned};
use crate::groups::StickId;
use crate::stick_table::listing::Sharded;
use crate::stick_table::standalone::entry::EntryState;
use crate::stick_table::store::NO_SLOT;
use crate::stick_table::tests::fixtures::visits_of;
use crate::stick_table::{Cursor, Visits};
use crate::util::clock::Millis;

impl World {
    pub fn check(&self) {
        self.check_entries();
        self.check_sticks();
        self.check_idle_lists();
    }

    /// Asserts that the table's listing, its look-ups by key, and the model all have the same
    /// sticks.
    fn check_entries(&self) {
        let (listed, next) = self.table.page(Cursor::START, usize::MAX, Millis(self.now));
        assert_eq!(next, None);
        assert_eq!(listed.len(), self.entries.len());
        assert_eq!(self.table.counts().entries, listed.len() as u64);
        let share = self.table.summaries.shares().pop().unwrap_or_default();
        let answered = self
            .entries
            .values()
            .filter(|it| it.visits.is_answered())
            .count();
        assert_eq!(
            [share.answered, share.unanswered],
            [answered, listed.len() - answered].map(|it| it as u64)
        );
        for (key, entry) in &self.entries {
            let view = self
                .view(key)
                .unwrap_or_else(|| panic!("{key:?} is missing"));
            assert!(listed.contains(&view));
            assert_eq!(view.group, StickId(entry.group));
            assert_eq!(view.connections as usize, entry.open);
            assert_eq!(view.provisional, !entry.is_active);
            assert_eq!(
                visits_of(&self.table, owned(*key).as_ref()),
                Some(entry.visits)
            );
            let left = if entry.lapsed {
                0
            } else {
                (entry.last_activity + self.expiration_ms()).saturating_sub(self.now)
            };
            let left = (entry.open == 0).then(|| Duration::from_millis(left));
            assert_eq!(view.expires_in, left);
        }
    }

    /// Asserts that each group's counter equals its number of sticks, even for removed groups.
    fn check_sticks(&self) {
        for id in 1..=GROUPS {
            let entries = self.entries.values().filter(|entry| entry.group == id);
            assert_eq!(
                self.cluster.sticks(id),
                entries.count() as u64,
                "group {id}"
            );
        }
    }

    /// Asserts that the idle lists are sorted by activity, and contain exactly the active sticks
    /// without an open connection. A UDP client that no server has answered is on a list only if it
    /// has no session.
    fn check_idle_lists(&self) {
        for cell in &self.table.shards {
            let shard = cell.lock();
            let mut listed = 0;
            for visits in Visits::ALL {
                let mut at = shard
                    .services
                    .first_idle(crate::config::ServiceId::UNNAMED, visits);
                let mut before = Millis(0);
                while let Some(slot) = at {
                    let entry = &shard.store[slot];
                    assert!(entry.state == EntryState::Active && entry.open == 0);
                    assert_eq!(entry.visits, visits);
                    assert!(entry.last_activity >= before, "out of order");
                    before = entry.last_activity;
                    listed += 1;
                    at = (entry.next != NO_SLOT).then_some(entry.next);
                }
            }
            let slots = (0..shard.store.slots()).map(|slot| &shard.store[slot]);
            let idle = slots.filter(|entry| entry.state == EntryState::Active && entry.open == 0);
            let idle = idle.filter(|entry| entry.visits.is_answered() || entry.connecting == 0);
            assert_eq!(listed, idle.count());
        }
    }
}
