//! Creating a cluster automatically: which node does it, and what prevents it.

use std::fmt;
use std::sync::Arc;

use super::{Bootstrap, InitialCluster, InitialLog, LocalState, StoreContent, list};
use crate::ids::{ClusterId, NodeId};
use crate::membership::{Member, Membership, RecordedIncarnation, Role};

/// How far bootstrap has come on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapState {
    /// The node belongs to no cluster, and these obstacles prevent a new one.
    Blocked(Vec<Obstacle>),
    /// There are no obstacles: this peer is about to create the cluster.
    AwaitingInitiator(NodeId),
    /// An initial cluster is being written to disk.
    Joining(ClusterId),
    /// The node belongs to a cluster.
    Member {
        /// The cluster.
        cluster: ClusterId,
        /// Until there is a leader: voters that are not known to have stored the initial cluster.
        lacking: Vec<NodeId>,
    },
}

/// What prevents a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// This node is not in its own list of peers.
    Unlisted,
    /// A peer is not connected, or has not reported yet.
    Waiting(NodeId),
    /// A peer has another list of peers.
    OtherList {
        /// The peer.
        peer: NodeId,
        /// Nodes that only its list has.
        more: Vec<NodeId>,
        /// Nodes that only this node's list has.
        fewer: Vec<NodeId>,
    },
    /// A peer belongs to a cluster.
    InCluster {
        /// The peer.
        peer: NodeId,
        /// Its cluster.
        cluster: ClusterId,
        /// Its leader, if it reports one.
        leader: Option<NodeId>,
    },
    /// Several nodes have a table from running standalone.
    Seeds(Vec<NodeId>),
}

impl Bootstrap {
    /// Creates the cluster if this node is the initiator.
    pub(super) fn initiate_if_due(&mut self) {
        let LocalState::Empty { seed } = self.state else {
            return;
        };
        if self.initiator() != Ok(self.id) {
            return;
        }
        let initial = match seed {
            Some(_) => self.initial_cluster(self.new_cluster, InitialLog::Seed, &[self.id]),
            None => {
                let all = &self.statement.peers;
                self.initial_cluster(self.new_cluster, InitialLog::Empty, all)
            }
        };
        self.accept(initial);
    }

    /// The node that is to create the cluster.
    ///
    /// # Errors
    /// What prevents a new cluster.
    pub(super) fn initiator(&self) -> Result<NodeId, Vec<Obstacle>> {
        let mut obstacles = Vec::new();
        let mut seeds = Vec::new();
        if matches!(self.content(), StoreContent::Seed { .. }) {
            seeds.push(self.id);
        }
        if !self.statement.peers.contains(&self.id) {
            obstacles.push(Obstacle::Unlisted);
        }
        for (&id, peer) in &self.peers {
            if let Some(cluster) = peer.cluster() {
                obstacles.push(Obstacle::InCluster {
                    peer: id,
                    cluster,
                    leader: peer.leader(),
                });
                continue;
            }
            let Some(info) = &peer.info else {
                obstacles.push(Obstacle::Waiting(id));
                continue;
            };
            let (ours, theirs) = (&self.statement.peers, &info.statement.peers);
            if ours != theirs {
                let without = |some: &[NodeId], others: &[NodeId]| {
                    let some = some.iter().copied();
                    some.filter(|id| !others.contains(id)).collect()
                };
                obstacles.push(Obstacle::OtherList {
                    peer: id,
                    more: without(theirs, ours),
                    fewer: without(ours, theirs),
                });
            }
            if matches!(info.content, StoreContent::Seed { .. }) {
                seeds.push(id);
            }
        }
        if seeds.len() > 1 {
            seeds.sort_unstable();
            obstacles.push(Obstacle::Seeds(seeds));
            return Err(obstacles);
        }
        let lowest = self.statement.peers.first().copied();
        match seeds.first().copied().or(lowest) {
            Some(initiator) if obstacles.is_empty() => Ok(initiator),
            _ => Err(obstacles),
        }
    }

