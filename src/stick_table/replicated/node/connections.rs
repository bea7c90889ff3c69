//! Routes known clients by the replica, and tracks their connections until they close.

use std::sync::Arc;

use tcpffee_raft::ids::{Index, LogTime, NodeTime};

use super::context::Context;
use super::lookups::Lookups;
use super::proposals::Proposer;
use super::records::{FALLBACK, Records};
use super::reports::Reports;
use crate::groups::StickId;
use crate::stick_table::Assignment;
use crate::stick_table::open::VALID_FOR;
use crate::stick_table::replicated::entry::{EntryState, pause_before};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::replica::ReplicaEntry;
use crate::stick_table::{Client, EntryRef, KeyRef, Silence, Stale, Standing, UsedEntry, Visits};
use crate::util::clock::{Millis, in_ms};

/// Routes known clients by the replica, and counts their connections in this node's per-key
/// [`Records`].
pub(super) struct Connections {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    reports: Arc<Reports>,
    lookups: Arc<Lookups>,
}

impl Connections {
    pub fn new(
        cx: &Arc<Context>,
        records: &Arc<Records>,
        proposer: &Arc<Proposer>,
        reports: &Arc<Reports>,
        lookups: &Arc<Lookups>,
    ) -> Connections {
        Connections {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            reports: Arc::clone(reports),
            lookups: Arc::clone(lookups),
        }
    }

    /// Records that a UDP session is delivering datagrams that the server has not answered. Returns
    /// `None` if the session's stick is no longer valid.
    pub fn note_delivery(&self, entry: EntryRef) -> Option<()> {
        let now = self.cx.runtime.boot_time();
        let mut shard = self.records.shard_of(entry)?;
        let (key, local) = shard.referenced(entry)?;
        if !self.cx.may_relay(key.as_ref(), local, now) {
            return None;
        }
        let local = shard.referenced_mut(entry)?;
        local.note_activity(self.cx.lease.latest_time(now));
        local.has_sender = true;
        local.is_unproven = false;
        local.is_movable = false;
        let was_provisional = std::mem::take(&mut local.is_provisional);
        if std::mem::take(&mut local.is_renewed_by_lookup) || was_provisional {
            shard.update_placed(entry.slot);
            self.reports.report(&mut shard, entry.slot);
        } else {
            shard.mark_due(entry.slot);
        }
        Some(())
    }

    /// Routes a known client by the replica. Returns `None` if the client has no stick that this
    /// node may use without a lookup through the log.
    pub fn hit(&self, client: Client<'_>, now: NodeTime) -> Option<Assignment> {
        // Read the applied index before the stick, so that the stick includes all changes up to
        // that index.
        let applied = self.cx.replica.applied();
        match client {
            Client::Key(key) => self.hit_by(key, &self.cx.replica.stick(key)?, applied, now),
            Client::LatestOf(ip) => match self.cx.replica.latest_stick(ip) {
                Some((key, seen)) => self.hit_by(key.as_ref(), &seen, applied, now),
                None => {
                    let key = KeyRef { ip, slice: None };
                    self.hit_by(key, &self.cx.replica.stick(key)?, applied, now)
                }
            },
        }
    }

