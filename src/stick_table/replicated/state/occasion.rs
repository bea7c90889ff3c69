//! Derives the events of the clients' history from the changes of replicated sticks.
//!
//! Each node records the moves of the whole cluster, except while it is cut off from the majority.

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::StickId;
use crate::stick_table::KeyRef;
use crate::stick_table::history::{self, Cause};
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::entry::{Entry, EntryState};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::replica::Replica;

/// The log entry that is being applied, as far as it explains changes of sticks.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Occasion {
    time: LogTime,
    /// The cause that the current operation implies, if any.
    cause: Option<Cause>,
}

/// A stick whose client has reached its group, and that is not marked for removal.
#[derive(Clone, Copy)]
pub(super) struct Settled {
    stick: (StickId, Index),
    /// The cause that the stick's own state implies if the client leaves now.
    cause: Option<Cause>,
}

impl Occasion {
    pub(super) fn at(time: LogTime) -> Occasion {
        Occasion { time, cause: None }
    }

    pub(super) fn note_op(&mut self, op: &Op) {
        self.cause = match op {
            Op::Remove { .. } => Some(Cause::Removed),
            Op::Leave { .. } => Some(Cause::Outranked),
            Op::Place { .. } => Some(Cause::Placed),
            Op::Import { .. } => Some(Cause::Imported),
            Op::Claim(_) => Some(Cause::Claimed),
            _ => None,
        };
    }

    pub(super) fn settled(self, entry: &Entry, replica: &Replica) -> Option<Settled> {
        (!entry.is_provisional() && !entry.is_removed()).then(|| Settled {
            stick: (entry.group, entry.version),
            cause: match entry.state {
                _ if entry.has_expired(self.time) => Some(Cause::Expired),
                EntryState::Stranded => Some(Cause::ServerDead),
                EntryState::Leaving if replica.is_overdue_at(entry, self.time) => {
                    Some(Cause::Expired)
                }
                EntryState::Leaving => Some(Cause::Outranked),
                EntryState::Dropping => Some(Cause::HungUp),
                _ => None,
            },
        })
    }

    /// Reports a change of the stick with this key. `after` is `None` if the stick was deleted.
    pub(super) fn report(
        self,
        key: KeyRef<'_>,
        before: Option<Settled>,
        after: Option<&Entry>,
        replica: &Replica,
    ) {
        let settled = after.and_then(|it| self.settled(it, replica));
        if before.map(|it| it.stick) == settled.map(|it| it.stick) {
            return;
        }
        if let Some(Settled { stick, cause }) = before {
            let implied = after.map_or(Cause::Evicted, |_| self.cause.unwrap_or(Cause::GroupOut));
            let agreed = replica.peek_agreed();
            let differs = || {
                agreed.differs_in(stick.0) || after.is_some_and(|it| agreed.differs_in(it.group))
            };
            // While files differ, nodes move clients with the operations of failback and of operators.
            let cause = match cause.unwrap_or(implied) {
                Cause::Outranked if !agreed.is_usable(stick.0) => Cause::GroupOut,
                Cause::Outranked | Cause::Placed if differs() => Cause::FilesDiffer,
                cause => cause,
            };
            history::left(key, stick.0, cause);
        }
        if let Some(Settled { stick, .. }) = settled {
            history::arrived(key, stick.0);
        }
    }
}
