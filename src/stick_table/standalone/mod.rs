//! The stick table of a standalone node. It makes every routing decision locally and at once.
//!
//! The life of a stick, by source file:
//!
//! 1. `mod.rs`: a connection is routed. A new client gets a stick, and the balancer chooses its
//!    group.
//! 2. `shard.rs`: the stick's connections open and close (also `entry.rs`, `lists.rs`,
//!    `services.rs`).
//! 3. `expiry.rs`: the stick expires, or is evicted from a full table. In `operators.rs`, an
//!    operator removes or replaces it.
//! 4. `save/` and `journal_queue.rs` write the stick to disk, and `restore.rs` brings it back after
//!    a restart. `handover.rs` copies it during an upgrade.
//!
//! Each shard has a mutex. It is held for one operation on one stick, or on at most
//! [`SLOTS_PER_LOCK`](crate::stick_table::store::SLOTS_PER_LOCK) sticks. No thread locks two shards
//! at once.

pub(super) mod entry;
mod expiry;
mod fallback;
mod handover;
mod journal_queue;
pub(super) mod lists;
mod operators;
pub(crate) mod restore;
pub mod save;
mod services;
pub(super) mod shard;

use std::ops::DerefMut;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use crossbeam_utils::CachePadded;

use crate::config::{Balance, ProcessSettings, StickTableFull};
use crate::groups::{Group, GroupRegistry, Groups, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

use super::balance::Balancer;
use super::candidates::{awaits_first_checks, kept_group};
use super::counts::{Counts, GroupCounts};
use super::listing::{ListedEntry, Moment, Shard as _, Sharded};
use super::route::HangUpEffect;
use super::store::{KeyHasher, SHARDS, StoredEntry, shard_of};
use super::{
    Client, ClientIp, EntryRef, Expirations, HangUp, KeyRef, Refusal, RouteRequest, Silence, Stale,
    Standing, UsedEntry, Visits,
};
use crate::stick_table::history::Cause;
use crate::stick_table::{Assignment, Route, StickTable};
use crate::util::locks::Lock;
use entry::{EntryState, Flags};
pub(super) use fallback::Use;
pub use handover::TableCopy;
use journal_queue::JournalSignal;
pub use restore::Remaining;
use services::Summaries;
use shard::Shard;

/// The settings of a stick table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// How long a stick lives after its client's last activity.
    pub expirations: Expirations,
    /// Maximum number of sticks in the table. Sticks of UDP clients that no server has answered may
    /// exceed it.
    pub max_entries: usize,
    /// Whether a full table evicts a stick for a new client, or refuses that client. Even when set
    /// to refuse, the table evicts from a service that has more sticks than the client's service.
    pub full: StickTableFull,
    /// The policy that chooses the group for every new client, in place of its service's `balance`.
    pub forced_balance: Option<Balance>,
}

impl From<&ProcessSettings> for Settings {
    fn from(config: &ProcessSettings) -> Settings {
        Settings {
            expirations: config.into(),
            max_entries: config.stick_table_max_entries,
            full: config.stick_table_full,
            forced_balance: None,
        }
    }
}

/// The stick table of a standalone node.
#[derive(Debug)]
pub struct Table {
    pub(super) shards: Box<[CachePadded<ShardCell>]>,
    /// The most recently applied settings. Each shard has its own copy.
    settings: Mutex<Settings>,
    pub(super) summaries: Arc<Summaries>,
    /// Number of sticks, except those of UDP clients that no server has answered. Sticks that are
    /// about to be inserted are included.
    answered: AtomicUsize,
    /// Number of sticks of UDP clients that no server has answered, including sticks about to be
    /// inserted.
    unanswered: AtomicUsize,
    group_counts: GroupCounts,
    hasher: KeyHasher,
    journal_signal: JournalSignal,
    balancer: Balancer,
    /// The time at which [`Table::stop_ageing`] was called.
    ageing_stopped_at: OnceLock<Millis>,
}

