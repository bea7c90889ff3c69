//! Whether a node should get the traffic, decided from plain values and a time.
//!
//! Moving the traffic breaks all open connections, and if no node is ready, nobody is served. So a
//! node that serves is ready unless the log has a better offer than its own: one with fewer
//! unreachable groups. All nodes read the same log, so the node with the best offer is always ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::groups::{Status, StickId};
use crate::health::votes::{Offer, Offers};
use crate::util::clock::Millis;

/// A shorter state of the stick table is only a step between two others, as during an election.
const SETTLED: Duration = Duration::from_secs(1);
/// How long the last offers count without a lease of their log, which covers an election.
const OFFERS_LAST: Duration = Duration::from_secs(3);

/// A node at one moment.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub is_stopping: bool,
    pub source: Source,
    /// `None` for a standalone node.
    pub cluster: Option<ClusterFacts>,
}

/// Whether this host has an address to connect from. The worst of all services counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Held,
    /// Checks cannot run, but clients can be served: some targets need no address of `bind_source`,
    /// or it may be the virtual IP (`freebind`), which only a ready node gets.
    Awaited,
    Lost,
}

#[derive(Clone, Debug)]
pub(super) struct ClusterFacts {
    pub node: NodeId,
    pub table: Table,
    pub no_quorum_after: Duration,
    pub groups: Vec<GroupFacts>,
    /// As in the log, this node's own included.
    pub offers: Offers,
    /// Whether this node has a lease of that log.
    pub are_offers_current: bool,
}

/// How the stick table answers clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    /// As the cluster has agreed.
    Leased,
    /// They wait for a leader.
    Waiting,
    /// They wait for a leader, but at most for `no_quorum_after`. Then the node serves alone.
    Starting,
    /// By `no_quorum = "assign"`.
    Assigning,
    /// They are reset: by `no_quorum = "refuse"`, or because the cluster rejects this node.
    Refusing,
    /// They are reset by `no_quorum = "refuse"`, and this node hears no other one.
    CutOff,
    /// They wait or are reset, but on all nodes: this one hears all others, and none leads.
    NoLeaderAnywhere,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GroupFacts {
    pub id: StickId,
    pub status: Status,
    pub fails_checks: bool,
    pub is_backup: bool,
    pub has_sticks: bool,
    /// If this node cannot reach the group: how much later other nodes may notice the same.
    pub unreachable: Option<Duration>,
}

/// Why a node should not get the traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NotReady {
    Stopping,
    NoSource,
    /// Its stick table answers no client.
    NoTable,
    /// This other node would serve better, as it reaches these groups.
    Better(NodeId, Vec<StickId>),
}

/// What the decision needs to know of the past.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The last state of the stick table, and since when.
    table: Option<(Table, Millis)>,
    /// The table has answered clients, and has had no lasting trouble since.
    pub has_table: bool,
    trouble_since: Option<Millis>,
    offers_current_at: Option<Millis>,
    /// Since when a node with a better offer has reached a group that this node cannot reach.
    pub behind_since: BTreeMap<(NodeId, StickId), Millis>,
}

impl History {
    /// Why the node is not ready, if so, and what it offers to the other nodes.
    pub fn decide(&mut self, facts: &Facts, now: Millis) -> (Option<NotReady>, Offer) {
        let cluster = facts.cluster.as_ref();
        let own_reason = if facts.is_stopping {
            Some(NotReady::Stopping)
        } else if cluster.is_some_and(|cluster| !self.has_table(cluster, now)) {
            Some(NotReady::NoTable)
        } else {
            (facts.source == Source::Lost).then_some(NotReady::NoSource)
        };
        let serves = own_reason.is_none() && facts.source == Source::Held;
        match cluster {
            Some(cluster) if serves && cluster.table != Table::Assigning => {
                let unreachable = needed_but_unreachable(&cluster.groups);
                let better = self.better_node(cluster, &unreachable, now);
                let unreachable = unreachable.into_keys().collect();
                (better, Offer::Serves { unreachable })
            }
            _ => {
                self.behind_since.clear();
                (own_reason, Offer::Withdrawn)
            }
        }
    }

    pub fn has_table(&mut self, cluster: &ClusterFacts, now: Millis) -> bool {
        self.table.take_if(|(table, _)| *table != cluster.table);
        let (table, since) = *self.table.get_or_insert((cluster.table, now));
        let trouble = now.since(*self.trouble_since.get_or_insert(now));
        let is_settled = now.since(since) >= SETTLED;
        // `no_quorum` applies by then, even if its time began again with a late proposal.
        let longest_wait = 2 * cluster.no_quorum_after + SETTLED;
        match table {
            Table::Leased => (self.has_table, self.trouble_since) = (true, None),
            Table::Starting => self.has_table = true,
            Table::Assigning if is_settled => (self.has_table, self.trouble_since) = (true, None),
            Table::NoLeaderAnywhere if is_settled => self.trouble_since = None,
            Table::Waiting if trouble > longest_wait => self.has_table = false,
            Table::Refusing if trouble > SETTLED => self.has_table = false,
            Table::CutOff => self.has_table = false,
            _ => {}
        }
        self.has_table
    }

    fn better_node(
        &mut self,
        cluster: &ClusterFacts,
        unreachable: &BTreeMap<StickId, Duration>,
        now: Millis,
    ) -> Option<NotReady> {
        let before = std::mem::take(&mut self.behind_since);
        if cluster.are_offers_current {
            self.offers_current_at = Some(now);
        }
        if now.since(self.offers_current_at?) > OFFERS_LAST {
            return None;
        }
        // Only as far as the log has it, or two nodes could leave the traffic to each other.
        let offered = cluster.offers.get(&cluster.node)?.iter().copied();
        let own: BTreeSet<StickId> = offered.filter(|id| unreachable.contains_key(id)).collect();
        let mut better = None;
        let offers = cluster.offers.iter();
        for (&node, theirs) in offers.filter(|(_, theirs)| theirs.len() < own.len()) {
            // Each group has its own time: servers that restart in turn are no lasting difference.
            let mut lasting = Vec::new();
            for &group in own.difference(theirs) {
                let since = before.get(&(node, group)).copied().unwrap_or(now);
                self.behind_since.insert((node, group), since);
                if now.since(since) > unreachable[&group] {
                    lasting.push(group);
                }
            }
            if lasting.len() > theirs.difference(&own).count() {
                better.get_or_insert(NotReady::Better(node, lasting));
            }
        }
        better
    }
}

/// The groups that clients need and this node cannot reach.
fn needed_but_unreachable(groups: &[GroupFacts]) -> BTreeMap<StickId, Duration> {
    let up = || groups.iter().filter(|group| group.status == Status::Up);
    let (is_any_up, uses_backups) = (up().next().is_some(), up().all(|group| group.is_backup));
    let is_needed = |group: &&GroupFacts| match group.status {
        Status::Up => group.has_sticks || !group.is_backup || uses_backups,
        // The clients of a dead server get another group, if there is one.
        Status::Draining => group.has_sticks && !(group.fails_checks && is_any_up),
        Status::Disabled => false,
    };
    let needed = groups.iter().filter(is_needed);
    needed
        .filter_map(|group| Some((group.id, group.unreachable?)))
        .collect()
}
