//! The vote thread. It reports this node's health check states to the Raft log, and applies the
//! states that the cluster has agreed on to this node's checks.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, select};
use tcpffee_raft::driver::{Handle, boot_time};
use tcpffee_raft::ids::Term;
use tcpffee_raft::lease::LeaseReader;
use tcpffee_raft::transport::LinkState;

use crate::health::Dependencies;
use crate::health::checks::{Checks, OnChange, SharedChecks, StateChange};
use crate::util::clock::Clock;
use crate::util::liveness::Liveness;
use crate::util::watched_loops::WatchedLoop;

use super::command::Command;
use super::node::{live_members, pending_votes};
use super::proposal::Proposer;
use super::shared::SharedVotes;

/// The interval at which the leader checks which nodes are alive. The vote thread also does its
/// other work at least this often, even without a wake-up.
const TICK: Duration = Duration::from_millis(500);
/// The timeout for a proposal that reports this node's health check states.
const VOTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a proposal that reports which nodes are alive. It is short, because that list is
/// soon outdated.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects the health checks to the Raft group in which the nodes vote on them. If it is passed in
/// [`Dependencies`], the majority of the nodes decides the groups' statuses.
#[derive(Clone)]
pub struct HealthVotes {
    shared: SharedVotes,
    handle: Handle,
}

/// A handle to the running thread that reports and applies health-check votes.
pub(in crate::health) struct VoteThread {
    pub shared: SharedVotes,
    /// The vote thread stops when this sender is dropped.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

struct Voter {
    shared: SharedVotes,
    handle: Handle,
    /// A random number that identifies this process in the Raft log.
    boot: u64,
    checks: Arc<SharedChecks>,
    on_change: OnChange,
    /// This node's lease in the Raft group of the health-check votes. The lease is valid only while
    /// this node's copy of that log is up to date.
    lease: LeaseReader,
    votes: Proposer,
    alive: Proposer,
    /// While this node is the leader: its term, and how long each other node has been silent.
    leads: Option<(Term, Liveness)>,
    /// When the leader next checks which nodes are alive.
    alive_due: Instant,
    clock: Clock,
}

impl HealthVotes {
    /// Combines the shared data about health-check votes with a Raft group. The state machine of
    /// `handle`'s group must have been created by [`machine`](super::machine()) from the same
    /// `shared`.
    pub fn new(shared: SharedVotes, handle: Handle) -> HealthVotes {
        HealthVotes { shared, handle }
    }

    /// Starts the thread that reports and applies health-check votes.
    ///
    /// # Errors
    /// Fails if the system cannot start a thread.
    pub(in crate::health) fn start(
        self,
        checks: &Arc<SharedChecks>,
        dependencies: &Dependencies,
    ) -> io::Result<VoteThread> {
        let HealthVotes { shared, handle } = self;
        let (clock, now) = (dependencies.clock, Instant::now());
        let voter = Voter {
            shared: shared.clone(),
            lease: handle.lease(),
            boot: handle.status().incarnation.boot,
            handle,
            checks: Arc::clone(checks),
            on_change: Arc::clone(&dependencies.on_change),
            votes: Proposer::new(VOTES_TIMEOUT, now),
            alive: Proposer::new(ALIVE_TIMEOUT, now),
            leads: None,
            alive_due: now,
            clock,
        };
        let (stop, stopped) = bounded(0);
        let loops = &dependencies.watched_loops;
        let (watched, watchdog) = loops.register_channel("health-votes");
        let thread = crate::util::threads::spawn("health-votes", move || {
            voter.run(&stopped, &watched, &watchdog)
        })?;
        Ok(VoteThread {
            shared,
            stop,
            thread,
        })
    }
}

impl VoteThread {
    /// Stops the vote thread and waits for it. Check states that have not been proposed to the Raft
    /// log yet are dropped.
    pub fn stop(self) {
        drop(self.stop);
        // Ignore the result of the join, because a panic in any thread ends the whole process.
        let _ = self.thread.join();
    }
}

impl Voter {
    fn run(mut self, stopped: &Receiver<()>, watched: &WatchedLoop, watchdog: &Receiver<()>) {
        let woken = self.shared.woken();
        let (votes, alive) = (self.votes.results(), self.alive.results());
        loop {
            watched.alive();
            select! {
                recv(stopped) -> _ => return,
                recv(woken) -> _ => {}
                recv(watchdog) -> _ => {}
                recv(votes) -> result => if let Ok(result) = result {
                    self.votes.finish(result, Instant::now());
                },
                recv(alive) -> result => if let Ok(result) = result {
                    self.alive.finish(result, Instant::now());
                },
                default(TICK) => {}
            }
            if self.shared.is_alone() {
                self.use_own_results(Checks::decide_alone);
            } else if self.shared.are_missing() {
                self.use_own_results(|checks| checks.replace_votes(&self.shared.state()));
            } else {
                self.apply_verdicts();
            }
            self.report_votes();
            self.report_alive();
        }
    }

