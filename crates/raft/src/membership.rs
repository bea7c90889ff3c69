//! The members of a cluster.
//!
//! Each change writes the complete new membership into the log. A node always uses the newest
//! membership in its own log. One change adds or removes at most one voter
//! ([`Membership::may_become`]).

use std::collections::BTreeMap;

use crate::ids::{Incarnation, Index, NodeId, StoreId};

/// The voters and learners of a cluster, as recorded in the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    /// All voters and learners, by node id.
    pub members: BTreeMap<NodeId, Member>,
    /// The ids of stores (data directories) that were replaced, and that no member may use again.
    /// The oldest comes first, and there are at most [`MAX_RETIRED`].
    pub retired: Vec<StoreId>,
}

/// The maximum length of [`Membership::retired`]. When the list is full, the oldest store id is
/// dropped.
pub const MAX_RETIRED: usize = 256;

/// The maximum number of members in a cluster, counting voters and learners.
pub const MAX_MEMBERS: usize = 64;

/// The information that the log records about one member of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    /// Whether the member is a voter or a learner.
    pub role: Role,
    /// The last run of the member's process that a leader has recorded. `None` until the member has
    /// replied to a leader for the first time.
    pub incarnation: Option<RecordedIncarnation>,
    /// The member's configured peers and the newest command format that it supports. `None` until
    /// the log has recorded these values.
    pub statement: Option<Statement>,
}

/// A member's [`Incarnation`] (one run of its process), with the log index at which it was
/// recorded.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RecordedIncarnation {
    /// Identifies the recorded run: the id of the member's data directory, the number of starts on
    /// that directory, and a random number.
    pub incarnation: Incarnation,
    /// The index of the log entry that recorded this run of the member. The leader counts the run's
    /// acknowledgements only once they reach this index. Every node that has the acknowledged
    /// entries therefore also has this record, and can detect a restored older backup of the
    /// member.
    pub recorded_at: Index,
}

/// Whether a member of the cluster votes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    /// The member votes in elections, and counts towards a majority.
    Voter,
    /// The member receives the log, but does not vote or count towards a majority.
    Learner {
        /// Whether the leader makes the learner a voter once it has caught up with the log.
        promote: bool,
    },
}

/// The peers that a node has configured, and the newest command format that it supports. Each node
/// reports these values to the leader, which records them in the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Statement {
    /// The ids of the configured peers, including the node itself, in ascending order.
    pub peers: Vec<NodeId>,
    /// The newest version of the command format that the node supports.
    pub version: u16,
}

impl Membership {
    /// Returns the ids of all voters.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members
            .iter()
            .filter(|(_, member)| member.role == Role::Voter)
            .map(|(id, _)| *id)
    }

    /// Returns each member's id with the newest version of the command format that the member
    /// supports. Members that have not reported a version yet are left out.
    pub fn versions(&self) -> impl Iterator<Item = (NodeId, u16)> + '_ {
        self.members
            .iter()
            .filter_map(|(id, member)| Some((*id, member.statement.as_ref()?.version)))
    }

    /// Returns whether the node `id` is a voting member.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.members
            .get(&id)
            .is_some_and(|member| member.role == Role::Voter)
    }

    /// Returns the number of voters that form a majority.
    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns whether `store` was retired, which means that no member may use that data directory
    /// again.
    pub fn is_retired(&self, store: StoreId) -> bool {
        self.retired.contains(&store)
    }

    /// Adds `store` to the retired stores, so that no member may use that data directory again.
    pub fn retire(&mut self, store: StoreId) {
        if self.is_retired(store) {
            return;
        }
        if self.retired.len() == MAX_RETIRED {
            self.retired.remove(0);
        }
        self.retired.push(store);
    }

    /// Returns the newest version of the command format that all members support. Members that have
    /// not reported a version yet are ignored. Returns 0 if no member has reported a version.
    pub fn version(&self) -> u16 {
        self.members
            .values()
            .filter_map(|member| member.statement.as_ref())
            .map(|statement| statement.version)
            .min()
            .unwrap_or(0)
    }

    /// Returns the number of voters that are added or removed between this membership and `next`.
    pub fn changed_voters(&self, next: &Membership) -> usize {
        let lost = self.voters().filter(|id| !next.is_voter(*id)).count();
        let gained = next.voters().filter(|id| !self.is_voter(*id)).count();
        lost + gained
    }

    /// Returns whether a single change may turn this membership into `next`. At most one voter may
    /// be added or removed, so that every old majority overlaps with every new majority (Ongaro's
    /// thesis, section 4.1). `next` must also have a voter, and at most [`MAX_MEMBERS`] members.
    pub fn may_become(&self, next: &Membership) -> bool {
        self.changed_voters(next) <= 1
            && next.voters().next().is_some()
            && next.members.len() <= MAX_MEMBERS
    }

    /// Returns the approximate size of the encoded membership, for use in byte limits.
    pub fn size_bytes(&self) -> usize {
        const MEMBER: usize = 64;
        let statements: usize = self
            .members
            .values()
            .filter_map(|member| member.statement.as_ref())
            .map(|statement| statement.peers.len() * 8)
            .sum();
        self.members.len() * MEMBER + statements + self.retired.len() * 16
    }
}
