//! Remembers when this node finished its start. A group's status that the node had by then may be
//! much older than this process, so the age of such a status is only a lower bound.

use std::time::Duration;

use super::Statistics;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// The time within which a cluster node takes the groups' statuses from the log after its start.
const STATUSES_ARRIVE_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Milestones {
    /// When the node had the statuses that its groups had before its start. `None` while a cluster
    /// node is starting. An upgrade keeps this time.
    pub restored_at: Option<Millis>,
}

impl Milestones {
    /// A standalone node has restored its statuses by `now`.
    pub fn new(is_standalone: bool, now: Millis) -> Milestones {
        Milestones {
            restored_at: is_standalone.then_some(now),
        }
    }

    /// Returns whether a status that this node has had `since` that time also began then.
    pub fn has_seen_begin(&self, since: Millis) -> bool {
        self.restored_at.is_some_and(|at| since > at)
    }

    fn update(&mut self, is_starting: bool, now: Millis) {
        if !is_starting {
            self.restored_at.get_or_insert(now + STATUSES_ARRIVE_WITHIN);
        }
    }
}

impl Statistics {
    /// Must be called once a second.
    pub(in crate::stats) fn note_milestones(&self) {
        let Some(cluster) = &self.sources.cluster else {
            return;
        };
        let is_starting = cluster.node.phase().is_starting();
        let now = self.sources.clock.now();
        self.milestones.locked().update(is_starting, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_that_a_starting_node_finds_has_no_known_beginning() {
        let standalone = Milestones::new(true, Millis(5_000));
        assert!(!standalone.has_seen_begin(Millis(5_000)));
        assert!(standalone.has_seen_begin(Millis(5_001)));

        let mut node = Milestones::new(false, Millis(5_000));
        node.update(true, Millis(6_000));
        assert!(!node.has_seen_begin(Millis(8_000)));
        node.update(false, Millis(9_000));
        node.update(false, Millis(20_000));
        assert!(!node.has_seen_begin(Millis(9_100)));
        assert!(node.has_seen_begin(Millis(11_000)));
    }
}