#[derive(Debug)]
pub(super) struct ShardCell(Mutex<Shard>);

type LockedShard<'t> = MutexGuard<'t, Shard>;

impl ShardCell {
    pub fn lock(&self) -> LockedShard<'_> {
        self.0.locked()
    }
}

impl Sharded for Table {
    type Shard = Shard;

    fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    fn lock(&self, shard: usize) -> impl DerefMut<Target = Shard> {
        self.shards[shard].lock()
    }

    fn moment(&self, now: Millis) -> Moment {
        Moment {
            now: self.aged_until(now),
            expirations: self.expirations(),
        }
    }
}

impl Table {
    /// Creates an empty table, which counts each group's sticks in `registry`.
    pub fn new(settings: Settings, registry: Arc<GroupRegistry>) -> Table {
        let hasher = KeyHasher::default();
        let summaries = Arc::<Summaries>::default();
        let cell = |number| {
            let shard = Shard::new(
                number,
                hasher.clone(),
                settings.clone(),
                Arc::clone(&summaries),
            );
            CachePadded::new(ShardCell(Mutex::new(shard)))
        };
        Table {
            shards: (0..SHARDS as u32).map(cell).collect(),
            settings: Mutex::new(settings),
            summaries,
            answered: AtomicUsize::new(0),
            unanswered: AtomicUsize::new(0),
            group_counts: GroupCounts::new(registry),
            hasher,
            journal_signal: JournalSignal::default(),
            balancer: Balancer::default(),
            ageing_stopped_at: OnceLock::new(),
        }
    }

    /// Applies new settings. The new `expiration` also applies to existing sticks, counted from
    /// their last activity. Lowering `max_entries` does not remove the surplus sticks, except those
    /// of UDP clients that no server has answered.
    pub fn apply(&self, settings: Settings) {
        let mut current = self.settings.locked();
        for cell in &self.shards {
            cell.lock().apply(settings.clone());
        }
        *current = settings;
        self.summaries.forget_unused();
    }

    /// Returns the table's current settings.
    pub fn settings(&self) -> Settings {
        self.settings.locked().clone()
    }

    pub(super) fn expirations(&self) -> Expirations {
        self.settings.locked().expirations.clone()
    }

    /// Returns the number of sticks, including expired sticks that were not removed yet.
    pub fn entries(&self) -> u64 {
        (self.answered.load(Ordering::Relaxed) + self.unanswered.load(Ordering::Relaxed)) as u64
    }

    /// Returns the counter, `answered` or `unanswered`, that includes sticks of this eviction rank.
    fn count_of(&self, visits: Visits) -> &AtomicUsize {
        if visits.is_answered() {
            &self.answered
        } else {
            &self.unanswered
        }
    }

    /// Runs `change`, which may alter the eviction rank of the stick in `slot`, and updates the
    /// counters `answered` and `unanswered` to match. Returns `true` if the stick has left the rank
    /// `Visits::Unanswered`, which means that a server has answered the client for the first time.
    fn recount(&self, shard: &mut Shard, slot: u32, change: impl FnOnce(&mut Shard)) -> bool {
        let before = shard.store[slot].visits;
        change(shard);
        let after = shard.store[slot].visits;
        if before.is_answered() == after.is_answered() {
            return false;
        }
        let service = shard.store[slot].ip.service();
        shard.services.count(service, after);
        shard.services.uncount(service, before);
        self.count_of(before).fetch_sub(1, Ordering::Relaxed);
        self.count_of(after).fetch_add(1, Ordering::Relaxed);
        after.is_answered()
    }

    /// Unlocks a shard, and wakes the save thread if the shard has sticks queued for the journal.
    fn unlock_and_wake_saver(&self, shard: LockedShard<'_>) {
        let is_queued = !shard.journal_queue.is_empty();
        drop(shard);
        if is_queued {
            self.journal_signal.notify();
        }
    }

