//! Health checks: they test the groups' servers and set each group's status.
//!
//! ```text
//! plan ──▶ timetable ──▶ pool: probe ──▶ checks ─────────▶ groups::SharedStatus ──▶ proxy
//! what     when          one check       rise and fall     status of each group
//!          └──────── run by the scheduler ─────────┘
//! ```
//!
//! On a standalone node, a group's status follows from what this node found. In a cluster the nodes
//! vote ([`votes`]). States are saved, so a group that was out is still out after a restart.
//!
//! [`Prepared`] holds the checks before they start, [`Health`] runs them, and [`Reload`] replaces
//! them with those of another configuration.

mod check_id; // which check is the same after a reload, a restart or on another node
mod checks; // the state of all checks, and the groups' statuses
mod history; // past results, for statistics
mod plan; // what to check under a configuration
mod pool; // the threads that run checks
mod probe; // one check of one target: connect, steps, HTTP, HTTPS
mod save; // the state file
mod scheduler; // the thread that starts checks and applies their results
mod streak; // rise and fall
mod timetable; // when each target is due
mod timing; // durations and deadlines without pauses of this process
mod view; // the checks as statistics see them
pub mod votes; // how the nodes of a cluster agree on the state of a check

#[cfg(test)]
mod test_support;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender};

use crate::config::{GroupId, HealthCheck};
use crate::groups::{Status, StickId, TargetState};
use crate::net::resolve::Resolver;
use crate::util::clock::Clock;
use crate::util::state_file::{LockError, PathLock, lock_path};
use crate::util::watched_loops::WatchedLoops;

use checks::{Checks, ClusterIds, SaveMode, SharedChecks, Writer};
use pool::MAX_THREADS;
use save::Saver;
use scheduler::{Change, Reloaded};
use votes::{HealthVotes, VoteThread};

pub use checks::{HandedChecks, OnChange};
pub use history::{CheckResult, Durations};
pub use plan::Plan;
pub(crate) use probe::reap_orphans;
pub use save::SaveError;
pub use streak::CheckState;
pub use view::{CheckView, HealthView, PastCheckView, TargetLimits, TargetView};

/// The most targets that wait to be checked because a client's connection failed. Beyond it,
/// targets are checked at their usual interval.
pub const QUEUE_FAILED_TARGETS: usize = 1024;
/// Checks may take one in this many of the process's descriptors.
const DESCRIPTOR_SHARE: usize = 8;

/// Health checks before they start: the first plan, with the states of the previous process.
#[derive(Debug)]
pub struct Prepared {
    checks: Checks,
    plan: Plan,
    saver: Saver,
    lock: Option<PathLock>,
}

/// What running checks need from the rest of the process.
pub struct Dependencies {
    /// Resolves the targets' host names.
    pub names: Arc<Resolver>,
    /// The process's clock.
    pub clock: Clock,
    /// Called for every change of a state.
    pub on_change: OnChange,
    /// Targets that a client's connection has failed to reach. They are checked at once.
    pub failed_targets: Receiver<Arc<TargetState>>,
    /// The process's limit on descriptors.
    pub descriptor_limit: usize,
    /// In a cluster: where the nodes vote. Otherwise this node decides alone.
    pub votes: Option<HealthVotes>,
    /// Where the threads' loops are registered for the watchdog.
    pub watched_loops: WatchedLoops,
}

/// Running health checks.
#[derive(Debug)]
pub struct Health {
    checks: Arc<SharedChecks>,
    clock: Clock,
    saver: Arc<Saver>,
    /// The scheduler stops when this is dropped.
    reloads: Sender<Change>,
    names: Arc<Resolver>,
    scheduler: JoinHandle<()>,
    votes: Option<VoteThread>,
    descriptor_limit: usize,
    /// Released when everything is saved.
    lock: Option<PathLock>,
}

/// The checks of a configuration that is about to be put in force. Dropping it changes nothing.
#[derive(Debug)]
pub struct Reload<'a> {
    health: &'a Health,
    writer: Writer<'a>,
    next: Checks,
    plan: Plan,
}

/// Health checks cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process uses the state file.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The system cannot start a thread.
    #[error("cannot start the threads of the health checks: {0}")]
    Thread(#[from] io::Error),
}

impl Prepared {
    /// The checks of a plan, all passing. No file is touched yet.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn new(plan: impl Into<Plan>, path: &Path) -> Result<Prepared, StartError> {
        let plan = plan.into();
        Ok(Prepared {
            checks: Checks::default().for_plan(&plan),
            plan,
            saver: Saver::start(path)?,
            lock: None,
        })
    }

    /// Locks the state file at `path`, and continues with the states that an earlier process has
    /// `handed` over or else saved there: a group that was out is out from the start. If the file
    /// cannot be used, that is logged and all checks start anew.
    ///
    /// # Errors
    /// Another process uses the path.
    pub fn restore(&mut self, path: &Path, handed: Option<HandedChecks>) -> Result<(), StartError> {
        self.lock = match lock_path(path) {
            Ok(lock) => Some(lock),
            Err(error @ LockError::InUse { .. }) => return Err(error.into()),
            Err(error) => {
                log::error!("the state file of the health checks is not locked: {error}");
                None
            }
        };
        let saved = save::load(path);
        if let Some(handed) = handed {
            self.checks.take_over(handed);
        } else if let failing @ 1.. = self.checks.restore(&saved) {
            log::info!(
                "{failing} failing health checks restored from {}",
                path.display()
            );
        }
        // After a crash, the next process must not restore streaks that have ended, or removed
        // checks.
        let current = self.checks.saved(SaveMode::Running);
        if !saved.is_empty() && current != saved {
            self.saver.save(current);
        }
        Ok(())
    }

    /// The plan of the configuration.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Starts the checks.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn start(self, mut dependencies: Dependencies) -> Result<Health, StartError> {
        let (clock, descriptor_limit) = (dependencies.clock, dependencies.descriptor_limit);
        let votes = dependencies.votes.take();
        let mut checks = self.checks;
        let names = Arc::clone(&dependencies.names);
        checks.follow_names(|host| addresses_of(&names, host));
        if votes.is_some() {
            checks.follow_votes();
        }
        let checks = Arc::new(SharedChecks::new(checks));
        let votes = votes.map(|votes| votes.start(&checks, &dependencies));
        let votes = votes.transpose()?;
        let saver = Arc::new(self.saver);
        let initial = Reloaded {
            max_threads: descriptors(&self.plan, descriptor_limit),
            connect: self.plan.connect,
        };
        let (reloads, scheduler) = scheduler::start(
            Arc::clone(&checks),
            Arc::clone(&saver),
            votes.as_ref().map(|votes| votes.shared.clone()),
            initial,
            dependencies,
        )?;
        Ok(Health {
            checks,
            clock,
            saver,
            reloads,
            names,
            scheduler,
            votes,
            descriptor_limit,
            lock: self.lock,
        })
    }
}

