//! Recognises groups whose number in the configuration has changed. Also saves the orders of
//! `tcpffee drain` and `disable`, and the address in use of each host name.
//!
//! The stick table refers to a group by its *stick id*, normally the number that the group had when
//! it was first configured. The file `<stick table>.groups` records the groups that were last in
//! force. When the configuration renumbers the groups, the node finds each group by its name or its
//! targets, so the group keeps its clients and its order.
//!
//! In a cluster all nodes must use the same stick ids, so the Raft log decides them. The file
//! stores the cluster's stick ids separately from the stick ids that the node used while
//! standalone.

mod heirs; // finds the new groups that inherit an old group's order
mod labels; // finds the stick ids that a cluster uses for this node's groups
mod matching; // matches the groups of a new configuration with the old groups

use std::collections::{BTreeMap, BTreeSet, HashMap};

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::config::{GroupId, GroupSettings, Presence, ProcessSettings, ServiceId};
use crate::groups::{GroupName, GroupRegistry, Groups, StandingOrder, Status, StickId};
use crate::logging::Program;
use crate::net::channel::invalid;
use crate::util::kept_file::{Disk, KeptFile, RealDisk};
use crate::util::state_file::{set_aside_now, with_suffix};

use heirs::{Inheritance, Routes};
pub use labels::Label;
use labels::saved_identities;
pub(crate) use labels::{IdentityChanges, KnownGroups, identities, identities_of_name, labels};
pub use matching::Renumbering;

/// The format version of the file `<stick table>.groups`.
const VERSION: u32 = 1;
/// The maximum size of a `.groups` file that is read. It is far more than any configuration needs.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// The maximum number of removed groups for which a `drain --keep` or `disable --keep` is
/// remembered. Beyond this limit, the oldest removed groups are forgotten.
const MAX_GONE: usize = 1_000;

/// The file `<stick table>.groups` and its content: the groups that were last in force, each with
/// its id in the stick table and any drain or disable order.
#[derive(Debug)]
pub struct SavedGroups {
    file: KeptFile,
    groups: Vec<SavedGroup>,
}

/// One group as recorded in the file `<stick table>.groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedGroup {
    number: u32,
    /// The group's id in a standalone node's stick table, if that differs from `number`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stick_id: Option<u32>,
    /// The group's id in a cluster's stick table. If it is `None`, `number` is used as that id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_id: Option<StickId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    service: Option<String>,
    /// The server's address, if the group was created by `discover`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    discovered: Option<IpAddr>,
    /// For a group created by `discover`: the state of its address after DNS has stopped returning
    /// it. `None` while DNS returns the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    presence: Option<Presence>,
    /// The group's targets, each as a host, or as `host:port` if the port differs from the
    /// listening port.
    targets: BTreeSet<String>,
    /// The target of each listened port. 0.8.0 and earlier versions neither write nor read this.
    #[serde(default, skip_serializing_if = "Routes::is_empty")]
    routes: Routes,
    /// For each host name, its addresses, beginning with the address in use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, Vec<IpAddr>>,
    #[serde(flatten)]
    order: StandingOrder,
    /// Whether the last drain, disable or enable order that this node received for the group has
    /// yet to reach the cluster's Raft log. A standalone node sends it when it joins a cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unsent: bool,
    /// Whether this standalone node was a cluster node before. The cluster's Raft log may then
    /// still have an order for the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_left_cluster: bool,
    /// Whether the group has been removed from the configuration. Its `drain --keep` or
    /// `disable --keep` applies again if the group returns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_gone: bool,
}

/// A copy of the saved groups, with which [`SavedGroups::restore`] undoes a change.
pub(crate) struct Backup(Vec<SavedGroup>);

/// The content of the `.groups` file. The groups are borrowed for writing.
#[derive(Serialize, Deserialize)]
struct FileContent<Groups> {
    version: u32,
    groups: Groups,
}

