//! The records of connections that move to the new process of an upgrade.
//!
//! The new process registers like any other, which ends the holds of the old one and gives their
//! entries a full `expiration`. It then reports the adopted connections, and holds them again.

use tcpffee_raft::ids::{Index, LogTime};

use super::{Node, lock};
use crate::stick_table::{EntryRef, StickTable, UsedEntry, Visits};
use crate::util::clock::Millis;

impl Node {
    pub(super) fn describe_entry(&self, entry: EntryRef) -> Option<UsedEntry> {
        let shard = self.shard_of(entry)?;
        let (key, local) = shard.referenced(entry)?;
        Some(UsedEntry {
            key: key.clone(),
            group: local.group,
            version: local.version.0,
            is_provisional: local.is_provisional,
            is_movable: local.is_movable,
            // The log has the visits. Only this much of them is in the record.
            visits: if local.is_unanswered() {
                Visits::Unanswered
            } else {
                Visits::Once
            },
        })
    }

    pub(super) fn adopt_entry(
        &self,
        used: &UsedEntry,
        is_open: bool,
        now: Millis,
    ) -> Option<EntryRef> {
        let version = Index(used.version);
        let (mut shard, slot) = self.find_or_insert(used.key.as_ref());
        if shard.entry(slot).is_none_or(|it| it.version != version) {
            let entry = shard.assign(slot, used.group, version, LogTime(0))?;
            entry.is_provisional = used.is_provisional;
            entry.may_be_unanswered = used.is_provisional || !used.visits.is_answered();
            entry.is_movable = used.is_movable;
            if entry.is_fallback() {
                lock(&self.fallback_keys).push(used.key.clone());
            }
        }
        let entry = shard.entry_mut(slot)?;
        match is_open {
            true => entry.open += 1,
            false => entry.connecting += 1,
        }
        entry.is_answered |= is_open;
        entry.active_at = now;
        let serial = entry.serial;
        shard.mark_due(slot);
        Some(shard.reference(slot, serial))
    }

    /// Whether this node answers clients, and the log has every group that it has assigned.
    pub fn is_settled(&self) -> bool {
        self.is_ready() && !self.has_offers()
    }
}
