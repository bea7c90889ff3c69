//! The vote thread: reports this node's results to the log, and applies the cluster's verdicts
//! here.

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

/// How often the leader checks which nodes are alive. The other duties run as often, even without a
/// wake-up.
const TICK: Duration = Duration::from_millis(500);
/// The timeout of proposals with this node's votes.
const VOTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of proposals with the live nodes. It is shorter, as they are outdated sooner.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the health checks need for the votes. With it in [`Dependencies`], the cluster decides
/// about the groups' statuses.
#[derive(Clone)]
pub struct HealthVotes {
    shared: SharedVotes,
    handle: Handle,
}

/// The running vote thread.
pub(in crate::health) struct VoteThread {
    pub shared: SharedVotes,
    /// The thread stops when this is dropped.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

struct Voter {
    shared: SharedVotes,
    handle: Handle,
    /// Identifies this process in the log.
    boot: u64,
    checks: Arc<SharedChecks>,
    on_change: OnChange,
    /// Valid while this node's log is up to date.
    lease: LeaseReader,
    votes: Proposer,
    alive: Proposer,
    /// The term in which this node leads, and how long the others have been silent.
    leads: Option<(Term, Liveness)>,
    /// When the leader next checks which nodes are alive.
    alive_due: Instant,
    clock: Clock,
}

impl HealthVotes {
    /// `handle` belongs to the Raft group whose state machine is [`machine`](super::machine()) with
    /// `shared`.
    pub fn new(shared: SharedVotes, handle: Handle) -> HealthVotes {
        HealthVotes { shared, handle }
    }

    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot start a thread.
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
    /// Stops the thread. Pending votes are not sent.
    pub fn stop(self) {
        drop(self.stop);
        // A panic in a thread ends the process, so there is no error to handle here.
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
                self.decide_here(Checks::decide_alone);
            } else if self.shared.are_missing() {
                self.decide_here(|checks| checks.replace_votes(&self.shared.state()));
            } else {
                self.apply_verdicts();
            }
            self.report_votes();
            self.report_alive();
        }
    }

    fn decide_here(&self, decide: impl FnOnce(&mut Checks) -> Vec<StateChange>) {
        let writer = self.checks.write();
        let changes = decide(&mut writer.checks());
        for change in changes {
            change.report(&self.on_change);
        }
        self.shared.clear_applied();
        let are_outdated = writer.checks().would_be_disabled(&self.shared.state());
        self.shared.set_outdated(are_outdated);
    }

    /// Applies new verdicts to this node's checks, but only while its log is up to date: a node
    /// that reads its log at the start, or catches up, must not apply old verdicts.
    fn apply_verdicts(&self) {
        if self.lease.until(boot_time()).is_none() {
            return;
        }
        let state = self.shared.state();
        let applied = self.shared.applied();
        if applied.is_some_and(|applied| Arc::ptr_eq(&applied, &state)) {
            return;
        }
        // Held until the changes are reported. Otherwise a reload could report its own changes
        // before.
        let writer = self.checks.write();
        writer.checks().follow_votes();
        let changes = writer.checks().apply_votes(&state);
        for change in changes {
            change.report(&self.on_change);
        }
        self.shared.set_applied(state);
    }

    /// Proposes the votes that the log lacks.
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

    /// If this node leads, proposes which nodes are alive.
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
        // A node that cannot propose counts as silent: it could not take back its votes and its offer.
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
