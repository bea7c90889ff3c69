//! Without a leader and with `no_quorum = "assign"`, a node serves alone, from a standalone
//! [`Table`] of its own.
//!
//! ```text
//! with the cluster ──no leader──▶ alone ──a leader──▶ claiming ──own table empty──▶ with the cluster
//!                                   ▲─────no leader──────┘
//! ```
//!
//! The own table has only the clients that were served alone. A client that the replica knows is
//! copied into it at its first connection. The log's time stands still without a leader, so the
//! replica counts for one `expiration`, as a saved table does after a crash. Then it has lapsed.

mod claims; // gives the own table to the log when a leader answers again
mod connections; // routes by the own table, and reports connections to it
mod listing; // both tables as one, for statistics
mod start; // which node of a pair waits for the other

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tcpffee_raft::ids::LogTime;

use crate::config::{Balance, NoQuorum, StickTableFull};
use crate::groups::{GroupRegistry, StickId};
use crate::stick_table::listing::{Shard as _, Sharded};
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::replicated::ops::{Batch, ClientKey, Op};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::store::{SLOTS_PER_LOCK, StoredEntry};
use crate::stick_table::{ClientIp, Cursor, Key, KeyRef, Settings, Table, Visits};
use crate::util::clock::Millis;

use super::{Node, Shard, StoredTable, for_each_slot, lock};
pub(super) use claims::ClaimProgress;
pub(super) use start::StartState;

/// Where the log stood when a node began to serve alone. It is saved beside the own table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Absence {
    /// The serial of the log's next entry.
    serial: u64,
    log_time_ms: u64,
    /// The node has been alone for an `expiration`, so only endless entries of its replica are valid.
    has_lapsed: bool,
}

impl Absence {
    /// Whether the replica's entry of this client has expired during the absence.
    fn has_ended(self, client: ClientIp) -> bool {
        self.has_lapsed && !client.has_endless_stick()
    }
}

#[derive(Debug)]
pub(super) struct Fallback {
    table: Arc<Table>,
    /// The own table is ready to answer all connections.
    is_serving: AtomicBool,
    /// From the start of an absence until the log has the own table.
    is_absent: AtomicBool,
    /// Something else must agree with the cluster before this node returns to it.
    is_held_back: AtomicBool,
    /// The earlier process was absent, and this one has neither served alone nor had a lease.
    is_resuming: AtomicBool,
    awaits_claims: AtomicBool,
    /// Claims that wait for the log's answer.
    claims_out: AtomicUsize,
    /// The index of what was agreed on when this node last began to serve alone.
    pub left_at: AtomicU64,
    /// Statuses in the log up to this index are older than those that this node has served by.
    pub outdated_upto: AtomicU64,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Absence,
    /// When this process last began to serve alone, or read the own table.
    since: Millis,
    /// When the own table was read after a crash. Nobody knows when those entries were used.
    crashed_at: Option<Millis>,
    contact: Option<Contact>,
}

/// The first lease of an absence.
#[derive(Clone, Copy, Debug)]
struct Contact {
    at: Millis,
    log_time: LogTime,
    /// A majority has run without this node.
    had_majority: bool,
}

