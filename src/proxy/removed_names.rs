//! Remembers the names of removed groups. Commands use them to find the connections that such a group
//! has left, and to avoid hitting another service's group with the same short name.

use std::collections::HashSet;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::groups::{Group, Groups, StickId};
use crate::util::locks::Lock;

/// The number of groups that are remembered. With `discover`, groups come and go without end.
const MAX_NAMES: usize = 4_096;

/// The names of a group and of its service, with the id by which sessions refer to the group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct GroupName {
    stick_id: StickId,
    pub service: Option<String>,
    pub name: Option<String>,
}

impl GroupName {
    pub fn of(group: &Group) -> GroupName {
        GroupName {
            stick_id: group.stick_id,
            service: group.settings.service.name.clone(),
            name: group.settings.name.clone(),
        }
    }

    /// Returns whether `wanted` is the group's full name, or its name in `tcpffee connections`. That
    /// list omits the service's name only if it shows the group's number.
    pub fn is_listed_as(&self, wanted: &str) -> bool {
        let shows_number = !self.stick_id.as_number().may_be_derived();
        let without_service = match &self.service {
            Some(service) => wanted.strip_prefix(&format!("{service}/")),
            None => Some(wanted),
        };
        let name = self.name.as_deref();
        name.is_some_and(|name| without_service == Some(name) || (shows_number && wanted == name))
    }
}

/// The names of the removed groups, the last removed first.
#[derive(Default)]
pub struct RemovedNames(Mutex<Vec<GroupName>>);

impl RemovedNames {
    /// Returns the names of the `configured` groups, followed by those of the removed groups.
    pub(crate) fn with(&self, configured: &Groups) -> Vec<GroupName> {
        let configured = configured.iter().map(GroupName::of);
        configured.chain(self.0.locked().clone()).collect()
    }

    /// Remembers only those `known` names that no `configured` group has. `known` is a result of
    /// [`RemovedNames::with`], from before a reload or an upgrade.
    pub(crate) fn replace(&self, mut known: Vec<GroupName>, configured: &Groups) {
        let configured = HashSet::<_>::from_iter(configured.iter().map(GroupName::of));
        known.retain(|it| !configured.contains(it));
        known.truncate(MAX_NAMES);
        *self.0.locked() = known;
    }

    pub(crate) fn get(&self, id: StickId) -> Option<GroupName> {
        self.0.locked().iter().find(|it| it.stick_id == id).cloned()
    }

    /// Returns whether a removed group of another service had the name of `group`.
    pub(crate) fn shares_name_with(&self, group: &Group) -> bool {
        let own = GroupName::of(group);
        let removed = self.0.locked();
        removed
            .iter()
            .any(|it| it.name == own.name && it.service != own.service)
    }
}
