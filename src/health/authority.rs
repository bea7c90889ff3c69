//! Decides whose health check results count on this node. [`Authority::next`] is the only place
//! that does so; the checks, the stick table's leader and the node's phase read its result.
//!
//! Normally the nodes' votes count. The votes have a Raft group of their own, whose ports a
//! firewall may block. Old votes would then keep clients at a dead server, or away from a server
//! that has recovered, so the node's own results replace the votes.
//!
//! The stick table's leader writes the verdicts to the log for all nodes. So a leader without votes
//! first resigns, because another node may have them. If it is soon elected again, it stays,
//! and writes its own results.
//!
//! | source of the verdicts | when | can disable a group | can hold a group |
//! | --- | --- | --- | --- |
//! | `Standalone`: own results | without a cluster | yes | yes |
//! | `Restored`: the previous process | until the first votes arrive | no; a disabled group can stay so | no |
//! | `Votes` | normally | yes | if the check fails on this node too. A failure that began without votes is judged as in `Alone` |
//! | `Alone`: own results | without a leader | yes | if another group passes meanwhile |
//! | `Substitute`: own results | with a leader, but without votes | no; a disabled group can stay so | no |
//!
//! A leader that is still `Alone`, but receives votes, writes no failure of a check that passes by vote. For a group that some node
//! lacks, the nodes that have the group act on the vote themselves (`src/stick_table/replicated/node/differing_files/verdicts.rs`).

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

/// Whose health check results count on this node, and whether the node may pass them to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Authority {
    pub source: Source,
    /// Whether the health-check votes would disable a group that this node keeps in use by its own
    /// results. The node then delays its return to the votes.
    pub are_votes_outdated: bool,
    votes: Votes,
}

/// The results from which this node takes the verdicts of its health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    /// This node's own results count, because it belongs to no cluster.
    #[default]
    Standalone,
    /// The verdicts of the previous process count, until the first health-check votes arrive.
    Restored,
    /// The nodes' health-check votes count. The time is the end of their last interruption.
    Votes(Millis),
    /// This node's own results count, because it serves without a leader.
    Alone,
    /// This node follows the stick table's log, but its own results replace the health-check votes.
    /// The results can drain a group or bring it back. A check that would disable or hold a group
    /// has no effect when it begins to fail.
    Substitute,
}

/// Whether the nodes' votes on health checks arrive, and how far the fallback has come if not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Votes {
    #[default]
    Current,
    /// Health-check votes have not arrived since this time. The last verdicts still apply.
    Awaited(Millis),
    Missing,
    /// Health-check votes are missing, so this node must resign as leader of the stick table.
    Resigning,
    /// Health-check votes are missing, and this node resigned for that reason at this time.
    Resigned(Millis),
    /// Health-check votes are missing. This node has resigned, but leads the stick table
    /// nevertheless. It now writes its own check results to the log for all nodes.
    Replaced,
    /// Health-check votes have been arriving again since this time, but they would disable a group
    /// that passes this node's checks. The node still uses its own results.
    Outdated(Millis),
}

/// This node's situation in the stick table's Raft group, as an input of [`Authority::next`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableFacts {
    /// Whether this node has a lease and is no witness. Only such a node starts to treat
    /// health-check votes as missing; without a lease, `no_quorum` applies.
    pub needs_votes: bool,
    pub leads: bool,
    /// Whether this node has acted on [`Authority::must_resign`].
    pub has_resigned: bool,
    pub longest_election: Duration,
}

/// The inputs of [`Authority::next`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub table: TableFacts,
    /// Whether this node serves without a leader of the stick table.
    pub is_alone: bool,
    /// Whether this node's copy of the health-check votes is up to date.
    pub has_votes: bool,
    /// Whether the health-check votes disable a group because of a check that passes on this node.
    pub votes_disable_passing: bool,
}

impl Authority {
    /// Returns the authority of a cluster's node after it has observed `facts`.
    pub(super) fn next(self, facts: Facts, now: Millis) -> Authority {
        let votes = self.votes.next(facts, now);
        let source = match (votes, self.source) {
            _ if facts.is_alone => Source::Alone,
            (Votes::Current, Source::Votes(_)) if self.votes == Votes::Current => self.source,
            (Votes::Awaited(_), Source::Votes(_)) => self.source,
            (Votes::Current, _) => Source::Votes(now),
            (Votes::Awaited(_), Source::Standalone | Source::Restored) => Source::Restored,
            (_, Source::Votes(_)) if mutated!(KeepsLastVotes) => self.source,
            _ => Source::Substitute,
        };
        Authority {
            source,
            are_votes_outdated: source.is_unconfirmed() && facts.votes_disable_passing,
            votes,
        }
    }

    /// Returns whether this node has stopped waiting for health-check votes.
    pub fn misses_votes(self) -> bool {
        !matches!(self.votes, Votes::Current | Votes::Awaited(_))
    }

    /// Returns whether this node must ask another node to lead the stick table.
    pub fn must_resign(self) -> bool {
        self.votes == Votes::Resigning
    }

    /// Returns whether this node, as leader, may write its verdicts to the stick table's Raft log.
    pub fn may_write_verdicts(self) -> bool {
        matches!(self.votes, Votes::Current | Votes::Replaced)
    }
}

impl Source {
    /// Returns whether each of this node's own results counts at once and without restriction.
    pub fn is_own(self) -> bool {
        matches!(self, Source::Standalone | Source::Alone)
    }

    /// Returns whether a cluster's node uses results that no other node has confirmed.
    pub fn is_unconfirmed(self) -> bool {
        matches!(self, Source::Alone | Source::Substitute)
    }
}

impl Votes {
    fn next(self, facts: Facts, now: Millis) -> Votes {
        use Votes::*;
        if facts.has_votes {
            return match self {
                _ if !facts.votes_disable_passing || mutated!(FollowsOutdatedVotes) => Current,
                Current | Awaited(_) => Current,
                Outdated(since) if now.since(since) >= RENEWED_WITHIN => Current,
                Outdated(_) => self,
                _ => Outdated(now),
            };
        }
        let (table, elections) = (facts.table, 2 * facts.table.longest_election);
        let wait = elections + MARGIN;
        match self {
            Current => Awaited(now),
            Awaited(_) if !table.needs_votes => Awaited(now),
            Awaited(since) if now.since(since) >= wait => Missing,
            Missing if table.leads && !mutated!(LeadsWithoutVotes) => Resigning,
            Resigning if table.has_resigned => Resigned(now),
            Resigned(at) if table.leads && now.since(at) >= elections => Replaced,
            Resigned(at) if now.since(at) >= SETTLED_WAITS * wait => Missing,
            Replaced if !table.leads => Missing,
            Outdated(_) => Missing,
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests;
