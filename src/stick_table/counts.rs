//! What the tables count, in total and per group.

use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

use crate::groups::{GroupCounters, GroupRegistry, StickId};

/// Counts since the table was created; `entries` is the present number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Entries in the table, including expired ones that were not removed yet.
    pub entries: u64,
    /// Keys without a valid entry that were given a group.
    pub assignments: u64,
    /// Connections that were sent to the group of a valid entry.
    pub hits: u64,
    /// Valid entries that were given another group because theirs was Disabled, gone or dead.
    pub reassignments: u64,
    /// New entries that were moved because their first connection could not use the group: it was
    /// unreachable, full, or could not see the client's address (`transparent`).
    pub moves: u64,
    /// Entries that expired.
    pub expiries: u64,
    /// Entries that were removed before they expired, to make room for a new key.
    pub evictions: u64,
    /// Connections that were refused, for any reason.
    pub refusals: u64,
}

/// One shard's part of [`Counts`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardCounts {
    pub assignments: u64,
    pub hits: u64,
    pub reassignments: u64,
    pub moves: u64,
    pub expiries: u64,
    pub evictions: u64,
    pub refusals: u64,
    /// Grows with every change that a save would show, except the passing of time.
    pub changes: u64,
}

impl AddAssign<ShardCounts> for Counts {
    fn add_assign(&mut self, shard: ShardCounts) {
        self.assignments += shard.assignments;
        self.hits += shard.hits;
        self.reassignments += shard.reassignments;
        self.moves += shard.moves;
        self.expiries += shard.expiries;
        self.evictions += shard.evictions;
        self.refusals += shard.refusals;
    }
}

/// The number of entries of each group, counted in the group registry. Keeps a copy of the
/// registry's map, to count without its lock.
#[derive(Debug)]
pub(super) struct GroupCounts {
    registry: Arc<GroupRegistry>,
    known: ArcSwap<HashMap<StickId, Weak<GroupCounters>>>,
}

impl GroupCounts {
    pub fn new(registry: Arc<GroupRegistry>) -> GroupCounts {
        GroupCounts {
            registry,
            known: ArcSwap::default(),
        }
    }

    pub fn add(&self, group: StickId, entries: u64) {
        self.with(group, |counters| {
            counters.sticks.fetch_add(entries, Ordering::Relaxed);
        });
    }

    pub fn subtract(&self, group: StickId, entries: u64) {
        self.with(group, |counters| counters.remove_sticks(entries));
    }

    fn with(&self, group: StickId, change: impl FnOnce(&GroupCounters)) {
        if let Some(counters) = self.known.load().get(&group).and_then(Weak::upgrade) {
            return change(&counters);
        }
        let counters = self.registry.counters_of(group);
        self.known.store(Arc::new(self.registry.all_counters()));
        change(&counters);
    }
}
