//! The state of groups and targets that outlives a reload.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crossbeam_utils::CachePadded;

use super::StandingOrder;
use super::addresses::NameAddresses;
use super::changes::{Watchers, note_change};
use super::failures::LastFailure;
use super::ranking::LastTurns;
use super::slots::Slots;
use super::state::StateCell;
use super::target::TargetState;
use super::udp::LastTime;
use super::{Group, SharedStatus, Status, StickId};
use super::{RemovedGroups, ServiceLoad, TargetRange, Targets};
use crate::config::{BackupRank, Balance, GroupId, ServiceId, TargetAddr};
use crate::util::clock::Millis;
use crate::util::locks::Lock;
use arc_swap::ArcSwap;

/// The counts and other state of one group that outlive a reload.
#[derive(Debug)]
pub struct GroupCounters {
    /// The number of sticks that point to this group, including those counted in `outdated_sticks`.
    pub sticks: AtomicU64,
    /// How many of the group's `sticks` no longer apply while this node serves without a leader.
    /// The node cannot change its copy of the cluster's table then, so that copy still holds sticks
    /// that have expired or have been replaced locally.
    outdated_sticks: AtomicU64,
    /// Enforces the group's `max_connections`, and queues the connections that exceed it.
    pub slots: Slots,
    /// The group's id in the stick table. `None` means that the stick id equals the configured
    /// group id.
    pub(crate) stick_id: Option<StickId>,
    /// The status that the cluster has agreed on for the group. Always Up on a standalone node.
    pub cluster_status: SharedStatus,
    /// Whether the group fails its health checks according to the stick table's Raft log.
    fails_in_cluster: StateCell,
    /// Whether the file of any node, or an order, drains or disables the group. Only messages use this.
    pub(super) is_drained_in_cluster: AtomicBool,
    /// The weight that the cluster has agreed on for the group, or 0 if the configured weight
    /// applies.
    cluster_weight: AtomicU32,
    /// Whether the cluster has agreed that the group is a backup. Used only while `cluster_weight`
    /// is not 0.
    cluster_backup: AtomicBool,
    cluster_backup_rank: AtomicU8,
    /// When the group became Draining, in [`Millis`], or 0 if it is not Draining.
    draining_since_ms: StateCell,
    /// When the group last became Up, in [`Millis`]. It is 0 if the group is not Up, or has been Up
    /// from the start.
    up_since_ms: AtomicU64,
    disables: StateCell,
    /// Whether this process has connected a client to the group while the group's checks passed.
    pub(super) has_served: AtomicBool,
    /// When the server last accepted a client's connection although health checks could not reach
    /// it, in [`Millis`]. It is 0 if that never happened.
    reached_at_ms: AtomicU64,
    /// When any target of the group last sent a datagram to a client.
    pub(crate) udp_answer: CachePadded<LastTime>,
    connections: Box<[CachePadded<AtomicI64>]>,
    /// The number of connections that are assigned to the group but not yet established. Counted
    /// only with `balance = "least-connections"`.
    connecting: CachePadded<AtomicU64>,
    /// The last connect to any port of a port range, if that connect got no response. This failure
    /// applies to all ports in the group's port ranges.
    pub(super) range_failure: LastFailure,
    /// Whether any target has hung up since the group last answered a client.
    pub(super) has_hang_ups: AtomicBool,
    pub(super) stick_watchers: Watchers,
    pub(super) connection_watchers: Watchers,
    pub(super) last_turns: LastTurns,
}

/// A guard that counts one not yet established connection towards a group's load, until it is
/// dropped.
#[derive(Debug)]
pub(crate) struct Connecting(Arc<GroupCounters>);

impl Connecting {
    /// Starts counting a connection to `group`. Returns `None` unless the service uses
    /// `balance = "least-connections"`, as no other policy needs the count.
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
    /// Creates zeroed counters, with a separate connection count for each of the `workers`.
    pub fn new(workers: usize) -> GroupCounters {
        GroupCounters {
            sticks: AtomicU64::new(0),
            outdated_sticks: AtomicU64::new(0),
            slots: Slots::default(),
            stick_id: None,
            cluster_status: SharedStatus::up(),
            fails_in_cluster: StateCell::default(),
            is_drained_in_cluster: AtomicBool::default(),
            cluster_weight: AtomicU32::new(0),
            cluster_backup: AtomicBool::new(false),
            cluster_backup_rank: AtomicU8::new(0),
            connecting: CachePadded::default(),
            range_failure: LastFailure::default(),
            has_hang_ups: AtomicBool::new(false),
            stick_watchers: Watchers::default(),
            connection_watchers: Watchers::default(),
            last_turns: LastTurns::default(),
            draining_since_ms: StateCell::default(),
            up_since_ms: AtomicU64::new(0),
            disables: StateCell::default(),
            has_served: AtomicBool::new(false),
            reached_at_ms: AtomicU64::new(0),
            udp_answer: CachePadded::default(),
            connections: (0..workers)
                .map(|_| CachePadded::new(AtomicI64::new(0)))
                .collect(),
        }
    }

