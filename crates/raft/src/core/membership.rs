//! Membership changes, one voter at a time. The leader makes them on request, or automatically to
//! match the peer lists in the members' configurations.

use std::sync::Arc;

use crate::entry::Payload;
use crate::ids::{Index, NodeId, Position};
use crate::membership::{MAX_MEMBERS, Member, Membership, RecordedIncarnation, Role, Statement};
use crate::message::{Exclusion, Message};

use super::progress::Progress;
use super::{Core, CoreEvent, RoleState};

/// A single change to the cluster's membership.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// Adds a node to the cluster as a learner.
    AddLearner {
        /// The id of the node to add.
        node: NodeId,
        /// Whether the leader makes the learner a voter once it has caught up with the log.
        promote: bool,
    },
    /// Turns this learner into a voter. The learner must have caught up with the log.
    Promote(NodeId),
    /// Turns this voter into a learner.
    Demote(NodeId),
    /// Removes this voter or learner from the cluster.
    Remove(NodeId),
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader.
    #[error("this node does not lead{}", .leader.map_or_default(|id| format!(", {id} does")))]
    NotLeader {
        /// The current leader, or `None` if it is unknown.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry of its own term yet.
    #[error("the leader has not committed an entry of its term yet; try again")]
    NotReady,
    /// An earlier change of the voters, at this log index, is not committed yet.
    #[error("the change at index {0} is not committed yet; try again")]
    Pending(Index),
    /// The node already has the requested role, or the node to add is already a voter.
    #[error("{0} already has this role")]
    NoChange(NodeId),
    /// The node to promote, demote or remove is not a member.
    #[error("{0} is not a member")]
    NotAMember(NodeId),
    /// The learner cannot be promoted yet, because it has not caught up with the leader's log.
    #[error("{0} has not caught up yet; try again")]
    NotCaughtUp(NodeId),
    /// Too few of the voters that would remain are responding. The change might never be committed,
    /// and would then block all later entries.
    #[error("only {responding} of the remaining voters respond, {needed} are needed")]
    TooFewVoters {
        /// The number of remaining voters that respond, and whose current run (incarnation) is
        /// recorded in the log.
        responding: usize,
        /// The number of remaining voters that form a majority.
        needed: usize,
    },
    /// The change would remove or demote the cluster's only voter.
    #[error("{0} is the last voter")]
    LastVoter(NodeId),
    /// The cluster already has [`MAX_MEMBERS`] members.
    #[error("a cluster has at most {MAX_MEMBERS} members")]
    Full,
}

/// Methods that check and make a requested membership change.
impl Core {
    /// Appends a membership change to the log, and returns the entry's position. The new membership
    /// takes effect immediately, but is final only once it is committed.
    ///
    /// # Errors
    /// Fails if the change is invalid or currently unsafe; see [`ChangeError`].
    pub fn change_membership(&mut self, change: Change) -> Result<Position, ChangeError> {
        self.check_can_change()?;
        let mut next = self.membership().as_ref().clone();
        match change {
            Change::AddLearner { node, promote } => {
                let role = Role::Learner { promote };
                let is_full = next.members.len() >= MAX_MEMBERS;
                match next.members.get_mut(&node) {
                    Some(member) if member.role == Role::Voter || member.role == role => {
                        return Err(ChangeError::NoChange(node));
                    }
                    Some(member) => member.role = role,
                    None if is_full => return Err(ChangeError::Full),
                    None => {
                        let member = Member {
                            role,
                            incarnation: None,
                            statement: None,
                        };
                        next.members.insert(node, member);
                    }
                }
            }
            Change::Promote(node) => {
                let has_caught_up = self.has_caught_up(node);
                let member = member_mut(&mut next, node)?;
                if member.role == Role::Voter {
                    return Err(ChangeError::NoChange(node));
                }
                if !has_caught_up {
                    return Err(ChangeError::NotCaughtUp(node));
                }
                member.role = Role::Voter;
            }
            Change::Demote(node) => {
                let member = member_mut(&mut next, node)?;
                if member.role != Role::Voter {
                    return Err(ChangeError::NoChange(node));
                }
                member.role = Role::Learner { promote: false };
            }
            Change::Remove(node) => {
                member_mut(&mut next, node)?;
                next.members.remove(&node);
            }
        }
        if next.voters().next().is_none() {
            let (Change::AddLearner { node, .. }
            | Change::Promote(node)
            | Change::Demote(node)
            | Change::Remove(node)) = change;
            return Err(ChangeError::LastVoter(node));
        }
        if let Change::Demote(_) | Change::Remove(_) = change {
            self.check_remaining_voters(&next)?;
        }
        Ok(self.append_membership(next))
    }

