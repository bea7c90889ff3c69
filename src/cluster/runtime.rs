//! Implements the replicated stick table's `Runtime` for the real process. It connects the table to
//! Raft, the proxy and the event log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use tcpffee_raft::driver::{Handle, Status, boot_time};
use tcpffee_raft::ids::NodeTime;
use tcpffee_raft::proposals::ReplyCallback;
use tcpffee_raft::transport::LinkState;

use super::sync::thread::SyncHandle;
use crate::groups::Groups;
use crate::health::votes::SharedVotes;
use crate::proxy::{Completer, View};
use crate::stick_table::Route;
use crate::stick_table::Ticket;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::Replica;
use crate::stick_table::replicated::node::LogProgress;
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::util::clock::{Clock, Millis};
use crate::util::event_log::{EventKind, EventLog};
use crate::util::locks::Lock;

pub(super) struct NodeRuntime {
    clock: Clock,
    replica: Arc<Replica>,
    raft: OnceLock<(Handle, SharedVotes)>,
    checks_raft: OnceLock<Handle>,
    sync: Arc<SyncHandle>,
    absence_changes: (Sender<()>, Receiver<()>),
    has_started_cold: AtomicBool,
    event_log: Arc<EventLog>,
    proxy: OnceLock<(Completer, View)>,
    /// Lookup results that were ready before the proxy was attached. `attach_proxy` delivers them.
    early: Mutex<Vec<(Ticket, Route)>>,
}

impl NodeRuntime {
    pub fn new(
        event_log: Arc<EventLog>,
        replica: Arc<Replica>,
        sync: Arc<SyncHandle>,
    ) -> NodeRuntime {
        NodeRuntime {
            clock: Clock::start(),
            replica,
            raft: OnceLock::new(),
            checks_raft: OnceLock::new(),
            sync,
            absence_changes: bounded(1),
            has_started_cold: AtomicBool::new(false),
            event_log,
            proxy: OnceLock::new(),
            early: Mutex::default(),
        }
    }

    /// Stores the handles of both Raft groups and the shared health-check votes. Call this once
    /// Raft has started.
    pub fn attach_raft(&self, raft: Handle, checks_raft: Handle, votes: SharedVotes) {
        self.checks_raft.get_or_init(|| checks_raft);
        self.raft.get_or_init(|| (raft, votes));
    }

    /// Returns a channel that gets a message whenever the node may have begun or ended serving
    /// without a leader.
    pub fn absence_changes(&self) -> Receiver<()> {
        self.absence_changes.1.clone()
    }

    /// Delivers the buffered lookup results to the proxy, and sends all later results to the proxy
    /// directly.
    pub fn attach_proxy(&self, completer: Completer, view: View, is_upgrade: bool) {
        self.has_started_cold.store(!is_upgrade, Ordering::Release);
        let mut early = self.early.locked();
        for (ticket, route) in early.drain(..) {
            completer.complete(ticket, route);
        }
        // Ignore the result: a process attaches only one proxy, so `set` cannot fail.
        let _ = self.proxy.set((completer, view));
    }
}

impl Runtime for Arc<NodeRuntime> {
    fn boot_time(&self) -> NodeTime {
        boot_time()
    }

    fn running_time(&self) -> Millis {
        self.clock.now()
    }

    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        let raft = self.raft.get();
        let (raft, _) = raft.expect("a node proposes nothing before its threads run");
        raft.propose(body, version, deadline, done);
    }

    fn complete(&self, ticket: Ticket, route: Route) {
        if let Some((completer, _)) = self.proxy.get() {
            return completer.complete(ticket, route);
        }
        let mut early = self.early.locked();
        // The proxy may have been attached while this thread waited for the lock.
        match self.proxy.get() {
            Some((completer, _)) => completer.complete(ticket, route),
            None => early.push((ticket, route)),
        }
    }

    fn with_groups(&self, look: &mut dyn FnMut(&Groups)) {
        if let Some((_, view)) = self.proxy.get() {
            look(&view.generation().groups);
        }
    }

    fn unapplied_commands(&self) -> Vec<Bytes> {
        let raft = self.raft.get();
        raft.map_or_default(|(raft, _)| raft.unapplied_commands())
    }

    fn log_progress(&self) -> LogProgress {
        let Some(((raft, _), checks_raft)) = self.raft.get().zip(self.checks_raft.get()) else {
            return LogProgress::default();
        };
        let uncommitted = |it: &Status| {
            (it.leader.is_some() && it.commit < it.last.index).then(|| it.commit.next())
        };
        LogProgress {
            term: raft.with_status(|it| it.term),
            uncommitted: raft
                .with_status(uncommitted)
                .or_else(|| checks_raft.with_status(uncommitted)),
        }
    }

    fn has_started_cold(&self) -> bool {
        self.has_started_cold.load(Ordering::Acquire)
    }

    fn has_stored_table(&self) -> bool {
        self.raft.get().is_some_and(|(raft, _)| {
            let status = raft.status();
            let has_read_its_log =
                status.applied >= status.commit && !self.replica.peek_agreed().groups.is_empty();
            // A leader whose own entries wait for a slow disk has nothing newer for this node.
            let is_up_to_date =
                status.last.term == status.term && status.commit < status.last.index;
            has_read_its_log && (is_up_to_date || !reaches_leader(&status))
        })
    }

    fn are_verdicts_outdated(&self) -> bool {
        self.raft
            .get()
            .is_some_and(|(_, votes)| votes.authority().are_votes_outdated)
    }

    fn phase_changed(&self) {
        self.sync.wake();
        if let Some((_, votes)) = self.raft.get() {
            votes.wake();
        }
        // Wake the thread that writes the `AbsenceFile`. If the channel is full, a wake-up is
        // already pending.
        let _ = self.absence_changes.0.try_send(());
    }

    fn answer(&self, question: &Question) -> Option<u64> {
        let (_, view) = self.proxy.get()?;
        view.count_sessions(&question.into(), question.closes())
            .ok()
    }

    fn note(&self, is_warning: bool, text: String) {
        match is_warning {
            true => log::warn!("{text}"),
            false => log::info!("{text}"),
        }
        self.event_log.note(EventKind::Cluster, is_warning, text);
    }
}

/// Returns whether there is a leader, and this node is that leader or has an outgoing connection to
/// it. Without that connection, the leader gets no replies and cannot bring this node up to date.
fn reaches_leader(status: &Status) -> bool {
    status.leader.is_some_and(|leader| {
        let peer = status.peers.iter().find(|it| it.id == leader);
        peer.is_none_or(|it| matches!(it.outgoing[0].state, LinkState::Connected { .. }))
    })
}
