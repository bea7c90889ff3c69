//! A group's state: the one value from which routing and open sessions learn how to treat a group.
//!
//! The configuration, operators, health checks and the cluster each write their own input, and
//! [`Group::state`] derives the state from those inputs. Each input that can change is a
//! [`StateCell`], which starts a review of all sessions by itself, so no writer can forget that.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Weak};

use super::changes::note_change;
use super::{Group, Status};
use crate::util::locks::Lock;

/// A group's status at one moment, and the causes of that status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupState {
    /// The status in force: the most severe of `intended`, the checks' and the cluster's status.
    pub status: Status,
    /// The status that the configuration and orders give the group, including a hold.
    pub intended: Status,
    /// Whether a hold keeps the group out: a check with `rise = "manual"` has failed, and no
    /// operator has given another order since.
    pub is_held: bool,
    /// Whether the configuration or an operator keeps the group out. A hold does not count, because
    /// a hold must not keep clients at a dead server.
    pub is_out_on_purpose: bool,
    /// Whether health checks have made the group Draining or Disabled.
    pub fails_checks: bool,
    /// Whether sessions must watch for a dead server: the group fails its checks on this node or in
    /// the stick table's log. The log counts because this node may receive no health-check votes.
    pub may_be_dead: bool,
}

impl GroupState {
    /// Returns whether failing health checks are the only reason why the group gets no new clients.
    pub fn is_out_by_checks(self) -> bool {
        self.fails_checks && !self.is_out_on_purpose
    }
}

impl Group {
    /// Returns whether an order, or the file of any node, keeps the group out. Known clients then stay
    /// even if the server is dead.
    pub(crate) fn is_out_on_purpose_anywhere(&self) -> bool {
        let in_cluster = &self.counters.is_drained_in_cluster;
        self.state().is_out_on_purpose || in_cluster.load(Ordering::Relaxed)
    }

    /// Derives the group's current state, without taking a lock.
    pub(crate) fn state(&self) -> GroupState {
        let counters = &self.counters;
        let (order, checked) = (self.order(), self.health.status());
        let intended = match order.status {
            Some(ordered) => self.configured.max(ordered),
            None if self.is_enabled() => Status::Up,
            None => self.configured,
        };
        let is_held = order.is_held();
        let without_hold = if is_held { self.configured } else { intended };
        let fails_checks = checked != Status::Up;
        GroupState {
            status: intended.max(checked).max(counters.cluster_status.status()),
            intended,
            is_held,
            is_out_on_purpose: without_hold != Status::Up,
            fails_checks,
            may_be_dead: fails_checks || counters.fails_in_cluster(),
        }
    }
}

/// A number on which a group's open sessions depend. Each change starts a review of the sessions.
#[derive(Debug, Default)]
pub(super) struct StateCell(AtomicU64);

impl StateCell {
    pub fn new(value: u64) -> StateCell {
        StateCell(value.into())
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub fn set(&self, value: u64) {
        let before = self.0.swap(value, Ordering::Release);
        note_change(before, value);
        if before != value {
            request_review();
        }
    }
}

/// The owner of sessions or health checks that must be reviewed when a group's state changes.
pub(crate) trait Reviewer: Send + Sync {
    /// Starts the review. Must not block.
    fn start_review(&self);
}

static REVIEWERS: Mutex<Vec<Weak<dyn Reviewer>>> = Mutex::new(Vec::new());

thread_local! {
    /// Whether a review is due at the end of this thread's [`batch`]. `None` outside a batch.
    static IS_REVIEW_DUE: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Notifies `reviewer` of all later changes of any group's state, until `reviewer` is dropped.
pub(crate) fn subscribe(reviewer: Weak<dyn Reviewer>) {
    REVIEWERS.locked().push(reviewer);
}

/// Starts a review of all sessions, at once or at the end of this thread's [`batch`].
pub(crate) fn request_review() {
    if IS_REVIEW_DUE.get().is_some() {
        return IS_REVIEW_DUE.set(Some(true));
    }
    let mut reviewers = REVIEWERS.locked();
    reviewers.retain(|it| it.upgrade().inspect(|it| it.start_review()).is_some());
}

/// Runs `change`, and starts one review for all states that it has changed. `change` should not
/// block, because sessions wait for that review.
pub(crate) fn batch<T>(change: impl FnOnce() -> T) -> T {
    let (result, is_review_due) = without_review(change);
    if is_review_due {
        request_review();
    }
    result
}

/// Runs `change` without starting a review. Returns its result, and whether a review is due.
pub(crate) fn without_review<T>(change: impl FnOnce() -> T) -> (T, bool) {
    let outer = IS_REVIEW_DUE.replace(Some(false));
    (change(), IS_REVIEW_DUE.replace(outer) == Some(true))
}

#[cfg(test)]
mod tests;