    /// Checks that this node is a leader that may change the membership now. The leader must have
    /// committed an entry of its own term, because otherwise two leaders could make different
    /// changes to the same membership (Ongaro's thesis, section 4.1, as corrected). The previous
    /// change of voters must also be committed.
    fn check_can_change(&self) -> Result<(), ChangeError> {
        let RoleState::Leader(leader) = &self.state else {
            return Err(ChangeError::NotLeader {
                leader: self.leader,
            });
        };
        if self.commit < leader.first && !mutated!(ChangesBeforeOwnEntry) {
            return Err(ChangeError::NotReady);
        }
        let pending = self.memberships.array_windows().find(|pair| {
            let [(_, before), (index, after)] = pair;
            *index > self.commit && before.changed_voters(after) > 0
        });
        match pending {
            Some(pair) if !mutated!(ChangesTwoAtOnce) => Err(ChangeError::Pending(pair[1].0)),
            _ => Ok(()),
        }
    }

    /// Checks that a majority of the voters in `next` is responding, so that they can commit
    /// without the voter that leaves. One of them may have failed without any effect so far,
    /// because the leaving voter still counted towards the majority.
    fn check_remaining_voters(&self, next: &Membership) -> Result<(), ChangeError> {
        if self.membership().changed_voters(next) == 0 {
            return Ok(());
        }
        let responds = |id: &NodeId| {
            *id == self.id
                || self.replies_as_recorded(*id)
                    && self.is_alive(*id, self.settings.election_min_ms)
        };
        let (responding, needed) = (next.voters().filter(responds).count(), next.majority());
        (responding >= needed).ok_or(ChangeError::TooFewVoters { responding, needed })
    }

    fn is_alive(&self, id: NodeId, timeout_ms: u64) -> bool {
        self.progress(id)
            .is_some_and(|progress| progress.heard_within(timeout_ms, self.now))
    }

    /// Returns whether member `id` is responding, and has stored all entries that the leader had at
    /// the last heartbeat. The member's current run (incarnation) must also be recorded in the log.
    fn has_caught_up(&self, id: NodeId) -> bool {
        let RoleState::Leader(leader) = &self.state else {
            return false;
        };
        let member = self.membership().members.get(&id);
        let recorded = member.and_then(|member| member.incarnation);
        leader.progress.get(&id).is_some_and(|progress| {
            progress.matched >= leader.caught_up_index
                && progress.heard_within(self.settings.election_min_ms, self.now)
                && recorded.is_some_and(|recorded| {
                    progress.incarnation == Some(recorded.incarnation)
                        && progress.matched >= recorded.recorded_at
                })
        })
    }
}

/// Methods that put a new membership into effect.
impl Core {
    /// Appends the membership `next` to the log, and returns the entry's position. The membership
    /// takes effect immediately.
    pub(super) fn append_membership(&mut self, next: Membership) -> Position {
        assert!(
            self.membership().may_become(&next),
            "only one voter changes at a time"
        );
        let next = Arc::new(next);
        let position = self.append(Payload::Membership(Arc::clone(&next)));
        self.memberships.push((position.index, next));
        self.membership_changed();
        self.advance_commit();
        position
    }

    /// Reports that a different membership is now in effect, and updates the leader's list of
    /// followers.
    pub(super) fn membership_changed(&mut self) {
        let (index, _) = self.in_force();
        self.report(CoreEvent::Membership(index));
        self.track_members();
        self.report_role();
    }

    /// Updates the leader's progress map to the current membership: adds new members and drops
    /// removed members. Does nothing on a follower.
    pub(super) fn track_members(&mut self) {
        let membership = Arc::clone(self.membership());
        let (id, now, next) = (self.id, self.now, self.log.last().index.next());
        let lease_until = now.plus(self.max_lease_ms());
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        leader.progress.retain(|known, progress| {
            let is_member = membership.members.contains_key(known);
            if !is_member {
                self.former_leases_until = self.former_leases_until.max(progress.lease_until);
            }
            is_member
        });
        for member in membership.members.keys().filter(|member| **member != id) {
            leader
                .progress
                .entry(*member)
                .or_insert_with(|| Progress::new(next, now, lease_until));
        }
    }

