//! Serves clients while no leader answers, if `no_quorum = "assign"`.
//!
//! The node then serves *alone*, from its *fallback table*, which is a standalone [`Table`]. An
//! *absence* lasts from that moment until the log has all clients of the fallback table.
//!
//! The fallback table contains only the clients that were in use during the absence. A client that
//! has a stick in the replica is copied into the fallback table at its first connection, or at once
//! if it has open connections.
//!
//! Log time does not advance without a leader, so the replica's sticks would never expire. Instead
//! they stay valid for one `expiration`, like the sticks of a saved table after a crash. After that
//! they have *lapsed*. Each service lapses after its own `expiration`. That time does not count
//! while the replica follows a log in which other nodes renew the sticks.
//!
//! In a pair, a client can change servers twice. If the standby loses both the active node and one
//! server for about a minute, it gives that server's clients another server. They move back after
//! the absence, because their old connections are still open on the active node.
//!
//! During an absence, a crash, restart or upgrade can undo a `tcpffee sticks` command, and another
//! node can restore a removed stick. An upgrade or a change in DNS can also move clients.

mod claims; // adds the fallback table's clients to the log when a leader is back
mod conflicts; // asks other nodes whether they still serve a client that this node has moved
mod copies; // exchanges sticks with other nodes, and keeps old copies from undoing changes
mod listing; // lists the replica and the fallback table as one table
mod retentions; // releases old retentions that keep clients at a dead server
mod routing; // routes and tracks connections by the fallback table
mod unapplied; // finds new clients in log entries that are not applied yet

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tcpffee_raft::ids::{Index, LogTime};

use super::Phase;
use super::context::Context;
use super::records::{Records, Shard};
use crate::config::{Balance, ProcessSettings, StickTableFull};
use crate::groups::StickId;
use crate::stick_table::listing::{Shard as _, Sharded};
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::replicated::replica::{Replica, ReplicaEntry};
use crate::stick_table::standalone::Use;
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::store::{SLOTS_PER_LOCK, StoredEntry};
use crate::stick_table::{
    Client, ClientIp, Cursor, Expirations, Key, KeyRef, Settings, Table, Visits,
};
use crate::util::clock::{Millis, in_ms};
use crate::util::locks::Lock;

pub(super) use claims::{ClaimProgress, Claims};

/// The number of sticks that one tick examines in a pass through the replica or the fallback table.
const PER_TICK: usize = 2_048;

/// A period in which this node serves clients without a leader, with the state of the log at its
/// start. It is saved to disk beside the fallback table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Absence {
    /// The serial (sequence number) that the log's next new stick would have got when the node lost
    /// the leader.
    serial: u64,
    log_time_ms: u64,
    /// Whether the node has been without a leader for the longest `expiration` of all services. If
    /// so, the replica's sticks are treated as expired, except those that never expire.
    has_lapsed: bool,
    /// How long the node had been without a leader when the `expiration` of a service last ran out.
    /// In services whose `expiration` is at most this long, the replica's sticks are treated as
    /// expired.
    #[serde(default)]
    lapsed_ms: u64,
}

impl Absence {
    /// A stand-in for a restored fallback table whose `Absence` was not saved. If such a table and
    /// the log disagree about a client, the log wins.
    const UNKNOWN: Absence = Absence {
        serial: 0,
        log_time_ms: 0,
        has_lapsed: false,
        lapsed_ms: 0,
    };

    /// Returns an absence that begins with the current state of `replica`.
    pub fn beginning_at(replica: &Replica) -> Absence {
        Absence {
            serial: replica.next_serial(),
            log_time_ms: replica.time().0,
            has_lapsed: false,
            lapsed_ms: 0,
        }
    }

    /// Returns whether the replica's stick of this client has expired while the node was without a
    /// leader.
    pub fn has_ended(self, client: ClientIp, expirations: &Expirations) -> bool {
        self.has_lapsed_after(expirations.ms_of(client.service())) && !client.has_endless_stick()
    }

