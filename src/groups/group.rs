//! One group in force: its status, its share of new clients, and its targets.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{
    GroupCounters, HOLD_REASON, SharedStatus, Status, StatusOverride, StickId, Target, Targets,
    override_reason,
};
use crate::config::addresses::plain_name;
use crate::config::{
    BackupRank, GroupId, GroupSettings, OnDisabled, ProxyHeader, ServiceId, TargetAddr,
};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// Parts of one unit of weight, for slow starts. A power of two, so that it changes no comparison
/// of weights, not even in floating point.
pub(super) const PARTS: u64 = 1024;

/// One group of one generation.
#[derive(Debug)]
pub struct Group {
    /// As in `[groups.N]`.
    pub id: GroupId,
    /// Its name, if it has one.
    pub name: Option<String>,
    /// Its share of new keys, at least 1. [`Group::share`] is the one that applies.
    pub weight: u32,
    /// Takes new keys only while no other group is Up. [`Group::is_backup`] is the one that
    /// applies.
    pub backup: bool,
    /// How long its share of new keys rises after it has come Up.
    pub slow_start: Option<Duration>,
    /// What happens to open connections when it becomes Disabled.
    pub on_disabled: OnDisabled,
    /// How long connections may stay while it is Draining.
    pub drain_timeout: Option<Duration>,
    /// How long its UDP sessions may be silent; `None`: the global `udp_timeout`.
    pub udp_timeout: Option<Duration>,
    /// The PROXY protocol header at the start of its connections.
    pub send_proxy: Option<ProxyHeader>,
    /// Connections that it may have at once; `None`: no limit.
    pub max_connections: Option<u64>,
    /// Its connections use the clients' addresses as their source.
    pub transparent: bool,
    /// Counts and state that outlive the generation.
    pub counters: Arc<GroupCounters>,
    /// The result of its health checks.
    pub health: Arc<SharedStatus>,
    /// An operator's order; a reload ends it, unless it is a lasting one.
    pub status_override: Arc<StatusOverride>,
    /// Its id in the stick table.
    pub(crate) stick_id: StickId,
    /// All that the file says about it.
    pub(crate) settings: Arc<GroupSettings>,
    /// As in `settings`.
    pub(crate) service: ServiceId,
    pub(crate) configured: Status,
    pub(crate) targets: Arc<Targets>,
}

impl Group {
    /// A group as configured, with its targets by listened port.
    pub(crate) fn configured_by(
        config: &Arc<GroupSettings>,
        targets: Arc<Targets>,
        counters: Arc<GroupCounters>,
        health: Arc<SharedStatus>,
    ) -> Group {
        let configured = match (config.disabled, config.drain) {
            (true, _) => Status::Disabled,
            (false, true) => Status::Draining,
            (false, false) => Status::Up,
        };
        health.set_targets(Arc::clone(&targets));
        Group {
            id: config.id,
            stick_id: counters.stick_id.unwrap_or(StickId::same_as(config.id)),
            name: config.name.clone(),
            weight: config.weight,
            backup: config.backup.is_backup(),
            slow_start: config.slow_start,
            on_disabled: config.on_disabled,
            drain_timeout: config.drain_timeout,
            udp_timeout: config.udp_timeout,
            send_proxy: config.send_proxy,
            max_connections: config.max_connections,
            transparent: config.transparent,
            status_override: Arc::new(counters.lasting_order.get().into()),
            counters,
            health,
            settings: Arc::clone(config),
            service: config.service.id,
            configured,
            targets,
        }
    }

    /// The status that applies: the most severe of the intended one, the health checks' and the
    /// cluster's.
    pub fn status(&self) -> Status {
        self.intended_status()
            .max(self.health.status())
            .max(self.counters.cluster_status.status())
    }

    /// Whether health checks have taken it out.
    pub(crate) fn fails_checks(&self) -> bool {
        self.health.status() != Status::Up
    }

    /// Whether its sessions have to watch their server: it fails its checks, by the votes or by the stick table's
    /// log. A node that misses the votes must not hold clients at a dead server for the whole cluster.
    pub(crate) fn may_be_dead(&self) -> bool {
        self.fails_checks() || self.counters.fails_in_cluster()
    }

    /// [`Status::is_out_by_checks`], as this node sees it.
    pub(crate) fn is_out_by_checks(&self) -> bool {
        Status::is_out_by_checks(self.health.status(), [self.status_without_hold()])
    }

    /// Whether the order in force is a hold: a check with `rise = "manual"` has given it, not an operator.
    pub(crate) fn is_held(&self) -> bool {
        self.counters.has_hold() && self.status_override.get() == self.counters.lasting_order.get()
    }