    /// Reacts to a newly committed membership. The node stops if the membership bans its store
    /// (data directory). It reports its removal if it is no longer a member, and resigns as leader
    /// if it is no longer a voter. Does nothing while the log has a newer, uncommitted membership.
    pub(super) fn on_membership_committed(&mut self) {
        let committed = Arc::clone(&self.memberships[0].1);
        if self.memberships.len() > 1 {
            return;
        }
        if committed.is_retired(self.incarnation.store) {
            self.stop(CoreEvent::StoreRetired(self.incarnation.store));
            return;
        }
        if !committed.members.contains_key(&self.id) {
            self.set_removed();
        }
        if matches!(self.state, RoleState::Leader(_))
            && !committed.is_voter(self.id)
            && !mutated!(RemovedLeaderKeepsLeading)
        {
            self.send_appends();
            self.resign();
        }
    }

    /// Sends [`Message::Excluded`] to each node that is in `former` but not in the current
    /// membership.
    pub(super) fn notify_removed(&mut self, former: &Membership) {
        let removed: Vec<NodeId> = former
            .members
            .keys()
            .filter(|id| !self.membership().members.contains_key(id))
            .copied()
            .collect();
        for id in removed {
            self.send(id, self.term, Message::Excluded(Exclusion::NotAMember));
        }
    }
}

/// Methods for the membership changes that the leader makes automatically, at most one at each
/// heartbeat.
impl Core {
    /// Records the leader's own configured peers and supported command format in the log, if they
    /// have changed.
    pub(super) fn record_own_statement(&mut self) {
        let id = self.id;
        let Some(statement) = self.statement.clone() else {
            return;
        };
        let member = self.membership().members.get(&id);
        if member.is_some_and(|member| member.statement.as_ref() != Some(&statement))
            && let RoleState::Leader(leader) = &mut self.state
        {
            leader.new_statements.insert(id, statement);
        }
        self.record_members();
    }

    /// Makes the next automatic membership change, if any is needed: promotes, adds or removes one
    /// member, or readmits a member whose disk was wiped. If this leader is itself being replaced
    /// by a new node, it may transfer its leadership instead.
    pub(super) fn update_membership(&mut self) {
        if self.check_can_change().is_err() || self.readmit_member() || self.transfer_if_replaced()
        {
            return;
        }
        let change = self.next_promotion().or_else(|| self.next_agreed_change());
        if let Some(change) = change.or_else(|| self.next_replacement()) {
            // Ignore errors: if the change is not possible yet, it is tried again at the next
            // heartbeat.
            let _ = self.change_membership(change);
        }
    }

    /// Readmits one member that has returned with a new store (data directory), for example after
    /// its disk was wiped. Makes the member a learner, and bans its old store. Returns whether a
    /// membership entry was appended.
    fn readmit_member(&mut self) -> bool {
        let recorded_at = self.log.last().index.next();
        let RoleState::Leader(leader) = &mut self.state else {
            return false;
        };
        let new_stores = std::mem::take(&mut leader.new_stores);
        let mut next = self.membership().as_ref().clone();
        for (id, incarnation) in new_stores {
            if next.is_retired(incarnation.store) {
                continue;
            }
            let Some(member) = next.members.get_mut(&id) else {
                continue;
            };
            let before = member.incarnation;
            if before.is_some_and(|before| before.incarnation.store == incarnation.store) {
                continue;
            }
            if member.role == Role::Voter {
                member.role = Role::Learner { promote: true };
            }
            member.incarnation = Some(RecordedIncarnation {
                incarnation,
                recorded_at,
            });
            if let Some(before) = before {
                next.retire(before.incarnation.store);
            }
            if next.voters().next().is_none() {
                return false;
            }
            self.append_membership(next);
            return true;
        }
        false
    }

    /// Returns a change that promotes a learner, if a learner is marked for promotion and has
    /// caught up.
    fn next_promotion(&self) -> Option<Change> {
        self.membership()
            .members
            .iter()
            .filter(|(_, member)| member.role == Role::Learner { promote: true })
            .map(|(id, _)| *id)
            .find(|id| self.has_caught_up(*id))
            .map(Change::Promote)
    }

    /// Returns the list of peers that a majority of the voters have in their configurations.
    /// Returns `None` if no majority has configured the same list.
    pub fn agreed_peers(&self) -> Option<&[NodeId]> {
        let membership = self.membership();
        let statements: Vec<&Statement> = membership
            .members
            .values()
            .filter(|member| member.role == Role::Voter)
            .filter_map(|member| member.statement.as_ref())
            .collect();
        statements
            .iter()
            .find(|statement| {
                let equal = statements.iter().filter(|it| it.peers == statement.peers);
                equal.count() >= membership.majority()
            })
            .map(|statement| statement.peers.as_slice())
            .filter(|peers| !peers.is_empty())
    }

