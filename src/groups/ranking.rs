//! Finds the least loaded group among thousands, using a tournament tree.
//!
//! The load that the tree stores for a group may be too low, but is never too high. So the tree
//! must be notified only when a load falls. A load that has risen is corrected when its group would
//! win a search.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crossbeam_utils::atomic::AtomicCell;

use super::Group;
use super::changes::FallenLoads;
use crate::util::locks::Lock;

/// The quantity by which groups are ranked for a new client. It is scaled by each group's weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Measure {
    Sticks,
    ConnectionsThenSticks,
    /// Weighted round-robin by stride scheduling (Waldspurger and Weihl, 1995): a group's next turn
    /// comes 1/weight after its last turn, in virtual time.
    Turns,
    ConnectionsThenTurns,
}

/// A group's sort key: primary load, secondary load, and the group's index in its pool. The lowest
/// rank is chosen.
type Rank = (f64, f64, usize);

const OUT: Rank = (f64::INFINITY, 0.0, 0);

#[derive(Debug)]
pub(super) struct Ranking {
    pub measure: Measure,
    /// The value of `status_version` at which the ranking's members were last set.
    pub version: u64,
    tree: Tree,
    fallen_loads: FallenLoads,
    /// The virtual time of the latest round-robin turn of any group. A group that returns after an
    /// outage continues from this time, so it does not make up for missed turns.
    last_turn: f64,
    /// The virtual time of each group's last round-robin turn, indexed by the group's position in
    /// the pool.
    last_turns: Vec<Arc<AtomicCell<f64>>>,
}

/// The virtual time of one group's last round-robin turn in each of its pools, keyed by pool id.
/// Virtual time advances separately in each pool. These times outlive a reload.
#[derive(Debug, Default)]
pub(super) struct LastTurns(Mutex<HashMap<u64, Arc<AtomicCell<f64>>>>);

fn last_turn_in(pool: u64, group: &Group) -> Arc<AtomicCell<f64>> {
    let mut turns = group.counters.last_turns.0.locked();
    if turns.len() > group.settings.clients.len() + 1 {
        // Clear the map: it has more entries than the group has pools, so some entries are left
        // over from earlier configurations.
        turns.clear();
    }
    Arc::clone(turns.entry(pool).or_default())
}

/// A binary tree stored in an array. Node 1 is the root, and node `n` holds the lower rank of nodes
/// `2n` and `2n + 1`. The second half of the array holds the leaves, one for each group.
#[derive(Debug)]
struct Tree(Vec<Rank>);

impl Tree {
    fn leaves(&self) -> usize {
        self.0.len() / 2
    }

    fn update(&mut self, node: usize) {
        let (left, right) = (self.0[2 * node], self.0[2 * node + 1]);
        self.0[node] = if right < left { right } else { left };
    }

    fn set(&mut self, place: usize, rank: Rank) {
        let mut node = self.leaves() + place;
        self.0[node] = rank;
        while node > 1 {
            node /= 2;
            self.update(node);
        }
    }

    /// Searches the subtree at `node` for an accepted group with a rank below `best`, and stores
    /// the lowest such rank in `best`. `look` returns a group's current rank and whether the group
    /// is accepted. Outdated ranks are corrected on the way.
    fn search(&mut self, node: usize, best: &mut Rank, look: &impl Fn(usize) -> (Rank, bool)) {
        if self.0[node] >= *best {
            return;
        }
        if let Some(place) = node.checked_sub(self.leaves()) {
            let (rank, is_accepted) = look(place);
            self.0[node] = rank;
            if is_accepted && rank < *best {
                *best = rank;
            }
            return;
        }
        let first = 2 * node + usize::from(self.0[2 * node + 1] < self.0[2 * node]);
        self.search(first, best, look);
        self.search(first ^ 1, best, look);
        self.update(node);
    }
}

impl Measure {
    fn rank(self, group: &Group, place: usize, last_turns: &[Arc<AtomicCell<f64>>]) -> Rank {
        let (counters, weight) = (&group.counters, f64::from(group.share()));
        let (first, second) = match self {
            Measure::Sticks => (0, counters.sticks() as f64 / weight),
            Measure::ConnectionsThenSticks => (counters.load(), counters.sticks() as f64 / weight),
            Measure::Turns | Measure::ConnectionsThenTurns => {
                // Stagger the groups' first turns, so that the turns of a group with a high weight
                // fall between those of the other groups.
                let last = last_turns[place].load();
                let stride = if last > 0.0 {
                    1.0
                } else {
                    (place + 1) as f64 / last_turns.len() as f64
                };
                (
                    if self == Measure::Turns {
                        0
                    } else {
                        counters.load()
                    },
                    last + stride / weight,
                )
            }
        };
        (first as f64 / weight, second, place)
    }
}

impl Ranking {
    /// Creates a ranking for the groups of a pool. No group can be chosen until `set_members` is
    /// called.
    pub fn new<'g>(
        pool: u64,
        measure: Measure,
        groups: impl ExactSizeIterator<Item = &'g Group>,
    ) -> Ranking {
        let fallen_loads = FallenLoads::new(groups.len());
        let tree = Tree(vec![OUT; 2 * groups.len()]);
        let mut last_turns = Vec::new();
        for (place, group @ Group { counters, .. }) in groups.enumerate() {
            if matches!(measure, Measure::Sticks | Measure::ConnectionsThenSticks) {
                counters.stick_watchers.add(&fallen_loads, place);
            }
            if matches!(
                measure,
                Measure::ConnectionsThenSticks | Measure::ConnectionsThenTurns
            ) {
                counters.connection_watchers.add(&fallen_loads, place);
            }
            last_turns.push(last_turn_in(pool, group));
        }
        Ranking {
            measure,
            version: 0,
            tree,
            fallen_loads,
            last_turn: last_turns.iter().map(|it| it.load()).fold(0.0, f64::max),
            last_turns,
        }
    }

    /// Rebuilds the tree so that only `members` can be chosen. Each member comes with its index in
    /// the pool.
    pub fn set_members<'g>(
        &mut self,
        version: u64,
        members: impl Iterator<Item = (usize, &'g Group)>,
    ) {
        let leaves = self.tree.leaves();
        self.version = version;
        self.tree.0.fill(OUT);
        for (place, group) in members {
            self.tree.0[leaves + place] = self.measure.rank(group, place, &self.last_turns);
        }
        (1..leaves).rev().for_each(|node| self.tree.update(node));
    }

    /// Returns the lowest-ranked member for which `accepts` returns true. With round-robin, this
    /// uses up the member's turn. `group` maps an index in the pool to its group.
    pub fn choose<'g>(
        &mut self,
        group: impl Fn(usize) -> &'g Group,
        accepts: impl Fn(&Group) -> bool,
    ) -> Option<&'g Group> {
        let (measure, leaves) = (self.measure, self.tree.leaves());
        let rank = |place| measure.rank(group(place), place, &self.last_turns);
        self.fallen_loads.take(|place| {
            if self.tree.0[leaves + place] != OUT {
                self.tree.set(place, rank(place));
            }
        });
        let mut best = OUT;
        self.tree
            .search(1, &mut best, &|place| (rank(place), accepts(group(place))));
        let chosen = (best != OUT).then(|| group(best.2))?;
        if matches!(measure, Measure::Turns | Measure::ConnectionsThenTurns) {
            self.last_turn = self.last_turn.max(best.1);
            self.last_turns[best.2].store(self.last_turn);
        }
        Some(chosen)
    }
}
