//! A group's status (Up, Draining or Disabled), as set by health checks, the cluster or an
//! operator.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};

use super::changes::note_change;
use super::state::{StateCell, request_review};
use super::udp::FailedChecks;
use super::{TargetState, Targets};
use crate::config::{GroupSettings, Protocol, TargetAddr};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// The status of a group, which decides which clients it serves.
// The variants are ordered from least to most severe, so `max` picks the most severe status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = GroupStatus))]
#[repr(u8)]
pub enum Status {
    /// The group serves its clients and takes new clients.
    #[default]
    Up = 0,
    /// The group serves the clients that it has, but takes no new clients.
    Draining = 1,
    /// The group serves no clients. Its clients get another group at their next connection.
    Disabled = 2,
}

impl Status {
    pub(crate) fn configured_by(group: &GroupSettings) -> Status {
        match (group.disabled, group.drain) {
            (true, _) => Status::Disabled,
            (false, true) => Status::Draining,
            (false, false) => Status::Up,
        }
    }

    /// Returns whether a group with this status still serves its known clients.
    pub fn is_usable(self) -> bool {
        self != Status::Disabled
    }

    /// Returns the name of the `tcpffee` command that gives a group this status.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Status::Up => "enable",
            Status::Draining => "drain",
            Status::Disabled => "disable",
        }
    }

    pub(super) fn from_number(number: u64) -> Status {
        match number {
            0 => Status::Up,
            1 => Status::Draining,
            _ => Status::Disabled,
        }
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Status::Up => "Up",
            Status::Draining => "Draining",
            Status::Disabled => "Disabled",
        })
    }
}

/// Whether a server has passed a health check yet. The state is reset when a check is added or
/// edited, or when the server's address changes.
// If a group has several checks, the variant that comes last in this list applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub(crate) enum FirstCheck {
    /// The server has passed at least once, or has no check.
    #[default]
    Passed,
    /// The first check is running, and its result is expected in a moment.
    Running,
    /// The first check is still running, and is taking longer than a check usually does.
    Slow,
    /// The server's first check has finished, but no check has passed yet.
    Failed,
}

impl FirstCheck {
    const ALL: [FirstCheck; 4] = [Self::Passed, Self::Running, Self::Slow, Self::Failed];

    /// Returns whether the first check has no result yet.
    pub fn is_pending(self) -> bool {
        matches!(self, FirstCheck::Running | FirstCheck::Slow)
    }
}

/// A group's status with its reason, as set by the health checks or by the cluster. Workers read
/// the status for each connection, without a lock.
#[derive(Debug)]
pub struct SharedStatus {
    /// A copy of the status in `with_reason`, which can be read without the lock.
    status: StateCell,
    with_reason: Mutex<(Status, Arc<str>)>,
    first_check: AtomicU8,
    by_wrong_answers: AtomicU8,
    /// The time since which checks have had no response from the server's host, in [`Millis`]. It
    /// is 0 while the host responds.
    unreachable_since_ms: AtomicU64,
    /// The end of the last time in which no group of the service worked, in [`Millis`]. It is
    /// `u64::MAX` while that lasts.
    awaited_until_ms: AtomicU64,
    failed_checks: ArcSwapOption<FailedChecks>,
    targets: ArcSwapOption<Targets>,
}

impl SharedStatus {
    /// Creates a shared status with this initial status and reason.
    pub fn new(status: Status, reason: &str) -> SharedStatus {
        SharedStatus {
            status: StateCell::new(status as u64),
            with_reason: Mutex::new((status, Arc::from(reason))),
            first_check: AtomicU8::new(FirstCheck::Passed as u8),
            by_wrong_answers: AtomicU8::new(Status::Up as u8),
            unreachable_since_ms: AtomicU64::new(0),
            awaited_until_ms: AtomicU64::new(0),
            failed_checks: ArcSwapOption::empty(),
            targets: ArcSwapOption::empty(),
        }
    }

    /// Creates a shared status that is Up, with an empty reason.
    pub fn up() -> SharedStatus {
        SharedStatus::new(Status::Up, "")
    }

    /// Returns the current status, without taking a lock.
    pub fn status(&self) -> Status {
        Status::from_number(self.status.get())
    }

    /// Returns the current status and its reason. The reason is empty for Up.
    pub fn with_reason(&self) -> (Status, Arc<str>) {
        self.with_reason.locked().clone()
    }

