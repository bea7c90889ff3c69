//! The thread that keeps this node and the cluster in line.
//!
//! It states this node's configuration in the stick table's log, applies what the cluster has
//! agreed on to the groups of this node, and does the leader's duties while this node leads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;
use log::Level;
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{Conflict, Handle, Status, Trouble, boot_time};
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::transport::LinkState;

use super::addresses::AddressSync;
use super::differences::{differences, different_keys};
use super::events::MemberChanges;
use super::orders::Orders;
use super::peers::{NodeNames, PeerAddresses};
use super::raft_group::stated_expiration;
use super::stick_ids::{LabelSync, StickIds};
use crate::config::ServiceId;
use crate::groups::{self, GroupRegistry, StickId};
use crate::health::votes::SharedVotes;
use crate::proxy::generation::Generation;
use crate::proxy::{Statuses, View};
use crate::stick_table::replicated::Roles;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::machine::Listener;
use crate::stick_table::replicated::node::{
    Absence, LeaderDuties, Node, RegistrationSync, StoredTable, Submission, due_ops,
};
use crate::stick_table::replicated::ops::{HealthStatus, MemberConfig, MemberGroup, Op, SERVICES};
use crate::stick_table::route::StickTable;
use crate::util::clock::{Clock, Millis, in_ms};
use crate::util::event_log::{EventKind, EventLog};
use crate::util::liveness::Liveness;
use crate::util::watched_loops::WatchedLoop;

/// The status of every group that the health checks do not find Up, with the reason. None while
/// this is not known.
pub(crate) type HealthStatuses =
    Box<dyn Fn() -> Option<Vec<(StickId, groups::Status, String)>> + Send>;

/// How long the thread sleeps if nothing wakes it.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often the peers' addresses are refreshed.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader waits this long before it puts the health statuses into the log, until it has the
/// current ones.
const HEALTH_DELAY: Duration = Duration::from_secs(1);

/// The reason in the log when the cluster has a group Up again.
const UP_REASON: &str = "it is Up on all nodes";
/// The same when only the cluster has kept it out, and this node is alone now.
const ALONE_REASON: &str = "this node decides alone";

/// Wakes the thread, and has its results.
#[derive(Debug, Default)]
pub(super) struct SyncHandle {
    /// This node leads, and has applied everything from earlier terms.
    leads: AtomicBool,
    thread: Mutex<Option<Thread>>,
    differences: ArcSwap<Vec<String>>,
}

impl SyncHandle {
    /// Where this node's configuration differs from what the cluster has agreed on, a line for each
    /// difference.
    pub fn differences(&self) -> Arc<Vec<String>> {
        self.differences.load_full()
    }

    /// Makes the thread check for work now.
    pub fn wake(&self) {
        if let Some(thread) = &*self.thread() {
            thread.unpark();
        }
    }

    fn thread(&self) -> std::sync::MutexGuard<'_, Option<Thread>> {
        self.thread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listener for Arc<SyncHandle> {
    fn agreed_changed(&mut self, _: &Arc<Agreed>) {
        self.wake();
    }

    fn became_leader(&mut self) {
        self.leads.store(true, Ordering::Release);
        self.wake();
    }

    fn ceased_to_lead(&mut self) {
        self.leads.store(false, Ordering::Release);
    }

    fn applied(&mut self, _: Index, _: LogTime) {}
}

/// The thread.
pub(super) struct ClusterSync {
    pub handle: Arc<SyncHandle>,
    pub event_log: Arc<EventLog>,
    pub names: Arc<NodeNames>,
    pub node: Arc<Node>,
    /// The stick table's Raft group.
    pub raft: Handle,
    pub view: View,
    pub statuses: Arc<Statuses>,
    pub health_statuses: HealthStatuses,
    pub addresses: Arc<PeerAddresses>,
    pub is_stopping: Arc<AtomicBool>,
    pub votes: SharedVotes,
    /// Saves them.
    pub absences: Sender<Option<Absence>>,
    pub clock: Clock,
    pub watched: WatchedLoop,
    pub is_upgrade: bool,
    pub orders: Arc<Orders>,
    pub stick_ids: Arc<StickIds>,
    pub registry: Arc<GroupRegistry>,
    /// The health checks' Raft group.
    pub checks_raft: Handle,
    pub state: SyncState,
}

/// What the thread remembers.
#[derive(Default)]
pub(super) struct SyncState {
    registration: RegistrationSync,
    labels: LabelSync,
    addresses: AddressSync,
    /// Until then, the replica may lack the stick ids of the groups.
    has_had_lease: bool,
    /// What the cluster had agreed on when differences were last looked for.
    compared: Option<(Arc<Agreed>, Arc<Roles>)>,
    /// The last statement of the services' keys.
    service_keys: Option<Submission>,
    /// The log has the configuration of this process. Everything before that is old: each start goes
    /// through the log again, and must not report it as news.
    has_caught_up: bool,
    /// The last change, and the last time cut off, after which open connections were reviewed.
    reviewed: (Index, Option<Millis>),
    was_alone: bool,
    /// As last sent to be saved.
    absence: Option<Absence>,
    addresses_at: Option<Instant>,
    /// While this node leads.
    leading: Option<Leading>,
    members: MemberChanges,
}

/// What the thread remembers as long as this node leads.
struct Leading {
    since: Millis,
    liveness: Liveness,
    duties: LeaderDuties,
}

impl ClusterSync {
    pub fn run(mut self) {
        *self.handle.thread() = Some(std::thread::current());
        while !self.is_stopping.load(Ordering::Acquire) {
            self.watched.alive();
            let agreed = self.node.replica().load_agreed();
            let status = self.raft.status();
            self.follow_absence(&agreed, &status);
            if self.node.decides_alone() {
                self.apply_own_statuses();
            } else {
                self.apply(&agreed);
            }
            self.review_connections(&agreed);
            self.node.set_rejection(rejection(&status));
            self.record_members(&status);
            self.state_config(&agreed);
            self.lead(&agreed, &status);
            self.refresh_addresses();
            std::thread::park_timeout(INTERVAL);
        }
    }

