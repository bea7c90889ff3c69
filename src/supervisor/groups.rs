//! Applies every change to the running groups: reloads, `discover` results, drain and disable
//! orders, and new group ids from the cluster. Each change is also passed to the cluster, and
//! saved to disk in the background.
//!
//! The proxy and the health checks are reached through the [`Process`] trait, so simulated clusters
//! run the same code.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use log::Level;

use super::orders::{self, Report};
use super::orders_after_reload::saved_orders;
use super::verdicts::forget_falls;
use crate::cluster::{GroupLink, Orders, OwnOrder};
use crate::config::{GroupId, ProcessSettings};
use crate::groups::discovery::{Discovery, DiscoveryInputs, Listing, Server};
use crate::groups::saved_groups::{GroupUpdate, Renumbering, SavedGroups, identities_of_name};
use crate::groups::state::batch;
use crate::groups::{Group, GroupRegistry, Groups, HOLD_REASON, Named, StandingOrder, Status};
use crate::health::SharedChecks;
use crate::proxy::generation::Generation;
use crate::stick_table::StickTable;
use crate::stick_table::replicated::node::Sending;
use crate::stick_table::replicated::ops::Discovered;
use crate::util::clock::Millis;
use crate::util::disk_watch::HANGS_AFTER;

/// The reason why the process replaces its current settings and groups (its `Generation`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The configuration file has changed. It applies again where `enable` has overridden it.
    Reload,
    /// The file is unchanged, but `discover` has added, changed or removed groups.
    Discovery,
    /// Only the ids by which sticks refer to the groups change, to match the rest of the cluster.
    StickIds,
}

/// The [`GroupManager`]'s interface to the proxy, the health checks and DNS. The simulation has its
/// own implementation.
pub(crate) trait Process {
    fn generation(&self) -> Arc<Generation>;
    fn checks(&self) -> &SharedChecks;
    /// Switches the process to new settings and groups. This can fail only for [`Cause::Reload`],
    /// and then changes nothing.
    fn publish(
        &mut self,
        cause: Cause,
        config: ProcessSettings,
        groups: &GroupUpdate,
    ) -> Result<(), String>;
    /// Logs a possible change of a group's status. See
    /// [`Statuses::report_change`](crate::proxy::Statuses::report_change).
    fn report_change(&self, group: GroupId, cause: &str, level: Level);
    /// Works like [`Process::report_change`] for many groups, each with its cause.
    fn report_changes(&self, changes: &[(GroupId, &str)], level: Level) {
        for &(group, cause) in changes {
            self.report_change(group, cause, level);
        }
    }
    /// Returns the addresses to which the `discover` name `host` resolves, or `None` while DNS
    /// gives no answer.
    fn listing(&self, host: &str) -> Option<Vec<IpAddr>>;

    /// Returns whether a discovered group, whose address has left DNS, has recently failed a health
    /// check or a client's connect, or leads only to this proxy's own listeners.
    fn has_failed(&self, group: &Group) -> bool;
    fn now(&self) -> Millis;
}

pub(crate) struct GroupManager {
    saved: SavedGroups,
    discovery: Discovery,
    registry: Arc<GroupRegistry>,
    /// The state shared with the cluster's sync thread. `None` on a standalone node.
    cluster: Option<Arc<GroupLink>>,
    stating_discovery: Sending,
}

impl GroupManager {
    /// Creates the manager at the start of the process, and saves the initial `groups`. Logs the
    /// orders that they inherit or end, so call this only once the start can no longer fail on a port.
    ///
    /// In a cluster, queues the drain, disable and enable orders that earlier processes, also standalone
    /// ones, could not send to the Raft log. `generation` must already contain `groups`.
    pub fn start(
        (saved, groups): (SavedGroups, GroupUpdate),
        discovery: Discovery,
        registry: Arc<GroupRegistry>,
        cluster: Option<Arc<GroupLink>>,
        generation: &Generation,
    ) -> GroupManager {
        let mut manager = GroupManager {
            saved,
            discovery,
            registry,
            cluster,
            stating_discovery: Sending::default(),
        };
        let link = manager.cluster.clone();
        let mut orders = link.as_ref().map(|it| it.orders());
        let previous_orders = saved_orders(&manager.saved);
        let renumbering = manager.save(groups, orders.as_deref_mut());
        for warning in &renumbering.warnings {
            log::warn!("{warning}");
        }
        for order in previous_orders
            .iter()
            .filter(|it| it.has_changed(&renumbering))
        {
            log::warn!("{}", order.describe(&renumbering, generation));
        }
        manager.save_addresses();
        manager.saved.write_in_background();
        if let Some((link, orders)) = link.as_ref().zip(orders.as_mut()) {
            if manager.saved.has_cluster_ids() {
                link.confirm_ids();
            }
            let mut unsent = BTreeMap::from_iter(manager.saved.unsent());
            // Take each unsent drain or disable order from the running group, if that group exists.
            for (group, identity) in generation.identified_groups() {
                if unsent.remove(&identity).is_some() {
                    // Log a saved `enable` as such, so that it outranks an inherited order. But after
                    // a restart, it must not override this node's file.
                    let own = OwnOrder::of(group, identity);
                    orders.give(
                        own,
                        own.order.status.is_none() && own.configured == Status::Up,
                    );
                }
            }
            for (group, kept) in unsent {
                orders.give_saved(group, kept);
            }
        }
        // At an upgrade, the old process may hand over orders that are not on disk.
        manager.save_orders_of(generation, orders.as_deref_mut());
        manager
    }