    /// Replaces the status and its reason.
    pub fn set(&self, status: Status, reason: &str) {
        let mut with_reason = self.with_reason.locked();
        *with_reason = (status, Arc::from(reason));
        self.status.set(status as u64);
    }

    /// Returns whether the server has passed its first check on this node. Other nodes' results are
    /// not considered.
    pub(crate) fn first_check(&self) -> FirstCheck {
        FirstCheck::ALL[usize::from(self.first_check.load(Ordering::Acquire))]
    }

    pub(crate) fn set_first_check(&self, first: FirstCheck) {
        note_change(
            self.first_check.swap(first as u8, Ordering::Release),
            first as u8,
        );
    }

    /// Returns the status that those checks ask for which are failing on this node by a wrong answer.
    /// A check with `rise = "manual"` counts as Disabled. Other nodes' results are not considered.
    pub(crate) fn status_by_wrong_answers(&self) -> Status {
        Status::from_number(self.by_wrong_answers.load(Ordering::Relaxed).into())
    }

    pub(crate) fn set_status_by_wrong_answers(&self, status: Status) {
        self.by_wrong_answers.store(status as u8, Ordering::Relaxed);
    }

    /// Returns the time since which a check has had no response from the server's host, not even a
    /// refusal.
    pub(crate) fn unreachable_since(&self) -> Option<Millis> {
        let since = self.unreachable_since_ms.load(Ordering::Relaxed);
        (since != 0).then_some(Millis(since))
    }

    pub(crate) fn set_unreachable_since(&self, since: Option<Millis>) {
        let since = since.unwrap_or_default().0;
        self.unreachable_since_ms.store(since, Ordering::Relaxed);
    }

    /// Returns a summary of the group's checks whose last run on this node failed. This ignores the
    /// `fall` threshold and the results of other nodes.
    pub(crate) fn failed_checks(&self) -> Option<FailedChecks> {
        self.failed_checks.load().as_deref().copied()
    }

    pub(crate) fn set_failed_checks(&self, failed: Option<FailedChecks>) {
        self.failed_checks.store(failed.map(Arc::new));
    }

    /// Returns the state of the group's UDP target with this address, or else of its first UDP
    /// target on the same host.
    pub(crate) fn udp_target_at(&self, address: &TargetAddr) -> Option<Arc<TargetState>> {
        Some(Arc::clone(
            &self.targets.load().as_ref()?.udp_at(address)?.state,
        ))
    }

    /// Returns the state of the group's target with exactly this protocol and address.
    pub(crate) fn target_at(
        &self,
        protocol: Protocol,
        address: &TargetAddr,
    ) -> Option<Arc<TargetState>> {
        Some(Arc::clone(
            &self
                .targets
                .load()
                .as_ref()?
                .used_at(protocol, address)?
                .state,
        ))
    }

    /// Records whether clients wait for this group, because no group of its service works.
    pub(crate) fn set_awaited(&self, is_awaited: bool, now: Millis) {
        if !is_awaited {
            self.awaited_until_ms.fetch_min(now.0, Ordering::Relaxed);
        } else if self.awaited_until_ms.swap(u64::MAX, Ordering::Relaxed) != u64::MAX {
            request_review(); // lets the health checks count a pass that the group already has
        }
    }

    /// Returns the last time at which clients waited for this group, or `None` if they never did.
    pub(crate) fn awaited_at(&self, now: Millis) -> Option<Millis> {
        let until = self.awaited_until_ms.load(Ordering::Relaxed);
        (until != 0).then_some(Millis(until).min(now))
    }

    pub(super) fn set_targets(&self, targets: Arc<Targets>) {
        self.targets.store(Some(targets));
    }
}

/// The reason shown for a group that a check with `rise = "manual"` keeps out.
pub(crate) const HOLD_REASON: &str =
    "stays out until tcpffee enable, as a health check with rise = \"manual\" has failed";

/// Returns the reason shown for a status that an operator has set with `tcpffee drain`, `disable`
/// or `enable`. `is_kept` is true if the command had `--keep`.
pub fn override_reason(status: Status, is_kept: bool) -> &'static str {
    match (status, is_kept) {
        (Status::Up, _) => "enabled by an operator (tcpffee enable)",
        (Status::Draining, false) => "drained by an operator (tcpffee drain)",
        (Status::Draining, true) => "drained by an operator (tcpffee drain --keep)",
        (Status::Disabled, false) => "disabled by an operator (tcpffee disable)",
        (Status::Disabled, true) => "disabled by an operator (tcpffee disable --keep)",
    }
}
