//! The stick table of a cluster, with `GroupId` for stick ids.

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
    /// What is agreed on after one index of the log.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct Agreed = agreed::Agreed {
        index: Index, expiration_ms: u64, max_entries: u64, full: StickTableFull,
        groups: BTreeMap<GroupId, AgreedGroup>, members: BTreeMap<NodeId, AgreedMember>,
        health_statuses: Vec<HealthStatus>, fences: Vec<Index>, + ordered, + backup_ranks, + service_expirations,
    }
}

mirror! {
    /// A member of the cluster that has sent its configuration.
    #[derive(Clone, Debug, PartialEq)]
    pub struct AgreedMember = agreed::AgreedMember {
        boot: u64, present: bool, unregistered_at: Index, is_registered: bool, config: Arc<MemberConfig>,
    }
}

mirror! {
    /// An entry as a node's copy of the table has it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct ReplicaEntry = replica::ReplicaEntry {
        group: GroupId, version: Index, expires: LogTime, made_by: Option<NodeId>, removed: bool,
        asked_at: Index, returned: bool,
    }
}

impl Agreed {
    /// Whether the group serves its clients.
    pub fn is_usable(&self, group: GroupId) -> bool {
        self.clone().private().is_usable(group.private())
    }

    /// Whether failing health checks alone keep the group from getting new clients.
    pub fn is_out_by_checks(&self, group: GroupId) -> bool {
        self.clone().private().is_out_by_checks(group.private())
    }

    /// Whether the group gets new clients.
    pub fn takes_new(&self, group: GroupId) -> bool {
        self.clone().private().takes_new(group.private())
    }
}

impl Replica {
    /// The entry of exactly this key.
    pub fn entry(&self, key: KeyRef<'_>) -> Option<ReplicaEntry> {
        released(self.stick(key))
    }

    /// The latest valid entry of an address that has a slice and a usable group.
    pub fn latest_of(&self, ip: ClientIp) -> Option<(Key, ReplicaEntry)> {
        released(self.latest_stick(ip))
    }

    /// A copy of what is agreed on.
    pub fn agreed(&self) -> Arc<Agreed> {
        released(self.load_agreed())
    }

    /// The same.
    pub fn agreed_ref(&self) -> Guard<Arc<Agreed>> {
        Guard::from_inner(self.agreed())
    }
}

/// Writes a batch as a command of the log.
pub fn encode(batch: &Batch) -> Bytes {
    codec::encode(&batch.clone().private())
}

/// The state that a cluster begins with, from the sticks of a standalone node.
pub fn seed(
    entries: impl Iterator<Item = (Key, GroupId)> + Send + 'static,
    expiration_ms: u64,
) -> Box<dyn SnapshotSource> {
    snapshot::seed(
        entries.map(Mirror::private),
        crate::stick_table::Expirations::all(expiration_ms),
    )
}

/// Follows what the state machine applies.
pub trait Listener: Send {
    fn agreed_changed(&mut self, agreed: &Arc<Agreed>);
    fn became_leader(&mut self);
    fn ceased_to_lead(&mut self);
    fn applied(&mut self, index: Index, time: LogTime);
}

/// Ignores everything.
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

/// The state machine of the stick table, which writes to `replica`.
pub fn machine(
    replica: Arc<Replica>,
    own: NodeId,
    listener: Box<dyn Listener>,
) -> Box<dyn StateMachine> {
    state_machine::machine(replica, own, Box::new(listener))
}

/// What a node needs from the process around it: clocks, Raft, the proxy, the log.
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
    /// A node whose log does not know this process yet.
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

    /// Proposes operations at once, even before the log knows this process.
    pub fn submit(&self, ops: Vec<Op>) -> Submission {
        self.submit_ops(ops.private())
    }

    /// What the log says about this process, if it is registered and counts.
    pub fn own_registration<'a>(&self, agreed: &'a Agreed) -> Option<&'a AgreedMember> {
        agreed.clone().private().registration_of(self.identity())?;
        agreed.members.get(&self.identity().node)
    }
}

/// Submits this node's configuration, one at a time.
#[derive(Debug, Default)]
pub struct RegistrationSync {
    pending: Sending,
}

impl RegistrationSync {
    /// Makes sure that the log has this node's configuration.
    pub fn set_config(&mut self, node: &Node, agreed: &Agreed, wanted: MemberConfig) {
        let own = node.own_registration(agreed);
        node.set_stated(own.is_some());
        if own.is_none_or(|own| *own.config != wanted) {
            self.pending
                .send(node, vec![Op::SetConfig(wanted).private()]);
        }
    }
}

/// Submits the leader's duties, one batch at a time. Drop it when this node no longer leads.
#[derive(Debug, Default)]
pub struct LeaderDuties {
    pending: Sending,
}

impl LeaderDuties {
    /// Submits what is due, unless an earlier batch is still pending.
    pub fn submit(&mut self, node: &Node, due: impl FnOnce() -> Vec<Op>) {
        if self.pending.is_free() {
            self.pending.send(node, due().private());
        }
    }
}

/// What the leader has to put into the log.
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