    /// Makes sure that the log has this node's addresses, orders and configuration.
    fn state_config(&mut self, agreed: &Agreed) {
        if self.view.in_force().config.is_witness {
            for raft in [&self.raft, &self.checks_raft] {
                if raft.status().role == Role::Leader {
                    raft.step_down();
                }
            }
            return self.state.registration.set_witness(&self.node);
        }
        let has_lease = self.raft.lease().until(boot_time()).is_some();
        self.state.has_had_lease |= has_lease;
        let generation = self.view.in_force();
        // An upgrade continues with the ids of a process that has had a lease.
        let may_state = self.state.has_had_lease || self.is_upgrade;
        let labels = &mut self.state.labels;
        // A node that starts alone takes the ids of its stored log.
        let are_agreed = (may_state || self.node.has_table())
            && labels.has_agreed_ids(&self.node, &generation, &self.stick_ids);
        let has_ids = are_agreed && may_state;
        // Before the node is registered, and serves its first client.
        let (addresses, now) = (&mut self.state.addresses, self.clock.now());
        addresses.sync(&self.node, &self.registry, has_ids && has_lease, now);
        if !has_ids {
            return;
        }
        let (orders, view) = (&self.orders, &self.view);
        let is_current =
            has_lease && orders.sync(&self.node, view, &self.statuses, !self.is_upgrade);
        // An order may have ended while this node was away. Stating it would bring it back.
        let has_order = |group: &groups::Group| group.status_override.get().is_some();
        if is_current || !generation.groups.iter().any(has_order) {
            let wanted = member_config(&generation);
            let labels = self.state.labels.unstated(&self.node);
            let registration = &mut self.state.registration;
            registration.state_config(&self.node, agreed, wanted, labels);
        }
        self.state_service_keys(&generation.service_keys);
    }

    fn state_service_keys(&mut self, own: &[(ServiceId, u64)]) {
        let (replica, sent) = (self.node.replica(), &mut self.state.service_keys);
        let roles = replica.roles();
        if roles
            .service_keys
            .get(&self.node.id())
            .is_some_and(|it| **it != *own)
            && replica.version() >= SERVICES
            && sent.as_ref().is_none_or(Submission::is_done)
        {
            *sent = Some(self.node.submit_ops(vec![Op::ServiceKeys(own.to_vec())]));
        }
    }

    /// Lets the node start without a leader, and has checks and files follow while it is alone.
    fn follow_absence(&mut self, agreed: &Agreed, status: &Status) {
        let absence = self.node.absence();
        let has_read_its_log = status.applied >= status.commit && !agreed.groups.is_empty();
        let stored = if !has_read_its_log || reaches_leader(status) {
            StoredTable::None
        } else if self.is_upgrade && absence.is_some() {
            StoredTable::InUse
        } else {
            StoredTable::Read
        };
        self.node.set_stored_table(stored);
        self.votes.set_alone(self.node.decides_alone());
        self.node.hold_back(self.votes.are_outdated());
        if std::mem::replace(&mut self.state.absence, absence) != absence {
            // Cannot fail: the receiver ends after this thread.
            let _ = self.absences.send(absence);
        }
    }

