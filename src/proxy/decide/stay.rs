//! Whether a connected session still belongs to its group: `on_disabled` and `drain_timeout`.

use std::time::Duration;

use crate::config::OnDisabled;
use crate::groups::Status;
use crate::proxy::End;
use crate::stick_table::{GroupPast, Standing};
use crate::util::clock::Millis;

/// How often a connection without a valid entry looks whether its client has got another group.
const STANDING_POLL: Duration = Duration::from_millis(500);

/// A connected session and its group.
#[derive(Clone, Copy, Debug)]
pub struct Open {
    pub connected: Millis,
    pub status: Status,
    pub on_disabled: OnDisabled,
    pub drain_timeout: Option<Duration>,
    /// When this node learnt that the group drains.
    pub draining_since: Option<Millis>,
    /// What has happened since the session was last judged.
    pub past: GroupPast,
    /// Valid, unless the cluster has decided about the client without this node.
    pub standing: Standing,
}

impl Open {
    /// Why the session ends, or else when it has to be judged again.
    ///
    /// `drain_timeout` counts from the start of the drain or of the connection, whichever is later.
    pub fn judge(&self, now: Millis) -> Result<Option<Millis>, End> {
        if self.standing == Standing::MovedByOperator {
            return Err(End::ClosedByOperator);
        }
        let mut again = None;
        if self.on_disabled == OnDisabled::Reset {
            let is_disabled = self.status == Status::Disabled || self.past.was_disabled;
            if is_disabled || self.standing == Standing::Moved {
                return Err(End::GroupDisabled);
            }
            again = (self.standing != Standing::Valid).then(|| now + STANDING_POLL);
        }
        let Some(timeout) = self.drain_timeout else {
            return Ok(again);
        };
        let in_cluster = self.past.draining_for.map(|lasted| now - lasted);
        let since = self.draining_since.into_iter().chain(in_cluster).min();
        let since = since.filter(|_| self.status == Status::Draining);
        let due = since.map(|since| since.max(self.connected) + timeout);
        if self.past.drained_for >= Some(timeout) || due.is_some_and(|due| due <= now) {
            return Err(End::DrainTimeout);
        }
        Ok(again.into_iter().chain(due).min())
    }
}