/// The error when the file `<stick table>.groups` exists but cannot be read.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot read {}, which contains the orders of `{} drain` and `disable`: {source}; make it readable \
     for this user, or move it away to start without them",
    path.display(),
    Program::ThisProcess
)]
pub struct LoadError {
    /// The path of the unreadable file.
    pub path: PathBuf,
    /// The error that reading the file returned.
    pub source: io::Error,
}

/// Returns the path of the groups file: the stick table's save path with `.groups` appended.
pub fn path_beside(stick_table_path: &Path) -> PathBuf {
    with_suffix(stick_table_path, ".groups")
}

impl SavedGroups {
    /// Reads the groups file at the start of the process. A damaged file is renamed and treated as
    /// empty, and an error is logged.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read. Its content may be intact, so the file is left
    /// unchanged.
    pub fn load(stick_table_path: &Path) -> Result<SavedGroups, LoadError> {
        SavedGroups::load_from(stick_table_path, Arc::new(RealDisk))
    }

    pub(crate) fn load_from(
        stick_table_path: &Path,
        disk: Arc<dyn Disk>,
    ) -> Result<SavedGroups, LoadError> {
        let path = path_beside(stick_table_path);
        let file = KeptFile::new(path.clone(), disk);
        let groups = match read_file(&file) {
            Ok(groups) => groups,
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let aside = set_aside_now(&path);
                log::error!(
                    "{} is damaged ({error}): orders of `{} drain` and `disable` are lost; {}",
                    path.display(),
                    Program::ThisProcess,
                    match aside {
                        Ok(aside) => format!("it is kept as {}", aside.display()),
                        Err(error) => format!("it cannot be set aside: {error}"),
                    }
                );
                Vec::new()
            }
            Err(source) => return Err(LoadError { path, source }),
        };
        Ok(SavedGroups { file, groups })
    }

    /// Reads the groups file without changing anything on disk. Used by `tcpffee check`, and by the
    /// new process at an upgrade. An unreadable or damaged file is treated as empty.
    pub fn read(stick_table_path: &Path) -> SavedGroups {
        let file = KeptFile::new(path_beside(stick_table_path), Arc::new(RealDisk));
        let groups = read_file(&file).unwrap_or_default();
        SavedGroups { file, groups }
    }

    /// Checks that [`SavedGroups::load`] would succeed. Nothing is changed.
    pub(crate) fn check_readable(stick_table_path: &Path) -> Result<(), LoadError> {
        let path = path_beside(stick_table_path);
        match read_file(&KeptFile::new(path.clone(), Arc::new(RealDisk))) {
            Err(source) if source.kind() != ErrorKind::InvalidData => {
                Err(LoadError { path, source })
            }
            _ => Ok(()),
        }
    }

    /// Matches the saved groups with the groups of a new `config`, and assigns stick ids. Nothing
    /// changes until the result is applied and saved.
    pub(crate) fn update_for(&self, config: &ProcessSettings) -> GroupUpdate {
        self.update_beside(config, &BTreeSet::new())
    }

    /// Works like [`SavedGroups::update_for`] on a cluster node. `of_others` has the identities of
    /// the other nodes' groups. A group that lives on passes no order to an heir that another node
    /// has already, because the two groups may have got different orders since.
    pub(crate) fn update_beside(
        &self,
        config: &ProcessSettings,
        of_others: &BTreeSet<u64>,
    ) -> GroupUpdate {
        let has_cluster_ids = !config.peers.is_empty() && self.has_cluster_ids();
        let mut groups = groups_of(config);
        let mut renumbering = Renumbering::find(&self.groups, &groups);
        let identities = saved_identities(&groups);
        let is_known = |heir: usize| identities[heir].is_some_and(|it| of_others.contains(&it));
        let mut heirs = std::mem::take(&mut renumbering.heirs);
        heirs.retain(|it| !it.lives_on || !is_known(it.heir));
        renumbering.set_heirs(&self.groups, &groups, heirs);
        let has_left_cluster = config.peers.is_empty()
            && (self.has_cluster_ids() || self.groups.iter().any(|it| it.has_left_cluster));
        for (group, before) in groups.iter_mut().zip(&renumbering.before) {
            group.has_left_cluster = has_left_cluster;
            if let Some(before) = before.map(|at| &self.groups[at]) {
                (group.order, group.is_unsent) = (before.order, before.is_unsent);
                group.addresses.clone_from(&before.addresses);
            }
        }
        for &Inheritance { old, heir, .. } in &renumbering.heirs {
            let (old, heir) = (&self.groups[old], &mut groups[heir]);
            if old.has_order() {
                (heir.order, heir.is_unsent) = (old.order, old.is_unsent);
            }
        }
        self.assign_stick_ids(&mut groups, &renumbering.before);
        if has_cluster_ids {
            let known = self.groups.iter().filter(|group| !group.is_gone);
            let known = KnownGroups {
                labels: known.map(|it| (it.cluster_id(), it.label())).collect(),
                own: BTreeSet::new(),
            };
            assign_cluster_ids(&mut groups, &known);
        }
        let passed_on = renumbering.heirs.iter().map(|it| it.old);
        let matched = renumbering.before.iter().flatten().copied();
        let continued = BTreeSet::from_iter(matched.chain(passed_on));
        let may_be_logged = has_left_cluster || !config.peers.is_empty();
        let old = self.groups.iter().enumerate();
        let mut gone: Vec<SavedGroup> = old
            .filter(|(at, _)| !continued.contains(at))
            .map(|(_, group)| SavedGroup {
                is_gone: true,
                cluster_id: None,
                routes: Routes::default(),
                order: group.order.after_removal(),
                is_unsent: group.is_unsent && (may_be_logged || group.order.kept.is_some()),
                has_left_cluster,
                ..group.clone()
            })
            .filter(SavedGroup::has_order)
            .collect();
        gone.drain(..gone.len().saturating_sub(MAX_GONE));
        let identities = if config.peers.is_empty() {
            IdentityChanges::default()
        } else {
            IdentityChanges::find(&self.groups, &groups, &renumbering)
        };
        groups.extend(gone);
        GroupUpdate {
            groups,
            renumbering,
            identities,
        }
    }

    /// Returns the number, the title and the order of each group that was last in force.
    pub(crate) fn orders(&self) -> impl Iterator<Item = (GroupId, String, StandingOrder)> {
        let in_force = self.groups.iter().filter(|group| !group.is_gone);
        in_force.map(|group| (GroupId(group.number), group.title(), group.order))
    }

    /// Returns whether the saved groups have stick ids from a cluster's Raft log.
    pub(crate) fn has_cluster_ids(&self) -> bool {
        self.groups.iter().any(|group| group.cluster_id.is_some())
    }

    /// Maps each saved group's id in the cluster's stick table to its standalone id in `update`.
    /// Groups that `update` lacks are left out.
    pub(crate) fn ids_after_cluster(&self, update: &GroupUpdate) -> HashMap<StickId, StickId> {
        let ids = |(before, group): (&Option<usize>, &SavedGroup)| {
            let in_cluster = self.groups[(*before)?].cluster_id?;
            Some((in_cluster, StickId(group.standalone_id())))
        };
        let groups = update.renumbering.before.iter().zip(&update.groups);
        groups.filter_map(ids).collect()
    }

    /// Assigns each of `groups` its id in a standalone node's stick table. A group that was
    /// configured before keeps its id. A new group inherits the id of the group that it replaces,
    /// or else gets an unused id, preferably its own number. `before` holds each group's index in
    /// the saved groups.
    fn assign_stick_ids(&self, groups: &mut [SavedGroup], before: &[Option<usize>]) {
        let old = |at: &Option<usize>| at.map(|at| &self.groups[at]);
        let in_force = |at| old(at).filter(|group| !group.is_gone);
        let mut taken: BTreeSet<u32> = before
            .iter()
            .filter_map(|at| Some(in_force(at)?.standalone_id()))
            .collect();
        let numbers = groups.iter().map(|group| group.number);
        let known = self.groups.iter().map(SavedGroup::standalone_id);
        let highest = numbers.chain(known).max().unwrap_or(0);
        let mut spare = highest.saturating_add(1)..u32::MAX;
        for (group, before) in groups.iter_mut().zip(before) {
            let id = match in_force(before) {
                Some(before) => before.standalone_id(),
                None => {
                    // Take the first of these ids that is free:
                    // 1. the id that this group had before it was removed;
                    // 2. the id of the old group with the same number;
                    // 3. this group's number;
                    // 4. a spare id.
                    let replaced = self.groups.iter().find(|old| old.number == group.number);
                    let wanted = [old(before), replaced].into_iter().flatten();
                    let wanted = wanted.map(SavedGroup::standalone_id).chain([group.number]);
                    let mut free = wanted.chain(spare.by_ref()).chain(0..=u32::MAX);
                    let id = free.find(|id| !taken.contains(id)).unwrap_or(group.number);
                    taken.insert(id);
                    id
                }
            };
            group.stick_id = (id != group.number).then_some(id);
        }
    }

    /// Saves the groups of a configuration that has just come into force, and returns how they were
    /// renumbered. A failed write is logged.
    pub fn save(&mut self, update: GroupUpdate) -> Renumbering {
        if update.groups != self.groups {
            self.groups = update.groups;
            self.write();
        }
        update.renumbering
    }

    /// Saves the order in which each host name's addresses are tried, if that order has changed.
    pub(crate) fn save_addresses(&mut self, registry: &GroupRegistry) {
        let mut by_group: HashMap<StickId, BTreeMap<_, _>> = HashMap::new();
        for ((stick_id, host), name) in registry.names() {
            by_group
                .entry(stick_id)
                .or_default()
                .insert(host, name.order());
        }
        let mut has_changed = false;
        for group in self.groups.iter_mut().filter(|group| !group.is_gone) {
            let stick_id = registry.stick_id(GroupId(group.number));
            let addresses = by_group.remove(&stick_id).unwrap_or_default();
            has_changed |= addresses != group.addresses;
            group.addresses = addresses;
        }
        if has_changed {
            self.write();
        }
    }

    /// Returns whether any host name has more than one address. If so, the address in use may
    /// change at any time.
    pub(crate) fn has_several_addresses(&self) -> bool {
        let mut names = self
            .groups
            .iter()
            .flat_map(|group| group.addresses.values());
        names.any(|addresses| addresses.len() > 1)
    }

    /// Stores each group's saved stick id, and any drain or disable order, in
    /// `registry`. Call this before the groups are rebuilt from `config`, which must be the
    /// configuration in force.
    pub(crate) fn apply_to(&self, config: &ProcessSettings, registry: &GroupRegistry) {
        register(&self.groups, config, registry);
    }

    /// Returns the saved addresses that `discover` had found, each with its service and whether DNS
    /// still returned it.
    pub(crate) fn discovered(&self) -> impl Iterator<Item = ((ServiceId, IpAddr), Presence)> + '_ {
        let in_force = self.groups.iter().filter(|group| !group.is_gone);
        in_force.filter_map(|group| {
            let service = group.service.as_deref().map(ServiceId::of);
            Some((
                (service.unwrap_or_default(), group.discovered?),
                group.presence.unwrap_or_default(),
            ))
        })
    }

    /// Saves the orders that an operator or a health check gives to groups on this node.
    pub(crate) fn set_orders(&mut self, orders: &BTreeMap<GroupId, StandingOrder>) {
        self.change(|groups| {
            for group in groups.iter_mut().filter(|group| !group.is_gone) {
                if let Some(&order) = orders.get(&GroupId(group.number)) {
                    group.set_order(order);
                }
            }
        });
    }

    pub(crate) fn backup(&self) -> Backup {
        Backup(self.groups.clone())
    }

    pub(crate) fn restore(&mut self, Backup(before): Backup) {
        self.change(|groups| *groups = before);
    }

    /// Returns the groups whose latest drain, disable or enable order has yet to reach the
    /// cluster's Raft log. Each entry has a hash of the group's name or targets, and the status set
    /// with `--keep`, if any.
    pub(crate) fn unsent(&self) -> Vec<(u64, Option<Status>)> {
        let groups = saved_identities(&self.groups).into_iter().zip(&self.groups);
        let unsent = groups.filter(|(_, it)| it.is_unsent);
        unsent
            .filter_map(|(identity, it)| Some((identity?, it.order.kept)))
            .collect()
    }

    /// Saves the orders that the `running` groups have now, wherever those orders came from.
    ///
    /// On a cluster node, `in_cluster` receives a hash of each group's name or targets, and the
    /// saved order if the group has been removed. It may update that order, and returns whether
    /// the group's order has yet to reach the Raft log.
    pub(crate) fn copy_orders(
        &mut self,
        running: &Groups,
        mut in_cluster: Option<impl FnMut(u64, Option<&mut StandingOrder>) -> bool>,
    ) {
        self.change(|groups| {
            for (identity, saved) in saved_identities(groups).into_iter().zip(groups) {
                if let Some(group) = running
                    .get(GroupId(saved.number))
                    .filter(|_| !saved.is_gone)
                {
                    saved.order = group.order();
                }
                if let Some((in_cluster, identity)) = in_cluster.as_mut().zip(identity) {
                    saved.is_unsent =
                        in_cluster(identity, saved.is_gone.then_some(&mut saved.order));
                }
            }
        });
    }

    /// Returns the names of the removed groups that still have a `drain --keep` or `disable --keep`.
    pub(crate) fn removed_names(&self) -> Vec<GroupName> {
        let removed = self
            .groups
            .iter()
            .filter(|it| it.is_gone && it.order.kept.is_some());
        removed.map(SavedGroup::group_name).collect()
    }

    /// Finds the removed groups whose full name or former number is `wanted`, and that still have a
    /// `drain --keep` or `disable --keep`. Returns their identities (hashes of their names or
    /// targets).
    pub(crate) fn removed_identities(&self, wanted: &str) -> Vec<u64> {
        let groups = saved_identities(&self.groups).into_iter().zip(&self.groups);
        let found = groups.filter(|(_, it)| it.is_removed_as(wanted));
        found.filter_map(|(identity, _)| identity).collect()
    }

    /// Returns the groups file, to wait for its writes or to retry them.
    pub(crate) fn file(&self) -> &KeptFile {
        &self.file
    }

    /// Makes all further changes return without waiting for the disk.
    pub(crate) fn write_in_background(&mut self) {
        self.file.write_in_background();
    }

    /// Ends the `drain --keep` or `disable --keep` of a removed group whose full name or former
    /// number is `wanted`. Returns whether there was such an order.
    pub fn end_order_of_removed(&mut self, wanted: &str) -> bool {
        self.change(|groups| {
            for group in groups.iter_mut().filter(|it| it.is_removed_as(wanted)) {
                group.set_order(StandingOrder::default());
            }
        })
    }

    /// Applies `change` to the groups' orders, and forgets the removed groups that have no order
    /// left. Writes the file and returns `true` if anything has changed.
    fn change(&mut self, change: impl FnOnce(&mut Vec<SavedGroup>)) -> bool {
        let before = self.groups.clone();
        change(&mut self.groups);
        self.groups.retain(|it| !it.is_gone || it.has_order());
        let has_changed = self.groups != before;
        if has_changed {
            self.write();
        }
        has_changed
    }

    fn write(&self) {
        let file = FileContent {
            version: VERSION,
            groups: &self.groups,
        };
        let bytes = serde_json::to_vec(&file).expect("all keys are strings");
        self.file.write(Some(bytes));
    }
}

