//! Answers connections. With a lease, the replica's entry answers at once. Otherwise the log is
//! asked. If no leader answers, `no_quorum` decides.

use std::sync::atomic::Ordering;

use tcpffee_raft::ids::{Index, LogTime, NodeTime};

use crate::groups::StickId;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::entry::pause_before;
use crate::stick_table::replicated::ops::{AssignedEntry, Op};
use crate::stick_table::replicated::replica::{HELD, ReplicaEntry};
use crate::stick_table::route::Assignment;
use crate::stick_table::{Client, EntryRef, KeyRef, Visits};
use crate::util::clock::Millis;

use super::proposals::{Purpose, QueuedOp};
use super::records::LocalEntry;
use super::{Node, Shard};

/// An entry as the log has it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogEntry {
    pub group: StickId,
    pub version: Index,
    pub expires: LogTime,
    pub is_provisional: bool,
}

impl From<&AssignedEntry> for LogEntry {
    fn from(given: &AssignedEntry) -> LogEntry {
        LogEntry {
            group: given.group,
            version: given.version,
            expires: given.expires,
            is_provisional: given.provisional,
        }
    }
}

impl From<&ReplicaEntry> for LogEntry {
    fn from(seen: &ReplicaEntry) -> LogEntry {
        LogEntry {
            group: seen.group,
            version: seen.version,
            expires: seen.expires,
            is_provisional: seen.made_by.is_some(),
        }
    }
}

impl Node {
    /// A session delivers datagrams without an answer. `None` if its entry does not hold.
    pub(super) fn note_delivery(&self, entry: EntryRef) -> Option<()> {
        let now = self.runtime.boot_time();
        let mut shard = self.shard_of(entry)?;
        let (key, local) = shard.referenced(entry)?;
        if !self.may_relay(key.as_ref(), local, now) {
            return None;
        }
        let local = shard.referenced_mut(entry)?;
        local.note_activity(self.lease.latest_time(now));
        local.has_sender = true;
        local.is_movable = false;
        let was_provisional = std::mem::take(&mut local.is_provisional);
        if was_provisional {
            self.report(&mut shard, entry.slot);
        } else {
            shard.mark_due(entry.slot);
        }
        Some(())
    }

    /// Whether the cluster rejects this node, so that it must not serve. A lease proves the
    /// contrary.
    pub(super) fn is_rejected(&self, now: NodeTime) -> bool {
        self.rejection.load().is_some() && self.lease.until(now).is_none()
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.until(self.runtime.boot_time()).is_some()
    }

    /// Answers by an entry of the replica, if this node may.
    pub(super) fn hit(&self, client: Client<'_>, now: NodeTime) -> Option<Assignment> {
        if self.awaits_claims() || self.unclaimed(client).is_some() {
            return None;
        }
        // Read before the entry: what is applied in between may be missing from the entry.
        let applied = self.replica.applied();
        match client {
            Client::Key(key) => self.hit_by(key, &self.replica.stick(key)?, applied, now),
            Client::LatestOf(ip) => match self.replica.latest_stick(ip) {
                Some((key, seen)) => self.hit_by(key.as_ref(), &seen, applied, now),
                None => {
                    let key = KeyRef { ip, slice: None };
                    self.hit_by(key, &self.replica.stick(key)?, applied, now)
                }
            },
        }
    }

    /// Answers by this entry, which was read when the log was applied up to `applied`.
    fn hit_by(
        &self,
        key: KeyRef<'_>,
        seen: &ReplicaEntry,
        applied: Index,
        now: NodeTime,
    ) -> Option<Assignment> {
        if !self.may_hit(seen, now) {
            return None;
        }
        let (ip_hash, mut shard) = self.lock_shard(key);
        let is_provisional = seen.made_by.is_some();
        if (is_provisional && !shard.has_own_changes(applied)) || applied < shard.claimed_at {
            return None;
        }
        let slot = shard.find_or_insert(ip_hash, key);
        // The log may have answered this node about a newer entry than the replica has.
        if let Some(known) = shard.entry(slot)
            && (known.version > seen.version || (known.is_moving && !mutated!(HitsWhileMoving)))
        {
            return None;
        }
        self.use_entry(&mut shard, slot, seen.into());
        let entry = shard.entry_mut(slot)?;
        entry.is_movable = false;
        entry.known_at = entry.known_at.max(applied);
        let visits = if seen.returned {
            Visits::Regular
        } else {
            self.replica.visits(key).unwrap_or(Visits::Connected)
        };
        entry.may_be_unanswered |= !visits.is_answered();
        let before = entry.visits.max(visits);
        entry.visits = self.with_connection(before, seen, now);
        if entry.visits != before && visits.is_answered() {
            self.queue.push(QueuedOp {
                op: Op::Returned {
                    key: key.to_key(),
                    version: seen.version,
                },
                purpose: Purpose::Notice,
            });
        }
        shard.answer(slot, false)
    }

    /// The visits of a client, with a connection that begins now.
    fn with_connection(&self, visits: Visits, seen: &ReplicaEntry, now: NodeTime) -> Visits {
        if visits == Visits::Regular {
            return visits;
        }
        let (time, version) = (self.lease.latest_time(now), self.replica.version());
        let expiration_ms = self.replica.peek_agreed().expiration_ms;
        visits.connected_again(pause_before(time, seen.expires, expiration_ms, version))
    }

