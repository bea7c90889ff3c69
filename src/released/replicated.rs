//! Types of the cluster's replicated stick table from the public API of earlier releases, kept for
//! compatibility. They use `GroupId` where the program now uses `StickId`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId, NodeTime};
use tcpffee_raft::lease::LeaseReader;
use tcpffee_raft::machine::{SnapshotSource, StateMachine};
use tcpffee_raft::proposals::ReplyCallback;

use super::command::{Batch, HealthStatus, MemberConfig, Op};
use super::mirror::{Mirror, mirror, released, unchanged};
use super::stick_table::{Question, Route};
use crate::config::{GroupId, StickTableFull};
use crate::groups::{GroupRegistry, Groups};
use crate::stick_table::replicated::node::{
    Identity, Node, Policy, Sending, Submission, due_ops, runtime,
};
use crate::stick_table::replicated::{
    AgreedGroup, Replica, agreed, codec, machine as state_machine, replica, snapshot,
};
use crate::stick_table::{ClientIp, Key, KeyRef, Ticket, question, route};
use crate::util::clock::Millis;

unchanged!(AgreedGroup);

mirror! {
    /// The settings, groups and members on which the cluster has agreed, as of one Raft log index.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct Agreed = agreed::Agreed {
        index: Index, expiration_ms: u64, max_entries: u64, full: StickTableFull,
        groups: BTreeMap<GroupId, AgreedGroup>, members: BTreeMap<NodeId, AgreedMember>,
        health_statuses: Vec<HealthStatus>, fences: Vec<Index>, + ordered, + backup_ranks, + service_expirations,
    }
}

mirror! {
    /// A cluster member that has registered its configuration in the Raft log.
    #[derive(Clone, Debug, PartialEq)]
    pub struct AgreedMember = agreed::AgreedMember {
        boot: u64, present: bool, unregistered_at: Index, is_registered: bool, config: Arc<MemberConfig>,
    }
}

mirror! {
    /// A stick as it is stored in one node's copy of the replicated table.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct ReplicaEntry = replica::ReplicaEntry {
        group: GroupId, version: Index, expires: LogTime, made_by: Option<NodeId>, removed: bool,
        asked_at: Index, returned: bool,
    }
}

impl Agreed {
    /// Returns whether the group's existing clients are still sent to it.
    pub fn is_usable(&self, group: GroupId) -> bool {
        self.clone().private().is_usable(group.private())
    }

    /// Returns whether failing health checks are the only reason why the group gets no new clients.
    pub fn is_out_by_checks(&self, group: GroupId) -> bool {
        self.clone().private().is_out_by_checks(group.private())
    }

    /// Returns whether the group may receive new clients.
    pub fn takes_new(&self, group: GroupId) -> bool {
        self.clone().private().takes_new(group.private())
    }
}

impl Replica {
    /// Returns the stick with exactly this key, if there is one.
    pub fn entry(&self, key: KeyRef<'_>) -> Option<ReplicaEntry> {
        released(self.stick(key))
    }

    /// Returns the most recent unexpired stick of this client address whose group is usable. Only
    /// keys that include bytes from a client's first message are considered.
    pub fn latest_of(&self, ip: ClientIp) -> Option<(Key, ReplicaEntry)> {
        released(self.latest_stick(ip))
    }

    /// Returns a copy of the settings, groups and members on which the cluster has agreed.
    pub fn agreed(&self) -> Arc<Agreed> {
        released(self.load_agreed())
    }

    /// Returns the value of [`Replica::agreed`], wrapped in an `arc_swap` guard.
    pub fn agreed_ref(&self) -> Guard<Arc<Agreed>> {
        Guard::from_inner(self.agreed())
    }
}

/// Encodes a batch of operations as a command for the Raft log.
pub fn encode(batch: &Batch) -> Bytes {
    codec::encode(&batch.clone().private())
}

/// Builds the initial Raft snapshot of a new cluster from the sticks of a standalone node.
pub fn seed(
    entries: impl Iterator<Item = (Key, GroupId)> + Send + 'static,
    expiration_ms: u64,
) -> Box<dyn SnapshotSource> {
    snapshot::seed(
        entries.map(Mirror::private),
        crate::stick_table::Expirations::all(expiration_ms),
    )
}

/// Receives notifications from the stick table's Raft state machine.
pub trait Listener: Send {
    fn agreed_changed(&mut self, agreed: &Arc<Agreed>);
    fn became_leader(&mut self);
    fn ceased_to_lead(&mut self);
    fn applied(&mut self, index: Index, time: LogTime);
}

/// A listener that ignores all notifications.
impl Listener for () {
    fn agreed_changed(&mut self, _: &Arc<Agreed>) {}
    fn became_leader(&mut self) {}
    fn ceased_to_lead(&mut self) {}
    fn applied(&mut self, _: Index, _: LogTime) {}
}

