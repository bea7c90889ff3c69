//! Without a leader and with `no_quorum = "assign"`, a node serves alone, from a standalone
//! [`Table`] of its own. An *absence* lasts from then until the log has all clients of that table.
//!
//! The own table has only the clients that were served alone. A client that the replica knows is
//! copied into it at its first connection. The log's time stands still without a leader, so the
//! replica counts for one `expiration`, as a saved table does after a crash. Then it has lapsed, service by
//! service.

mod claims; // gives the own table to the log when a leader answers again
mod listing; // both tables as one, for statistics
mod routing; // routes by the own table, and reports connections to it
mod unapplied; // the last entries of the log, which the replica lacks

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tcpffee_raft::ids::{Index, LogTime};

use super::context::Context;
use super::records::{Records, Shard};
use super::{Phase, lock};
use crate::config::{Balance, ProcessSettings, StickTableFull};
use crate::groups::StickId;
use crate::stick_table::listing::{Shard as _, Sharded};
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::replicated::ops::HASHED_STICK_IDS;
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::store::{SLOTS_PER_LOCK, StoredEntry};
use crate::stick_table::{
    Client, ClientIp, Cursor, Expirations, Key, KeyRef, Settings, Table, Visits,
};
use crate::util::clock::{Millis, in_ms};

pub(super) use claims::{ClaimProgress, Claims};

/// Where the log stood when a node began to serve alone. It is saved beside the own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Absence {
    /// The serial of the log's next entry.
    serial: u64,
    log_time_ms: u64,
    /// The node has been alone for the longest `expiration`, so only endless entries of its replica are valid.
    has_lapsed: bool,
    /// The same for the services with at most this `expiration`.
    #[serde(default)]
    lapsed_ms: u64,
}

impl Absence {
    /// That of an own table whose absence was not saved. Its clients lose against the log's.
    const UNKNOWN: Absence = Absence {
        serial: 0,
        log_time_ms: 0,
        has_lapsed: false,
        lapsed_ms: 0,
    };

    /// Whether the replica's entry of this client has expired during the absence.
    fn has_ended(self, client: ClientIp, expirations: &Expirations) -> bool {
        self.has_lapsed_after(expirations.ms_of(client.service())) && !client.has_endless_stick()
    }

    fn has_lapsed_after(self, expiration_ms: u64) -> bool {
        self.has_lapsed || expiration_ms <= self.lapsed_ms
    }
}

/// The own table, and what this node remembers about its absence.
pub(crate) struct Fallback {
    cx: Arc<Context>,
    records: Arc<Records>,
    table: Arc<Table>,
    /// The index of what was agreed on when this node last began to serve alone.
    left_at: AtomicU64,
    /// Statuses in the log up to this index are older than those that this node has served by.
    outdated_upto: AtomicU64,
    /// Clients whose entries were in this node's log when it left, but not applied yet.
    unapplied: Mutex<HashMap<Key, unapplied::ExpectedEntry>>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Option<Absence>,
    /// When this process last began to serve alone, or read the own table.
    since: Millis,
    /// When the own table was read after a crash. Nobody knows when those entries were used.
    crashed_at: Option<Millis>,
    contact: Option<Contact>,
}

/// The first lease of a process, or after it has begun to serve alone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub at: Millis,
    log_time: LogTime,
    /// A majority has run without this node.
    pub had_majority: bool,
}

/// For the process around the node.
impl Fallback {
    /// The table of the clients that this node has served alone. Its owner saves and sweeps it.
    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// New clients get their groups by hash, so that all nodes without a leader choose alike.
    pub fn configure(&self, config: &ProcessSettings) {
        let (balance, before) = (Balance::Hash, self.table.expirations());
        self.table.configure(
            Settings {
                balance,
                ..config.into()
            },
            config.into(),
        );
        if self.cx.phase.get().is_alone() && before != self.table.expirations() {
            self.count_lapsed();
            self.replace_known_keys(self.cx.runtime.running_time());
        }
    }

