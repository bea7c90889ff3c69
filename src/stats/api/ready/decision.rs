//! Decides whether a node should get the traffic, using only plain values and a given time.
//!
//! Moving the traffic breaks all open connections, and if no node is ready, no client is served. A
//! node that can serve is therefore ready, unless another node has fewer unreachable groups. Each
//! node publishes its unreachable groups as an *offer* in the Raft log of the health checks. All
//! nodes compare the same offers, so the node with the fewest unreachable groups is always ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::groups::{Status, StickId};
use crate::health::votes::{Offer, Offers};
use crate::util::clock::Millis;

/// How long a state of the stick table must last before it affects readiness. A shorter state is
/// only a transition, as during an election.
const MIN_STATE_DURATION: Duration = Duration::from_secs(1);
/// How long this node keeps using the nodes' last published lists of unreachable groups, after it
/// has lost contact with the leader of the health checks' Raft group. It is long enough for an
/// election.
const MAX_OFFER_AGE: Duration = Duration::from_secs(3);

/// The inputs of the readiness decision: this node's state at one moment.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub is_stopping: bool,
    pub source: Source,
    /// The node's state in its cluster. `None` for a standalone node.
    pub cluster: Option<ClusterFacts>,
}

/// Whether this host has a source address (`bind_source`) for connecting to servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Held,
    /// The host has none of the `bind_source` addresses, but the node may still be ready. Either
    /// some targets can be reached without such an address, or `freebind` is set. With `freebind`,
    /// the address may be a virtual IP that the host gets only once the node is ready.
    Awaited,
    /// These services cannot reach their servers. Each is given as its suffix for messages.
    Lost(Vec<String>),
}

#[derive(Clone, Debug)]
pub(super) struct ClusterFacts {
    pub node: NodeId,
    pub table: Table,
    pub no_quorum_after: Duration,
    pub groups: Vec<GroupFacts>,
    /// For each serving node, including this node, the groups that it cannot reach. The nodes
    /// publish these lists in the Raft log of the health checks.
    pub offers: Offers,
    /// Whether `offers` (each node's unreachable groups) is up to date. That is the case while this
    /// node has a lease from the leader of the health checks' Raft group.
    pub are_offers_current: bool,
}

/// How this node's replicated stick table currently treats new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    /// The node has a lease from the Raft leader, so it may route clients by its copy of the
    /// cluster's stick table.
    Leased,
    /// Clients wait until the stick table has a leader.
    Waiting,
    /// The node has loaded its stored stick table, and has no leader. Clients wait for at most
    /// `no_quorum_after`; after that, the node serves them without the cluster.
    Starting,
    /// The node has no leader, and assigns groups by itself (`no_quorum = "assign"`).
    Assigning,
    /// The node assigns groups by itself, although a majority with this other node works.
    BesideMajority(NodeId),
    /// The node belongs to no cluster, for example because the cluster has rejected its restored
    /// disk.
    Missing,
    /// Clients are not served, for one of three reasons. `no_quorum = "refuse"` is in effect, the
    /// cluster rejects this node, or this node is starting and other nodes have yet to add their
    /// newer sticks or statuses to the Raft log.
    Refusing,
    /// Clients are reset because of `no_quorum = "refuse"`, and this node receives no messages from
    /// any other node.
    CutOff,
    /// Clients wait or are reset, but the other nodes are no better off: this node receives
    /// messages from all of them, and none is the leader, or the leader lacks the disks to commit.
    NoLeaderAnywhere,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GroupFacts {
    pub id: StickId,
    pub status: Status,
    pub fails_checks: bool,
    pub is_backup: bool,
    pub has_sticks: bool,
    /// `None` if this node can reach the group. Otherwise, how long other nodes may need to detect
    /// the same outage. If another node still reaches the group after that time, the fault is taken
    /// to be this node's.
    pub unreachable: Option<Duration>,
}

/// Why a node should not get the traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NotReady {
    Stopping,
    NoSource(Vec<String>),
    /// This cluster node cannot use the stick table, for example because it has no leader, so it
    /// serves no clients.
    NoTable,
    /// This node serves alone, although a majority with this other node works.
    BesideMajority(NodeId),
    /// Another node reaches more groups. Contains that node's id, and the groups that it reaches
    /// and this node does not.
    Better(NodeId, Vec<StickId>),
}

