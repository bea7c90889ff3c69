//! Implements `tcpffee cluster form`, which creates a cluster if that does not happen
//! automatically, or if a cluster has lost its majority for ever.
//!
//! [`FormRequest::Plan`] reports what would happen and what may be lost; [`FormRequest::Form`]
//! creates the cluster. Only one of the connected nodes accepts the command, so that the command
//! cannot create two clusters. That node is:
//!
//! 1. the node with the newest log;
//! 2. if no node has a log, the node with a table from running standalone;
//! 3. if no node has a table either, the node with the lowest id.
//!
//! If several nodes have a table, the operator chooses a table by running the command on its node.

use std::cmp::Reverse;
use std::fmt;

use super::{Bootstrap, InitialLog, LocalState, LogInfo, StoreContent, list};
use crate::ids::{ClusterId, NodeId, Position};

/// An operator's request from `tcpffee cluster form`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FormRequest {
    /// Report what creating a cluster would do, without changing anything.
    Plan,
    /// Create the cluster, with this new random id.
    Form(ClusterId),
}

/// Carries out `tcpffee cluster form`. Implemented by [`Bootstrap`], and by handles that pass the
/// request to a `Bootstrap` in another thread.
pub trait FormCluster {
    /// Carries out the request if that is possible on this node.
    fn form_cluster(&mut self, request: FormRequest) -> FormResult;
}

/// The result of a [`FormRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FormResult {
    /// This node could create the cluster as the plan describes. Nothing has been changed.
    Possible(FormPlan),
    /// This node has begun to create the cluster, and is writing the initial cluster to disk.
    Started(FormPlan),
    /// This node cannot create the cluster. [`FormPlan::start`] holds the reason.
    Refused(FormPlan),
    /// The request timed out or the disk has failed, as the text explains. The request may still be
    /// carried out.
    NoAnswer(String),
}

/// A description of what `tcpffee cluster form` would do on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormPlan {
    /// The node that received the request.
    pub here: NodeId,
    /// A summary of every configured node, including the node that received the request.
    pub nodes: Vec<NodeSummary>,
    /// The data that the new cluster would start from, or the reason why this node cannot create a
    /// cluster.
    pub start: Result<StartFrom, CannotForm>,
    /// Data that may be lost, and nodes that need manual work. Empty if this node cannot create the
    /// cluster.
    pub losses: Vec<Loss>,
}

/// The state of one configured node, as shown in a [`FormPlan`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeSummary {
    /// The id of the described node.
    pub node: NodeId,
    /// The content of the node's store, or `None` if the node is not connected or has not reported
    /// its store yet.
    pub content: Option<StoreContent>,
    /// The node's cluster, if the node rejects connections because it belongs to that cluster.
    pub other_cluster: Option<ClusterId>,
    /// Whether the described node has reported the same list of peers as the node that made the
    /// plan.
    pub same_list: bool,
}

/// The data that a cluster created by `tcpffee cluster form` would start from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StartFrom {
    /// The cluster would start with an empty log.
    Nothing {
        /// The first voters: this node, and each connected peer with an empty store and the same
        /// peer list.
        voters: Vec<NodeId>,
    },
    /// The cluster would start with this node's table from running standalone.
    Seed {
        /// The number of entries in the standalone table.
        entries: u64,
    },
    /// The cluster would continue this node's existing log.
    Log(LogInfo),
}

/// Why this node cannot create a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CannotForm {
    /// A cluster is already being created.
    InProgress,
    /// A cluster already exists and has a leader.
    HasLeader {
        /// The id of the existing cluster.
        cluster: ClusterId,
        /// The leader of the existing cluster.
        leader: NodeId,
    },
    /// Another node has a newer log than this node, or has a log while this node has none.
    NewerLog {
        /// The node with the newest log.
        node: NodeId,
        /// The cluster id and last entry of the newest log.
        log: LogInfo,
    },
    /// Another node rejects connections because it already belongs to a cluster.
    InCluster {
        /// The node that rejects connections.
        node: NodeId,
        /// The cluster that the rejecting node belongs to.
        cluster: ClusterId,
    },
    /// A majority of the configured nodes belongs to a different cluster than this node does.
    MajorityElsewhere {
        /// The cluster that the majority belongs to.
        cluster: ClusterId,
    },
    /// These other nodes have a table from running standalone, and this node has none.
    Seeds(Vec<NodeId>),
    /// The node with this id must create the cluster, because it has the same data and a lower id.
    LowerId(NodeId),
    /// This node is not in its own list of peers.
    Unlisted,
}

