//! The replicated state other than the sticks: settings, groups and members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tcpffee_raft::ids::{Index, NodeId};

use super::capability::Capability;
use super::ops::{
    Discovered, GroupName, HealthStatus, Logged, LoggedOrder, MemberConfig, StickTableFull,
};
use crate::config::{BackupRank, GroupId, ServiceId};
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::{ClientIp, Expirations, Lifetime, ServiceExpirations};
use crate::util::clock::in_ms;

/// The maximum length of [`Agreed::fences`], the list of changes that wait until all nodes have
/// applied them. Further changes are listed once the earlier ones are confirmed.
pub(super) const MAX_FENCES: usize = 1024;

/// The settings, group statuses and members that the cluster has agreed on, as of one log index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Agreed {
    /// The log index at which any field of this struct last changed.
    pub index: Index,
    /// The agreed `expiration` setting; 0 until a member has sent its configuration.
    pub expiration_ms: u64,
    pub service_expirations: ServiceExpirations,
    /// The agreed `stick_table_max_entries` setting; 0 until a member has sent its configuration.
    pub max_entries: u64,
    /// The agreed `stick_table_full` setting.
    pub full: StickTableFull,
    /// Every group that a member has configured, ignoring members that were declared absent. A
    /// removed group stays here while it has sticks, or while some node may still use it.
    pub groups: BTreeMap<StickId, AgreedGroup>,
    /// The members that have sent their configuration.
    pub members: BTreeMap<NodeId, AgreedMember>,
    /// The rank of each backup group whose rank is above 1. Such a group is used only after the
    /// backups of lower rank.
    pub backup_ranks: BTreeMap<StickId, BackupRank>,
    /// The status of each group that an operator has drained or disabled by command. Groups that
    /// are kept out by a health check with `rise = "manual"` are not included.
    pub ordered: BTreeMap<StickId, Status>,
    /// The statuses that the health checks have given to groups. A group that is not listed is Up.
    pub health_statuses: Vec<HealthStatus>,
    /// The log indexes of changes that wait until no node can still route by the older state, which
    /// [`Op::Passed`](super::ops::Op::Passed) confirms. These changes are disabled groups, removed
    /// sticks, and a new `expiration`. The list is ascending, without duplicates, and has at most
    /// 1,024 indexes.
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

    /// Returns how long a stick of this client lives after its last activity, in this command version.
    pub(super) fn lifetime_ms(&self, ip: ClientIp, version: u16) -> u64 {
        if ip.has_endless_stick() && Capability::Services.is_in(version) {
            return in_ms(Lifetime::Endless.duration());
        }
        self.expiration_ms_of(ip.service())
    }

    /// Returns the shortest `expiration` of all services. It determines how often nodes report
    /// client activity to the log.
    pub fn shortest_expiration_ms(&self) -> u64 {
        self.service_expirations
            .values()
            .copied()
            .fold(self.expiration_ms, u64::min)
    }

    /// Returns whether the group exists and serves its known clients, that is, whether it is Up or
    /// Draining.
    pub fn is_usable(&self, group: StickId) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.status.is_usable())
    }

    /// Returns whether the group is in the file of a member that was not declared absent.
    pub fn is_configured(&self, group: StickId) -> bool {
        self.intended(group).any(|it| it.is_some())
    }

    /// Returns the members whose files lack the group, without members that were declared absent.
    pub fn lacking(&self, group: StickId) -> impl Iterator<Item = NodeId> {
        let members = self.members.iter();
        members
            .filter(move |(_, it)| it.present && it.config.group(group).is_none())
            .map(|(&node, _)| node)
    }

    pub fn is_missing(&self, group: StickId) -> bool {
        self.lacking(group).next().is_some()
    }

    /// Returns whether a member lacks the group, and no file or operator drains or disables it.
    pub fn is_only_missing(&self, group: StickId) -> bool {
        self.is_missing(group) && self.intended(group).flatten().all(|it| it == Status::Up)
    }

    /// Returns whether some members have the group, and others lack it.
    pub fn differs_in(&self, group: StickId) -> bool {
        self.is_missing(group) && self.is_configured(group)
    }

    /// Returns whether failing health checks are the only reason why the group is not Up. Returns
    /// `false` if a configuration file or an operator also keeps the group out, or if a member
    /// lacks the group. Members that were declared absent are ignored.
    pub fn is_out_by_checks(&self, group: StickId) -> bool {
        self.checked(group) != Status::Up && self.intended(group).all(|it| it == Some(Status::Up))
    }

    /// Returns whether a configuration file, an operator or a health check has drained or disabled
    /// the group.
    pub(crate) fn is_kept_out(&self, group: StickId) -> bool {
        self.checked(group) != Status::Up || self.is_out_on_purpose(group)
    }

    /// Returns whether a configuration file or an operator has drained or disabled the group.
    pub(crate) fn is_out_on_purpose(&self, group: StickId) -> bool {
        self.intended(group).flatten().any(|it| it != Status::Up)
    }

    /// Returns the most severe status that the health checks give the group.
    pub fn checked(&self, group: StickId) -> Status {
        let of_group = self.health_statuses.iter().filter(|it| it.group == group);
        of_group.fold(Status::Up, |worst, it| worst.max(it.status))
    }

    /// Yields the group's status on each member without regard to health checks: the more severe of
    /// the configured status and an operator's drain or disable order. Yields `None` for a member
    /// that lacks the group. Skips members that were declared absent.
    fn intended(&self, group: StickId) -> impl Iterator<Item = Option<Status>> {
        let present = self.members.values().filter(|member| member.present);
        let ordered = *self.ordered.get(&group).unwrap_or(&Status::Up);
        present.map(move |member| Some(member.config.group(group)?.status.max(ordered)))
    }

    /// Returns whether the group may get new clients. A backup group gets new clients only while no
    /// other group is Up; the proposing node must check that itself.
    pub fn takes_new(&self, group: StickId) -> bool {
        self.groups.get(&group).is_some_and(|group| group.takes_new)
    }
}