    /// Routes a connection by the stick `seen`, which was read from the replica when the log was
    /// applied up to `applied`. Returns `None` if the client must be looked up through the log
    /// instead.
    fn hit_by(
        &self,
        key: KeyRef<'_>,
        seen: &ReplicaEntry,
        applied: Index,
        now: NodeTime,
    ) -> Option<Assignment> {
        if !self.cx.may_hit(key, seen, now) {
            return None;
        }
        let (ip_hash, mut shard) = self.records.lock_shard(key);
        // Do not use a provisional stick that this node may have used, moved or removed since, unless
        // the key's record still has that stick. A hang-up would remove a used stick that looks new.
        let may_be_outdated = seen.made_by.is_some()
            && !shard.has_own_changes(applied)
            && shard
                .find(ip_hash, key)
                .and_then(|slot| shard.entry(slot))
                .is_none_or(|known| known.version != seen.version);
        if may_be_outdated || applied < shard.outdated_before {
            return None;
        }
        let slot = shard.find_or_insert(ip_hash, key);
        // Do not use the replica's stick if the log has already returned a newer one to this node,
        // or if this node is moving the stick.
        if let Some(known) = shard.entry(slot)
            && (known.version > seen.version || (known.is_moving && !mutated!(HitsWhileMoving)))
        {
            return None;
        }
        shard.use_entry(slot, seen.into());
        shard.update_placed(slot);
        let entry = shard.entry_mut(slot)?;
        entry.is_movable = false;
        entry.is_renewed_by_lookup |= seen.hints.has_credit();
        entry.is_tolerated |= seen.hints.is_tolerated() && !entry.has_exchanged;
        entry.known_at = entry.known_at.max(applied);
        let visits = if seen.returned {
            Visits::Regular
        } else {
            self.cx.replica.visits(key).unwrap_or(Visits::Connected)
        };
        entry.may_be_unanswered |= !visits.is_answered();
        let before = entry.visits.max(visits);
        entry.visits = self.with_connection(key, before, seen, now);
        if entry.visits != before && visits.is_answered() {
            self.proposer.notify(Op::Returned {
                key: key.to_key(),
                version: seen.version,
            });
        }
        shard.answer(slot, false)
    }

    /// Returns the client's eviction rank after one more connection that begins now. `visits` is
    /// the rank so far.
    fn with_connection(
        &self,
        key: KeyRef<'_>,
        visits: Visits,
        seen: &ReplicaEntry,
        now: NodeTime,
    ) -> Visits {
        if visits == Visits::Regular {
            return visits;
        }
        let (time, version) = (self.cx.lease.latest_time(now), self.cx.replica.version());
        let expiration_ms = self
            .cx
            .replica
            .peek_agreed()
            .expiration_ms_of(key.ip.service());
        visits.connected_again(pause_before(time, seen.expires, expiration_ms, version))
    }

    /// Records that an established connection has closed. `is_exchange` is `true` if the connection
    /// carried data in both directions.
    pub fn close(&self, entry: EntryRef, is_exchange: bool) {
        let activity = self.cx.latest_time();
        let Some(mut shard) = self.records.shard_of(entry) else {
            return;
        };
        let Some(local) = shard.referenced_mut(entry) else {
            return;
        };
        debug_assert!(local.open > 0, "closed more often than established");
        local.open = local.open.saturating_sub(1);
        local.is_unproven = false;
        local.note_activity(activity);
        if local.is_fallback() {
            return shard.remove_if_unused(entry.slot);
        }
        local.has_exchanged |= is_exchange;
        let is_news = is_exchange
            && (std::mem::take(&mut local.is_tolerated) || local.visits < Visits::Twice);
        // After the last connection, report at once in three cases: the exchange is news for the
        // log; the first connection is still unreported, so that one report covers it and frees
        // the record; or the log still counts open connections here, which keeps a full table from
        // evicting the stick.
        let is_urgent = local.open == 0
            && (is_news || local.is_first_use_due || local.is_retained_needlessly());
        if is_news {
            self.reports.report_exchange(&mut shard, entry.slot);
        }
        if is_urgent {
            self.reports.report(&mut shard, entry.slot);
        } else {
            shard.mark_due(entry.slot);
        }
    }

