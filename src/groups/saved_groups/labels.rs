//! What the nodes of a cluster know a group by, even while their files number it differently.
//!
//! The log has a [`Label`] for each stick id in use. Each node finds its own groups among these
//! labels, as a standalone node finds them among those of its last file, and takes their ids.

use std::collections::{BTreeSet, HashMap};

use super::matching::Matches;
use super::{SavedGroup, groups_of};
use crate::config::{GroupId, ProcessSettings, derived_ids};
use crate::groups::{Status, StickId};
use crate::util::stable_hash;

/// A group as a file describes it. The hashes are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub(crate) number: GroupId,
    pub(crate) name: Option<u64>,
    pub(crate) targets: u64,
}

/// The groups that a cluster has.
#[derive(Debug, Default)]
pub(crate) struct KnownGroups {
    /// With their stick ids, the one that was stated last first.
    pub labels: Vec<(StickId, Label)>,
    /// The stick ids that this node has stated.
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

/// The labels of the configured groups, in the order of their numbers.
pub(crate) fn labels(config: &ProcessSettings) -> Vec<Label> {
    let mut labels: Vec<Label> = groups_of(config).iter().map(SavedGroup::label).collect();
    labels.sort_by_key(|label| label.number);
    labels
}

/// What an operator's order belongs to: the group's name, or else its targets, and its number only
/// if another group has the same. A server that replaces another gets its stick id, but not this.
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

/// The identities that a group could have which an operator calls `NAME` or `SERVICE/NAME`.
pub(crate) fn identities_of_name(config: &ProcessSettings, wanted: &str) -> Vec<u64> {
    let services = config
        .services
        .iter()
        .map(|it| (it.name.as_deref(), wanted));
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

/// How a new configuration changes the identities of a node's groups.
#[derive(Debug, Default)]
pub(crate) struct IdentityChanges {
    /// The old identity and the new one.
    pub renamed: Vec<(u64, u64)>,
    pub removed: BTreeSet<u64>,
    /// The lasting orders of groups that come back or are renamed, and their end under the old identities.
    pub brought_along: Vec<(u64, Option<Status>)>,
}

impl IdentityChanges {
    /// `before` has the place in `old` of each new group.
    pub(super) fn find(old: &[SavedGroup], new: &[SavedGroup], before: &[Option<usize>]) -> Self {
        let (mut changes, old_identities) = (IdentityChanges::default(), saved_identities(old));
        let in_force = old
            .iter()
            .zip(&old_identities)
            .filter(|(it, _)| !it.is_gone);
        changes
            .removed
            .extend(in_force.filter_map(|(_, identity)| *identity));
        for (identity, at) in saved_identities(new).into_iter().zip(before) {
            let Some((identity, at)) = identity.zip(*at) else {
                continue;
            };
            if let Some(was) = old_identities[at] {
                changes.removed.remove(&was);
                changes
                    .renamed
                    .extend((was != identity).then_some((was, identity)));
            }
            let was = old_identities[at].filter(|was| *was != identity);
            if let Some(order) = old[at].order.filter(|_| old[at].is_gone || was.is_some()) {
                // Ends come first: another group may get that identity.
                changes
                    .brought_along
                    .splice(..0, was.map(|was| (was, None)));
                changes.brought_along.push((identity, Some(order.status())));
            }
        }
        changes
    }
}

/// The identity of each saved group. One that is gone has none if a configured group has the same.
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
    /// The stick id for each of a node's groups, which comes with the id that it had so far.
    ///
    /// The first of these rules that gives a free id applies:
    ///
    /// 1. The id of the known group with the same name or targets.
    /// 2. Its id so far, unless only other nodes have stated that one.
    /// 3. The id of the known group with the same number, whose server it replaces, unless their
    ///    names differ.
    /// 4. Its number, or else an id that all nodes derive alike.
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
                // Two names may have the same hash, and be different servers.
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
