//! Routes and tracks connections while the node serves without a leader.
//!
//! Connections refer to this node's per-key records, as they do with a leader. A record passes each
//! connection event on to its stick in the fallback table, so the record and the table count the
//! same connections. Open connections therefore need no change when the node loses or regains the
//! leader.

use tcpffee_raft::ids::LogTime;

use super::Fallback;
use crate::groups::{Groups, StickId};
use crate::stick_table::listing::Sharded;
use crate::stick_table::replicated::node::records::{FALLBACK, LocalEntry, Retention, Shard};
use crate::stick_table::replicated::node::stats::count;
use crate::stick_table::standalone::Use;
use crate::stick_table::{Assignment, Route, StickTable};
use crate::stick_table::{
    Client, EntryRef, ImportedStick, KeyRef, NotImported, Refusal, RouteRequest, Silence, Stale,
    Standing, Table, UsedEntry, Visits,
};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

impl Fallback {
    /// Routes a new connection by the fallback table. If the replica has a valid stick for the
    /// client, copies that stick into the fallback table first.
    ///
    /// Returns `None` if the connection `may_wait`, and only a refill of the replica can show whether
    /// the client is known.
    pub(in super::super) fn route_alone(
        &self,
        request: &RouteRequest<'_>,
        may_wait: bool,
    ) -> Option<Route> {
        let (table, replica, key) = (&self.table, &self.cx.replica, request.client.new_key());
        let (ip_hash, mut shard) = self.records.lock_shard(key);
        let read_replica = || {
            let latest = match request.client {
                Client::LatestOf(ip) if !table.has_slices(ip) => replica.latest_stick(ip),
                _ => None,
            };
            (latest, replica.stick(key))
        };
        let waits = || may_wait && table.key_of(request.client).is_none();
        let (latest, exact) = match replica.refills.read_whole(read_replica) {
            Some(sticks) => sticks,
            None if waits() && !mutated!(ServesDuringRefill) => return None,
            None => read_replica(),
        };
        let latest = latest.iter().map(|(key, seen)| (key.as_ref(), Some(*seen)));
        for (key, seen) in latest.chain([(key, exact)]) {
            if let Some(slot) = shard.find(ip_hash, key) {
                self.link(&mut shard, slot, request.now);
            }
            let known = seen.and_then(|seen| self.replace_seen(&mut shard, key, seen));
            if let Some((group, visits)) = known {
                table.add_known(key, group, visits, request.now);
                if seen.is_some_and(|it| it.hints.is_tolerated()) {
                    table.mark_as_tolerated(key);
                }
            }
        }
        // Ignore any group in which the connection has already reserved room under
        // `max_connections`, so that all nodes without a leader choose the same group.
        let route = table.route(&RouteRequest {
            slot_in: None,
            ..*request
        });
        match route {
            Route::Group(own) if own.created => count(&self.cx.counters.alone),
            Route::Group(_) => count(&self.cx.counters.hits),
            Route::Refuse(_) | Route::Wait => {}
        }
        Some(self.record_route(&mut shard, route))
    }

    /// Takes a `route` from the fallback table, and counts the connection in this node's record for
    /// the client. Returns the same route, but with a reference to that record instead of the
    /// table's stick.
    fn record_route(&self, shard: &mut Shard, route: Route) -> Route {
        let Route::Group(own) = route else {
            return route;
        };
        let answer = self.table.describe(own.stick).and_then(|used| {
            let slot = shard.find_or_insert(shard.hash_of(used.key.ip), used.key.as_ref());
            if shard.entry(slot).is_none_or(|it| it.own != own.stick) {
                shard.assign(slot, used.group, FALLBACK, LogTime(0))?.own = own.stick;
            }
            shard.answer(slot, own.created)
        });
        answer.map_or(Route::Refuse(Refusal::NoGroup), Route::Group)
    }