    /// Returns the weight and the backup flag that the cluster has agreed on for the group. Returns
    /// `None` if the configured values apply.
    pub fn cluster_weight(&self) -> Option<(u32, bool)> {
        let weight = self.cluster_weight.load(Ordering::Relaxed);
        (weight > 0).then(|| (weight, self.cluster_backup.load(Ordering::Relaxed)))
    }

    /// Stores the weight and the backup flag that the cluster has agreed on. A weight of 0 makes
    /// the configured values apply.
    pub fn set_cluster_weight(&self, weight: u32, backup: bool) {
        note_change(self.cluster_backup.swap(backup, Ordering::Relaxed), backup);
        note_change(self.cluster_weight.swap(weight, Ordering::Relaxed), weight);
    }

    pub(super) fn fails_in_cluster(&self) -> bool {
        self.fails_in_cluster.get() != 0
    }

    pub(crate) fn set_fails_in_cluster(&self, fails: bool) {
        self.fails_in_cluster.set(fails.into());
    }

    pub(crate) fn set_drained_in_cluster(&self, is_drained: bool) {
        self.is_drained_in_cluster
            .store(is_drained, Ordering::Relaxed);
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

    /// Returns the group's load for `least-connections`: open connections plus connections that are
    /// still being established.
    pub(crate) fn load(&self) -> u64 {
        self.connections() + self.connecting.load(Ordering::Relaxed)
    }

    /// Returns the number of sticks that point to this group. While this node serves without a
    /// leader, the result leaves out the cluster's sticks that have expired or have been replaced
    /// locally.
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

    /// Returns when the group became Draining, or `None` if it is not Draining.
    pub fn draining_since(&self) -> Option<Millis> {
        let since = self.draining_since_ms.get();
        (since != 0).then_some(Millis(since))
    }

    /// Returns when the group last became Up or was added. Returns `None` if the group is not Up,
    /// or has been Up from the start.
    pub fn up_since(&self) -> Option<Millis> {
        let at = self.up_since_ms.load(Ordering::Relaxed);
        (at != 0).then_some(Millis(at))
    }

    /// Records that the group has just become Up, which begins its slow start.
    pub fn note_up(&self, now: Millis) {
        note_change(
            self.up_since_ms.swap(now.0.max(1), Ordering::Relaxed),
            now.0,
        );
    }

    /// Records that the group has as many clients as the others, after its slow start.
    pub(crate) fn note_caught_up(&self) {
        note_change(self.up_since_ms.swap(0, Ordering::Relaxed), 0);
    }

    /// Takes over the start times of the group's `drain_timeout` and slow start from the old
    /// process at an upgrade.
    pub(super) fn set_times(&self, draining_since: Option<Millis>, up_since: Option<Millis>) {
        self.draining_since_ms
            .set(draining_since.unwrap_or_default().0);
        let up_since = up_since.unwrap_or_default().0;
        note_change(self.up_since_ms.swap(up_since, Ordering::Relaxed), up_since);
    }

    /// Returns how often the group has become Disabled, however briefly.
    pub(crate) fn disables(&self) -> u32 {
        self.disables.get() as u32
    }

    pub(crate) fn note_disabled(&self) {
        self.disables.set(self.disables.get() + 1);
    }

    pub(super) fn reached_at(&self) -> Millis {
        Millis(self.reached_at_ms.load(Ordering::Relaxed))
    }

    /// Records that the server has accepted a client's connection although health checks cannot
    /// reach it.
    pub(crate) fn note_reached(&self, now: Millis) {
        self.reached_at_ms.store(now.0, Ordering::Relaxed);
    }

    /// Updates the group's timers for a new status. Draining starts the drain timer, any other
    /// status clears it, and any status but Up ends the slow start.
    pub fn note_status(&self, status: Status, now: Millis) {
        if status != Status::Up {
            self.up_since_ms.store(0, Ordering::Relaxed);
        }
        if status != Status::Draining {
            self.draining_since_ms.set(0);
        } else if self.draining_since().is_none() {
            self.draining_since_ms.set(now.0);
        }
    }

    /// Adds `by`, which may be negative, to the group's connection count for one worker. Each
    /// worker's count is in a cache line of its own.
    pub fn add_connections(&self, worker: usize, by: i64) {
        self.connections[worker].fetch_add(by, Ordering::Relaxed);
        if by < 0 {
            self.connection_watchers.notify();
        }
    }

    /// Returns the number of open connections to the group, summed over all workers.
    pub fn connections(&self) -> u64 {
        let sum: i64 = self
            .connections
            .iter()
            .map(|cell| cell.load(Ordering::Relaxed))
            .sum();
        u64::try_from(sum).unwrap_or(0)
    }
}

/// Keeps the state of groups and targets across reloads. The counters of a group that is numbered
/// in the configuration file stay for the life of the process. The counters of a group whose id is
/// a hash, and the state of every target, stay only while they are in use.
#[derive(Debug)]
pub struct GroupRegistry {
    workers: usize,
    /// The counters of each group, keyed by stick id.
    counters: Mutex<HashMap<StickId, Arc<GroupCounters>>>,
    /// The stick id of each group whose stick id differs from its configured id.
    renumbered: Mutex<HashMap<GroupId, StickId>>,
    /// The saved drain or disable order with which each group is built at a start or a reload.
    saved_orders: Mutex<HashMap<GroupId, StandingOrder>>,
    /// The state of each target, keyed by the group's configured id, its stick id, and the target's
    /// address.
    targets: Mutex<HashMap<(GroupId, StickId, TargetAddr), Arc<TargetState>>>,
    /// Each group's targets in the latest configuration, keyed by the group's configured id and
    /// stick id.
    ranges: Mutex<HashMap<(GroupId, StickId), Weak<Targets>>>,
    /// The addresses of each host name, keyed by the group's stick id and the name. The key has no
    /// port, so all ports of a group use the same server address. The key uses the stick id, so a
    /// client stays at that server address when the group is renumbered.
    names: Mutex<HashMap<(StickId, String), Arc<NameAddresses>>>,
    services: Mutex<HashMap<ServiceId, Arc<ServiceLoad>>>,
    pub(crate) removed: Arc<RemovedGroups>,
    /// The health page's current warnings about `discover` and about the addresses of the targets'
    /// host names.
    pub(crate) address_warnings: ArcSwap<Vec<String>>,
}

impl GroupRegistry {
    /// Creates an empty registry for a process with this number of workers.
    pub fn new(workers: usize) -> GroupRegistry {
        GroupRegistry {
            workers,
            counters: Mutex::default(),
            renumbered: Mutex::default(),
            saved_orders: Mutex::default(),
            targets: Mutex::default(),
            ranges: Mutex::default(),
            names: Mutex::default(),
            services: Mutex::default(),
            removed: Arc::default(),
            address_warnings: ArcSwap::default(),
        }
    }