    fn use_own_results(&self, decide: impl FnOnce(&mut Checks) -> Vec<StateChange>) {
        let writer = self.checks.write();
        let changes = decide(&mut writer.checks());
        for change in changes {
            change.report(&self.on_change);
        }
        self.shared.clear_applied();
        let are_outdated = writer.checks().would_be_disabled(&self.shared.state());
        self.shared.set_outdated(are_outdated);
    }

    /// Applies the states that the cluster has agreed on to this node's checks. Does nothing unless
    /// this node's log is up to date, so that a node that is replaying or catching up does not
    /// apply outdated states.
    fn apply_verdicts(&self) {
        if self.lease.until(boot_time()).is_none() {
            return;
        }
        let state = self.shared.state();
        let applied = self.shared.applied();
        if applied.is_some_and(|applied| Arc::ptr_eq(&applied, &state)) {
            return;
        }
        // Hold the write lock until the changes are reported, so that a reload cannot report its
        // later changes first.
        let writer = self.checks.write();
        writer.checks().follow_votes();
        let changes = writer.checks().apply_votes(&state);
        for change in changes {
            change.report(&self.on_change);
        }
        self.shared.set_applied(state);
    }

    /// Proposes the check states of this node that the Raft log does not have yet.
    fn report_votes(&mut self) {
        let now = Instant::now();
        let mut own = self.checks.read().states();
        let state = self.shared.state();
        let mut disagreements = self.shared.disagreements();
        disagreements.update(&state, &own, self.clock.now());
        drop(disagreements);
        if !self.votes.is_ready(&state, now) {
            return;
        }
        let node = self.shared.node();
        self.shared.offer().add_to(&mut own, &state, node);
        if let Some(command) = pending_votes(&state, node, self.boot, &own) {
            self.votes.send(&self.handle, &command);
        }
    }

    /// If this node is the leader, proposes the set of live nodes whenever that set has changed.
    fn report_alive(&mut self) {
        let now = Instant::now();
        let Some(term) = self.shared.leader_term() else {
            self.leads = None;
            return;
        };
        if self.leads.as_ref().is_none_or(|(known, _)| *known != term) {
            self.leads = Some((term, Liveness::default()));
            self.alive_due = now;
        }
        let state = self.shared.state();
        if now < self.alive_due || !self.alive.is_ready(&state, now) {
            return;
        }
        self.alive_due = now + TICK;
        let Some((_, liveness)) = &mut self.leads else {
            return;
        };
        let mut status = self.handle.status();
        // Treat a peer as silent if the connection that carries its proposals is down. That peer
        // could correct neither its check states nor its report that it can serve clients.
        for peer in &status.peers {
            let [_, proposals] = &peer.incoming;
            if !matches!(proposals.state, LinkState::Connected { .. }) {
                status.members.retain(|member| member.id != peer.id);
            }
        }
        liveness.update(self.clock.now(), &state.members, &status);
        let nodes = live_members(&state, self.shared.node(), liveness);
        if nodes != state.alive {
            self.alive.send(&self.handle, &Command::SetAlive { nodes });
        }
    }
}

impl fmt::Debug for HealthVotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}

impl fmt::Debug for VoteThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}