/// The groups of a new configuration that is not yet in force, matched with the saved groups.
#[derive(Debug)]
pub struct GroupUpdate {
    groups: Vec<SavedGroup>,
    renumbering: Renumbering,
    identities: IdentityChanges,
}

impl GroupUpdate {
    /// Returns the warnings for the operator about renumbered groups.
    pub fn warnings(&self) -> &[String] {
        &self.renumbering.warnings
    }

    pub(crate) fn renumbering(&self) -> &Renumbering {
        &self.renumbering
    }

    /// Returns which groups the new configuration renames or removes, so that the cluster can move
    /// or end their drain and disable orders. The result is empty on a standalone node.
    pub(crate) fn identities(&self) -> &IdentityChanges {
        &self.identities
    }

    /// Stores each group's new stick id, and any drain or disable order, in `registry`.
    /// Call this before the groups are built from `config`, which must be the configuration that
    /// this update was made for.
    pub(crate) fn apply_to(&self, config: &ProcessSettings, registry: &GroupRegistry) {
        register(&self.groups, config, registry);
    }

    /// Restores the saved order of each host name's addresses, so that the same address stays in
    /// use after a restart. Call this after [`GroupUpdate::apply_to`], and before the groups are
    /// first built.
    pub(crate) fn restore_addresses(&self, registry: &GroupRegistry) {
        for group in self.groups.iter().filter(|group| !group.is_gone) {
            let stick_id = registry.stick_id(GroupId(group.number));
            for (host, addresses) in &group.addresses {
                registry.name(stick_id, host).add(addresses.iter().copied());
            }
        }
    }