    /// Moves the stick of the record in `slot` into the fallback table, with its connections. Does
    /// nothing if the log has replaced or removed the stick, if a move of the stick is in flight,
    /// or if the fallback table has another group for the client.
    pub(super) fn link(&self, shard: &mut Shard, slot: u32, now: Millis) {
        let record = shard.record(slot);
        let Some((key, entry)) = record.and_then(|it| Some((&it.key, it.entry.as_ref()?))) else {
            return;
        };
        let is_current = || {
            let seen = self.cx.newest_view(key.as_ref(), entry);
            seen.is_some_and(|seen| !seen.removed) && !entry.is_moving
        };
        if entry.own != EntryRef::STALE || !(entry.is_fallback() || is_current()) {
            return;
        }
        let (table, mut used) = (&self.table, entry.describe(key));
        let key = used.key.as_ref();
        if table.get(key, now).is_some_and(|it| it.group != used.group) {
            return;
        }
        if self.absence().is_some()
            && let Some((_, visits)) = self.replace(shard, key)
        {
            used.visits = used.visits.max(visits);
        }
        if !used.is_provisional {
            table.add_known(key, used.group, used.visits, now);
        }
        if let Some(entry) = shard.entry_mut(slot) {
            entry.count_in(table, &used, now);
            if std::mem::take(&mut entry.is_tolerated) {
                table.mark_as_tolerated(key);
            }
        }
    }

    /// Counts a connection that has moved here from another node. Returns `None` if this node has
    /// given the client another group.
    pub(in super::super) fn adopt_alone(
        &self,
        used: &UsedEntry,
        is_open: bool,
        now: Millis,
    ) -> Option<EntryRef> {
        let known = self.with_own_entry(used.key(), |now| self.table.get(used.key(), now));
        if known.is_some_and(|it| it.group != used.group) {
            return None;
        }
        let (mut shard, slot) = self.records.find_or_insert(used.key());
        let own = self.table.adopt(used, is_open, now);
        if shard.entry(slot).is_none_or(|it| it.own != own) {
            shard.assign(slot, used.group, FALLBACK, LogTime(0))?.own = own;
        }
        let serial = shard.entry_mut(slot)?.add_adopted(is_open, now);
        Some(shard.reference(slot, serial))
    }

    /// Calls `pass_on` with the fallback table and the connection's stick, and returns the result.
    /// Returns `None` if the connection does not use the fallback table.
    pub(in super::super) fn with_own<T>(
        &self,
        stick: EntryRef,
        now: Millis,
        pass_on: impl FnOnce(&Table, &mut LocalEntry) -> T,
    ) -> Option<T> {
        // In normal operation no record uses the fallback table, so return without locking a shard.
        if !self.may_be_absent() && !mutated!(SkipsTheLog) {
            return None;
        }
        let mut shard = self.records.shard_of(stick)?;
        if self.cx.uses_fallback() && shard.referenced(stick).is_some() {
            self.link(&mut shard, stick.slot, now);
        }
        let entry = shard.referenced_mut(stick).filter(|it| it.is_fallback())?;
        let result = pass_on(&self.table, entry);
        shard.remove_if_unused(stick.slot);
        Some(result)
    }

    /// Uses the fallback table to find another group for a connection that could not use its group.
    /// Returns `None` if the log is responsible for the connection's stick.
    pub(in super::super) fn reassign_alone(
        &self,
        ask: &RouteRequest<'_>,
        failed: Assignment,
        tried: &[StickId],
        refused: bool,
    ) -> Option<Route> {
        let mut shard = self.records.shard_of(failed.stick)?;
        let slot = failed.stick.slot;
        let is_alone = self.cx.uses_fallback();
        if is_alone && shard.referenced(failed.stick).is_some() {
            self.link(&mut shard, slot, ask.now);
        }
        let stick = match shard.referenced_mut(failed.stick) {
            Some(entry) if entry.is_fallback() => {
                entry.end_connecting();
                entry.own
            }
            None if is_alone => self.table.stale_entry_of(ask.client),
            _ => return None,
        };
        let (table, own) = (&self.table, Assignment { stick, ..failed });
        let route = if refused {
            table.connect_failed(ask, own, tried)
        } else {
            table.cannot_serve(ask, own, tried)
        };
        if !failed.created && matches!(route, Route::Group(it) if it.created) {
            self.note_change(ask.client.new_key());
        }
        let route = self.record_route(&mut shard, route);
        shard.remove_if_unused(slot);
        Some(route)
    }

    /// Checks an open connection to `group` while the node has no leader. Returns `Moved` if the
    /// fallback table has given the client another group, and otherwise `Unknown`. It never returns
    /// `Valid`, because the rest of the cluster may have given the client another group.
    pub(in super::super) fn standing_alone(&self, key: KeyRef<'_>, group: StickId) -> Standing {
        match self.table.standing(EntryRef::STALE, key, group) {
            Standing::Moved => Standing::Moved,
            _ => Standing::Unknown,
        }
    }

