//! Looking at the entries of either table: one key, the entries of an address, or all of them page
//! by page.
//!
//! Connections wait for a shard while it is locked. So every search has a limit on the slots that
//! it passes, and locks one shard at a time, for at most [`SLOTS_PER_LOCK`] of them.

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

/// Most entries of one address that are looked at to find the latest valid one.
const MAX_LATEST: usize = 256;

/// A position in a table, from which a listing continues. It stays valid: entries keep their place,
/// so an entry that exists throughout a listing is listed once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    pub(super) shard: u32,
    pub(super) slot: u32,
}

/// Most digits of a cursor as a number.
const CURSOR_DIGITS: usize = 19;

impl Cursor {
    /// Before the first entry.
    pub const START: Cursor = Cursor { shard: 0, slot: 0 };

    /// As one number, for a client to send back.
    pub fn to_u64(self) -> u64 {
        u64::from(self.shard) << 32 | u64::from(self.slot)
    }

    /// Reads the number that a client sent back.
    pub fn parse(text: &str) -> Option<Cursor> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = text.parse().ok();
        let number = number.filter(|_| is_plain && text.len() <= CURSOR_DIGITS);
        number.map(Cursor::from_u64)
    }

    /// From [`Cursor::to_u64`]. Any other number is a position too, maybe after the last entry.
    pub fn from_u64(number: u64) -> Cursor {
        Cursor {
            shard: (number >> 32) as u32,
            slot: number as u32, // the lower half
        }
    }
}

/// Whose entries to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressFilter {
    /// One address.
    One(IpAddr),
    /// All addresses of a network.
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

    /// Reads an address, or a network in CIDR notation.
    ///
    /// # Errors
    /// What was expected, if the text is neither.
    pub fn parse(text: &str) -> Result<AddressFilter, String> {
        if text.contains('/') {
            return config::network(text).map(AddressFilter::Network);
        }
        let address = text.parse().map(AddressFilter::One);
        address.map_err(|_| "an IP address, or a network such as \"10.0.0.0/8\"".to_owned())
    }
}

/// Limits of one page. It ends at the first one reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// Most entries.
    pub limit: usize,
    /// Most bytes of slices, exceeded by at most one entry.
    pub slice_bytes: usize,
    /// Most slots to look at, whatever is found in them.
    pub slots: usize,
}

/// An entry at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryView {
    /// The client.
    pub key: Key,
    /// Its group.
    pub group: StickId,
    /// Time until it expires; `None` while connections are open, zero if it has expired and was not
    /// removed yet.
    pub expires_in: Option<Duration>,
    /// Open connections; in a cluster, nodes that have some.
    pub connections: u32,
    /// No connection has reached the group yet.
    pub provisional: bool,
}

/// The time by which a table's entries expire.
#[derive(Clone, Debug)]
pub(super) struct Moment {
    /// In a cluster, the log's time.
    pub now: Millis,
    pub expirations: Expirations,
}

/// What is shown of an entry.
pub(super) trait ListedEntry: StoredEntry {
    /// [`EntryView::expires_in`]
    fn expires_in(&self, at: &Moment) -> Option<Duration>;
    /// The same if its connections ended now.
    fn time_left(&self, at: &Moment) -> Duration {
        self.expires_in(at)
            .unwrap_or_else(|| at.expirations.of(self.key().ip.service()))
    }

    /// [`EntryView::connections`]
    fn connections(&self) -> u32;
    /// [`EntryView::provisional`]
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

/// One shard of a table.
pub(super) trait Shard {
    type Entry: ListedEntry;

    fn store(&self) -> &Store<Self::Entry>;

    /// The slots of an address's entries that have a slice, the latest first.
    fn of_address(&self, ip_hash: u64, ip: ClientIp) -> impl Iterator<Item = u32>;

    /// The latest of these entries for which `is_wanted` is true.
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

/// A table in [`SHARDS`] shards.
pub(super) trait Sharded {
    type Shard: Shard;

    fn hasher(&self) -> &KeyHasher;

    fn lock(&self, shard: usize) -> impl DerefMut<Target = Self::Shard>;

    /// The time by which entries expire; `now` is this process's.
    fn moment(&self, now: Millis) -> Moment;

    /// Calls `visit` for the used slots from a position on, with their shard locked, until it
    /// breaks or `most_slots` are passed. Returns how many were, and where to continue: `None` at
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

    /// The entry of exactly this key.
    fn get(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        let at = self.moment(now);
        let ip_hash = self.hasher().ip(key.ip);
        let shard = self.lock(shard_of(ip_hash));
        let slot = shard.store().find(ip_hash, key)?;
        Some(shard.store()[slot].view(&at))
    }

    /// Up to `limit` entries from a position on, and where to continue: `None` at the end of the
    /// table.
    #[cfg(test)]
    fn page(&self, from: Cursor, limit: usize, now: Millis) -> (Vec<EntryView>, Option<Cursor>) {
        let limits = PageLimits {
            limit,
            slice_bytes: usize::MAX,
            slots: usize::MAX,
        };
        self.search(from, limits, now, |_, _| true)
    }

