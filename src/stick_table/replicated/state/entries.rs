//! All entries, for the thread that applies the log. Every change of an entry goes through here, to
//! keep the counts and the order of expiry up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use tcpffee_raft::ids::{Index, LogTime};
use tcpffee_raft::membership::MAX_MEMBERS;

use super::expiry_order::{ExpiryKey, ExpiryOrders};
use crate::config::ServiceId;
use crate::groups::StickId;
use crate::stick_table::listing::{ListedEntry, Shard as _, Sharded};
use crate::stick_table::replicated::entry::{Entry, EntryState};
use crate::stick_table::replicated::idle_checks::mark;
use crate::stick_table::replicated::replica::Replica;
use crate::stick_table::replicated::shard::Shard;
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};
use crate::stick_table::{Counts, Cursor};

/// An entry that an operator removed, at this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Removed {
    at: Index,
    serial: u64,
    position: Cursor,
}

/// All entries, and what follows from them.
#[derive(Debug)]
pub(in super::super) struct Entries {
    pub replica: Arc<Replica>,
    pub orders: ExpiryOrders,
    removed: BTreeSet<Removed>,
    /// Number of entries of each group that has some.
    groups: BTreeMap<StickId, u64>,
    /// Number of entries that have each member's bit.
    bits: [u64; MAX_MEMBERS],
    pub next_serial: u64,
    pub counts: Counts,
    /// Number of entries of unanswered clients.
    pub unanswered: u64,
    /// First answers for which no other answered client has been evicted yet.
    pub evictions_due: u64,
    /// The services of the first answers at the present index. `evictions_due` includes them.
    pub first_answers: Vec<ServiceId>,
    /// The set of removals that wait for their fence has changed.
    pub fences_changed: bool,
}

impl Entries {
    /// No entries. Empties the replica.
    pub fn new(replica: Arc<Replica>) -> Entries {
        for shard in 0..SHARDS {
            let empty = Shard::new(replica.hasher.clone());
            // Freed without the lock.
            let shard = std::mem::replace(&mut *replica.lock(shard), empty);
            let mut groups: BTreeMap<StickId, u64> = BTreeMap::new();
            for slot in 0..shard.store().slots() {
                let entry = shard.entry(slot);
                if entry.state != EntryState::Free {
                    *groups.entry(entry.group).or_default() += 1;
                }
            }
            for (group, entries) in groups {
                replica.group_counts.subtract(group, entries);
            }
        }
        replica.idle_checks.clear();
        replica.set_version(1);
        Entries {
            replica,
            orders: ExpiryOrders::default(),
            removed: BTreeSet::new(),
            groups: BTreeMap::new(),
            bits: [0; MAX_MEMBERS],
            next_serial: 1,
            counts: Counts::default(),
            unanswered: 0,
            evictions_due: 0,
            first_answers: Vec::new(),
            fences_changed: false,
        }
    }

    /// Adds an entry whose key has none.
    pub fn insert(&mut self, shard: &mut Shard, at: usize, ip_hash: u64, entry: Entry) -> u32 {
        let slot = shard.insert(ip_hash, entry);
        let entry = shard.entry(slot);
        self.account(None, Some(Facts::of(entry, at, slot)));
        self.replica.idle_checks.note(None, Some(entry));
        slot
    }

    /// Changes an entry, except its key.
    pub fn change(
        &mut self,
        shard: &mut Shard,
        at: usize,
        slot: u32,
        change: impl FnOnce(&mut Entry),
    ) {
        let entry = shard.entry(slot);
        let (before, mark_before) = (Facts::of(entry, at, slot), mark(entry));
        shard.change(slot, change);
        let entry = shard.entry(slot);
        self.account(Some(before), Some(Facts::of(entry, at, slot)));
        self.replica.idle_checks.note(mark_before, Some(entry));
    }

    /// Removes an entry.
    pub fn remove(&mut self, shard: &mut Shard, at: usize, slot: u32) {
        let entry = shard.remove(slot);
        self.account(Some(Facts::of(&entry, at, slot)), None);
        self.replica.idle_checks.note(mark(&entry), None);
    }

