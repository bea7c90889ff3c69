//! The state of groups and targets that outlives a reload.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crossbeam_utils::CachePadded;

use super::addresses::NameAddresses;
use super::changes::{Watchers, note_change};
use super::failures::LastFailure;
use super::ranking::LastTurns;
use super::slots::Slots;
use super::target::TargetState;
use super::udp::LastTime;
use super::{Group, SharedStatus, Status, StatusOverride, StickId};
use super::{ServiceLoad, TargetRange, Targets};
use crate::config::{BackupRank, Balance, GroupId, ServiceId, TargetAddr};
use crate::util::clock::Millis;
use arc_swap::ArcSwap;

/// The counts and other state of one group that outlive a reload.
#[derive(Debug)]
pub struct GroupCounters {
    /// Stick entries that name the group.
    pub sticks: AtomicU64,
    /// Those of them that a node without a leader has replaced, or that have expired there.
    outdated_sticks: AtomicU64,
    /// `max_connections`, and the queue for it.
    pub slots: Slots,
    /// The order of `tcpffee drain --keep` or `disable --keep`, with which each generation begins.
    pub lasting_order: StatusOverride,
    /// A check with `rise = "manual"` has given the lasting order.
    is_hold: AtomicBool,
    /// Its id in the stick table; `None`: that of the configuration.
    pub(crate) stick_id: Option<StickId>,
    /// The status that the cluster has agreed on; Up on a standalone node.
    pub cluster_status: SharedStatus,
    /// The stick table's log says that it fails its checks.
    fails_in_cluster: AtomicBool,
    /// The weight that the cluster has agreed on; 0: the configured one applies.
    cluster_weight: AtomicU32,
    /// Whether it is a backup for the cluster; applies together with the weight.
    cluster_backup: AtomicBool,
    cluster_backup_rank: AtomicU8,
    /// In [`Millis`]; zero: it is not Draining.
    draining_since_ms: AtomicU64,
    /// In [`Millis`]; zero: it was Up from the start, or is not Up.
    up_since_ms: AtomicU64,
    disables: AtomicU32,
    /// In [`Millis`]; zero: never.
    reached_at_ms: AtomicU64,
    /// The last datagram from any of its targets.
    pub(crate) udp_answer: CachePadded<LastTime>,
    connections: Box<[CachePadded<AtomicI64>]>,
    /// Connections that are on their way to the group. Only `least-connections` counts them.
    connecting: CachePadded<AtomicU64>,
    /// The last silence of a target at a port of a range.
    pub(super) range_failure: LastFailure,
    pub(super) stick_watchers: Watchers,
    pub(super) connection_watchers: Watchers,
    pub(super) last_turns: LastTurns,
}

/// Counts a connection that is on its way to a group, until it is dropped.
#[derive(Debug)]
pub(crate) struct Connecting(Arc<GroupCounters>);

impl Connecting {
    /// `None` if the group's `balance` does not ask for the count.
    pub fn to(group: &Group) -> Option<Connecting> {
        (group.settings.service.balance == Balance::LeastConnections).then(|| {
            group.counters.connecting.fetch_add(1, Ordering::Relaxed);
            Connecting(Arc::clone(&group.counters))
        })
    }
}

impl Drop for Connecting {
    fn drop(&mut self) {
        self.0.connecting.fetch_sub(1, Ordering::Relaxed);
        self.0.connection_watchers.notify();
    }
}

impl GroupCounters {
    /// Counters for this many workers.
    pub fn new(workers: usize) -> GroupCounters {
        GroupCounters {
            sticks: AtomicU64::new(0),
            outdated_sticks: AtomicU64::new(0),
            slots: Slots::default(),
            lasting_order: StatusOverride::default(),
            is_hold: AtomicBool::new(false),
            stick_id: None,
            cluster_status: SharedStatus::up(),
            fails_in_cluster: AtomicBool::new(false),
            cluster_weight: AtomicU32::new(0),
            cluster_backup: AtomicBool::new(false),
            cluster_backup_rank: AtomicU8::new(0),
            connecting: CachePadded::default(),
            range_failure: LastFailure::default(),
            stick_watchers: Watchers::default(),
            connection_watchers: Watchers::default(),
            last_turns: LastTurns::default(),
            draining_since_ms: AtomicU64::new(0),
            up_since_ms: AtomicU64::new(0),
            disables: AtomicU32::new(0),
            reached_at_ms: AtomicU64::new(0),
            udp_answer: CachePadded::default(),
            connections: (0..workers)
                .map(|_| CachePadded::new(AtomicI64::new(0)))
                .collect(),
        }
    }

