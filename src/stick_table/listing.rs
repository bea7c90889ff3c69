//! Reads sticks from a standalone or a replicated table: by key, by client address, or all of them
//! page by page.
//!
//! A locked shard blocks connections. Every search therefore limits how many storage slots it
//! scans. It locks one shard at a time, for at most [`SLOTS_PER_LOCK`] slots.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::{ControlFlow, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::config::{self, IpNetwork};
use crate::groups::StickId;
use crate::util::clock::Millis;

use super::replicated::node::Node;
use super::store::{KeyHasher, SHARDS, SLOTS_PER_LOCK, Store, StoredEntry, shard_of};
use super::{ClientIp, Counts, Expirations, Key, KeyRef, Settings, Table};

/// Maximum number of one client address's sticks that are examined to find its most recent usable
/// stick.
const MAX_LATEST: usize = 256;

/// A position in the stick table from which a listing continues. A cursor stays valid because
/// sticks never move in storage: a stick that exists throughout a listing is listed exactly once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    pub(super) shard: u32,
    pub(super) slot: u32,
}

/// Maximum number of decimal digits in the text form of a cursor.
const CURSOR_DIGITS: usize = 19;

impl Cursor {
    /// The position before the table's first stick.
    pub const START: Cursor = Cursor { shard: 0, slot: 0 };

    /// Encodes the cursor as one number, which an API client sends back to get the next page.
    pub fn to_u64(self) -> u64 {
        u64::from(self.shard) << 32 | u64::from(self.slot)
    }

    /// Parses a cursor from the decimal number that an API client sent back. Returns `None` if the
    /// text is not such a number.
    pub fn parse(text: &str) -> Option<Cursor> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = text.parse().ok();
        let number = number.filter(|_| is_plain && text.len() <= CURSOR_DIGITS);
        number.map(Cursor::from_u64)
    }

    /// Decodes a number from [`Cursor::to_u64`]. Every `u64` is a valid cursor, though it may point
    /// past the last stick.
    pub fn from_u64(number: u64) -> Cursor {
        Cursor {
            shard: (number >> 32) as u32,
            slot: number as u32, // keeps the lower 32 bits
        }
    }
}

/// Restricts a listing of sticks to certain client addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressFilter {
    /// Matches exactly this client address.
    One(IpAddr),
    /// Matches every client address in this network.
    Network(IpNetwork),
}

impl AddressFilter {
    pub(crate) fn contains(self, ip: IpAddr) -> bool {
        let address = ip.to_canonical();
        let prefix = if address.is_ipv4() { 32 } else { 128 };
        match self {
            AddressFilter::One(one) => one.to_canonical() == address,
            AddressFilter::Network(network) => network.covers(&IpNetwork { address, prefix }),
        }
    }

    /// Parses an IP address, or a network in CIDR notation.
    ///
    /// # Errors
    /// If the text is neither, returns a description of the expected format.
    pub fn parse(text: &str) -> Result<AddressFilter, String> {
        if text.contains('/') {
            return config::network(text).map(AddressFilter::Network);
        }
        let address = text.parse().map(AddressFilter::One);
        address.map_err(|_| "an IP address, or a network such as \"10.0.0.0/8\"".to_owned())
    }
}

/// Limits for one page of a listing of sticks. The page ends as soon as any limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// Maximum number of sticks on the page.
    pub limit: usize,
    /// Maximum total size of the `slice` fields of the page's keys, in bytes. The last stick may
    /// exceed this limit.
    pub slice_bytes: usize,
    /// Maximum number of storage slots to scan for the page, whether or not they hold a matching
    /// stick.
    pub slots: usize,
}

/// A snapshot of one stick, for listings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryView {
    pub key: Key,
    pub group: StickId,
    /// Time until the stick expires; zero if it has expired but was not removed yet. `None` while
    /// the client has open connections. In a cluster, those of other nodes count once they are
    /// reported to the Raft log.
    pub expires_in: Option<Duration>,
    /// Number of the client's open connections. In a cluster, the number of nodes that are
    /// known to have any.
    pub connections: u32,
    /// Whether the stick's group was chosen so recently that no connection has reached it yet.
    pub provisional: bool,
}

/// A summary of the sticks that a group still has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemainingSticks {
    /// The time until the last stick would expire if all connections ended now.
    pub left: Duration,
    /// The bit mask of the cluster members that retain any of the sticks. A [`TableReader`] leaves
    /// out this node.
    pub retainers: u64,
}

/// The current time and the `expiration` settings, from which the sticks' expiry is computed.
#[derive(Clone, Debug)]
pub(super) struct Moment {
    /// The current time. In a cluster, this is the time recorded in the Raft log.
    pub now: Millis,
    pub expirations: Expirations,
}