    pub fn standing_of(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        let has_lease = self.cx.has_lease();
        if !has_lease && mutated!(RelaysWithoutLease) {
            return Standing::Valid;
        }
        let agreed = self.cx.replica.peek_agreed();
        if !has_lease || !self.cx.is_registered(&agreed) {
            return Standing::Unknown;
        }
        let shard = self.records.shard_of(entry);
        let seen = match shard.as_ref().and_then(|shard| shard.referenced(entry)) {
            Some((_, local)) if local.is_fallback() => return Standing::Unknown,
            Some((key, local)) => self.cx.newest_view(key.as_ref(), local),
            None => None,
        };
        let Some(seen) = seen.filter(|seen| !seen.removed && agreed.is_usable(seen.group)) else {
            return match self.cx.replica.stick(key) {
                _ if mutated!(RelaysByLostEntries) => Standing::Valid,
                Some(other) if other.group != group => match self.cx.replica.state_of(key) {
                    Some(EntryState::Arriving) => Standing::MovedByOperator,
                    _ => Standing::Moved,
                },
                _ => Standing::Lost,
            };
        };
        // Require a quarter of the stick's lifetime to be left, because in the last quarter a stick
        // may be evicted without asking the nodes. Normally that much is left: a connection starts
        // with at least half of the lifetime, and this node reports the connection within a sixth
        // of it. A retained stick has no expiry, so it passes however far the replica is behind the log.
        // Otherwise hanging disks would pause all open connections.
        let expires = LogTime(seen.expires.0.saturating_sub(in_ms(VALID_FOR)));
        let now = self.cx.runtime.boot_time();
        if seen.asked_at == Index(0)
            && self
                .cx
                .lease
                .may_hit(now, expires, agreed.expiration_ms_of(key.ip.service()) / 2)
        {
            Standing::Valid
        } else {
            Standing::Unknown
        }
    }

    pub fn count_silence(&self, entry: EntryRef, silence: Silence) {
        let activity = self.cx.latest_time();
        let Some(mut shard) = self.records.shard_of(entry) else {
            return;
        };
        let Some(local) = shard.referenced_mut(entry) else {
            return;
        };
        local.note_activity(activity);
        local.count_silence(silence);
        if silence == Silence::Lasts {
            shard.mark_due(entry.slot);
        } else {
            self.reports.report(&mut shard, entry.slot);
        }
    }

    pub fn adopt_entry(&self, used: &UsedEntry, is_open: bool, now: Millis) -> Option<EntryRef> {
        let mut version = Index(used.version);
        // A connection that has moved here from a lone node uses the log's stick of the same group.
        if version == FALLBACK && !self.cx.phase.get().is_starting() {
            let seen = self.cx.replica.stick(used.key());
            version = seen.filter(|it| it.group == used.group)?.version;
        }
        let (mut shard, slot) = self.records.find_or_insert(used.key.as_ref());
        // Refuse the connection if this node already uses a newer version of the stick. That can
        // happen if the connection was taken over from another node.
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
        let serial = shard.entry_mut(slot)?.add_adopted(is_open, now);
        shard.mark_due(slot);
        Some(shard.reference(slot, serial))
    }

    /// Records that a connection to the server is established. Fails if the connection's stick is
    /// no longer valid.
    pub fn establish(&self, entry: EntryRef, at: Millis) -> Result<(), Stale> {
        let now = self.cx.runtime.boot_time();
        let mut shard = self.records.shard_of(entry).ok_or(Stale)?;
        let (key, local) = shard.referenced(entry).ok_or(Stale)?;
        if !self.cx.may_relay(key.as_ref(), local, now) {
            self.lookups.leave(&mut shard, entry);
            return Err(Stale);
        }
        // Report the first established connection soon. Until that report, other nodes
        // cannot route by a new stick, and a UDP client is among the first to be evicted. After a
        // lookup, other nodes could take the client for one whose attempts have all failed.
        let is_first_use =
            local.is_provisional || local.is_unanswered() || local.is_renewed_by_lookup;
        let activity = self.cx.lease.latest_time(now);
        let local = shard.referenced_mut(entry).ok_or(Stale)?;
        local.end_connecting();
        local.is_answered = true;
        local.is_renewed_by_lookup = false;
        local.open += 1;
        local.active_at = local.active_at.max(at);
        local.note_activity(activity);
        local.is_unproven |= std::mem::take(&mut local.is_provisional);
        local.is_first_use_due |= is_first_use;
        shard.mark_due(entry.slot);
        if is_first_use {
            shard.update_placed(entry.slot);
            shard.first_uses.push(entry.slot);
        }
        Ok(())
    }
}