    /// Returns the load counters of a service. Every call returns the same counters as long as a
    /// configuration or a session still holds them.
    pub(crate) fn load_of(&self, service: ServiceId) -> Arc<ServiceLoad> {
        let mut services = self.services.locked();
        services.retain(|_, it| Arc::strong_count(it) > 1);
        Arc::clone(services.entry(service).or_default())
    }

    /// Clears the drain timer of each group for which `gone` returns true. If such a group is
    /// configured again, its `drain_timeout` restarts.
    pub(crate) fn end_draining(&self, gone: impl Fn(StickId) -> bool) {
        let counters = self.counters.locked();
        for counters in counters
            .iter()
            .filter(|(id, _)| gone(**id))
            .map(|(_, counters)| counters)
        {
            counters.draining_since_ms.set(0);
        }
    }

    /// Removes the counters of groups whose id is a hash (not a number from the configuration
    /// file), once they have no sticks and no other references.
    pub(crate) fn forget_unused_counters(&self) {
        let mut all = self.counters.locked();
        let unused =
            all.extract_if(|id, it| id.as_number().may_be_derived() && Arc::strong_count(it) == 1);
        // Put back counters that have sticks or were referenced again, because a stick table may
        // have counted a stick in the meantime.
        let needed = unused.filter_map(|(id, counters)| match Arc::try_unwrap(counters) {
            Ok(counters) if counters.sticks.load(Ordering::Relaxed) == 0 => None,
            Ok(counters) => Some((id, Arc::new(counters))),
            Err(counters) => Some((id, counters)),
        });
        let needed: Vec<_> = needed.collect();
        all.extend(needed);
    }