    /// Gives the groups the stick ids that the cluster's Raft log has for them.
    pub(crate) fn follow(&mut self, known: &KnownGroups) {
        assign_cluster_ids(&mut self.groups, known);
    }

    /// Maps each group's configured id to its id in the cluster's stick table. Groups for which the
    /// two ids are equal are left out.
    pub(crate) fn cluster_ids(&self) -> HashMap<GroupId, StickId> {
        stick_ids(&self.groups, SavedGroup::cluster_id)
    }

    /// Maps each group's configured id to its id in a standalone node's stick table. Groups for
    /// which the two ids are equal are left out.
    pub(crate) fn stick_ids(&self) -> HashMap<GroupId, StickId> {
        stick_ids(&self.groups, |group| StickId(group.standalone_id()))
    }

    /// Converts a group's id in a standalone node's stick table to its id in a cluster that takes
    /// over that table. The id of a removed group stays unchanged, unless the cluster uses that id
    /// for another group; the result is then `None`.
    pub(crate) fn id_in_cluster(&self, stick_id: StickId) -> Option<StickId> {
        let in_force = || self.groups.iter().filter(|group| !group.is_gone);
        if let Some(group) = in_force().find(|group| group.standalone_id() == stick_id.0) {
            return Some(group.cluster_id());
        }
        let is_taken = in_force().any(|group| group.cluster_id() == stick_id);
        (!is_taken).then_some(stick_id)
    }
}