/// A stored stick that can be shown in a listing.
pub(super) trait ListedEntry: StoredEntry {
    /// Returns the time until the stick expires, or `None` while the client has open connections.
    /// In a cluster, only connections that were reported to the Raft log are considered.
    fn expires_in(&self, at: &Moment) -> Option<Duration>;
    /// Returns the time until the stick would expire if all its connections ended now.
    fn time_left(&self, at: &Moment) -> Duration {
        self.expires_in(at)
            .unwrap_or_else(|| at.expirations.of(self.key().ip.service()))
    }

    /// Returns the number of the client's open connections. In a cluster, returns the number of
    /// nodes that have reported open connections of this client to the Raft log.
    fn connections(&self) -> u32;
    /// Returns the bit mask of the cluster members that retain the stick, or 0 outside the Raft log.
    fn retainer_mask(&self) -> u64 {
        0
    }

    /// Returns whether the stick's group was chosen so recently that no connection has reached it
    /// yet.
    fn is_provisional(&self) -> bool;

    fn view(&self, at: &Moment) -> EntryView {
        EntryView {
            key: self.key().to_key(),
            group: self.group(),
            expires_in: self.expires_in(at),
            connections: self.connections(),
            provisional: self.is_provisional(),
        }
    }
}

/// Read access to one shard of a standalone or replicated stick table.
pub(super) trait Shard {
    type Entry: ListedEntry;

    fn store(&self) -> &Store<Self::Entry>;

    /// Returns the storage slots of the sticks whose keys have this address and a `slice` (such as
    /// bytes from a first message). The most recent stick comes first.
    fn of_address(&self, ip_hash: u64, ip: ClientIp) -> impl Iterator<Item = u32>;

    /// Returns the storage slot of this address's most recent stick that `is_wanted` accepts. Only
    /// keys with a `slice` are considered, and at most [`MAX_LATEST`] of them.
    fn latest(
        &self,
        ip_hash: u64,
        ip: ClientIp,
        is_wanted: impl Fn(&Self::Entry) -> bool,
    ) -> Option<u32> {
        let mut latest = self.of_address(ip_hash, ip).take(MAX_LATEST);
        latest.find(|&slot| is_wanted(&self.store()[slot]))
    }
}

/// A stick table that is split into [`SHARDS`] separately locked shards.
pub(super) trait Sharded {
    type Shard: Shard;

    fn hasher(&self) -> &KeyHasher;

    fn lock(&self, shard: usize) -> impl DerefMut<Target = Self::Shard>;

    /// Returns the time and settings by which this table's sticks expire. `now` is the process's
    /// clock, which a replicated table replaces by the time in the Raft log.
    fn moment(&self, now: Millis) -> Moment;

    /// Locks the shard of `from`, and calls `visit` for each used storage slot from there on. Stops
    /// when `visit` breaks, after `most_slots` slots, or at the end of the shard.
    ///
    /// Returns the number of slots scanned and the cursor at which to continue, which is `None` at
    /// the end of the table.
    fn visit(
        &self,
        from: Cursor,
        most_slots: usize,
        mut visit: impl FnMut(&mut Self::Shard, u32) -> ControlFlow<()>,
    ) -> (usize, Option<Cursor>) {
        if from.shard as usize >= SHARDS {
            return (0, None);
        }
        let most_slots = most_slots.clamp(1, SLOTS_PER_LOCK) as u32;
        let mut shard = self.lock(from.shard as usize);
        let slots = shard.store().slots();
        let end = slots.min(from.slot.saturating_add(most_slots));
        let passed = |end: u32| end.saturating_sub(from.slot) as usize;
        for slot in from.slot..end {
            let is_used = shard.store()[slot].next_free().is_none();
            if is_used && visit(&mut shard, slot).is_break() {
                let slot = slot + 1;
                return (passed(slot), Some(Cursor { slot, ..from }));
            }
        }
        if end < slots {
            return (passed(end), Some(Cursor { slot: end, ..from }));
        }
        let shard = from.shard + 1;
        let next = ((shard as usize) < SHARDS).then_some(Cursor { shard, slot: 0 });
        (passed(end), next)
    }

    /// Returns the stick with exactly this key, if there is one.
    fn get(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        let at = self.moment(now);
        let ip_hash = self.hasher().ip(key.ip);
        let shard = self.lock(shard_of(ip_hash));
        let slot = shard.store().find(ip_hash, key)?;
        Some(shard.store()[slot].view(&at))
    }

    /// Returns up to `limit` sticks starting at `from`, and the cursor for the next page. That
    /// cursor is `None` at the end of the table.
    #[cfg(test)]
    fn page(&self, from: Cursor, limit: usize, now: Millis) -> (Vec<EntryView>, Option<Cursor>) {
        let limits = PageLimits {
            limit,
            slice_bytes: usize::MAX,
            slots: usize::MAX,
        };
        self.search(from, limits, now, |_, _| true)
    }

