//! Stores which servers each group stands for: the group's number and hashes of its name and
//! targets (its label), the address in use for each host name, and the addresses that nodes have
//! discovered. The state machine mostly just stores these values; each node applies them to its own
//! groups.

use std::net::IpAddr;
use std::sync::Arc;

use tcpffee_raft::ids::Index;

use super::agreement::Agreement;
use super::{Now, Sender, TableState};
use crate::groups::StickId;
use crate::groups::saved_groups::Label;
use crate::stick_table::replicated::agreed::MAX_NAMES;
use crate::stick_table::replicated::ops::{Discovered, GroupName, Logged, Outcome};

/// The maximum number of stored host name addresses. Beyond this number, the address that was set
/// longest ago is dropped, because its host name has most likely left the configuration.
pub(in super::super) const MAX_ADDRESSES: usize = 2 * MAX_NAMES;

impl TableState {
    pub(super) fn set_labels(
        &mut self,
        now: Now,
        sender: Sender,
        labels: Vec<(StickId, Label)>,
    ) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        let (agreement, at) = (&mut self.agreement, now.index);
        for (id, value) in labels {
            if agreement.has_group(id) {
                Arc::make_mut(&mut agreement.labels).insert(id, Logged { value, at });
            }
        }
        self.publish();
        Outcome::Done
    }

    pub(super) fn set_discovered(
        &mut self,
        now: Now,
        sender: Sender,
        found: Vec<Discovered>,
    ) -> Outcome {
        let member = self.agreement.members.get_mut(&sender.node);
        let Some(member) = member.filter(|_| sender.is_current) else {
            return Outcome::Stale;
        };
        member.discovered = found.into();
        self.update_agreement(now);
        self.publish();
        Outcome::Done
    }

    pub(super) fn set_address(
        &mut self,
        now: Now,
        sender: Sender,
        (name, value): (GroupName, IpAddr),
        seen: Index,
    ) -> Outcome {
        let agreement = &mut self.agreement;
        let has_changed = agreement
            .addresses
            .get(&name)
            .is_some_and(|it| it.at > seen);
        if has_changed || !sender.is_current || !agreement.has_group(name.group) {
            return Outcome::Stale;
        }
        let (addresses, at) = (Arc::make_mut(&mut agreement.addresses), now.index);
        addresses.insert(name, Logged { value, at });
        if addresses.len() > MAX_ADDRESSES {
            let oldest = addresses.iter().min_by_key(|(_, logged)| logged.at);
            if let Some((&oldest, _)) = oldest {
                addresses.remove(&oldest);
            }
        }
        self.publish();
        Outcome::Done
    }
}

impl Agreement {
    /// Returns whether this group id is still in use, by sticks or in any member's configuration.
    /// Members that were declared absent are included.
    fn has_group(&self, id: StickId) -> bool {
        let mut configs = self.members.values().filter_map(|it| it.config.as_ref());
        self.groups.contains_key(&id) || configs.any(|config| config.group(id).is_some())
    }

    pub(super) fn forget_servers_of_gone_groups(&mut self) {
        if !self.labels.keys().all(|&id| self.has_group(id)) {
            let mut labels = (*self.labels).clone();
            labels.retain(|&id, _| self.has_group(id));
            self.labels = Arc::new(labels);
        }
        if !self.addresses.keys().all(|name| self.has_group(name.group)) {
            let mut addresses = (*self.addresses).clone();
            addresses.retain(|name, _| self.has_group(name.group));
            self.addresses = Arc::new(addresses);
        }
    }
}
