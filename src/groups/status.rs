//! Whether a group takes clients, and who decides that.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwapOption;

use super::changes::note_change;
use super::udp::FailedChecks;
use super::{TargetState, Targets};
use crate::config::TargetAddr;
use crate::util::clock::Millis;

/// Which clients a group serves.
// From least to most severe.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = GroupStatus))]
#[repr(u8)]
pub enum Status {
    /// Takes new keys.
    Up = 0,
    /// Serves the keys that it has, but takes no new ones.
    Draining = 1,
    /// Serves no keys. Its keys get another group at their next connection.
    Disabled = 2,
}

impl Status {
    /// Whether failing health checks alone keep a group from getting new clients. `intended` is what the
    /// files and operators say, on each node that counts.
    pub(crate) fn is_out_by_checks(
        checked: Status,
        intended: impl IntoIterator<Item = Status>,
    ) -> bool {
        checked != Status::Up && intended.into_iter().all(|it| it == Status::Up)
    }

    /// Whether the group serves the keys that it has.
    pub fn is_usable(self) -> bool {
        self != Status::Disabled
    }

    fn from_byte(byte: u8) -> Status {
        match byte {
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

/// Whether a server has passed its checks since they, or its address, were new.
// Of several checks, the last in this order counts.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
#[repr(u8)]
pub(crate) enum FirstCheck {
    /// It has passed once, or has no check.
    #[default]
    Passed,
    /// The first result is expected in a moment.
    Running,
    /// The first result takes longer.
    Slow,
    /// It has results, and has never passed.
    Failed,
}

impl FirstCheck {
    const ALL: [FirstCheck; 4] = [Self::Passed, Self::Running, Self::Slow, Self::Failed];

    /// Whether there is no result yet.
    pub fn is_pending(self) -> bool {
        matches!(self, FirstCheck::Running | FirstCheck::Slow)
    }
}

/// A status with its reason, set by the health checks or the cluster. Every worker reads the status
/// for each connection, without a lock.
#[derive(Debug)]
pub struct SharedStatus {
    /// A copy of the status in `with_reason`.
    status: AtomicU8,
    with_reason: Mutex<(Status, Arc<str>)>,
    first_check: AtomicU8,
    /// In [`Millis`]; zero: the host answers.
    unreachable_since_ms: AtomicU64,
    failed_checks: ArcSwapOption<FailedChecks>,
    targets: ArcSwapOption<Targets>,
}

impl SharedStatus {
    /// A status with its reason.
    pub fn new(status: Status, reason: &str) -> SharedStatus {
        SharedStatus {
            status: AtomicU8::new(status as u8),
            with_reason: Mutex::new((status, Arc::from(reason))),
            first_check: AtomicU8::new(FirstCheck::Passed as u8),
            unreachable_since_ms: AtomicU64::new(0),
            failed_checks: ArcSwapOption::empty(),
            targets: ArcSwapOption::empty(),
        }
    }

    /// Up, without a reason.
    pub fn up() -> SharedStatus {
        SharedStatus::new(Status::Up, "")
    }

    /// The present status.
    pub fn status(&self) -> Status {
        Status::from_byte(self.status.load(Ordering::Acquire))
    }

    /// The present status and its reason, which is empty for Up.
    pub fn with_reason(&self) -> (Status, Arc<str>) {
        self.lock().clone()
    }

    /// Changes the status.
    pub fn set(&self, status: Status, reason: &str) {
        let mut with_reason = self.lock();
        *with_reason = (status, Arc::from(reason));
        note_change(
            self.status.swap(status as u8, Ordering::Release),
            status as u8,
        );
    }

    /// By this node's own checks.
    pub(crate) fn first_check(&self) -> FirstCheck {
        FirstCheck::ALL[usize::from(self.first_check.load(Ordering::Acquire))]
    }

    pub(crate) fn set_first_check(&self, first: FirstCheck) {
        note_change(
            self.first_check.swap(first as u8, Ordering::Release),
            first as u8,
        );
    }

    /// Since when a check has had no sign of the server's host, not even a refusal.
    pub(crate) fn unreachable_since(&self) -> Option<Millis> {
        let since = self.unreachable_since_ms.load(Ordering::Relaxed);
        (since != 0).then_some(Millis(since))
    }

    pub(crate) fn set_unreachable_since(&self, since: Option<Millis>) {
        let since = since.unwrap_or_default().0;
        self.unreachable_since_ms.store(since, Ordering::Relaxed);
    }

    /// By this node's own checks, whatever the verdict is.
    pub(crate) fn failed_checks(&self) -> Option<FailedChecks> {
        self.failed_checks.load().as_deref().copied()
    }

    pub(crate) fn set_failed_checks(&self, failed: Option<FailedChecks>) {
        self.failed_checks.store(failed.map(Arc::new));
    }

    /// The group's UDP target with this address, or else its first one on the same host.
    pub(crate) fn udp_target_at(&self, address: &TargetAddr) -> Option<Arc<TargetState>> {
        Some(Arc::clone(
            &self.targets.load().as_ref()?.udp_at(address)?.state,
        ))
    }

    pub(super) fn set_targets(&self, targets: Arc<Targets>) {
        self.targets.store(Some(targets));
    }

    fn lock(&self) -> MutexGuard<'_, (Status, Arc<str>)> {
        self.with_reason
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The status that an operator has ordered for a group, if any: Draining and Disabled add to the
/// configuration, Up overrides it.
#[derive(Debug)]
pub struct StatusOverride(AtomicU8);

/// The byte that means: no override.
const NO_OVERRIDE: u8 = u8::MAX;

impl StatusOverride {
    /// The ordered status.
    pub fn get(&self) -> Option<Status> {
        match self.0.load(Ordering::Acquire) {
            NO_OVERRIDE => None,
            status => Some(Status::from_byte(status)),
        }
    }

    /// Changes the override; `None` removes it.
    pub fn set(&self, status: Option<Status>) {
        let byte = status.map_or(NO_OVERRIDE, |status| status as u8);
        note_change(self.0.swap(byte, Ordering::Release), byte);
    }
}

impl From<Option<Status>> for StatusOverride {
    fn from(status: Option<Status>) -> StatusOverride {
        let new = StatusOverride::default();
        new.set(status);
        new
    }
}

impl Default for StatusOverride {
    fn default() -> StatusOverride {
        StatusOverride(AtomicU8::new(NO_OVERRIDE))
    }
}

/// The reason for a status that a check with `rise = "manual"` has ordered.
pub(crate) const HOLD_REASON: &str =
    "stays out until tcpffee enable, as a health check with rise = \"manual\" has failed";

/// The reason for a status that an operator has ordered; `is_lasting`: with `--keep`.
pub fn override_reason(status: Status, is_lasting: bool) -> &'static str {
    match (status, is_lasting) {
        (Status::Up, _) => "enabled by an operator (tcpffee enable)",
        (Status::Draining, false) => "drained by an operator (tcpffee drain)",
        (Status::Draining, true) => "drained by an operator (tcpffee drain --keep)",
        (Status::Disabled, false) => "disabled by an operator (tcpffee disable)",
        (Status::Disabled, true) => "disabled by an operator (tcpffee disable --keep)",
    }
}
