//! One group of the running configuration: its status, its share of new clients, and its targets.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::standing_order::OrderCell;
use super::state::StateCell;
use super::{
    FirstCheck, GroupCounters, HOLD_REASON, Machine, SharedStatus, StandingOrder, Status, StickId,
    Target, Targets, override_reason,
};
use crate::config::{BackupRank, GroupId, GroupSettings, ServiceId};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// The number of parts into which one unit of weight is divided, so that a slow start can raise a
/// weight gradually. It is a power of two, so that scaling changes no comparison of weights, even
/// in floating point.
pub(crate) const PARTS: u64 = 1024;

/// A group with its settings, targets and status. Each reload builds a new `Group`.
#[derive(Debug)]
pub struct Group {
    /// The group's id: the `N` of `[groups.N]`, or a hash if the file gives the group no number.
    pub id: GroupId,
    /// The group's counts and other state that outlive a reload.
    pub counters: Arc<GroupCounters>,
    /// The status that the health checks give the group.
    pub health: Arc<SharedStatus>,
    /// The group's drain or disable order. A reload builds a new cell from the saved order, so a
    /// refused reload cannot change the running group.
    order: Arc<OrderCell>,
    /// Whether `tcpffee enable` overrides `drain` or `disabled` in the file. A reload ends that.
    is_enabled: Arc<StateCell>,
    /// The group's id in the stick table. It stays the same when the group is renumbered.
    pub(crate) stick_id: StickId,
    /// The group's settings in this node's file. A cluster may override two of them, so use
    /// [`Group::share`] for the weight in force, and [`Group::is_backup`].
    pub(crate) settings: Arc<GroupSettings>,
    /// The id of the group's service, copied from `settings`.
    pub(crate) service: ServiceId,
    pub(crate) configured: Status,
    pub(crate) targets: Arc<Targets>,
}

impl Group {
    /// Builds a group from its settings, its targets, and the state that outlives reloads.
    pub(crate) fn new(
        config: &Arc<GroupSettings>,
        targets: Arc<Targets>,
        counters: Arc<GroupCounters>,
        health: Arc<SharedStatus>,
    ) -> Group {
        health.set_targets(Arc::clone(&targets));
        Group {
            id: config.id,
            stick_id: counters.stick_id.unwrap_or(StickId::same_as(config.id)),
            order: Arc::default(),
            is_enabled: Arc::default(),
            counters,
            health,
            settings: Arc::clone(config),
            service: config.service.id,
            configured: Status::configured_by(config),
            targets,
        }
    }

    /// Gives a newly built group its saved order.
    pub(crate) fn with_order(self, order: StandingOrder) -> Group {
        Group {
            order: Arc::new(OrderCell::new(order)),
            ..self
        }
    }

    /// Makes this group and `before`, the same group in an earlier generation, share their orders.
    pub(super) fn share_orders_of(&mut self, before: &Group) {
        self.order = Arc::clone(&before.order);
        self.is_enabled = Arc::clone(&before.is_enabled);
    }

    /// Returns the status in force: the most severe of [`Group::intended_status`], the health
    /// checks' status, and the status that the cluster has agreed on.
    pub fn status(&self) -> Status {
        self.state().status
    }

    /// Returns whether the last run of each of the group's health checks has passed on this node.
    pub(crate) fn passes_here(&self) -> bool {
        self.health.first_check() == FirstCheck::Passed && self.health.failed_checks().is_none()
    }

    /// Returns whether this process has connected a client to the group while its checks passed.
    pub(crate) fn has_served(&self) -> bool {
        self.counters.has_served.load(Ordering::Relaxed)
    }

    pub(crate) fn note_served(&self) {
        if !self.has_served() && self.passes_here() {
            self.counters.has_served.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the time since which neither health checks nor a client's connect have reached the
    /// server's host. Returns `None` if the host responds, or if the group passes its checks.
    pub(crate) fn unreachable_since(&self) -> Option<Millis> {
        let since = self.health.unreachable_since();
        let since = since.filter(|_| self.state().may_be_dead)?;
        Some(since.max(self.counters.reached_at()))
    }

    /// Returns the more severe of the configured status and that of the group's order. As an
    /// exception, `tcpffee enable` overrides the configuration.
    /// The current state of the health checks is ignored.
    pub fn intended_status(&self) -> Status {
        self.state().intended
    }

    pub(crate) fn order(&self) -> StandingOrder {
        self.order.get()
    }

    pub(crate) fn set_order(&self, order: StandingOrder) {
        self.order.set(order);
    }

    /// Returns whether `tcpffee enable` overrides `drain` or `disabled` in the file.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.get() != 0
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.set(is_enabled.into());
    }

    /// Returns the status of the group's order, or Up while `tcpffee enable` overrides the file.
    pub(crate) fn ordered_status(&self) -> Option<Status> {
        let enabled = self.is_enabled().then_some(Status::Up);
        self.order().status.or(enabled)
    }

    /// Sets the result of [`Group::ordered_status`]. The rest of the group's order stays.
    pub(crate) fn set_ordered_status(&self, ordered: Option<Status>) {
        self.set_order(StandingOrder {
            status: ordered.filter(|it| *it != Status::Up),
            ..self.order()
        });
        self.set_enabled(ordered == Some(Status::Up));
    }

    /// Returns the group's weight for new clients: the weight that the cluster has agreed on, or
    /// else the configured weight.
    pub fn share(&self) -> u32 {
        let agreed = self.counters.cluster_weight();
        agreed.map_or(self.settings.weight, |(weight, _)| weight)
    }

    /// Returns the group's weight at the time `now`, multiplied by `PARTS` (1024). During a slow
    /// start the result is reduced, but not below a hundredth of the full value.
    pub fn parts(&self, now: Millis) -> u64 {
        let whole = u64::from(self.share()) * PARTS;
        let Some((left, rising)) = self.slow_start_left(now).zip(self.settings.slow_start) else {
            return whole;
        };
        let (left, over) = (left.as_millis(), rising.as_millis().max(1));
        let part = u128::from(whole) * over.saturating_sub(left) / over;
        u64::try_from(part).unwrap_or(whole).max(whole / 100)
    }

    /// Returns whether the group is in its slow start, or has not caught up with the other groups since.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.settings.slow_start.is_some() && self.counters.up_since().is_some()
    }