    /// Returns the table's counters, summed over all shards.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts {
            entries: self.entries(),
            ..Counts::default()
        };
        for cell in &self.shards {
            counts.add_events(cell.lock().counts);
        }
        counts
    }

    /// Locks the shard that `entry` refers to. Returns `None` if the table has no shard with that
    /// number.
    fn shard_of(&self, entry: EntryRef) -> Option<LockedShard<'_>> {
        Some(self.shards.get(entry.shard as usize)?.lock())
    }

    /// Locks the shard that has the sticks of `ip`, and returns it with the hash of `ip`.
    fn lock_address(&self, ip: ClientIp) -> (LockedShard<'_>, u64) {
        let ip_hash = self.hasher.ip(ip);
        (self.shards[shard_of(ip_hash)].lock(), ip_hash)
    }

    /// Returns the storage slot of the stick that applies to the request's client. The stick may
    /// have expired.
    fn find(
        &self,
        shard: &Shard,
        ip_hash: u64,
        request: &RouteRequest<'_>,
        now: Millis,
    ) -> Option<u32> {
        match request.client {
            Client::Key(key) => shard.store.find(ip_hash, key),
            Client::LatestOf(ip) => shard
                .latest(ip_hash, ip, |entry| {
                    entry.is_valid(now, &shard.settings.expirations)
                        && usable(request.groups, entry.group).is_some()
                })
                .or_else(|| shard.store.find(ip_hash, KeyRef { ip, slice: None })),
        }
    }

    /// Chooses the group for a client that needs a new assignment.
    fn choose<'g>(
        &self,
        shard: &Shard,
        request: &RouteRequest<'g>,
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        let (balance, at) = (
            shard.settings.forced_balance,
            (request.port, request.slot_in),
        );
        self.balancer
            .choose_with(balance, request.groups, at, key, now)
    }

    /// Routes a connection by the existing stick in `slot`. The stick first gets a new group if it
    /// has expired, if its group is unusable, or if the client should move to a better group.
    fn route_known(
        &self,
        shard: &mut Shard,
        slot: u32,
        request: &RouteRequest<'_>,
        now: Millis,
    ) -> Route {
        let entry = &shard.store[slot];
        let is_valid = entry.is_valid(now, &shard.settings.expirations);
        let may_move =
            matches!(request.client, Client::Key(_)) && entry.state == EntryState::Active;
        let (client, state) = ((request.port, entry.key()), (entry.open == 0, may_move));
        if is_valid && let Some(group) = kept_group(request.groups, entry.group, client, state, now)
        {
            if !group.serves(request.port) {
                return refuse(shard, Refusal::NoTarget);
            }
            shard.join(slot);
            shard.counts.hits += 1;
            return Route::Group(assignment(shard, slot, group, false));
        }
        let key = entry.key();
        let Some(group) = self.choose(shard, request, key, now) else {
            return no_group(shard, request);
        };
        entry.note_left(match usable(request.groups, entry.group) {
            _ if !is_valid => Cause::Expired,
            Some(_) => Cause::Outranked,
            None => Cause::GroupOut,
        });
        self.reassign(shard, slot, group, request.port, now);
        shard.note_routed(slot);
        if is_valid {
            shard.counts.reassignments += 1;
        } else {
            shard.counts.expiries += 1;
            shard.counts.assignments += 1;
        }
        Route::Group(assignment(shard, slot, group, true))
    }

    fn reassign(&self, shard: &mut Shard, slot: u32, group: &Group, port: Port, now: Millis) {
        let before = shard.store[slot].group;
        self.recount(shard, slot, |shard| {
            shard.reassign(slot, group.stick_id, Visits::first_at(port), now);
        });
        self.group_counts.subtract(before, 1);
        group.counters.sticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Chooses another group for a connection that could not use its assigned group. Returns `None`
    /// if the client must keep its group or no other group is left. Set `is_server_fault` if the
    /// connect to the server failed.
    fn choose_other_group(
        &self,
        request: &RouteRequest<'_>,
        failed: Assignment,
        tried: &[StickId],
        is_server_fault: bool,
    ) -> Option<Assignment> {
        let mut shard = self.shard_of(failed.stick)?;
        let now = shard.advance(request.now);
        let is_dead = is_server_fault
            && request
                .groups
                .by_stick_id(failed.group)
                .is_some_and(|it| it.state().is_out_by_checks());
        let Some(slot) = shard.current(failed.stick) else {
            return match is_dead {
                true => self.join_moved_stick(&mut shard, request, tried, now),
                false => None,
            };
        };
        let entry = &shard.store[slot];
        let is_provisional = entry.is_provisional();
        let is_its_own = failed.created && entry.state == EntryState::Provisional;
        // After a server failure, move an existing stick only if the client has no open connection.
        // An open connection shows that the server still works for this client.
        let has_lost_its_server = is_dead && entry.open == 0;
        if is_its_own || has_lost_its_server {
            let (balance, key) = (shard.settings.forced_balance, entry.key());
            let next = self
                .balancer
                .choose(balance, request.groups, request.port, key, tried, now);
            if let Some(group) = next {
                entry.note_left(Cause::ServerDead);
                self.reassign(&mut shard, slot, group, request.port, now);
                match is_provisional {
                    true => shard.counts.moves += 1,
                    false => shard.counts.reassignments += 1,
                }
                return Some(assignment(&shard, slot, group, true));
            }
        }
        if shard.give_up(slot) {
            self.discard(&mut shard, slot);
        }
        None
    }

    /// Routes a connection to the group that its client's stick has now. This is used when another
    /// connection of the same client found the server dead first and has already moved the stick.
    fn join_moved_stick(
        &self,
        shard: &mut Shard,
        request: &RouteRequest<'_>,
        tried: &[StickId],
        now: Millis,
    ) -> Option<Assignment> {
        let ip_hash = self.hasher.ip(request.client.new_key().ip);
        let slot = self.find(shard, ip_hash, request, now)?;
        let entry = &shard.store[slot];
        let group = usable(request.groups, entry.group)
            .filter(|group| group.serves(request.port) && !tried.contains(&group.stick_id))?;
        if !entry.is_valid(now, &shard.settings.expirations) {
            return None;
        }
        shard.join(slot);
        shard.counts.hits += 1;
        Some(assignment(shard, slot, group, false))
    }

    /// Records that an established connection has ended. Set `is_exchange` if the connection
    /// carried data in both directions.
    pub(super) fn close(&self, entry: EntryRef, is_exchange: bool, now: Millis) {
        let Some(mut shard) = self.shard_of(entry) else {
            return;
        };
        let now = shard.advance(now);
        if let Some(slot) = shard.current(entry) {
            if is_exchange {
                shard.note_exchange(slot);
            }
            shard.close(slot, now);
            self.unlock_and_wake_saver(shard);
        }
    }

    /// Removes the stick in `slot`, and decrements the table's and the group's number of sticks.
    fn discard(&self, shard: &mut Shard, slot: u32) {
        if shard.store[slot].state == EntryState::Lapsed {
            shard.counts.expiries += 1;
            shard.store[slot].note_left(Cause::Expired);
        }
        let entry = shard.remove(slot);
        self.count_of(entry.visits).fetch_sub(1, Ordering::Relaxed);
        self.group_counts.subtract(entry.group, 1);
    }
}