    /// Calls [`Table::fail_over`] on the fallback table, for a node without a leader.
    pub(in super::super) fn fail_over_alone(
        &self,
        key: KeyRef<'_>,
        groups: (StickId, StickId),
        is_disabled: bool,
    ) {
        self.change_own_entry(key, |_, now| {
            self.table.fail_over(key, groups, is_disabled, now);
            self.failovers
                .locked()
                .insert(key.to_key(), (groups.1, now));
        });
    }

    /// Returns whether only this node's own health checks have given the stick its group, and no client
    /// has used the stick since. A broken link of this node may be the whole cause.
    pub(super) fn is_unused_failover(&self, used: &Use) -> bool {
        let failover = self.failovers.locked().get(&used.key).copied();
        failover.is_some_and(|(to, at)| to == used.group && used.active_at <= at)
    }

    /// Calls [`Table::place`] on the fallback table, for a node without a leader. Returns `false`
    /// if the client is new and the table is full.
    pub fn place_alone(&self, key: KeyRef<'_>, group: StickId) -> bool {
        self.change_own_entry(key, |_, now| self.table.place(key, group, now))
    }

    /// Calls [`Table::import`] on the fallback table, for a node without a leader. A change of group
    /// counts as activity, as in `sticks move`, so that the stick is newer than all its copies.
    pub(in super::super) fn import_alone(&self, stick: &ImportedStick) -> Result<(), NotImported> {
        let (key, mut stick) = (stick.key.as_ref(), stick.clone());
        self.change_own_entry(key, |group, now| {
            if group.is_some_and(|it| it != stick.group) && !mutated!(TrustsCopies) {
                stick.left_ms = u64::MAX;
            }
            self.table.import(&stick, now)
        })
    }

    /// Calls `change` with the client's group and the current time, and records a change of that group.
    pub(super) fn change_own_entry<T>(
        &self,
        key: KeyRef<'_>,
        change: impl FnOnce(Option<StickId>, Millis) -> T,
    ) -> T {
        self.with_own_entry(key, |now| {
            let group = || self.table.get(key, now).map(|it| it.group);
            let before = group();
            let result = change(before, now);
            if before.is_some() && group() != before {
                self.note_change(key);
            }
            result
        })
    }

    /// Moves the client's stick and connections, if it has any, into the table that this node uses
    /// without a leader. Then calls `change` with the current time.
    fn with_own_entry<T>(&self, key: KeyRef<'_>, change: impl FnOnce(Millis) -> T) -> T {
        let now = self.cx.runtime.running_time();
        let (ip_hash, mut shard) = self.records.lock_shard(key);
        if let Some(slot) = shard.find(ip_hash, key) {
            self.link(&mut shard, slot, now);
        }
        if let Some((known, visits)) = self.replace(&mut shard, key) {
            self.table.add_known(key, known, visits, now);
        }
        change(now)
    }
}

/// Methods that count a connection's events both in this record and in the fallback table.
impl LocalEntry {
    fn count_in(&mut self, table: &Table, used: &UsedEntry, now: Millis) {
        for number in 0..self.open + self.connecting {
            self.own = table.adopt(used, number < self.open, now);
        }
        self.version = FALLBACK;
        self.retention = Retention::No;
        (self.activity, self.sent, self.acknowledged) = Default::default();
        self.is_provisional = false;
        self.may_be_unanswered = used.visits == Visits::Unanswered;
    }

    pub(in super::super) fn establish_in(
        &mut self,
        table: &Table,
        groups: &Groups,
        now: Millis,
    ) -> Result<(), Stale> {
        self.end_connecting();
        table.established(self.own, groups, now)?;
        self.open += 1;
        self.is_answered = true;
        Ok(())
    }

    pub(in super::super) fn abandon_in(&mut self, table: &Table, now: Millis) {
        self.end_connecting();
        table.abandoned(self.own, now);
    }

    pub(in super::super) fn close_in(&mut self, table: &Table, is_exchange: bool, now: Millis) {
        self.open = self.open.saturating_sub(1);
        table.close(self.own, is_exchange, now);
    }

    pub(in super::super) fn note_silence_in(&mut self, table: &Table, what: Silence, now: Millis) {
        self.count_silence(what);
        table.note_silence(self.own, what, now);
    }
}
