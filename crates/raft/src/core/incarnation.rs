//! Detects restarts, wiped disks and restored backups, and decides which votes and acknowledgements
//! are counted.
//!
//! Raft requires that votes and acknowledged entries survive a crash. A disk that was wiped, or
//! restored from an old backup, has lost them. The log therefore records each member's incarnation:
//! the id of its store (data directory), and the number of starts on that store. The sender of a
//! message is compared with this record:
//!
//! - **The recorded incarnation:** its votes and acknowledgements are counted.
//! - **A later start of the same store** is a restart. The leader records the new incarnation in a
//!   log entry, and counts the member's acknowledgements once they include that entry. Every node
//!   that has the acknowledged entries therefore also has the record, and can detect an older
//!   backup of the store.
//! - **A different incarnation of the same store, without a higher start counter,** is a restored
//!   backup. The node receives a message that makes it start again with an empty store.
//! - **A different store** is a wiped disk. The leader makes the member a learner, records the new
//!   store, and retires (bans) the old store. Once the member has caught up, it becomes a voter
//!   again.
//!
//! A restored backup is not detected in three cases:
//!
//! - The backup was taken during or after the recorded incarnation.
//! - A node was started on the backup so often, without contact with the cluster, that its start
//!   counter exceeds the recorded counter.
//! - Restored nodes form a majority together with voters that do not have the record yet.

use crate::ids::{Incarnation, NodeId};
use crate::membership::RecordedIncarnation;
use crate::message::{Exclusion, Message};

use super::{Core, CoreEvent, RoleState};

/// The result of comparing a node's incarnation (its store id and start counter) with the
/// incarnation that the current membership records for that node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IncarnationStatus {
    /// The node is not in the current membership.
    NotAMember,
    /// The node is a member, but the log has not recorded any run of its process yet.
    Unrecorded,
    /// The node's current run (its incarnation) is exactly the run that the log records.
    Recorded,
    /// The node has restarted: it uses the recorded store (data directory), with a higher start
    /// counter.
    Restarted,
    /// The node uses the recorded store (data directory), but its run is neither the recorded run
    /// nor a later one. Either the store was restored from a backup, or a message from an earlier
    /// run was delayed.
    Stale,
    /// The node runs on a store (data directory) that the cluster has banned, because the node has
    /// used a newer store since.
    Retired,
    /// The node runs on a different store (data directory) than the log records, for example after
    /// its disk was wiped.
    NewStore,
}

impl Core {
    pub(super) fn incarnation_status(
        &self,
        id: NodeId,
        incarnation: Incarnation,
    ) -> IncarnationStatus {
        let membership = self.membership();
        let Some(member) = membership.members.get(&id) else {
            return IncarnationStatus::NotAMember;
        };
        let recorded = member.incarnation.map(|recorded| recorded.incarnation);
        if mutated!(AcceptsRestoredCopies)
            && recorded.is_some_and(|recorded| recorded.store == incarnation.store)
        {
            return IncarnationStatus::Recorded;
        }
        if membership.is_retired(incarnation.store) {
            return IncarnationStatus::Retired;
        }
        match recorded {
            None => IncarnationStatus::Unrecorded,
            Some(recorded) if recorded == incarnation => IncarnationStatus::Recorded,
            Some(recorded) if recorded.store != incarnation.store => IncarnationStatus::NewStore,
            Some(recorded) if incarnation.start > recorded.start => IncarnationStatus::Restarted,
            Some(_) => IncarnationStatus::Stale,
        }
    }

    /// Returns whether member `id` replies to this leader from the run of its process (the
    /// incarnation) that the log records.
    pub(super) fn replies_as_recorded(&self, id: NodeId) -> bool {
        self.progress(id)
            .and_then(|progress| progress.incarnation)
            .is_some_and(|it| self.incarnation_status(id, it) == IncarnationStatus::Recorded)
    }

    /// Returns whether the newest membership in the log is committed.
    fn has_committed_membership(&self) -> bool {
        self.memberships.len() == 1 && self.memberships[0].0 <= self.commit
    }

    /// Returns `true` if the sender's store (data directory) is a restored backup or is banned, and
    /// so may lack votes or entries. In that case, also sends [`Message::Excluded`] to the sender,
    /// provided that the current membership is committed.
    pub(super) fn reject_stale_incarnation(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
    ) -> bool {
        match self.incarnation_status(from, incarnation) {
            IncarnationStatus::Stale | IncarnationStatus::Retired => {
                if self.has_committed_membership() {
                    let exclusion = Exclusion::StoreRetired(incarnation);
                    self.send(from, self.term, Message::Excluded(exclusion));
                }
                true
            }
            _ => false,
        }
    }

