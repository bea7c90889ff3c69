//! This node's copy of the cluster's table. Workers read it at each connection, while the thread
//! that applies the log changes it.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, Guard};
use crossbeam_utils::CachePadded;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::membership::MAX_MEMBERS;

use super::agreed::{Agreed, LogView, Roles};
use super::entry::{Entry, EntryState};
use super::history::StatusHistory;
use super::idle_checks::IdleChecks;
use super::questions::Questions;
use super::shard::Shard;
use crate::groups::{GroupRegistry, StickId};
use crate::stick_table::counts::GroupCounts;
use crate::stick_table::listing::{ListedEntry, Moment, Shard as _, Sharded};
use crate::stick_table::store::{KeyHasher, SHARDS, StoredEntry, shard_of};
use crate::stick_table::{ClientIp, Counts, Key, KeyRef, Visits};
use crate::util::bell::Bell;
use crate::util::clock::Millis;

/// One node's copy of the table, as far as the log has been applied.
#[derive(Debug)]
pub struct Replica {
    /// Rings when the log or a connection may have work for the node's next tick.
    pub(crate) bell: Arc<Bell>,
    shards: Box<[CachePadded<Mutex<Shard>>]>,
    pub(super) hasher: KeyHasher,
    pub(super) group_counts: GroupCounts,
    members: MemberSlots,
    agreed: ArcSwap<Agreed>,
    /// Replaced before `agreed`, so it is never the older one.
    pub(super) histories: ArcSwap<BTreeMap<StickId, StatusHistory>>,
    /// The same.
    pub(super) roles: ArcSwap<Roles>,
    applied: AtomicU64,
    time_ms: AtomicU64,
    pub(super) next_serial: AtomicU64,
    counts: Mutex<Counts>,
    pub(super) idle_checks: IdleChecks,
    pub(super) questions: Questions,
    version: AtomicU16,
    /// Bytes of pages that were copied for a snapshot.
    pub(super) snapshot_bytes: Arc<AtomicU64>,
    /// Number of the last snapshot.
    pub(super) snapshots: AtomicU64,
}

/// The node behind each bit of [`Entry::nodes`]. A slot gets another node only when no entry has
/// its bit any more.
type MemberSlots = [AtomicU64; MAX_MEMBERS];

/// An entry as workers see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaEntry {
    /// The group.
    pub group: StickId,
    /// The index of its creation, reassignment or last move.
    pub version: Index,
    /// When it expires; `HELD` while a node holds it.
    pub expires: LogTime,
    /// The node that may move it, while no connection was established with it. Other nodes have to
    /// ask the log.
    pub made_by: Option<NodeId>,
    /// An operator has removed it. It disappears when every node knows.
    pub removed: bool,
    /// The index at which nodes were asked whether they have open connections; 0 if they are not
    /// asked. A node may use the entry only if the log has given it the entry later than this.
    pub asked_at: Index,
    /// It is a regular client. Otherwise, the node that answers it may send
    /// [`Op::Returned`](super::ops::Op::Returned).
    pub returned: bool,
}

/// The expiry of an entry while a node holds it.
pub const HELD: LogTime = LogTime(u64::MAX);

impl Sharded for Replica {
    type Shard = Shard;

    fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    fn lock(&self, shard: usize) -> impl DerefMut<Target = Shard> {
        let shard = &self.shards[shard];
        shard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Entries expire by the log's time.
    fn moment(&self, _: Millis) -> Moment {
        Moment {
            now: Millis(self.time().0),
            expirations: self.peek_agreed().expirations(),
        }
    }
}

impl Replica {
    /// Empty, as before the log's first entry. Groups have their counters in `registry`.
    pub fn new(registry: Arc<GroupRegistry>) -> Arc<Replica> {
        let hasher = KeyHasher::default();
        let shard = || CachePadded::new(Mutex::new(Shard::new(hasher.clone())));
        Arc::new(Replica {
            bell: Arc::default(),
            shards: std::iter::repeat_with(shard).take(SHARDS).collect(),
            group_counts: GroupCounts::new(registry),
            members: std::array::from_fn(|_| AtomicU64::new(0)),
            agreed: ArcSwap::default(),
            histories: ArcSwap::default(),
            roles: ArcSwap::default(),
            applied: AtomicU64::new(0),
            time_ms: AtomicU64::new(0),
            next_serial: AtomicU64::new(0),
            counts: Mutex::default(),
            idle_checks: IdleChecks::default(),
            questions: Questions::default(),
            version: AtomicU16::new(1),
            snapshot_bytes: Arc::default(),
            snapshots: AtomicU64::new(0),
            hasher,
        })
    }

