//! Decides whether a node gives new clients to a group that other nodes lack.

use std::collections::HashMap;

use crate::config::ServiceId;
use crate::groups::{Group, Groups};
use crate::stick_table::replicated::agreed::Agreed;

/// Finds the missing groups of this node that no shared group can stand in for.
pub(crate) struct LastResort<'a> {
    agreed: &'a Agreed,
    groups: &'a Groups,
    /// For each service examined so far, its shared groups that take new clients.
    served: HashMap<ServiceId, Vec<&'a Group>>,
}

impl<'a> LastResort<'a> {
    pub fn new(agreed: &'a Agreed, groups: &'a Groups) -> Self {
        LastResort {
            agreed,
            groups,
            served: HashMap::new(),
        }
    }

    /// Returns whether `group` is out only because other nodes lack it, and no shared group would
    /// take its new clients. A shared group does not count if it is reserved for other clients, or has
    /// only other ports.
    ///
    /// With two proxies, a shared group of a worse backup rank does not count either, because clients
    /// would stay there. With more proxies it counts: their clients usually visit several nodes, and
    /// would alternate between the nodes' own groups.
    pub fn includes(&mut self, group: &Group) -> bool {
        let (agreed, id) = (self.agreed, group.stick_id);
        if agreed.takes_new(id) || !agreed.is_missing(id) || agreed.is_kept_out(id) {
            return false;
        }
        // A group that the log has disabled stays out, for example because of a hold.
        if agreed.is_configured(id) && !agreed.is_usable(id) {
            return false;
        }
        let served = self.served.entry(group.service).or_insert_with(|| {
            let shared = self
                .groups
                .of_service(group.service)
                .filter(|it| agreed.takes_new(it.stick_id));
            shared.collect()
        });
        // `members` includes absent proxies, but no witnesses.
        let accepts_any_rank = agreed.members.len() > 2;
        let stands_in = |shared: &&Group| {
            let clients = &shared.settings.clients;
            let has_port_of = |a: &Group, b: &Group| {
                b.targets
                    .firsts()
                    .any(|(port, _)| a.targets.like(port).is_some())
            };
            (*clients == group.settings.clients
                || (clients.is_empty() && !group.settings.service.strict_clients))
                && (accepts_any_rank || shared.backup_rank() <= group.backup_rank())
                && (has_port_of(shared, group) || has_port_of(group, shared))
        };
        !served.iter().any(stands_in) && !mutated!(UsesOnlySharedGroups)
    }
}