impl StickTable for Table {
    fn route(&self, request: &RouteRequest<'_>) -> Route {
        let key = request.client.new_key();
        let ip_hash = self.hasher.ip(key.ip);
        let cell = &self.shards[shard_of(ip_hash)];
        let mut shard = cell.lock();
        let now = shard.advance(request.now);
        if let Some(slot) = self.find(&shard, ip_hash, request, now) {
            return self.route_known(&mut shard, slot, request, now);
        }
        let Some(group) = self.choose(&shard, request, key, now) else {
            return no_group(&mut shard, request);
        };
        let visits = Visits::first_at(request.port);
        if !self.reserve(visits, shard.settings.max_entries) {
            let settings = shard.settings.clone();
            drop(shard); // unlock first, because `make_room` locks other shards
            let has_room = self.make_room(key.ip.service(), visits, now, &settings);
            shard = cell.lock();
            let now = shard.advance(now);
            if let Some(slot) = self.find(&shard, ip_hash, request, now) {
                if has_room {
                    self.count_of(visits).fetch_sub(1, Ordering::Relaxed);
                }
                return self.route_known(&mut shard, slot, request, now);
            }
            if !has_room {
                return refuse(&mut shard, Refusal::TableFull);
            }
        }
        let slot = shard.insert(ip_hash, key, group.stick_id, visits, now);
        shard.store[slot].flags.set(Flags::UNPROVEN, true);
        shard.counts.assignments += 1;
        group.counters.sticks.fetch_add(1, Ordering::Relaxed);
        Route::Group(assignment(&shard, slot, group, true))
    }

