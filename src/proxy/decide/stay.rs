//! Decides whether a connected session ends because of `on_disabled`, `drain_timeout`, or an
//! operator's `sticks move --close`.

use std::time::Duration;

use crate::config::OnDisabled;
use crate::groups::Status;
use crate::proxy::End;
use crate::stick_table::Standing;
use crate::util::clock::Millis;

/// How often a connection without a valid stick checks whether its client has been moved to another
/// group.
const STANDING_POLL: Duration = Duration::from_millis(500);

/// The facts about a connected session and its group that decide whether the session may stay open.
#[derive(Clone, Copy, Debug)]
pub struct Open {
    pub connected: Millis,
    pub status: Status,
    pub on_disabled: OnDisabled,
    pub drain_timeout: Option<Duration>,
    /// The time at which this node last saw the group become Draining.
    pub draining_since: Option<Millis>,
    /// Whether the group was Disabled at any time since the session was last evaluated.
    pub was_disabled: bool,
    /// Whether the client still belongs to this group. This is `Valid` unless the cluster may have
    /// changed the client's stick while this node was cut off.
    pub standing: Standing,
}

impl Open {
    /// Returns `Err` with the reason if the session must end. Otherwise returns the time at which
    /// to evaluate the session again, if that is needed.
    ///
    /// `drain_timeout` runs from when this node last saw the group become Draining, or from the
    /// connection's start if that is later. A node that restarts, or learns of the drain late,
    /// therefore cuts later than the others.
    pub fn judge(&self, now: Millis) -> Result<Option<Millis>, End> {
        if self.standing == Standing::MovedByOperator {
            return Err(End::ClosedByOperator);
        }
        let mut again = None;
        if self.on_disabled == OnDisabled::Reset {
            let is_disabled = self.status == Status::Disabled || self.was_disabled;
            if is_disabled || self.standing == Standing::Moved {
                return Err(End::GroupDisabled);
            }
            again = (self.standing != Standing::Valid).then(|| now + STANDING_POLL);
        }
        let Some(timeout) = self.drain_timeout else {
            return Ok(again);
        };
        let since = self
            .draining_since
            .filter(|_| self.status == Status::Draining);
        let due = since.map(|since| since.max(self.connected) + timeout);
        if due.is_some_and(|due| due <= now) {
            return Err(End::DrainTimeout);
        }
        Ok(again.into_iter().chain(due).min())
    }
}