/// Returns a map from group number to the stick id that `id` computes. It omits removed groups, and
/// groups whose stick id equals their number.
fn stick_ids(groups: &[SavedGroup], id: fn(&SavedGroup) -> StickId) -> HashMap<GroupId, StickId> {
    let in_force = groups.iter().filter(|group| !group.is_gone);
    let ids = in_force.map(|group| (GroupId(group.number), id(group)));
    ids.filter(|&(number, id)| id != StickId::same_as(number))
        .collect()
}

fn assign_cluster_ids(groups: &mut [SavedGroup], known: &KnownGroups) {
    let mut in_force: Vec<_> = groups.iter_mut().filter(|group| !group.is_gone).collect();
    in_force.sort_by_key(|group| group.number);
    let so_far = in_force.iter().map(|it| (it.label(), it.cluster_id));
    let ids = known.ids_for(&so_far.collect::<Vec<_>>());
    for (group, id) in in_force.into_iter().zip(ids) {
        group.cluster_id = Some(id);
    }
}

fn register(groups: &[SavedGroup], config: &ProcessSettings, registry: &GroupRegistry) {
    registry.set_stick_ids(if config.peers.is_empty() {
        stick_ids(groups, |group| StickId(group.standalone_id()))
    } else {
        stick_ids(groups, SavedGroup::cluster_id)
    });
    let in_force = groups.iter().filter(|group| !group.is_gone);
    registry.set_saved_orders(in_force.map(|it| (GroupId(it.number), it.order)).collect());
}

