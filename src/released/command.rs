//! Types for the commands in the stick table's Raft log and for their results, kept for
//! compatibility with the public API of earlier releases. They cover the command format up to
//! version 3.

use std::net::IpAddr;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::mirror::{Mirror, mirror, released, unchanged};
use super::stick_table::Question;
use crate::config::{GroupId, ServiceId};
use crate::groups::Status;
use crate::groups::saved_groups::Label;
use crate::stick_table::Key;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::ops;
use crate::util::bytes::Malformed;

pub use crate::config::StickTableFull;
pub use crate::stick_table::replicated::ops::{
    Claim, ClientKey, Discovered, GroupName, GroupOrder, MAX_REASON_BYTES, VERSION,
};

/// The command version that introduced idle checks, in which all nodes report whether a client has
/// open connections.
pub const IDLE_CHECKS: u16 = Capability::IdleChecks.since();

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
    /// Operations that one node proposed together. They are applied in order, as one Raft log
    /// entry.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Batch = ops::Batch { from: NodeId, boot: u64, ops: Vec<Op>, }
}

mirror! {
    /// One operation on the replicated stick table.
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
    /// The part of a node's configuration that the replicated stick table needs, including
    /// operators' drain and disable orders.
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
    /// The status that a group's health checks give it, with the reason.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct HealthStatus = ops::HealthStatus { group: GroupId, status: Status, reason: String, }
}

mirror! {
    /// The result of a [`Batch`].
    #[derive(Clone, Debug, PartialEq)]
    pub struct BatchResult = ops::BatchResult { index: Index, outcomes: Vec<Outcome>, }
}

mirror! {
    /// The result of applying one [`Op`] to the replicated stick table.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Outcome = ops::Outcome { Entry(entry: AssignedEntry), Done, Stale, NotUp, Full, Fenced, }
}

mirror! {
    /// The client's stick, as reported in the result of a committed operation. The node that
    /// proposed the operation may route the client by it.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AssignedEntry = ops::AssignedEntry {
        slice: Option<Box<[u8]>>, group: GroupId, version: Index, expires: LogTime, created: bool,
        provisional: bool,
    }
}

/// The error for a decoded operation or outcome that is too new for this module's types.
const NEWER: Malformed = Malformed::UnknownVersion(VERSION);

impl Batch {
    /// Decodes a batch from the command bytes of a Raft log entry.
    pub fn decode(bytes: &[u8]) -> Result<Batch, Malformed> {
        Batch::released(ops::Batch::decode(bytes)?).ok_or(NEWER)
    }
}

impl BatchResult {
    /// Encodes this result as bytes.
    pub fn encode(&self) -> Bytes {
        self.clone().private().encode()
    }

    /// Decodes the bytes that [`BatchResult::encode`] produced.
    pub fn decode(bytes: &[u8]) -> Result<BatchResult, Malformed> {
        BatchResult::released(ops::BatchResult::decode(bytes)?).ok_or(NEWER)
    }
}

impl Op {
    /// Returns the first version of the command format that supports this operation.
    pub fn version(&self) -> u16 {
        self.clone().private().version()
    }

    /// Returns an upper bound on the bytes of client key in this operation or its outcome.
    pub fn key_bytes(&self) -> usize {
        self.clone().private().key_bytes()
    }
}

impl MemberConfig {
    /// Returns the group with this stick-table id, or `None` if the node's configuration lacks it.
    pub fn group(&self, id: GroupId) -> Option<&MemberGroup> {
        self.groups.iter().find(|group| group.id == id)
    }
}

impl HealthStatus {
    /// Creates a group's health status. A `reason` longer than [`MAX_REASON_BYTES`] is truncated.
    pub fn new(group: GroupId, status: Status, reason: &str) -> HealthStatus {
        released(ops::HealthStatus::new(group.private(), status, reason))
    }
}
