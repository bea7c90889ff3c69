//! The vote thread. It runs the [`Voter`] with the real Raft group of the health checks.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use crossbeam_channel::{Sender, bounded, select};
use tcpffee_raft::driver::{Handle, boot_time};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::proposals::ReplyCallback;
use tcpffee_raft::transport::LinkState;

use super::voter::{TICK, VoteLog, Voter};
use super::{SharedVotes, VERSION};
use crate::groups::state::batch;
use crate::health::{Dependencies, SharedChecks};

/// Connects the health checks to the Raft group in which the nodes vote on them. If it is passed in
/// [`Dependencies`], the majority of the nodes decides the groups' statuses.
#[derive(Clone)]
pub struct HealthVotes {
    shared: SharedVotes,
    handle: Handle,
}

/// A handle to the running thread that reports and applies health-check votes.
#[derive(Debug)]
pub(in crate::health) struct VoteThread {
    pub shared: SharedVotes,
    /// The vote thread stops when this sender is dropped.
    stop: Sender<()>,
    thread: JoinHandle<()>,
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
        let (clock, woken) = (dependencies.clock, shared.woken());
        let boot = handle.status().incarnation.boot;
        let on_change = Arc::clone(&dependencies.on_change);
        let mut voter = Voter::new(shared.clone(), boot, Arc::clone(checks), on_change);
        // Decide whose results count before the first check runs.
        voter.set_verdicts(&handle, clock.now());
        let (stop, stopped) = bounded(0);
        let loops = &dependencies.watched_loops;
        let (watched, watchdog) = loops.register_channel("health-votes");
        let thread = crate::util::threads::spawn("health-votes", move || {
            loop {
                watched.alive();
                select! {
                    recv(stopped) -> _ => return,
                    recv(woken) -> _ => {}
                    recv(watchdog) -> _ => {}
                    default(TICK) => {}
                }
                batch(|| voter.step(&handle, clock.now()));
            }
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

impl VoteLog for Handle {
    fn is_current(&self) -> bool {
        self.lease().until(boot_time()).is_some()
    }

    fn propose(&self, body: Bytes, timeout: Duration, done: ReplyCallback) {
        let deadline = boot_time().plus(timeout.as_millis() as u64);
        Handle::propose(self, body, VERSION, deadline, done);
    }

    fn silent_ms(&self, node: NodeId) -> Option<u64> {
        let status = self.status();
        let [_, proposals] = &status.peers.iter().find(|it| it.id == node)?.incoming;
        let silent_ms = status.members.iter().find(|it| it.id == node)?.silent_ms;
        silent_ms.filter(|_| matches!(proposals.state, LinkState::Connected { .. }))
    }
}

impl fmt::Debug for HealthVotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}