    fn knows_address(&self, ip: ClientIp) -> bool {
        self.key_of(Client::LatestOf(ip)).is_some()
    }

    fn still_holds(&self, entry: EntryRef, groups: &Groups, _: Millis) -> bool {
        self.shard_of(entry).is_some_and(|shard| {
            let slot = shard.current(entry);
            slot.is_some_and(|slot| usable(groups, shard.store[slot].group).is_some())
        })
    }

    fn prolong(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.shard_of(entry).is_some_and(|mut shard| {
            let now = shard.advance(now);
            let slot = shard.current(entry);
            let slot = slot.filter(|&slot| usable(groups, shard.store[slot].group).is_some());
            slot.map(|slot| shard.prolong(slot, now)).is_some()
        })
    }

    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        let Some(mut shard) = self.shard_of(entry) else {
            return false;
        };
        let now = shard.advance(now);
        let slot = shard.current(entry);
        let Some(slot) = slot.filter(|&slot| usable(groups, shard.store[slot].group).is_some())
        else {
            return false;
        };
        self.recount(&mut shard, slot, |shard| shard.note_unanswered(slot, now));
        self.unlock_and_wake_saver(shard);
        true
    }

    fn is_movable(&self, assignment: Assignment) -> bool {
        assignment.created
            && self.shard_of(assignment.stick).is_some_and(|shard| {
                let slot = shard.current(assignment.stick);
                slot.is_some_and(|slot| shard.store[slot].state == EntryState::Provisional)
            })
    }

    fn is_served(&self, group: StickId, groups: &Groups) -> bool {
        usable(groups, group).is_some()
    }

    fn established(&self, entry: EntryRef, groups: &Groups, now: Millis) -> Result<(), Stale> {
        let mut shard = self.shard_of(entry).ok_or(Stale)?;
        let now = shard.advance(now);
        let slot = shard.current(entry).ok_or(Stale)?;
        if usable(groups, shard.store[slot].group).is_none() {
            if shard.give_up(slot) {
                self.discard(&mut shard, slot);
            }
            return Err(Stale);
        }
        let is_first_answer = self.recount(&mut shard, slot, |shard| shard.open(slot, now));
        let service = shard.store[slot].ip.service();
        let settings = is_first_answer.then(|| shard.settings.clone());
        self.unlock_and_wake_saver(shard);
        if let Some(settings) = settings {
            self.make_room_for_answered(service, now, &settings);
        }
        Ok(())
    }

    fn connect_failed(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[StickId],
    ) -> Route {
        moved(self.choose_other_group(request, assignment, tried, true))
    }

    fn cannot_serve(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[StickId],
    ) -> Route {
        moved(self.choose_other_group(request, assignment, tried, false))
    }

    fn share_activity(&self, entry: EntryRef, at: Millis) -> Millis {
        let latest = self.shard_of(entry).and_then(|mut shard| {
            let slot = shard.current(entry)?;
            let entry = &mut shard.store[slot];
            // Update `last_activity` only while connections are open. Otherwise the stick may be on
            // an idle list, which is sorted by that time.
            if entry.open > 0 {
                entry.last_activity = entry.last_activity.max(at);
            }
            Some(entry.last_activity)
        });
        latest.unwrap_or(at)
    }

    fn standing(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        let ip_hash = self.hasher.ip(key.ip);
        let at = shard_of(ip_hash);
        let shard = self.shards[at].lock();
        match shard.store.find(ip_hash, key) {
            _ if entry.shard as usize == at && shard.current(entry).is_some() => Standing::Valid,
            Some(slot) if shard.store[slot].group != group => Standing::Moved,
            _ => Standing::Lost,
        }
    }

    fn note_silence(&self, entry: EntryRef, silence: Silence, now: Millis) {
        if let Some(mut shard) = self.shard_of(entry)
            && let Some(slot) = shard.current(entry)
        {
            let now = shard.advance(now);
            self.recount(&mut shard, slot, |shard| {
                shard.note_silence(slot, silence, now)
            });
        }
    }

    fn describe(&self, entry: EntryRef) -> Option<UsedEntry> {
        self.describe_entry(entry)
    }

    fn adopt(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef {
        self.adopt_entry(used, is_open, now)
    }

    fn abandoned(&self, entry: EntryRef, now: Millis) {
        let Some(mut shard) = self.shard_of(entry) else {
            return;
        };
        shard.advance(now);
        if let Some(slot) = shard.current(entry)
            && shard.give_up(slot)
        {
            self.discard(&mut shard, slot);
        }
    }

    fn hung_up(&self, entry: EntryRef, hang_up: HangUp, now: Millis) -> bool {
        let Some(mut shard) = self.shard_of(entry) else {
            return false;
        };
        let Some(slot) = shard.current(entry) else {
            return false;
        };
        let flags = &mut shard.store[slot].flags;
        match hang_up.effect(flags.has(Flags::UNPROVEN), || flags.has(Flags::TOLERATED)) {
            HangUpEffect::Keep => return false,
            HangUpEffect::Tolerate => {
                flags.set(Flags::TOLERATED, true);
                return false;
            }
            HangUpEffect::GiveUp => {}
        }
        let (now, stick) = (shard.advance(now), &shard.store[slot]);
        if stick.open + stick.connecting == 1 {
            stick.note_left(Cause::HungUp);
            self.discard(&mut shard, slot);
        } else {
            shard.close(slot, now);
            shard.store[slot].flags.set(Flags::UNPROVEN, true);
        }
        true
    }

    fn closed(&self, entry: EntryRef, now: Millis) {
        self.close(entry, true, now);
    }

    fn closed_empty(&self, entry: EntryRef, now: Millis) {
        self.close(entry, false, now);
    }
}