    pub fn saved(&self) -> &SavedGroups {
        &self.saved
    }

    /// Waits briefly until all changes of the groups are on disk.
    ///
    /// # Errors
    /// The write has failed, or the disk is slow or hangs.
    pub fn await_saved(&self) -> io::Result<()> {
        self.saved.file().await_saved(HANGS_AFTER)
    }

    /// Waits like [`GroupManager::await_saved`], but ignores a failure if the Raft log has all
    /// orders.
    fn await_orders_saved(&self) -> io::Result<()> {
        let is_logged =
            |link: &Arc<GroupLink>| link.can_log_orders() && link.orders().is_queue_empty();
        let saved = self.await_saved();
        if self.cluster.as_ref().is_some_and(is_logged) {
            Ok(())
        } else {
            saved
        }
    }

    /// Returns whether [`GroupManager::discover`] and [`GroupManager::save_addresses`] must be
    /// called periodically.
    pub fn needs_polling(&self, config: &ProcessSettings) -> bool {
        // Poll even without `discover` if the Raft log still lists addresses that this node
        // discovered under an earlier configuration.
        let cluster = self.cluster.as_ref().filter(|_| !config.is_witness);
        is_discovering(config)
            || cluster.is_some_and(|it| it.has_discovered())
            || self.saved.has_several_addresses()
            || self.saved.file().is_unsaved()
    }

    /// Publishes the current warnings about `discover` and about host names (`of_names`) on the
    /// health page. Logs each warning that is new.
    pub fn publish_warnings(
        &self,
        config: &ProcessSettings,
        of_names: impl IntoIterator<Item = String>,
    ) {
        let now = Arc::new(Vec::from_iter(
            self.discovery.warnings(config).into_iter().chain(of_names),
        ));
        let before = self.registry.address_warnings.swap(Arc::clone(&now));
        for line in now.iter().filter(|it| !before.contains(it)) {
            log::warn!("{line}");
        }
    }

    /// Saves which address of each server host name is in use, and retries any earlier failed save
    /// of the groups.
    pub fn save_addresses(&mut self) {
        self.saved.save_addresses(&self.registry);
        self.saved.file().retry();
    }

    /// Applies a reloaded configuration; `new` is `None` if the file is unchanged. The file
    /// applies again where `enable` has overridden it. Drain and disable orders stay.
    pub fn reload(
        &mut self,
        process: &mut dyn Process,
        new: Option<&ProcessSettings>,
    ) -> Result<Renumbering, String> {
        let link = self.cluster.clone();
        let mut orders = link.as_ref().map(|it| it.orders());
        let old = process.generation();
        // Save the current orders first, because the rebuilt groups take theirs from the saved copy.
        self.save_orders_of(&old, orders.as_deref_mut());
        let groups = if let Some(new) = new {
            let mut discovery = self.discovery.clone();

            self.update_discovery(&mut discovery, process, new);
            let groups = batch(|| self.publish(process, Cause::Reload, discovery.expand(new)))?;
            self.discovery = discovery;
            groups
        } else {
            self.saved.update_for(&old.config)
        };
        let renumbering = self.save(groups, orders.as_deref_mut());
        if new.is_none() {
            batch(|| orders::end_enables(process));
        }
        self.save_orders_of(&process.generation(), orders.as_deref_mut());
        Ok(renumbering)
    }

