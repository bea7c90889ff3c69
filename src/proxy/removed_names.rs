//! Remembers the names of removed groups, so that a command for such a group does not hit another
//! service's group with the same short name.

use std::collections::HashSet;
use std::sync::Mutex;

use crate::groups::Groups;
use crate::util::locks::Lock;

/// The number of groups that are remembered. With `discover`, groups come and go without end.
const MAX_NAMES: usize = 4_096;

/// The full and the short name of each removed group, the last removed first.
#[derive(Default)]
pub struct RemovedNames(Mutex<Vec<(String, String)>>);

impl RemovedNames {
    /// Records a change of the configured groups from `before` to `after`.
    pub fn update(&self, before: &Groups, after: &Groups) {
        let configured = HashSet::<_>::from_iter(names(after));
        let mut removed = self.0.locked();
        let all = names(before).chain(std::mem::take(&mut *removed));
        removed.extend(all.filter(|it| !configured.contains(it)).take(MAX_NAMES));
    }

    pub fn contains(&self, short_name: &str) -> bool {
        self.0.locked().iter().any(|(_, it)| it == short_name)
    }
}

/// Iterates over the full and the short name of each named group.
fn names(groups: &Groups) -> impl Iterator<Item = (String, String)> {
    let settings = groups.iter().map(|it| &it.settings);
    settings.filter_map(|it| it.full_name().zip(it.name.clone()))
}
