//! Gives a group the same *stick id* on all nodes, even if their configuration files number the
//! group differently. The stick id is the id by which sticks refer to the group.
//!
//! The Raft log has a *label* for each stick id: the group's number, and hashes of its name and
//! targets. A node reports its groups only under the ids that match these labels
//! ([`KnownGroups::ids_for`]). If the node uses other ids, as a new node does after groups were
//! renumbered, the supervisor changes the ids first. The node then writes the label of each id to
//! the log.

use std::cmp::Reverse;
use std::sync::Arc;

use tcpffee_raft::ids::NodeId;

use crate::config::GroupId;
use crate::groups::saved_groups::{KnownGroups, Label};
use crate::groups::{Groups, StickId};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::{Labels, LogView, Roles};

/// Returns the groups in the Raft log, each with its stick id (by which sticks refer to it) and its
/// label (number, name and targets). Returns `None` until this node has read the start of the
/// log; until then, a group's number is its stick id.
pub(super) fn known_groups(log: &LogView, own: NodeId) -> Option<KnownGroups> {
    if !log.has_members() {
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

/// Returns the number under which operators know the group `id`. The number comes from this node's
/// configuration file, or from another node's file if this node lacks the group.
pub(crate) fn shown_number(groups: &Groups, roles: &Roles, id: StickId) -> GroupId {
    let own = groups.by_stick_id(id);
    own.map_or_else(|| roles.number_of(id), |group| group.id)
}

/// The label (number, name and targets) of each of this node's groups, and the result of comparing
/// these labels with the Raft log.
#[derive(Default)]
pub(super) struct OwnLabels {
    own: Vec<(StickId, Label)>,
    /// The Raft log's group labels (number, name and targets) at the last comparison. `None` unless
    /// that comparison showed that this node uses the log's group ids.
    compared: Option<Labels>,
    /// Whether the Raft log has had this node's group labels (number, name and targets) at some
    /// point. If another node replaces them after that, they are not sent again. Otherwise the two
    /// nodes would overwrite each other's labels for ever.
    is_stated: bool,
}

impl OwnLabels {
    /// Stores the id and the label (number, name and targets) of each current group. If any has
    /// changed, the comparison with the Raft log starts afresh.
    pub fn set(&mut self, own: Vec<(StickId, Label)>) {
        if self.own != own {
            *self = OwnLabels {
                own,
                ..OwnLabels::default()
            };
        }
    }

    /// Returns whether this node's groups use the ids that the Raft log assigns to them. Also
    /// returns `true` until this node has read the start of the log. `are_confirmed` means that the
    /// ids were taken from the log, and are not just the numbers in the configuration file.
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

    /// Returns the operation that writes the labels (number, name and targets) of this node's
    /// groups to the Raft log. Returns `None` if the log has already received them, or this node
    /// does not use the log's ids yet.
    pub fn unstated(&mut self) -> Option<Op> {
        let logged = self.compared.as_ref()?;
        let is_logged = |(id, label): &(StickId, Label)| {
            let found = logged.get(id);
            found.is_some_and(|it| self.is_stated || it.value == *label)
        };
        self.is_stated = self.own.iter().all(is_logged);
        (!self.is_stated).then(|| Op::Labels(self.own.clone()))
    }
}