    /// The weight that the cluster has agreed on, and whether the group is a backup; `None`: the
    /// configuration applies.
    pub fn cluster_weight(&self) -> Option<(u32, bool)> {
        let weight = self.cluster_weight.load(Ordering::Relaxed);
        (weight > 0).then(|| (weight, self.cluster_backup.load(Ordering::Relaxed)))
    }

    /// Sets what the cluster has agreed on.
    pub fn set_cluster_weight(&self, weight: u32, backup: bool) {
        note_change(self.cluster_backup.swap(backup, Ordering::Relaxed), backup);
        note_change(self.cluster_weight.swap(weight, Ordering::Relaxed), weight);
    }

    pub(super) fn fails_in_cluster(&self) -> bool {
        self.fails_in_cluster.load(Ordering::Relaxed)
    }

    /// Returns whether that is new.
    pub(crate) fn set_fails_in_cluster(&self, fails: bool) -> bool {
        self.fails_in_cluster.swap(fails, Ordering::Relaxed) != fails
    }

    pub(super) fn cluster_backup_rank(&self) -> BackupRank {
        BackupRank(self.cluster_backup_rank.load(Ordering::Relaxed))
    }

    pub(crate) fn set_cluster_backup_rank(&self, rank: BackupRank) {
        note_change(
            self.cluster_backup_rank.swap(rank.0, Ordering::Relaxed),
            rank.0,
        );
    }

    /// Whether a check with `rise = "manual"` has given the lasting order.
    pub(crate) fn has_hold(&self) -> bool {
        self.is_hold.load(Ordering::Relaxed) && self.lasting_order.get().is_some()
    }

    pub(crate) fn set_lasting_order(&self, status: Option<Status>, is_hold: bool) {
        self.is_hold.store(is_hold, Ordering::Relaxed);
        self.lasting_order.set(status);
    }

    /// Its load for `least-connections`: open connections, and those on their way.
    pub(crate) fn load(&self) -> u64 {
        self.connections() + self.connecting.load(Ordering::Relaxed)
    }

    /// Stick entries that name the group.
    pub fn sticks(&self) -> u64 {
        let outdated = self.outdated_sticks.load(Ordering::Relaxed);
        self.sticks.load(Ordering::Relaxed).saturating_sub(outdated)
    }

    pub(crate) fn remove_sticks(&self, count: u64) {
        let before = self.sticks.fetch_sub(count, Ordering::Relaxed);
        debug_assert!(before >= count, "{:?} counted fewer entries", self.stick_id);
        self.stick_watchers.notify();
    }

    pub(crate) fn set_outdated_sticks(&self, count: u64) {
        self.outdated_sticks.store(count, Ordering::Relaxed);
        self.stick_watchers.notify();
    }

    pub(crate) fn add_outdated_stick(&self) {
        self.outdated_sticks.fetch_add(1, Ordering::Relaxed);
        self.stick_watchers.notify();
    }

    /// When the group became Draining; `None`: it is not.
    pub fn draining_since(&self) -> Option<Millis> {
        let since = self.draining_since_ms.load(Ordering::Relaxed);
        (since != 0).then_some(Millis(since))
    }

    /// When the group last came Up, or was added; `None`: it was Up from the start, or is not Up.
    pub fn up_since(&self) -> Option<Millis> {
        let at = self.up_since_ms.load(Ordering::Relaxed);
        (at != 0).then_some(Millis(at))
    }

    /// Notes that the group comes Up now; its slow start begins.
    pub fn note_up(&self, now: Millis) {
        note_change(
            self.up_since_ms.swap(now.0.max(1), Ordering::Relaxed),
            now.0,
        );
    }

    /// Continues the `drain_timeout` and the slow start of another process.
    pub(super) fn set_times(&self, draining_since: Option<Millis>, up_since: Option<Millis>) {
        self.draining_since_ms
            .store(draining_since.unwrap_or_default().0, Ordering::Relaxed);
        let up_since = up_since.unwrap_or_default().0;
        note_change(self.up_since_ms.swap(up_since, Ordering::Relaxed), up_since);
    }

    /// How often the group has become Disabled, however briefly.
    pub(crate) fn disables(&self) -> u32 {
        self.disables.load(Ordering::Relaxed)
    }

