//! Health checks: they test the groups' servers and set each group's status.
//!
//! ```text
//! plan ──▶ timetable ──▶ pool: probe ──▶ checks ─────────▶ groups::SharedStatus ──▶ proxy
//! what     when          one check       rise and fall     status of each group
//!          └──────── run by the scheduler ─────────┘
//! ```
//!
//! On a standalone node, a group's status follows from this node's own results. In a cluster the
//! nodes vote ([`votes`]). The states of the checks are saved, so a group that was out is still out
//! after a restart.
//!
//! [`Prepared`] holds the checks before they start, [`Health`] runs them, and [`Reload`] replaces
//! them with the checks of a new configuration.

mod authority; // decides whose results count on this node
mod check_id; // identifies a check across reloads, restarts and nodes
mod checks; // the state of all checks, and the groups' statuses
mod history; // past results, for statistics
mod plan; // lists the checks and targets of a configuration
mod pool; // the threads that run checks
mod probe; // runs one check of one target: connect, steps, HTTP, HTTPS or a program
mod save; // saves the states of the checks to a file
mod scheduler; // the thread that starts checks and applies their results
mod streak; // counts results in a row for `rise` and `fall`
mod timetable; // tracks when each target is checked next
mod timing; // measures time, leaving out pauses of this process
mod view; // read-only access to the checks, for statistics
pub mod votes; // how the nodes of a cluster agree on the state of a check

#[cfg(test)]
mod test_support;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender};

use crate::config::GroupId;
use crate::groups::{StickId, TargetState};
use crate::net::resolve::Resolver;
use crate::util::clock::Clock;
use crate::util::state_file::{LockError, PathLock, lock_path};
use crate::util::watched_loops::WatchedLoops;

use checks::Writer;
use pool::MAX_THREADS;
use save::Saver;
use scheduler::{Change, Reloaded};
use votes::{HealthVotes, VoteThread};

pub(crate) use authority::TableFacts;
pub(crate) use checks::{Checks, ClusterIds, IgnoredPorts, SaveMode, SharedChecks};
pub use checks::{HandedChecks, OnChange};
pub use history::{CheckResult, Durations};
pub use plan::Plan;
pub(crate) use probe::reap_orphans;
pub use save::SaveError;
pub use streak::CheckState;
pub use view::{CheckView, HealthView, PastCheckView, TargetLimits, TargetView};
#[cfg(test)]
pub(crate) use {
    probe::{Failure, Outcome},
    save::SavedState,
};

/// The maximum number of targets that may be queued for an early check because a client's connect
/// failed. Further targets are checked at their usual interval.
pub const QUEUE_FAILED_TARGETS: usize = 1024;
/// Health checks may use at most 1/`DESCRIPTOR_SHARE` of the process's file descriptors.
const DESCRIPTOR_SHARE: usize = 8;

/// Health checks that have not started yet: the checks of the first configuration, with the states
/// restored from the previous process.
#[derive(Debug)]
pub struct Prepared {
    checks: Checks,
    plan: Plan,
    saver: Saver,
    lock: Option<PathLock>,
}

/// The parts of the process that running health checks need.
pub struct Dependencies {
    /// Resolves the targets' host names.
    pub names: Arc<Resolver>,
    /// The process's clock.
    pub clock: Clock,
    /// Called whenever a check or one of its targets changes between passing and failing.
    pub on_change: OnChange,
    /// Receives the targets that a client has failed to connect to, so that they can be checked
    /// early.
    pub failed_targets: Receiver<Arc<TargetState>>,
    /// The process's limit on open file descriptors.
    pub descriptor_limit: usize,
    /// The link to the Raft group in which a cluster's nodes vote on health checks. With `None`,
    /// only this node's own results are used.
    pub votes: Option<HealthVotes>,
    /// The registry in which the health threads register their loops for the watchdog.
    pub watched_loops: WatchedLoops,
}

/// A handle to the running health checks and their threads.
#[derive(Debug)]
pub struct Health {
    checks: Arc<SharedChecks>,
    clock: Clock,
    saver: Arc<Saver>,
    /// Notifies the scheduler of a reload, or that host names resolve to different addresses. The
    /// scheduler stops when this sender is dropped.
    reloads: Sender<Change>,
    names: Arc<Resolver>,
    scheduler: JoinHandle<()>,
    votes: Option<VoteThread>,
    descriptor_limit: usize,
    /// The lock on the state file. It is released after the final save.
    lock: Option<PathLock>,
}

/// The health checks of a new configuration, ready to replace the running checks. Dropping this
/// value cancels the reload and changes nothing.
#[derive(Debug)]
pub struct Reload<'a> {
    health: &'a Health,
    writer: Writer<'a>,
    next: Checks,
    plan: Plan,
}

