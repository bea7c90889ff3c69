//! The records of connections that move to the new process of an upgrade.
//!
//! The new process registers like any other, which ends the holds of the old one and gives their
//! entries a full `expiration`. It then reports the adopted connections, and holds them again.

use tcpffee_raft::ids::{Index, LogTime};

use super::Node;
use super::records::FALLBACK;
use crate::stick_table::route::StickTable;
use crate::stick_table::{EntryRef, UsedEntry};
use crate::util::clock::Millis;

impl Node {
    pub(super) fn describe_entry(&self, entry: EntryRef) -> Option<UsedEntry> {
        let shard = self.shard_of(entry)?;
        let (key, local) = shard.referenced(entry)?;
        let own = self.own_table().describe(local.own);
        Some(own.unwrap_or_else(|| local.describe(key)))
    }

    pub(super) fn adopt_entry(
        &self,
        used: &UsedEntry,
        is_open: bool,
        now: Millis,
    ) -> Option<EntryRef> {
        let version = Index(used.version);
        let (mut shard, slot) = self.find_or_insert(used.key.as_ref());
        // A connection from another node may be older than the entry that is in use here.
        if shard
            .entry(slot)
            .is_some_and(|it| version != FALLBACK && it.version > version)
        {
            return None;
        }
        if shard.entry(slot).is_none_or(|it| it.version != version) {
            let entry = shard.assign(slot, used.group, version, LogTime(0))?;
            entry.is_provisional = used.is_provisional;
            entry.may_be_unanswered = used.is_provisional || !used.visits.is_answered();
            entry.is_movable = used.is_movable;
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

    /// Whether this node answers clients: alone, or by a log that has all of them.
    pub fn is_settled(&self) -> bool {
        self.uses_fallback() || (self.is_ready() && !self.has_claims())
    }
}
