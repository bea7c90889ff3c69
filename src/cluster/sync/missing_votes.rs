//! The fallback for a node that receives the stick table's Raft log, but no health-check votes. The
//! nodes vote on each check's result in a separate Raft group, whose ports a firewall may block.
//!
//! Outdated votes would keep clients at a dead server, or away from a server that has recovered. So
//! the node uses its own check results instead. These can drain a group or bring it back, but
//! cannot disable it.
//!
//! The stick table's leader writes the groups' health statuses to the log for all nodes. So a
//! leader without votes first resigns, because another node may have the votes. If the node is soon
//! elected again, it remains leader.

use std::time::Duration;

use crate::util::clock::Millis;

/// Health-check votes are considered missing after twice the longest election timeout plus this
/// margin.
const MARGIN: Duration = Duration::from_secs(4);
/// How long a leader that resigned for lack of health-check votes waits to be elected again, as a
/// multiple of the timeout for missing votes. After that, it assumes that its successor has the
/// votes.
const SETTLED_WAITS: u32 = 4;
/// How long this node keeps using its own check results after health-check votes arrive again, if
/// those votes would disable a group that passes here. The other nodes get this time to update
/// their votes.
const RENEWED_WITHIN: Duration = Duration::from_secs(30);

/// The inputs of [`Votes::next`]: the current situation of a node that receives no health-check
/// votes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// Whether this node has a lease in the stick table's Raft group. Without that lease, the node
    /// does not start to treat health-check votes as missing, because `no_quorum` determines its
    /// behaviour.
    pub has_lease: bool,
    pub leads: bool,
    pub longest_election: Duration,
}

/// Whether this node receives the other nodes' votes on health checks, and which fallback applies
/// if it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Votes {
    Current,
    /// Health-check votes have not arrived since this time. The majority's last results still
    /// apply.
    Awaited(Millis),
    Missing,
    /// Health-check votes are missing, so this node resigned as leader of the stick table at this
    /// time. Another node may have the votes.
    Resigned(Millis),
    /// Health-check votes are missing. This node resigned for that reason, but leads the stick
    /// table nevertheless. It now writes its own check results to the log for all nodes.
    Replaced,
    /// Health-check votes have been arriving again since this time, but they would disable a group
    /// that passes this node's checks. The node still uses its own results.
    Outdated(Millis),
}

impl Votes {
    /// Returns the next state while health-check votes arrive. `are_outdated` means that the votes
    /// would disable a group that passes this node's checks.
    pub fn with_lease(self, are_outdated: bool, now: Millis) -> Votes {
        match self {
            _ if !(self.uses_own_results() && are_outdated) => Votes::Current,
            Votes::Outdated(since) if now.since(since) >= RENEWED_WITHIN => Votes::Current,
            Votes::Outdated(_) => self,
            _ => Votes::Outdated(now),
        }
    }

    /// Returns the next state while no health-check votes arrive.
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

    /// Returns whether this node uses its own health check results instead of the results that a
    /// majority of the nodes has voted for.
    pub fn uses_own_results(self) -> bool {
        !matches!(self, Votes::Current | Votes::Awaited(_))
    }

    /// Returns whether this node, as leader, may write the groups' health statuses to the stick
    /// table's Raft log.
    pub fn may_write_verdicts(self) -> bool {
        matches!(self, Votes::Current | Votes::Replaced)
    }
}

#[cfg(test)]
mod tests {
    use super::Votes::*;
    use super::*;

    /// Simulates 1,000 s without health-check votes, with an election timeout of 10 s. Returns each
    /// new state in which the node uses its own results, with the second at which the state began.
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
            (votes != before && votes.uses_own_results()).then_some((at, votes))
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
        assert!(back.with_lease(true, Millis(29_000)).uses_own_results());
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