    /// A node that is alone goes by its own file, orders and checks.
    fn apply_own_statuses(&mut self) {
        self.state.was_alone = true;
        for group in self.view.in_force().groups.iter() {
            group.counters.set_cluster_weight(0, false);
            let cell = &group.counters.cluster_status;
            if cell.status() != groups::Status::Up {
                cell.set(groups::Status::Up, "");
                self.statuses
                    .report_change(group.id, ALONE_REASON, Level::Debug);
            }
        }
    }

    /// Applies to this node's groups what the cluster has agreed on.
    fn apply(&mut self, agreed: &Arc<Agreed>) {
        let is_registered = self.node.registration_in(agreed).is_some();
        let catches_up = !self.state.has_caught_up && is_registered;
        self.state.has_caught_up |= catches_up;
        if (self.is_upgrade || self.state.was_alone) && !self.state.has_caught_up {
            return; // an outdated status from the log could reset open connections
        }
        for group in self.view.in_force().groups.iter() {
            let (status, reason) = agreed_status(agreed, group);
            if let Some(known) = agreed.groups.get(&group.stick_id) {
                group
                    .counters
                    .set_cluster_weight(known.weight, known.backup);
            }
            let cell = &group.counters.cluster_status;
            let (before, why) = cell.with_reason();
            let differs = before != status || *why != *reason;
            if differs {
                cell.set(status, &reason);
            }
            if catches_up || (differs && self.state.has_caught_up) {
                let cause = match reason.as_str() {
                    "" => UP_REASON,
                    reason => reason,
                };
                self.statuses.report_change(group.id, cause, Level::Debug);
                // The agreed status decides about connections, even if the group's own status here
                // is worse and has not changed.
                self.statuses.enforce();
            }
        }
        let (compared, roles) = (self.state.compared.as_ref(), self.node.replica().roles());
        let is_known =
            compared.is_some_and(|it| Arc::ptr_eq(&it.0, agreed) && Arc::ptr_eq(&it.1, &roles));
        if !is_known && self.state.has_caught_up {
            self.record_differences(agreed, &roles);
            self.state.compared = Some((Arc::clone(agreed), roles));
        }
    }

    /// Has the workers review their connections, even if all statuses look as before: they may have
    /// changed and changed back.
    fn review_connections(&mut self, agreed: &Agreed) {
        let now = (agreed.index, self.node.cut_off_at());
        if self.state.reviewed != now && self.node.is_ready() && !self.node.has_lost_quorum() {
            self.state.reviewed = now;
            self.statuses.enforce();
        }
    }

    /// Logs new differences between this node's configuration and the cluster's.
    fn record_differences(&self, agreed: &Agreed, roles: &Roles) {
        let generation = self.view.in_force();
        let number = |id| {
            let own = generation.groups.of_stick(id);
            own.map_or_else(
                || roles.number_of(id).to_string(),
                |it| it.settings.handle(),
            )
        };
        let keys = different_keys(roles, &generation.config, &self.names);
        let now = Arc::new([keys, differences(agreed, &self.names, number)].concat());
        let before = self.handle.differences.swap(Arc::clone(&now));
        for line in now.iter().filter(|line| !before.contains(line)) {
            log::warn!("{line}");
            self.event_log.note(EventKind::Cluster, true, line.clone());
        }
        if now.is_empty() && !before.is_empty() {
            let text = "this node's file matches the cluster's settings again";
            self.event_log.note(EventKind::Cluster, false, text);
        }
    }

    fn record_members(&mut self, status: &Status) {
        let (voters, learners) = (&status.voters, &status.learners);
        let members = &mut self.state.members;
        for line in members.since_last(voters, learners, &self.names) {
            let text = format!("stick table: {line}");
            self.event_log.note(EventKind::Cluster, false, text);
        }
    }

