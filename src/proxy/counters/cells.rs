//! Stores the cells of ports and groups, and sums them. A cell is one worker's set of counters for
//! one port or group.
//!
//! Cells live as long as the process, so no count is lost when a port or group is removed and added
//! again. The exception is a group without a configured number: when it is removed, its counts are
//! merged into one cell for all such groups.
//!
//! A worker looks up each cell once and caches it. Readers hold the lock only to get the list of
//! cells, so no worker waits while a reader sums them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::ops::AddAssign;
use std::sync::{Arc, Mutex};

use foldhash::fast::RandomState;

use crate::config::GroupId;
use crate::net::address::Port;
use crate::proxy::End;
use crate::util::histogram::Histogram;
use crate::util::locks::Lock;

use super::handover::Named;
use super::{CONNECT_BOUNDS_US, GroupCell, PortCell, SESSION_BOUNDS_US};

/// The maximum number of ports that are counted separately. Further ports are counted together
/// under [`OTHER_PORT`].
pub const MAX_PORTS: usize = 4_096;
/// The maximum number of groups that are counted separately. Further groups are counted together.
pub const MAX_GROUPS: usize = 4_096;
/// The placeholder port under which all ports beyond the first 4,096 are counted. No listener can
/// have this port.
pub const OTHER_PORT: Port = Port::Tcp(0);

/// The connection counts of one listening port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortTraffic {
    /// The number of open connections, including those that have not reached a target yet.
    pub connections: u64,
    /// Connections accepted since the start.
    pub accepted: u64,
}

/// The connection and byte counts of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupTraffic {
    /// Connections that are established now.
    pub connections: u64,
    /// The number of connections assigned to the group since the start, whether or not a target
    /// accepted them.
    pub connections_total: u64,
    /// Bytes relayed from clients to targets, including the bytes of connections that are still
    /// open.
    pub bytes_in: u64,
    /// Bytes relayed from targets to clients, including the bytes of connections that are still
    /// open.
    pub bytes_out: u64,
    /// The number of the group's connections that have ended, for each reason in the order of
    /// [`End::ALL`].
    pub ended: [u64; End::ALL.len()],
    /// A histogram of the time that connects to the group's targets took to succeed.
    pub connect_time: Histogram,
    /// A histogram of the time from accept to close, for connections that reached a target.
    pub session_time: Histogram,
}

impl Default for GroupTraffic {
    fn default() -> GroupTraffic {
        GroupTraffic {
            connections: 0,
            connections_total: 0,
            bytes_in: 0,
            bytes_out: 0,
            ended: [0; End::ALL.len()],
            connect_time: Histogram::new(CONNECT_BOUNDS_US),
            session_time: Histogram::new(SESSION_BOUNDS_US),
        }
    }
}

impl GroupTraffic {
    /// Returns the number of the group's connections that ended for this reason.
    pub fn ended(&self, end: End) -> u64 {
        self.ended[end as usize]
    }

    fn add(&mut self, cell: &GroupCell) {
        // Read the end counters first, so that the sum never shows more ended connections than
        // started ones.
        for (sum, count) in self.ended.iter_mut().zip(&cell.ends.0) {
            *sum += count.get();
        }
        self.connections_total += cell.connections.get();
        self.bytes_in += cell.bytes_in.get();
        self.bytes_out += cell.bytes_out.get();
        cell.connect_time.add_to(&mut self.connect_time);
        cell.session_time.add_to(&mut self.session_time);
    }
}

impl AddAssign<&GroupTraffic> for GroupTraffic {
    fn add_assign(&mut self, other: &GroupTraffic) {
        self.connections += other.connections;
        self.connections_total += other.connections_total;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        for (sum, count) in self.ended.iter_mut().zip(other.ended) {
            *sum += count;
        }
        self.connect_time.merge(&other.connect_time);
        self.session_time.merge(&other.session_time);
    }
}

/// The per-port and per-group counters of all workers.
#[derive(Debug)]
pub struct Cells {
    pub(super) ports: CellMap<Port, PortCell>,
    pub(super) groups: CellMap<GroupId, GroupCell>,
}

impl Cells {
    pub fn new() -> Cells {
        Cells {
            ports: CellMap::new(MAX_PORTS, |_| PortCell::default()),
            groups: CellMap::new(MAX_GROUPS, |other| GroupCell {
                has_answered: Arc::clone(&other.has_answered),
                ..GroupCell::default()
            }),
        }
    }

    /// Returns the connection counts of every port that has had a connection. Ports beyond
    /// [`MAX_PORTS`] are summed under [`OTHER_PORT`].
    pub fn ports(&self) -> BTreeMap<Port, PortTraffic> {
        let mut sums: BTreeMap<Port, PortTraffic> = BTreeMap::new();
        for (&(port, _), cell) in self.ports.all().iter() {
            let sum = sums.entry(port.unwrap_or(OTHER_PORT)).or_default();
            let closed = cell.closed.get(); // read first, so that it never exceeds `accepted`
            let accepted = cell.accepted.get();
            sum.accepted += accepted;
            sum.connections += accepted.saturating_sub(closed);
        }
        sums
    }

    /// Returns a group's counters, summed over all workers. They are all zero if the group has
    /// never had a connection.
    pub fn group(&self, id: GroupId) -> GroupTraffic {
        let mut sum = GroupTraffic::default();
        let all = self.groups.all();
        let cells = all.range((Some(id), 0)..=(Some(id), usize::MAX));
        cells.for_each(|(_, cell)| sum.add(cell));
        sum
    }