/// The replicated state other than the sticks and [`Agreed`]: the roles of nodes, operators' drain
/// and disable orders, and the numbers and server addresses of groups.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// The number of members, including those that have not sent a configuration.
    pub members: usize,
    pub witnesses: BTreeSet<NodeId>,
    pub registered: BTreeSet<NodeId>,
    /// The nodes that serve clients without a leader, or have done so and have not yet added all
    /// those clients to the log.
    pub claiming: BTreeSet<NodeId>,
    /// The nodes that have just started (not by an upgrade), and have not served a client yet.
    pub starting: BTreeSet<NodeId>,
    /// The last drain, disable or enable order for each group. The key is a hash of the group's
    /// name or targets ([`GroupOrder::group`](super::ops::GroupOrder::group)).
    pub orders: BTreeMap<u64, LoggedOrder>,
    pub labels: Labels,
    pub addresses: Addresses,
    /// The server addresses that each registered node has found through `discover`.
    pub discovered: BTreeMap<NodeId, Arc<[Discovered]>>,
    /// For each registered node and each of its services, a hash of the settings that determine
    /// client keys.
    pub service_keys: BTreeMap<NodeId, Arc<[(ServiceId, u64)]>>,
}

/// A view of the whole replicated state except the sticks.
#[derive(Clone, Debug)]
pub(crate) struct LogView {
    pub agreed: Arc<Agreed>,
    /// The roles of nodes, and operators' drain and disable orders. They are at least as recent as
    /// `agreed`.
    pub roles: Arc<Roles>,
}

impl LogView {
    /// Returns `false` while the replica is empty: the node has not read its log, or no cluster has formed.
    pub fn has_members(&self) -> bool {
        self.roles.members > 0
    }
}

/// For each group, the [`Label`] that a node last wrote to the log: the group's number in that
/// node's configuration, and hashes of the group's name and targets.
pub(crate) type Labels = Arc<BTreeMap<StickId, Logged<Label>>>;

/// For each host name among the groups' targets, the IP address that all nodes use.
pub(crate) type Addresses = Arc<BTreeMap<GroupName, Logged<IpAddr>>>;

/// The maximum number of host names whose addresses one node writes to the log.
pub(crate) const MAX_NAMES: usize = 8_192;

impl Roles {
    /// Returns the addresses that `discover` has found, once for each node that has found them.
    pub fn all_discovered(&self) -> impl Iterator<Item = &Discovered> {
        self.discovered.values().flat_map(|it| it.iter())
    }

    /// Returns the number under which operators see the group `id`. This is the number from the
    /// configuration of the node that last wrote the group's [`Label`] to the log.
    pub fn number_of(&self, id: StickId) -> GroupId {
        self.labels
            .get(&id)
            .map_or(id.as_number(), |label| label.value.number)
    }
}

/// The status and settings of one group, as the cluster has agreed on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreedGroup {
    /// The most severe status that a configuration, an operator or a health check gives the group.
    pub status: Status,
    /// Whether the group may get new clients. It must be Up, and must be in the configuration of
    /// every member, except those declared absent.
    pub takes_new: bool,
    /// The group's weight, which determines its share of new clients.
    pub weight: u32,
    /// Whether the group is a backup, which gets new clients only while no other group is Up.
    pub backup: bool,
    /// The reason for the group's status, as text for operators. Empty while the group is Up.
    pub reason: String,
}

/// A member of the cluster that has sent its configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AgreedMember {
    /// The random id of the process that sent the member's configuration.
    pub boot: u64,
    /// Whether the member's configuration is used to decide the statuses of groups. It becomes
    /// `false` when the member has been silent for so long that the leader declares it absent.
    pub present: bool,
    /// The log index at which the member was last unregistered, or 0 if that never happened. At
    /// that index, the member's open connections stopped keeping sticks from expiring.
    pub unregistered_at: Index,
    /// Whether the cluster relies on this member to report its open connections. A member registers
    /// by sending its configuration. After it was unregistered, an `Op::Retain` also registers it
    /// again.
    pub is_registered: bool,
    /// The configuration that the member last sent.
    pub config: Arc<MemberConfig>,
}
