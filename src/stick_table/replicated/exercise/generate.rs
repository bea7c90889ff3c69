//! Generates commands and memberships from random bytes. Most of them use the same few clients,
//! nodes and groups, so that different operations affect the same sticks.

use std::collections::VecDeque;

use tcpffee_raft::codec::MAX_NUMBER;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::membership::{Member, Membership, Role};
use tcpffee_raft::wire::source::Source;

use crate::config::BackupRank;
use crate::config::ServiceId;
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::ops::{
    AssignedEntry, Batch, BatchResult, Claim, ClientKey, Discovered, GroupName, GroupOrder,
    HealthStatus, MAX_REASON_BYTES, MemberConfig, MemberGroup, Op, Outcome, StickTableFull,
};
use crate::stick_table::{ClientIp, ImportedStick, Key, Visits};

/// Generates the contents of a random Raft log, one entry at a time.
pub(super) struct Generator<'a> {
    pub source: Source<'a>,
    /// The index of the last generated log entry; `time` is that entry's log time.
    pub index: u64,
    pub time: u64,
    /// The keys and versions of recently created or moved sticks, newest first.
    known: VecDeque<(Key, Index)>,
}

/// The maximum number of sticks in [`Generator::known`].
const MAX_KNOWN: usize = 8;

impl<'a> Generator<'a> {
    /// Creates a generator at the start of the log, which takes its random choices from `bytes`.
    pub fn new(bytes: &'a [u8]) -> Generator<'a> {
        Generator {
            source: Source::new(bytes),
            index: 0,
            time: 0,
            known: VecDeque::new(),
        }
    }

    pub fn batch(&mut self) -> Batch {
        let (from, boot) = (self.node(), self.boot());
        let count = self.source.byte() % 9;
        let ops = (0..count).map(|_| self.op()).collect();
        Batch { from, boot, ops }
    }

    pub fn result(&mut self) -> BatchResult {
        let index = self.version();
        let count = self.source.byte() % 9;
        let outcomes = (0..count).map(|_| self.outcome()).collect();
        BatchResult { index, outcomes }
    }

    /// Remembers the sticks that `batch` has created or moved, so that later operations can refer
    /// to them.
    pub fn learn(&mut self, batch: &Batch, result: &BatchResult) {
        for (op, outcome) in batch.ops.iter().zip(&result.outcomes) {
            let (Op::Move { key, .. }
            | Op::Assign {
                client: ClientKey::Key(key),
                ..
            }
            | Op::AssignUnanswered {
                client: ClientKey::Key(key),
                ..
            }) = op
            else {
                continue;
            };
            if let Outcome::Entry(entry) = outcome {
                self.known.truncate(MAX_KNOWN - 1);
                self.known.push_front((key.clone(), entry.version));
            }
        }
    }

    /// Generates a membership that usually has nodes 0 and 1 as voters, and often further nodes.
    /// Occasionally it has more members than a real cluster can have.
    pub fn membership(&mut self) -> Membership {
        let (voters, learners, many) = self.source.array::<3>().into();
        let mut members: Vec<(NodeId, Role)> = Vec::new();
        let voters = if many < 230 { voters | 3 } else { voters };
        for node in 0..8_u64 {
            let role = match (voters >> node & 1, learners >> node & 1) {
                (0, 0) => continue,
                (1, _) => Role::Voter,
                _ => Role::Learner { promote: true },
            };
            members.push((NodeId(node), role));
        }
        if many >= 250 {
            members.extend((10..74).map(|node| (NodeId(node), Role::Voter)));
        }
        let member = |role| Member {
            role,
            incarnation: None,
            statement: None,
        };
        let members = members.into_iter();
        Membership {
            members: members.map(|(node, role)| (node, member(role))).collect(),
            retired: Vec::new(),
        }
    }

    /// Generates a batch in which `node` sends an ordinary configuration, with four groups that are
    /// all Up.
    pub fn usual_config(&mut self, node: u64) -> Batch {
        let group = |id| MemberGroup {
            id: StickId(id),
            identity: node.is_multiple_of(2).then_some(id.into()),
            status: Status::Up,
            weight: 1,
            backup: false,
            backup_rank: Default::default(),
        };
        let config = MemberConfig {
            expiration_ms: 400,
            service_expirations: self.service_expirations(),
            max_entries: 1 + u64::from(self.source.byte() % 8),
            full: self.full(),
            groups: (1..=4).map(group).collect(),
        };
        Batch {
            from: NodeId(node),
            boot: 0,
            ops: vec![Op::SetConfig(config)],
        }
    }

    fn op(&mut self) -> Op {
        match self.source.byte() % 50 {
            0..=4 => Op::Assign {
                client: ClientKey::Key(self.key()),
                group: self.maybe_group(),
            },
            5 => Op::Assign {
                client: ClientKey::LatestOf(self.ip()),
                group: self.maybe_group(),
            },
            6 => {
                let (key, version) = self.known_entry();
                let to = self.group();
                Op::Move { key, version, to }
            }
            7 => {
                let (key, version) = self.known_entry();
                if version.0.is_multiple_of(2) {
                    Op::GiveUp { key, version }
                } else {
                    Op::HungUp { key, version }
                }
            }
            8 | 9 => {
                let (key, version) = self.known_entry();
                Op::Retain { key, version }
            }
            10 => {
                let (key, version) = self.known_entry();
                let activity = self.activity();
                Op::Renew {
                    key,
                    version,
                    activity,
                }
            }
            11 | 12 => {
                let (key, version) = self.known_entry();
                let activity = self.activity();
                Op::Release {
                    key,
                    version,
                    activity,
                }
            }
            13 => Op::Remove { key: self.key() },
            14 => Op::SetConfig(self.config()),
            16 => Op::Unregister {
                node: self.node(),
                boot: self.boot(),
            },
            17 => Op::Absent { node: self.node() },
            15 | 18 => Op::HealthStatuses(self.list(Self::health)),
            24 => {
                let (key, version) = self.known_entry();
                Op::Returned { key, version }
            }
            25 => {
                let (key, version) = self.known_entry();
                Op::Unreached { key, version }
            }
            26 | 27 => Op::Checked(self.version()),
            28..=30 => Op::AssignUnanswered {
                client: ClientKey::Key(self.key()),
                group: self.maybe_group(),
            },
            31 => Op::AssignUnanswered {
                client: ClientKey::LatestOf(self.ip()),
                group: self.maybe_group(),
            },
            33 => {
                let (key, version) = self.known_entry();
                let activity = self.activity();
                Op::Exchanged {
                    key,
                    version,
                    activity,
                }
            }
            32 => {
                let (key, version) = self.known_entry();
                let activity = self.activity();
                Op::RenewUnanswered {
                    key,
                    version,
                    activity,
                }
            }
            34..=36 => Op::Claim(Box::new(self.claim())),
            37 => Op::Expire {
                key: self.known_entry().0,
                serial: self.source.byte().into(),
                expires: self.activity(),
            },
            38 => {
                let order = GroupOrder {
                    group: self.group().0.into(),
                    status: self.maybe(Self::status),
                    kept: self.maybe(Self::status),
                    is_hold: self.source.byte() >= 192,
                };
                match self.source.byte() {
                    back @ ..64 => Op::DerivedOrder {
                        order,
                        seen: Index(self.index.saturating_sub(back.into())),
                    },
                    _ => Op::Order {
                        order,
                        number: self.group(),
                    },
                }
            }
            39 => Op::Witness,
            40 => match self.source.byte() % 4 {
                flag @ 0..2 => Op::Claiming(flag == 0),
                flag => Op::Starting(flag == 2),
            },
            41 => Op::Labels(vec![(self.group(), self.label())]),
            42 => Op::Address {
                name: GroupName {
                    group: self.group(),
                    host: (self.source.byte() % 2).into(),
                },
                ip: self.ip().ip(),
                seen: self.version(),
            },
            43 => {
                let ((key, version), to) = (self.known_entry(), self.group());
                Op::FailOver { key, version, to }
            }
            44 => {
                let (key, version) = self.known_entry();
                let at_once = self.source.byte().is_multiple_of(2);
                Op::Leave {
                    key,
                    version,
                    at_once,
                }
            }
            45 => Op::Discovered(vec![Discovered {
                service: ServiceId((self.source.byte() % 2).into()),
                ip: self.ip().ip(),
                group: self.group(),
                is_listed: self.source.byte().is_multiple_of(2),
            }]),
            46 => Op::Import {
                stick: ImportedStick {
                    key: self.known_entry().0,
                    group: self.group(),
                    left_ms: u64::from(self.source.byte()) * 100,
                },
                is_repeated: self.source.byte().is_multiple_of(2),
            },
            47..=48 => Op::Place {
                key: self.known_entry().0,
                group: self.group(),
                close: self.source.byte().is_multiple_of(2),
            },
            49 => Op::ServiceKeys(vec![(ServiceId(1), self.source.byte().into())]),
            _ => Op::Passed(self.version()),
        }
    }

    fn label(&mut self) -> Label {
        Label {
            number: self.group().as_number(),
            name: self.maybe(Self::number),
            targets: self.number(),
        }
    }

    fn claim(&mut self) -> Claim {
        Claim {
            key: self.key(),
            group: self.group(),
            visits: Visits::ALL[usize::from(self.source.byte()) % Visits::ALL.len()],
            idle_ms: self.maybe(Self::number),
            first_unseen: self.source.byte().into(),
            majority_since: self.maybe(Self::activity),
        }
    }

    fn maybe<T>(&mut self, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.source.byte().is_multiple_of(2).then(|| value(self))
    }

    /// Returns the key and version of a stick: usually a recently created or moved stick, otherwise
    /// a random one.
    fn known_entry(&mut self) -> (Key, Index) {
        let which = self.source.byte();
        let latest = usize::from(which / 8) % self.known.len().max(1);
        match self.known.get(latest) {
            Some(known) if which < 224 => known.clone(),
            _ => (self.key(), self.version()),
        }
    }

    fn outcome(&mut self) -> Outcome {
        match self.source.byte() % 8 {
            0 => Outcome::Done,
            1 => Outcome::Stale,
            2 => Outcome::NotUp,
            3 => Outcome::Full,
            4 => Outcome::Fenced,
            _ => Outcome::Entry(AssignedEntry {
                slice: self.slice(),
                group: self.group(),
                version: self.version(),
                expires: self.activity(),
                created: self.source.bool(),
                provisional: self.source.bool(),
            }),
        }
    }

    fn config(&mut self) -> MemberConfig {
        let expiration_ms = self.number().saturating_mul(16);
        let max_entries = self.number();
        let full = self.full();
        let mut groups = match self.source.byte() {
            0..=199 => (1..=4).map(|id| self.member_group(StickId(id))).collect(),
            _ => self.list(|it| {
                let id = it.group();
                it.member_group(id)
            }),
        };
        groups.sort_by_key(|group| group.id);
        groups.dedup_by_key(|group| group.id);
        MemberConfig {
            expiration_ms,
            service_expirations: self.service_expirations(),
            max_entries,
            full,
            groups,
        }
    }

    fn service_expirations(&mut self) -> crate::stick_table::ServiceExpirations {
        let byte = self.source.byte();
        let own =
            (byte >= 192).then(|| (ServiceId(u32::from(byte % 2) + 1), 100 << (byte / 2 % 4)));
        std::sync::Arc::new(own.into_iter().collect())
    }

    fn member_group(&mut self, id: StickId) -> MemberGroup {
        let identity = self.maybe(|it| it.group().0.into());
        MemberGroup {
            id,
            identity,
            status: self.status(),
            weight: u32::from(self.source.byte()),
            backup: self.source.byte() >= 250,
            backup_rank: BackupRank(identity.map_or(0, |_| self.source.byte() % 3)),
        }
    }

    fn health(&mut self) -> HealthStatus {
        let (group, status) = (self.group(), self.status());
        let most = match self.source.byte() {
            255 => MAX_REASON_BYTES,
            _ => 2,
        };
        HealthStatus::new(group, status, &self.source.text(most))
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = self.source.byte() % 6;
        (0..count).map(|_| item(self)).collect()
    }

    fn full(&mut self) -> StickTableFull {
        match self.source.bool() {
            false => StickTableFull::Refuse,
            true => StickTableFull::Evict,
        }
    }

    fn status(&mut self) -> Status {
        match self.source.byte() {
            216..=228 => Status::Draining,
            229.. => Status::Disabled,
            _ => Status::Up,
        }
    }

    fn node(&mut self) -> NodeId {
        match self.source.byte() {
            255 => NodeId(self.source.long()),
            byte @ 224.. => NodeId(u64::from(byte % 8)),
            byte => NodeId(u64::from(byte % 2)),
        }
    }

    fn boot(&mut self) -> u64 {
        match self.source.byte() {
            255 => self.source.long(),
            byte => u64::from(byte / 224),
        }
    }

    fn group(&mut self) -> StickId {
        match self.source.byte() {
            255 => StickId(self.source.long() as u32),
            byte => StickId(u32::from(byte % 5)),
        }
    }

    fn maybe_group(&mut self) -> Option<StickId> {
        let group = self.group();
        (group != StickId(0)).then_some(group)
    }

    fn ip(&mut self) -> ClientIp {
        let byte = self.source.byte();
        match byte {
            0..=191 => ClientIp::new(std::net::Ipv4Addr::new(10, 0, 0, byte % 4).into(), 128),
            192..=231 => {
                ClientIp::from_octets([byte % 8; 16]).in_service(ServiceId(u32::from(byte % 2) + 1))
            }
            232..=247 => ClientIp::from_octets([byte; 16]),
            _ => ClientIp::from_octets(self.source.array()),
        }
    }

    fn slice(&mut self) -> Option<Box<[u8]>> {
        match self.source.byte() {
            0..=159 => None,
            byte @ 160..=247 => Some(Box::from([byte % 4])),
            _ => Some(Box::from(self.source.slice(usize::MAX))),
        }
    }

    fn key(&mut self) -> Key {
        let (ip, slice) = (self.ip(), self.slice());
        Key { ip, slice }
    }

    /// Generates a log index, usually one of the last 16.
    fn version(&mut self) -> Index {
        match self.source.byte() {
            255 => Index(self.source.long()),
            byte => Index(self.index.saturating_sub(u64::from(byte % 16))),
        }
    }

    /// Generates a log time, usually close to the current one.
    fn activity(&mut self) -> LogTime {
        match self.source.byte() {
            255 => LogTime(self.source.long()),
            byte => LogTime((self.time + 10).saturating_sub(u64::from(byte) * 10)),
        }
    }

    fn number(&mut self) -> u64 {
        match self.source.byte() {
            255 => self.source.long(),
            byte @ 200.. => u64::from(byte) * 1000,
            byte => u64::from(byte),
        }
    }

    /// Advances the index and time for the next log entry, occasionally by a large step.
    pub fn advance(&mut self) {
        let (steps, ms) = match self.source.byte() {
            255 => (u64::from(self.source.short()) + 1, self.source.long() / 8),
            byte @ 240.. => (2, u64::from(byte) * 100),
            byte => (1, u64::from(byte % 8) * 10),
        };
        self.index += steps;
        self.time = self.time.saturating_add(ms).min(MAX_NUMBER);
    }
}