/// Data that `tcpffee cluster form` may lose, or a node that needs manual work afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// The peer with this id is not connected or has not reported its store, so the new cluster
    /// cannot use the peer's data.
    Missing(NodeId),
    /// Another node has a log that the new cluster will not use. An operator must move that log
    /// away before the node can join.
    Log {
        /// The node that has the unused log.
        node: NodeId,
        /// The cluster that the unused log belongs to.
        cluster: ClusterId,
    },
    /// The new cluster does not use another node's table from running standalone.
    Seed {
        /// The node whose table is not used.
        node: NodeId,
        /// The number of entries in the unused table.
        entries: u64,
    },
    /// This node's log ends at this position. Any later entries that only other nodes have are
    /// lost.
    After(Position),
}

impl FormCluster for Bootstrap {
    fn form_cluster(&mut self, request: FormRequest) -> FormResult {
        let plan = self.plan();
        let Ok(start) = &plan.start else {
            return FormResult::Refused(plan);
        };
        let FormRequest::Form(cluster) = request else {
            return FormResult::Possible(plan);
        };
        let (log, voters) = match start {
            StartFrom::Nothing { voters } => (InitialLog::Empty, voters.as_slice()),
            StartFrom::Seed { .. } => (InitialLog::Seed, &[self.id][..]),
            StartFrom::Log(log) => (InitialLog::Continued { after: log.last }, &[self.id][..]),
        };
        let initial = self.initial_cluster(cluster, log, voters);
        self.accept(initial);
        FormResult::Started(plan)
    }
}

impl Bootstrap {
    /// Returns what [`FormRequest::Form`] would do now, without changing anything.
    pub fn plan(&self) -> FormPlan {
        let nodes = self.summaries();
        let start = self.start_from(&nodes);
        let losses = match &start {
            Ok(start) => self.losses(start, &nodes),
            Err(_) => Vec::new(),
        };
        FormPlan {
            here: self.id,
            nodes,
            start,
            losses,
        }
    }

    /// Returns a summary of this node and of each configured peer, sorted by node id.
    fn summaries(&self) -> Vec<NodeSummary> {
        let others = self.peers.iter().map(|(&node, peer)| NodeSummary {
            node,
            content: peer.info.as_ref().map(|info| info.content),
            other_cluster: peer.other_cluster,
            same_list: peer
                .info
                .as_ref()
                .is_some_and(|info| info.statement.peers == self.statement.peers),
        });
        let own = NodeSummary {
            node: self.id,
            content: Some(self.content()),
            other_cluster: None,
            same_list: true,
        };
        let mut nodes: Vec<NodeSummary> = others.chain([own]).collect();
        nodes.sort_unstable_by_key(|summary| summary.node);
        nodes
    }

    fn start_from(&self, nodes: &[NodeSummary]) -> Result<StartFrom, CannotForm> {
        if !self.statement.peers.contains(&self.id) {
            return Err(CannotForm::Unlisted);
        }
        match &self.state {
            LocalState::Accepted(_) => Err(CannotForm::InProgress),
            LocalState::Empty { seed } => self.start_without_log(*seed, nodes),
            LocalState::Member { log, .. } => self.start_from_log(*log, nodes),
        }
    }

