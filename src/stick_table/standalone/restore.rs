//! Fills a new stick table with the sticks that an earlier process saved.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use crate::groups::StickId;
use crate::stick_table::{Key, Visits};
use crate::util::clock::Millis;

use super::Table;

/// A stick that was read from the stick table's save file or journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestoredEntry {
    pub key: Key,
    pub group: StickId,
    /// How long the stick lives after it is restored.
    pub remaining: Remaining,
    /// The client's rank for eviction, as far as the saved files record it.
    pub visits: Visits,
}

/// The remaining lifetime of a stick that is restored from disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remaining {
    /// The stick lives for this long, but at most for the current `expiration`.
    Left(Duration),
    /// The stick lives for a full `expiration`.
    Full,
}

impl Table {
    /// Adds saved sticks to a table that is not in use yet, and returns how many were added. Sticks
    /// with no time left are dropped. If there are too many, those that a full table would evict
    /// first are dropped.
    ///
    /// Sticks of groups that no longer exist are restored too, because the groups may come back. If
    /// the group is still missing when the client connects, the client gets another group.
    pub(crate) fn restore_sticks(&self, mut entries: Vec<RestoredEntry>, now: Millis) -> usize {
        let settings = self.settings();
        entries.retain(|entry| entry.remaining != Remaining::Left(Duration::ZERO));
        let surplus = entries.len().saturating_sub(settings.max_entries);
        if surplus > 0 {
            entries = in_eviction_order(entries).skip(surplus).collect();
        }
        // Insert the oldest sticks first, because the idle lists are sorted by activity.
        entries.sort_by_key(|entry| entry.remaining);
        let mut restored = 0;
        for entry in entries {
            let (key, visits) = (entry.key.as_ref(), entry.visits);
            let (mut shard, ip_hash) = self.lock_address(key.ip);
            let is_known = shard.store.find(ip_hash, key).is_some();
            if is_known || !self.reserve(visits, settings.max_entries) {
                continue;
            }
            let spent = match entry.remaining {
                Remaining::Full => Duration::ZERO,
                Remaining::Left(left) => shard
                    .settings
                    .expirations
                    .of(key.ip.service())
                    .saturating_sub(left),
            };
            shard.restore(ip_hash, key, entry.group, visits, now - spent);
            self.group_counts.add(entry.group, 1);
            restored += 1;
        }
        restored
    }
}

/// Sorts sticks into the order in which a full table would evict them. UDP clients that no server
/// has answered come before all others. Within each of these two classes, the service with the most
/// sticks loses first.
fn in_eviction_order(mut entries: Vec<RestoredEntry>) -> impl Iterator<Item = RestoredEntry> {
    entries.sort_by_key(|entry| (entry.visits, entry.remaining));
    let mut counts = HashMap::new();
    let mut ranked = Vec::from_iter(entries.into_iter().rev().map(|entry| {
        let count = counts.entry(entry.key.ip.service()).or_insert(0_usize);
        *count += 1;
        ((entry.visits.is_answered(), Reverse(*count)), entry)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, entry)| entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stick_table::Settings;
    use crate::stick_table::StickTable;
    use crate::stick_table::tests::fixtures::*;

    fn entry(number: u32, group: u32, remaining: Remaining) -> RestoredEntry {
        RestoredEntry {
            key: Key {
                ip: ip(number),
                slice: None,
            },
            group: StickId(group),
            remaining,
            visits: Visits::Regular,
        }
    }

    fn left(secs: u64) -> Remaining {
        Remaining::Left(Duration::from_secs(secs))
    }

    #[test]
    fn restored_entries_live_for_what_they_had_left() {
        let cluster = Cluster::new();
        let table = cluster.table(settings());
        let entries = vec![
            entry(1, 1, left(3)),
            entry(2, 2, Remaining::Full),
            entry(3, 2, left(1)),
            entry(4, 2, left(0)),
            entry(5, 2, left(1_000)),
        ];
        assert_eq!(table.restore_sticks(entries, second(0)), 4);
        assert_eq!((cluster.sticks(1), cluster.sticks(2)), (1, 3));
        assert_eq!(table.sweep(second(1)), 1);
        assert_eq!(table.sweep(second(3)), 1);
        assert_eq!(table.sweep(Millis(second(10).0 - 1)), 0);
        assert_eq!(table.sweep(second(10)), 2, "never longer than expiration");
        assert_eq!(cluster.sticks(2), 0);
    }

    #[test]
    fn a_restored_entry_decides_for_its_key() {
        let cluster = Cluster::new();
        let table = cluster.table(settings());
        let groups = cluster.groups([up(1), up(2)]);
        table.restore_sticks(vec![entry(1, 2, left(3))], second(0));
        let answer = route(&table, key(1), &groups, second(2));
        assert_eq!((answer.group, answer.created), (StickId(2), false));
        table.established(answer.stick, &groups, second(2)).unwrap();
    }

    #[test]
    fn a_smaller_table_restores_the_entries_with_most_time_left() {
        let cluster = Cluster::new();
        let table = cluster.table(Settings {
            max_entries: 2,
            ..settings()
        });
        let entries = (1..=5).map(|number| entry(number, 1, left(number.into())));
        assert_eq!(table.restore_sticks(entries.collect(), second(0)), 2);
        assert!(table.get(key(4), second(0)).is_some());
        assert!(table.get(key(5), second(0)).is_some());
        assert_eq!(cluster.sticks(1), 2);
    }

    #[test]
    fn a_smaller_table_drops_unanswered_clients_first() {
        let table = Cluster::new().table(Settings {
            max_entries: 2,
            ..settings()
        });
        let entries = [
            (1, 1, Visits::Once),
            (2, 8, Visits::Unanswered),
            (3, 9, Visits::Unanswered),
        ];
        let entries = entries.map(|(it, time, visits)| RestoredEntry {
            visits,
            ..entry(it, 1, left(time))
        });
        assert_eq!(table.restore_sticks(entries.into(), second(0)), 2);
        let visits = [1, 2, 3].map(|number| visits_of(&table, key(number)));
        assert_eq!(visits, [Some(Visits::Once), None, Some(Visits::Unanswered)]);
    }

    #[test]
    fn a_smaller_table_restores_returning_clients_first() {
        let cluster = Cluster::new();
        let table = cluster.table(Settings {
            max_entries: 3,
            ..settings()
        });
        let entries = (1..=6).map(|number| entry(number, 1, left(number.into())));
        let mut entries: Vec<RestoredEntry> = entries.collect();
        for scanned in &mut entries[2..] {
            scanned.visits = Visits::Once;
        }
        assert_eq!(table.restore_sticks(entries, second(0)), 3);
        for number in [1, 2, 6] {
            assert!(
                table.get(key(number), second(0)).is_some(),
                "client {number}"
            );
        }
    }
}
