//! Remembers the removed groups. Commands use the list to find the connections and the order that such
//! a group has left, and to avoid hitting another service's group with the same short name.
//!
//! A restart forgets the removed groups, except those that have an order with `--keep`. The name of
//! a forgotten group can mean another service's group, and `drain --wait` overlooks its connections
//! on other nodes.

use std::collections::HashSet;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::{Group, Groups, Machine, StickId};
use crate::util::locks::Lock;

/// The number of groups that are remembered. With `discover`, groups come and go without end.
const MAX_REMOVED: usize = 4_096;

/// The stick id of a group that is known only from the groups file. No session has this id.
const NO_ID: StickId = StickId(u32::MAX);

/// The names of a group and of its service, with the id by which sessions refer to the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupName {
    pub(super) stick_id: StickId,
    pub service: Option<String>,
    pub name: Option<String>,
    /// Where the group's targets are. 0.8.0 does not hand this over.
    #[serde(default)]
    machine: Option<Machine>,
    /// Whether the group has left an order with `--keep`.
    #[serde(skip)]
    has_order: bool,
    /// Whether a group with the same name in another service has taken over from this group.
    #[serde(default)]
    pub(super) is_renamed: bool,
}

impl GroupName {
    fn of(group: &Group) -> GroupName {
        let settings = &group.settings;
        GroupName {
            stick_id: group.stick_id,
            machine: Some(Machine::of([group])),
            ..GroupName::saved(settings.service.name.clone(), settings.name.clone())
        }
    }

    pub(super) fn saved(service: Option<String>, name: Option<String>) -> GroupName {
        GroupName {
            stick_id: NO_ID,
            service,
            name,
            machine: Some(Machine::default()),
            has_order: false,
            is_renamed: false,
        }
    }

    /// Returns whether the full name of this removed group still means it, in a command that acts on
    /// a server. 0.8.0 does not tell which groups were only renamed.
    pub(super) fn keeps_full_name(&self) -> bool {
        !self.is_renamed && (self.has_order || self.machine.is_some())
    }

    /// Returns whether this removed group keeps a configured group from using their common short name.
    pub(super) fn keeps_short_name(&self) -> bool {
        !self.is_renamed && self.has_order
    }

    /// Returns `SERVICE/NAME`, or only the name at the top level.
    pub fn full(&self) -> Option<String> {
        let (name, service) = (self.name.as_ref()?, self.service.as_ref());
        Some(service.map_or_else(|| name.clone(), |service| format!("{service}/{name}")))
    }
}

/// The removed groups, the last removed first.
#[derive(Debug, Default)]
pub(crate) struct RemovedGroups(Mutex<Vec<GroupName>>);

impl RemovedGroups {
    /// Puts the groups of these `names` first in the list, and adds those that it lacks. So a group
    /// whose order is saved can be named after a restart, and however many groups follow it.
    pub fn keep(&self, mut names: Vec<GroupName>) {
        let mut removed = self.0.locked();
        let listed = HashSet::<_>::from_iter(removed.iter().filter_map(GroupName::full));
        let kept = HashSet::<_>::from_iter(names.iter().filter_map(GroupName::full));
        names.retain(|it| it.full().is_some_and(|name| !listed.contains(&name)));
        removed.extend(names);
        for group in removed.iter_mut() {
            group.has_order = group.full().is_some_and(|name| kept.contains(&name));
        }
        removed.sort_by_key(|it| !it.has_order);
        removed.truncate(MAX_REMOVED);
    }

    pub fn note_renamed(&self, names: &[GroupName]) {
        let names = HashSet::<_>::from_iter(names.iter().filter_map(GroupName::full));
        for group in self.0.locked().iter_mut() {
            group.is_renamed |= group.full().is_some_and(|it| names.contains(&it));
        }
    }

    pub(super) fn matching(&self, is_wanted: impl Fn(&GroupName) -> bool) -> Vec<GroupName> {
        self.0
            .locked()
            .iter()
            .filter(|it| is_wanted(it))
            .cloned()
            .collect()
    }
}

impl Groups {
    /// Returns the names of the configured groups, followed by those of the removed groups.
    pub(crate) fn known_names(&self) -> Vec<GroupName> {
        let configured = self.iter().map(GroupName::of);
        configured.chain(self.removed.matching(|_| true)).collect()
    }

    /// Remembers those `known` groups as removed that are not configured. `known` is a result of
    /// [`Groups::known_names`], from before a reload or an upgrade.
    pub(crate) fn remember_removed(&self, mut known: Vec<GroupName>) {
        known.retain(|it| {
            let configured = self.by_stick_id(it.stick_id);
            configured.is_none_or(|group| group.settings.full_name() != it.full())
        });
        known.truncate(MAX_REMOVED);
        *self.removed.0.locked() = known;
    }

    /// Returns the name of a configured or removed group, or `None` if the name is forgotten.
    pub(crate) fn name_of(&self, id: StickId) -> Option<GroupName> {
        let Some(group) = self.by_stick_id(id) else {
            let removed = self.removed.0.locked();
            return removed.iter().find(|it| it.stick_id == id).cloned();
        };
        let settings = &group.settings;
        Some(GroupName {
            stick_id: id,
            ..GroupName::saved(settings.service.name.clone(), settings.name.clone())
        })
    }

    /// Returns the stick ids of the removed groups for which `is_wanted` is true. An id that a later
    /// group has got is left out.
    pub(super) fn removed_ids(&self, is_wanted: impl Fn(&GroupName) -> bool) -> Vec<StickId> {
        let (removed, mut seen) = (self.removed.0.locked(), HashSet::from([NO_ID]));
        let latest = removed.iter().filter(|it| seen.insert(it.stick_id));
        let ids = latest.filter(|it| is_wanted(it)).map(|it| it.stick_id);
        ids.filter(|&id| self.by_stick_id(id).is_none()).collect()
    }

    /// Returns the stick ids of the removed groups that had a target on `machine`.
    pub(crate) fn removed_at(&self, machine: &Machine) -> Vec<StickId> {
        self.removed_ids(|it| it.machine.as_ref().is_some_and(|it| it.overlaps(machine)))
    }
}
