//! Test fixtures: a replicated state to which tests apply log entries directly, without Raft.

use std::collections::BTreeMap;
use std::sync::Arc;

use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::machine::SnapshotSource;
use tcpffee_raft::membership::{Member, Membership, Role};

use crate::groups::{GroupRegistry, Status, StickId};
use crate::stick_table::listing::EntryView;
pub(in crate::stick_table) use crate::stick_table::listing::Sharded;
use crate::stick_table::replicated::agreed::AgreedGroup;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::codec::encode;
use crate::stick_table::replicated::ops::*;
use crate::stick_table::replicated::replica::{Replica, ReplicaEntry};
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::{ClientIp, Key};
use crate::util::clock::Millis;

/// The `expiration` of the test configurations, in milliseconds.
pub const EXPIRATION: u64 = 60_000;

pub const A: NodeId = NodeId(10);
pub const B: NodeId = NodeId(11);
pub const C: NodeId = NodeId(12);

/// A replicated state for tests, with the index and time of its last log entry.
pub struct TestLog {
    pub state: TableState,
    pub registry: Arc<GroupRegistry>,
    pub index: u64,
    pub time: u64,
    pub boots: BTreeMap<NodeId, u64>,
}

impl TestLog {
    /// Creates an empty state that has applied no log entry.
    pub fn empty() -> TestLog {
        let registry = Arc::new(GroupRegistry::new(1));
        TestLog {
            state: TableState::new(Replica::new(Arc::clone(&registry))),
            registry,
            index: 0,
            time: 0,
            boots: BTreeMap::new(),
        }
    }

    /// Creates a cluster of the voters A, B and C, each configured with the groups 1, 2 and 3, all
    /// Up.
    pub fn new() -> TestLog {
        let mut log = TestLog::empty();
        log.membership(&[A, B, C]);
        for node in [A, B, C] {
            log.set_config(node, &config_of(&[1, 2, 3]));
        }
        log
    }

    /// Creates a cluster of the voters A, B and C that all have `config`, in the command version
    /// that introduced idle checks.
    pub fn with_idle_checks(config: &MemberConfig) -> TestLog {
        let mut log = TestLog::new();
        log.state.use_version(Capability::IdleChecks.since());
        for node in [A, B, C] {
            log.set_config(node, config);
        }
        log
    }

    pub fn membership(&mut self, voters: &[NodeId]) {
        let member = |_| Member {
            role: Role::Voter,
            incarnation: None,
            statement: None,
        };
        let members = voters.iter().map(|&node| (node, member(node)));
        self.set_membership(&Membership {
            members: members.collect(),
            retired: Vec::new(),
        });
    }

    pub fn set_membership(&mut self, membership: &Membership) {
        self.index += 1;
        let now = self.state.advance(Index(self.index), LogTime(self.time));
        self.state.membership(now, membership);
        self.state.finish(now);
        self.state.publish_applied();
    }

    /// Applies `ops` as one log entry from the process `boot` of node `from`, and returns their
    /// outcomes.
    pub fn batch(&mut self, from: NodeId, boot: u64, ops: Vec<Op>) -> Vec<Outcome> {
        let written = encode(&Batch { from, boot, ops });
        let batch = Batch::decode(&written).expect("it was just written");
        let wanted = batch.ops.len();
        self.index += 1;
        let now = self.state.advance(Index(self.index), LogTime(self.time));
        let result = self.state.batch(now, batch);
        self.state.finish(now);
        self.state.publish_applied();
        let read = BatchResult::decode(&result.encode()).expect("it was just written");
        assert_eq!((read.index.0, read.outcomes.len()), (self.index, wanted));
        assert_eq!(read, result);
        result.outcomes
    }

    /// Applies one operation from the current process of node `from`, and returns its outcome.
    pub fn op(&mut self, from: NodeId, op: Op) -> Outcome {
        let boot = self.boot(from);
        self.batch(from, boot, vec![op]).remove(0)
    }

    pub fn boot(&self, node: NodeId) -> u64 {
        self.boots.get(&node).copied().unwrap_or(1)
    }

    /// Advances log time by `ms`, by applying a log entry without a command.
    pub fn pass(&mut self, ms: u64) {
        self.index += 1;
        self.time += ms;
        let now = self.state.advance(Index(self.index), LogTime(self.time));
        self.state.finish(now);
        self.state.publish_applied();
    }

    pub fn set_config(&mut self, node: NodeId, config: &MemberConfig) -> Outcome {
        self.op(node, Op::SetConfig(config.clone()))
    }

    pub fn assign(&mut self, node: NodeId, key: &Key, group: u32) -> Outcome {
        let client = ClientKey::Key(key.clone());
        let group = Some(StickId(group));
        self.op(node, Op::Assign { client, group })
    }

    /// Applies an `Op::Assign` from `node` that proposes `group`, and returns the client's stick.
    /// Panics on any other outcome.
    pub fn given(&mut self, node: NodeId, key: &Key, group: u32) -> AssignedEntry {
        match self.assign(node, key, group) {
            Outcome::Entry(given) => given,
            other => panic!("{other:?} in place of an entry"),
        }
    }

