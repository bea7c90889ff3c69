//! Lets the nodes of a cluster recognise a group even if their configurations number it
//! differently.
//!
//! The Raft log has a [`Label`] (number, name and targets) for each stick id in use. Each node
//! matches its own groups against these labels, and adopts the stick ids of the matches. A
//! standalone node matches its groups against its saved groups in the same way.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::heirs::Inheritance;
use super::matching::Matches;
use super::{Renumbering, SavedGroup, groups_of};
use crate::config::{GroupId, ProcessSettings, ServiceSettings, derived_ids};
use crate::groups::StickId;
use crate::util::stable_hash;

/// A group's number, together with hashes of its name and targets. Nodes use these values to
/// recognise the group. The hashes are part of the protocol between nodes, so they must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub(crate) number: GroupId,
    pub(crate) name: Option<u64>,
    pub(crate) targets: u64,
}

/// The groups that are recorded in a cluster's Raft log, with their stick ids.
#[derive(Debug, Default)]
pub(crate) struct KnownGroups {
    /// The stick id and [`Label`] (number, and hashes of name and targets) of each group in the
    /// log. The most recently written group comes first.
    pub labels: Vec<(StickId, Label)>,
    /// The stick ids under which this node has written its own groups to the log.
    pub own: BTreeSet<StickId>,
}

impl SavedGroup {
    pub(super) fn label(&self) -> Label {
        let targets = Vec::from_iter(self.targets.iter().map(String::as_str)).join(" ");
        let hash = |text: String| hash_in(self.service.as_deref(), &text);
        Label {
            number: GroupId(self.number),
            name: self.name.as_ref().map(|name| hash(format!("name {name}"))),
            targets: hash(format!("targets {targets}")),
        }
    }
}

impl Label {
    pub(super) fn has_other_name(self, other: Label) -> bool {
        self.name.zip(other.name).is_some_and(|(a, b)| a != b)
    }

    fn identity(self) -> u64 {
        self.name.unwrap_or(self.targets)
    }
}

/// Returns each configured group's [`Label`] (its number, and hashes of its name and targets),
/// sorted by group number.
pub(crate) fn labels(config: &ProcessSettings) -> Vec<Label> {
    let mut labels: Vec<Label> = groups_of(config).iter().map(SavedGroup::label).collect();
    labels.sort_by_key(|label| label.number);
    labels
}

/// Returns each group's *identity*: a hash of the group's name, or of its targets if it has no
/// name. If two groups would get the same identity, their numbers are hashed instead. A cluster
/// stores operators' drain and disable orders by identity.
///
/// A server that replaces another server inherits the stick id, but not the identity. So it does
/// not inherit those orders.
pub(crate) fn identities(labels: &[Label]) -> Vec<u64> {
    let mut counts: HashMap<u64, usize> = HashMap::new();
    for label in labels {
        *counts.entry(label.identity()).or_default() += 1;
    }
    let identity = |label: &Label| match counts[&label.identity()] {
        1 => label.identity(),
        _ => stable_hash(&format!("number {}", label.number)),
    };
    labels.iter().map(identity).collect()
}

/// Returns every hash that could identify a group named `wanted` in the cluster's drain and disable
/// orders. `wanted` is a full name, or the name of a group in one of `services`.
pub(crate) fn identities_of_name(wanted: &str, services: &[Arc<ServiceSettings>]) -> Vec<u64> {
    let services = services
        .iter()
        .filter_map(|it| it.name.as_deref())
        .map(Some);
    let services = services.chain([None]).map(|service| (service, wanted));
    let named = wanted
        .split_once('/')
        .map(|(service, name)| (Some(service), name));
    let hashes = services
        .chain(named)
        .map(|(service, name)| hash_in(service, &format!("name {name}")));
    hashes.collect()
}

fn hash_in(service: Option<&str>, text: &str) -> u64 {
    let service = service.map(|name| format!("service {name} "));
    stable_hash(&(service.unwrap_or_default() + text))
}

/// How a new configuration changes the identities of a node's groups. A group's identity is a hash
/// of its name or targets. A cluster stores operators' drain and disable orders by identity.
#[derive(Debug, Default)]
pub(crate) struct IdentityChanges {
    /// The old and the new identity (hash of name or targets) of each group whose identity has
    /// changed.
    pub renamed: Vec<(u64, u64)>,
    pub removed: BTreeSet<u64>,
    /// The identity of an old group, and that of a new group that inherits its order.
    pub heirs: Vec<(u64, u64)>,
}