    fn start_without_log(
        &self,
        seed: Option<u64>,
        nodes: &[NodeSummary],
    ) -> Result<StartFrom, CannotForm> {
        let is_joining = |content| matches!(content, Some(StoreContent::Joining(_)));
        if self.initiator().is_ok() || nodes.iter().any(|node| is_joining(node.content)) {
            return Err(CannotForm::InProgress);
        }
        let logs = || nodes.iter().filter_map(NodeSummary::log);
        if let Some((cluster, leader)) = leader_of(logs().map(|(_, log)| log)) {
            return Err(CannotForm::HasLeader { cluster, leader });
        }
        if let Some((node, log)) = newest(logs()) {
            return Err(CannotForm::NewerLog { node, log });
        }
        let rejecting = nodes
            .iter()
            .find_map(|node| Some((node.node, node.other_cluster?)));
        if let Some((node, cluster)) = rejecting {
            return Err(CannotForm::InCluster { node, cluster });
        }
        if let Some(entries) = seed {
            return Ok(StartFrom::Seed { entries });
        }
        let seeds: Vec<NodeId> = nodes
            .iter()
            .filter(|node| matches!(node.content, Some(StoreContent::Seed { .. })))
            .map(|node| node.node)
            .collect();
        if !seeds.is_empty() {
            return Err(CannotForm::Seeds(seeds));
        }
        let voters: Vec<NodeId> = nodes
            .iter()
            .filter(|node| node.content == Some(StoreContent::Empty) && node.same_list)
            .map(|node| node.node)
            .collect();
        match voters.first() {
            Some(&lowest) if lowest != self.id => Err(CannotForm::LowerId(lowest)),
            _ => Ok(StartFrom::Nothing { voters }),
        }
    }

    fn start_from_log(&self, own: LogInfo, nodes: &[NodeSummary]) -> Result<StartFrom, CannotForm> {
        let same_cluster = || {
            let logs = nodes.iter().filter_map(NodeSummary::log);
            logs.filter(|(_, log)| log.cluster == own.cluster)
        };
        if let Some((cluster, leader)) = leader_of(same_cluster().map(|(_, log)| log)) {
            return Err(CannotForm::HasLeader { cluster, leader });
        }
        let others = nodes.iter().filter_map(NodeSummary::cluster);
        for cluster in others.filter(|&cluster| cluster != own.cluster) {
            let members = nodes.iter().filter(|node| node.cluster() == Some(cluster));
            if members.count() * 2 > nodes.len() {
                return Err(CannotForm::MajorityElsewhere { cluster });
            }
        }
        match newest(same_cluster()) {
            Some((node, log)) if log.last != own.last => Err(CannotForm::NewerLog { node, log }),
            Some((node, _)) if node != self.id => Err(CannotForm::LowerId(node)),
            _ => Ok(StartFrom::Log(own)),
        }
    }

    fn losses(&self, start: &StartFrom, nodes: &[NodeSummary]) -> Vec<Loss> {
        let mut losses = Vec::new();
        if let StartFrom::Log(log) = start {
            losses.push(Loss::After(log.last));
        }
        for other in nodes.iter().filter(|other| other.node != self.id) {
            let node = other.node;
            match (other.cluster(), other.content) {
                (Some(cluster), _) => losses.push(Loss::Log { node, cluster }),
                (None, None) => losses.push(Loss::Missing(node)),
                (None, Some(StoreContent::Seed { entries })) => {
                    losses.push(Loss::Seed { node, entries });
                }
                (None, Some(_)) => {}
            }
        }
        losses
    }
}

impl NodeSummary {
    fn log(&self) -> Option<(NodeId, LogInfo)> {
        match self.content {
            Some(StoreContent::Log(log)) => Some((self.node, log)),
            _ => None,
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.other_cluster
            .or_else(|| self.content.and_then(StoreContent::cluster))
    }
}

fn leader_of(logs: impl Iterator<Item = LogInfo>) -> Option<(ClusterId, NodeId)> {
    let mut leaders = logs.filter_map(|log| Some((log.cluster, log.leader?)));
    leaders.next()
}

/// Returns the newest log and its node. On a tie the first log wins, which is that of the lowest
/// node id if `logs` is sorted by id.
fn newest(logs: impl Iterator<Item = (NodeId, LogInfo)>) -> Option<(NodeId, LogInfo)> {
    logs.min_by_key(|(_, log)| Reverse((log.last.term, log.last.index)))
}

impl FormPlan {
    /// Formats the plan for an operator: each node's data, what would happen, and what may be lost.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.nodes.iter().map(|node| self.node_line(node)).collect();
        match &self.start {
            Ok(start) => {
                lines.push(format!("new cluster: {} starts it {start}", self.here));
                lines.extend(self.losses.iter().map(ToString::to_string));
            }
            Err(reason) => lines.push(format!("not possible here: {reason}")),
        }
        lines
    }

