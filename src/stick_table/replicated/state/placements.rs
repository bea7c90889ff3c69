//! Applies operators' commands that move a client to a group or import its stick. These commands
//! never leave a client with connections to two groups.
//!
//! Both kinds of move use an idle check, in which every node reports the client's open connections:
//!
//! - Without `close`, the old stick is checked, and is replaced only if no node has a connection.
//! - With `close`, the stick is replaced at once, and the new stick is checked. A node answers that
//!   check only after it has closed the client's old connections.

use std::sync::Arc;

use super::operations::assigned;
use super::{Now, Sender, TableState};
use crate::groups::StickId;
use crate::stick_table::listing::{ListedEntry, Shard as _, Sharded};
use crate::stick_table::replicated::entry::{Entry, EntryState, after};
use crate::stick_table::replicated::ops::Outcome;
use crate::stick_table::store::shard_of;
use crate::stick_table::{ImportedStick, Key, Visits};

/// The next step for a client's existing stick, when an operator moves or imports the client.
enum Next {
    Wait,
    Refuse,
    AskNodes,
    Replace,
    /// The stick already has the requested group, so it is only renewed.
    Confirm,
}

/// The operator's command that gives a client a group: `sticks move` or `sticks import`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    Move { close: bool },
    Import { left_ms: u64, is_repeated: bool },
}

impl TableState {
    pub(super) fn place(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        group: StickId,
        close: bool,
    ) -> Outcome {
        self.place_by(now, sender, key, group, Placement::Move { close })
    }

    pub(super) fn import(
        &mut self,
        now: Now,
        sender: Sender,
        stick: &ImportedStick,
        is_repeated: bool,
    ) -> Outcome {
        let how = Placement::Import {
            left_ms: stick.left_ms,
            is_repeated,
        };
        match self.place_by(now, sender, &stick.key, stick.group, how) {
            Outcome::Entry(_) => Outcome::Done,
            other => other,
        }
    }

    fn place_by(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        group: StickId,
        how: Placement,
    ) -> Outcome {
        if !self.agreement.is_usable(group) {
            return Outcome::NotUp;
        }
        let mut placed = self.new_entry(now, sender, key.as_ref(), group, Visits::Regular);
        placed.activate();
        match how {
            Placement::Move { close: true } => {
                placed.start_idle_check(EntryState::Arriving, now.index)
            }
            Placement::Move { close: false } => {}
            Placement::Import { left_ms, .. } => {
                placed.expires = placed.expires.min(after(now.time, left_ms))
            }
        }
        let replica = Arc::clone(&self.entries.replica);
        let ip_hash = replica.hasher.ip(key.ip);
        let at = shard_of(ip_hash);
        let found = replica.lock(at).store().find(ip_hash, key.as_ref());
        let Some(slot) = found else {
            let is_full =
                self.entries.counts.entries >= self.agreement.settings.max_entries.unwrap_or(0);
            if is_full && matches!(how, Placement::Import { .. }) {
                return Outcome::Full;
            }
            if let Err(why) = self.make_room(now, key.ip.service(), placed.visits) {
                return why;
            }
            let outcome = outcome_of(&placed);
            self.entries
                .insert(&mut replica.lock(at), at, ip_hash, placed);
            return outcome;
        };
        let mut shard = replica.lock(at);
        let next = self.next_step(shard.entry(slot), now, group, how);
        self.entries
            .change(&mut shard, at, slot, |entry| match next {
                Next::Wait | Next::Refuse => {}
                Next::AskNodes => entry.start_idle_check(EntryState::Placing, now.index),
                Next::Replace => *entry = placed,
                Next::Confirm => {
                    entry.activate();
                    entry.cancel_idle_check();
                    entry.keep_until(placed.expires);
                }
            });
        match next {
            Next::Refuse => Outcome::Stale,
            Next::Wait => Outcome::Fenced,
            _ => outcome_of(shard.entry(slot)),
        }
    }

    fn next_step(&self, entry: &Entry, now: Now, group: StickId, how: Placement) -> Next {
        let is_checked = || self.is_idle_check_complete(entry.marked_at);
        match entry.state {
            _ if entry.has_expired(now.time) => Next::Replace,
            _ if entry.is_removed() => Next::Wait,
            EntryState::Arriving if !is_checked() => Next::Wait,
            _ if entry.group == group => Next::Confirm,
            _ if how == Placement::Move { close: true } => Next::Replace,
            EntryState::Placing if is_checked() => Next::Replace,
            EntryState::Placing => Next::Wait,
            _ if entry.is_retained() || entry.is_provisional() => Next::Refuse,
            _ if matches!(
                how,
                Placement::Import {
                    is_repeated: true,
                    ..
                }
            ) =>
            {
                Next::Refuse
            }
            _ => Next::AskNodes,
        }
    }
}

fn outcome_of(entry: &Entry) -> Outcome {
    if entry.is_under_idle_check() {
        Outcome::Fenced
    } else {
        Outcome::Entry(assigned(entry, None, false))
    }
}