    /// The status by configuration and operators alone. A hold keeps no client at a dead server.
    pub(crate) fn status_without_hold(&self) -> Status {
        if self.is_held() {
            self.configured
        } else {
            self.intended_status()
        }
    }

    /// If it fails its checks: since when neither they nor a client's connect have reached its host.
    pub(crate) fn unreachable_since(&self) -> Option<Millis> {
        let since = self.health.unreachable_since();
        let since = since.filter(|_| self.may_be_dead())?;
        Some(since.max(self.counters.reached_at()))
    }

    /// The status by configuration and operators, without health checks: the more severe one,
    /// except that `tcpffee enable` overrides the configuration.
    pub fn intended_status(&self) -> Status {
        match self.status_override.get() {
            Some(Status::Up) => Status::Up,
            Some(ordered) => self.configured.max(ordered),
            None => self.configured,
        }
    }

    /// Its share of new keys: the cluster's value, or else the configured one.
    pub fn share(&self) -> u32 {
        let agreed = self.counters.cluster_weight();
        agreed.map_or(self.weight, |(weight, _)| weight)
    }

    /// Its share of new keys at this time, in units of 1/`PARTS`. During a slow start it is
    /// smaller, but at least a hundredth.
    pub fn parts(&self, now: Millis) -> u64 {
        let whole = u64::from(self.share()) * PARTS;
        let Some((left, rising)) = self.slow_start_left(now).zip(self.slow_start) else {
            return whole;
        };
        let (left, over) = (left.as_millis(), rising.as_millis().max(1));
        let part = u128::from(whole) * over.saturating_sub(left) / over;
        u64::try_from(part).unwrap_or(whole).max(whole / 100)
    }

    /// The rest of its slow start; `None`: it has its full share.
    pub fn slow_start_left(&self, now: Millis) -> Option<Duration> {
        let since = self.counters.up_since()?;
        let left = self.slow_start?.checked_sub(now.since(since))?;
        (!left.is_zero()).then_some(left)
    }

    /// Whether it takes new keys only while no other group is Up: by the cluster's value, or else
    /// the configured one.
    pub fn is_backup(&self) -> bool {
        let agreed = self.counters.cluster_weight();
        agreed.map_or(self.backup, |(_, backup)| backup)
    }

    /// The value of `backup` that applies, as [`Group::is_backup`].
    pub(crate) fn backup_rank(&self) -> BackupRank {
        match self.counters.cluster_weight() {
            Some((_, is_backup)) => self.counters.cluster_backup_rank().with_backup(is_backup),
            None => self.settings.backup.with_backup(self.backup),
        }
    }

    /// The status by the configuration alone.
    pub fn configured(&self) -> Status {
        self.configured
    }

    /// The reasons for the status; empty while it is Up.
    pub fn reason(&self) -> String {
        let (health, health_reason) = self.health.with_reason();
        let ordered = self.status_override.get();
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
        if ordered == Some(status) && self.is_held() {
            reasons.push(HOLD_REASON);
        } else if ordered == Some(status) {
            let is_lasting = self.counters.lasting_order.get() == ordered;
            reasons.push(override_reason(status, is_lasting));
        }
        if health == status {
            reasons.push(&*health_reason);
        }
        // The cluster's reason repeats those of its nodes, this one's among them.
        if reasons.is_empty() {
            return crate::util::node_hosts::with_hosts(cluster_reason.to_string());
        }
        reasons.join("; ")
    }

    /// Its name in logs: `group 1 (birch)`, `group mail/birch`.
    pub fn title(&self) -> String {
        format!("group {}", self.label())
    }

    /// `1 (birch)`, or its full name if the file gives it no number.
    pub(crate) fn label(&self) -> String {
        match self.settings.full_name() {
            Some(name) if self.settings.is_numbered() => format!("{} ({name})", self.id),
            Some(name) => name,
            None => self.id.to_string(),
        }
    }

    /// Whether it has a usable target for the listened `port`. It has none if the port is not in
    /// its portmap, the target's name is not resolved, or the target is this proxy itself.
    pub fn serves(&self, port: Port) -> bool {
        self.targets.like(port).is_some_and(Target::has_endpoint)
    }

    /// Why [`Group::serves`] is false, as the rest of a sentence.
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

    /// Whether one of its targets is on the machine with this name or one of these addresses.
    pub(crate) fn is_at(&self, name: &str, addresses: &[IpAddr]) -> bool {
        self.targets.firsts().any(|(_, target)| {
            let has_name = matches!(&target.configured, TargetAddr::Name { host, .. } if plain_name(host) == plain_name(name));
            has_name || target.first(|_| true).is_some_and(|it| addresses.contains(&it.ip().to_canonical()))
        })
    }
}
