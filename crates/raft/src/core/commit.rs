//! Advances the commit index when a majority has stored an entry, and outputs committed entries to
//! be applied.

use std::sync::Arc;

use crate::entry::Payload;
use crate::ids::{Index, NodeId};

use super::incarnation::IncarnationStatus;
use super::leader::command_bytes;
use super::{Core, RoleState};

impl Core {
    /// Raises the leader's commit index to the last entry that a majority has stored, but only if
    /// that entry is from the current term. Entries of earlier terms are committed only together
    /// with an entry of the current term (Raft paper, section 5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let index = self.majority_of(|core, id| core.stored_index_of(id));
        if index > self.commit
            && (self.log.term_at(index) == Some(self.term) || mutated!(CommitsOldTermsByCounting))
        {
            self.commit_to(index);
        }
    }

    /// Returns the index up to which the voter `id` has stored this leader's log. After each start
    /// of the voter, returns 0 until the voter has stored the log entry that records this start.
    /// The module `incarnation` explains why.
    fn stored_index_of(&self, id: NodeId) -> Index {
        let member = self.membership().members.get(&id);
        let Some(recorded) = member.and_then(|member| member.incarnation) else {
            return Index(0);
        };
        let (incarnation, matched) = if id == self.id {
            let own = match mutated!(CountsOwnBeforeStored) {
                true => self.log.last().index,
                false => self.disk.persisted,
            };
            (Some(self.incarnation), own)
        } else {
            match self.progress(id) {
                Some(progress) => (progress.incarnation, progress.matched),
                None => (None, Index(0)),
            }
        };
        if mutated!(CountsAcknowledgementsOfNewStores)
            || mutated!(CountsUnrecordedIncarnations)
                && incarnation.is_some_and(|it| it.store == recorded.incarnation.store)
        {
            return matched;
        }
        if incarnation == Some(recorded.incarnation) && matched >= recorded.recorded_at {
            matched
        } else {
            Index(0)
        }
    }

    /// Computes `value` for each voter, and returns the largest result that a majority of the
    /// voters reaches or exceeds.
    pub(super) fn majority_of<T: Ord + Default>(&self, value: impl Fn(&Core, NodeId) -> T) -> T {
        let membership = self.membership();
        let mut values: Vec<T> = membership.voters().map(|id| value(self, id)).collect();
        if mutated!(LearnersCount) {
            let members = membership.members.keys();
            values = members.map(|id| value(self, *id)).collect();
        }
        values.sort_unstable_by(|a, b| b.cmp(a));
        values
            .into_iter()
            .nth(membership.majority() - 1)
            .unwrap_or_default()
    }

    /// Returns whether a majority of the voters has replied to this leader within the last `ms`
    /// milliseconds. The leader counts as having replied, if it is a voter.
    pub(super) fn majority_heard_within(&self, ms: u64) -> bool {
        self.majority_of(|core, id| {
            id == core.id
                || core.progress(id).is_some_and(|progress| {
                    let counts = progress.incarnation.is_some_and(|incarnation| {
                        matches!(
                            core.incarnation_status(id, incarnation),
                            IncarnationStatus::Recorded | IncarnationStatus::Restarted
                        )
                    });
                    counts && progress.heard_within(ms, core.now)
                })
        })
    }

    /// Raises the commit index to `index`, and outputs the newly committed entries. Does nothing if
    /// `index` is already committed.
    pub(super) fn commit_to(&mut self, index: Index) {
        if index <= self.commit {
            return;
        }
        assert!(
            index <= self.log.last().index,
            "committed entries are in the log"
        );
        let (mut bytes, mut has_membership) = (0, false);
        for entry in self.log.range(self.commit.next(), index) {
            bytes += command_bytes(entry);
            has_membership |= matches!(entry.payload, Payload::Membership(_));
        }
        self.commit = index;
        if let RoleState::Leader(leader) = &mut self.state {
            self.disk.committed(index, self.now);
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
            // Delay announcing the new commit index, so that it can be sent with the next entries.
            // Proposals are not slowed down, because the leader returns their results without
            // waiting for the followers to apply them.
            let due = self.now.plus(self.settings.commit_notice_ms);
            leader.commit_notice_due.get_or_insert(due);
        }
        let former = Arc::clone(&self.memberships[0].1);
        self.drop_old_memberships();
        if has_membership {
            if matches!(self.state, RoleState::Leader(_)) {
                self.notify_removed(&former);
            }
            self.on_membership_committed();
        }
        self.release_committed();
    }

    /// Drops all committed memberships except the newest. Uncommitted memberships are kept.
    pub(super) fn drop_old_memberships(&mut self) {
        let newest = self
            .memberships
            .iter()
            .rposition(|(index, _)| *index <= self.commit)
            .unwrap_or(0);
        self.memberships.drain(..newest);
    }

    /// Adds committed entries to the output, to be applied. At most `max_applying_entries` may be
    /// waiting. The entries need not be on this node's disk, because a majority has stored them
    /// (Ongaro's thesis, section 10.2.1).
    pub(super) fn release_committed(&mut self) {
        let limit = Index(self.applied.0 + self.settings.max_applying_entries as u64);
        let stored_by_majority = if mutated!(AppliesBeforeStored) {
            self.log.last().index
        } else {
            self.commit
        };
        let to = stored_by_majority.min(limit);
        if to <= self.applying || self.halted {
            return;
        }
        let entries = self.log.slice(self.applying.next(), to, usize::MAX);
        assert_eq!(
            entries.first().map(|entry| entry.index),
            Some(self.applying.next()),
            "entries stay in the log until they are applied"
        );
        self.output.committed.extend(entries);
        self.applying = to;
    }

    /// Marks the committed entries up to `index` as applied, because the state machine already
    /// contains them at startup. Must be called before the first call of `output`.
    pub(crate) fn begin_applied(&mut self, index: Index) {
        assert!(index <= self.commit, "only committed entries are applied");
        self.applied = self.applied.max(index);
        self.applying = self.applied;
    }

    /// Notifies the core that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: Index) {
        if self.halted {
            return;
        }
        self.applied = self.applied.max(index);
        // Drop applied entries without a snapshot if the disk has failed. This node will never
        // lead, so no follower can need them.
        if self.disk.failed && self.log.bytes() > self.settings.tail_bytes {
            self.log.compact(self.applied, 0);
        }
        self.activate_lease();
        self.start_log_time();
        self.release_committed();
    }
}