    /// Continues with what an earlier process has saved. Call it before the first tick.
    pub fn restore(&self, entries: Vec<RestoredEntry>, was_clean: bool, absence: Option<Absence>) {
        let now = self.cx.runtime.running_time();
        self.table.restore_sticks(entries, now);
        // The connections of an upgrade have come before the table.
        self.link_records(false, now);
        let absence = absence.or((self.table.entries() > 0).then_some(Absence::UNKNOWN));
        *lock(&self.state) = State {
            absence,
            since: now,
            crashed_at: (!was_clean).then_some(now),
            contact: None,
        };
        if absence.is_some() {
            self.cx.phase.set(Phase::Resuming);
        }
    }

    /// Groups have got other stick ids, by their old ones. Clients served alone stay with them.
    pub fn change_ids(&self, new_ids: &HashMap<StickId, StickId>) {
        self.table.change_ids(new_ids);
        self.records.for_each_slot(|shard, slot| {
            if let Some(entry) = shard.entry_mut(slot).filter(|it| it.is_fallback()) {
                entry.group = *new_ids.get(&entry.group).unwrap_or(&entry.group);
            }
        });
    }

    /// `None` once the log has everything that this node has served alone.
    pub fn absence(&self) -> Option<Absence> {
        self.state().absence
    }

    /// Whether the log lacks clients that this node has served alone.
    pub fn has_claims(&self) -> bool {
        self.may_be_absent() && self.table.entries() > 0
    }
}

