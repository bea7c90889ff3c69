//! The stand-ins through which a simulated node's real code reaches clocks, Raft and the proxy.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use log::Level;
use tcpffee_raft::ids::NodeTime;
use tcpffee_raft::proposals::ReplyCallback;

use super::files::Server;
use crate::config::{GroupId, ProcessSettings};
use crate::groups::saved_groups::GroupUpdate;
use crate::groups::state::request_review;
use crate::groups::{Group, GroupRegistry, Groups, StickId};
use crate::health::votes::SharedVotes;
use crate::health::{Checks, SharedChecks};
use crate::proxy::generation::Generation;
use crate::stick_table::Route;
use crate::stick_table::Ticket;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::node::LogProgress;
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::supervisor::check_plan;
use crate::supervisor::groups::{Cause, Process};
use crate::util::clock::Millis;

/// The `Runtime` of a simulated node. It supplies simulated time, and collects the node's proposals
/// and lookup results.
pub struct TestRuntime {
    boot_time: AtomicU64,
    running_time: AtomicU64,
    /// The commands that the node has proposed, each with its version, its deadline and its reply
    /// callback.
    pub proposals: Mutex<VecDeque<(Bytes, u16, u64, ReplyCallback)>>,
    pub completed: Mutex<VecDeque<(Ticket, Route)>>,
    pub unapplied: Mutex<Vec<Bytes>>,
    /// The client and the group of each open connection.
    pub open: Mutex<Vec<(u32, StickId)>>,
    pub progress: Mutex<LogProgress>,
    pub has_stored_table: AtomicBool,
    /// Whether a test makes the health-check votes look outdated, to delay a rejoin.
    pub are_verdicts_outdated: AtomicBool,
    pub is_woken: AtomicBool,
    pub votes: OnceLock<SharedVotes>,
    is_upgrade: bool,
    generation: Mutex<Arc<Generation>>,
}

impl TestRuntime {
    /// Sets the node's two clocks to the time `now`. The clock for timeouts leaves out `paused`,
    /// the total ms for which the process was paused.
    pub fn set_time(&self, now: u64, paused: u64) {
        self.boot_time.store(now, Ordering::Relaxed);
        self.running_time.store(now - paused, Ordering::Relaxed);
    }
}

impl Runtime for Arc<TestRuntime> {
    fn boot_time(&self) -> NodeTime {
        NodeTime(self.boot_time.load(Ordering::Relaxed))
    }

    fn running_time(&self) -> Millis {
        Millis(self.running_time.load(Ordering::Relaxed))
    }

    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        let mut proposals = self.proposals.lock().unwrap();
        proposals.push_back((body, version, deadline.0, done));
    }

    fn complete(&self, ticket: Ticket, route: Route) {
        self.completed.lock().unwrap().push_back((ticket, route));
    }

    fn with_groups(&self, look: &mut dyn FnMut(&Groups)) {
        let generation = Arc::clone(&self.generation.lock().unwrap());
        look(&generation.groups);
    }

    fn answer(&self, question: &Question) -> Option<u64> {
        let counts = |&&(client, used): &&(u32, StickId)| match question {
            Question::InGroup(group) => used == *group,
            Question::Elsewhere { key, group, .. } => {
                super::clients::key(client) == key.as_ref() && used != *group
            }
        };
        Some(self.open.lock().unwrap().iter().filter(counts).count() as u64)
    }

    fn note(&self, _: bool, _: String) {}

    fn unapplied_commands(&self) -> Vec<Bytes> {
        self.unapplied.lock().unwrap().clone()
    }

    fn log_progress(&self) -> LogProgress {
        *self.progress.lock().unwrap()
    }

    fn has_started_cold(&self) -> bool {
        !self.is_upgrade
    }

    fn has_stored_table(&self) -> bool {
        self.has_stored_table.load(Ordering::Relaxed)
    }

    fn are_verdicts_outdated(&self) -> bool {
        self.are_verdicts_outdated.load(Ordering::Relaxed)
            || self
                .votes
                .get()
                .is_some_and(|it| it.authority().are_votes_outdated)
    }

    fn phase_changed(&self) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.votes.get().inspect(|it| it.wake());
    }
}

/// A stand-in for the proxy. It only builds and publishes configuration generations.
pub struct TestProxy {
    pub runtime: Arc<TestRuntime>,
    pub registry: Arc<GroupRegistry>,
    pub checks: Arc<SharedChecks>,
    /// The servers in this node's latest DNS result for the `discover` name.
    pub answer: Vec<Server>,
}

impl TestProxy {
    pub fn new(
        config: &ProcessSettings,
        groups: &GroupUpdate,
        answer: Vec<Server>,
        is_upgrade: bool,
        now: u64,
    ) -> TestProxy {
        let registry = Arc::new(GroupRegistry::new(1));
        groups.apply_to(config, &registry);
        let (generation, checks) =
            generation(1, config.clone(), groups, &registry, &Checks::default());
        let runtime = Arc::new(TestRuntime {
            boot_time: AtomicU64::new(now),
            running_time: AtomicU64::new(now),
            proposals: Mutex::default(),
            completed: Mutex::default(),
            unapplied: Mutex::default(),
            open: Mutex::default(),
            progress: Mutex::default(),
            has_stored_table: AtomicBool::new(false),
            are_verdicts_outdated: AtomicBool::new(false),
            is_woken: AtomicBool::new(true),
            votes: OnceLock::new(),
            is_upgrade,
            generation: Mutex::new(Arc::new(generation)),
        });
        TestProxy {
            runtime,
            registry,
            checks: Arc::new(SharedChecks::new(checks)),
            answer,
        }
    }
}

impl Process for TestProxy {
    fn generation(&self) -> Arc<Generation> {
        Arc::clone(&self.runtime.generation.lock().unwrap())
    }

    fn checks(&self) -> &SharedChecks {
        &self.checks
    }

    fn publish(
        &mut self,
        cause: Cause,
        config: ProcessSettings,
        groups: &GroupUpdate,
    ) -> Result<(), String> {
        let old = self.generation();
        let (mut new, mut checks) = generation(
            old.number + 1,
            config,
            groups,
            &self.registry,
            &self.checks.read(),
        );
        self.runtime
            .votes
            .get()
            .inspect(|it| it.apply_to(&mut checks));
        *self.checks.read() = checks;
        request_review();
        if cause != Cause::Reload {
            new.groups.keep_overrides_of(&old.groups);
        }
        *self.runtime.generation.lock().unwrap() = Arc::new(new);
        self.runtime.phase_changed();
        Ok(())
    }

    fn report_change(&self, _: GroupId, _: &str, _: Level) {}

    fn listing(&self, _: &str) -> Option<Vec<IpAddr>> {
        Some(self.answer.iter().map(|it| it.ip()).collect())
    }

    fn has_failed(&self, _: &Group) -> bool {
        false
    }

    fn now(&self) -> Millis {
        self.runtime.running_time()
    }
}

/// Builds the groups of `config`, and their health checks with the states from `before`.
fn generation(
    number: u64,
    config: ProcessSettings,
    groups: &GroupUpdate,
    registry: &GroupRegistry,
    before: &Checks,
) -> (Generation, Checks) {
    let plan = check_plan(&config, groups);
    (
        Generation::new(number, config, registry, &|id| plan.status(id), &|_| {
            Vec::new()
        }),
        before.for_plan(&plan),
    )
}