    /// Does the leader's duties, if this node leads.
    fn lead(&mut self, agreed: &Agreed, status: &Status) {
        let state = &mut self.state;
        if status.role != Role::Leader || !self.handle.leads.load(Ordering::Acquire) {
            state.leading = None;
            return;
        }
        let now = self.clock.now();
        let Leading {
            since,
            liveness,
            duties,
        } = state.leading.get_or_insert_with(|| Leading {
            since: now,
            liveness: Liveness::default(),
            duties: LeaderDuties::default(),
        });
        liveness.update(now, agreed.members.keys(), status);
        // Neither a witness is registered, nor a node whose stick ids may be wrong.
        let has_checks = self.node.registration_in(agreed).is_some();
        let is_current = has_checks && now.since(*since) >= HEALTH_DELAY;
        duties.submit_due(&self.node, || {
            let health_statuses = (self.health_statuses)().filter(|_| is_current).map(sorted);
            // Each question waits for the driver: only the newest and the oldest change are asked
            // about.
            let changes = [agreed.fences.last(), agreed.fences.first()];
            let mut changes = changes.into_iter().flatten().copied();
            let applied = changes.find(|&index| self.raft.fence(index));
            let silence = |node| liveness.silence(node);
            due_ops(agreed, status.node, silence, health_statuses, applied)
        });
    }

    fn refresh_addresses(&mut self) {
        let last = self.state.addresses_at;
        if last.is_none_or(|at| at.elapsed() >= ADDRESSES_INTERVAL) {
            self.state.addresses_at = Some(Instant::now());
            self.addresses.refresh(&self.view.in_force().config);
        }
    }
}

fn sorted(statuses: Vec<(StickId, groups::Status, String)>) -> Vec<HealthStatus> {
    let statuses = statuses.into_iter();
    let mut statuses: Vec<HealthStatus> = statuses
        .map(|(group, status, reason)| HealthStatus::new(group, status, &reason))
        .collect();
    statuses.sort_by_key(|health| health.group);
    statuses
}

/// A group's status in the cluster, with the reason if it is not Up.
fn agreed_status(agreed: &Agreed, group: &groups::Group) -> (groups::Status, String) {
    let id = group.stick_id;
    // Without sticks, a group need not wait until all nodes have it.
    if !group.settings.service.sticky && !agreed.is_kept_out(id) {
        return (groups::Status::Up, String::new());
    }
    match agreed.groups.get(&id) {
        Some(group) if group.takes_new => (groups::Status::Up, String::new()),
        Some(group) => (
            group.status.max(groups::Status::Draining),
            group.reason.clone(),
        ),
        // The cluster has not agreed on anything yet.
        None if agreed.groups.is_empty() => (groups::Status::Up, String::new()),
        None => (
            groups::Status::Draining,
            "the cluster has not agreed on it yet".to_owned(),
        ),
    }
}

/// Whether the log has this node's current configuration, and the groups have the status that the
/// cluster has agreed on.
pub(super) fn is_applied(agreed: &Agreed, own: NodeId, generation: &Generation) -> bool {
    let own = agreed.members.get(&own);
    let is_stated = own.is_some_and(|own| *own.config == member_config(generation));
    let is_current = |group: &groups::Group| {
        group.counters.cluster_status.status() == agreed_status(agreed, group).0
    };
    is_stated && generation.groups.iter().all(is_current)
}

/// What this node's configuration and operators say.
fn member_config(generation: &Generation) -> MemberConfig {
    let config = &generation.config;
    let groups = generation.groups.iter().map(|group| MemberGroup {
        id: group.stick_id,
        status: group.intended_status(),
        weight: group.weight,
        backup: group.backup,
    });
    let mut groups: Vec<MemberGroup> = groups.collect();
    groups.sort_by_key(|group| group.id);
    MemberConfig {
        expiration_ms: in_ms(stated_expiration(config)),
        max_entries: config.stick_table_max_entries as u64,
        full: config.stick_table_full,
        groups,
    }
}

/// Why the cluster rejects this node, if it does.
fn rejection(status: &Status) -> Option<String> {
    if let Some(trouble @ (Trouble::Removed | Trouble::Halted { .. })) = &status.trouble {
        return Some(trouble.to_string());
    }
    let rejects = |conflict: &&Conflict| {
        matches!(
            conflict,
            Conflict::SharedSettings { .. } | Conflict::DuplicateId | Conflict::Cluster { .. }
        )
    };
    let conflict = status.conflicts.values().find(rejects);
    conflict.map(ToString::to_string)
}

/// Whether a leader is known that can hear this node. Any other cannot bring it up to date.
fn reaches_leader(status: &Status) -> bool {
    status.leader.is_some_and(|leader| {
        let peer = status.peers.iter().find(|it| it.id == leader);
        peer.is_none_or(|it| matches!(it.outgoing[0].state, LinkState::Connected { .. }))
    })
}