/// The timers and flags that the readiness decision keeps between calls.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The last observed state of the stick table, and the time at which that state began.
    table: Option<(Table, Millis)>,
    /// Whether the stick table is considered usable: it has been able to route clients, and has had
    /// no lasting problem since.
    pub has_table: bool,
    trouble_since: Option<Millis>,
    offers_current_at: Option<Millis>,
    /// The time since which another node has been able to reach a group that this node cannot
    /// reach, by node and group. Only nodes with fewer unreachable groups than this node are
    /// included.
    pub behind_since: BTreeMap<(NodeId, StickId), Millis>,
}

impl History {
    /// Decides the node's readiness. Returns why the node is not ready (`None` if it is ready), and
    /// the [`Offer`] that shows other nodes whether this node can serve and which groups it cannot
    /// reach.
    pub fn decide(&mut self, facts: &Facts, now: Millis) -> (Option<NotReady>, Offer) {
        let cluster = facts.cluster.as_ref();
        let own_reason = if facts.is_stopping {
            Some(NotReady::Stopping)
        } else if cluster.is_some_and(|cluster| !self.has_table(cluster, now)) {
            Some(NotReady::NoTable)
        } else if let Some(Table::BesideMajority(node)) = cluster.map(|it| it.table) {
            Some(NotReady::BesideMajority(node))
        } else if let Source::Lost(services) = &facts.source {
            Some(NotReady::NoSource(services.clone()))
        } else {
            None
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
        let is_settled = now.since(since) >= MIN_STATE_DURATION;
        // Stay ready while clients wait for a leader, for up to about twice `no_quorum_after`. The
        // `no_quorum` policy normally ends the wait sooner. Always allow for an election.
        let longest_wait = 2 * cluster.no_quorum_after.max(MIN_STATE_DURATION) + MIN_STATE_DURATION;
        match table {
            Table::Leased | Table::Assigning | Table::BesideMajority(_) => {
                (self.has_table, self.trouble_since) = (true, None)
            }
            Table::Starting => self.has_table = true,
            Table::NoLeaderAnywhere if is_settled => self.trouble_since = None,
            Table::Waiting if trouble > longest_wait => self.has_table = false,
            Table::Refusing if trouble > MIN_STATE_DURATION => self.has_table = false,
            Table::CutOff | Table::Missing => self.has_table = false,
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
        if now.since(self.offers_current_at?) > MAX_OFFER_AGE {
            return None;
        }
        // Count only the unreachable groups that this node has already published in the Raft log.
        // Otherwise two nodes could each consider the other better, and neither would be ready.
        let offered = cluster.offers.get(&cluster.node)?.iter().copied();
        let own: BTreeSet<StickId> = offered.filter(|id| unreachable.contains_key(id)).collect();
        let mut better = None;
        let offers = cluster.offers.iter();
        for (&node, theirs) in offers.filter(|(_, theirs)| theirs.len() < own.len()) {
            // Measure for each group separately how long only the other node has reached it.
            // Otherwise, servers that restart one after another would look like a lasting
            // difference between the nodes.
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

/// Returns the groups that clients need but this node cannot reach. Each group comes with the time
/// that other nodes may need to detect the same outage.
fn needed_but_unreachable(groups: &[GroupFacts]) -> BTreeMap<StickId, Duration> {
    let up = || groups.iter().filter(|group| group.status == Status::Up);
    let (is_any_up, uses_backups) = (up().next().is_some(), up().all(|group| group.is_backup));
    let is_needed = |group: &&GroupFacts| match group.status {
        Status::Up => group.has_sticks || !group.is_backup || uses_backups,
        // A draining group is needed for its known clients, unless its server is dead and they can
        // move to a group that is Up.
        Status::Draining => group.has_sticks && !(group.fails_checks && is_any_up),
        Status::Disabled => false,
    };
    let needed = groups.iter().filter(is_needed);
    needed
        .filter_map(|group| Some((group.id, group.unreachable?)))
        .collect()
}