    /// Updates the discovered groups from the latest DNS results and from the other nodes'
    /// findings. Returns whether the groups have changed.
    pub fn discover(&mut self, process: &mut dyn Process) -> bool {
        let before = process.generation();
        let mut discovery = self.discovery.clone();
        let has_changed = is_discovering(&before.config)
            && self.update_discovery(&mut discovery, process, &before.config);
        let link = self.cluster.clone();
        if has_changed {
            let mut orders = link.as_ref().map(|it| it.orders());
            self.save_orders_of(&before, orders.as_deref_mut());
            if let Ok(groups) =
                batch(|| self.publish(process, Cause::Discovery, discovery.expand(&before.config)))
            {
                self.save(groups, orders.as_deref_mut());
            }
        }
        self.discovery = discovery;
        if let Some(link) = link {
            let generation = process.generation();
            let own = discovered(&generation.groups).into_iter();
            let own = own.map(|((service, ip), group)| Discovered {
                service,
                ip,
                group: group.stick_id,
                is_listed: self.discovery.is_listed((service, ip)),
            });
            let op = link.unstated_discovery(own.collect());
            self.stating_discovery.send(&link.node, Vec::from_iter(op));
        }
        has_changed
    }

    /// Handles a wake-up from [`GroupLink::due`]. Saves the drain and disable orders that came from
    /// the cluster. If the sync thread has requested it, also gives the groups their ids from the
    /// Raft log.
    pub fn follow_cluster(&mut self, process: &mut dyn Process) {
        let Some(link) = self.cluster.clone() else {
            return;
        };
        let (mut orders, before) = (link.orders(), process.generation());
        self.save_orders_of(&before, Some(&mut orders));
        let Some(known) = link
            .take_stick_id_request()
            .then(|| link.known_groups())
            .flatten()
        else {
            return;
        };
        let mut groups = self.saved.update_for(&before.config);
        let ids = groups.cluster_ids();
        groups.follow(&known);
        if groups.cluster_ids() != ids {
            log::info!(
                "other nodes have numbered the groups differently; clients keep their servers"
            );
            groups.apply_to(&before.config, &self.registry);
            if process
                .publish(Cause::StickIds, before.config.clone(), &groups)
                .is_ok()
            {
                link.change_ids(&before.groups, &process.generation().groups);
            }
        }
        link.confirm_ids();
        self.save(groups, Some(&mut orders));
    }

    /// Carries out `enable` for the removed group named `wanted`, which ends the order that it has left.
    /// `wait_for_cluster` must wait briefly for the cluster to apply that.
    ///
    /// # Errors
    /// `wanted` does not name exactly one removed group with an order, or the change cannot be saved.
    pub fn enable_removed(
        &mut self,
        process: &dyn Process,
        wanted: &str,
        wait_for_cluster: impl FnOnce(),
    ) -> Result<Report, String> {
        let (link, generation) = (self.cluster.clone(), process.generation());
        // The Raft log may have an order for a group that this node has never had, in any service.
        let (removed, services) = match generation.groups.resolve_server(wanted)? {
            Named::Configured(group) => return Err(format!("{} is configured", group.title())),
            Named::Removed(name) => (name, &[][..]),
            Named::Number(_) | Named::Unknown => {
                (wanted.to_owned(), &generation.config.services[..])
            }
        };
        let mut orders = link.as_ref().map(|it| it.orders());
        self.save_orders_of(&generation, orders.as_deref_mut());
        let logged_as = identities_of_name(&removed, services);
        let has_ended =
            self.end_order_of_removed(&generation, &removed, logged_as, orders.as_deref_mut());
        drop(orders);
        wait_for_cluster();
        if has_ended {
            orders::report_removed(&removed, self.await_orders_saved())
        } else {
            Err(generation.groups.why_missing(wanted))
        }
    }

