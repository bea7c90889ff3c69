//! Membership changes: one voter at a time, on request or to match the members' configurations.

use std::sync::Arc;

use crate::entry::Payload;
use crate::ids::{Index, NodeId, Position};
use crate::membership::{MAX_MEMBERS, Member, Membership, RecordedIncarnation, Role, Statement};
use crate::message::{Exclusion, Message};

use super::progress::Progress;
use super::{Core, CoreEvent, RoleState};

/// A change of the membership.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// Adds a node as a learner.
    AddLearner {
        /// The node.
        node: NodeId,
        /// Whether it becomes a voter once it has caught up.
        promote: bool,
    },
    /// Makes a learner that has caught up a voter.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member.
    Remove(NodeId),
}

/// Why the membership was not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader.
    #[error("this node does not lead{}", .leader.map(|id| format!(", {id} does")).unwrap_or_default())]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry of its term yet.
    #[error("the leader has not committed an entry of its term yet; try again")]
    NotReady,
    /// An earlier change is not committed yet.
    #[error("the change at index {0} is not committed yet; try again")]
    Pending(Index),
    /// The node already has this role.
    #[error("{0} already has this role")]
    NoChange(NodeId),
    /// The node is not a member.
    #[error("{0} is not a member")]
    NotAMember(NodeId),
    /// The learner lacks too many entries.
    #[error("{0} has not caught up yet; try again")]
    NotCaughtUp(NodeId),
    /// Too few of the remaining voters respond. The change might never be committed, and would
    /// block all later entries.
    #[error("only {responding} of the remaining voters respond, {needed} are needed")]
    TooFewVoters {
        /// Remaining voters that respond, and whose incarnation is on record.
        responding: usize,
        /// A majority of the remaining voters.
        needed: usize,
    },
    /// The cluster would have no voter.
    #[error("{0} is the last voter")]
    LastVoter(NodeId),
    /// The cluster has [`MAX_MEMBERS`] already.
    #[error("a cluster has at most {MAX_MEMBERS} members")]
    Full,
}

/// Changes on request.
impl Core {
    /// Changes the membership. The new one is in force at once; it is final when it is committed.
    ///
    /// # Errors
    /// If the change is not allowed, or not now.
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

    /// A change needs a committed entry of the leader's term: otherwise two leaders could make
    /// different changes to the same membership (thesis, section 4.1, as corrected). The change
    /// before it must be committed too.
    fn check_can_change(&self) -> Result<(), ChangeError> {
        let RoleState::Leader(leader) = &self.state else {
            return Err(ChangeError::NotLeader {
                leader: self.leader,
            });
        };
        if self.commit < leader.first && !mutated!(ChangesBeforeOwnEntry) {
            return Err(ChangeError::NotReady);
        }
        let pending = self.memberships.windows(2).find(|pair| {
            let [(_, before), (index, after)] = pair else {
                return false;
            };
            *index > self.commit && before.changed_voters(after) > 0
        });
        match pending {
            Some(pair) if !mutated!(ChangesTwoAtOnce) => Err(ChangeError::Pending(pair[1].0)),
            _ => Ok(()),
        }
    }

    /// When a voter leaves, the remaining ones must be able to commit without it. One of them may
    /// have failed unnoticed, because the leaving voter made up for it.
    fn check_remaining_voters(&self, next: &Membership) -> Result<(), ChangeError> {
        if self.membership().changed_voters(next) == 0 {
            return Ok(());
        }
        let responds = |id: &NodeId| {
            *id == self.id
                || self.is_recorded(*id) && self.is_alive(*id, self.settings.election_min_ms)
        };
        let (responding, needed) = (next.voters().filter(responds).count(), next.majority());
        match responding >= needed {
            true => Ok(()),
            false => Err(ChangeError::TooFewVoters { responding, needed }),
        }
    }

    fn is_alive(&self, id: NodeId, timeout_ms: u64) -> bool {
        self.progress(id)
            .is_some_and(|progress| progress.heard_within(timeout_ms, self.now))
    }