    fn has_lapsed_after(self, expiration_ms: u64) -> bool {
        self.has_lapsed || expiration_ms <= self.lapsed_ms
    }
}

/// Serves clients from a local fallback table while no leader answers, and tracks that period until
/// the log has those clients.
pub(crate) struct Fallback {
    cx: Arc<Context>,
    records: Arc<Records>,
    table: Arc<Table>,
    /// The value of `Agreed::index` when this node last began to serve without a leader.
    left_at: AtomicU64,
    /// The log index up to which changes of group statuses do not close open connections. Those
    /// statuses are older than the ones that this node used while it had no leader.
    outdated_upto: AtomicU64,
    /// The new clients found in log entries that this node had stored, but not applied, when it
    /// lost the leader.
    unapplied: Mutex<HashMap<Key, unapplied::ExpectedEntry>>,
    released: Mutex<retentions::Released>,
    /// The clients that this lone node has moved or removed. Each has the latest activity that a copy
    /// from before that change can show in the log.
    changes: Mutex<HashMap<Key, LogTime>>,
    /// The removals that the log or another node may still lack, each with its former group and its time.
    removals: Mutex<HashMap<Key, (StickId, Millis)>>,
    /// For each stick of `key = "everybody"` that checks have moved on this lone node, the new group and the time.
    failovers: Mutex<HashMap<Key, (StickId, Millis)>>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Option<Absence>,
    /// The time at which this process last began to serve without a leader, or restored the
    /// fallback table.
    since: Millis,
    /// The time at which the fallback table was restored after a crash, if it was. The last
    /// activity of the restored sticks is unknown.
    crashed_at: Option<Millis>,
    /// The time at which the fallback table was restored after a clean stop, and the part of the
    /// downtime in which its sticks have not aged.
    restarted: Option<(Millis, Duration)>,
    /// The last applied log index when this process began to serve alone in the current absence.
    applied: Index,
    /// Whether the log ran during the absence, but too slowly for any node to serve from it.
    was_log_slow: bool,
    /// The replica's next serial at the last stall of the log. Log time may have stopped then, so sticks
    /// with a lower serial can be much older than they look.
    stalled_serial: u64,
    /// When this lone node last followed a log from which other nodes served, or else `since`.
    followed_at: Millis,
    contact: Option<Contact>,
}

/// Describes the first lease that a process got after its start, or after it began to serve without
/// a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub at: Millis,
    log_time: LogTime,
    /// Whether a majority of the cluster kept running while this node had no leader. This is an
    /// estimate, based on how far log time has advanced.
    pub had_majority: bool,
}

/// Methods that code outside the node calls to configure, save and restore the fallback table.
impl Fallback {
    /// Returns the fallback table, with the clients that this node has served without a leader. The
    /// caller is responsible for saving the table and removing its expired sticks.
    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Applies `config` to the fallback table. The table always balances by hash, so that all nodes
    /// without a leader choose the same group for a new client.
    pub fn configure(&self, config: &ProcessSettings) {
        let before = self.table.expirations();
        self.table.apply(Settings {
            forced_balance: Some(Balance::Hash),
            ..config.into()
        });
        if self.cx.phase.get().is_alone() && before != self.table.expirations() {
            self.count_lapsed();
            self.replace_known_keys(self.cx.runtime.running_time());
        }
    }

    /// Restores the fallback table that an earlier process has saved. Sets the phase to `Resuming`
    /// if that process had not finished rejoining the cluster. Call this before the first tick.
    /// `downtime` is the time since a clean stop in which the sticks have not aged, or `None` after a crash.
    pub fn restore(
        &self,
        entries: Vec<RestoredEntry>,
        downtime: Option<Duration>,
        absence: Option<Absence>,
    ) {
        let now = self.cx.runtime.running_time();
        self.table.restore_sticks(entries, now);
        // Count the open connections in the restored table. In an upgrade they were taken over
        // before the table was loaded.
        self.link_records(false, now);
        let absence = absence.or((self.table.entries() > 0).then_some(Absence::UNKNOWN));
        *self.state.locked() = State {
            absence,
            since: now,
            crashed_at: downtime.is_none().then_some(now),
            restarted: downtime.map(|it| (now, it)),
            followed_at: now,
            ..State::default()
        };
        if absence.is_some() {
            self.cx.phase.set(Phase::Resuming);
        }
    }