    /// Carries out `drain`, `disable` or `enable` for running groups, each with its new status, and
    /// returns a report for each. With `keep`, an order outlasts its group's removal.
    /// `wait_for_cluster` must wait briefly for the cluster to apply the orders.
    ///
    /// # Errors
    /// A `--keep` order cannot be saved. Then no group changes.
    pub fn set_statuses(
        &mut self,
        process: &dyn Process,
        groups: &[(&Group, Status)],
        keep: bool,
        wait_for_cluster: impl FnOnce(),
    ) -> Result<Vec<Report>, String> {
        let (link, generation) = (self.cluster.clone(), process.generation());
        let mut orders = link.as_ref().map(|it| it.orders());
        self.save_orders_of(&generation, orders.as_deref_mut());
        let is_logged = link.as_ref().is_some_and(|it| it.can_log_orders());
        let enabled = groups.iter().filter(|it| it.1 == Status::Up);
        forget_falls(process, &Vec::from_iter(enabled.map(|it| it.0)));
        let given = orders::give(process, &mut self.saved, groups, keep, is_logged)?;
        self.send_orders(&generation, groups, orders.as_deref_mut());
        drop(orders);
        wait_for_cluster();
        let must_be_saved = given.iter().any(|it| it.must_be_saved);
        let unsaved = must_be_saved
            .then(|| self.await_orders_saved().err())
            .flatten();
        Ok(orders::reports(&generation, &given, unsaved.as_ref()))
    }

    /// Keeps a group at `status` until `tcpffee enable`, because a check with `rise = "manual"` has
    /// failed. This is saved and sent to the other nodes like a `drain --keep` or `disable --keep`.
    pub fn hold(&mut self, process: &dyn Process, id: GroupId, status: Status) {
        let (link, generation) = (self.cluster.clone(), process.generation());
        let mut orders = link.as_ref().map(|it| it.orders());
        let Some(group) = generation.groups.get(id) else {
            return;
        };
        if status == Status::Up || group.order().kept >= Some(status) {
            return;
        }
        let order = group.order().after_hold(status);
        self.saved.set_orders(&BTreeMap::from([(id, order)]));
        batch(|| {
            group.set_order(order);
            group.set_enabled(false);
            process.report_change(id, HOLD_REASON, Level::Warn);
        });
        self.send_orders(&generation, &[(group, status)], orders.as_deref_mut());
    }

    /// Queues the current orders of `groups` for the Raft log, and records on disk that they are not
    /// sent yet. Each group comes with the status that it was just given. Does nothing on a standalone
    /// node, where `orders` is `None`.
    fn send_orders(
        &mut self,
        generation: &Generation,
        groups: &[(&Group, Status)],
        orders: Option<&mut Orders>,
    ) {
        let Some(orders) = orders else { return };
        let given = BTreeMap::from_iter(groups.iter().map(|(group, status)| (group.id, *status)));
        for (group, identity) in generation.identified_groups() {
            if let Some(&status) = given.get(&group.id) {
                orders.give(OwnOrder::of(group, identity), status == Status::Up);
            }
        }
        self.save_orders_of(generation, Some(orders));
    }

    /// Carries out `enable` for the removed group with the full name or number `wanted`. The Raft log
    /// may have its order under the identities `logged_as`. Returns `false` if it has no order.
    fn end_order_of_removed(
        &mut self,
        generation: &Generation,
        wanted: &str,
        mut logged_as: Vec<u64>,
        orders: Option<&mut Orders>,
    ) -> bool {
        let has_ended = if let Some((link, orders)) = self.cluster.clone().zip(orders) {
            let saved = self.saved.removed_identities(wanted);
            let mut has_ended = !saved.is_empty();
            for &group in &saved {
                orders.give_saved(group, None);
            }
            let own = BTreeSet::from_iter(generation.identified_groups().map(|(_, it)| it));
            logged_as.retain(|it| !own.contains(it));
            for group in logged_as {
                has_ended |= orders.end_removed(group, &link.log());
            }
            self.save_orders_of(generation, Some(orders));
            has_ended
        } else {
            self.saved.end_order_of_removed(wanted)
        };
        self.registry.removed.keep(self.saved.removed_names());
        has_ended
    }

    /// Returns the configuration, including discovered groups, and the group changes that a reload
    /// to `new` would produce. Changes nothing.
    pub fn preview(
        &self,
        process: &dyn Process,
        new: &ProcessSettings,
    ) -> (ProcessSettings, GroupUpdate) {
        let mut discovery = self.discovery.clone();
        self.update_discovery(&mut discovery, process, new);
        let config = discovery.expand(new);
        let groups = self.update_for(&config);
        (config, groups)
    }

    /// Matches the groups in `config` with the current groups and the cluster's groups, so that
    /// each group keeps the id by which sticks refer to it.
    fn update_for(&self, config: &ProcessSettings) -> GroupUpdate {
        let of_others = self
            .cluster
            .as_ref()
            .map_or_default(|it| it.identities_of_others());
        let mut groups = self.saved.update_beside(config, &of_others);
        if self.saved.has_cluster_ids()
            && let Some(known) = self.cluster.as_ref().and_then(|it| it.known_groups())
        {
            groups.follow(&known);
        }
        groups
    }

