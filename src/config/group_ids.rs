//! Derives the ids of groups that have a name instead of a number.

use std::collections::HashSet;
use std::sync::Arc;

use super::group_settings::{GroupId, GroupSettings};
use super::settings::ProcessSettings;
use crate::util::stable_hash;

/// The lowest group id that is derived from a hash of the group's service and name. Derived ids are
/// the same on all nodes.
const FIRST_DERIVED_ID: u32 = 1 << 31;

/// Returns the candidate ids for a group whose name has this hash. The caller takes the first id
/// that is free. `u32::MAX` is left out, because it marks a removed group.
pub(crate) fn derived_ids(hash: u64) -> impl Iterator<Item = u32> {
    let ids = FIRST_DERIVED_ID..u32::MAX;
    let first = ids.start + (hash % u64::from(ids.end - ids.start)) as u32;
    (first..ids.end).chain(ids)
}

impl GroupId {
    /// Returns whether this id is in the range of ids that are hashed from group names. The file
    /// may also use such a number explicitly.
    pub(crate) fn may_be_derived(self) -> bool {
        self.0 >= FIRST_DERIVED_ID
    }
}

impl ProcessSettings {
    /// Adds groups to the configuration, and derives ids for those without a number. The ids do not
    /// depend on the order of the groups in the file.
    pub(super) fn add_groups(&mut self, mut groups: Vec<GroupSettings>) {
        let mut taken: HashSet<GroupId> = self.groups.iter().map(|it| it.id).collect();
        groups.sort_by_cached_key(|it| (!it.is_numbered(), it.service.id, it.name.clone()));
        for mut group in groups {
            if !group.is_numbered() {
                let name = group.name.as_deref().unwrap_or_default();
                let hash = stable_hash(&format!("group {} {name}", group.service.id.0));
                let free = derived_ids(hash)
                    .map(GroupId)
                    .find(|id| !taken.contains(id));
                group.id = free.expect("there are more ids than groups");
            }
            taken.insert(group.id);
            self.groups.push(Arc::new(group));
        }
        self.groups.sort_by_key(|group| group.id);
    }
}