    /// Sends [`Message::Excluded`] to `from` if that node is not a member. Only a leader whose
    /// current membership is committed does this.
    pub(super) fn reject_non_member(&mut self, from: NodeId) {
        let is_member = self.membership().members.contains_key(&from);
        if matches!(self.state, RoleState::Leader(_))
            && !is_member
            && self.has_committed_membership()
        {
            self.send(from, self.term, Message::Excluded(Exclusion::NotAMember));
        }
    }

    /// Checks which incarnation (run of the process) sent a reply to this leader, and updates the
    /// sender's progress. Returns `false` if the reply must be dropped.
    pub(super) fn accept_reply(&mut self, from: NodeId, incarnation: Incarnation) -> bool {
        if self.reject_stale_incarnation(from, incarnation) {
            return false;
        }
        let status = self.incarnation_status(from, incarnation);
        let next = self.log.last().index.next();
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.state else {
            return false;
        };
        let Some(progress) = leader.progress.get_mut(&from) else {
            self.reject_non_member(from);
            return false;
        };
        match status {
            IncarnationStatus::NewStore if mutated!(CountsAcknowledgementsOfNewStores) => {}
            IncarnationStatus::NewStore => {
                leader.new_stores.insert(from, incarnation);
                return false;
            }
            IncarnationStatus::Restarted | IncarnationStatus::Unrecorded => {
                leader.new_incarnations.insert(from, incarnation);
            }
            _ => {}
        }
        match progress.incarnation {
            Some(known) if known == incarnation => {}
            // Drop the reply: it is from an earlier run of a member that has restarted since.
            Some(known) if known.store == incarnation.store && known.start > incarnation.start => {
                return false;
            }
            _ => progress.restart(incarnation, next, now),
        }
        progress.heard_at = Some(now);
        true
    }

    /// Appends a membership entry that records what members have newly reported: their restarts,
    /// configured peers and supported command formats. Does nothing if the log already records
    /// these values.
    pub(super) fn record_members(&mut self) {
        let recorded_at = self.log.last().index.next();
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        if leader.new_incarnations.is_empty() && leader.new_statements.is_empty() {
            return;
        }
        let incarnations = std::mem::take(&mut leader.new_incarnations);
        let statements = std::mem::take(&mut leader.new_statements);
        let mut next = self.membership().as_ref().clone();
        for (id, incarnation) in incarnations {
            if let Some(member) = next.members.get_mut(&id) {
                member.incarnation = Some(RecordedIncarnation {
                    incarnation,
                    recorded_at,
                });
            }
        }
        for (id, statement) in statements {
            if let Some(member) = next.members.get_mut(&id) {
                member.statement = Some(statement);
            }
        }
        if next != **self.membership() {
            self.append_membership(next);
        }
    }

    /// Records this leader's own incarnation (the run of its process) in the log, unless it is
    /// already recorded.
    pub(super) fn record_own_incarnation(&mut self) {
        let (id, incarnation) = (self.id, self.incarnation);
        if self.incarnation_status(id, incarnation) == IncarnationStatus::Recorded {
            return;
        }
        if let RoleState::Leader(leader) = &mut self.state {
            leader.new_incarnations.insert(id, incarnation);
        }
        self.record_members();
    }

    /// Marks this node as removed from the cluster. Call this when most voters reject the node's
    /// connections, because no leader can then deliver the notice of removal.
    pub fn removed_by_peers(&mut self) {
        self.on_excluded(Exclusion::NotAMember);
    }

    /// Handles a peer's notice that this node was removed from the cluster, or that its store (data
    /// directory) may no longer be used.
    pub(super) fn on_excluded(&mut self, exclusion: Exclusion) {
        match exclusion {
            Exclusion::NotAMember => {
                if !self.membership().members.is_empty() {
                    self.set_removed();
                }
            }
            Exclusion::StoreRetired(incarnation) if incarnation == self.incarnation => {
                self.stop(CoreEvent::StoreRetired(incarnation.store));
            }
            Exclusion::StoreRetired(_) => {}
        }
    }

    pub(super) fn set_removed(&mut self) {
        if !self.removed {
            self.removed = true;
            self.report(CoreEvent::Removed);
        }
    }
}
