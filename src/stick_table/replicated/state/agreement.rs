//! Derives the cluster's settings and the status of each group from the members' configurations,
//! the operators' orders and the health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tcpffee_raft::ids::{Index, NodeId};

use super::entries::Entries;
use crate::config::{BackupRank, ServiceId};
use crate::groups::{HOLD_REASON, Status, StickId, override_reason};
use crate::stick_table::ServiceExpirations;
use crate::stick_table::replicated::agreed::{
    Addresses, Agreed, AgreedGroup, AgreedMember, Labels, MAX_FENCES, Roles,
};
use crate::stick_table::replicated::ops::{
    Discovered, GroupOrder, HealthStatus, LoggedOrder, MemberConfig, StickTableFull,
};

/// The replicated state of one member of the cluster.
#[derive(Clone, Debug)]
pub(in super::super) struct Member {
    /// The position of the member's bit in
    /// [`Entry::nodes`](crate::stick_table::replicated::entry::Entry::nodes).
    pub slot: u8,
    pub voter: bool,
    pub is_witness: bool,
    /// Whether the member serves clients without a leader, or has done so and has not added them
    /// all to the log yet.
    pub has_claims: bool,
    /// Whether the member has just started (not by an upgrade), and has not served a client yet.
    pub is_starting: bool,
    pub discovered: Arc<[Discovered]>,
    pub service_keys: Arc<[(ServiceId, u64)]>,
    /// The random id of the process that last sent the member's configuration.
    pub boot: u64,
    /// The member's last configuration. `None` until it has sent one, and for a witness.
    pub config: Option<Arc<MemberConfig>>,
    /// Whether the member's configuration is used to decide the statuses of groups. It becomes
    /// `false` when the leader declares the member absent.
    pub present: bool,
    pub unregistered_at: Index,
    pub is_registered: bool,
    /// The log index up to which the member has answered the idle checks (queries to all nodes for
    /// a client's open connections).
    pub checked: Index,
}

/// The replicated state of one group.
#[derive(Clone, Debug)]
pub(in super::super) struct Group {
    pub agreed: AgreedGroup,
    /// Set while the group is Disabled, so that even its known clients cannot use it.
    pub unusable: Option<Unusable>,
    /// The last log index at which the agreed state changed while the group was Disabled, or 0. A
    /// node that was cut off or paused may get only the group's final status, and learns from this
    /// index that it has missed a disable.
    pub disabled_at: Index,
}

/// Records since which log index a group has been Disabled, and whether its clients may get other
/// groups yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct Unusable {
    pub since: Index,
    /// Whether `Op::Passed` has confirmed that no node still uses the group. Only then may the
    /// group's clients get other groups.
    pub passed: bool,
}

/// The origin and duration of an order that drains or disables a group: from a health check with
/// `rise = "manual"` (`Hold`), from an operator without `--keep` (`Plain`), or from an
/// operator with `--keep` (`Kept`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrderKind {
    Hold,
    Plain,
    Kept,
}

impl OrderKind {
    fn of(order: GroupOrder) -> OrderKind {
        if order.is_plain() {
            OrderKind::Plain
        } else if order.is_hold {
            OrderKind::Hold
        } else {
            OrderKind::Kept
        }
    }
}

/// The stick table settings that the members have agreed on. Each is `None` until a member has sent
/// its configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) struct Settings {
    pub expiration_ms: Option<u64>,
    pub max_entries: Option<u64>,
    pub full: Option<StickTableFull>,
}