    pub(crate) fn note_disabled(&self) {
        self.disables.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn reached_at(&self) -> Millis {
        Millis(self.reached_at_ms.load(Ordering::Relaxed))
    }

    /// The server has accepted a connection although its checks do not reach it.
    pub(crate) fn note_reached(&self, now: Millis) {
        self.reached_at_ms.store(now.0, Ordering::Relaxed);
    }

    /// Notes a new status.
    pub fn note_status(&self, status: Status, now: Millis) {
        if status != Status::Up {
            self.up_since_ms.store(0, Ordering::Relaxed);
        }
        if status != Status::Draining {
            self.draining_since_ms.store(0, Ordering::Relaxed);
        } else if self.draining_since().is_none() {
            self.draining_since_ms.store(now.0, Ordering::Relaxed);
        }
    }

    /// Adds to the connections of one worker. Each worker writes its own cache line.
    pub fn add_connections(&self, worker: usize, by: i64) {
        self.connections[worker].fetch_add(by, Ordering::Relaxed);
        if by < 0 {
            self.connection_watchers.notify();
        }
    }

    /// Open connections with the group, of all workers.
    pub fn connections(&self) -> u64 {
        let sum: i64 = self
            .connections
            .iter()
            .map(|cell| cell.load(Ordering::Relaxed))
            .sum();
        u64::try_from(sum).unwrap_or(0)
    }
}

/// The state of every numbered group since the start of the process, and of all other groups and
/// targets in use.
#[derive(Debug)]
pub struct GroupRegistry {
    workers: usize,
    /// By stick id.
    counters: Mutex<HashMap<StickId, Arc<GroupCounters>>>,
    /// Configured ids and the stick ids that differ from them.
    renumbered: Mutex<HashMap<GroupId, StickId>>,
    /// By configured id, stick id and address.
    targets: Mutex<HashMap<(GroupId, StickId, TargetAddr), Arc<TargetState>>>,
    /// By configured id and stick id: the targets in the latest generation.
    ranges: Mutex<HashMap<(GroupId, StickId), Weak<Targets>>>,
    /// By stick id and host name: all ports of a group use the same address of a name. A client's
    /// session stays at its address even if the group is renumbered.
    names: Mutex<HashMap<(StickId, String), Arc<NameAddresses>>>,
    services: Mutex<HashMap<ServiceId, Arc<ServiceLoad>>>,
    /// For the health page: which addresses of names are not used, or are no longer listed.
    pub(crate) address_warnings: ArcSwap<Vec<String>>,
}

impl GroupRegistry {
    /// An empty registry for this many workers.
    pub fn new(workers: usize) -> GroupRegistry {
        GroupRegistry {
            workers,
            counters: Mutex::default(),
            renumbered: Mutex::default(),
            targets: Mutex::default(),
            ranges: Mutex::default(),
            names: Mutex::default(),
            services: Mutex::default(),
            address_warnings: ArcSwap::default(),
        }
    }

    /// The same for as long as a generation or a session has the service.
    pub(crate) fn load_of(&self, service: ServiceId) -> Arc<ServiceLoad> {
        let mut services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        services.retain(|_, it| Arc::strong_count(it) > 1);
        Arc::clone(services.entry(service).or_default())
    }

