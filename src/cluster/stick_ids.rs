//! All nodes know a group by the same stick id, whatever number their files give it.
//!
//! A node states its groups only under the ids that the log has for them
//! ([`KnownGroups::ids_for`]). If it has others, as a new node does after the groups were
//! renumbered, the supervisor changes them first. It then states the label of each id.

use std::cmp::Reverse;
use std::sync::Arc;

use tcpffee_raft::ids::NodeId;

use crate::config::GroupId;
use crate::groups::saved_groups::{KnownGroups, Label};
use crate::groups::{Groups, StickId};
use crate::stick_table::replicated::ops::{LABELS, Op};
use crate::stick_table::replicated::{Labels, LogView, Roles};

/// Whether the log has labels, or takes them. It takes none while a new member's version is unknown.
pub(super) fn uses_labels(log: &LogView) -> bool {
    log.version >= LABELS || !log.roles.labels.is_empty()
}

/// The groups in the log. `None` until all members could state labels: numbers are the ids then.
pub(super) fn known_groups(log: &LogView, own: NodeId) -> Option<KnownGroups> {
    if !uses_labels(log) {
        return None;
    }
    let mut labels: Vec<_> = log.roles.labels.iter().collect();
    labels.sort_by_key(|(_, logged)| Reverse(logged.at));
    let own = log.agreed.members.get(&own).into_iter();
    let own = own.flat_map(|member| &member.config.groups);
    Some(KnownGroups {
        labels: labels.iter().map(|(id, it)| (**id, it.value)).collect(),
        own: own.map(|group| group.id).collect(),
    })
}

/// The number to show for a stick id: that in this node's file, or else in another node's.
pub(crate) fn shown_number(groups: &Groups, roles: &Roles, id: StickId) -> GroupId {
    let own = groups.of_stick(id);
    own.map_or_else(|| roles.number_of(id), |group| group.id)
}

/// This node's labels, and how they compare with the log's.
#[derive(Default)]
pub(super) struct OwnLabels {
    own: Vec<(StickId, Label)>,
    /// The log's labels when they last gave these ids.
    compared: Option<Labels>,
    /// The log has had these labels. Another node may have replaced them since, with those of its
    /// file, and must not be contradicted for ever.
    is_stated: bool,
}

impl OwnLabels {
    /// Takes the stick ids and labels of the groups in force.
    pub fn set(&mut self, own: Vec<(StickId, Label)>) {
        if self.own != own {
            *self = OwnLabels {
                own,
                ..OwnLabels::default()
            };
        }
    }

    /// Whether the groups have the stick ids of the log. `are_confirmed`: the ids come from a log, and
    /// are not just the numbers in the file.
    pub fn are_agreed(&mut self, log: &LogView, own: NodeId, are_confirmed: bool) -> bool {
        let logged = &log.roles.labels;
        if self
            .compared
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, logged))
        {
            return true;
        }
        let Some(known) = known_groups(log, own) else {
            return true;
        };
        let so_far = self.own.iter().map(|&(id, label)| (label, Some(id)));
        let wanted = known.ids_for(&so_far.collect::<Vec<_>>());
        let are_agreed = are_confirmed && self.own.iter().map(|(id, _)| *id).eq(wanted);
        self.compared = are_agreed.then(|| Arc::clone(logged));
        are_agreed
    }

    /// The operation that states the labels, if the log lacks them.
    pub fn unstated(&mut self, version: u16) -> Option<Op> {
        let logged = self.compared.as_ref().filter(|_| version >= LABELS)?;
        let is_logged = |(id, label): &(StickId, Label)| {
            let found = logged.get(id);
            found.is_some_and(|it| self.is_stated || it.value == *label)
        };
        self.is_stated = self.own.iter().all(is_logged);
        (!self.is_stated).then(|| Op::Labels(self.own.clone()))
    }
}
