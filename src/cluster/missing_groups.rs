//! Tells operators about groups that only some nodes' files have: after a reload, and when such a
//! group has cost clients their connections.

use std::collections::BTreeSet;

use super::differences::group_handle;
use super::{Cluster, ClusterView};
use crate::groups::{Group, Groups, StickId};
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::ops::MemberGroup;
use crate::util::{joined, listed};

/// The maximum number of groups that one line names.
const MAX_NAMED: usize = 5;

impl Cluster {
    /// Returns warnings if other nodes' files list other groups than `new`, which a reload has made of
    /// `old`. The log may not have this node's new groups yet.
    pub(crate) fn warnings_after_reload(&self, old: &Generation, new: &Generation) -> Vec<String> {
        let log = self.link.log();
        let discovered = BTreeSet::from_iter(log.roles.all_discovered().map(|it| it.group));
        let identities = BTreeSet::from_iter(new.identified_groups().map(|it| Some(it.1)));
        let is_listed = |group: &Group| group.settings.discovered_ip().is_none();
        let is_foreign = |it: &&MemberGroup| {
            new.groups.by_stick_id(it.id).is_none()
                && !identities.contains(&it.identity)
                && !discovered.contains(&it.id)
        };
        let (mut lines, mut timed) = (Vec::new(), BTreeSet::new());
        for (&node, other) in &log.agreed.members {
            if node == self.own || !other.present || new.config.is_witness {
                continue;
            }
            let theirs =
                BTreeSet::from_iter(other.config.groups.iter().filter_map(|it| it.identity));
            let lacking = new.identified_groups().filter(|(group, identity)| {
                is_listed(group)
                    && other.config.group(group.stick_id).is_none()
                    && !theirs.contains(identity)
            });
            let lacking = Vec::from_iter(lacking.map(|it| it.0.stick_id));
            let extra = Vec::from_iter(
                other
                    .config
                    .groups
                    .iter()
                    .filter(is_foreign)
                    .map(|it| it.id),
            );
            let mut parts = Vec::new();
            for (verb, ids, groups) in [
                ("lacks", lacking, &new.groups),
                ("also has", extra, &old.groups),
            ] {
                if !ids.is_empty() {
                    let handles = ids.iter().map(|&it| group_handle(groups, &log.roles, it));
                    parts.push(format!("{verb} group {}", listed(handles, MAX_NAMED)));
                }
                let known = ids.iter().filter_map(|&it| groups.by_stick_id(it));
                timed.extend(
                    known
                        .filter(|it| it.settings.drain_timeout.is_some())
                        .map(|it| it.settings.handle()),
                );
            }
            if !parts.is_empty() {
                lines.push(format!(
                    "the file of {} differs: it {}; make the files the same, and reload",
                    self.names.name(node),
                    parts.join(", and ")
                ));
            }
        }
        if !timed.is_empty() {
            lines.push(format!(
                "a group that is missing in one file counts as Draining, so the drain_timeout of group {} runs \
                 on all nodes that have it, unless it is their only choice for new clients",
                listed(timed.iter(), MAX_NAMED)
            ));
        }
        lines
    }
}

impl ClusterView {
    /// Returns a reason for the health page for each missing group that has just caused a reset.
    pub(crate) fn resets_by_missing_groups(&self, groups: &Groups) -> Vec<String> {
        let recent = self.node.differing_files().recent_resets().into_iter();
        recent
            .map(|it| {
                format!(
                    "clients are reset because files differ: {}",
                    self.describe_missing(groups, it)
                )
            })
            .collect()
    }

    /// Names a missing group, the nodes that have it, and the nodes that lack it.
    pub(crate) fn describe_missing(&self, groups: &Groups, id: StickId) -> String {
        let log = self.node.replica().view();
        let having = log
            .agreed
            .members
            .iter()
            .filter(|(_, it)| it.present && it.config.group(id).is_some());
        format!(
            "group {} is in the file of {}, but not of {}",
            group_handle(groups, &log.roles, id),
            joined(having.map(|it| self.name(*it.0))),
            joined(log.agreed.lacking(id).map(|it| self.name(it)))
        )
    }
}
