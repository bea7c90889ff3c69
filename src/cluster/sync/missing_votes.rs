//! What a node does that has the stick table's log, but does not get the votes on health checks. A firewall
//! can cause that.
//!
//! Old verdicts would keep clients at a dead server, and away from one that is back. So its own results count.
//! The leader writes its verdicts into the log for all nodes, so it first resigns: another node may have the
//! votes. If it is soon the leader again, it stays.

use std::time::Duration;

use crate::util::clock::Millis;

/// Votes count as missing after two elections and this time.
const MARGIN: Duration = Duration::from_secs(4);
/// A successor that leads for so many of those waits is taken to have the votes.
const SETTLED_WAITS: u32 = 4;
/// The other nodes have this long to replace their old votes.
const RENEWED_WITHIN: Duration = Duration::from_secs(30);

/// A node without a lease of the votes' log, at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// Of the stick table's log. Without it, `no_quorum` says what the node does.
    pub has_lease: bool,
    pub leads: bool,
    pub longest_election: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Votes {
    Current,
    /// Since then. The last verdicts stay.
    Awaited(Millis),
    Missing,
    /// They are missing, and this node has resigned then.
    Resigned(Millis),
    /// They are missing, and this node leads all the same.
    Replaced,
    /// They are back since then, but would disable a group that this node finds well.
    Outdated(Millis),
}

impl Votes {
    /// The next state of a node that has them.
    pub fn with_lease(self, are_outdated: bool, now: Millis) -> Votes {
        match self {
            _ if !(self.are_missing() && are_outdated) => Votes::Current,
            Votes::Outdated(since) if now.since(since) >= RENEWED_WITHIN => Votes::Current,
            Votes::Outdated(_) => self,
            _ => Votes::Outdated(now),
        }
    }

    /// The next state of a node that does not have them.
    pub fn next(self, facts: Facts, now: Millis) -> Votes {
        use Votes::*;
        let elections = 2 * facts.longest_election;
        let wait = elections + MARGIN;
        match self {
            Current => Awaited(now),
            Awaited(_) if !facts.has_lease => Awaited(now),
            Awaited(since) if now.since(since) >= wait => Missing,
            Missing if facts.leads => Resigned(now),
            Resigned(at) if facts.leads && now.since(at) >= elections => Replaced,
            Resigned(at) if now.since(at) >= SETTLED_WAITS * wait => Missing,
            Replaced if !facts.leads => Missing,
            Outdated(_) => Missing,
            _ => self,
        }
    }

    /// Whether this node's own results count.
    pub fn are_missing(self) -> bool {
        !matches!(self, Votes::Current | Votes::Awaited(_))
    }

    /// Whether this node may write its verdicts into the log.
    pub fn decide_for_all(self) -> bool {
        matches!(self, Votes::Current | Votes::Replaced)
    }
}

#[cfg(test)]
mod tests {
    use super::Votes::*;
    use super::*;

    /// The new states within 1,000 s, each with its second. Elections take up to 10 s.
    fn changes(has_lease: fn(u64) -> bool, leads: fn(u64) -> bool) -> Vec<(u64, Votes)> {
        let mut votes = Current;
        let changes = (0..1_000).filter_map(|at| {
            let facts = Facts {
                has_lease: has_lease(at),
                leads: leads(at),
                longest_election: Duration::from_secs(10),
            };
            let before = votes;
            votes = votes.next(facts, Millis(at * 1_000));
            (votes != before && votes.are_missing()).then_some((at, votes))
        });
        changes.collect()
    }

    #[test]
    fn votes_are_not_missing_while_the_node_is_cut_off_or_an_election_may_run() {
        assert_eq!(changes(|at| at > 100, |_| false), [(124, Missing)]);
    }

    #[test]
    fn votes_that_are_back_count_when_they_are_renewed_or_have_had_time_for_that() {
        let back = Replaced.with_lease(true, Millis(0));
        assert!(back.with_lease(true, Millis(29_000)).are_missing());
        assert_eq!(back.with_lease(true, Millis(30_000)), Current);
        assert_eq!(back.with_lease(false, Millis(1)), Current);
        assert_eq!(Current.with_lease(true, Millis(0)), Current);
    }

    #[test]
    fn a_leader_that_is_elected_again_at_once_stays() {
        assert_eq!(
            changes(|_| true, |at| at != 26),
            [
                (24, Missing),
                (25, Resigned(Millis(25_000))),
                (45, Replaced)
            ]
        );
    }

    #[test]
    fn a_leader_that_is_elected_again_much_later_resigns_again() {
        let changes = changes(|_| true, |at| at <= 25 || at == 999);
        assert_eq!(
            changes[2..],
            [(121, Missing), (999, Resigned(Millis(999_000)))]
        );
    }
}