/// The start and the end of serving alone.
impl Fallback {
    pub(super) fn new(cx: &Arc<Context>, records: &Arc<Records>) -> Fallback {
        // Until [`Fallback::configure`].
        let settings = Settings {
            expiration: Duration::from_secs(300),
            max_entries: cx.policy.load().max_entries,
            full: StickTableFull::Refuse,
            balance: Balance::Hash,
        };
        Fallback {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            table: Arc::new(Table::new(settings, Arc::clone(&cx.registry)).with_one_policy()),
            left_at: AtomicU64::new(0),
            outdated_upto: AtomicU64::new(0),
            unapplied: Mutex::default(),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> State {
        *lock(&self.state)
    }

    /// If not, the own table is empty and no record uses it. This takes no lock.
    fn may_be_absent(&self) -> bool {
        self.cx.phase.get() != Phase::Joined
    }

    /// The key that must be claimed before the log or the replica may answer about this client.
    pub(super) fn unclaimed(&self, client: Client<'_>) -> Option<Key> {
        self.may_be_absent().then(|| self.table.key_of(client))?
    }

    pub(super) fn left_at(&self) -> Index {
        Index(self.left_at.load(Ordering::Acquire))
    }

    pub(super) fn outdated_upto(&self) -> Index {
        Index(self.outdated_upto.load(Ordering::Acquire))
    }

    pub(super) fn has_had_contact(&self) -> bool {
        self.state().contact.is_some()
    }

    /// Whether a connection of this node has been given the client's entry.
    fn uses_entry_of(&self, key: &Key) -> bool {
        let record = self.records.find(key.as_ref());
        record.is_some_and(|(shard, slot)| shard.entry(slot).is_some())
    }

    fn had_majority(&self) -> bool {
        self.state().contact.is_some_and(|it| it.had_majority)
    }

    /// `None` without a lease.
    pub(super) fn contact(&self) -> Option<Contact> {
        if !self.cx.has_lease() {
            return None;
        }
        let mut state = lock(&self.state);
        let (since, absence) = (state.since, state.absence);
        Some(*state.contact.get_or_insert_with(|| {
            let (at, log_time) = (self.cx.runtime.running_time(), self.cx.replica.time());
            let absent_ms = in_ms(at.since(since)) + self.cx.policy.load().no_quorum_after_ms;
            // The log's time passes only with a majority.
            let passed_ms = absence.map_or(0, |it| log_time.0.saturating_sub(it.log_time_ms));
            Contact {
                at,
                log_time,
                had_majority: self.cx.replica.roles().members > 2 && passed_ms > absent_ms / 2,
            }
        }))
    }

    /// Makes the own table ready to answer all connections. `leave_log` is called before open connections
    /// move into it.
    pub(super) fn begin(&self, leave_log: impl FnOnce()) {
        let (replica, now) = (&self.cx.replica, self.cx.runtime.running_time());
        {
            let mut state = lock(&self.state);
            let serial = replica.next_serial();
            state.absence.take_if(|it| *it == Absence::UNKNOWN);
            (state.since, state.contact) = (now, None);
            let absence = state.absence.get_or_insert(Absence {
                serial,
                log_time_ms: replica.time().0,
                has_lapsed: false,
                lapsed_ms: 0,
            });
            // If the log has moved on, the replica has entries that are valid.
            if serial > absence.serial {
                (absence.has_lapsed, absence.lapsed_ms) = (false, 0);
            }
        }
        let left_at = replica.peek_agreed().index;
        self.left_at.store(left_at.0, Ordering::Release);
        let hashes_numbers = replica.version() < HASHED_STICK_IDS || mutated!(HashesNumbers);
        self.table.hash_numbers(hashes_numbers);
        leave_log();
        self.cx.registry.clear_outdated_sticks();
        self.forget_replaced();
        self.count_lapsed();
        self.replace_known_keys(now);
        self.read_unapplied(now);
        self.link_records(true, now);
    }

    /// To be called at each tick while the node is alone.
    pub(super) fn lapse_if_due(&self) {
        let expirations = self.table.expirations();
        let mut state = lock(&self.state);
        let alone_ms = in_ms(self.cx.runtime.running_time().since(state.since));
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

    /// The node is about to go back to the log's answers.
    pub(super) fn note_return(&self) {
        if self.state().contact.is_some_and(|it| !it.had_majority) {
            let index = self.cx.replica.peek_agreed().index;
            self.outdated_upto.store(index.0, Ordering::Release);
        }
    }

    /// The log has all clients.
    fn end_absence(&self) {
        *lock(&self.unapplied) = HashMap::new();
        self.forget_replaced();
        let mut state = lock(&self.state);
        (state.absence, state.crashed_at) = (None, None);
        drop(state);
        self.cx.runtime.phase_changed();
    }

    /// How much longer the replica's entries with this `expiration` are valid.
    fn replica_left(&self, expiration: Duration) -> Duration {
        let state = self.state();
        if state
            .absence
            .is_some_and(|it| it.has_lapsed_after(in_ms(expiration)))
        {
            return Duration::ZERO;
        }
        (state.since + expiration).since(self.cx.runtime.running_time())
    }

    /// [`Absence::has_ended`], as it is now.
    fn ended_clients(&self) -> impl Fn(ClientIp) -> bool + use<> {
        let (absence, expirations) = (self.absence(), self.table.expirations());
        move |client| absence.is_some_and(|it| it.has_ended(client, &expirations))
    }

    /// The groups no longer count the replica's entries that have lapsed.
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
            let mut shard = lock(shard);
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

    /// Visits some entries from a position on, and returns the next position.
    fn visit_replica(&self, from: Cursor, mut visit: impl FnMut(&Entry)) -> Option<Cursor> {
        let (_, next) = self.cx.replica.visit(from, SLOTS_PER_LOCK, |shard, slot| {
            visit(&shard.store()[slot]);
            ControlFlow::Continue(())
        });
        next
    }

    /// The own table's entries replace those of the replica.
    fn replace_known_keys(&self, now: Millis) {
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

    /// From now on only the own table decides about a key. Returns the group and the visits that
    /// the replica has for it, if those were valid until now.
    fn replace(&self, shard: &mut Shard, key: KeyRef<'_>) -> Option<(StickId, Visits)> {
        let seen = self.cx.replica.stick(key)?;
        if self.ended_clients()(key.ip) || !shard.replaced.insert(key.to_key()) {
            return None;
        }
        self.cx
            .registry
            .counters_of(seen.group)
            .add_outdated_stick();
        let is_valid = !seen.removed && seen.expires > self.cx.replica.time();
        is_valid.then_some((seen.group, self.cx.replica.visits(key)?))
    }

    fn forget_replaced(&self) {
        for shard in self.records.shards() {
            let mut shard = lock(shard);
            (shard.replaced, shard.removed) = Default::default();
        }
    }

    /// Counts the connections of records in the own table. `all`: also those that use an entry of
    /// the log.
    fn link_records(&self, all: bool, now: Millis) {
        self.records.for_each_slot(|shard, slot| {
            if shard.entry(slot).is_some_and(|it| all || it.is_fallback()) {
                self.link(shard, slot, now);
                shard.remove_if_unused(slot);
            }
        });
    }
}