    /// Returns how many sticks in this node's copy of the cluster's table no longer apply, over all
    /// groups. Such sticks have expired or have been replaced locally while this node serves
    /// without a leader.
    pub(crate) fn outdated_sticks(&self) -> u64 {
        let counters = self.counters.locked();
        let outdated = counters.values().map(|it| &it.outdated_sticks);
        outdated.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn clear_outdated_sticks(&self) {
        let counters = self.counters.locked();
        for counters in counters.values() {
            counters.outdated_sticks.store(0, Ordering::Relaxed);
        }
    }

    /// Replaces the map from configured id to stick id. The map contains only groups for which the
    /// two ids differ.
    pub(crate) fn set_stick_ids(&self, stick_ids: HashMap<GroupId, StickId>) {
        let mut renumbered = self.renumbered.locked();
        *renumbered = stick_ids;
    }

    pub(super) fn set_saved_orders(&self, orders: HashMap<GroupId, StandingOrder>) {
        *self.saved_orders.locked() = orders;
    }

    /// Returns the order with which the group with this configured id is built.
    pub(crate) fn saved_order(&self, id: GroupId) -> StandingOrder {
        let orders = self.saved_orders.locked();
        orders.get(&id).copied().unwrap_or_default()
    }

    /// Returns the counters of the group with this configured id, and creates them if needed.
    pub fn of_configured(&self, id: GroupId) -> Arc<GroupCounters> {
        self.counters_of(self.stick_id(id))
    }

    /// Returns the stick id of the group with this configured id.
    pub(super) fn stick_id(&self, configured: GroupId) -> StickId {
        let renumbered = self.renumbered.locked();
        renumbered
            .get(&configured)
            .copied()
            .unwrap_or(StickId::same_as(configured))
    }

    /// Returns the counters of the group with this stick id, and creates them if needed.
    pub(crate) fn counters_of(&self, id: StickId) -> Arc<GroupCounters> {
        let mut counters = self.counters.locked();
        let made = || {
            Arc::new(GroupCounters {
                stick_id: Some(id),
                ..GroupCounters::new(self.workers)
            })
        };
        Arc::clone(counters.entry(id).or_insert_with(made))
    }

    /// Returns the number of open connections to the group with this stick id.
    pub(crate) fn connections_of(&self, id: StickId) -> u64 {
        let counters = self.counters.locked();
        counters
            .get(&id)
            .map_or(0, |counters| counters.connections())
    }

    /// Returns the state of one target of the group with this configured id, and creates the state
    /// if needed.
    pub fn target(&self, group: GroupId, configured: &TargetAddr) -> Arc<TargetState> {
        let stick_id = self.stick_id(group);
        let mut targets = self.targets.locked();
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

    /// Builds a group's targets for a new configuration. Targets that have not changed keep their
    /// state.
    pub(crate) fn targets_of(&self, group: GroupId, ranges: Vec<TargetRange>) -> Arc<Targets> {
        let key = (group, self.stick_id(group));
        let mut all = self.ranges.locked();
        let targets = Targets::after(all.get(&key).and_then(Weak::upgrade), ranges);
        all.insert(key, Arc::downgrade(&targets));
        targets
    }

    /// Returns weak references to the counters of all groups, so that unused counters can still be
    /// removed.
    pub(crate) fn all_counters(&self) -> HashMap<StickId, Weak<GroupCounters>> {
        self.counters
            .locked()
            .iter()
            .map(|(&id, it)| (id, Arc::downgrade(it)))
            .collect()
    }

    /// Returns the addresses of all host names in use, keyed by the group's stick id and the name.
    pub(crate) fn names(&self) -> HashMap<(StickId, String), Arc<NameAddresses>> {
        let names = self.names.locked();
        names.clone()
    }

    pub(super) fn name(&self, stick_id: StickId, host: &str) -> Arc<NameAddresses> {
        let mut names = self.names.locked();
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        Arc::clone(names.entry((stick_id, host)).or_default())
    }

    /// Removes targets that no loaded configuration uses any more. Also removes host names that
    /// have neither targets nor open connections.
    pub fn forget_unused_targets(&self) {
        self.ranges.locked().retain(|_, it| it.strong_count() > 0);
        let mut targets = self.targets.locked();
        targets.retain(|_, state| Arc::strong_count(state) > 1);
        let mut names = self.names.locked();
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