/// The replicated state other than the sticks, in the form that the state machine changes. Workers
/// read the derived [`Agreed`].
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Agreement {
    /// Whether a membership entry of the log has been applied. Until then, every node that sends
    /// its configuration becomes a member. This happens in a cluster that starts from a standalone
    /// node's table, because that table comes before the first membership entry.
    pub has_membership: bool,
    pub members: BTreeMap<NodeId, Member>,
    pub health_statuses: Vec<HealthStatus>,
    pub settings: Settings,
    pub service_expirations: ServiceExpirations,
    /// The log index of the last change of any `expiration`, until `Op::Passed` confirms that no
    /// node uses the old value.
    pub expiration_fence: Option<Index>,
    pub groups: BTreeMap<StickId, Group>,
    /// The last drain, disable or enable order for each group. The key is a hash of the group's
    /// name or targets ([`GroupOrder::group`]).
    pub orders: BTreeMap<u64, LoggedOrder>,
    pub labels: Labels,
    pub addresses: Addresses,
    /// The state that was last published to the workers.
    pub agreed: Arc<Agreed>,
}

impl Agreement {
    /// Returns whether the group exists and serves its known clients, that is, whether it is Up or
    /// Draining.
    pub fn is_usable(&self, group: StickId) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.unusable.is_none())
    }

    /// Returns whether the group is Disabled and no node uses it any more, so that its clients may
    /// get other groups.
    pub fn may_reassign(&self, group: StickId) -> bool {
        let unusable = self.groups.get(&group).and_then(|group| group.unusable);
        unusable.is_some_and(|unusable| unusable.passed)
    }

    /// Returns whether the group may get new clients.
    pub fn takes_new(&self, group: StickId) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.agreed.takes_new)
    }

    /// Records that no node still routes by a state older than the log index `passed`. The clients
    /// of groups that were disabled up to that index may now get other groups. If `expiration` was
    /// last changed up to that index, sticks close to their expiry may be evicted again without
    /// asking the nodes.
    pub fn pass(&mut self, passed: Index) {
        self.expiration_fence = self.expiration_fence.filter(|&fence| fence > passed);
        for group in self.groups.values_mut() {
            if let Some(unusable) = &mut group.unusable {
                unusable.passed |= unusable.since <= passed;
            }
        }
    }

    /// Recomputes the settings and the group statuses after a change at log index `index`. Returns
    /// whether [`Agreed`] has changed.
    pub fn update(&mut self, index: Index, entries: &Entries) -> bool {
        self.update_settings(index);
        self.update_groups(index, entries);
        self.forget_servers_of_gone_groups();
        let agreed = self.to_agreed(self.agreed.index, entries);
        let has_changed = agreed != *self.agreed;
        if has_changed {
            self.agreed = Arc::new(Agreed { index, ..agreed });
        }
        has_changed
    }

    /// Builds the [`Agreed`] that workers read. `index` is the log index of its last change.
    pub fn to_agreed(&self, index: Index, entries: &Entries) -> Agreed {
        let members = self.members.iter().filter_map(|(&node, member)| {
            let config = Arc::clone(member.config.as_ref()?);
            let member = AgreedMember {
                boot: member.boot,
                present: member.present,
                unregistered_at: member.unregistered_at,
                is_registered: member.is_registered,
                config,
            };
            Some((node, member))
        });
        let groups = self.groups.iter();
        Agreed {
            index,
            expiration_ms: self.settings.expiration_ms.unwrap_or(0),
            service_expirations: Arc::clone(&self.service_expirations),
            max_entries: self.settings.max_entries.unwrap_or(0),
            full: self.settings.full.unwrap_or_default(),
            groups: groups
                .map(|(&id, group)| (id, group.agreed.clone()))
                .collect(),
            members: members.collect(),
            backup_ranks: self.backup_ranks(),
            ordered: self
                .ordered()
                .filter(|(_, order)| order.1 != OrderKind::Hold)
                .map(|(id, order)| (id, order.0))
                .collect(),
            health_statuses: self.health_statuses.clone(),
            fences: self.fences(entries),
        }
    }

    pub fn roles(&self) -> Roles {
        let nodes_that = |have: fn(&Member) -> bool| {
            let members = self.members.iter().filter(|(_, member)| have(member));
            members.map(|(&node, _)| node).collect()
        };
        let registered = self.members.iter().filter(|(_, it)| it.is_registered);
        Roles {
            members: self.members.len(),
            witnesses: nodes_that(|member| member.is_witness),
            registered: nodes_that(|member| member.is_registered),
            claiming: nodes_that(|member| member.has_claims),
            starting: nodes_that(|member| member.is_starting),
            orders: self.orders.clone(),
            labels: Arc::clone(&self.labels),
            service_keys: registered
                .clone()
                .map(|(&node, it)| (node, Arc::clone(&it.service_keys)))
                .collect(),
            discovered: registered
                .map(|(&node, it)| (node, Arc::clone(&it.discovered)))
                .collect(),
            addresses: Arc::clone(&self.addresses),
        }
    }

    /// Returns the rank of each backup group whose rank is above 1. If the members' configurations
    /// differ, the majority's rank applies, or the lowest rank if there is no majority.
    fn backup_ranks(&self) -> BTreeMap<StickId, BackupRank> {
        let backups = self.groups.iter().filter(|(_, it)| it.agreed.backup);
        let ranks = backups.filter_map(|(&id, _)| {
            let ranks = Values::of(&self.members, |config| Some(config.group(id)?.backup_rank));
            Some((id, ranks.majority().or(ranks.smallest)?))
        });
        ranks.filter(|(_, rank)| rank.0 > 1).collect()
    }

    /// Yields each group that a drain or disable order keeps out, with the ordered status and the
    /// kind of order.
    fn ordered(&self) -> impl Iterator<Item = (StickId, (Status, OrderKind))> {
        let mut ordered = BTreeMap::new();
        if self.orders.values().any(|it| it.order.keeps_out()) {
            let configs = present_configs(&self.members);
            for group in configs.iter().flat_map(|(_, config)| &config.groups) {
                let logged = group.identity.and_then(|it| self.orders.get(&it));
                if let Some(order) = logged.map(|it| it.order).filter(|it| it.keeps_out()) {
                    let order = (order.status.unwrap_or(Status::Up), OrderKind::of(order));
                    let worst = ordered.entry(group.id).or_insert(order);
                    *worst = order.max(*worst);
                }
            }
        }
        ordered.into_iter()
    }

    fn fences(&self, entries: &Entries) -> Vec<Index> {
        let of_groups = self.groups.values().filter_map(|group| group.unusable);
        let of_groups = of_groups.filter(|unusable| !unusable.passed);
        let mut fences: BTreeSet<Index> = of_groups.map(|unusable| unusable.since).collect();
        fences.extend(self.expiration_fence);
        for removal in entries.removals() {
            if fences.len() >= MAX_FENCES && !fences.contains(&removal) {
                break;
            }
            fences.insert(removal);
        }
        fences.into_iter().take(MAX_FENCES).collect()
    }

    /// Sets each setting to the value that a majority of the voters has configured. Without a
    /// majority, a setting keeps its value. If it has no value yet, the longest `expiration`, the
    /// lowest size limit and `"refuse"` are chosen.
    fn update_settings(&mut self, index: Index) {
        let (members, before) = (&self.members, self.settings);
        let values =
            |value: fn(&MemberConfig) -> u64| Values::of(members, |config| Some(value(config)));
        let expiration = values(|config| config.expiration_ms);
        let max_entries = values(|config| config.max_entries);
        let full = Values::of(members, |config| Some(config.full));
        self.settings = Settings {
            expiration_ms: expiration
                .majority()
                .or(before.expiration_ms)
                .or(expiration.largest),
            max_entries: max_entries
                .majority()
                .or(before.max_entries)
                .or(max_entries.smallest),
            full: full.majority().or(before.full).or(full.smallest),
        };
        let of_services = self.agreed_service_expirations(before.expiration_ms);
        let has_changed = before.expiration_ms != self.settings.expiration_ms
            || of_services != self.service_expirations;
        self.service_expirations = of_services;
        if before.expiration_ms.is_some() && has_changed {
            self.expiration_fence = Some(index);
        }
    }

    /// Returns the agreed `expiration` of each service, omitting services that use the top-level
    /// value. `default_before` is the previous top-level `expiration`.
    ///
    /// A service gets the value that a majority of the voters has configured. Without a majority,
    /// it keeps its previous value. If it has none, it gets the longest configured value.
    fn agreed_service_expirations(&self, default_before: Option<u64>) -> ServiceExpirations {
        let configs = self.members.values().filter_map(|it| it.config.as_deref());
        let stated = configs.flat_map(|it| it.service_expirations.keys());
        let services = BTreeSet::from_iter(stated.chain(self.service_expirations.keys()));
        let agreed = services.into_iter().filter_map(|service| {
            let values = Values::of(&self.members, |config| {
                Some(
                    *config
                        .service_expirations
                        .get(service)
                        .unwrap_or(&config.expiration_ms),
                )
            });
            let before = self
                .service_expirations
                .get(service)
                .copied()
                .or(default_before);
            let ms = values.majority().or(before).or(values.largest)?;
            (Some(ms) != self.settings.expiration_ms).then_some((*service, ms))
        });
        Arc::new(agreed.collect())
    }

    fn update_groups(&mut self, index: Index, entries: &Entries) {
        let configs = present_configs(&self.members);
        let configured: BTreeSet<StickId> = configs
            .iter()
            .flat_map(|(_, config)| config.groups.iter().map(|group| group.id))
            .collect();
        // Leave the groups unchanged while no member is present. Otherwise all groups would look
        // removed.
        if !configs.is_empty() {
            let mut all = configured.clone();
            all.extend(entries.groups());
            all.extend(self.groups.keys());
            // For a discovered group, use only the configurations of registered nodes. A dead node
            // lacks all servers discovered after its death, and would keep new clients away from
            // them.
            let found = self.members.values().flat_map(|it| it.discovered.iter());
            let discovered: BTreeSet<StickId> = found.map(|it| it.group).collect();
            let mut running = configs.clone();
            running.retain(|(node, _)| self.members[node].is_registered);
            let ordered: BTreeMap<_, _> = self.ordered().collect();
            let mut checked: BTreeMap<StickId, &HealthStatus> = BTreeMap::new();
            for health in &self.health_statuses {
                let worst = checked.entry(health.group).or_insert(health);
                if health.status >= worst.status {
                    *worst = health;
                }
            }
            for id in all {
                let is_running = |(_, config): &(_, Arc<MemberConfig>)| config.group(id).is_some();
                let by_running = discovered.contains(&id) && running.iter().any(is_running);
                let configs = if by_running { &running } else { &configs };
                let agreed = self.agreed_group(
                    id,
                    configs,
                    ordered.get(&id).copied(),
                    checked.get(&id).copied(),
                );
                let group = self.groups.entry(id).or_insert_with(|| Group {
                    agreed: agreed.clone(),
                    unusable: None,
                    disabled_at: Index(0),
                });
                group.unusable = match (agreed.status.is_usable(), group.unusable) {
                    (true, _) => None,
                    (false, Some(unusable)) => Some(unusable),
                    (false, None) => Some(Unusable {
                        since: index,
                        passed: false,
                    }),
                };
                group.agreed = agreed;
            }
        }
        self.groups.retain(|&id, group| {
            let is_fenced = group.unusable.is_some_and(|unusable| !unusable.passed);
            configs.is_empty() || configured.contains(&id) || is_fenced || entries.of_group(id) > 0
        });
    }

    /// Computes a group's agreed state. Its status is the most severe one from the members'
    /// `configs`, a drain or disable `order`, and the health checks. A group that only some members
    /// have is at least Draining, and a group that no member has is Disabled.
    fn agreed_group(
        &self,
        id: StickId,
        configs: &[(NodeId, Arc<MemberConfig>)],
        order: Option<(Status, OrderKind)>,
        by_checks: Option<&HealthStatus>,
    ) -> AgreedGroup {
        let (mut by_members, mut by): (_, Vec<NodeId>) = (Status::Up, Vec::new());
        let mut lacking = Vec::new();
        for (node, config) in configs {
            let Some(group) = config.group(id) else {
                lacking.push(*node);
                continue;
            };
            if group.status > by_members {
                (by_members, by) = (group.status, Vec::new());
            }
            if group.status == by_members {
                by.push(*node);
            }
        }
        let weight = Values::of(&self.members, |config| Some(config.group(id)?.weight));
        let backup = Values::of(&self.members, |config| Some(config.group(id)?.backup));
        let before = self.groups.get(&id).map(|group| &group.agreed);
        let (by_order, kind) = order.unwrap_or((Status::Up, OrderKind::Plain));
        let (status, reason) = if lacking.len() == configs.len() {
            let reason = "gone: no node has it in its file".to_owned();
            (Status::Disabled, reason)
        } else {
            let by_lack = match lacking.is_empty() {
                true => Status::Up,
                false => Status::Draining,
            };
            let checks = by_checks.map_or(Status::Up, |health| health.status);
            let status = by_members.max(by_order).max(by_lack).max(checks);
            let reason = match status {
                Status::Up => String::new(),
                _ if checks == status => by_checks.map_or_else(String::new, |v| v.reason.clone()),
                _ if by_order == status && kind == OrderKind::Hold => HOLD_REASON.to_owned(),
                _ if by_order == status => {
                    override_reason(status, kind == OrderKind::Kept).to_owned()
                }
                _ if by_members == status => format!("{status} on {}", format_nodes(&by)),
                _ => format!("missing from the file of {}", format_nodes(&lacking)),
            };
            (status, reason)
        };
        AgreedGroup {
            status,
            takes_new: status == Status::Up && lacking.is_empty(),
            weight: weight
                .majority()
                .or(weight.smallest)
                .or(before.map(|before| before.weight))
                .unwrap_or(0),
            backup: backup.majority().unwrap_or(false),
            reason,
        }
    }
}

