//! The state that a new cluster starts with: its id, its first members, and the start of its log.

use std::sync::Arc;

use crate::durable::Recovered;
use crate::entry::Payload;
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Position, StoreId, Term};
use crate::membership::{Membership, Role};

/// The index of a cluster's first log entry, unless the cluster continues the log of an older
/// cluster.
pub const GENESIS: Index = Index(1);

/// The id, first membership and start of the log of a new cluster. A node must write this to disk
/// before it may vote in that cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct InitialCluster {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The cluster's first membership. It records the incarnation (process run) of each member that
    /// is connected and belongs to no other cluster. The creating node's incarnation is always
    /// recorded.
    pub membership: Arc<Membership>,
    /// The content that the cluster's log starts with.
    pub log: InitialLog,
}

/// The content that the log of a new cluster starts with.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum InitialLog {
    /// The log has only the membership, as a committed entry at index 1 in term 1, identical on
    /// every voter. Only initial clusters with this kind of log are sent to peers.
    Empty,
    /// The log starts with a snapshot at index 1 in term 1. The snapshot holds the membership and
    /// the standalone table of the node that creates the cluster. That node is the only voter.
    Seed,
    /// The node that creates the cluster keeps its old log, and treats every entry as committed.
    /// The new membership is the next entry, in a term higher than any that the node has seen. That
    /// node is the only voter.
    Continued {
        /// The position of the last entry of the old log.
        after: Position,
    },
}

/// Why a node rejects an initial cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum RejectReason {
    /// The members of the initial cluster differ from this node's configured peers.
    #[error("its members differ from the [[peers]] of this node")]
    OtherPeers,
    /// This node is not a voter in the initial cluster. The leader will replicate the log to it
    /// later.
    #[error("this node is not a voter in it")]
    NotAVoter,
    /// The initial cluster names a different store id for this node. So the node's disk has been
    /// wiped since the initial cluster was created.
    #[error("it names store {named} for this node, which has another store now")]
    OtherStore {
        /// The store that the initial cluster names for this node.
        named: StoreId,
    },
    /// This node's store is an older copy of the store that the initial cluster names, so it may
    /// lack votes or entries that the node has acknowledged.
    #[error("it names start {named} of this node's store, so the store is an older copy")]
    OlderCopy {
        /// How many times the node had started on this store, according to the initial cluster.
        named: u64,
    },
    /// This node already belongs to a different cluster, which has this id.
    #[error("this node belongs to cluster {0}")]
    OtherCluster(ClusterId),
    /// The initial cluster is invalid: no correct node would have created and sent it.
    #[error("it is inconsistent")]
    Inconsistent,
}

impl InitialLog {
    /// Returns the index of the log entry that holds the cluster's first membership.
    pub fn first_index(self) -> Index {
        match self {
            InitialLog::Empty | InitialLog::Seed => GENESIS,
            InitialLog::Continued { after } => after.index.next(),
        }
    }
}

impl InitialCluster {
    /// Rebuilds the initial cluster from a recovered log, so that a restarted node can forward it
    /// to peers.
    ///
    /// Returns `None` unless the first membership is the log's only entry. A longer log needs no
    /// forwarding: either it has had a leader, which replicates it, or it continues the log of an
    /// older cluster.
    pub fn of_log(cluster: ClusterId, recovered: &Recovered) -> Option<InitialCluster> {
        let [first] = recovered.entries.as_slice() else {
            return None;
        };
        let Payload::Membership(membership) = &first.payload else {
            return None;
        };
        let initial = InitialCluster {
            cluster,
            membership: Arc::clone(membership),
            log: InitialLog::Empty,
        };
        (first.index == GENESIS && initial.is_consistent()).then_some(initial)
    }

    /// Checks whether node `id`, with this incarnation and these configured peers, may accept the
    /// initial cluster. Both the sender and the receiver run this check.
    ///
    /// The node may accept even if it has restarted since the initial cluster was created, provided
    /// that it has the same store. That is safe, because the node had not voted or acknowledged
    /// anything before the restart.
    ///
    /// # Errors
    /// Returns the reason why the node must reject the initial cluster.
    pub fn check(
        &self,
        id: NodeId,
        incarnation: &Incarnation,
        peers: &[NodeId],
    ) -> Result<(), RejectReason> {
        if !self.is_consistent() {
            return Err(RejectReason::Inconsistent);
        }
        if !self.membership.members.keys().eq(peers) {
            return Err(RejectReason::OtherPeers);
        }
        let voter = self.membership.members.get(&id);
        let Some(voter) = voter.filter(|member| member.role == Role::Voter) else {
            return Err(RejectReason::NotAVoter);
        };
        let Some(recorded) = voter.incarnation else {
            return Err(RejectReason::Inconsistent);
        };
        let named = recorded.incarnation;
        if named.store != incarnation.store {
            return Err(RejectReason::OtherStore { named: named.store });
        }
        if named != *incarnation && named.start >= incarnation.start {
            return Err(RejectReason::OlderCopy { named: named.start });
        }
        Ok(())
    }

    /// Returns the position of the log entry that holds the first membership. If the cluster
    /// continues an older log, the term is only a lower bound: the exact term is chosen when the
    /// entry is written.
    pub(super) fn first_position(&self) -> Position {
        let term = match self.log {
            InitialLog::Empty | InitialLog::Seed => Term(1),
            InitialLog::Continued { after } => Term(after.term.0 + 1),
        };
        Position {
            term,
            index: self.log.first_index(),
        }
    }

    /// Returns whether a correct node could have created this initial cluster and sent it to a
    /// peer.
    fn is_consistent(&self) -> bool {
        let is_initial = |id| {
            let member = self.membership.members.get(&id);
            let recorded = member.and_then(|member| member.incarnation);
            recorded.is_some_and(|recorded| recorded.recorded_at == GENESIS)
        };
        self.log == InitialLog::Empty
            && self.membership.retired.is_empty()
            && self.membership.voters().next().is_some()
            && self.membership.voters().all(is_initial)
    }
}