impl state_machine::Listener for Box<dyn Listener> {
    fn agreed_changed(&mut self, agreed: &Arc<agreed::Agreed>) {
        (**self).agreed_changed(&released(Arc::clone(agreed)));
    }

    fn became_leader(&mut self) {
        (**self).became_leader();
    }

    fn ceased_to_lead(&mut self) {
        (**self).ceased_to_lead();
    }

    fn applied(&mut self, index: Index, time: LogTime) {
        (**self).applied(index, time);
    }
}

/// Creates the stick table's Raft state machine, which applies log entries to `replica`.
pub fn machine(
    replica: Arc<Replica>,
    own: NodeId,
    listener: Box<dyn Listener>,
) -> Box<dyn StateMachine> {
    state_machine::machine(replica, own, Box::new(listener))
}

/// The services that a cluster node needs from its process: clocks, Raft proposals, the proxy and
/// logging.
pub trait Runtime: Send + Sync {
    fn boot_time(&self) -> NodeTime;
    fn running_time(&self) -> Millis;
    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback);
    fn complete(&self, ticket: Ticket, route: Route);
    fn with_groups(&self, look: &mut dyn FnMut(&Groups));
    fn note(&self, is_warning: bool, text: String);
    fn unapplied_commands(&self) -> Vec<Bytes> {
        Vec::new()
    }
    fn answer(&self, _question: &Question) -> Option<u64> {
        Some(0)
    }
}

impl runtime::Runtime for Box<dyn Runtime> {
    fn boot_time(&self) -> NodeTime {
        (**self).boot_time()
    }

    fn running_time(&self) -> Millis {
        (**self).running_time()
    }

    fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        (**self).propose(body, version, deadline, done);
    }

    fn complete(&self, ticket: Ticket, route: route::Route) {
        (**self).complete(ticket, Route::by_stick_id(route));
    }

    fn with_groups(&self, look: &mut dyn FnMut(&Groups)) {
        (**self).with_groups(look);
    }

    fn note(&self, is_warning: bool, text: String) {
        (**self).note(is_warning, text);
    }

    fn unapplied_commands(&self) -> Vec<Bytes> {
        (**self).unapplied_commands()
    }

    fn answer(&self, question: &question::Question) -> Option<u64> {
        (**self).answer(&Question::released(question.clone())?)
    }
}

impl Node {
    /// Creates a cluster node for a process that is not registered in the Raft log yet.
    pub fn new(
        identity: Identity,
        replica: Arc<Replica>,
        registry: Arc<GroupRegistry>,
        lease: LeaseReader,
        policy: Policy,
        runtime: Box<dyn Runtime>,
    ) -> Arc<Node> {
        Node::with_runtime(
            identity,
            replica,
            registry,
            lease,
            policy,
            Box::new(runtime),
        )
    }

    /// Proposes operations to Raft at once, even if this process is not registered in the log yet.
    pub fn submit(&self, ops: Vec<Op>) -> Submission {
        self.submit_ops(ops.private())
    }

    /// Returns this process's member record. Returns `None` if the process is not registered in the
    /// Raft log, or if the leader has declared its node absent after a long silence.
    pub fn own_registration<'a>(&self, agreed: &'a Agreed) -> Option<&'a AgreedMember> {
        agreed.clone().private().registration_of(self.identity())?;
        agreed.members.get(&self.identity().node)
    }
}

/// Keeps this node's configuration registered in the Raft log, with at most one proposal pending.
#[derive(Debug, Default)]
pub struct RegistrationSync {
    pending: Sending,
}

impl RegistrationSync {
    /// Proposes `wanted` as this node's configuration, unless the Raft log already has it.
    pub fn set_config(&mut self, node: &Node, agreed: &Agreed, wanted: MemberConfig) {
        let own = node.own_registration(agreed);
        node.set_stated(own.is_some());
        if own.is_none_or(|own| *own.config != wanted) {
            self.pending
                .send(node, vec![Op::SetConfig(wanted).private()]);
        }
    }
}

/// Proposes the operations that only the leader writes, one batch at a time. Drop this value when
/// the node is no longer the leader.
#[derive(Debug, Default)]
pub struct LeaderDuties {
    pending: Sending,
}

impl LeaderDuties {
    /// Proposes the operations that `due` returns, unless an earlier batch is still pending.
    pub fn submit(&mut self, node: &Node, due: impl FnOnce() -> Vec<Op>) {
        if self.pending.is_free() {
            self.pending.send(node, due().private());
        }
    }
}

/// Returns the operations that the leader should now propose to the Raft log.
pub fn leader_duties(
    agreed: &Agreed,
    leader: NodeId,
    silence: impl Fn(NodeId) -> Duration,
    health_statuses: Option<Vec<HealthStatus>>,
    applied: Option<Index>,
) -> Vec<Op> {
    let ops = due_ops(
        &agreed.clone().private(),
        leader,
        silence,
        health_statuses.private(),
        applied,
    );
    ops.into_iter().filter_map(Op::released).collect()
}