    fn node_line(&self, summary: &NodeSummary) -> String {
        let mut line = format!("node {}", summary.node);
        if summary.node == self.here {
            line.push_str(" (this node)");
        }
        match (summary.other_cluster, summary.content) {
            (Some(cluster), _) => line.push_str(&format!(": belongs to cluster {cluster}")),
            (None, Some(content)) => line.push_str(&format!(": {content}")),
            (None, None) => line.push_str(": no answer"),
        }
        if summary.content.is_some() && !summary.same_list {
            line.push_str("; it has different [[peers]]");
        }
        line
    }
}

impl fmt::Display for StoreContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreContent::Empty => f.write_str("empty"),
            StoreContent::Seed { entries } => {
                write!(f, "table of {entries} entries from running standalone")
            }
            StoreContent::Joining(cluster) => write!(f, "joining cluster {cluster}"),
            StoreContent::Log(log) => {
                let LogInfo { cluster, last, .. } = log;
                let (index, term) = (last.index, last.term);
                write!(
                    f,
                    "log of cluster {cluster} up to index {index} of term {term}, "
                )?;
                match log.leader {
                    Some(leader) => write!(f, "with leader {leader}"),
                    None => f.write_str("without a leader"),
                }
            }
        }
    }
}

impl fmt::Display for StartFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartFrom::Nothing { voters } => write!(
                f,
                "with an empty log; voters: {}; other peers join when they start",
                list(voters)
            ),
            StartFrom::Seed { entries } => write!(
                f,
                "with its table of {entries} entries; all other peers join it"
            ),
            StartFrom::Log(log) => write!(
                f,
                "with its log up to index {} of term {}; a new cluster id replaces {}; all other \
                 peers join it",
                log.last.index, log.last.term, log.cluster
            ),
        }
    }
}

impl fmt::Display for CannotForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CannotForm::InProgress => {
                f.write_str("a cluster is being created; run this command again in a moment")
            }
            CannotForm::HasLeader { cluster, leader } => write!(
                f,
                "cluster {cluster} works, and its leader is {leader}. To add a node, list it in \
                 the [[peers]] of most members"
            ),
            CannotForm::NewerLog { node, log } => write!(
                f,
                "{node} has newer data, a log up to index {} of term {}. If its cluster has lost \
                 its majority for ever, run this command on {node}; to discard that data instead, \
                 stop {node} first",
                log.last.index, log.last.term
            ),
            CannotForm::InCluster { node, cluster } => write!(
                f,
                "{node} belongs to cluster {cluster}. If that cluster has lost its majority for \
                 ever, run this command on {node}"
            ),
            CannotForm::MajorityElsewhere { cluster } => write!(
                f,
                "most peers belong to cluster {cluster}. To join it, stop this node, move its Raft \
                 directory away, and start it again"
            ),
            CannotForm::Seeds(nodes) => write!(
                f,
                "run this command on the node whose table is to be kept: {}",
                list(nodes)
            ),
            CannotForm::LowerId(node) => {
                write!(f, "run this command on {node}, which has the same data")
            }
            CannotForm::Unlisted => f.write_str("this node is missing from its own [[peers]]"),
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Missing(node) => write!(
                f,
                "may be lost: data that only {node} has, because it does not answer. Make sure \
                 that it is stopped, and move its Raft directory away before it starts again"
            ),
            Loss::Log { node, cluster } => write!(
                f,
                "lost: the log of cluster {cluster} on {node}. Stop that node, move its Raft \
                 directory away, and start it again; then it joins the new cluster"
            ),
            Loss::Seed { node, entries } => {
                write!(f, "lost: the table of {entries} entries on {node}")
            }
            Loss::After(last) => write!(
                f,
                "may be lost: changes after index {} of term {}, if only missing nodes have them",
                last.index, last.term
            ),
        }
    }
}
