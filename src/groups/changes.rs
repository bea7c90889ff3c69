//! Tells the pools of groups what has changed, so that choosing a group need not look at all of them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

static STATUS_VERSION: AtomicU64 = AtomicU64::new(1);

/// Grows when any group gets another status, weight or rank, has its first check, or begins a slow start.
pub(crate) fn status_version() -> u64 {
    STATUS_VERSION.load(Ordering::Acquire)
}

/// Call it after the value is stored.
pub(super) fn note_change<T: PartialEq>(before: T, now: T) {
    if before != now {
        STATUS_VERSION.fetch_add(1, Ordering::Release);
    }
}

/// One bit for each group of a pool: its load has fallen.
#[derive(Debug)]
pub(super) struct Lighter(Arc<[AtomicU64]>);

impl Lighter {
    pub fn new(groups: usize) -> Lighter {
        Lighter(
            (0..groups.div_ceil(64))
                .map(|_| AtomicU64::new(0))
                .collect(),
        )
    }

    /// Clears the bits, and passes on the place of each.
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

/// The pools that rank a group by one of its counts, each with the group's place there.
#[derive(Debug, Default)]
pub(super) struct Watchers(ArcSwap<Vec<Watcher>>);

type Watcher = (Weak<[AtomicU64]>, usize);

impl Watchers {
    pub fn add(&self, lighter: &Lighter, place: usize) {
        self.0.rcu(|all| {
            let alive = all.iter().filter(|(it, _)| it.strong_count() > 0).cloned();
            Vec::from_iter(alive.chain([(Arc::downgrade(&lighter.0), place)]))
        });
    }

    /// Call it after the count has fallen.
    pub fn notify(&self) {
        for (bits, place) in self.0.load().iter() {
            if let Some(bits) = bits.upgrade() {
                bits[place / 64].fetch_or(1 << (place % 64), Ordering::Release);
            }
        }
    }
}
