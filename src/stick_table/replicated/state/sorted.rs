//! A sorted set that needs little more memory than its values.
//!
//! A `BTreeSet` would waste memory here: values are mostly inserted in ascending order, which
//! leaves its nodes half empty.

use std::collections::BTreeMap;

/// The number of values at which a run (one sorted vector of the set) is split in two.
const RUN_VALUES: usize = 128;

/// The number of values by which the capacity of a run (one sorted vector of the set) grows.
const SPARE_VALUES: usize = 16;

#[derive(Debug)]
pub(super) struct SortedSet<T> {
    /// The values, split into sorted vectors called runs. A run's key is at most its first value,
    /// and greater than all values of earlier runs. The first run has the key `None`, and is the
    /// only run that may be empty.
    runs: BTreeMap<Option<T>, Vec<T>>,
}

impl<T: Copy + Ord> Default for SortedSet<T> {
    fn default() -> SortedSet<T> {
        SortedSet {
            runs: [(None, Vec::new())].into(),
        }
    }
}

impl<T: Copy + Ord> SortedSet<T> {
    pub fn insert(&mut self, value: T) {
        let (_, run) = self.run_of(value);
        let Err(at) = run.binary_search(&value) else {
            return;
        };
        if run.len() == run.capacity() {
            run.reserve_exact(SPARE_VALUES);
        }
        run.insert(at, value);
        if run.len() == RUN_VALUES {
            let upper = run.split_off(RUN_VALUES / 2);
            // Clone the run to shrink it, because shrinking in place would leave a gap in the heap
            // after each run.
            *run = run.clone();
            self.runs.insert(Some(upper[0]), upper);
        }
    }

    pub fn remove(&mut self, value: T) {
        let (bound, run) = self.run_of(value);
        let Ok(at) = run.binary_search(&value) else {
            return;
        };
        run.remove(at);
        if run.is_empty() && bound.is_some() {
            self.runs.remove(&bound);
        } else if run.capacity() > run.len() + 2 * SPARE_VALUES {
            run.shrink_to_fit();
        }
    }

    /// Yields the values in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = T> + '_ {
        self.runs.values().flatten().copied()
    }

    fn run_of(&mut self, value: T) -> (Option<T>, &mut Vec<T>) {
        // Check the last run first: most values belong there, and it needs no search.
        let is_last = self
            .runs
            .last_key_value()
            .is_some_and(|(bound, _)| *bound <= Some(value));
        let run = if is_last {
            self.runs.iter_mut().next_back()
        } else {
            self.runs.range_mut(..=Some(value)).next_back()
        };
        let (&bound, run) = run.expect("the first run is below every value");
        (bound, run)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_behaves_as_a_set() {
        let (mut set, mut model) = (SortedSet::default(), BTreeSet::new());
        for step in 0..60_000_u64 {
            let value = (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) % 1_500;
            // Alternate every 10,000 steps between mostly inserting and mostly removing.
            if (step / 10_000 % 2 == 0) == (step % 50 != 0) {
                set.insert(value);
                model.insert(value);
            } else {
                set.remove(value);
                model.remove(&value);
            }
            if step % 500 == 0 {
                assert!(set.iter().eq(model.iter().copied()), "step {step}");
            }
        }
    }

    #[test]
    fn ascending_values_leave_no_room_unused() {
        let mut set = SortedSet::default();
        (0..10_000).for_each(|value| set.insert(value));
        let room: usize = set.runs.values().map(Vec::capacity).sum();
        assert!(room <= 10_000 + SPARE_VALUES, "{room}");
    }
}