    /// Returns one page of the sticks that `is_wanted` accepts, and the cursor for the next page.
    /// Implements [`TableReader::find`].
    fn search(
        &self,
        from: Cursor,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        let mut page = Page::new(limits, self.moment(now));
        let next = self.fill(&mut page, from, SHARDS as u32, &is_wanted);
        (page.entries, next)
    }

    /// Returns one page of the sticks of one client address, and the cursor for the next page.
    /// Implements [`TableReader::find_of_address`].
    fn search_address(
        &self,
        ip: ClientIp,
        from: Option<Cursor>,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        let mut page = Page::new(limits, self.moment(now));
        let shard = shard_of(self.hasher().ip(ip)) as u32;
        let from = match from {
            None if self.list_address(ip, &mut page, &is_wanted) => return (page.entries, None),
            None => {
                page = Page::new(limits, page.at);
                Cursor { shard, slot: 0 }
            }
            // Return nothing for a cursor in another shard: all sticks of one address are in the
            // same shard.
            Some(from) if from.shard != shard => return (Vec::new(), None),
            Some(from) => from,
        };
        let is_wanted = |key: KeyRef<'_>, group| key.ip == ip && is_wanted(key, group);
        let next = self.fill(&mut page, from, shard + 1, &is_wanted);
        (page.entries, next)
    }

