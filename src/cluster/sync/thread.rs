//! The sync thread. It runs the [`Synchronizer`] with the real Raft groups and the proxy, and logs
//! cluster problems for operators.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tcpffee_raft::bootstrap::{FormCluster, FormPlan, FormRequest, FormResult};
use tcpffee_raft::core::{PeerProgress, Role};
use tcpffee_raft::driver::{Conflict, Handle, Status, Trouble};
use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::{FailingGroups, Leadership, Synchronizer};
use crate::cluster::differences::{
    DepartedGroups, differences, different_expirations, different_keys, group_handle,
};
use crate::cluster::events::MemberChanges;
use crate::cluster::form_command::lost_majority;
use crate::cluster::majority::MajorityWatch;
use crate::cluster::notes::Notes;
use crate::cluster::peers::{NodeNames, PeerAddresses};
use crate::groups::{self, state::batch};
use crate::proxy::{Statuses, View};
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::machine::Listener;
use crate::util::clock::{Clock, Millis};
use crate::util::event_log::{EventKind, EventLog};
use crate::util::locks::Lock;
use crate::util::watched_loops::WatchedLoop;

/// A function that returns the groups that fail their health checks, or `None` while the results
/// are unknown.
pub(crate) type HealthStatuses = Box<dyn Fn() -> Option<FailingGroups> + Send>;

/// How long the sync thread sleeps between rounds, unless it is woken.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long the sync thread sleeps between rounds while this node is idle and is not waiting for
/// another node.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the sync thread refreshes the peers' addresses and checks whether the cluster has lost
/// its majority.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(1);

/// Lets other threads wake the sync thread and read its findings.
#[derive(Debug, Default)]
pub(in crate::cluster) struct SyncHandle {
    /// Whether this node leads the stick table's Raft group and has applied all entries of earlier
    /// terms.
    leads: AtomicBool,
    is_idle: AtomicBool,
    thread: Mutex<Option<Thread>>,
    differences: ArcSwap<Vec<String>>,
    lost_majority: ArcSwapOption<String>,
    node_of_majority: Mutex<Option<NodeId>>,
}

impl SyncHandle {
    /// Returns one line of text for each difference between this node's configuration and the
    /// settings that the cluster has agreed on.
    pub fn differences(&self) -> Arc<Vec<String>> {
        self.differences.load_full()
    }

    /// Returns an explanation if the cluster has lost its majority for good, and so cannot elect a
    /// leader.
    pub fn lost_majority(&self) -> Option<Arc<String>> {
        self.lost_majority.load_full()
    }

    pub fn node_of_majority(&self) -> Option<NodeId> {
        *self.node_of_majority.locked()
    }

    /// Wakes the sync thread, so that it checks for work now.
    pub fn wake(&self) {
        if let Some(thread) = &*self.thread() {
            thread.unpark();
        }
    }

    pub fn set_idle(&self, is_idle: bool) {
        if self.is_idle.swap(is_idle, Ordering::AcqRel) && !is_idle {
            self.wake();
        }
    }

    fn thread(&self) -> std::sync::MutexGuard<'_, Option<Thread>> {
        self.thread.locked()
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

pub(in crate::cluster) struct SyncThread {
    pub sync: Synchronizer,
    pub handle: Arc<SyncHandle>,
    pub notes: Arc<Notes>,
    pub event_log: Arc<EventLog>,
    pub names: Arc<NodeNames>,
    /// The stick table's Raft group.
    pub raft: Handle,
    /// The health checks' Raft group.
    pub checks_raft: Handle,
    pub view: View,
    pub statuses: Arc<Statuses>,
    pub health_statuses: HealthStatuses,
    pub addresses: Arc<PeerAddresses>,
    pub is_stopping: Arc<AtomicBool>,
    pub watched: WatchedLoop,
}

impl SyncThread {
    pub fn run(mut self) {
        *self.handle.thread() = Some(std::thread::current());
        let (clock, mut members) = (Clock::start(), MemberChanges::default());
        let (mut compared, mut addresses_at) = (None, None::<Millis>);
        let mut departed = DepartedGroups::default();
        let mut majority = MajorityWatch::default();
        while !self.is_stopping.load(Ordering::Acquire) {
            self.watched.alive();
            let status = self.raft.status();
            self.sync.node().set_rejection(rejection(&status));
            // Read the log before the step, so that the groups' statuses are at least as new.
            let log = self.sync.link.log();
            batch(|| self.step(clock.now()));
            self.lead(&status, clock.now());
            self.notes.send_due(&status, &self.view.generation());
            self.record_differences(log, &mut compared, &mut departed);
            for line in members.since_last(&status.voters, &status.learners, &self.names) {
                let text = format!("stick table: {line}");
                self.event_log.note(EventKind::Cluster, false, text);
            }
            if addresses_at.is_none_or(|at| clock.now().since(at) >= ADDRESSES_INTERVAL) {
                addresses_at = Some(clock.now());
                self.addresses.refresh(&self.view.generation().config);
                let lost_majority = self.lost_majority().map(Arc::new);
                self.handle.lost_majority.store(lost_majority);
                let plan = plan_without_leader(&mut self.raft, &status);
                *self.handle.node_of_majority.locked() =
                    majority.look(self.sync.node(), &status, plan.as_ref(), clock.now());
            }
            std::thread::park_timeout(if self.may_sleep_longer(&status) {
                IDLE_INTERVAL
            } else {
                INTERVAL
            });
        }
    }