    /// Replaces group ids in the fallback table and its connections, so that clients stay with
    /// their groups. `new_ids` maps each old id to the new id.
    pub fn change_ids(&self, new_ids: &HashMap<StickId, StickId>) {
        self.table.change_ids(new_ids);
        self.records.for_each_slot(|shard, slot| {
            if let Some(entry) = shard.entry_mut(slot).filter(|it| it.is_fallback()) {
                entry.group = *new_ids.get(&entry.group).unwrap_or(&entry.group);
            }
        });
    }

    /// Returns the period in which this node has served without a leader, if the log does not have
    /// all the clients from that period yet. Otherwise returns `None`.
    pub fn absence(&self) -> Option<Absence> {
        self.state().absence
    }

    /// Returns whether clients that this node served without a leader still have to be added to the
    /// log.
    pub fn has_claims(&self) -> bool {
        self.may_be_absent() && self.table.entries() > 0
    }
}

/// Methods for starting and ending a period of serving without a leader.
impl Fallback {
    pub(super) fn new(cx: &Arc<Context>, records: &Arc<Records>) -> Fallback {
        // These settings are placeholders until `Fallback::configure` is called.
        let settings = Settings {
            expirations: Expirations::all(300_000),
            max_entries: cx.policy.load().max_entries,
            full: StickTableFull::Refuse,
            forced_balance: Some(Balance::Hash),
        };
        Fallback {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            table: Arc::new(Table::new(settings, Arc::clone(&cx.registry))),
            left_at: AtomicU64::new(0),
            outdated_upto: AtomicU64::new(0),
            unapplied: Mutex::default(),
            released: Mutex::default(),
            changes: Mutex::default(),
            removals: Mutex::default(),
            failovers: Mutex::default(),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> State {
        *self.state.locked()
    }

    /// Returns when a client was last active, for comparison with its activity on other nodes. A
    /// restored stick looks younger than it is, because it did not age during the downtime.
    ///
    /// Other nodes derive the stick's expiry from this time. So the time counts as unknown, as after
    /// a crash, if the downtime would cost the stick more than half of what it has left.
    fn real_activity(&self, used: &Use) -> Option<Millis> {
        let is_restored = |&(at, _): &(Millis, Duration)| used.active_at <= at && !used.is_copy;
        let Some((_, downtime)) = self.state().restarted.filter(is_restored) else {
            return Some(used.active_at);
        };
        let expires = used.active_at + self.table.expirations().of(used.key.ip.service());
        let left = expires.since(self.cx.runtime.running_time());
        (left.is_zero() || downtime <= left / 2).then(|| used.active_at - downtime)
    }

    /// Returns whether the fallback table may be in use. If this is `false`, the table is empty and
    /// no record refers to it. The check takes no lock.
    fn may_be_absent(&self) -> bool {
        self.cx.phase.get() != Phase::Joined
    }

    /// Returns the client's key if this node served the client without a leader, and has not added
    /// it to the log yet. Until the client is added, neither the log nor the replica may be used to
    /// route it.
    pub(super) fn unclaimed(&self, client: Client<'_>) -> Option<Key> {
        self.may_be_absent().then(|| self.table.key_of(client))?
    }

    pub(super) fn left_at(&self) -> Index {
        Index(self.left_at.load(Ordering::Acquire))
    }

    pub(super) fn outdated_upto(&self) -> Index {
        Index(self.outdated_upto.load(Ordering::Acquire))
    }

    /// Forgets the first lease since this node began to serve alone. Call this while the cluster is
    /// too slow to rejoin, because that time is part of the absence. `commits_slowly` means that
    /// the log is slow for the other nodes too.
    pub(super) fn forget_contact(&self, commits_slowly: bool) {
        let mut state = self.state.locked();
        state.contact = None;
        if self.cx.speed().is_late {
            state.stalled_serial = self.cx.replica.next_serial();
        }
        state.was_log_slow |= commits_slowly;
    }

    pub(super) fn has_had_contact(&self) -> bool {
        self.state().contact.is_some()
    }

    fn had_majority(&self) -> bool {
        self.state().contact.is_some_and(|it| it.had_majority)
    }

    /// Returns information about the first lease since the process started or last began to serve
    /// without a leader. Records that information if the lease is new. Returns `None` if the node
    /// has no lease now.
    pub(super) fn contact(&self) -> Option<Contact> {
        if !self.cx.has_lease() {
            return None;
        }
        let mut state = self.state.locked();
        let State {
            since,
            absence,
            was_log_slow,
            ..
        } = *state;
        Some(*state.contact.get_or_insert_with(|| {
            let (at, log_time) = (self.cx.runtime.running_time(), self.cx.replica.time());
            let absent_ms = in_ms(at.since(since)) + self.cx.policy.load().no_quorum_after_ms;
            // Measure how far log time has advanced. It advances only with a majority, so this
            // shows whether one ran without this node.
            let passed_ms = absence.map_or(0, |it| log_time.0.saturating_sub(it.log_time_ms));
            Contact {
                at,
                log_time,
                had_majority: self.cx.replica.roles().members > 2
                    && passed_ms > absent_ms / 2
                    && !was_log_slow,
            }
        }))
    }

    /// Starts serving without a leader: prepares the fallback table, and moves the open connections
    /// into it. Before that move, calls `leave_log`, which must stop the routing of connections by
    /// the log.
    pub(super) fn begin(&self, leave_log: impl FnOnce()) {
        let (replica, now) = (&self.cx.replica, self.cx.runtime.running_time());
        {
            let mut state = self.state.locked();
            let beginning = Absence::beginning_at(replica);
            let serial = beginning.serial;
            state.absence.take_if(|it| *it == Absence::UNKNOWN);
            (state.since, state.followed_at, state.contact) = (now, now, None);
            (state.was_log_slow, state.stalled_serial) = (false, serial);
            if state.absence.is_none() || state.applied == Index(0) {
                state.applied = replica.applied();
            }
            let absence = state.absence.get_or_insert(beginning);
            // The node may have lost the leader again before it had finished rejoining. If the log
            // has created sticks in between, the replica has fresh sticks, so no longer treat its
            // sticks as expired.
            if serial > absence.serial {
                (absence.has_lapsed, absence.lapsed_ms) = (false, 0);
            }
        }
        let left_at = replica.peek_agreed().index;
        self.left_at.store(left_at.0, Ordering::Release);
        leave_log();
        self.cx.registry.clear_outdated_sticks();
        self.forget_replaced();
        self.count_lapsed();
        self.replace_known_keys(now);
        self.read_unapplied(now);
        self.link_records(true, now);
    }

    /// Marks the replica's sticks of a service as expired once the node has been without a leader
    /// for that service's `expiration`. Call this at each tick while the node serves without a
    /// leader.
    pub(super) fn lapse_if_due(&self) {
        let expirations = self.table.expirations();
        let mut state = self.state.locked();
        let now = self.table.aged_until(self.cx.runtime.running_time());
        if self.others_use_log() {
            state.followed_at = now;
        }
        let alone_ms = in_ms(now.since(state.followed_at));
        let Some(absence) = &mut state.absence else {
            return;
        };
        if expirations
            .values_ms()
            .any(|it| it <= alone_ms && !absence.has_lapsed_after(it))
        {
            absence.lapsed_ms = alone_ms;
            absence.has_lapsed = expirations.values_ms().all(|it| it <= alone_ms);
            drop(state);
            self.count_lapsed();
            self.cx.runtime.phase_changed();
        }
    }

    /// Returns whether the replica is up to date, and shows another node that serves from the log.
    fn others_use_log(&self) -> bool {
        let roles = self.cx.replica.roles();
        let mut others = roles
            .registered
            .iter()
            .filter(|&&it| it != self.cx.identity.node);
        self.cx.has_lease()
            && others.any(|it| !roles.claiming.contains(it) && !roles.witnesses.contains(it))
    }

    /// Prepares for routing by the log again. If no majority ran while this node had no leader, the
    /// log's group statuses are older than the node's own. They are then marked as outdated, so
    /// that they close no open connections.
    ///
    /// If the link returns just as the node begins to serve alone, a majority's `disable` that is
    /// already over can be marked too. The node then resets only the connections of clients that
    /// have moved. That is accepted, because it takes two faults and cuts no connection wrongly.
    pub(super) fn note_return(&self) {
        if self.state().contact.is_some_and(|it| !it.had_majority) {
            let index = self.cx.replica.peek_agreed().index;
            self.outdated_upto.store(index.0, Ordering::Release);
        }
        self.forget_outdated_removals();
    }

    /// Clears the state from serving without a leader. Call this once the log has all clients of
    /// the fallback table.
    fn end_absence(&self) {
        *self.unapplied.locked() = HashMap::new();
        *self.released.locked() = HashMap::new();
        *self.changes.locked() = HashMap::new();
        self.failovers.locked().clear();
        self.forget_replaced();
        let mut state = self.state.locked();
        (state.absence, state.crashed_at, state.restarted) = (None, None, None);
        drop(state);
        self.cx.runtime.phase_changed();
    }

    /// Returns how much longer the replica's sticks with this `expiration` stay valid while the
    /// node has no leader.
    fn replica_left(&self, expiration: Duration) -> Duration {
        let state = self.state();
        if state
            .absence
            .is_some_and(|it| it.has_lapsed_after(in_ms(expiration)))
        {
            return Duration::ZERO;
        }
        (state.followed_at + expiration).since(self.cx.runtime.running_time())
    }

    /// Returns a predicate that tests whether a client's stick in the replica has expired while the
    /// node was without a leader. The predicate uses the state at the time of this call.
    fn ended_clients(&self) -> impl Fn(ClientIp) -> bool + use<> {
        let (absence, expirations) = (self.absence(), self.table.expirations());
        move |client| absence.is_some_and(|it| it.has_ended(client, &expirations))
    }

    /// Counts, for each group, the replica's sticks that no longer apply on this node: they expired
    /// while there was no leader, or the fallback table has taken over their keys. These sticks are
    /// subtracted from the group's number of sticks. Does nothing until some sticks have expired in
    /// this way.
    fn count_lapsed(&self) {
        if !self
            .absence()
            .is_some_and(|it| it.has_lapsed || it.lapsed_ms > 0)
        {
            return;
        }
        let has_ended = self.ended_clients();
        let mut sticks: BTreeMap<StickId, u64> = BTreeMap::new();
        for shard in self.records.shards() {
            let mut shard = shard.locked();
            let before = std::mem::take(&mut shard.replaced);
            shard
                .replaced
                .extend(before.into_iter().filter(|key| !has_ended(key.ip)));
            for seen in shard
                .replaced
                .iter()
                .filter_map(|key| self.cx.replica.stick(key.as_ref()))
            {
                *sticks.entry(seen.group).or_default() += 1;
            }
        }
        let mut next = Some(Cursor::START);
        while let Some(from) = next {
            next = self.visit_replica(from, |entry| {
                *sticks.entry(entry.group).or_default() += u64::from(has_ended(entry.key().ip));
            });
        }
        for (group, sticks) in sticks {
            self.cx
                .registry
                .counters_of(group)
                .set_outdated_sticks(sticks);
        }
    }

    /// Calls `visit` for about [`PER_TICK`] of the replica's sticks, starting at `from`. Returns the
    /// position to continue at, or `None` at the end.
    fn visit_replica(&self, from: Cursor, mut visit: impl FnMut(&Entry)) -> Option<Cursor> {
        let (mut next, mut passed) = (Some(from), 0);
        while let Some(from) = next.filter(|_| passed < PER_TICK) {
            let slots;
            (slots, next) = self.cx.replica.visit(from, SLOTS_PER_LOCK, |shard, slot| {
                visit(&shard.store()[slot]);
                ControlFlow::Continue(())
            });
            passed += slots;
        }
        next
    }

    /// For every key in the fallback table, and every removed key, records that the replica's stick
    /// must no longer be used.
    fn replace_known_keys(&self, now: Millis) {
        let removals = self.removals.locked().clone();
        removals.into_keys().for_each(|it| self.hide_in_replica(it));
        let mut next = Some(Cursor::START);
        while let Some(from) = next {
            let uses;
            (uses, next) = self.table.uses(from, SLOTS_PER_LOCK, now);
            for used in uses {
                let key = used.key.as_ref();
                self.replace(&mut self.records.lock_shard(key).1, key);
            }
        }
    }

    /// Stops using the replica's stick of a removed client, even if a copy adds that stick only later.
    fn hide_in_replica(&self, key: Key) {
        let (_, mut shard) = self.records.lock_shard(key.as_ref());
        self.replace(&mut shard, key.as_ref());
        shard.replaced.insert(key);
    }

    /// Records that only the fallback table may be used for `key`, and no longer the replica's
    /// stick. Returns the group and eviction rank of the replica's stick, if that stick was valid
    /// until now.
    fn replace(&self, shard: &mut Shard, key: KeyRef<'_>) -> Option<(StickId, Visits)> {
        self.replace_seen(shard, key, self.cx.replica.stick(key)?)
    }

    /// Works like [`Fallback::replace`], for the stick `seen` that was read from the replica.
    fn replace_seen(
        &self,
        shard: &mut Shard,
        key: KeyRef<'_>,
        seen: ReplicaEntry,
    ) -> Option<(StickId, Visits)> {
        if self.ended_clients()(key.ip) {
            return None;
        }
        if shard.replaced.insert(key.to_key()) {
            let counters = self.cx.registry.counters_of(seen.group);
            counters.add_outdated_stick();
        } else if !self.is_renewed_by_others(key) {
            return None;
        }
        // Ignore a stick that a late lookup has created since this node began to serve alone. No
        // connection has used that stick, and its node may have chosen by hash instead.
        let is_unused = seen.made_by.is_some() && seen.version > self.state().applied;
        let is_valid = !seen.removed && !is_unused && seen.expires > self.cx.replica.time();
        // The replica may have been emptied since `seen` was read.
        let visits = self.cx.replica.visits(key).unwrap_or(Visits::Once);
        is_valid.then_some((seen.group, visits))
    }

    /// Returns whether the replica's stick applies again, because the fallback table's stick has expired
    /// while other nodes have served from the log.
    fn is_renewed_by_others(&self, key: KeyRef<'_>) -> bool {
        let state = self.state();
        state.followed_at >= state.since + self.table.expirations().of(key.ip.service()) / 2
            && self.table.key_of(Client::Key(key)).is_none()
            && self.change_of(&key.to_key()).is_none()
    }

    fn forget_replaced(&self) {
        for shard in self.records.shards() {
            shard.locked().replaced = HashSet::new();
        }
    }

    /// Moves the connections of this node's records into the fallback table. If `all` is `false`,
    /// moves only connections that were routed without a leader.
    fn link_records(&self, all: bool, now: Millis) {
        self.records.for_each_slot(|shard, slot| {
            if shard.entry(slot).is_some_and(|it| all || it.is_fallback()) {
                self.link(shard, slot, now);
                shard.remove_if_unused(slot);
            }
        });
    }
}
