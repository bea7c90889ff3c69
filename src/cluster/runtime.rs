//! Connects the stick table's node to Raft, the proxy and the event log.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use tcpffee_raft::driver::{Handle, boot_time};
use tcpffee_raft::ids::NodeTime;
use tcpffee_raft::proposals::ReplyCallback;

use crate::groups::Groups;
use crate::proxy::{Completer, View};
use crate::stick_table::Ticket;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::stick_table::route::Route;
use crate::util::clock::{Clock, Millis};
use crate::util::event_log::{EventKind, EventLog};

pub(super) struct NodeRuntime {
    clock: Clock,
    raft: OnceLock<Handle>,
    event_log: Arc<EventLog>,
    proxy: OnceLock<(Completer, View)>,
    /// Answers from before the proxy was attached.
    early: Mutex<Vec<(Ticket, Route)>>,
}

impl NodeRuntime {
    pub fn new(event_log: Arc<EventLog>) -> NodeRuntime {
        NodeRuntime {
            clock: Clock::start(),
            raft: OnceLock::new(),
            event_log,
            proxy: OnceLock::new(),
            early: Mutex::default(),
        }
    }

    /// Raft has started.
    pub fn attach_raft(&self, raft: Handle) {
        self.raft.get_or_init(|| raft);
    }

    /// From now on the proxy gets the answers.
    pub fn attach_proxy(&self, completer: Completer, view: View) {
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        for (ticket, route) in early.drain(..) {
            completer.deliver(ticket, route);
        }
        // A process has one proxy.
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
        let raft = raft.expect("a node proposes nothing before its threads run");
        raft.propose(body, version, deadline, done);
    }

    fn complete(&self, ticket: Ticket, route: Route) {
        if let Some((completer, _)) = self.proxy.get() {
            return completer.deliver(ticket, route);
        }
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        // The proxy may have been attached while this thread waited for the lock.
        match self.proxy.get() {
            Some((completer, _)) => completer.deliver(ticket, route),
            None => early.push((ticket, route)),
        }
    }

    fn with_groups(&self, look: &mut dyn FnMut(&Groups)) {
        if let Some((_, view)) = self.proxy.get() {
            look(&view.in_force().groups);
        }
    }

    fn unapplied_commands(&self) -> Vec<Bytes> {
        let raft = self.raft.get();
        raft.map(Handle::unapplied_commands).unwrap_or_default()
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
