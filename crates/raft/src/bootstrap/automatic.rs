//! Creates a cluster automatically: chooses the node that creates it, or lists the obstacles.

use std::fmt;
use std::sync::Arc;

use super::{Bootstrap, InitialCluster, InitialLog, LocalState, StoreContent, list};
use crate::ids::{ClusterId, NodeId};
use crate::membership::{Member, Membership, RecordedIncarnation, Role};

/// One node's progress in creating or joining a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapState {
    /// The node belongs to no cluster, and these obstacles prevent the creation of a cluster.
    Blocked(Vec<Obstacle>),
    /// Nothing prevents a new cluster, and the peer with this id is about to create it.
    AwaitingInitiator(NodeId),
    /// The node has accepted the initial cluster with this id, and is writing it to disk.
    Joining(ClusterId),
    /// The node belongs to a cluster.
    Member {
        /// The id of the node's cluster.
        cluster: ClusterId,
        /// The voters that have not been seen to accept the initial cluster yet. The list is empty
        /// once the cluster has had a leader.
        lacking: Vec<NodeId>,
    },
}

/// A reason why the nodes cannot create a cluster automatically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// This node is not in its own list of peers.
    Unlisted,
    /// The peer with this id is not connected, or has not yet reported its configuration and store.
    Waiting(NodeId),
    /// A peer's list of configured peers differs from this node's list.
    OtherList {
        /// The peer whose list differs.
        peer: NodeId,
        /// Nodes that are in the peer's list but not in this node's list.
        more: Vec<NodeId>,
        /// Nodes that are in this node's list but not in the peer's list.
        fewer: Vec<NodeId>,
    },
    /// A peer already belongs to a cluster.
    InCluster {
        /// The peer that belongs to a cluster.
        peer: NodeId,
        /// The id of the peer's cluster.
        cluster: ClusterId,
        /// The leader of the peer's cluster, if the peer reports a leader.
        leader: Option<NodeId>,
    },
    /// Each of these nodes has a table from running standalone, but a cluster can start from only
    /// one table.
    Seeds(Vec<NodeId>),
}

impl Bootstrap {
    /// Creates the cluster if nothing prevents that and this node is the one chosen to create it.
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

    /// Returns the node that must create the cluster: the node with a table from running
    /// standalone, or else the node with the lowest id.
    ///
    /// # Errors
    /// Returns the obstacles that prevent a new cluster.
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

    /// Builds an initial cluster of all configured nodes. Nodes that are not in `voters` start as
    /// learners, and are promoted when they have caught up.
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
                    // Record no incarnation for a peer that already belongs to a cluster, because
                    // that peer cannot join with its present store.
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
    /// Returns whether the obstacle can disappear without an operator: when a peer starts, or when
    /// a leader adds this node.
    pub fn is_temporary(&self) -> bool {
        match self {
            Obstacle::Waiting(_) => true,
            Obstacle::InCluster { leader, .. } => leader.is_some(),
            Obstacle::Unlisted | Obstacle::OtherList { .. } | Obstacle::Seeds(_) => false,
        }
    }
}

impl BootstrapState {
    /// Returns whether an operator has to correct a configuration or run `tcpffee cluster form`.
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
                let texts = Vec::from_iter(obstacles.iter().map(Obstacle::to_string));
                write!(f, "no cluster yet: {}", texts.join("; "))?;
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