    /// Ends the draining of groups that are `gone`. If they are configured again, their
    /// `drain_timeout` restarts.
    pub(crate) fn end_draining(&self, gone: impl Fn(StickId) -> bool) {
        let counters = self.lock_counters();
        for counters in counters
            .iter()
            .filter(|(id, _)| gone(**id))
            .map(|(_, counters)| counters)
        {
            counters.draining_since_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Removes the counters of groups that the files gave no number, once nothing uses them.
    pub(crate) fn forget_unused_counters(&self) {
        let mut all = self.lock_counters();
        let unused =
            all.extract_if(|id, it| id.as_number().may_be_derived() && Arc::strong_count(it) == 1);
        // A table may have counted an entry in between.
        let needed = unused.filter_map(|(id, counters)| match Arc::try_unwrap(counters) {
            Ok(counters) if counters.sticks.load(Ordering::Relaxed) == 0 => None,
            Ok(counters) => Some((id, Arc::new(counters))),
            Err(counters) => Some((id, counters)),
        });
        let needed: Vec<_> = needed.collect();
        all.extend(needed);
    }

    fn lock_counters(&self) -> MutexGuard<'_, HashMap<StickId, Arc<GroupCounters>>> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The outdated sticks of all groups.
    pub(crate) fn outdated_sticks(&self) -> u64 {
        let counters = self.lock_counters();
        let outdated = counters.values().map(|it| &it.outdated_sticks);
        outdated.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn clear_outdated_sticks(&self) {
        let counters = self.lock_counters();
        for counters in counters.values() {
            counters.outdated_sticks.store(0, Ordering::Relaxed);
        }
    }

    /// Sets the stick ids of renumbered groups, by their configured ids.
    pub(crate) fn set_stick_ids(&self, stick_ids: HashMap<GroupId, StickId>) {
        let mut renumbered = self
            .renumbered
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *renumbered = stick_ids;
    }

    /// The counters of the group with this configured id.
    pub fn of_configured(&self, id: GroupId) -> Arc<GroupCounters> {
        self.counters_of(self.stick_id(id))
    }

    /// The stick id for a configured id.
    pub(super) fn stick_id(&self, configured: GroupId) -> StickId {
        let renumbered = self
            .renumbered
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        renumbered
            .get(&configured)
            .copied()
            .unwrap_or(StickId::same_as(configured))
    }

    /// The counters of the group with this stick id, created if missing.
    pub(crate) fn counters_of(&self, id: StickId) -> Arc<GroupCounters> {
        let mut counters = self.lock_counters();
        let made = || {
            Arc::new(GroupCounters {
                stick_id: Some(id),
                ..GroupCounters::new(self.workers)
            })
        };
        Arc::clone(counters.entry(id).or_insert_with(made))
    }

    /// Open connections with the group with this stick id.
    pub(crate) fn connections_of(&self, id: StickId) -> u64 {
        let counters = self.lock_counters();
        counters
            .get(&id)
            .map_or(0, |counters| counters.connections())
    }

    /// The state of a target of the group with this configured id, created if missing.
    pub fn target(&self, group: GroupId, configured: &TargetAddr) -> Arc<TargetState> {
        let stick_id = self.stick_id(group);
        let mut targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (group, stick_id, configured.clone());
        let made = || {
            let name = match configured {
                TargetAddr::Name { host, .. } => Some(self.name(stick_id, host)),
                TargetAddr::Socket(_) | TargetAddr::Unix(_) => None,
            };
            Arc::new(TargetState::new(group, configured.clone(), name))
        };
        Arc::clone(targets.entry(key).or_insert_with(made))
    }

    /// The targets of the group with this configured id, for a new generation.
    pub(crate) fn targets_of(&self, group: GroupId, ranges: Vec<TargetRange>) -> Arc<Targets> {
        let key = (group, self.stick_id(group));
        let mut all = self.ranges.lock().unwrap_or_else(PoisonError::into_inner);
        let targets = Targets::after(all.get(&key).and_then(Weak::upgrade), ranges);
        all.insert(key, Arc::downgrade(&targets));
        targets
    }

    /// The counters of all groups, without keeping any of them.
    pub(crate) fn all_counters(&self) -> HashMap<StickId, Weak<GroupCounters>> {
        self.lock_counters()
            .iter()
            .map(|(&id, it)| (id, Arc::downgrade(it)))
            .collect()
    }

    /// All host names in use, by stick id and name.
    pub(crate) fn names(&self) -> HashMap<(StickId, String), Arc<NameAddresses>> {
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.clone()
    }

    pub(super) fn name(&self, stick_id: StickId, host: &str) -> Arc<NameAddresses> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        Arc::clone(names.entry((stick_id, host)).or_default())
    }

    /// Removes targets that no generation uses, and their names once they have no connections.
    pub fn forget_unused_targets(&self) {
        self.ranges
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|_, it| it.strong_count() > 0);
        let mut targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.retain(|_, state| Arc::strong_count(state) > 1);
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.retain(|_, name| Arc::strong_count(name) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::Target;

    #[test]
    fn a_session_stays_at_its_address_when_its_group_is_renumbered() {
        let registry = GroupRegistry::new(1);
        let target = |group, port| {
            let host = "a.test".to_owned();
            let state = registry.target(GroupId(group), &TargetAddr::Name { host, port });
            assert_eq!(state.group, GroupId(group));
            Target::new(state, &[])
        };
        let client = "198.51.100.1".parse().expect("it is an IP");
        let address = "192.0.2.1:21".parse().expect("it is an address");
        let before = [target(0, 21), target(1, 21)];
        let _open = before[0].claim(client, address, None);
        // The two groups swap their ids.
        let swapped = [(GroupId(0), StickId(1)), (GroupId(1), StickId(0))];
        registry.set_stick_ids(HashMap::from(swapped));
        for port in [21, 22] {
            assert_eq!(target(1, port).session_of(client), Some(address));
            assert_eq!(target(0, port).session_of(client), None);
        }
    }
}