impl Fallback {
    pub fn new(registry: Arc<GroupRegistry>, max_entries: usize) -> Fallback {
        // Until [`Node::configure_own_table`].
        let settings = Settings {
            expiration: Duration::from_secs(300),
            max_entries,
            full: StickTableFull::Refuse,
            balance: Balance::Hash,
        };
        Fallback {
            table: Arc::new(Table::new(settings, registry).with_one_policy()),
            is_serving: AtomicBool::new(false),
            is_absent: AtomicBool::new(false),
            is_held_back: AtomicBool::new(false),
            is_resuming: AtomicBool::new(false),
            awaits_claims: AtomicBool::new(false),
            claims_out: AtomicUsize::new(0),
            left_at: AtomicU64::new(0),
            outdated_upto: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    fn is_absent(&self) -> bool {
        self.is_absent.load(Ordering::Acquire)
    }

    fn state(&self) -> State {
        *lock(&self.state)
    }
}

/// For the process around the node.
impl Node {
    /// The table of the clients that this node has served alone. Its owner saves and sweeps it.
    pub(crate) fn own_table(&self) -> &Arc<Table> {
        &self.fallback.table
    }

    /// New clients get their groups by hash, so that all nodes without a leader choose alike.
    pub(crate) fn configure_own_table(&self, settings: Settings) {
        let balance = Balance::Hash;
        self.fallback.table.apply(Settings {
            balance,
            ..settings
        });
    }

    /// Continues with what an earlier process has saved.
    pub(crate) fn restore_own_table(
        &self,
        entries: Vec<RestoredEntry>,
        was_clean: bool,
        absence: Option<Absence>,
    ) {
        let (table, now) = (&self.fallback.table, self.runtime.running_time());
        table.restore_sticks(entries, now);
        // The connections of an upgrade have come before the table.
        self.link_records(false, now);
        *lock(&self.fallback.state) = State {
            absence: absence.unwrap_or_default(),
            since: now,
            crashed_at: (!was_clean).then_some(now),
            contact: None,
        };
        let is_absent = absence.is_some() || table.entries() > 0;
        self.fallback.is_absent.store(is_absent, Ordering::Release);
        let is_resuming = &self.fallback.is_resuming;
        is_resuming.store(absence.is_some(), Ordering::Release);
    }

    /// Groups have got other stick ids, by their old ones. Clients served alone stay with them.
    pub(crate) fn change_own_ids(&self, new_ids: &HashMap<StickId, StickId>) {
        self.fallback.table.change_ids(new_ids);
        for shard in &self.shards {
            for_each_slot(shard, |shard, slot| {
                if let Some(entry) = shard.entry_mut(slot).filter(|it| it.is_fallback()) {
                    entry.group = *new_ids.get(&entry.group).unwrap_or(&entry.group);
                }
            });
        }
    }

    /// `None` once the log has everything that this node has served alone.
    pub(crate) fn absence(&self) -> Option<Absence> {
        let fallback = &self.fallback;
        fallback.is_absent().then(|| fallback.state().absence)
    }

    /// Whether this node serves alone. A pause does not end that, though connections wait after it.
    pub(crate) fn is_alone(&self) -> bool {
        self.fallback.is_serving.load(Ordering::Acquire)
    }

    /// With a stored table, the node may serve alone although it never had a lease.
    pub(crate) fn set_stored_table(&self, stored: StoredTable) {
        self.quorum
            .set_stored_table(match self.policy.load().no_quorum {
                NoQuorum::Assign => stored,
                NoQuorum::Refuse => StoredTable::None,
            });
    }

    /// Whether this process has had a lease, or has a stored table.
    pub(crate) fn has_table(&self) -> bool {
        self.quorum.may_be_lost()
    }

    /// See [`Node::may_rejoin`].
    pub(crate) fn hold_back(&self, is_held_back: bool) {
        let flag = &self.fallback.is_held_back;
        flag.store(is_held_back, Ordering::Release);
    }
}

/// The start and the end of serving alone.
impl Node {
    /// Whether connections are answered by the own table now.
    pub(super) fn uses_fallback(&self) -> bool {
        mutated!(SkipsTheLog) || (self.is_alone() && self.should_be_alone())
    }

    fn should_be_alone(&self) -> bool {
        self.has_lost_quorum() && self.policy.load().no_quorum == NoQuorum::Assign
    }

    /// To be called at each tick, after the quorum's.
    pub(super) fn follow_quorum(&self) {
        let assigns = self.policy.load().no_quorum == NoQuorum::Assign;
        if !self.is_alone() && self.should_be_alone() {
            self.begin_alone();
        } else if self.is_alone() && (!assigns || self.quorum.is_present()) {
            let (fallback, index) = (&self.fallback, self.replica.peek_agreed().index);
            if fallback.state().contact.is_some_and(|it| !it.had_majority) {
                fallback.outdated_upto.store(index.0, Ordering::Release);
            }
            fallback.is_serving.store(false, Ordering::Release);
            self.registry.clear_outdated_sticks();
        }
        let state = self.fallback.state();
        if self.is_alone() && !state.absence.has_lapsed && self.replica_left(state).is_zero() {
            self.let_replica_lapse();
        }
    }

    fn begin_alone(&self) {
        let (fallback, now) = (&self.fallback, self.runtime.running_time());
        let absence = {
            let mut state = lock(&fallback.state);
            let (serial, time) = (self.replica.next_serial(), self.replica.time());
            // If the log has moved on, the replica has entries that are valid.
            state.absence.has_lapsed &= serial <= state.absence.serial;
            if !fallback.is_absent() || state.absence == Absence::default() {
                state.absence = Absence {
                    serial,
                    log_time_ms: time.0,
                    has_lapsed: false,
                };
            }
            (state.since, state.contact) = (now, None);
            state.absence
        };
        let left_at = self.replica.peek_agreed().index;
        fallback.left_at.store(left_at.0, Ordering::Release);
        fallback.is_absent.store(true, Ordering::Release);
        self.registry.clear_outdated_sticks();
        self.forget_replaced();
        if absence.has_lapsed {
            self.let_replica_lapse();
        }
        self.replace_known_keys(now);
        if !absence.has_lapsed {
            self.copy_unapplied(now);
        }
        self.link_records(true, now);
        fallback.is_serving.store(true, Ordering::Release);
    }

    /// How much longer the entries of the replica are valid.
    fn replica_left(&self, state: State) -> Duration {
        if state.absence.has_lapsed {
            return Duration::ZERO;
        }
        let end = state.since + self.fallback.table.settings().expiration;
        end.since(self.runtime.running_time())
    }

    fn let_replica_lapse(&self) {
        lock(&self.fallback.state).absence.has_lapsed = true;
        let mut sticks: BTreeMap<StickId, u64> = BTreeMap::new();
        for shard in &self.shards {
            let mut shard = lock(shard);
            let before = std::mem::take(&mut shard.replaced);
            shard
                .replaced
                .extend(before.into_iter().filter(|key| key.ip.has_endless_stick()));
            for seen in shard
                .replaced
                .iter()
                .filter_map(|key| self.replica.stick(key.as_ref()))
            {
                *sticks.entry(seen.group).or_default() += 1;
            }
        }
        let mut next = Some(Cursor::START);
        while let Some(from) = next {
            next = self.visit_replica(from, |entry| {
                *sticks.entry(entry.group).or_default() +=
                    u64::from(!entry.key().ip.has_endless_stick());
            });
        }
        for (group, sticks) in sticks {
            let outdated = &self.registry.counters_of(group).outdated_sticks;
            outdated.store(sticks, Ordering::Relaxed);
        }
    }

    /// Visits some entries from a position on, and returns the next position.
    fn visit_replica(&self, from: Cursor, mut visit: impl FnMut(&Entry)) -> Option<Cursor> {
        let (_, next) = self.replica.visit(from, SLOTS_PER_LOCK, |shard, slot| {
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
            (uses, next) = self.fallback.table.uses(from, SLOTS_PER_LOCK, now);
            for used in uses {
                let key = used.key.as_ref();
                self.replace(&mut self.lock_shard(key).1, key);
            }
        }
    }

    /// From now on only the own table decides about a key. Returns the group and the visits that
    /// the replica has for it, if those were valid until now.
    fn replace(&self, shard: &mut Shard, key: KeyRef<'_>) -> Option<(StickId, Visits)> {
        let seen = self.replica.stick(key)?;
        if self.fallback.state().absence.has_ended(key.ip) || !shard.replaced.insert(key.to_key()) {
            return None;
        }
        let outdated = &self.registry.counters_of(seen.group).outdated_sticks;
        outdated.fetch_add(1, Ordering::Relaxed);
        let is_valid = !seen.removed && seen.expires > self.replica.time();
        is_valid.then_some((seen.group, self.replica.visits(key)?))
    }

    fn forget_replaced(&self) {
        for shard in &self.shards {
            lock(shard).replaced = Default::default();
        }
    }

    /// The last entries of this node's log may have been committed without its knowledge, and
    /// another node may have served those clients.
    fn copy_unapplied(&self, now: Millis) {
        let batches = self.runtime.unapplied_commands().into_iter();
        let batches = batches.filter_map(|body| Batch::decode(&body).ok());
        let of_others = batches.filter(|batch| batch.boot != self.identity.boot);
        let mut assigned: HashMap<Key, (StickId, Visits)> = HashMap::new();
        for op in of_others.flat_map(|batch| batch.ops) {
            let (client, group, visits) = match op {
                Op::Assign { client, group } => (client, group, Visits::Connected),
                Op::AssignUnanswered { client, group } => (client, group, Visits::Unanswered),
                Op::Move { key, to, .. } => {
                    assigned.insert(key, (to, Visits::Connected));
                    continue;
                }
                _ => continue,
            };
            let key = match client {
                ClientKey::Key(key) => key,
                ClientKey::LatestOf(ip) if self.replica.latest_stick(ip).is_some() => continue,
                ClientKey::LatestOf(ip) => Key { ip, slice: None },
            };
            let (seen, agreed) = (self.replica.stick(key.as_ref()), self.replica.peek_agreed());
            let keeps_group = seen.is_some_and(|seen| agreed.is_usable(seen.group));
            if let Some(group) = group.filter(|_| !keeps_group) {
                assigned.entry(key).or_insert((group, visits));
            }
        }
        for (key, (group, visits)) in assigned {
            let key = key.as_ref();
            self.replace(&mut self.lock_shard(key).1, key);
            self.fallback.table.add_known(key, group, visits, now);
        }
    }

    /// Counts the connections of records in the own table. `all`: also those that use an entry of
    /// the log.
    fn link_records(&self, all: bool, now: Millis) {
        for shard in &self.shards {
            for_each_slot(shard, |shard, slot| {
                if shard.entry(slot).is_some_and(|it| all || it.is_fallback()) {
                    self.link(shard, slot, now);
                    shard.remove_if_unused(slot);
                }
            });
        }
    }
}