/// Why the health checks cannot be started.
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
    /// Prepares the checks of a plan, with every check passing. The state file at `path` is not
    /// touched yet.
    ///
    /// # Errors
    /// Fails if the system cannot start a thread.
    pub fn new(plan: impl Into<Plan>, path: &Path) -> Result<Prepared, StartError> {
        let plan = plan.into();
        Ok(Prepared {
            checks: Checks::default().for_plan(&plan),
            plan,
            saver: Saver::start(path)?,
            lock: None,
        })
    }

    /// Locks the state file at `path`, and restores the states of the previous process, so that a
    /// group that was out stays out. The states come from `handed` after an upgrade, and otherwise
    /// from the file. If the file is unusable, an error is logged and all checks start as passing.
    ///
    /// # Errors
    /// Fails if another process has locked the state file.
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
        // Rewrite the file now, so that after a crash the next process does not restore outdated
        // counts of results in a row, or checks that have been removed.
        let current = self.checks.saved(SaveMode::Running);
        if !saved.is_empty() && current != saved {
            self.saver.save(current);
        }
        Ok(())
    }

    pub(crate) fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the plan that these checks were prepared from.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Starts the threads that run the checks.
    ///
    /// # Errors
    /// Fails if the system cannot start a thread.
    pub fn start(self, mut dependencies: Dependencies) -> Result<Health, StartError> {
        let (clock, descriptor_limit) = (dependencies.clock, dependencies.descriptor_limit);
        let votes = dependencies.votes.take();
        let mut checks = self.checks;
        let names = Arc::clone(&dependencies.names);
        checks.follow_names(|host| names.addresses_of(host));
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
    /// Prepares the checks of a new configuration. Until the returned [`Reload`] is applied or
    /// dropped, new check results are held back, so that the copied states cannot become outdated.
    /// Statistics can still be read meanwhile.
    pub fn prepare_reload(&self, plan: impl Into<Plan>) -> Reload<'_> {
        let plan = plan.into();
        let writer = self.checks.write();
        let mut next = writer.checks().for_plan(&plan);
        next.follow_names(|host| self.names.addresses_of(host));
        if let Some(votes) = &self.votes {
            votes.shared.apply_to(&mut next);
        }
        Reload {
            health: self,
            writer,
            next,
            plan,
        }
    }

    /// Replaces the ids that identify this node's groups in the cluster's health-check votes. See
    /// [`Plan::with_cluster_ids`].
    pub(crate) fn set_cluster_ids(&self, ids: HashMap<GroupId, StickId>) {
        self.checks.write().checks().cluster_ids = ClusterIds(ids);
        if let Some(votes) = &self.votes {
            votes.shared.wake();
        }
    }

    /// Reads the current addresses of the targets' host names from the resolver. Checks a target at
    /// once if its name now leads to an unchecked server. Call this before clients are sent to the
    /// new addresses.
    pub(crate) fn follow_names(&self) {
        let lookup = |host: &str| self.names.addresses_of(host);
        self.checks.write().checks().follow_names(lookup);
        // Ignore the result: sending cannot fail, because the scheduler runs until `Health` is
        // dropped.
        let _ = self.reloads.send(Change::Names);
    }

    pub(crate) fn checks(&self) -> &Arc<SharedChecks> {
        &self.checks
    }

    /// Stops the health checks and saves their states. Does not wait for checks that are still
    /// running.
    ///
    /// # Errors
    /// Fails if the states could not be saved.
    pub fn stop(self) -> Result<(), SaveError> {
        drop(self.reloads);
        // Ignore the result of the join, because a panic in any thread ends the whole process.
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
    /// Returns the plan of the new configuration.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the maximum number of file descriptors, and of threads, that the new checks will
    /// use.
    pub fn descriptors(&self) -> usize {
        descriptors(&self.plan, self.health.descriptor_limit)
    }

    /// Replaces the running checks with the checks of the new configuration.
    pub fn apply(self) {
        let max_threads = self.descriptors();
        let saved = self.next.saved(SaveMode::Running);
        *self.writer.checks() = self.next;
        self.health.saver.save(saved);
        if let Some(votes) = &self.health.votes {
            votes.shared.wake();
        }
        // Ignore the result: sending cannot fail, because the scheduler runs until `Health` is
        // dropped.
        let _ = self.health.reloads.send(Change::Reload(Reloaded {
            connect: self.plan.connect,
            max_threads,
        }));
    }
}

/// Returns the maximum number of file descriptors, and of threads, that the checks of `plan` use.
/// `limit` is the process's limit on open descriptors.
pub fn descriptors(plan: &Plan, limit: usize) -> usize {
    let most = MAX_THREADS.min(limit / DESCRIPTOR_SHARE);
    plan.target_count().min(most)
}
