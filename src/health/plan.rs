//! Derives from a configuration which checks run against which targets.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::config::{
    GroupId, GroupSettings, HealthCheck, PlannedTarget, ProcessSettings, Protocol, ServiceId,
    ServiceSettings, UdpHeader, checked_targets,
};
use crate::groups::own_listeners::OwnListeners;
use crate::groups::{SharedStatus, StickId};
use crate::net::bind_source::SourceAddresses;

use super::check_id::CheckId;
use super::checks::ClusterIds;

/// The health checks and their targets that one configuration calls for.
#[derive(Debug)]
pub struct Plan {
    pub(super) groups: BTreeMap<GroupId, PlannedGroup>,
    pub(super) connect: ConnectOptions,
    pub(super) cluster_ids: ClusterIds,
}

/// The source addresses that checks connect from, and the addresses that they must not connect to.
#[derive(Clone, Debug)]
pub(super) struct ConnectOptions {
    /// This process's own TCP listeners. They are never checked, because the process would be
    /// checking itself.
    pub own_listeners: Arc<OwnListeners>,
    /// This process's own UDP listeners. They are never checked, because the process would be
    /// checking itself.
    pub own_udp_listeners: Arc<OwnListeners>,
    /// The source addresses of each group's checks.
    sources: HashMap<GroupId, Arc<SourceAddresses>>,
}

impl ConnectOptions {
    pub fn sources_of(&self, group: GroupId) -> Arc<SourceAddresses> {
        self.sources.get(&group).cloned().unwrap_or_default()
    }
}

/// The health checks that a configuration gives one group.
#[derive(Debug)]
pub(super) struct PlannedGroup {
    /// The group's id in the stick table. It stays the same when a reload renumbers the group.
    pub stick_id: StickId,
    /// The status that the checks give the group, shared with the proxy.
    pub status: Arc<SharedStatus>,
    pub is_discovered: bool,
    /// Whether the group was created by `discover`, and DNS no longer returns its address. If so,
    /// the group is drained as if a check had failed.
    pub has_left: bool,
    /// The group's number or name, as shown in messages.
    pub handle: String,
    /// The group's checks without duplicates: first the configured checks in file order, then any
    /// check that is added automatically.
    pub checks: Vec<PlannedCheck>,
}

/// One health check of a group, with the targets that it runs against.
#[derive(Debug)]
pub(super) struct PlannedCheck {
    pub id: CheckId,
    pub service: ServiceId,
    pub definition: Arc<HealthCheck>,
    /// Whether a UDP check puts the PROXY protocol header before every datagram, not only the
    /// first.
    pub repeats_header: bool,
    /// The addresses that the check runs against, without duplicates.
    pub targets: Vec<PlannedTarget>,
}

impl Plan {
    /// Sets the id that each group has in a standalone node's stick table. `stick_ids` lists only
    /// the groups for which that id differs from the configured id. After a reload or restart, the
    /// previous state of a check is found by this id.
    #[must_use]
    pub(crate) fn with_stick_ids(mut self, stick_ids: &HashMap<GroupId, StickId>) -> Plan {
        for (id, group) in &mut self.groups {
            group.stick_id = stick_ids.get(id).copied().unwrap_or(StickId::same_as(*id));
        }
        self
    }

    /// Sets the ids that identify the groups in the cluster's health-check votes: their ids in the
    /// cluster's stick table. `cluster_ids` lists only the groups for which that id differs from
    /// the configured id.
    pub(crate) fn with_cluster_ids(self, cluster_ids: HashMap<GroupId, StickId>) -> Plan {
        Plan {
            cluster_ids: ClusterIds(cluster_ids),
            ..self
        }
    }

    /// Returns the shared status that a group's checks set. It follows the checks' results while
    /// the plan is in force.
    pub fn status(&self, group: GroupId) -> Arc<SharedStatus> {
        match self.groups.get(&group) {
            Some(planned) => Arc::clone(&planned.status),
            None => Arc::new(SharedStatus::up()),
        }
    }

    /// Returns the number of pairs of a check and a target, over all groups.
    pub fn target_count(&self) -> usize {
        let checks = self.groups.values().flat_map(|group| &group.checks);
        checks.map(|check| check.targets.len()).sum()
    }
}

impl From<&ProcessSettings> for Plan {
    fn from(config: &ProcessSettings) -> Plan {
        let sources =
            |it: &Arc<ServiceSettings>| (it.id, Arc::new(SourceAddresses::new(config, it)));
        let sources: HashMap<_, _> = config.services.iter().map(sources).collect();
        let groups = config.groups.iter();
        let of_groups = groups
            .clone()
            .filter_map(|it| Some((it.id, Arc::clone(sources.get(&it.service.id)?))));
        Plan {
            groups: groups.map(|group| (group.id, planned(group))).collect(),
            cluster_ids: ClusterIds::default(),
            connect: ConnectOptions {
                own_listeners: Arc::new(OwnListeners::new(config, Protocol::Tcp)),
                own_udp_listeners: Arc::new(OwnListeners::new(config, Protocol::Udp)),
                sources: of_groups.collect(),
            },
        }
    }
}

