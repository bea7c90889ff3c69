//! Finds the groups of the old configuration in the new one, even if their numbers have changed.

use std::collections::{BTreeMap, HashMap};

use super::heirs::{self, Inheritance};
use super::{Label, SavedGroup};
use crate::config::GroupId;
use crate::groups::GroupName;

/// The maximum number of groups that are mentioned in the warnings about renumbering.
const MAX_LISTED: usize = 5;

/// Which groups of the new configuration were in the old one, and under which numbers.
#[derive(Debug, Default)]
pub struct Renumbering {
    /// For each new group, the index of the same group among the old groups, or `None` if the group
    /// is new.
    pub(super) before: Vec<Option<usize>>,
    /// The new groups that inherit an old group's order.
    pub(super) heirs: Vec<Inheritance>,
    /// Maps the old number of each group that has heirs to the heirs' numbers.
    pub heir_numbers: BTreeMap<GroupId, Vec<GroupId>>,
    /// The vanished groups whose heir has the same name in another service.
    pub(crate) renamed: Vec<GroupName>,
    /// Maps the old number of each group that is still configured to its new number.
    pub numbers: BTreeMap<GroupId, GroupId>,
    /// Warnings for the operator about groups that were renumbered, or that took over another
    /// group's targets or name.
    pub warnings: Vec<String>,
}

impl Renumbering {
    /// Matches the `new` groups with the `old` groups.
    pub(super) fn find(old: &[SavedGroup], new: &[SavedGroup]) -> Renumbering {
        let before = match_groups(old, new);
        let pairs = new.iter().zip(&before);
        let known = pairs.filter_map(|(new, before)| Some((&old[(*before)?], new)));
        let known: Vec<(&SavedGroup, &SavedGroup)> =
            known.filter(|(old, _)| !old.is_gone).collect();
        let numbers = known
            .iter()
            .map(|(old, new)| (GroupId(old.number), GroupId(new.number)))
            .collect();
        let mut warnings: Vec<String> = warn_renumbered(&known).into_iter().collect();
        warnings.extend(warn_swapped(&known));
        let heirs = heirs::find(old, new, &before);
        let mut renumbering = Renumbering {
            before,
            numbers,
            warnings,
            ..Renumbering::default()
        };
        renumbering.set_heirs(old, new, heirs);
        renumbering
    }

    pub(super) fn set_heirs(
        &mut self,
        old: &[SavedGroup],
        new: &[SavedGroup],
        heirs: Vec<Inheritance>,
    ) {
        (self.heir_numbers, self.renamed) = Default::default();
        for inheritance in &heirs {
            let (old, heir) = (&old[inheritance.old], &new[inheritance.heir]);
            let numbers = self.heir_numbers.entry(GroupId(old.number)).or_default();
            numbers.push(GroupId(heir.number));
            if !inheritance.lives_on && old.name == heir.name {
                self.renamed.push(old.group_name());
            }
        }
        self.heirs = heirs;
    }
}

/// Returns, for each new group, the index of the matching old group. Groups are matched by name or
/// targets. Failing that, they are matched by number, unless their names differ.
fn match_groups(old: &[SavedGroup], new: &[SavedGroup]) -> Vec<Option<usize>> {
    let [old_labels, new_labels] =
        [old, new].map(|groups| Vec::from_iter(groups.iter().map(SavedGroup::label)));
    let mut matches = Matches::by_name_or_targets(&old_labels, |at| old[at].is_gone, &new_labels);
    matches.add(&new_labels, |matches, group| {
        let at = *matches.at_number.get(&group.number)?;
        (!group.has_other_name(old_labels[at])).then_some(at)
    });
    matches.before
}

/// The matches between new and old groups that have been found so far.
pub(super) struct Matches {
    /// For each new group, the index of the matching old group, or `None` if it has no match yet.
    pub before: Vec<Option<usize>>,
    is_taken: Vec<bool>,
    /// Maps each group number to the index of the first old group with that number.
    at_number: HashMap<GroupId, usize>,
}

impl Matches {
    /// Matches new groups with old groups, trying these criteria in order:
    ///
    /// 1. the same number, together with the same name or targets;
    /// 2. the same targets;
    /// 3. the same name.
    ///
    /// An old group for which `is_gone` returns true is never matched by its number.
    pub fn by_name_or_targets(
        old: &[Label],
        is_gone: impl Fn(usize) -> bool,
        new: &[Label],
    ) -> Matches {
        let mut matches = Matches {
            before: vec![None; new.len()],
            is_taken: vec![false; old.len()],
            at_number: HashMap::new(),
        };
        let mut at_targets: HashMap<u64, Vec<usize>> = HashMap::new();
        for (at, group) in old.iter().enumerate() {
            if !is_gone(at) {
                matches.at_number.entry(group.number).or_insert(at);
            }
            at_targets.entry(group.targets).or_default().push(at);
        }
        let (old_names, new_names) = (unique_names(old), unique_names(new));
        let by_name = |group: &Label| {
            let name = group.name.filter(|name| new_names.contains_key(name))?;
            old_names.get(&name).copied()
        };
        matches.add(new, |matches, group| {
            let at = *matches.at_number.get(&group.number)?;
            let is_same = old[at].targets == group.targets || by_name(group) == Some(at);
            is_same.then_some(at)
        });
        matches.add(new, |matches, group| {
            let same = at_targets.get(&group.targets)?.iter().copied();
            let mut free = same.filter(|&at| !matches.is_taken[at]);
            let named = free.clone().find(|&at| old[at].name == group.name);
            named.or_else(|| free.next())
        });
        matches.add(new, |_, group| by_name(group));
        matches
    }