    /// Switches the process to `config`. On failure, undoes its changes to the group registry, so
    /// that nothing changes.
    fn publish(
        &self,
        process: &mut dyn Process,
        cause: Cause,
        config: ProcessSettings,
    ) -> Result<GroupUpdate, String> {
        let groups = self.update_for(&config);
        groups.apply_to(&config, &self.registry);
        if let Err(error) = process.publish(cause, config, &groups) {
            self.saved
                .apply_to(&process.generation().config, &self.registry);
            return Err(error);
        }
        Ok(groups)
    }

    /// Saves the groups of a newly applied configuration. In a cluster, also moves the queued drain
    /// and disable `orders` of renamed groups to their new names.
    fn save(&mut self, groups: GroupUpdate, orders: Option<&mut Orders>) -> Renumbering {
        if let Some(orders) = orders {
            orders.follow_groups(groups.identities());
        }
        let renumbering = self.saved.save(groups);
        let removed = &self.registry.removed;
        removed.keep(self.saved.removed_names());
        removed.note_renamed(&renumbering.renamed);
        renumbering
    }

    /// Saves each group's drain or disable order, even if another node received it. In a cluster,
    /// also saves whether the order still has to be sent to the Raft log.
    fn save_orders_of(&mut self, generation: &Generation, orders: Option<&mut Orders>) {
        let in_cluster = orders.map(|orders| {
            move |group, of_removed: Option<&mut StandingOrder>| {
                if let Some(saved) = of_removed {
                    saved.kept = orders.of_removed(group, saved.kept);
                    *saved = saved.after_removal();
                }
                orders.has_queued_operator_order(group)
            }
        });
        self.saved.copy_orders(&generation.groups, in_cluster);
    }

    /// Updates `discovery` from the latest DNS results and from the other nodes' findings. Returns
    /// whether the discovered groups have changed.
    fn update_discovery(
        &self,
        discovery: &mut Discovery,
        process: &dyn Process,
        config: &ProcessSettings,
    ) -> bool {
        let (generation, cluster) = (process.generation(), self.cluster.as_ref());
        let mut of_others = BTreeMap::new();
        for other in cluster.iter().flat_map(|it| it.discovered_by_others()) {
            if other.is_listed || self.registry.counters_of(other.group).sticks() > 0 {
                *of_others.entry((other.service, other.ip)).or_default() |= other.is_listed;
            }
        }
        let groups = discovered(&generation.groups);
        let knows_sticks = cluster.is_none_or(|it| it.node.is_ready());
        let is_in_use = |server| {
            let counters = groups.get(&server).map(|group| &group.counters);
            counters.is_some_and(|it| !knows_sticks || it.sticks() + it.connections() > 0)
        };
        let inputs = DiscoveryInputs {
            listing: &|host| process.listing(host),
            has_failed: &|server| groups.get(&server).is_some_and(|it| process.has_failed(it)),
            of_others,
            is_in_use: &is_in_use,
            now: process.now(),
        };
        discovery.update(config, &inputs)
    }
}

/// Adds the discovered groups to `config` at the start of the process. They come from the previous
/// process's saved groups and from the first DNS results.
pub(crate) fn discover_at_start(
    config: &mut ProcessSettings,
    saved: &SavedGroups,
    listing: Listing<'_>,
    now: Millis,
) -> Discovery {
    let mut discovery = Discovery::restored(saved.discovered());
    let inputs = DiscoveryInputs {
        listing,
        has_failed: &|_| false,
        of_others: BTreeMap::new(),
        is_in_use: &|_| true,
        now,
    };
    // Update twice. An update that adds an address never removes another, so only the second update
    // can mark outdated addresses as leaving.
    discovery.update(config, &inputs);
    discovery.update(config, &inputs);
    *config = discovery.expand(config);
    discovery
}

fn is_discovering(config: &ProcessSettings) -> bool {
    config.services.iter().any(|it| it.discover.is_some())
}

/// Returns the groups that `discover` has created, keyed by service and IP address.
fn discovered<'g>(groups: &'g Groups) -> BTreeMap<Server, &'g Group> {
    let with_server =
        |group: &'g Group| Some(((group.service, group.settings.discovered_ip()?), group));
    groups.iter().filter_map(with_server).collect()
}