fn planned(group: &GroupSettings) -> PlannedGroup {
    let mut checks: Vec<PlannedCheck> = Vec::new();
    for definition in group.healthchecks.iter().chain(&group.watch_check()) {
        let id = CheckId::of(definition);
        if checks.iter().any(|check| check.id == id) {
            log::debug!("{}: ignoring a duplicate health check", group.path());
            continue;
        }
        checks.push(PlannedCheck {
            id,
            service: group.service.id,
            definition: Arc::new(definition.clone()),
            repeats_header: group.udp_header == Some(UdpHeader::Every),
            targets: checked_targets(group, definition),
        });
    }
    PlannedGroup {
        stick_id: StickId::same_as(group.id),
        handle: group.handle(),
        is_discovered: group.discovered_ip().is_some(),
        has_left: group.has_left(),
        status: Arc::new(SharedStatus::up()),
        checks,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::valid;

    /// Returns the checked addresses of group 1's first check under this configuration, each with
    /// the number of configured targets that it covers.
    fn planned_targets(ports: &str, portmap: &str, check: &str) -> Vec<(String, usize)> {
        let text = format!(
            "ports = {ports}\nexpiration = 10\n[groups.1]\nportmap = {portmap}\n\
             [[groups.1.healthchecks]]\n{check}\n"
        );
        let plan = Plan::from(&valid(&text));
        let targets = plan.groups[&GroupId(1)].checks[0].targets.iter();
        targets
            .map(|target| {
                (target.target.to_string(), {
                    let served = target
                        .serves
                        .iter()
                        .flat_map(|it| (it.first..=it.last).map(|port| it.at(port).to_string()));
                    BTreeSet::from_iter(served).len()
                })
            })
            .collect()
    }

    /// A port range is not checked if its host also has individually listed ports, because ports
    /// such as the passive ports of an FTP server are open only during transfers.
    #[test]
    fn single_ports_stand_for_the_ranges_of_their_host() {
        let at = |port: u16, serves| (format!("192.0.2.1:{port}"), serves);
        let host = "\"192.0.2.1\"";
        assert_eq!(
            planned_targets("[21, \"30000-30099\", 990]", host, ""),
            [at(21, 101), at(990, 1)]
        );
        assert_eq!(
            planned_targets("[21, \"30000-30099\"]", host, "port = 8080"),
            [at(8080, 101)]
        );
        // Individually listed ports are all checked. If there are no such ports, every port of a
        // range is checked.
        assert_eq!(
            planned_targets("[21, 5280, 5281, 5282]", host, ""),
            [21, 5280, 5281, 5282].map(|port| at(port, 1))
        );
        assert_eq!(planned_targets("[\"30000-30099\"]", host, "").len(), 100);
        // Ten consecutive ports that are listed individually are not treated as a range. A short
        // range right after an individual port is still treated as a range.
        let ten: Vec<u16> = (5280..5290).collect();
        assert_eq!(planned_targets(&format!("{ten:?}"), host, "").len(), 10);
        assert_eq!(planned_targets("[21, \"22-24\"]", host, ""), [at(21, 4)]);
    }

    #[test]
    fn a_check_asks_the_targets_of_its_protocol_and_stands_for_all() {
        let both = "[80]\nudp_ports = [5060, '10000-10009']";
        let only_udp = "[]\nudp_ports = [5060, '10000-10009']";
        for (ports, check, port, serves) in [
            (both, "", 80, 12),
            (both, "protocol = 'udp'", 5060, 12),
            (only_udp, "", 5060, 11),
            (only_udp, "port = 8080\nhttp_target = '/'", 8080, 11),
        ] {
            let expected = [(format!("192.0.2.1:{port}"), serves)];
            assert_eq!(planned_targets(ports, "'192.0.2.1'", check), expected);
        }
    }

    #[test]
    fn a_range_at_another_host_is_checked_there() {
        let table: Vec<String> = (0..10)
            .map(|port| format!("{} = \"192.0.2.2:{}\"", 30_000 + port, 7_000 + port % 5))
            .collect();
        let portmap = format!("{{ 21 = \"192.0.2.1:2121\", {} }}", table.join(", "));
        let targets = planned_targets("[21, \"30000-30009\"]", &portmap, "");
        assert_eq!(targets.len(), 6, "{targets:?}");
        assert_eq!(targets[0], ("192.0.2.1:2121".to_owned(), 1));
        assert_eq!(targets[5], ("192.0.2.2:7004".to_owned(), 1));
    }

    #[test]
    fn each_distinct_target_is_planned_once() {
        let config = valid(
            "ports = [1000, 1001, 1002]\nexpiration = 10\n[groups.1.portmap]\n\
             1000 = \"192.0.2.1:80\"\n1001 = \"192.0.2.1:80\"\n1002 = \"server.test:81\"\n\
             [[groups.1.healthchecks]]\n[[groups.1.healthchecks]]\nport = 99\n\
             [[groups.1.healthchecks]]\n",
        );
        let plan = Plan::from(&config);
        let checks = plan.groups[&GroupId(1)].checks.iter();
        let targets = checks.flat_map(|check| &check.targets);
        let targets: Vec<String> = targets.map(|target| target.target.to_string()).collect();
        // The third check is identical to the first, so it adds no targets.
        assert_eq!(
            targets,
            [
                "192.0.2.1:80",
                "server.test:81",
                "192.0.2.1:99",
                "server.test:99"
            ]
        );
        assert_eq!(plan.target_count(), 4);
    }
}