    /// Sums the counters of all groups for which `is_excluded` returns false. Groups beyond
    /// [`MAX_GROUPS`] are always included.
    pub fn groups_except(&self, is_excluded: impl Fn(GroupId) -> bool) -> GroupTraffic {
        let mut sum = GroupTraffic::default();
        for (&(id, _), cell) in self.groups.all().iter() {
            if !id.is_some_and(&is_excluded) {
                sum.add(cell);
            }
        }
        sum
    }

    pub fn for_each_group_cell(&self, look: impl FnMut(&GroupCell)) {
        self.groups
            .all()
            .values()
            .map(|cell| &**cell)
            .for_each(look);
    }

    /// Merges the counters of removed groups into one shared cell. A cell that a worker or session
    /// still uses is left for a later call.
    pub fn forget_groups(&self, is_gone: impl Fn(GroupId) -> bool) {
        const FORGOTTEN: (Option<GroupId>, usize) = (None, usize::MAX);
        let mut cells = self.groups.cells.locked();
        let by_key = Arc::make_mut(&mut cells.by_key);
        let mut unused = Vec::new();
        by_key.retain(|(id, _), cell| {
            let is_unused = id.is_some_and(&is_gone) && Arc::strong_count(cell) == 1;
            unused.extend(is_unused.then(|| Arc::clone(cell)));
            !is_unused
        });
        if unused.is_empty() {
            return;
        }
        // Put the sum into a new cell instead of updating the old one. A reader that still has the
        // previous list would otherwise count the merged values twice.
        let sum = GroupCell::default();
        for cell in unused.iter().chain(by_key.get(&FORGOTTEN)) {
            sum.add(&cell.values());
        }
        by_key.insert(FORGOTTEN, Arc::new(sum));
        let ids: BTreeSet<GroupId> = by_key.keys().filter_map(|(id, _)| *id).collect();
        cells.keys = ids.len();
    }
}

/// One worker's cache of its per-port and per-group counters, which lets the worker find them
/// without a lock.
#[derive(Debug, Default)]
pub struct WorkerCells {
    worker: usize,
    ports: HashMap<Port, Arc<PortCell>, RandomState>,
    groups: HashMap<GroupId, Arc<GroupCell>, RandomState>,
}

impl WorkerCells {
    pub fn new(worker: usize) -> WorkerCells {
        WorkerCells {
            worker,
            ..WorkerCells::default()
        }
    }

    /// Clears the cached group counters, so that the counters of removed groups can be freed.
    pub fn forget_groups(&mut self) {
        self.groups.clear();
    }

    /// Returns this worker's counters for a port, creating them if necessary.
    pub fn port(&mut self, cells: &Cells, port: Port) -> Arc<PortCell> {
        find(&mut self.ports, &cells.ports, port, self.worker)
    }

    /// Returns this worker's counters for a group, creating them if necessary.
    pub fn group(&mut self, cells: &Cells, id: GroupId) -> Arc<GroupCell> {
        find(&mut self.groups, &cells.groups, id, self.worker)
    }
}

fn find<K: Copy + Ord + Hash, C: Default>(
    found: &mut HashMap<K, Arc<C>, RandomState>,
    cells: &CellMap<K, C>,
    key: K,
    worker: usize,
) -> Arc<C> {
    if let Some(cell) = found.get(&key) {
        return Arc::clone(cell);
    }
    let cell = cells.get(Some(key), worker);
    if found.len() >= cells.max_keys {
        found.clear(); // limits the cache; cells that are still needed are looked up again
    }
    found.insert(key, Arc::clone(&cell));
    cell
}

/// Sets of counters, indexed by key (a port or group) and worker number. All keys beyond the limit
/// share the key `None`.
type ByKey<K, C> = BTreeMap<(Option<K>, usize), Arc<C>>;

#[derive(Debug)]
pub(super) struct CellMap<K, C> {
    max_keys: usize,
    /// Creates a worker's cell for a key of which another worker has the given cell.
    new_beside: fn(&C) -> C,
    cells: Mutex<KnownCells<K, C>>,
}

#[derive(Debug)]
struct KnownCells<K, C> {
    keys: usize,
    by_key: Arc<ByKey<K, C>>,
}

impl<K: Copy + Ord, C: Default> CellMap<K, C> {
    fn new(max_keys: usize, new_beside: fn(&C) -> C) -> CellMap<K, C> {
        CellMap {
            max_keys,
            new_beside,
            cells: Mutex::new(KnownCells {
                keys: 0,
                by_key: Arc::default(),
            }),
        }
    }

    /// Returns a worker's counters for `key`, creating them on first use. Once there are `max_keys`
    /// keys, every further key gets the counters of the key `None`.
    pub fn get(&self, key: Option<K>, worker: usize) -> Arc<C> {
        let mut cells = self.cells.locked();
        let mut same_key = cells.by_key.range((key, 0)..=(key, usize::MAX));
        let other = same_key.next().map(|(_, it)| Arc::clone(it));
        let has_own = other.is_some() || cells.keys < self.max_keys;
        if has_own && other.is_none() && key.is_some() {
            cells.keys += 1;
        }
        let key = (key.filter(|_| has_own), worker);
        if let Some(cell) = cells.by_key.get(&key) {
            return Arc::clone(cell);
        }
        let cell = Arc::new(other.map_or_else(C::default, |it| (self.new_beside)(&it)));
        // `make_mut` copies the map if a reader still holds a reference to it.
        Arc::make_mut(&mut cells.by_key).insert(key, Arc::clone(&cell));
        cell
    }

    pub fn all(&self) -> Arc<ByKey<K, C>> {
        Arc::clone(&self.cells.locked().by_key)
    }
}

#[cfg(test)]
mod tests;
