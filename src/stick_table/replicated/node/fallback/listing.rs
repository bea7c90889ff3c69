//! Presents the replica and the fallback table as one table, for statistics and commands. A paged
//! listing shows the replica's remaining sticks first, then those of the fallback table.

use std::collections::{BTreeMap, BTreeSet};

use super::Fallback;
use crate::groups::StickId;
use crate::stick_table::listing::{EntryView, RemainingSticks, Sharded};
use crate::stick_table::replicated::node::records::LocalEntry;

use crate::stick_table::store::SHARDS;
use crate::stick_table::{ClientIp, Counts, Cursor, KeyRef, PageLimits};
use crate::util::clock::Millis;

/// The offset added to a cursor's shard number to show that the cursor points into the fallback
/// table, not into the replica.
const OWN_SHARDS: u32 = SHARDS as u32;
/// A special cursor that means: continue at the start of the fallback table.
const OWN_START: Cursor = Cursor {
    shard: 2 * OWN_SHARDS,
    slot: 0,
};

type Page = (Vec<EntryView>, Option<Cursor>);

/// These methods implement [`TableReader`](crate::stick_table::TableReader) for a cluster node, by
/// combining the replica and the fallback table.
impl Fallback {
    pub fn entries(&self) -> u64 {
        if self.absence().is_none() {
            return self.cx.replica.entries();
        }
        let outdated = self.cx.registry.outdated_sticks();
        self.cx.replica.entries().saturating_sub(outdated) + self.table.entries()
    }

    /// Returns the combined statistics of the replica and the fallback table. This node's hits and
    /// refusals are not included; `Node::counters` has them.
    pub fn table_counts(&self) -> Counts {
        let (agreed, own) = (self.cx.replica.counts(), self.table.counts());
        Counts {
            entries: self.entries(),
            assignments: agreed.assignments + own.assignments,
            reassignments: agreed.reassignments + own.reassignments,
            moves: agreed.moves + own.moves,
            expiries: agreed.expiries + own.expiries,
            evictions: agreed.evictions + own.evictions,
            ..agreed
        }
    }

    pub fn get(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        let own = self.table.get(key, now);
        own.or_else(|| self.as_shown(self.cx.replica.get(key, now)?, now))
    }

    /// Shows a stick as retained if this node has connections that are not in the Raft log yet.
    pub fn with_own_connections(&self, entry: EntryView) -> EntryView {
        let is_open = |it: &LocalEntry| it.open > 0 && it.group == entry.group;
        if !self.records.has_entry(entry.key.as_ref(), is_open) {
            return entry;
        }
        EntryView {
            expires_in: None,
            connections: entry.connections.max(1),
            provisional: false,
            ..entry
        }
    }

    /// Returns whether the key has a stick that is not marked for removal, in either the fallback
    /// table or the replica.
    pub fn has_entry(&self, key: KeyRef<'_>) -> bool {
        let now = self.cx.runtime.running_time();
        let is_logged = self.cx.replica.stick(key).is_some_and(|seen| !seen.removed);
        self.table.get(key, now).is_some() || (is_logged && self.get(key, now).is_some())
    }

    pub fn search(
        &self,
        from: Cursor,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> Page {
        let (replica, table) = (&self.cx.replica, &self.table);
        let is_valid = self.unless_lapsed(&is_wanted);
        self.both(
            (Some(from), limits, now),
            |from| replica.search(from.unwrap_or_default(), limits, now, is_valid),
            |from, limits| table.search(from.unwrap_or_default(), limits, now, &is_wanted),
        )
    }

    pub fn search_address(
        &self,
        ip: ClientIp,
        from: Option<Cursor>,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> Page {
        let (replica, table) = (&self.cx.replica, &self.table);
        let is_valid = self.unless_lapsed(&is_wanted);
        self.both(
            (from, limits, now),
            |from| replica.search_address(ip, from, limits, now, is_valid),
            |from, limits| table.search_address(ip, from, limits, now, &is_wanted),
        )
    }

    pub fn last_remaining(
        &self,
        groups: &BTreeSet<StickId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<StickId, RemainingSticks> {
        if !self.cx.phase.get().is_alone() {
            let own = self.cx.replica.bit_of(self.cx.identity.node);
            let mut last = self.cx.replica.last_remaining(groups, most_slots, now);
            last.values_mut().for_each(|it| it.retainers &= !own);
            return last;
        }
        let mut last = self.table.last_remaining(groups, most_slots, now);
        self.cx.with_groups(|groups| {
            for (&id, last) in &mut last {
                let of_replica = groups
                    .by_stick_id(id)
                    .map(|it| self.replica_left(it.settings.service.expiration));
                last.left = of_replica.unwrap_or_default().max(last.left);
            }
        });
        last
    }

    /// Wraps the filter `is_wanted` so that it also skips replica sticks that have expired while
    /// the node has no leader. Such sticks then take no room in a page of results.
    fn unless_lapsed(
        &self,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> impl Fn(KeyRef<'_>, StickId) -> bool {
        let (is_alone, has_ended) = (self.cx.phase.get().is_alone(), self.ended_clients());
        move |key, group| !(is_alone && has_ended(key.ip)) && is_wanted(key, group)
    }

    fn both(
        &self,
        (from, limits, now): (Option<Cursor>, PageLimits, Millis),
        of_replica: impl FnOnce(Option<Cursor>) -> Page,
        of_own: impl FnOnce(Option<Cursor>, PageLimits) -> Page,
    ) -> Page {
        if self.absence().is_none() {
            return of_replica(from);
        }
        let in_own = from.filter(|from| from.shard >= OWN_SHARDS);
        let mut entries = Vec::new();
        if in_own.is_none() {
            let (found, next) = of_replica(from);
            entries.extend(found.into_iter().filter_map(|it| self.as_shown(it, now)));
            if next.is_some() || entries.len() >= limits.limit {
                return (entries, next.or(Some(OWN_START)));
            }
        }
        let shift = |at: Cursor, shard| Cursor { shard, ..at };
        let from = in_own.filter(|&from| from != OWN_START);
        let from = from.map(|from| shift(from, from.shard - OWN_SHARDS));
        let limit = limits.limit - entries.len();
        let (found, next) = of_own(from, PageLimits { limit, ..limits });
        entries.extend(found);
        (entries, next.map(|it| shift(it, it.shard + OWN_SHARDS)))
    }

    /// Adjusts a stick of the replica for display on this node. Returns `None` if the fallback
    /// table has taken over the key, or if the stick has expired while the node has no leader.
    fn as_shown(&self, entry: EntryView, now: Millis) -> Option<EntryView> {
        if !self.cx.phase.get().is_alone() {
            let own = self.table.get(entry.key.as_ref(), now);
            return own.is_none().then_some(entry);
        }
        let left = self.replica_left(self.table.expirations().of(entry.key.ip.service()));
        let left = entry.key.ip.lifetime(left).duration();
        let (_, shard) = self.records.lock_shard(entry.key.as_ref());
        let is_current = !left.is_zero()
            && (!shard.replaced.contains(&entry.key)
                || self.is_renewed_by_others(entry.key.as_ref()));
        is_current.then_some(EntryView {
            expires_in: Some(left),
            connections: 0,
            ..entry
        })
    }
}
