//! The commands in the stick table's log, and their results, up to version 3.

use std::net::IpAddr;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::mirror::{Mirror, mirror, released, unchanged};
use super::stick_table::Question;
use crate::config::{GroupId, ServiceId};
use crate::groups::Status;
use crate::groups::saved_groups::Label;
use crate::stick_table::Key;
use crate::stick_table::replicated::ops;
use crate::util::bytes::Malformed;

pub use crate::config::StickTableFull;
pub use crate::stick_table::replicated::ops::{
    Claim, ClientKey, Discovered, GroupName, GroupOrder, IDLE_CHECKS, MAX_REASON_BYTES, VERSION,
};

unchanged!(
    Index,
    LogTime,
    NodeId,
    ServiceId,
    Status,
    StickTableFull,
    Label,
    Box<[u8]>
);
unchanged!(Box<Claim>, ClientKey, Discovered, GroupName, GroupOrder);

mirror! {
    /// Operations of one node, applied one after the other at one index of the log.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Batch = ops::Batch { from: NodeId, boot: u64, ops: Vec<Op>, }
}

mirror! {
    /// One operation.
    #[derive(Clone, Debug, PartialEq)]
    pub enum Op = ops::Op {
        Assign { client: ClientKey, group: Option<GroupId> },
        Move { key: Key, version: Index, to: GroupId },
        GiveUp { key: Key, version: Index },
        Hold { key: Key, version: Index },
        Renew { key: Key, version: Index, activity: LogTime },
        Release { key: Key, version: Index, activity: LogTime },
        Remove { key: Key },
        SetConfig(config: MemberConfig),
        Unregister { node: NodeId, boot: u64 },
        Absent { node: NodeId },
        HealthStatuses(statuses: Vec<HealthStatus>),
        Passed(index: Index),
        Returned { key: Key, version: Index },
        Unreached { key: Key, version: Index },
        Checked(index: Index),
        AssignUnanswered { client: ClientKey, group: Option<GroupId> },
        RenewUnanswered { key: Key, version: Index, activity: LogTime },
        Exchanged { key: Key, version: Index, activity: LogTime },
        Claim(claim: Box<Claim>),
        Expire { key: Key, serial: u64, expires: LogTime },
        Order { order: GroupOrder, number: GroupId },
        Witness,
        Claiming(has_claims: bool),
        Labels(labels: Vec<(GroupId, Label)>),
        Address { name: GroupName, ip: IpAddr, seen: Index },
        Leave { key: Key, version: Index, at_once: bool },
        Discovered(addresses: Vec<Discovered>),
        ServiceKeys(hashes: Vec<(ServiceId, u64)>),
        Place { key: Key, group: GroupId, close: bool },
        Ask { id: u64, question: Question },
        Answer { id: u64, connections: u64 },
    }
}

mirror! {
    /// The stick table's part of a node's configuration, including its operators' orders.
    #[derive(Clone, Debug, PartialEq, Default)]
    pub struct MemberConfig = ops::MemberConfig {
        expiration_ms: u64, max_entries: u64, full: StickTableFull, groups: Vec<MemberGroup>, + service_expirations,
    }
}

mirror! {
    /// One group in a node's configuration.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct MemberGroup = ops::MemberGroup { id: GroupId, status: Status, weight: u32, backup: bool, + identity, + backup_rank, }
}

mirror! {
    /// The status of a group by its health checks.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct HealthStatus = ops::HealthStatus { group: GroupId, status: Status, reason: String, }
}

mirror! {
    /// The result of a [`Batch`].
    #[derive(Clone, Debug, PartialEq)]
    pub struct BatchResult = ops::BatchResult { index: Index, outcomes: Vec<Outcome>, }
}

mirror! {
    /// The result of one operation.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Outcome = ops::Outcome { Entry(entry: AssignedEntry), Done, Stale, NotUp, Full, Fenced, }
}

mirror! {
    /// An entry that a node may use.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AssignedEntry = ops::AssignedEntry {
        slice: Option<Box<[u8]>>, group: GroupId, version: Index, expires: LogTime, created: bool,
        provisional: bool,
    }
}

/// An operation or outcome that the released types lack.
const NEWER: Malformed = Malformed::UnknownVersion(VERSION);

impl Batch {
    /// Reads what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Result<Batch, Malformed> {
        Batch::released(ops::Batch::decode(bytes)?).ok_or(NEWER)
    }
}

impl BatchResult {
    /// As bytes.
    pub fn encode(&self) -> Bytes {
        self.clone().private().encode()
    }

    /// Reads what [`BatchResult::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<BatchResult, Malformed> {
        BatchResult::released(ops::BatchResult::decode(bytes)?).ok_or(NEWER)
    }
}

impl Op {
    /// The first version that has it.
    pub fn version(&self) -> u16 {
        self.clone().private().version()
    }

    /// Most bytes of the key that the operation or its outcome contains.
    pub fn key_bytes(&self) -> usize {
        self.clone().private().key_bytes()
    }
}

impl MemberConfig {
    /// One group.
    pub fn group(&self, id: GroupId) -> Option<&MemberGroup> {
        self.groups.iter().find(|group| group.id == id)
    }
}

impl HealthStatus {
    /// A status; a longer reason is cut.
    pub fn new(group: GroupId, status: Status, reason: &str) -> HealthStatus {
        released(ops::HealthStatus::new(group.private(), status, reason))
    }
}
