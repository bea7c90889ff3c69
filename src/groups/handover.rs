//! Passes the state of the groups from the old process to the new process at an upgrade.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{FirstCheck, Group, Groups, SharedStatus, Status};
use crate::config::TargetAddr;
use crate::groups::StickId;
use crate::util::clock::Millis;

/// The state of one group that is passed to the new process at an upgrade. It omits what the new
/// process can derive from the configuration or the connections.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedGroup {
    stick_id: StickId,
    order: Option<Status>,
    health: (Status, String),
    first_check: FirstCheck,
    cluster: (Status, String),
    draining_since: Option<Millis>,
    up_since: Option<Millis>,
    /// The number of failed connects, keyed by the target's configured address.
    failed_connects: BTreeMap<String, u64>,
    /// Always empty. Releases up to 0.9.0 do not take over without this field.
    #[serde(default)]
    avoided: BTreeMap<String, Vec<IpAddr>>,
    /// For each host name, all of its addresses, beginning with the address in use.
    addresses: BTreeMap<String, Vec<IpAddr>>,
}

impl Groups {
    /// Returns the state of all groups, to send to the new process at an upgrade.
    pub fn hand_over(&self) -> Vec<HandedGroup> {
        self.iter().map(Group::hand_over).collect()
    }

    /// Applies the state received from the old process to the groups that are still configured.
    pub fn take_over(&self, groups: &[HandedGroup]) {
        for handed in groups {
            if let Some(group) = self.by_stick_id(handed.stick_id) {
                group.take_over(handed);
            }
        }
    }
}

impl Group {
    fn hand_over(&self) -> HandedGroup {
        let status = |shared: &SharedStatus| {
            let (status, reason) = shared.with_reason();
            (status, reason.to_string())
        };
        let (mut failed_connects, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        for (_, target) in self.targets.all_used() {
            if let count @ 1.. = target.state.failed_connects() {
                failed_connects.insert(target.configured.to_string(), count);
            }
            if let TargetAddr::Name { host, .. } = &target.configured
                && !addresses.contains_key(host)
                && let Some(name) = target.name()
            {
                addresses.insert(host.clone(), name.order());
            }
        }
        HandedGroup {
            stick_id: self.stick_id,
            order: self.ordered_status(),
            health: status(&self.health),
            first_check: self.health.first_check(),
            cluster: status(&self.counters.cluster_status),
            draining_since: self.counters.draining_since(),
            up_since: self.counters.up_since(),
            failed_connects,
            avoided: BTreeMap::new(),
            addresses,
        }
    }

    fn take_over(&self, handed: &HandedGroup) {
        let counters = &self.counters;
        self.set_ordered_status(handed.order);
        self.health.set(handed.health.0, &handed.health.1);
        self.health.set_first_check(handed.first_check);
        counters
            .cluster_status
            .set(handed.cluster.0, &handed.cluster.1);
        counters.set_times(handed.draining_since, handed.up_since);
        for (text, &count) in &handed.failed_connects {
            self.targets
                .find_by_address_text(text)
                .inspect(|it| it.state.set_failed_connects(count));
        }
        for (_, target) in self.targets.firsts() {
            if let TargetAddr::Name { host, .. } = &target.configured
                && let Some(name) = target.name()
                && let Some(order) = handed.addresses.get(host)
            {
                name.prefer(order);
            }
        }
    }
}