    /// The entry of exactly this key, valid or not.
    pub(crate) fn stick(&self, key: KeyRef<'_>) -> Option<ReplicaEntry> {
        self.look_at(key, |entry| self.as_seen(entry))
    }

    /// Whether the key has an entry, and no server has answered its client.
    pub(crate) fn is_unanswered(&self, key: KeyRef<'_>) -> bool {
        self.visits(key) == Some(Visits::Unanswered)
    }

    pub(super) fn visits(&self, key: KeyRef<'_>) -> Option<Visits> {
        self.look_at(key, |entry| entry.visits)
    }

    /// Above the serial of every entry so far.
    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial.load(Ordering::Acquire)
    }

    pub(super) fn state_of(&self, key: KeyRef<'_>) -> Option<EntryState> {
        self.look_at(key, |entry| entry.state)
    }

    fn look_at<T>(&self, key: KeyRef<'_>, look: impl FnOnce(&Entry) -> T) -> Option<T> {
        let ip_hash = self.hasher.ip(key.ip);
        let shard = self.lock(shard_of(ip_hash));
        let slot = shard.store().find(ip_hash, key)?;
        Some(look(shard.entry(slot)))
    }

    /// The newest valid entry of an address that has a slice and a usable group. An
    /// [`Op::Assign`](super::ops::Op::Assign) for the address would find the same one. It may
    /// be provisional.
    pub(crate) fn latest_stick(&self, ip: ClientIp) -> Option<(Key, ReplicaEntry)> {
        let agreed = self.peek_agreed();
        let time = self.time();
        let ip_hash = self.hasher.ip(ip);
        let shard = self.lock(shard_of(ip_hash));
        let slot = shard.latest(ip_hash, ip, |entry| {
            entry.is_valid(time) && agreed.is_usable(entry.group)
        })?;
        let entry = shard.entry(slot);
        Some((entry.key().to_key(), self.as_seen(entry)))
    }

    fn as_seen(&self, entry: &Entry) -> ReplicaEntry {
        ReplicaEntry {
            group: entry.group,
            version: entry.version,
            expires: match entry.is_held() {
                true => HELD,
                false => entry.expires,
            },
            made_by: entry.is_provisional().then(|| self.member(entry.maker)),
            removed: entry.is_removed(),
            asked_at: match entry.is_asked_about() {
                true => entry.marked_at,
                false => Index(0),
            },
            returned: entry.visits == Visits::Regular,
        }
    }

    /// What the nodes have agreed on.
    pub(crate) fn load_agreed(&self) -> Arc<Agreed> {
        self.agreed.load_full()
    }

    pub(crate) fn view(&self) -> LogView {
        LogView {
            agreed: self.load_agreed(),
            roles: self.roles(),
            version: self.version(),
        }
    }

    pub(crate) fn roles(&self) -> Arc<Roles> {
        self.roles.load_full()
    }

    /// [`Replica::agreed`] for a short use, without counting a reference.
    pub(crate) fn peek_agreed(&self) -> Guard<Arc<Agreed>> {
        self.agreed.load()
    }

    /// The version in which to propose commands: the newest that every member understands.
    pub fn version(&self) -> u16 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn set_version(&self, version: u16) {
        self.version.store(version, Ordering::Release);
    }

    /// The last index of the log that is applied here.
    pub fn applied(&self) -> Index {
        Index(self.applied.load(Ordering::Acquire))
    }

    /// The log's time at that index.
    pub fn time(&self) -> LogTime {
        LogTime(self.time_ms.load(Ordering::Acquire))
    }

    /// Number of entries, including expired ones that were not removed yet.
    pub fn entries(&self) -> u64 {
        self.counts().entries
    }

    /// What the log's commands have done since its start. `hits` is 0: each node counts its own.
    /// `refusals` counts new keys that found the table full.
    pub fn counts(&self) -> Counts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bytes of entries that were copied because they changed while a snapshot was read.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Shows workers what is agreed on from now on.
    pub(super) fn publish(&self, agreed: Arc<Agreed>) {
        self.agreed.store(agreed);
    }

    /// Shows workers how far the log has been applied.
    pub(super) fn set_applied(&self, index: Index, time: LogTime, counts: Counts) {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner) = counts;
        self.time_ms.store(time.0, Ordering::Release);
        self.applied.store(index.0, Ordering::Release);
    }

    pub(super) fn member(&self, slot: u8) -> NodeId {
        let node = self.members.get(usize::from(slot));
        NodeId(node.map_or(0, |node| node.load(Ordering::Acquire)))
    }

    /// Gives a bit of [`Entry::nodes`] to a node.
    pub(super) fn set_member(&self, slot: u8, node: NodeId) {
        self.members[usize::from(slot)].store(node.0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