    /// An initial cluster of all configured nodes. Those that are not voters are learners, which
    /// become voters when they have caught up.
    pub(super) fn initial_cluster(
        &self,
        cluster: ClusterId,
        log: InitialLog,
        voters: &[NodeId],
    ) -> InitialCluster {
        let recorded_at = log.first_index();
        let member = |&id: &NodeId| {
            let (incarnation, statement) = match self.peers.get(&id) {
                None => (Some(self.incarnation), Some(self.statement.clone())),
                Some(peer) => {
                    // A node that has another log cannot join with its present store.
                    let info = peer.info.as_ref().filter(|info| info.content.is_free());
                    let incarnation = peer.incarnation.filter(|_| info.is_some());
                    (incarnation, info.map(|info| info.statement.clone()))
                }
            };
            let member = Member {
                role: match voters.contains(&id) {
                    true => Role::Voter,
                    false => Role::Learner { promote: true },
                },
                incarnation: incarnation.map(|incarnation| RecordedIncarnation {
                    incarnation,
                    recorded_at,
                }),
                statement,
            };
            (id, member)
        };
        let members = self.statement.peers.iter().map(member).collect();
        let retired = Vec::new();
        InitialCluster {
            cluster,
            membership: Arc::new(Membership { members, retired }),
            log,
        }
    }
}

impl Obstacle {
    /// Whether it may disappear without an operator, when peers start or a leader adds this node.
    pub fn is_temporary(&self) -> bool {
        match self {
            Obstacle::Waiting(_) => true,
            Obstacle::InCluster { leader, .. } => leader.is_some(),
            Obstacle::Unlisted | Obstacle::OtherList { .. } | Obstacle::Seeds(_) => false,
        }
    }
}

impl BootstrapState {
    /// Whether an operator has to correct a configuration or to run `tcpffee cluster form`.
    pub fn needs_operator(&self) -> bool {
        match self {
            BootstrapState::Blocked(obstacles) => !obstacles.iter().all(Obstacle::is_temporary),
            BootstrapState::AwaitingInitiator(_)
            | BootstrapState::Joining(_)
            | BootstrapState::Member { .. } => false,
        }
    }
}

impl fmt::Display for BootstrapState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BootstrapState::Blocked(obstacles) => {
                f.write_str("no cluster yet: ")?;
                for (at, obstacle) in obstacles.iter().enumerate() {
                    let separator = if at == 0 { "" } else { "; " };
                    write!(f, "{separator}{obstacle}")?;
                }
                if self.needs_operator() {
                    f.write_str("; correct this, or use `tcpffee cluster form`")?;
                }
                Ok(())
            }
            BootstrapState::AwaitingInitiator(peer) => write!(
                f,
                "no cluster yet: all peers are connected, and {peer} is about to create it"
            ),
            BootstrapState::Joining(cluster) => {
                write!(f, "joining cluster {cluster}: writing it to disk")
            }
            BootstrapState::Member { cluster, lacking } if lacking.is_empty() => {
                write!(f, "belongs to cluster {cluster}")
            }
            BootstrapState::Member { cluster, lacking } => write!(
                f,
                "belongs to new cluster {cluster}; waiting until these nodes have joined: {}",
                list(lacking)
            ),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Unlisted => f.write_str("this node is missing from its own [[peers]]"),
            Obstacle::Waiting(peer) => write!(f, "waiting for peer {peer}"),
            Obstacle::OtherList { peer, more, fewer } => {
                write!(f, "peer {peer} has different [[peers]]")?;
                if !more.is_empty() {
                    write!(f, ", with {}", list(more))?;
                }
                if !fewer.is_empty() {
                    write!(f, ", without {}", list(fewer))?;
                }
                Ok(())
            }
            Obstacle::InCluster {
                peer,
                cluster,
                leader: Some(leader),
            } => write!(
                f,
                "peer {peer} already belongs to cluster {cluster}: its leader, {leader}, adds this \
                 node once most members have it in their [[peers]]"
            ),
            Obstacle::InCluster {
                peer,
                cluster,
                leader: None,
            } => write!(
                f,
                "peer {peer} already belongs to cluster {cluster}, and reports no leader; if that cluster has \
                 lost its majority for ever, run `tcpffee cluster form` there"
            ),
            Obstacle::Seeds(nodes) => write!(
                f,
                "several nodes have a table from running standalone: {}",
                list(nodes)
            ),
        }
    }
}
