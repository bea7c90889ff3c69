//! Remembers when this node finished its start, and when it became the leader. What the node found at
//! such a moment may be much older, so no age is counted from before it.

use std::time::Duration;

use tcpffee_raft::core::Role;
use tcpffee_raft::ids::Term;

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
    /// The term in which this node leads the stick table's Raft group, and since when.
    leading: Option<(Term, Millis)>,
}

impl Milestones {
    /// A standalone node has restored its statuses by `now`.
    pub fn new(is_standalone: bool, now: Millis) -> Milestones {
        Milestones {
            restored_at: is_standalone.then_some(now),
            leading: None,
        }
    }

    /// Returns whether a status that this node has had `since` that time also began then.
    pub fn has_seen_begin(&self, since: Millis) -> bool {
        self.restored_at.is_some_and(|at| since > at)
    }

    /// Returns how long this node has led in `term`, or zero if it is not the leader.
    pub fn led_for(&self, term: Term, now: Millis) -> Duration {
        let leading = self.leading.filter(|&(led, _)| led == term);
        leading.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    fn update(&mut self, is_starting: bool, led_term: Option<Term>, now: Millis) {
        if !is_starting {
            self.restored_at.get_or_insert(now + STATUSES_ARRIVE_WITHIN);
        }
        self.leading = led_term.map(|term| (term, now - self.led_for(term, now)));
    }
}

impl Statistics {
    /// Must be called once a second.
    pub(in crate::stats) fn note_milestones(&self) {
        let Some(cluster) = &self.sources.cluster else {
            return;
        };
        let raft = cluster.stick_table.status();
        let led_term = (raft.role == Role::Leader).then_some(raft.term);
        let is_starting = cluster.node.phase().is_starting();
        let now = self.sources.clock.now();
        self.milestones.locked().update(is_starting, led_term, now);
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
        node.update(true, None, Millis(6_000));
        assert!(!node.has_seen_begin(Millis(8_000)));
        node.update(false, None, Millis(9_000));
        node.update(false, None, Millis(20_000));
        assert!(!node.has_seen_begin(Millis(9_100)));
        assert!(node.has_seen_begin(Millis(11_000)));
    }

    #[test]
    fn the_time_as_leader_begins_again_in_each_term() {
        let mut node = Milestones::new(false, Millis(0));
        let mut led_for = |led_term: Option<u64>, second: u64| {
            let now = Millis(second * 1_000);
            node.update(false, led_term.map(Term), now);
            node.led_for(Term(led_term.unwrap_or(3)), now).as_secs()
        };
        assert_eq!([led_for(Some(2), 10), led_for(Some(2), 80)], [0, 70]);
        assert_eq!([led_for(Some(3), 81), led_for(Some(3), 90)], [0, 9]);
        assert_eq!(led_for(None, 91), 0);
    }
}
