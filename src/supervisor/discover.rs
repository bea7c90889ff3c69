//! Keeps the groups of `discover` up to date, without a reload.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ORDER_TIMEOUT, Supervisor, addresses_of, check_plan};
use crate::cluster::Cluster;
use crate::config::ProcessSettings;
use crate::groups::discovery::{Discovery, Server, Sight};
use crate::groups::saved_groups::SavedGroups;
use crate::groups::{Group, Groups};
use crate::net::resolve::Resolver;
use crate::stick_table::replicated::ops::Discovered;
use crate::stick_table::route::StickTable;
use crate::util::clock::Clock;
use crate::util::event_log::EventKind;

/// Gives a starting process its groups: those of the last one, and those of the first answers.
pub(super) fn at_start(
    config: &mut ProcessSettings,
    saved: &SavedGroups,
    names: &Resolver,
) -> Discovery {
    let mut discovery = Discovery::restored(saved.discovered());
    let sight = Sight {
        lookup: &|host| addresses_of(names, host),
        of_others: BTreeMap::new(),
        is_in_use: &|_| true,
        now: Clock::start().now(),
    };
    // Twice, as nothing leaves at the look that finds something new.
    discovery.update(config, &sight);
    discovery.update(config, &sight);
    *config = discovery.expand(config);
    discovery
}

pub(super) fn is_configured(config: &ProcessSettings) -> bool {
    config.services.iter().any(|it| it.discover.is_some())
}

/// The discovered groups, by their addresses.
fn discovered<'g>(groups: &'g Groups) -> BTreeMap<Server, &'g Group> {
    let with_server =
        |group: &'g Group| Some(((group.service, group.settings.discovered_ip()?), group));
    groups.iter().filter_map(with_server).collect()
}

impl Supervisor {
    /// Applies what lookups and other nodes have found since the last call.
    pub(super) fn discover(&mut self) {
        let generation = self.proxy.in_force();
        if is_configured(&generation.config) {
            let mut discovery = self.discovery.clone();
            if self.update_discovery(&mut discovery, &generation.config) {
                let _busy = self.watched.busy(ORDER_TIMEOUT);
                self.change_groups(discovery.expand(&generation.config));
                self.report_discovered(&generation.groups);
            }
            self.discovery = discovery;
        }
        if let Some(cluster) = self.mode.cluster_mut() {
            let generation = self.proxy.in_force();
            let own = discovered(&generation.groups).into_iter();
            let own = own.map(|((service, ip), group)| Discovered {
                service,
                ip,
                group: group.stick_id,
                is_listed: self.discovery.is_listed((service, ip)),
            });
            cluster.state_discovered(own.collect());
        }
    }

    /// Returns whether the groups have changed.
    pub(super) fn update_discovery(
        &self,
        discovery: &mut Discovery,
        config: &ProcessSettings,
    ) -> bool {
        let (generation, cluster) = (self.proxy.in_force(), self.mode.cluster());
        let mut of_others = BTreeMap::new();
        for other in cluster
            .map(Cluster::discovered_by_others)
            .unwrap_or_default()
        {
            if other.is_listed || self.registry.counters_of(other.group).sticks() > 0 {
                *of_others.entry((other.service, other.ip)).or_default() |= other.is_listed;
            }
        }
        let groups = discovered(&generation.groups);
        let knows_sticks = cluster.is_none_or(|it| it.node().is_ready());
        let is_in_use = |server| {
            let counters = groups.get(&server).map(|group| &group.counters);
            counters.is_some_and(|it| !knows_sticks || it.sticks() + it.connections() > 0)
        };
        let sight = Sight {
            lookup: &|host| addresses_of(&self.names, host),
            of_others,
            is_in_use: &is_in_use,
            now: self.clock.now(),
        };
        discovery.update(config, &sight)
    }

    /// Applies the configuration in force with other discovered groups.
    fn change_groups(&mut self, config: ProcessSettings) {
        let shared = self.mode.cluster().map(|it| Arc::clone(it.orders()));
        let mut orders = shared.as_ref().map(|it| it.lock());
        let before = self.proxy.in_force();
        let present = orders.as_mut().map(|orders| {
            self.saved_groups
                .save_orders(&before.groups, &orders.unsent(&before));
            orders.present(&before)
        });
        let groups = self.match_groups(&config);
        let checks = self.health.prepare_reload(check_plan(&config, &groups));
        groups.apply_to(&config, &self.registry);
        let (health, names) = (|id| checks.plan().status(id), &self.names);
        self.proxy
            .change_groups(config, &health, &|host| addresses_of(names, host));
        checks.apply();
        if let Some((mut orders, present)) = orders.zip(present) {
            orders.give_changed(&self.proxy.in_force(), &present);
        }
        self.saved_groups.save(groups);
    }

    fn report_discovered(&self, before: &Groups) {
        let now = self.proxy.in_force();
        for (list, other, what) in [
            (&now.groups, before, "is discovered"),
            (
                before,
                &now.groups,
                "has left and has no clients; it is forgotten",
            ),
        ] {
            for group in list.iter().filter(|it| other.get(it.id).is_none()) {
                let text = format!("{} {what}", group.title());
                log::info!("{text}");
                self.event_log.note(EventKind::Status, false, text);
            }
        }
    }
}