    /// Matches each unmatched new group with the old group whose index `find` returns, unless that
    /// old group is already matched.
    fn add(&mut self, new: &[Label], find: impl Fn(&Matches, &Label) -> Option<usize>) {
        for (index, group) in new.iter().enumerate() {
            if self.before[index].is_none()
                && let Some(at) = find(self, group).filter(|&at| !self.is_taken[at])
            {
                self.before[index] = Some(at);
                self.is_taken[at] = true;
            }
        }
    }
}

/// Maps each name hash that exactly one group has to the index of that group.
fn unique_names(groups: &[Label]) -> HashMap<u64, usize> {
    let mut names: HashMap<u64, Option<usize>> = HashMap::new();
    for (at, group) in groups.iter().enumerate() {
        if let Some(name) = group.name {
            names
                .entry(name)
                .and_modify(|place| *place = None)
                .or_insert(Some(at));
        }
    }
    let unique = names.into_iter().filter_map(|(name, at)| Some((name, at?)));
    unique.collect()
}

/// Returns a warning that lists the groups whose numbers have changed, or `None` if there are none.
fn warn_renumbered(known: &[(&SavedGroup, &SavedGroup)]) -> Option<String> {
    let is_numbered = |group: &SavedGroup| !GroupId(group.number).may_be_derived();
    let numbered = known
        .iter()
        .filter(|(old, new)| is_numbered(old) && is_numbered(new));
    let mut moved = numbered.filter(|(old, new)| old.number != new.number);
    let named: Vec<String> = moved
        .by_ref()
        .take(MAX_LISTED)
        .map(|(old, new)| format!("{} was groups.{}", title(new), old.number))
        .collect();
    if named.is_empty() {
        return None;
    }
    let more = match moved.count() {
        0 => String::new(),
        more => format!(", and so on for {more} more"),
    };
    Some(format!(
        "groups have other numbers than before: {}{more}. Their clients stay with them; commands, \
         statistics and metrics go by the new numbers",
        named.join(", ")
    ))
}

/// Returns warnings about groups that keep their number but have taken over the targets or the name
/// of another group.
fn warn_swapped(known: &[(&SavedGroup, &SavedGroup)]) -> Vec<String> {
    let kept = || known.iter().filter(|(old, new)| old.number == new.number);
    let mut targets = HashMap::new();
    let mut names = HashMap::new();
    for (old, new) in kept() {
        if old.targets != new.targets {
            targets.insert(&old.targets, table(old));
        }
        if old.name != new.name && old.name.is_some() {
            names.insert(&old.name, old.number);
        }
    }
    let warnings = kept().filter_map(|(old, new)| {
        if old.targets != new.targets
            && let Some(other) = targets.get(&new.targets)
        {
            return Some(format!(
                "{} has the targets that {other} had before: clients belong to the {}, so those \
                 of {} are sent there now",
title(new), if new.name_as_id().is_some() { "name" } else { "number" },
table(new)
            ));
        }
        let other = names.get(&new.name).filter(|_| old.name != new.name)?;
        Some(format!(
            "{} has the name that groups.{other} had before: clients belong to the number, so those of \
             groups.{} stay with its targets",
            title(new),
            new.number
        ))
    });
    warnings.take(MAX_LISTED).collect()
}

/// Formats a group for a warning, such as `groups.1 (birch)`. A group without a name is shown with
/// its first target.
fn title(group: &SavedGroup) -> String {
    match group.name.as_ref().or(group.targets.first()) {
        Some(name) if group.name_as_id().is_none() => format!("{} ({name})", table(group)),
        _ => table(group),
    }
}

fn table(group: &SavedGroup) -> String {
    format!(
        "groups.{}",
        group.name_as_id().unwrap_or(&group.number.to_string())
    )
}

impl SavedGroup {
    /// Returns the group's name if the configuration has a table `[groups.NAME]` for it, without a
    /// number. Such a group's number is a hash.
    fn name_as_id(&self) -> Option<&String> {
        self.name
            .as_ref()
            .filter(|_| GroupId(self.number).may_be_derived())
    }
}