    /// An established connection has ended. `is_exchange`: it had data in both directions.
    pub(super) fn close(&self, entry: EntryRef, is_exchange: bool, at: Millis) {
        let own = self.with_own(entry, at, |table, it| it.close_in(table, is_exchange, at));
        if own.is_some() {
            return;
        }
        let activity = self.lease.latest_time(self.runtime.boot_time());
        let Some(mut shard) = self.shard_of(entry) else {
            return;
        };
        let Some(local) = shard.referenced_mut(entry) else {
            return;
        };
        debug_assert!(local.open > 0, "closed more often than established");
        local.open = local.open.saturating_sub(1);
        local.note_activity(activity);
        if local.is_fallback() {
            return shard.remove_if_unused(entry.slot);
        }
        let rises = is_exchange && local.visits < Visits::Twice;
        // One report does for a short first connection, and the record can go. A held entry cannot be
        // evicted from a full table.
        let is_urgent =
            local.open == 0 && (rises || local.is_first_use_due || local.is_held_needlessly());
        if rises {
            self.report_exchange(&mut shard, entry.slot);
        }
        if is_urgent {
            self.report(&mut shard, entry.slot);
        } else {
            shard.mark_due(entry.slot);
        }
    }

    /// Makes a record use an entry of the log, unless it does already. A fallback entry with the
    /// same group becomes that entry and keeps its connections; one with another group is replaced.
    pub(super) fn use_entry(&self, shard: &mut Shard, slot: u32, new: LogEntry) {
        let Some(record) = shard.record_mut(slot) else {
            return;
        };
        if let Some(entry) = &mut record.entry {
            if entry.version == new.version {
                entry.expires = entry.expires.max(new.expires);
                return;
            }
            if entry.is_fallback() && entry.group == new.group {
                entry.version = new.version;
                entry.own = EntryRef::STALE;
                entry.expires = new.expires;
                entry.acknowledged = LogTime(0);
                entry.is_movable = false;
                entry.is_provisional = new.is_provisional && entry.open == 0;
                entry.may_be_unanswered |= new.is_provisional;
                shard.mark_due(slot);
                return;
            }
        }
        if let Some(entry) = shard.assign(slot, new.group, new.version, new.expires) {
            entry.is_provisional = new.is_provisional;
            entry.may_be_unanswered = new.is_provisional;
        }
    }

    /// Whether this node may answer by an entry of its replica now.
    fn may_hit(&self, seen: &ReplicaEntry, now: NodeTime) -> bool {
        // Until something was connected on an entry, the node that created it may move it or give
        // it up: other nodes ask the log.
        let is_settled =
            seen.made_by.is_none_or(|node| node == self.identity.node) || mutated!(HitsProvisional);
        is_settled && self.is_valid(seen, now)
    }

    /// Whether an entry of the replica may be used now.
    fn is_valid(&self, seen: &ReplicaEntry, now: NodeTime) -> bool {
        let agreed = self.replica.peek_agreed();
        if seen.removed || !agreed.is_usable(seen.group) {
            return false;
        }
        // Unless it is registered in the log, this node could not report its connections.
        let is_registered = self.registration.is_stated() && self.is_registered(&agreed);
        // While the log asks all nodes whether the entry is idle, it decides about the entry.
        let is_being_checked = seen.asked_at != Index(0);
        is_registered
            && !is_being_checked
            && (self.lease.may_hit(now, seen.expires, agreed.expiration_ms)
                || mutated!(HitsWithoutLease))
    }

    /// Whether the log counts on this process to report its connections. After a pause it may not,
    /// until this node has stated its configuration again.
    pub(super) fn is_registered(&self, agreed: &Agreed) -> bool {
        let index = agreed.index.0;
        if self.registration.seen_at.load(Ordering::Relaxed) == index {
            return true;
        }
        let own = agreed.members.get(&self.identity.node);
        let is_registered =
            own.is_some_and(|own| own.boot == self.identity.boot && own.is_registered);
        if is_registered {
            self.registration.seen_at.store(index, Ordering::Relaxed);
        }
        is_registered
    }

    /// The last check, with the target connected: whether data may flow by this entry.
    pub(super) fn may_relay(&self, key: KeyRef<'_>, entry: &LocalEntry, now: NodeTime) -> bool {
        if mutated!(BeginsUnchecked) {
            return true;
        }
        if entry.is_fallback() {
            return false;
        }
        let seen = self.newest_view(key, entry);
        seen.is_some_and(|seen| self.is_valid(&seen, now))
    }

    /// A record's entry by the replica and by the log's answers; `None` if it was replaced or is gone.
    pub(super) fn newest_view(&self, key: KeyRef<'_>, entry: &LocalEntry) -> Option<ReplicaEntry> {
        // Read before the entry: what is applied in between may be missing from the entry.
        let applied = self.replica.applied();
        match self.replica.stick(key) {
            Some(mut seen) if seen.version == entry.version => {
                // The log's answer to this node may be newer than the replica. But that the entry
                // was held at that time says nothing about now: the connection may have waited
                // long.
                if entry.expires != HELD || mutated!(TrustsOldHolds) {
                    seen.expires = seen.expires.max(entry.expires);
                }
                // The replica may not know yet that the check for idle entries is over.
                if seen.asked_at < entry.known_at {
                    seen.asked_at = Index(0);
                }
                Some(seen)
            }
            Some(seen) if seen.version > entry.version => None,
            // The replica does not have the entry yet: it is as the log's answer said.
            _ => (applied < entry.version).then_some(ReplicaEntry {
                group: entry.group,
                version: entry.version,
                expires: entry.expires,
                made_by: None,
                removed: false,
                asked_at: Index(0),
                returned: false,
            }),
        }
    }
}