    /// Returns whether the sync thread may sleep for the longer `IDLE_INTERVAL`. It may not while
    /// the node is busy, or while a change is waiting to be applied by all nodes. On the leader,
    /// all registered members must also be responding.
    fn may_sleep_longer(&self, status: &Status) -> bool {
        let agreed = self.sync.node().replica().peek_agreed();
        self.handle.is_idle.load(Ordering::Acquire)
            && agreed.fences.is_empty()
            && registered(status, &agreed).all(answers)
    }

    fn step(&mut self, now: Millis) {
        for (group, cause, level) in self.sync.step(&|| self.view.generation(), now) {
            self.statuses.report_change(group, &cause, level);
        }
    }

    fn lead(&mut self, status: &Status, now: Millis) {
        let generation = self.view.generation();
        let agreed = self.sync.node().replica().agreed();
        if generation.config.is_witness {
            for raft in [&self.raft, &self.checks_raft] {
                if raft.status().role == Role::Leader {
                    raft.step_down();
                }
            }
        }
        let leads = status.role == Role::Leader && self.handle.leads.load(Ordering::Acquire);
        let leadership = Leadership {
            silent_ms: &|node| status.members.iter().find(|it| it.id == node)?.silent_ms,
            has_passed: &|index| self.raft.fence(index),
            failing: &self.health_statuses,
            resign: &|| resign(&self.raft, status, &agreed, &self.names),
        };
        self.sync
            .lead(leads.then_some(leadership), &generation, now);
    }

    fn lost_majority(&mut self) -> Option<String> {
        let lost = [&mut self.raft, &mut self.checks_raft]
            .into_iter()
            .find_map(|raft| {
                let status = raft.status();
                let plan = plan_without_leader(raft, &status)?;
                Some(lost_majority(&status, &plan)).filter(|it| !it.is_empty())
            })?;
        let lost = lost
            .into_iter()
            .map(|(node, why)| format!("{} {why}", self.names.name(node)));
        Some(format!(
            "the cluster cannot elect a leader, because {}; run `tcpffee cluster form` here",
            Vec::from_iter(lost).join(", and ")
        ))
    }

    /// Logs new differences between this node's configuration and the cluster's. `compared` holds
    /// the state of the Raft log at the previous call, so that an unchanged state is skipped.
    fn record_differences(
        &self,
        log: LogView,
        compared: &mut Option<LogView>,
        departed: &mut DepartedGroups,
    ) {
        let node = self.sync.node();
        let is_known = compared.as_ref().is_some_and(|it| {
            Arc::ptr_eq(&it.agreed, &log.agreed) && Arc::ptr_eq(&it.roles, &log.roles)
        });
        if is_known || !self.sync.has_caught_up() || node.phase().decides_alone() {
            return;
        }
        let (LogView { agreed, roles, .. }, generation) =
            (compared.insert(log), self.view.generation());
        departed.update(agreed, roles);
        let number = |id| group_handle(&generation.groups, roles, id);
        let is_up = |id| {
            generation
                .groups
                .by_stick_id(id)
                .is_some_and(|it| it.counters.cluster_status.status() == groups::Status::Up)
        };
        let keys = different_keys(roles, &generation.config, &self.names);
        let expirations = different_expirations(agreed, &generation.config);
        let now = Arc::new(
            [
                keys,
                expirations,
                differences(agreed, departed, &self.names, number, is_up),
            ]
            .concat(),
        );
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
}

/// Returns the plan of `tcpffee cluster form`, with each peer's log and leader. Returns `None` if
/// this node has a leader or was removed.
fn plan_without_leader(raft: &mut Handle, status: &Status) -> Option<FormPlan> {
    if status.leader.is_some() || status.trouble == Some(Trouble::Removed) {
        return None;
    }
    match raft.form_cluster(FormRequest::Plan) {
        FormResult::Possible(plan) | FormResult::Refused(plan) => Some(plan),
        _ => None,
    }
}

/// Transfers leadership of the stick table to the most up-to-date voter that responds and
/// serves clients. Raft's own choice could be a witness, which would hand leadership back.
fn resign(raft: &Handle, status: &Status, agreed: &Agreed, names: &NodeNames) {
    let successor = registered(status, agreed)
        .filter(|it| answers(it) && status.voters.contains(&it.id))
        .max_by_key(|it| it.matched);
    if let Some(successor) = successor
        && raft.transfer_leadership(successor.id).is_ok()
    {
        let name = names.name(successor.id);
        log::info!("{name} may have the votes, so this node asks it to lead the stick table");
    }
}

/// Returns the other members that are registered to serve clients, which excludes witnesses. The
/// result is empty on a follower, because only the leader tracks the members' progress.
fn registered<'a>(status: &'a Status, agreed: &Agreed) -> impl Iterator<Item = &'a PeerProgress> {
    let members = status.members.iter();
    members.filter(|it| {
        agreed
            .members
            .get(&it.id)
            .is_some_and(|it| it.is_registered)
    })
}

fn answers(member: &PeerProgress) -> bool {
    member
        .silent_ms
        .is_some_and(|ms| Duration::from_millis(ms) < IDLE_INTERVAL)
}

/// Returns the reason why this node cannot take part in the cluster: it was removed, its Raft has
/// halted, or it conflicts with another node. Returns `None` otherwise.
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