    /// Detects that one of exactly two voters is being replaced. Returns a voter's configured peer
    /// list if that list has a new node in place of the other voter.
    ///
    /// `agreed_peers` cannot find such a list: both voters would have to configure it, but no node
    /// runs with a list that omits the node itself.
    fn peers_with_replacement(&self) -> Option<&[NodeId]> {
        let membership = self.membership();
        let mut voters: Vec<NodeId> = membership.voters().collect();
        // Check the leader's configured peers first. If each of the two voters is configured to
        // replace the other, the leader's configuration then wins.
        voters.sort_by_key(|id| *id != self.id);
        let [first, second] = voters[..] else {
            return None;
        };
        [(first, second), (second, first)]
            .into_iter()
            .find_map(|(stays, leaves)| {
                let peers = &membership.members.get(&stays)?.statement.as_ref()?.peers;
                (peers.len() >= 2 && peers.contains(&stays) && !peers.contains(&leaves))
                    .then_some(peers.as_slice())
            })
    }

    /// Starts replacing one of exactly two voters: returns the change that adds the new node as a
    /// learner, once that node is connected. The old voter is removed only later, when the new node
    /// is a voter and two of the three voters have configured the same peers. A mistake in one
    /// configuration file therefore removes no node.
    fn next_replacement(&self) -> Option<Change> {
        let is_new = |id: &&NodeId| {
            !self.membership().members.contains_key(id) && self.connected.contains(id)
        };
        let node = *self.peers_with_replacement()?.iter().find(is_new)?;
        // Add the new node only while the membership is committed and the other voter is connected.
        // If the other voter is gone for good, an operator must form a new cluster. The new node
        // can join that cluster only if it has received no log from this one.
        let mut others = self.membership().voters().filter(|id| *id != self.id);
        if self.commit < self.in_force().0 || !others.all(|id| self.connected.contains(&id)) {
            return None;
        }
        Some(Change::AddLearner {
            node,
            promote: true,
        })
    }

    /// Transfers leadership away if the voters' configurations replace this leader by a new node.
    /// This leader cannot add the new node, because its own configuration lacks the node's address.
    /// The successor is a voter that has the new node configured. Returns whether a transfer is in
    /// progress.
    fn transfer_if_replaced(&mut self) -> bool {
        let Some(peers) = self
            .agreed_peers()
            .or_else(|| self.peers_with_replacement())
        else {
            return false;
        };
        let membership = self.membership();
        if peers.contains(&self.id) || peers.iter().all(|id| membership.is_voter(*id)) {
            return false;
        }
        let is_successor = |id: &NodeId| {
            let statement = membership.members[id].statement.as_ref();
            statement.is_some_and(|it| it.peers == peers)
                && peers.contains(id)
                && self.has_caught_up(*id)
        };
        let successors: Vec<NodeId> = membership.voters().filter(is_successor).collect();
        if successors.is_empty() {
            return false;
        }
        let is_under_way =
            matches!(&self.state, RoleState::Leader(leader) if leader.transfer.is_some());
        // Choose the successor at random. A fixed choice could get stuck on a voter that keeps
        // handing leadership back to this node.
        let at = self.random.between(0, successors.len() as u64 - 1);
        is_under_way || self.transfer_leadership(successors[at as usize]).is_ok()
    }

    /// Returns the next change that brings the membership closer to the peer list that a majority
    /// of the voters has configured. The steps are:
    /// 1. Remove unlisted members that do not respond.
    /// 2. Add newly listed peers as learners.
    /// 3. Once all listed peers are voters, remove the remaining unlisted members, the leader last.
    fn next_agreed_change(&self) -> Option<Change> {
        let peers = self.agreed_peers()?;
        let members = &self.membership().members;
        let timeout_ms = 2 * self.settings.election_max_ms;
        let is_lost = |id: &&NodeId| **id != self.id && !self.is_alive(**id, timeout_ms);
        let is_leaving = |id: &&NodeId| !peers.contains(id);
        if let Some(lost) = members.keys().filter(is_leaving).find(is_lost) {
            return Some(Change::Remove(*lost));
        }
        let new = peers.iter().find(|id| {
            let role = members.get(id).map(|member| member.role);
            matches!(role, None | Some(Role::Learner { promote: false }))
        });
        if let Some(node) = new.copied() {
            return Some(Change::AddLearner {
                node,
                promote: true,
            });
        }
        if peers.iter().any(|id| !self.membership().is_voter(*id)) {
            return None;
        }
        let leaving = members
            .keys()
            .filter(is_leaving)
            .max_by_key(|id| **id != self.id)?;
        Some(Change::Remove(*leaving))
    }
}

fn member_mut(membership: &mut Membership, id: NodeId) -> Result<&mut Member, ChangeError> {
    membership
        .members
        .get_mut(&id)
        .ok_or(ChangeError::NotAMember(id))
}
