//! The test of `tcpffee drain --unless-last`, which drains groups only if other groups can take their
//! new clients.
//!
//! The test and the drain are one action, and the supervisor carries out one action at a time. So two
//! such commands on one node cannot each count on the group that the other one drains.

use std::collections::{BTreeSet, HashSet};

use super::Supervisor;
use super::orders::Report;
use super::receivers::Receivers;
use crate::config::KeyType;
use crate::groups::{Group, Groups, Status, StickId};
use crate::proxy::generation::Generation;
use crate::stick_table::failed_connect_allows_backup;
use crate::util::clock::Millis;
use crate::util::joined;

impl Supervisor {
    /// Returns the reply that refuses the command if no other group could take the new clients of
    /// one of the `drained` groups.
    pub(super) fn refusal_of_last(
        &self,
        generation: &Generation,
        drained: &[&Group],
    ) -> Option<Report> {
        // A group that is not Up has no new clients to lose, so a repeated command succeeds.
        let serving = Vec::from_iter(
            drained
                .iter()
                .copied()
                .filter(|it| it.status() == Status::Up),
        );
        let services = serving.iter().map(|it| it.service).collect();
        let substitutes = Substitutes {
            groups: &generation.groups,
            drained: drained.iter().map(|it| it.stick_id).collect(),
            receivers: Receivers::probe(
                generation,
                &self.health.view(),
                &services,
                self.clock.now(),
            ),
            key_type: self.environment.key_type,
            now: self.clock.now(),
        };
        substitutes.refusal(&serving)
    }
}

/// Decides which groups can take the new clients of the groups that the command drains.
struct Substitutes<'g> {
    groups: &'g Groups,
    drained: HashSet<StickId>,
    receivers: Receivers,
    key_type: KeyType,
    now: Millis,
}

impl Substitutes<'_> {
    /// Returns the reply that refuses the command if one of the `serving` groups has no substitute. The
    /// reply explains one such group in each service.
    fn refusal(&self, serving: &[&Group]) -> Option<Report> {
        let (mut services, mut lines) = (BTreeSet::new(), Vec::new());
        for group in serving {
            let service = &group.settings.service;
            let is_only_service = self.groups.iter().all(|it| it.service == group.service);
            let service = if is_only_service && service.name.is_none() {
                "the service".to_owned()
            } else {
                service.title()
            };
            if services.contains(&service) {
                continue;
            }
            let others = self.groups.of_service(group.service);
            let obstacles = others.filter(|it| it.id != group.id).map(|other| {
                let why = self.obstacle(other, group)?;
                Some(format!("  {} does not count: {why}", other.title()))
            });
            let Some(obstacles) = obstacles.collect::<Option<Vec<_>>>() else {
                continue;
            };
            let rank = if obstacles.is_empty() { "only" } else { "last" };
            lines.push(format!(
                "{} is the {rank} group of {service}",
                group.title()
            ));
            lines.extend(obstacles);
            services.insert(service);
        }
        (!services.is_empty()).then(|| Report {
            text: format!(
                "nothing has changed, because new clients of {} could be left without a server",
                joined(services)
            ),
            lines,
        })
    }

    /// Returns why `other` cannot take the new clients of `group`, or `None` if it can.
    fn obstacle(&self, other: &Group, group: &Group) -> Option<String> {
        let why = if other.status() != Status::Up {
            return Some(format!("it is {}: {}", other.status(), other.reason()));
        } else if self.drained.contains(&other.stick_id) {
            "this command would drain it too"
        } else if let Some(why) = other.why_no_substitute_for(group) {
            why
        } else {
            return self.trouble(other).or_else(|| {
                let first = self.groups.of_service(group.service).find(|it| {
                    it.reservation_against(group).is_none() && self.keeps_clients_from(it, other)
                })?;
                Some(format!("new clients would go to {} first", first.title()))
            });
        };
        Some(why.to_owned())
    }

    /// Returns why a group that is Up may fail its new clients.
    fn trouble(&self, group: &Group) -> Option<String> {
        if group.counters.slots.has_room() {
            self.receivers.doubt(group, self.now)
        } else {
            Some("max_connections is reached".to_owned())
        }
    }

    /// Returns whether new clients would prefer `first` to `second`, and fail there. A main group comes
    /// before a backup, and a group that lists a client comes before one that does not.
    fn keeps_clients_from(&self, first: &Group, second: &Group) -> bool {
        let order = |it: &Group| (!it.settings.is_reserved(), it.backup_rank());
        let key = first.settings.service.client_key(self.key_type);
        let is_passed_over = self.receivers.is_unreachable(first)
            && failed_connect_allows_backup(first, key.is_everybody())
            && first.settings.is_reserved() == second.settings.is_reserved();
        order(first) < order(second)
            && first.status() == Status::Up
            && !self.drained.contains(&first.stick_id)
            && self.trouble(first).is_some()
            && !is_passed_over
    }
}
