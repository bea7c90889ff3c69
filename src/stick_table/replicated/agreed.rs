//! What the nodes have agreed on, except the entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tcpffee_raft::ids::{Index, NodeId};

use super::ops::{
    Discovered, GroupName, HealthStatus, Logged, LoggedOrder, MemberConfig, StickTableFull,
};
use crate::config::{BackupRank, GroupId, ServiceId};
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::{Expirations, ServiceExpirations};

/// Most fences that are listed. The others follow when the first have passed.
pub(super) const MAX_FENCES: usize = 1024;

/// What is agreed on after one index of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Agreed {
    /// The index of the last change here.
    pub index: Index,
    /// `expiration` in milliseconds; 0 before any member has sent its configuration.
    pub expiration_ms: u64,
    pub service_expirations: ServiceExpirations,
    /// `stick_table_max_entries`; 0 before any member has sent its configuration.
    pub max_entries: u64,
    /// `stick_table_full`
    pub full: StickTableFull,
    /// Every group that a present member has, and those that are gone but still have entries.
    pub groups: BTreeMap<StickId, AgreedGroup>,
    /// The members that have sent their configuration.
    pub members: BTreeMap<NodeId, AgreedMember>,
    /// The backups that come after others.
    pub backup_ranks: BTreeMap<StickId, BackupRank>,
    /// The groups that the log keeps out by an order of an operator. Holds are not among them.
    pub ordered: BTreeMap<StickId, Status>,
    /// The status of groups by their health checks.
    pub health_statuses: Vec<HealthStatus>,
    /// The indexes of changes that wait for [`Op::Passed`](super::ops::Op::Passed), ascending,
    /// each once, at most 1,024.
    pub fences: Vec<Index>,
}

impl Agreed {
    pub fn expirations(&self) -> Expirations {
        Expirations {
            default_ms: self.expiration_ms,
            of_services: Arc::clone(&self.service_expirations),
        }
    }

    pub fn expiration_ms_of(&self, service: ServiceId) -> u64 {
        *self
            .service_expirations
            .get(&service)
            .unwrap_or(&self.expiration_ms)
    }

    /// Nodes report the activity of all services as often as this one needs.
    pub fn shortest_expiration_ms(&self) -> u64 {
        self.service_expirations
            .values()
            .copied()
            .fold(self.expiration_ms, u64::min)
    }

    /// Whether the group serves its clients.
    pub fn is_usable(&self, group: StickId) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.status.is_usable())
    }

    /// [`Status::is_out_by_checks`], as agreed. A member that lacks the group keeps it out too.
    pub fn is_out_by_checks(&self, group: StickId) -> bool {
        let intended = self
            .intended(group)
            .map(|it| it.unwrap_or(Status::Disabled));
        Status::is_out_by_checks(self.checked(group), intended)
    }

    /// Whether a file, an operator or a health check has taken the group out.
    pub(crate) fn is_kept_out(&self, group: StickId) -> bool {
        self.checked(group) != Status::Up
            || self.intended(group).flatten().any(|it| it != Status::Up)
    }

    /// The group's status by its health checks.
    fn checked(&self, group: StickId) -> Status {
        let of_group = self.health_statuses.iter().filter(|it| it.group == group);
        of_group.fold(Status::Up, |worst, it| worst.max(it.status))
    }

    /// The group's status on each present member; `None` if the member lacks it.
    fn intended(&self, group: StickId) -> impl Iterator<Item = Option<Status>> {
        let present = self.members.values().filter(|member| member.present);
        let ordered = *self.ordered.get(&group).unwrap_or(&Status::Up);
        present.map(move |member| Some(member.config.group(group)?.status.max(ordered)))
    }

    /// Whether the group gets new clients. A backup does so only while no other group is Up, which
    /// the proposing node has to check.
    pub fn takes_new(&self, group: StickId) -> bool {
        self.groups.get(&group).is_some_and(|group| group.takes_new)
    }
}

/// What the log says beside [`Agreed`], about nodes, operators and servers. Workers need none of it.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// The number of all members, with or without a configuration.
    pub members: usize,
    pub witnesses: BTreeSet<NodeId>,
    pub registered: BTreeSet<NodeId>,
    /// The nodes that have served clients alone which the log lacks.
    pub claiming: BTreeSet<NodeId>,
    /// The nodes that have started cold, and have answered no client yet.
    pub starting: BTreeSet<NodeId>,
    /// By the identity of each group.
    pub orders: BTreeMap<u64, LoggedOrder>,
    pub labels: Labels,
    pub addresses: Addresses,
    /// What each running node has discovered.
    pub discovered: BTreeMap<NodeId, Arc<[Discovered]>>,
    /// How each running node makes the keys of its services.
    pub service_keys: BTreeMap<NodeId, Arc<[(ServiceId, u64)]>>,
}

/// All that the log says, except the entries.
#[derive(Clone, Debug)]
pub(crate) struct LogView {
    pub agreed: Arc<Agreed>,
    /// Never older than `agreed`.
    pub roles: Arc<Roles>,
    /// The newest version that every member understands.
    pub version: u16,
}

/// The label that was last stated for each stick id.
pub(crate) type Labels = Arc<BTreeMap<StickId, Logged<Label>>>;

/// The address in use of each host name.
pub(crate) type Addresses = Arc<BTreeMap<GroupName, Logged<IpAddr>>>;

/// The most host names whose addresses one node has the cluster agree on.
pub(crate) const MAX_NAMES: usize = 8_192;

impl Roles {
    /// The number to show for a stick id: that in the file that has last stated it.
    pub fn number_of(&self, id: StickId) -> GroupId {
        self.labels
            .get(&id)
            .map_or(id.as_number(), |label| label.value.number)
    }
}

/// One group as agreed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreedGroup {
    /// Its status.
    pub status: Status,
    /// It is Up, and every present member has it.
    pub takes_new: bool,
    /// Its share of new clients.
    pub weight: u32,
    /// Gets new clients only while no other group is Up.
    pub backup: bool,
    /// Why it has this status; empty while it is Up.
    pub reason: String,
}

/// A member of the cluster that has sent its configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AgreedMember {
    /// The process that sent it.
    pub boot: u64,
    /// Whether its configuration counts for the status of groups: it was not absent since.
    pub present: bool,
    /// The index at which it was last unregistered; 0 if never.
    pub unregistered_at: Index,
    /// Whether it may hold entries. It registers with its configuration, or again with a hold.
    pub is_registered: bool,
    /// Its configuration.
    pub config: Arc<MemberConfig>,
}
