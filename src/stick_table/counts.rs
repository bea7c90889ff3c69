//! The stick tables' counters, in total and per group.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

use crate::groups::{GroupCounters, GroupRegistry, StickId};

/// Counters of a stick table. `entries` is the current value. All others are running totals, which
/// continue across an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Number of sticks in the table, including expired sticks that were not removed yet.
    pub entries: u64,
    /// Number of times a group was chosen for a client that had no stick or an expired stick.
    pub assignments: u64,
    /// Number of connections that were routed by an existing, unexpired stick.
    pub hits: u64,
    /// Number of unexpired sticks that were given another group, for example because their group
    /// was Disabled or removed, or its server had failed.
    pub reassignments: u64,
    /// Number of new sticks that were moved because their first connection could not use the group.
    /// The group's server was unreachable, was full, or could not be reached from the client's
    /// address (`transparent`).
    pub moves: u64,
    /// Number of sticks that expired.
    pub expiries: u64,
    /// Number of sticks that were removed before they expired, to make room for a new client.
    pub evictions: u64,
    /// Number of connections that the stick table refused, for any reason.
    pub refusals: u64,
}

impl Counts {
    /// Adds all counters of `other` except `entries`, which the table counts as a whole.
    pub(super) fn add_events(&mut self, other: Counts) {
        self.assignments += other.assignments;
        self.hits += other.hits;
        self.reassignments += other.reassignments;
        self.moves += other.moves;
        self.expiries += other.expiries;
        self.evictions += other.evictions;
        self.refusals += other.refusals;
    }
}

/// Updates each group's number of sticks in the group registry. It caches the registry's map of
/// counters, so that updates do not need the registry's lock.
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