impl Health {
    /// Prepares the checks of another configuration. Until it is applied or dropped, results wait:
    /// no state changes between the plan and its start. Statistics don't wait.
    pub fn prepare_reload(&self, plan: impl Into<Plan>) -> Reload<'_> {
        let plan = plan.into();
        let writer = self.checks.write();
        let mut next = writer.checks().for_plan(&plan);
        next.follow_names(|host| addresses_of(&self.names, host));
        // The cluster may have voted already on checks that are new on this node.
        if let Some(votes) = &self.votes
            && let Some(applied) = votes.shared.applied()
        {
            next.apply_votes(&applied);
        }
        Reload {
            health: self,
            writer,
            next,
            plan,
        }
    }

    /// Votes by other stick ids from now on. See [`Plan::with_cluster_ids`].
    pub(crate) fn set_cluster_ids(&self, ids: HashMap<GroupId, StickId>) {
        self.checks.write().checks().cluster_ids = ClusterIds(ids);
        if let Some(votes) = &self.votes {
            votes.shared.wake();
        }
    }

    /// Checks the new addresses of host names at once. Call it before clients are sent there.
    pub(crate) fn follow_names(&self) {
        let lookup = |host: &str| addresses_of(&self.names, host);
        self.checks.write().checks().follow_names(lookup);
        // Cannot fail: the scheduler runs until `Health` is dropped.
        let _ = self.reloads.send(Change::Names);
    }

    /// Calls `hold` for each group that a check with `rise = "manual"` has taken out since the last time.
    pub(crate) fn hold_fallen(&self, mut hold: impl FnMut(GroupId, Status)) {
        let falls = self.checks.read().falls();
        for (group, status) in falls {
            hold(group, status);
            self.checks.write().checks().forget_falls(group);
        }
    }

    /// Whether the group's failure is not that of this node's network.
    pub(crate) fn is_certain(&self, group: GroupId) -> bool {
        self.checks.read().is_certain(group)
    }

    /// Whether the last run of this check has failed, or another check takes the group out.
    pub(crate) fn has_failed(&self, group: GroupId, check: &HealthCheck) -> bool {
        self.checks.read().has_failed(group, check)
    }

    /// Whether a failing check has found that the group's server takes no connections.
    pub(crate) fn finds_dead(&self, group: GroupId) -> bool {
        self.checks.read().finds_dead(group)
    }

    /// Stops the checks without waiting for those that are running, and saves their states.
    ///
    /// # Errors
    /// The states could not be saved.
    pub fn stop(self) -> Result<(), SaveError> {
        drop(self.reloads);
        // A panic in a thread ends the process, so there is no error to handle here.
        let _ = self.scheduler.join();
        probe::kill_running_commands();
        if let Some(votes) = self.votes {
            votes.stop();
        }
        let checks = self.checks.read();
        if checks.targets().next().is_some() {
            self.saver.save(checks.saved(SaveMode::Stop));
        }
        let result = match Arc::try_unwrap(self.saver) {
            Ok(saver) => saver.stop(),
            Err(_) => unreachable!("only the scheduler had another reference, and it has ended"),
        };
        drop(self.lock);
        result
    }
}

impl Reload<'_> {
    /// The plan of the configuration.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The most descriptors, and threads, that its checks take.
    pub fn descriptors(&self) -> usize {
        descriptors(&self.plan, self.health.descriptor_limit)
    }

    /// Replaces the running checks.
    pub fn apply(self) {
        let max_threads = self.descriptors();
        let saved = self.next.saved(SaveMode::Running);
        *self.writer.checks() = self.next;
        self.health.saver.save(saved);
        if let Some(votes) = &self.health.votes {
            votes.shared.wake();
        }
        // Cannot fail: the scheduler runs until `Health` is dropped.
        let _ = self.health.reloads.send(Change::Reload(Reloaded {
            connect: self.plan.connect,
            max_threads,
        }));
    }
}

/// The most descriptors, and threads, that the checks of a plan take if the process has `limit`.
pub fn descriptors(plan: &Plan, limit: usize) -> usize {
    let most = MAX_THREADS.min(limit / DESCRIPTOR_SHARE);
    plan.target_count().min(most)
}

fn addresses_of(names: &Resolver, host: &str) -> Vec<IpAddr> {
    let name = names.get(host).ok();
    name.map(|name| name.addresses()).unwrap_or_default()
}