    /// The serial of a new entry.
    pub fn take_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    /// Number of entries of answered clients.
    pub fn answered(&self) -> u64 {
        self.counts.entries - self.unanswered
    }

    /// Number of entries of a group.
    pub fn of_group(&self, group: StickId) -> u64 {
        self.groups.get(&group).copied().unwrap_or(0)
    }

    /// The groups that have entries.
    pub fn groups(&self) -> impl Iterator<Item = StickId> + '_ {
        self.groups.keys().copied()
    }

    /// The indexes at which operators removed entries that still exist, ascending.
    pub fn removals(&self) -> impl Iterator<Item = Index> + '_ {
        self.removed.iter().map(|removed| removed.at)
    }

    /// Removes expired entries in the order of their expiry, at most `most`.
    pub fn purge(&mut self, time: LogTime, most: usize) {
        for _ in 0..most {
            let Some(first) = self.orders.next_to_expire(time) else {
                return;
            };
            self.remove_first(first);
            self.counts.expiries += 1;
        }
    }

    pub fn entry(&self, key: ExpiryKey) -> Entry {
        let shard = self.replica.lock(key.position.shard as usize);
        shard.entry(key.position.slot).clone()
    }

    /// Asks the nodes whether they have open connections of an entry that is to be evicted.
    pub fn ask_about(&mut self, key: ExpiryKey, index: Index) {
        let replica = Arc::clone(&self.replica);
        let (at, slot) = (key.position.shard as usize, key.position.slot);
        let mut shard = replica.lock(at);
        if !shard.entry(slot).is_asked_about() {
            self.change(&mut shard, at, slot, |entry| {
                entry.ask_about(EntryState::Evicting, index);
            });
        }
    }

    /// Removes an entry that is first in one of the orders.
    pub fn remove_first(&mut self, key: ExpiryKey) {
        self.remove_at(key.position);
    }

    /// Removes what operators removed up to this index.
    pub fn remove_passed(&mut self, passed: Index) {
        while let Some(removed) = self.removed.first().copied()
            && removed.at <= passed
        {
            self.remove_at(removed.position);
        }
    }

    fn remove_at(&mut self, position: Cursor) {
        let replica = Arc::clone(&self.replica);
        let at = position.shard as usize;
        self.remove(&mut replica.lock(at), at, position.slot);
    }

    /// Some members hold nothing any more. The entries that they held live until `until` at least.
    pub fn end_holds(&mut self, members: u64, until: impl Fn(&Entry) -> LogTime) {
        self.for_each_of(members, |entries, shard, at, slot| {
            if shard.entry(slot).holders() & members != 0 {
                entries.change(shard, at, slot, |entry| {
                    entry.nodes &= !members;
                    entry.expires = entry.expires.max(until(entry));
                });
            }
        });
    }

    /// Some members have left the cluster: no entry keeps their bits. Provisional entries that only
    /// they used live until `until` as if a connection was established, because a member that has
    /// left may not know it yet.
    pub fn remove_members(&mut self, members: u64, until: impl Fn(&Entry) -> LogTime) {
        self.end_holds(members, &until);
        self.for_each_of(members, |entries, shard, at, slot| {
            let entry = shard.entry(slot);
            let left = entry.nodes & !members;
            if left == entry.nodes || !entry.is_provisional() {
                return;
            }
            entries.change(shard, at, slot, |entry| {
                if left != 0 {
                    entry.remove_users(members);
                    return;
                }
                entry.activate();
                entry.expires = entry.expires.max(until(entry));
            });
        });
    }

    /// Calls `visit` for every entry, if any has a bit of these members.
    fn for_each_of(
        &mut self,
        members: u64,
        visit: impl FnMut(&mut Entries, &mut Shard, usize, u32),
    ) {
        if bits_of(members).any(|member| self.bits[member] > 0) {
            self.for_each(visit);
        }
    }

    /// Calls `visit` for every entry. No shard is locked for more than [`SLOTS_PER_LOCK`] slots.
    pub fn for_each(&mut self, mut visit: impl FnMut(&mut Entries, &mut Shard, usize, u32)) {
        let replica = Arc::clone(&self.replica);
        let mut next = Some(Cursor::START);
        while let Some(from) = next {
            let at = from.shard as usize;
            (_, next) = replica.visit(from, SLOTS_PER_LOCK, |shard, slot| {
                visit(self, shard, at, slot);
                ControlFlow::Continue(())
            });
        }
    }

    /// Updates what follows from an entry after it has changed.
    fn account(&mut self, before: Option<Facts>, after: Option<Facts>) {
        self.update_orders(before, after);
        let removed = |facts: Option<Facts>| facts.and_then(|facts| facts.removed);
        if removed(before) != removed(after) {
            removed(before).map(|removed| self.removed.remove(&removed));
            removed(after).map(|removed| self.removed.insert(removed));
            self.fences_changed = true;
        }
        let nodes = |facts: Option<Facts>| facts.map_or(0, |facts| facts.nodes);
        let (nodes_before, nodes_after) = (nodes(before), nodes(after));
        bits_of(nodes_before & !nodes_after).for_each(|member| self.bits[member] -= 1);
        bits_of(nodes_after & !nodes_before).for_each(|member| self.bits[member] += 1);
        let is_unanswered = |facts: Option<Facts>| facts.is_some_and(|facts| facts.is_unanswered);
        match (is_unanswered(before), is_unanswered(after)) {
            (false, true) => self.unanswered += 1,
            (true, false) => {
                self.unanswered -= 1;
                self.evictions_due = self.evictions_due.saturating_add(after.is_some().into());
                self.first_answers.extend(after.map(|it| it.service));
            }
            _ => {}
        }
        let group = |facts: Option<Facts>| facts.map(|facts| facts.group);
        if group(before) != group(after) {
            group(before).inspect(|&group| self.uncount(group));
            group(after).inspect(|&group| self.count(group));
        }
    }

    fn update_orders(&mut self, before: Option<Facts>, after: Option<Facts>) {
        let [kind_before, kind_after] =
            [before, after].map(|it| it.map(|it| (it.service, it.is_unanswered)));
        let [key_before, key_after] = [before, after].map(|it| it?.order);
        if let Some((service, is_unanswered)) = kind_after.filter(|_| kind_before != kind_after) {
            self.orders.count(service, is_unanswered, 1);
        }
        if key_before != key_after {
            key_before.inspect(|&key| self.orders.remove(key));
            key_after.inspect(|&key| self.orders.insert(key));
        }
        if let Some((service, is_unanswered)) = kind_before.filter(|_| kind_before != kind_after) {
            self.orders.count(service, is_unanswered, -1);
        }
    }

    fn count(&mut self, group: StickId) {
        *self.groups.entry(group).or_default() += 1;
        self.counts.entries += 1;
        self.replica.group_counts.add(group, 1);
    }

    fn uncount(&mut self, group: StickId) {
        let entries = self.groups.entry(group).or_default();
        *entries = entries.saturating_sub(1);
        if *entries == 0 {
            self.groups.remove(&group);
        }
        self.counts.entries = self.counts.entries.saturating_sub(1);
        self.replica.group_counts.subtract(group, 1);
    }
}

/// What [`Entries`] keeps of an entry.
#[derive(Clone, Copy)]
struct Facts {
    order: Option<ExpiryKey>,
    service: ServiceId,
    removed: Option<Removed>,
    nodes: u64,
    group: StickId,
    is_unanswered: bool,
}

impl Facts {
    fn of(entry: &Entry, at: usize, slot: u32) -> Facts {
        let shard = at as u32;
        let (serial, position) = (entry.serial, Cursor { shard, slot });
        Facts {
            order: ExpiryKey::of(entry, position),
            service: entry.ip.service(),
            removed: entry.is_removed().then_some(Removed {
                at: entry.marked_at,
                serial,
                position,
            }),
            nodes: entry.nodes,
            group: entry.group,
            is_unanswered: !entry.visits.is_answered(),
        }
    }
}

/// The numbers of the bits that are set.
fn bits_of(mut members: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = members.trailing_zeros();
        members &= members.wrapping_sub(1);
        (bit < u64::BITS).then_some(bit as usize)
    })
}