impl SavedGroup {
    fn standalone_id(&self) -> u32 {
        self.stick_id.unwrap_or(self.number)
    }

    /// Stores an order that was given on this node. The end of an order needs to reach a Raft log
    /// only if the node is or was in a cluster.
    fn set_order(&mut self, order: StandingOrder) {
        self.order = order;
        self.is_unsent =
            order.status.is_some() || self.has_left_cluster || self.cluster_id.is_some();
    }

    /// Returns whether the group has a drain or disable order, or whether the end of such an order
    /// has yet to reach the cluster's Raft log.
    fn has_order(&self) -> bool {
        self.order.status.is_some() || self.is_unsent
    }

    /// Returns whether the group has been removed from the configuration, had the full name or
    /// number `wanted`, and still has its order.
    fn is_removed_as(&self, wanted: &str) -> bool {
        let names = [self.group_name().full(), Some(self.number.to_string())];
        self.is_gone && self.order.kept.is_some() && names.contains(&Some(wanted.to_owned()))
    }

    /// Returns the text by which messages name the group, such as `group mail/birch`.
    fn title(&self) -> String {
        let name = self.group_name().full();
        format!("group {}", name.unwrap_or_else(|| self.number.to_string()))
    }

    fn group_name(&self) -> GroupName {
        GroupName::saved(self.service.clone(), self.name.clone())
    }

