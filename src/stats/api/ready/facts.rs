//! Collects the inputs of the readiness decision from the running process.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::util::clock::Millis;
use tcpffee_raft::driver::{Status as RaftStatus, Trouble, boot_time};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::transport::{LinkState, PeerStatus};

use super::decision::{ClusterFacts, Facts, GroupFacts, Source, Table};
use crate::cluster::ClusterView;
use crate::config::NoQuorum;
use crate::groups::{Group, Groups, Status, Target};

use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::stats::Sources;
use crate::stick_table::is_only_choice;
use crate::stick_table::replicated::node::NodeStats;

/// How long a target's host name may stay unresolved on this node, while another node reaches the
/// target, before the other node is preferred. It allows for two DNS lookups.
const LOOKUP_LAG: Duration = Duration::from_secs(10);
/// How long a node without a leader waits for a message from any other voter before it considers
/// itself cut off. Replies to vote requests arrive within this time, unless elections are
/// configured to be slow.
const CUT_OFF_AFTER: Duration = Duration::from_millis(700);

/// Tracks which other voters have sent messages since this node lost its leader. This detects a
/// network partition early: connections stay open for seconds, but the node's vote requests get no
/// replies.
#[derive(Debug, Default)]
pub(super) struct VoterContact {
    /// The number of messages that had been received from each other voter when this node first
    /// noticed that it has no leader. `None` while there is a leader.
    before: Option<BTreeMap<NodeId, u64>>,
    since: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReachedVoters {
    All,
    Some,
    Nobody,
}

impl VoterContact {
    pub fn update(&mut self, raft: &RaftStatus, now: Millis) -> ReachedVoters {
        // Report all voters as reachable if there is a leader, or if this node's disk hangs. A node
        // with a hanging disk sends no vote requests, so it cannot expect replies.
        if raft.leader.is_some() || raft.trouble == Some(Trouble::DiskHangs) {
            self.before = None;
            return ReachedVoters::All;
        }
        let voters = raft.peers.iter().filter(|it| raft.voters.contains(&it.id));
        let received: BTreeMap<_, _> = voters
            .map(|it| (it.id, it.incoming[0].counters.received_messages))
            .collect();
        if self.before.is_none() {
            self.since = now;
        }
        let before = self.before.get_or_insert_with(|| received.clone());
        let heard = received
            .iter()
            .filter(|&(id, count)| before.get(id) != Some(count));
        match heard.count() {
            count if count == received.len() => ReachedVoters::All,
            0 if now.since(self.since) >= CUT_OFF_AFTER => ReachedVoters::Nobody,
            _ => ReachedVoters::Some,
        }
    }
}

pub(super) fn read(sources: &Sources, voter_contact: &mut VoterContact) -> Facts {
    let generation = sources.proxy.generation();
    let cluster = sources.cluster.as_ref();
    Facts {
        is_stopping: sources.proxy.is_stopping(),
        source: source(&generation),
        cluster: cluster.map(|cluster| of_cluster(cluster, &generation, sources, voter_contact)),
    }
}

fn source(generation: &Generation) -> Source {
    let mut lacking = Vec::from_iter(&generation.services);
    lacking.retain(|it| it.config.has_ports() && it.sources.are_all_gone());
    if lacking.is_empty() {
        return Source::Held;
    }
    lacking.retain(|it| !may_lack_source(it, &generation.groups));
    if lacking.is_empty() {
        return Source::Awaited;
    }
    Source::Lost(lacking.iter().map(|it| it.config.suffix()).collect())
}

/// Returns whether the node may be ready while it has no `bind_source` address of `service`.
fn may_lack_source(service: &Service, groups: &Groups) -> bool {
    let (config, sources) = (&service.config, &service.sources);
    let needs_none = |target: &Target| {
        let is_unix = target.port().is_none();
        is_unix || target.addresses().iter().any(|&to| sources.leave_out(to))
    };
    let works_without =
        |it: &Group| it.settings.transparent || it.targets.firsts().any(|(_, it)| needs_none(it));
    config.freebind || groups.of_service(config.id).any(works_without)
}

fn of_cluster(
    cluster: &ClusterView,
    generation: &Generation,
    sources: &Sources,
    voter_contact: &mut VoterContact,
) -> ClusterFacts {
    let (health, now) = (&sources.health, sources.clock.now());
    let (node, raft) = (cluster.node.stats(), cluster.stick_table.status());
    let groups = generation.groups.iter().map(|group| {
        let has_addresses = group.targets.firsts().all(|(_, it)| it.has_endpoint());
        let unresolved = (!has_addresses).then_some(LOOKUP_LAG);
        let accepts_any_answer = excuses_wrong_answers(&generation.groups, group, now);
        GroupFacts {
            id: group.stick_id,
            status: group.status(),
            fails_checks: group.state().fails_checks,
            is_backup: group.is_backup(),
            has_sticks: group.counters.sticks() > 0,
            unreachable: unresolved.or_else(|| health.failing_here(group.id, accepts_any_answer)),
        }
    });
    ClusterFacts {
        node: raft.node,
        table: match table(&node, &raft, voter_contact.update(&raft, now)) {
            _ if cluster.node.is_behind_others() => Table::Refusing,
            Table::Refusing if node.has_lease && cluster.node.speed().commits_slowly => {
                Table::NoLeaderAnywhere
            }
            Table::Waiting if starts_alone(cluster, &node, &raft) => Table::Starting,
            Table::Assigning => cluster
                .node_of_majority()
                .map_or(Table::Assigning, Table::BesideMajority),
            table => table,
        },
        no_quorum_after: Duration::from_millis(node.policy.no_quorum_after_ms),
        groups: groups.collect(),
        are_offers_current: cluster.checks_lease().until(boot_time()).is_some(),
        offers: health.offers(raft.node),
    }
}

/// Returns whether `group` gives this node's checks wrong answers, and still counts as reached.
///
/// A wrong answer may come from a server's limit for one address, which would follow the traffic to the
/// next node. So another group that passes excuses it. If the check disables its group, the answer means
/// that clients fail, so the other group must also take the new clients. A check's program that
/// fails is never excused.
fn excuses_wrong_answers(groups: &Groups, group: &Group, now: Millis) -> bool {
    let passes = |it: &Group| it.id != group.id && it.passes_here() && it.status().is_usable();
    let another_passes = || groups.of_service(group.service).any(passes);
    match group.health.status_by_wrong_answers() {
        Status::Up => false,
        Status::Draining => another_passes(),
        Status::Disabled => another_passes() && !is_only_choice(groups, group, now),
    }
}

pub(super) fn table(node: &NodeStats, raft: &RaftStatus, heard: ReachedVoters) -> Table {
    let no_quorum = node.has_lost_quorum.then_some(node.policy.no_quorum);
    match no_quorum {
        _ if raft.cluster.is_none() => Table::Missing,
        _ if node.rejected.is_some() => Table::Refusing,
        None if node.has_lease && node.is_stated => Table::Leased,
        Some(NoQuorum::Assign) => Table::Assigning,
        Some(NoQuorum::Refuse) if heard == ReachedVoters::Nobody => Table::CutOff,
        _ if heard == ReachedVoters::All && has_no_leader_anywhere(raft) => Table::NoLeaderAnywhere,
        Some(NoQuorum::Refuse) => Table::Refusing,
        None => Table::Waiting,
    }
}

/// Returns whether this node has no leader, but has loaded its stored stick table and will serve
/// from it (`no_quorum = "assign"`) if no leader appears.
fn starts_alone(cluster: &ClusterView, node: &NodeStats, raft: &RaftStatus) -> bool {
    node.policy.no_quorum == NoQuorum::Assign && raft.leader.is_none() && cluster.node.has_table()
}

/// Returns whether this node has no leader although it is connected to all other voters and could
/// follow a leader. This happens, for example, if the storage of all nodes hangs.
fn has_no_leader_anywhere(raft: &RaftStatus) -> bool {
    let is_connected = |peer: &PeerStatus| {
        let mut links = peer.incoming.iter().chain(&peer.outgoing);
        links.all(|link| matches!(link.state, LinkState::Connected { .. }))
    };
    let mut others = raft.voters.iter().filter(|&&id| id != raft.node);
    let listens = matches!(
        raft.trouble,
        None | Some(Trouble::DiskHangs | Trouble::Snapshot(_))
    );
    listens
        && raft.leader.is_none()
        && others.all(|&id| raft.peers.iter().any(|it| it.id == id && is_connected(it)))
}