    /// Whether a member has everything that was in the log at the last heartbeat.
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

/// What follows from a new membership.
impl Core {
    /// Appends a membership to the log. It is in force at once.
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

    /// Another membership is in force.
    pub(super) fn membership_changed(&mut self) {
        let (index, _) = self.in_force();
        self.report(CoreEvent::Membership(index));
        self.track_members();
        self.report_role();
    }

    /// As leader, keeps the progress of exactly the other members.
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

    /// A membership was committed.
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

    /// As leader, tells the nodes that a committed change has removed.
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

/// Changes that the leader makes by itself, one step at each heartbeat.
impl Core {
    /// Records this node's own statement if it is new.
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

    /// Makes the next change, if one is due.
    pub(super) fn update_membership(&mut self) {
        if self.check_can_change().is_err() || self.readmit_member() || self.give_way() {
            return;
        }
        let change = self.next_promotion().or_else(|| self.next_agreed_change());
        if let Some(change) = change.or_else(|| self.next_replacement()) {
            // If it is not possible yet, the next heartbeat tries again.
            let _ = self.change_membership(change);
        }
    }

    /// Makes a member that came back with a new store a learner, and retires the old store.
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

    /// A learner that can become a voter now.
    fn next_promotion(&self) -> Option<Change> {
        self.membership()
            .members
            .iter()
            .filter(|(_, member)| member.role == Role::Learner { promote: true })
            .map(|(id, _)| *id)
            .find(|id| self.has_caught_up(*id))
            .map(Change::Promote)
    }

    /// The list of peers that a majority of the voters has in its configuration. The lists must be
    /// equal.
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

    /// The list of a voter of a pair that has another node in the place of its partner. The partner cannot
    /// agree to that, as no node runs with a list that lacks it.
    fn replacing_peers(&self) -> Option<&[NodeId]> {
        let membership = self.membership();
        let mut voters: Vec<NodeId> = membership.voters().collect();
        // If each wants to replace the other, the leader's list counts.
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

    /// Adds the replacement of a node of a pair, once it is there. When it votes, two of three agree. So a
    /// mistake in one file removes nobody.
    fn next_replacement(&self) -> Option<Change> {
        let is_new = |id: &&NodeId| {
            !self.membership().members.contains_key(id) && self.connected.contains(id)
        };
        let node = *self.replacing_peers()?.iter().find(is_new)?;
        // If the partner is gone, the cluster must be formed anew. Only an empty node can join that one.
        let mut others = self.membership().voters().filter(|id| *id != self.id);
        if self.commit < self.in_force().0 || !others.all(|id| self.connected.contains(&id)) {
            return None;
        }
        Some(Change::AddLearner {
            node,
            promote: true,
        })
    }

    /// A leader that is being replaced does not know its replacement, and cannot reach it. So it transfers
    /// leadership to a voter that does. Returns whether it is doing so.
    fn give_way(&mut self) -> bool {
        let Some(peers) = self.agreed_peers().or_else(|| self.replacing_peers()) else {
            return false;
        };
        let membership = self.membership();
        if peers.contains(&self.id) || peers.iter().all(|id| membership.is_voter(*id)) {
            return false;
        }
        let knows_them = |id: &NodeId| {
            let statement = membership.members[id].statement.as_ref();
            statement.is_some_and(|it| it.peers == peers)
                && peers.contains(id)
                && self.has_caught_up(*id)
        };
        let successors: Vec<NodeId> = membership.voters().filter(knows_them).collect();
        if successors.is_empty() {
            return false;
        }
        let is_under_way =
            matches!(&self.state, RoleState::Leader(leader) if leader.transfer.is_some());
        // By chance, as one of them may pass leadership back.
        let at = self.random.between(0, successors.len() as u64 - 1);
        is_under_way || self.transfer_leadership(successors[at as usize]).is_ok()
    }

    /// The next step towards the agreed peers: first removes members that do not respond, then
    /// adds new ones as learners. When all of them vote, removes the others, and the leader last.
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
