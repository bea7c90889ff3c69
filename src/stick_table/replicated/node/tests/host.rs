//! One node of a simulated cluster, with everything around it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::ids::{NodeId, NodeTime};
use tcpffee_raft::lease::LeaseWriter;
use tcpffee_raft::machine::StateMachine;
use tcpffee_raft::proposals::ReplyCallback;

use super::clients::Connection;
use super::world::{EXPIRATION_MS, GROUPS, HIT_LEASE_MS};
use crate::config::{Balance, NoQuorum, StickTableFull};
use crate::groups::{Groups, Status, StickId};
use crate::stick_table::replicated::node::runtime::Runtime;
use crate::stick_table::replicated::node::{
    Identity, LeaderDuties, Node, Policy, RegistrationSync, TickState,
};
use crate::stick_table::replicated::ops::{MemberConfig, MemberGroup};
use crate::stick_table::replicated::{Replica, machine};
use crate::stick_table::route::{Assignment, Route};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::tests::fixtures::{Cluster, Wanted, up};
use crate::stick_table::{Cursor, Remaining, Settings, Ticket};
use crate::util::clock::Millis;

/// What a node sees and sends.
#[derive(Default)]
pub struct TestRuntime {
    boot_time: AtomicU64,
    running_time: AtomicU64,
    /// Commands with their versions and deadlines.
    pub proposals: Mutex<VecDeque<(Bytes, u16, u64, ReplyCallback)>>,
    pub completed: Mutex<VecDeque<(Ticket, Route)>>,
    pub unapplied: Mutex<Vec<Bytes>>,
    groups: Mutex<Arc<Groups>>,
}

impl TestRuntime {
    /// `paused` is the length of all pauses before.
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
        look(&Arc::clone(&self.groups.lock().unwrap()));
    }

    fn note(&self, _: bool, _: String) {}

    fn unapplied_commands(&self) -> Vec<Bytes> {
        self.unapplied.lock().unwrap().clone()
    }
}

pub struct Host {
    pub id: NodeId,
    /// Its process.
    pub boot: u64,
    pub runtime: Arc<TestRuntime>,
    pub node: Arc<Node>,
    pub replica: Arc<Replica>,
    pub machine: Box<dyn StateMachine>,
    pub lease: LeaseWriter,
    pub tick: TickState,
    pub registration: RegistrationSync,
    pub duties: LeaderDuties,
    /// How far it has applied the log.
    pub applied: u64,
    fixtures: Cluster,
    pub groups: Arc<Groups>,
    /// The groups' statuses in its configuration.
    pub statuses: [Status; GROUPS as usize],
    /// When the leader last heard it.
    pub heard_at: u64,
    /// When its lease has certainly run out, as the leader counts.
    pub lease_until: u64,
    pub cut_until: u64,
    pub cut_since: Option<u64>,
    pub down_until: u64,
    pub slow_until: u64,
    /// The process stands still: since when, and until when.
    pub paused: Option<(u64, u64)>,
    /// The time that its clock of running time has left out.
    pub paused_ms: u64,
    /// Keys of clients that connect during a pause.
    pub accept_queue: Vec<u32>,
    /// By the token of each connection.
    pub connections: BTreeMap<u64, Connection>,
    /// Connections that wait for a slot in the group that they were given.
    pub queued: BTreeSet<u64>,
    /// Answers that have become outdated, kept until the next one arrives.
    pub kept: BTreeMap<u64, Assignment>,
}

impl Host {
    /// A process that starts now.
    pub fn new(
        id: NodeId,
        boot: u64,
        now: u64,
        no_quorum: NoQuorum,
        statuses: [Status; GROUPS as usize],
    ) -> Host {
        let fixtures = Cluster::new();
        let runtime = Arc::new(TestRuntime::default());
        runtime.set_time(now, 0);
        let replica = Replica::new(Arc::clone(&fixtures.registry));
        let lease = LeaseWriter::new(HIT_LEASE_MS);
        let policy = Policy {
            balance: Balance::LeastSticks,
            no_quorum,
            no_quorum_after_ms: 3_000,
            connect_timeout_ms: 5_000,
            max_entries: 1_000_000,
        };
        let node = Node::with_runtime(
            Identity { node: id, boot },
            Arc::clone(&replica),
            Arc::clone(&fixtures.registry),
            lease.reader(),
            policy,
            Box::new(Arc::clone(&runtime)),
        );
        node.configure_own_table(Settings {
            expiration: Duration::from_millis(EXPIRATION_MS),
            ..node.own_table().settings()
        });
        let mut host = Host {
            id,
            boot,
            machine: machine::machine(Arc::clone(&replica), id, Box::new(())),
            runtime,
            node,
            replica,
            lease,
            tick: TickState::default(),
            registration: RegistrationSync::default(),
            duties: LeaderDuties::default(),
            applied: 0,
            fixtures,
            groups: Arc::default(),
            statuses,
            heard_at: now,
            lease_until: 0,
            cut_until: 0,
            cut_since: None,
            down_until: 0,
            slow_until: 0,
            paused: None,
            paused_ms: 0,
            accept_queue: Vec::new(),
            connections: BTreeMap::new(),
            queued: BTreeSet::new(),
            kept: BTreeMap::new(),
        };
        host.reload(statuses);
        host
    }

    /// Reads what a crashed process has served alone.
    pub fn restore_own_table(&self, crashed: &Host, now: u64) {
        let (table, mut saved) = (crashed.node.own_table(), Vec::new());
        for used in table.uses(Cursor::START, usize::MAX, Millis(now)).0 {
            saved.push(RestoredEntry {
                key: used.key,
                group: used.group,
                remaining: Remaining::Full,
                visits: used.visits,
            });
        }
        self.runtime.set_time(now, 0);
        self.node
            .restore_own_table(saved, false, crashed.node.absence());
    }

    /// Applies a configuration with these statuses.
    pub fn reload(&mut self, statuses: [Status; GROUPS as usize]) {
        let wanted = (0..).zip(statuses);
        let wanted = wanted.map(|(id, status)| -> Wanted { up(id).with_udp().status(status) });
        self.statuses = statuses;
        self.groups = Arc::new(self.fixtures.groups(wanted));
        *self.runtime.groups.lock().unwrap() = Arc::clone(&self.groups);
    }

    /// What its configuration says. `room`: how many entries the table has room for, 0 for all.
    pub fn config(&self, room: u64) -> MemberConfig {
        let group = |(id, status)| MemberGroup {
            id: StickId(id),
            status,
            weight: 1,
            backup: false,
        };
        MemberConfig {
            expiration_ms: EXPIRATION_MS,
            max_entries: if room > 0 { room } else { 1_000_000 },
            full: if room > 0 {
                StickTableFull::Evict
            } else {
                StickTableFull::Refuse
            },
            groups: (0..).zip(self.statuses).map(group).collect(),
        }
    }
}