    fn cluster_id(&self) -> StickId {
        self.cluster_id.unwrap_or(StickId(self.number))
    }
}

/// Reads the saved groups. A missing file gives an empty list, and a damaged file gives an
/// `InvalidData` error.
fn read_file(file: &KeptFile) -> io::Result<Vec<SavedGroup>> {
    let bytes = match file.read(MAX_FILE_BYTES) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let file: FileContent<_> = serde_json::from_slice(&bytes).map_err(invalid)?;
    if file.version != VERSION {
        let version = file.version;
        return Err(invalid(format!("version {version}, expected {VERSION}")));
    }
    Ok(file.groups)
}

fn groups_of(config: &ProcessSettings) -> Vec<SavedGroup> {
    let saved = |group: &Arc<GroupSettings>| SavedGroup {
        number: group.id.0,
        name: group.name.clone(),
        service: group.service.name.clone(),
        discovered: group.discovered_ip(),
        presence: Some(group.presence()).filter(|&it| it != Presence::Listed),
        targets: targets(group),
        routes: Routes::of(group),
        ..SavedGroup::default()
    };
    config.groups.iter().map(saved).collect()
}

fn targets(group: &GroupSettings) -> BTreeSet<String> {
    let mut shown = BTreeSet::new();
    for range in group
        .targets
        .ranges()
        .iter()
        .chain(group.udp_targets.ranges())
    {
        let of_port = |port| {
            range
                .at(port)
                .host_for(port)
                .unwrap_or_else(|| range.at(port).to_string())
        };
        match range.host() {
            Some(host) => shown.extend([host]),
            None => shown.extend((range.first..=range.last).map(of_port)),
        }
    }
    shown
}

#[cfg(test)]
mod tests;