    /// [`TableReader::find`]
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

    /// [`TableReader::find_of_address`]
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
                page.restart();
                Cursor { shard, slot: 0 }
            }
            // Cursors of this listing are in this shard. Any other shard has no entry of the
            // address.
            Some(from) if from.shard != shard => return (Vec::new(), None),
            Some(from) => from,
        };
        let is_wanted = |key: KeyRef<'_>, group| key.ip == ip && is_wanted(key, group);
        let next = self.fill(&mut page, from, shard + 1, &is_wanted);
        (page.entries, next)
    }

    /// [`TableReader::last_expiries`]
    fn last_remaining(
        &self,
        groups: &BTreeSet<StickId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<StickId, Duration> {
        let at = self.moment(now);
        let mut last: BTreeMap<StickId, Duration> = groups
            .iter()
            .map(|&group| (group, Duration::ZERO))
            .collect();
        let (mut next, mut passed) = (Some(Cursor::START), 0);
        while let Some(cursor) = next {
            if passed >= most_slots {
                return BTreeMap::new();
            }
            let (slots, after) = self.visit(cursor, SLOTS_PER_LOCK, |shard, slot| {
                let entry = &shard.store()[slot];
                if let Some(last) = last.get_mut(&entry.group()) {
                    *last = entry.time_left(&at).max(*last);
                }
                ControlFlow::Continue(())
            });
            passed += slots;
            next = after;
        }
        last
    }

    /// Fills a page with entries from a position on, up to the shard `end`. Returns where to
    /// continue.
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
            // An empty shard takes time as well.
            page.slots_left = page.slots_left.saturating_sub(passed.max(1));
            next = after;
        }
        next.filter(|cursor| cursor.shard < end)
    }

    /// Adds all entries of an address to a page. False if they are too many for it.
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
        slots.sort_unstable(); // the order in which pages list them
        slots.into_iter().all(|slot| {
            let has_room = page.has_room();
            if has_room {
                let _ = page.add(&shard.store()[slot], is_wanted);
            }
            has_room
        })
    }
}

/// A page being filled.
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

    /// Removes the entries. The slots that were passed to find them still count.
    fn restart(&mut self) {
        self.entries.clear();
        self.slice_bytes = 0;
    }

    /// Adds an entry if it is wanted. Breaks if the page is full.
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

/// The stick table for statistics and commands: that of a standalone node, or this node's copy of
/// the cluster's. Clones read the same table.
#[derive(Clone, Debug)]
pub enum TableReader {
    /// Of a standalone node.
    Standalone(Arc<Table>),
    /// Of a cluster, as far as this node has applied the log.
    Replicated(Arc<Node>),
}

impl TableReader {
    /// Number of entries, including expired ones that were not removed yet.
    pub fn entries(&self) -> u64 {
        match self {
            TableReader::Standalone(table) => table.entries(),
            TableReader::Replicated(node) => node.fallback().entries(),
        }
    }

    /// Counts since the start. In a cluster, hits and refusals are this node's.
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

    /// The settings in force. In a cluster, the agreed ones.
    pub fn settings(&self) -> Settings {
        match self {
            TableReader::Standalone(table) => table.settings(),
            TableReader::Replicated(node) if node.phase().is_alone() => {
                node.fallback().table().settings()
            }
            TableReader::Replicated(node) => {
                let agreed = node.replica().load_agreed();
                Settings {
                    expiration: Duration::from_millis(agreed.expiration_ms),
                    max_entries: usize::try_from(agreed.max_entries).unwrap_or(usize::MAX),
                    full: agreed.full,
                    balance: node.balance(),
                }
            }
        }
    }

    /// The entry of exactly this key.
    pub(crate) fn stick(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        match self {
            TableReader::Standalone(table) => table.get(key, now),
            TableReader::Replicated(node) => node.fallback().get(key, now),
        }
    }

    /// The entries from a position on that are wanted, and where to continue: `None` at the end of
    /// the table. A page can end before that, even without an entry.
    pub(crate) fn find(
        &self,
        from: Cursor,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        match self {
            TableReader::Standalone(table) => table.search(from, limits, now, is_wanted),
            TableReader::Replicated(node) => node.fallback().search(from, limits, now, is_wanted),
        }
    }

    /// [`TableReader::find`] for the entries of one address. If they are few they are found
    /// directly, otherwise by a search through their shard.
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
            TableReader::Replicated(node) => node
                .fallback()
                .search_address(ip, from, limits, now, is_wanted),
        }
    }

    /// The time until the last entry of each of these groups expires. Nothing if more than
    /// `most_slots` have to be looked at to know.
    pub(crate) fn last_expiries(
        &self,
        groups: &BTreeSet<StickId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<StickId, Duration> {
        match self {
            TableReader::Standalone(table) => table.last_remaining(groups, most_slots, now),
            TableReader::Replicated(node) => {
                node.fallback().last_remaining(groups, most_slots, now)
            }
        }
    }
}

#[cfg(test)]
mod tests;
