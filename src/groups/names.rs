//! Finds the group that an operator means. All commands and the API resolve a name here, in this order:
//!
//! 1. the number of a configured group;
//! 2. a full name (`SERVICE/NAME`, or `NAME` at the top level), of a configured or else a removed group;
//! 3. a short name, without the service, if only one configured or removed group has it. For a
//!    command that acts on a server, a removed rival counts only while it has an order with `--keep`.

use std::collections::HashSet;

use super::{Group, GroupName, Groups, Machine, StickId};
use crate::config::GroupId;
use crate::util::listed;

/// The maximum number of groups that an error message lists.
const MAX_LISTED: usize = 20;

/// What a group's name or number stands for.
#[derive(Debug)]
pub(crate) enum Named<'g> {
    Configured(&'g Group),
    /// The full name of a removed group, which may have left connections, sticks or an order.
    Removed(String),
    /// A number that no configured group has. A removed group may have had it.
    Number(u32),
    Unknown,
}

impl Groups {
    /// Resolves a group's number, full name or short name.
    ///
    /// # Errors
    /// Several groups have the name.
    pub(crate) fn resolve(&self, wanted: &str) -> Result<Named<'_>, String> {
        self.resolve_among(wanted, |_| true, |_| true)
    }

    /// Resolves a name for a command that acts on a server. If a removed group has only moved to
    /// another service, its name still means that server.
    pub(crate) fn resolve_server(&self, wanted: &str) -> Result<Named<'_>, String> {
        self.resolve_among(
            wanted,
            GroupName::keeps_full_name,
            GroupName::keeps_short_name,
        )
    }

    /// Resolves `wanted`. A removed group keeps its full name only if `keeps_name` is true for it.
    /// If `is_rival` is true for a removed group that was not renamed, its short name is ambiguous
    /// beside a configured group with the same name.
    fn resolve_among(
        &self,
        wanted: &str,
        keeps_name: fn(&GroupName) -> bool,
        is_rival: fn(&GroupName) -> bool,
    ) -> Result<Named<'_>, String> {
        let number = wanted.parse().ok();
        if let Some(group) = number.and_then(|it| self.get(GroupId(it))) {
            return Ok(Named::Configured(group));
        }
        let is_exact = |full: Option<String>| full.as_deref() == Some(wanted);
        let exact = Vec::from_iter(self.iter().filter(|it| is_exact(it.settings.full_name())));
        let (configured, removed) = if !exact.is_empty() {
            (exact, Vec::new())
        } else if self
            .removed
            .matching(|it| is_exact(it.full()))
            .first()
            .is_some_and(keeps_name)
        {
            return Ok(Named::Removed(wanted.to_owned()));
        } else {
            self.with_short_name(wanted, is_rival)
        };
        match (&configured[..], &removed[..]) {
            ([], []) => Ok(number.map_or(Named::Unknown, Named::Number)),
            ([group], []) => Ok(Named::Configured(group)),
            ([], [name]) => Ok(Named::Removed(name.clone())),
            _ => Err(ambiguity(wanted, &configured, &removed)),
        }
    }

    /// Returns the configured groups with this short name, and the full names of the removed ones.
    fn with_short_name(
        &self,
        wanted: &str,
        is_rival: fn(&GroupName) -> bool,
    ) -> (Vec<&Group>, Vec<String>) {
        let is_wanted = |name: &Option<String>| name.as_deref() == Some(wanted);
        let configured = Vec::from_iter(self.iter().filter(|it| is_wanted(&it.settings.name)));
        let mut seen = HashSet::<_>::from_iter(configured.iter().map(|it| it.settings.full_name()));
        let mut removed = self.removed.matching(|it| is_wanted(&it.name));
        removed.retain(|it| seen.insert(it.full()) && !it.is_renamed);
        removed.retain(|it| configured.is_empty() || is_rival(it));
        (
            configured,
            removed.iter().filter_map(GroupName::full).collect(),
        )
    }

    /// Finds the configured group with this number or name.
    ///
    /// # Errors
    /// No group or several groups have the name, or it means a removed group.
    pub fn find(&self, wanted: &str) -> Result<&Group, String> {
        match self.resolve_server(wanted)? {
            Named::Configured(group) => Ok(group),
            _ => Err(self.why_missing(wanted)),
        }
    }

    /// Returns the id of the configured or removed group with this number or name.
    pub(crate) fn find_id(&self, wanted: &str) -> Result<GroupId, String> {
        let id = match self.resolve(wanted)? {
            Named::Configured(group) => Some(group.id),
            Named::Removed(name) => self
                .ids_of_removed(&name)
                .first()
                .map(|&it| self.number_for(it)),
            Named::Number(number) => Some(GroupId(number)),
            Named::Unknown => None,
        };
        id.ok_or_else(|| self.why_missing(wanted))
    }

    /// Returns the stick ids that the removed group with this full name has had, the latest first.
    pub(crate) fn ids_of_removed(&self, name: &str) -> Vec<StickId> {
        self.removed_ids(|it| it.full().as_deref() == Some(name))
    }

    /// Returns the error for a name that means no configured group.
    pub(crate) fn why_missing(&self, wanted: &str) -> String {
        let (namesakes, _) = self.with_short_name(wanted, |_| false);
        if namesakes.is_empty() {
            let all = listed(self.iter().map(Group::label), MAX_LISTED);
            return format!("there is no group {wanted:?}; groups are {all}");
        }
        let handles = listed(namesakes.iter().map(|it| it.settings.handle()), MAX_LISTED);
        format!("group {wanted:?} has been removed; for a configured group, use {handles}")
    }

    /// Finds all groups with a target on `machine`.
    pub(crate) fn at<'g>(&'g self, machine: &Machine) -> impl Iterator<Item = &'g Group> {
        self.iter()
            .filter(|&it| Machine::of([it]).overlaps(machine))
    }
}

/// Returns the error for a name that several groups have.
fn ambiguity(wanted: &str, configured: &[&Group], removed: &[String]) -> String {
    let removed = removed.iter().map(|it| format!("{it} (removed)"));
    let all = listed(
        configured.iter().map(|it| it.label()).chain(removed),
        MAX_LISTED,
    );
    let choice = match configured {
        [group] => group.settings.handle(),
        [_, ..] if configured.iter().all(|it| it.settings.is_numbered()) => "the id".to_owned(),
        _ => "one of these".to_owned(),
    };
    let addresses = Machine::of(configured.iter().copied()).addresses;
    let host = addresses.first().filter(|_| addresses.len() == 1);
    let host = host.map_or_else(|| "ADDRESS".to_owned(), ToString::to_string);
    format!(
        "more than one group is called {wanted:?}: {all}; use {choice} instead, or `--host {host}` \
         to drain, disable or enable a whole machine"
    )
}