/// Returns the group that sticks refer to by `id`, unless that group was removed or is Disabled.
fn usable(groups: &Groups, id: StickId) -> Option<&Group> {
    let group = groups.by_stick_id(id);
    group.filter(|group| group.status().is_usable())
}

fn assignment(shard: &Shard, slot: u32, group: &Group, created: bool) -> Assignment {
    Assignment {
        group: group.stick_id,
        stick: shard.entry_ref(slot),
        created,
    }
}

/// Converts the outcome of a failed connect to a route: the newly assigned group, or the refusal
/// `ConnectFailed` if there is none.
fn moved(to: Option<Assignment>) -> Route {
    to.map_or(Route::Refuse(Refusal::ConnectFailed), Route::Group)
}

/// Returns the refusal `NoGroup`. It is counted in `refusals` unless the connection will wait for
/// the first health check results.
fn no_group(shard: &mut Shard, request: &RouteRequest<'_>) -> Route {
    shard.counts.refusals += u64::from(!awaits_first_checks(
        request.groups,
        request.port,
        request.client.new_key(),
    ));
    Route::Refuse(Refusal::NoGroup)
}

fn refuse(shard: &mut Shard, reason: Refusal) -> Route {
    shard.counts.refusals += 1;
    Route::Refuse(reason)
}
