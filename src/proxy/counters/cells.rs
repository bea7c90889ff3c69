//! The cells of ports and groups: where workers find them, and their sums.
//!
//! Cells live as long as the process, so that no count is lost when a port or group is removed and
//! comes back. Only those of groups without a number go with their group, into one cell for all. A worker looks for a cell once. Readers take the lock only to get the list of cells
//! and add them up without it, so no worker waits for a sum.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::ops::AddAssign;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::RandomState;

use crate::config::GroupId;
use crate::net::address::Port;
use crate::proxy::End;
use crate::util::histogram::Histogram;

use super::handover::Named;
use super::{CONNECT_BOUNDS_US, GroupCell, PortCell, SESSION_BOUNDS_US};

/// Ports with cells of their own; further ones share [`OTHER_PORT`]'s.
pub const MAX_PORTS: usize = 4_096;
/// Groups with cells of their own; further ones share one.
pub const MAX_GROUPS: usize = 4_096;
/// Stands for all ports beyond `MAX_PORTS`; no listener can have it.
pub const OTHER_PORT: Port = Port::Tcp(0);

/// Connections of one port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortTraffic {
    /// Open connections, including those without a target yet.
    pub connections: u64,
    /// Connections accepted since the start.
    pub accepted: u64,
}

/// Connections of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupTraffic {
    /// Connections that are established now.
    pub connections: u64,
    /// Connections given to the group since the start, whether or not a target accepted them.
    pub connections_total: u64,
    /// Bytes from clients to targets, including open connections.
    pub bytes_in: u64,
    /// Bytes from targets to clients, including open connections.
    pub bytes_out: u64,
    /// Connections that ended and were last given to the group, in the order of [`End::ALL`].
    pub ended: [u64; End::ALL.len()],
    /// From the start of the connect until the target was connected.
    pub connect_time: Histogram,
    /// From accept to the end, of connections that had a target.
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
    /// Connections that ended for this reason.
    pub fn ended(&self, end: End) -> u64 {
        self.ended[end as usize]
    }

    fn add(&mut self, cell: &GroupCell) {
        // Ends first, so that there are never more ends than connections.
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

/// The cells of all workers.
#[derive(Debug)]
pub struct Cells {
    pub(super) ports: CellMap<Port, PortCell>,
    pub(super) groups: CellMap<GroupId, GroupCell>,
}

impl Cells {
    pub fn new() -> Cells {
        Cells {
            ports: CellMap::new(MAX_PORTS),
            groups: CellMap::new(MAX_GROUPS),
        }
    }

    /// Every port that had a connection; [`OTHER_PORT`] stands for those beyond [`MAX_PORTS`].
    pub fn ports(&self) -> BTreeMap<Port, PortTraffic> {
        let mut sums: BTreeMap<Port, PortTraffic> = BTreeMap::new();
        for (&(port, _), cell) in self.ports.all().iter() {
            let sum = sums.entry(port.unwrap_or(OTHER_PORT)).or_default();
            let closed = cell.closed.get(); // first, so that it never exceeds `accepted`
            let accepted = cell.accepted.get();
            sum.accepted += accepted;
            sum.connections += accepted.saturating_sub(closed);
        }
        sums
    }

    /// One group; all zero if no connection was ever given to it.
    pub fn group(&self, id: GroupId) -> GroupTraffic {
        let mut sum = GroupTraffic::default();
        let all = self.groups.all();
        let cells = all.range((Some(id), 0)..=(Some(id), usize::MAX));
        cells.for_each(|(_, cell)| sum.add(cell));
        sum
    }

    /// All groups together except these. Groups beyond [`MAX_GROUPS`] are always included.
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

    /// Adds the cells of groups that are gone to one for them all, once no worker or session has them.
    pub fn forget_groups(&self, is_gone: impl Fn(GroupId) -> bool) {
        const FORGOTTEN: (Option<GroupId>, usize) = (None, usize::MAX);
        let mut cells = self.groups.lock();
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
        // A new cell: somebody who has the former list must not count anything twice.
        let sum = GroupCell::default();
        for cell in unused.iter().chain(by_key.get(&FORGOTTEN)) {
            sum.add(&cell.values());
        }
        by_key.insert(FORGOTTEN, Arc::new(sum));
        let ids: BTreeSet<GroupId> = by_key.keys().filter_map(|(id, _)| *id).collect();
        cells.keys = ids.len();
    }
}

/// The cells that one worker has found, so that it needs no lock for them.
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

    /// Lets go of the cells of groups, some of which may be gone.
    pub fn forget_groups(&mut self) {
        self.groups.clear();
    }

    /// The worker's cell of a port.
    pub fn port(&mut self, cells: &Cells, port: Port) -> Arc<PortCell> {
        find(&mut self.ports, &cells.ports, port, self.worker)
    }

    /// The worker's cell of a group.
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
        found.clear(); // those in use are found again at once
    }
    found.insert(key, Arc::clone(&cell));
    cell
}

/// Cells by key and worker. The key `None` stands for all keys beyond the limit.
type ByKey<K, C> = BTreeMap<(Option<K>, usize), Arc<C>>;

#[derive(Debug)]
pub(super) struct CellMap<K, C> {
    max_keys: usize,
    cells: Mutex<KnownCells<K, C>>,
}

#[derive(Debug)]
struct KnownCells<K, C> {
    keys: usize,
    by_key: Arc<ByKey<K, C>>,
}

impl<K: Copy + Ord, C: Default> CellMap<K, C> {
    fn new(max_keys: usize) -> CellMap<K, C> {
        CellMap {
            max_keys,
            cells: Mutex::new(KnownCells {
                keys: 0,
                by_key: Arc::default(),
            }),
        }
    }

    /// The cell of a key for a worker, made at the first call. There is one for
    /// each worker and key, up to the limit.
    pub fn get(&self, key: Option<K>, worker: usize) -> Arc<C> {
        let mut cells = self.lock();
        let mut same_key = cells.by_key.range((key, 0)..=(key, usize::MAX));
        let is_known = same_key.next().is_some();
        let has_own = is_known || cells.keys < self.max_keys;
        if has_own && !is_known && key.is_some() {
            cells.keys += 1;
        }
        let key = (key.filter(|_| has_own), worker);
        if let Some(cell) = cells.by_key.get(&key) {
            return Arc::clone(cell);
        }
        let cell: Arc<C> = Arc::default();
        // This copies the map if somebody is reading it.
        Arc::make_mut(&mut cells.by_key).insert(key, Arc::clone(&cell));
        cell
    }

    pub fn all(&self) -> Arc<ByKey<K, C>> {
        Arc::clone(&self.lock().by_key)
    }

    fn lock(&self) -> MutexGuard<'_, KnownCells<K, C>> {
        self.cells.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