    /// Returns the time left in the group's slow start, or `None` if the group has its full weight.
    pub fn slow_start_left(&self, now: Millis) -> Option<Duration> {
        let since = self.counters.up_since()?;
        let left = self.settings.slow_start?.checked_sub(now.since(since))?;
        (!left.is_zero()).then_some(left)
    }

    /// Returns whether the group is a backup, which takes new clients only if no main group is
    /// left. The value that the cluster has agreed on overrides the configured value.
    pub fn is_backup(&self) -> bool {
        let agreed = self.counters.cluster_weight();
        agreed.map_or(self.settings.backup.is_backup(), |(_, backup)| backup)
    }

    /// Returns the group's `backup` number: 0 for a main group, and otherwise its rank among the
    /// backups, of which the lowest is used first. The value that the cluster has agreed on
    /// overrides the configured value.
    pub(crate) fn backup_rank(&self) -> BackupRank {
        match self.counters.cluster_weight() {
            Some((_, is_backup)) => self.counters.cluster_backup_rank().with_backup(is_backup),
            None => self
                .settings
                .backup
                .with_backup(self.settings.backup.is_backup()),
        }
    }

    /// Returns the status that the configuration file alone gives the group.
    pub fn configured(&self) -> Status {
        self.configured
    }

    /// Returns the reasons for the group's status as text, which is empty while the group is Up.
    pub fn reason(&self) -> String {
        let (health, health_reason) = self.health.with_reason();
        let ordered = self.ordered_status();
        let (cluster, cluster_reason) = self.counters.cluster_status.with_reason();
        let status = self.intended_status().max(health).max(cluster);
        if status == Status::Up {
            return String::new();
        }
        let mut reasons = Vec::new();
        if self.configured == status && ordered != Some(Status::Up) {
            reasons.push(match self.configured {
                Status::Disabled => "disabled = true",
                Status::Draining | Status::Up => "drain = true",
            });
        }
        if ordered == Some(status) && self.state().is_held {
            reasons.push(HOLD_REASON);
        } else if ordered == Some(status) {
            reasons.push(override_reason(status, self.order().kept == ordered));
        }
        if health == status {
            reasons.push(&*health_reason);
        }
        // Use the cluster's reason only if this node has no reason of its own, because the
        // cluster's reason would repeat this node's reasons.
        if reasons.is_empty() {
            return crate::util::node_hosts::with_hosts(cluster_reason.to_string());
        }
        reasons.join("; ")
    }

    /// Returns the group's name for log lines, such as `group 1 (birch)` or `group mail/birch`.
    pub fn title(&self) -> String {
        format!("group {}", self.label())
    }

    /// Returns the group's number and name, such as `1 (birch)`. Returns only the full name if the
    /// file gives the group no number.
    pub(crate) fn label(&self) -> String {
        match self.settings.full_name() {
            Some(name) if self.settings.is_numbered() => format!("{} ({name})", self.id),
            Some(name) => name,
            None => self.id.to_string(),
        }
    }

    /// Returns whether the group has a usable target for the listening port `port`. Returns `false`
    /// if the port is not in the portmap, the target's name is not resolved, or the target is this
    /// proxy itself.
    pub fn serves(&self, port: Port) -> bool {
        self.targets.like(port).is_some_and(Target::has_endpoint)
    }

    /// Returns why [`Group::serves`] is false for `port`, worded to follow "the group", such as
    /// "has no target for the port".
    pub(crate) fn why_unserved(&self, port: Port) -> String {
        match self.targets.like(port) {
            None => "has no target for the port".to_owned(),
            Some(target) if target.is_own_listener() => {
                "has this proxy itself as its target".to_owned()
            }
            Some(target) => format!(
                "has the target {}, whose name does not resolve",
                target.configured
            ),
        }
    }

    /// Returns why `clients` or the ports keep some new clients of `group` away from this group.
    pub(crate) fn why_no_substitute_for(&self, group: &Group) -> Option<&'static str> {
        self.reservation_against(group)
            .or_else(|| (!self.targets.covers(&group.targets)).then_some("it lacks some ports"))
    }

    /// Returns why the setting `clients` keeps some new clients of `group` away from this group.
    pub(crate) fn reservation_against(&self, group: &Group) -> Option<&'static str> {
        let (own, group) = (&self.settings, &group.settings);
        if own.is_reserved() {
            let lists_all = group.clients.iter().all(|it| own.clients.contains(it));
            (!group.is_reserved() || !lists_all)
                .then_some("`clients` reserves it for other clients")
        } else {
            (group.is_reserved() && group.service.strict_clients)
                .then_some("strict_clients keeps the clients away from it")
        }
    }

    /// Returns whether any target of the group has the host name `name`, or currently uses one of
    /// the `addresses`.
    pub(crate) fn is_at(&self, name: &str, addresses: &[IpAddr]) -> bool {
        Machine::of([self]).overlaps(&Machine::new(name, addresses))
    }
}
