//! Notifies the pools (the cached lists of groups that take new clients) when a group's status or
//! load changes. Choosing a group then need not examine every group.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

static STATUS_VERSION: AtomicU64 = AtomicU64::new(1);

/// Returns a process-wide counter that grows whenever a cached list of groups may be outdated. That
/// happens when a group's status, weight or `backup` setting changes, when the state of its first
/// health check changes, or when its slow start begins.
pub(crate) fn status_version() -> u64 {
    STATUS_VERSION.load(Ordering::Acquire)
}

/// Increments [`status_version`] if the two values differ. Call this after storing the new value.
pub(super) fn note_change<T: PartialEq>(before: T, now: T) {
    if before != now {
        STATUS_VERSION.fetch_add(1, Ordering::Release);
    }
}

/// A bit set with one bit for each group of a `Ranking` (the tree that finds the least loaded
/// group). A set bit means that the group's load has fallen, so its rank must be recomputed.
#[derive(Debug)]
pub(super) struct FallenLoads(Arc<[AtomicU64]>);

impl FallenLoads {
    pub fn new(groups: usize) -> FallenLoads {
        FallenLoads(
            (0..groups.div_ceil(64))
                .map(|_| AtomicU64::new(0))
                .collect(),
        )
    }

    /// Calls `found` with the index of each group whose load has fallen, and clears that group's
    /// bit.
    pub fn take(&self, mut found: impl FnMut(usize)) {
        let set = self
            .0
            .iter()
            .enumerate()
            .filter(|(_, it)| it.load(Ordering::Relaxed) != 0);
        for (number, word) in set {
            let mut bits = word.swap(0, Ordering::Acquire);
            while bits != 0 {
                found(number * 64 + bits.trailing_zeros() as usize);
                bits &= bits - 1;
            }
        }
    }
}

/// The `Ranking`s (trees that find the least loaded group) to notify when one group's stick count
/// or connection count falls. Each entry holds a ranking's [`FallenLoads`] bits and the index of
/// the group's bit.
#[derive(Debug, Default)]
pub(super) struct Watchers(ArcSwap<Vec<Watcher>>);

type Watcher = (Weak<[AtomicU64]>, usize);

impl Watchers {
    pub fn add(&self, fallen_loads: &FallenLoads, place: usize) {
        self.0.rcu(|all| {
            let alive = all.iter().filter(|(it, _)| it.strong_count() > 0).cloned();
            Vec::from_iter(alive.chain([(Arc::downgrade(&fallen_loads.0), place)]))
        });
    }

    /// Notifies every registered `Ranking` that the group's load has fallen. Call this after
    /// lowering the group's count.
    pub fn notify(&self) {
        for (bits, place) in self.0.load().iter() {
            if let Some(bits) = bits.upgrade() {
                bits[place / 64].fetch_or(1 << (place % 64), Ordering::Release);
            }
        }
    }
}