/// Returns the configurations of the members that have not been declared absent. Only these decide
/// the statuses of groups.
fn present_configs(members: &BTreeMap<NodeId, Member>) -> Vec<(NodeId, Arc<MemberConfig>)> {
    let present = members.iter().filter(|(_, member)| member.present);
    let configs = present.filter_map(|(&node, member)| Some((node, member.config.clone()?)));
    configs.collect()
}

/// Formats a list of nodes for a message: the first three nodes, followed by "and N more".
fn format_nodes(nodes: &[NodeId]) -> String {
    const MOST: usize = 3;
    let names: Vec<String> = nodes.iter().take(MOST).map(NodeId::to_string).collect();
    match nodes.len().saturating_sub(MOST) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// A tally of the values that the members have configured for one setting. Members that were
/// declared absent are left out.
struct Values<T> {
    /// The number of voters that have configured each value.
    by_voters: BTreeMap<T, usize>,
    smallest: Option<T>,
    largest: Option<T>,
    /// The total number of voters in the cluster, not counting witnesses.
    voters: usize,
}

impl<T: Ord + Copy> Values<T> {
    fn of(
        members: &BTreeMap<NodeId, Member>,
        value: impl Fn(&MemberConfig) -> Option<T>,
    ) -> Values<T> {
        let mut values = Values {
            by_voters: BTreeMap::new(),
            smallest: None,
            largest: None,
            voters: members
                .values()
                .filter(|it| it.voter && !it.is_witness)
                .count(),
        };
        for member in members.values().filter(|member| member.present) {
            let Some(value) = member.config.as_deref().and_then(&value) else {
                continue;
            };
            values.smallest = Some(values.smallest.map_or(value, |least: T| least.min(value)));
            values.largest = Some(values.largest.map_or(value, |most: T| most.max(value)));
            if member.voter {
                *values.by_voters.entry(value).or_default() += 1;
            }
        }
        values
    }

    /// Returns the value that more than half of all voters have configured, if there is one.
    fn majority(&self) -> Option<T> {
        let mut values = self.by_voters.iter();
        let majority = values.find(|&(_, &voters)| voters * 2 > self.voters);
        majority.map(|(&value, _)| value)
    }
}