    /// Returns, for each of these groups, the time until its last stick expires. Implements
    /// [`TableReader::last_remaining`].
    fn last_remaining(
        &self,
        groups: &BTreeSet<StickId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<StickId, RemainingSticks> {
        let at = self.moment(now);
        let mut last: BTreeMap<StickId, RemainingSticks> = groups
            .iter()
            .map(|&group| (group, RemainingSticks::default()))
            .collect();
        let (mut next, mut passed) = (Some(Cursor::START), 0);
        while let Some(cursor) = next {
            if passed >= most_slots {
                return BTreeMap::new();
            }
            let (slots, after) = self.visit(cursor, SLOTS_PER_LOCK, |shard, slot| {
                let entry = &shard.store()[slot];
                if let Some(last) = last.get_mut(&entry.group()) {
                    last.left = entry.time_left(&at).max(last.left);
                    last.retainers |= entry.retainer_mask();
                }
                ControlFlow::Continue(())
            });
            passed += slots;
            next = after;
        }
        last
    }

    /// Fills `page` with sticks, starting at `from` and stopping before shard number `end`. Returns
    /// the cursor at which to continue, or `None` if `end` was reached.
    fn fill(
        &self,
        page: &mut Page,
        from: Cursor,
        end: u32,
        is_wanted: &impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> Option<Cursor> {
        let mut next = Some(from);
        while let Some(cursor) = next.filter(|cursor| cursor.shard < end)
            && page.has_room()
        {
            let most_slots = page.slots_left;
            let (passed, after) = self.visit(cursor, most_slots, |shard, slot| {
                page.add(&shard.store()[slot], is_wanted)
            });
            // Charge at least one slot, because visiting an empty shard takes time too.
            page.slots_left = page.slots_left.saturating_sub(passed.max(1));
            next = after;
        }
        next.filter(|cursor| cursor.shard < end)
    }

    /// Adds all sticks of one client address that `is_wanted` accepts to `page`. Returns `false` if
    /// the address has too many sticks to list them at once.
    fn list_address(
        &self,
        ip: ClientIp,
        page: &mut Page,
        is_wanted: &impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> bool {
        let ip_hash = self.hasher().ip(ip);
        let shard = self.lock(shard_of(ip_hash));
        let mut slots: Vec<u32> = shard.of_address(ip_hash, ip).take(SLOTS_PER_LOCK).collect();
        if slots.len() == SLOTS_PER_LOCK {
            return false;
        }
        slots.extend(shard.store().find(ip_hash, KeyRef { ip, slice: None }));
        slots.sort_unstable(); // the same order as in a scan of the shard
        slots.into_iter().all(|slot| {
            let has_room = page.has_room();
            if has_room {
                let _ = page.add(&shard.store()[slot], is_wanted);
            }
            has_room
        })
    }
}

/// One page of a listing of sticks, while it is being filled.
pub(super) struct Page {
    entries: Vec<EntryView>,
    limits: PageLimits,
    at: Moment,
    slice_bytes: usize,
    slots_left: usize,
}

impl Page {
    fn new(limits: PageLimits, at: Moment) -> Page {
        Page {
            entries: Vec::new(),
            limits,
            at,
            slice_bytes: 0,
            slots_left: limits.slots,
        }
    }

    fn has_room(&self) -> bool {
        self.has_room_for_entries() && self.slots_left > 0
    }

    fn has_room_for_entries(&self) -> bool {
        self.entries.len() < self.limits.limit && self.slice_bytes < self.limits.slice_bytes
    }

    /// Adds a stick to the page if `is_wanted` accepts it. Returns `Break` once the page is full.
    fn add(
        &mut self,
        entry: &impl ListedEntry,
        is_wanted: &impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> ControlFlow<()> {
        let key = entry.key();
        if is_wanted(key, entry.group()) {
            self.slice_bytes += key.slice.map_or(0, <[u8]>::len);
            self.entries.push(entry.view(&self.at));
        }
        match self.has_room_for_entries() {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    }
}

/// Read access to the stick table, for statistics and commands. Clones read the same table.
#[derive(Clone, Debug)]
pub enum TableReader {
    /// The stick table of a standalone node.
    Standalone(Arc<Table>),
    /// This node's copy of the cluster's stick table, as far as the node has applied the Raft log.
    /// Sticks that the node has created while it had no leader are included.
    Replicated(Arc<Node>),
}

impl TableReader {
    /// Returns the number of sticks, including expired sticks that were not removed yet.
    pub fn entries(&self) -> u64 {
        match self {
            TableReader::Standalone(table) => table.entries(),
            TableReader::Replicated(node) => node.fallback().entries(),
        }
    }

    /// Returns the table's counters. In a cluster, `hits` and `refusals` cover only this node.
    pub fn counts(&self) -> Counts {
        match self {
            TableReader::Standalone(table) => table.counts(),
            TableReader::Replicated(node) => Counts {
                hits: node.counters().hits.load(Ordering::Relaxed),
                refusals: node.counters().refusals.load(Ordering::Relaxed),
                ..node.fallback().table_counts()
            },
        }
    }

    /// Returns the table's current settings. In a cluster, these are the settings on which the
    /// nodes have agreed, unless this node is serving without a leader.
    pub fn settings(&self) -> Settings {
        match self {
            TableReader::Standalone(table) => table.settings(),
            TableReader::Replicated(node) if node.phase().is_alone() => {
                node.fallback().table().settings()
            }
            TableReader::Replicated(node) => {
                let agreed = node.replica().agreed();
                Settings {
                    expirations: agreed.expirations(),
                    max_entries: usize::try_from(agreed.max_entries).unwrap_or(usize::MAX),
                    full: agreed.full,
                    forced_balance: None,
                }
            }
        }
    }

    /// Returns the stick with exactly this key, if there is one.
    pub(crate) fn stick(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        match self {
            TableReader::Standalone(table) => table.get(key, now),
            TableReader::Replicated(node) => {
                let entry = node.fallback().get(key, now)?;
                Some(node.fallback().with_own_connections(entry))
            }
        }
    }

    /// Returns one page of the sticks that `is_wanted` accepts, starting at `from`. Also returns
    /// the cursor for the next page, or `None` at the end of the table. A page may be empty even
    /// though more pages follow.
    pub(crate) fn find(
        &self,
        from: Cursor,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        match self {
            TableReader::Standalone(table) => table.search(from, limits, now, is_wanted),
            TableReader::Replicated(node) => {
                with_own_connections(node, node.fallback().search(from, limits, now, is_wanted))
            }
        }
    }

    /// Works like [`TableReader::find`], but lists only the sticks of one client address. A few
    /// sticks are looked up directly; if there are many, the address's shard is scanned.
    pub(crate) fn find_of_address(
        &self,
        ip: ClientIp,
        from: Option<Cursor>,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        match self {
            TableReader::Standalone(table) => {
                table.search_address(ip, from, limits, now, is_wanted)
            }
            TableReader::Replicated(node) => with_own_connections(
                node,
                node.fallback()
                    .search_address(ip, from, limits, now, is_wanted),
            ),
        }
    }

    /// Returns, for each of these groups, the time until its last stick expires. The map is empty
    /// if more than `most_slots` storage slots would have to be scanned.
    pub(crate) fn last_remaining(
        &self,
        groups: &BTreeSet<StickId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<StickId, RemainingSticks> {
        match self {
            TableReader::Standalone(table) => table.last_remaining(groups, most_slots, now),
            TableReader::Replicated(node) => {
                node.fallback().last_remaining(groups, most_slots, now)
            }
        }
    }
}

fn with_own_connections<T>(node: &Node, (page, next): (Vec<EntryView>, T)) -> (Vec<EntryView>, T) {
    let complete = |it| node.fallback().with_own_connections(it);
    (page.into_iter().map(complete).collect(), next)
}

#[cfg(test)]
mod tests;