impl IdentityChanges {
    /// Finds the groups whose identity (hash of name or targets) differs between `old` and `new`,
    /// and the groups that are removed.
    pub(super) fn find(old: &[SavedGroup], new: &[SavedGroup], matches: &Renumbering) -> Self {
        let (mut changes, old_identities) = (IdentityChanges::default(), saved_identities(old));
        let in_force = old
            .iter()
            .zip(&old_identities)
            .filter(|(it, _)| !it.is_gone);
        changes
            .removed
            .extend(in_force.filter_map(|(_, identity)| *identity));
        let new_identities = saved_identities(new);
        let identities = |it: &Inheritance| old_identities[it.old].zip(new_identities[it.heir]);
        changes.heirs = matches.heirs.iter().filter_map(identities).collect();
        for (identity, at) in new_identities.into_iter().zip(&matches.before) {
            let Some((identity, at)) = identity.zip(*at) else {
                continue;
            };
            if let Some(was) = old_identities[at] {
                changes.removed.remove(&was);
                changes
                    .renamed
                    .extend((was != identity).then_some((was, identity)));
            }
        }
        changes
    }
}

/// Returns each saved group's identity (a hash of its name or targets). A removed group gets `None`
/// if a configured group has the same identity.
pub(super) fn saved_identities(groups: &[SavedGroup]) -> Vec<Option<u64>> {
    let in_force = groups.iter().filter(|it| !it.is_gone);
    let labels: Vec<Label> = in_force.map(SavedGroup::label).collect();
    let taken: BTreeSet<u64> = labels.iter().map(|it| it.identity()).collect();
    let mut of_configured = identities(&labels).into_iter();
    let identity = |group: &SavedGroup| {
        if group.is_gone {
            Some(group.label().identity()).filter(|it| !taken.contains(it))
        } else {
            of_configured.next()
        }
    };
    groups.iter().map(identity).collect()
}

impl KnownGroups {
    /// Returns the stick id for each of a node's groups. `groups` holds each group's [`Label`], and
    /// its current stick id if it has one.
    ///
    /// The first of these rules that yields a free id applies:
    ///
    /// 1. The id of the group in the Raft log that has the same name or targets.
    /// 2. The group's current id, unless only other nodes use that id in the log.
    /// 3. The id of the group in the log that has the same number, unless the two groups have
    ///    different names or the number is a hash. The new group replaces that group's server.
    /// 4. The group's number, or else an id that every node derives in the same way.
    pub fn ids_for(&self, groups: &[(Label, Option<StickId>)]) -> Vec<StickId> {
        let known: Vec<Label> = self.labels.iter().map(|(_, label)| *label).collect();
        let own: Vec<Label> = groups.iter().map(|(label, _)| *label).collect();
        let matches = Matches::by_name_or_targets(&known, |_| false, &own);
        let id_at = |at: &Option<usize>| at.map(|at| self.labels[at].0);
        let mut ids: Vec<Option<StickId>> = matches.before.iter().map(id_at).collect();
        let mut taken: BTreeSet<StickId> = ids.iter().flatten().copied().collect();

        let in_use: BTreeSet<StickId> = self.labels.iter().map(|(id, _)| *id).collect();
        let by_number = self.labels.iter().rev().map(|it| (it.1.number, *it));
        let by_number: HashMap<GroupId, (StickId, Label)> = by_number.collect();
        type Rule<'r> = &'r dyn Fn(Label, Option<StickId>) -> Option<StickId>;
        let rules: [Rule<'_>; 3] = [
            &|_, so_far| so_far.filter(|id| self.own.contains(id) || !in_use.contains(id)),
            &|label, _| {
                let (id, known) = by_number.get(&label.number)?;
                // Do not match by a number that may be a hash of a name, because the names of two
                // different servers may have the same hash.
                (!label.has_other_name(*known) && !label.number.may_be_derived()).then_some(*id)
            },
            &|label, _| Some(StickId::same_as(label.number)).filter(|id| !in_use.contains(id)),
        ];
        for rule in rules {
            for (id, &(label, so_far)) in ids.iter_mut().zip(groups) {
                if id.is_none() {
                    *id = rule(label, so_far).filter(|&id| taken.insert(id));
                }
            }
        }
        let mut derived = |label: Label| {
            let mut ids = derived_ids(label.identity()).map(StickId);
            let free = ids.find(|id| !in_use.contains(id) && taken.insert(*id));
            free.unwrap_or(StickId::same_as(label.number))
        };
        let ids = ids.into_iter().zip(own);
        ids.map(|(id, label)| id.unwrap_or_else(|| derived(label)))
            .collect()
    }
}