    /// Applies an `Op::Assign` for each of the first `keys` keys, and ignores the outcomes.
    pub fn given_or_not(&mut self, node: NodeId, keys: u32) {
        for number in 0..keys {
            self.assign(node, &key(number), 1);
        }
    }

    pub fn retain_stick(&mut self, node: NodeId, key: &Key, version: Index) -> Outcome {
        let key = key.clone();
        self.op(node, Op::Retain { key, version })
    }

    pub fn give_up(&mut self, node: NodeId, key: &Key, version: Index) -> Outcome {
        let key = key.clone();
        self.op(node, Op::GiveUp { key, version })
    }

    pub fn move_to(&mut self, node: NodeId, key: &Key, version: Index, to: u32) -> Outcome {
        let (key, to) = (key.clone(), StickId(to));
        self.op(node, Op::Move { key, version, to })
    }

    pub fn renew(&mut self, node: NodeId, key: &Key, version: Index, activity: u64) -> Outcome {
        let (key, activity) = (key.clone(), LogTime(activity));
        self.op(
            node,
            Op::Renew {
                key,
                version,
                activity,
            },
        )
    }

    pub fn release(&mut self, node: NodeId, key: &Key, version: Index, activity: u64) -> Outcome {
        let (key, activity) = (key.clone(), LogTime(activity));
        self.op(
            node,
            Op::Release {
                key,
                version,
                activity,
            },
        )
    }

    pub fn remove(&mut self, key: &Key) -> Outcome {
        let key = key.clone();
        self.op(A, Op::Remove { key })
    }

    pub fn passed(&mut self) -> Outcome {
        let index = Index(self.index);
        self.op(A, Op::Passed(index))
    }

    /// Returns the keys that `node` still has to check for open connections.
    pub fn asked(&self, node: NodeId) -> Vec<Key> {
        let check = self.state.entries.replica.idle_check(node);
        let entries = check.map_or_else(Vec::new, |check| check.entries);
        entries.into_iter().map(|(key, _)| key).collect()
    }

    /// Applies an `Op::Checked` in which `node` answers all idle checks so far.
    pub fn checked(&mut self, node: NodeId) -> Outcome {
        let upto = Index(self.index);
        self.op(node, Op::Checked(upto))
    }

    pub fn all_checked(&mut self) {
        for node in [A, B, C] {
            assert_eq!(self.checked(node), Outcome::Done);
        }
    }

    /// Applies health check results in which `groups` are Disabled and all other groups are Up.
    pub fn down(&mut self, groups: &[u32]) {
        self.found(groups, Status::Disabled);
    }

    /// Applies health check results in which `groups` have `status` and all other groups are Up.
    pub fn found(&mut self, groups: &[u32], status: Status) {
        let health = |&group| HealthStatus {
            group: StickId(group),
            status,
            reason: "refused".to_owned(),
        };
        let health_statuses = groups.iter().map(health).collect();
        self.op(A, Op::HealthStatuses(health_statuses));
    }

    pub fn look(&self, key: &Key) -> Option<ReplicaEntry> {
        self.state.entries.replica.stick(key.as_ref())
    }

    /// Returns the key's stick as the statistics show it.
    pub fn view(&self, key: &Key) -> Option<EntryView> {
        let replica = &self.state.entries.replica;
        replica.get(key.as_ref(), Millis(0))
    }

    /// Returns the expiry time of the key's stick, or `u64::MAX` while the stick has reported open
    /// connections.
    pub fn expires(&self, key: &Key) -> u64 {
        self.look(key).expect("there is an entry").expires.0
    }

    pub fn group(&self, id: u32) -> AgreedGroup {
        self.state.agreed().groups[&StickId(id)].clone()
    }

    pub fn fences(&self) -> Vec<u64> {
        let fences = &self.state.agreed().fences;
        fences.iter().map(|fence| fence.0).collect()
    }

    pub fn sticks(&self, group: u32) -> u64 {
        self.registry.counters_of(StickId(group)).sticks()
    }
}

/// Returns a member's configuration with these groups, all Up.
pub fn config_of(groups: &[u32]) -> MemberConfig {
    let group = |&id| MemberGroup {
        identity: None,
        id: StickId(id),
        status: Status::Up,
        weight: 1,
        backup: false,
        backup_rank: Default::default(),
    };
    MemberConfig {
        expiration_ms: EXPIRATION,
        service_expirations: Default::default(),
        max_entries: 1000,
        full: StickTableFull::Refuse,
        groups: groups.iter().map(group).collect(),
    }
}

pub fn ip(number: u32) -> ClientIp {
    ClientIp::new(std::net::Ipv4Addr::from(0x0a00_0000 + number).into(), 128)
}

pub fn key(number: u32) -> Key {
    Key {
        ip: ip(number),
        slice: None,
    }
}

pub fn sliced(number: u32, slice: &str) -> Key {
    Key {
        ip: ip(number),
        slice: Some(slice.as_bytes().into()),
    }
}

/// Reads a snapshot to its end. Returns `None` if a newer snapshot was started meanwhile.
pub fn try_read(source: &mut dyn SnapshotSource) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        source.next_piece(&mut bytes).ok()?;
        if bytes.len() == before {
            return Some(bytes);
        }
    }
}
