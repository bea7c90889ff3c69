//! All nodes know a group by the same stick id, whatever number their files give it.
//!
//! A node states its groups only under the ids that the log has for them
//! ([`KnownGroups::ids_for`]). If it has others, as a new node does after the groups were
//! renumbered, the supervisor changes them first. It then states the label of each id.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::config::GroupId;
use crate::groups::saved_groups::{KnownGroups, Label, labels};
use crate::groups::{Groups, StickId};
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::node::Node;
use crate::stick_table::replicated::ops::{LABELS, Op};
use crate::stick_table::replicated::{Labels, Roles};

/// Shared by the supervisor, which sets the stick ids, and the sync thread.
pub(super) struct StickIds {
    /// They come from the log, and are not just the numbers in the file.
    is_confirmed: AtomicBool,
    due: (Sender<()>, Receiver<()>),
}

impl Default for StickIds {
    fn default() -> StickIds {
        StickIds {
            is_confirmed: AtomicBool::new(false),
            due: bounded(1),
        }
    }
}

impl StickIds {
    pub fn due(&self) -> Receiver<()> {
        self.due.1.clone()
    }

    pub fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
    }
}

/// Whether the log has labels, or takes them. It takes none while a new member's version is unknown.
pub(super) fn uses_labels(node: &Node) -> bool {
    node.replica().version() >= LABELS || !node.replica().roles().labels.is_empty()
}

/// The groups in the log. `None` until all members could state labels: numbers are the ids then.
pub(super) fn known_groups(node: &Node) -> Option<KnownGroups> {
    if !uses_labels(node) {
        return None;
    }
    let replica = node.replica();
    let (roles, agreed) = (replica.roles(), replica.load_agreed());
    let mut labels: Vec<_> = roles.labels.iter().collect();
    labels.sort_by_key(|(_, logged)| Reverse(logged.at));
    let own = agreed.members.get(&node.id()).into_iter();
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

/// What the sync thread remembers.
#[derive(Default)]
pub(super) struct LabelSync {
    generation: u64,
    /// The stick ids and labels of that generation.
    own: Vec<(StickId, Label)>,
    /// The log's labels when they last gave these ids.
    compared: Option<Labels>,
    /// The log has had these labels. Another node may have replaced them since, with those of its
    /// file, and must not be contradicted for ever.
    is_stated: bool,
}

impl LabelSync {
    /// Whether the groups have the stick ids of the log. If not, the supervisor is told.
    pub fn has_agreed_ids(&mut self, node: &Node, generation: &Generation, ids: &StickIds) -> bool {
        if self.generation != generation.number {
            self.generation = generation.number;
            let stick_ids = generation.groups.iter().map(|group| group.stick_id);
            let own = stick_ids.zip(labels(&generation.config)).collect();
            if self.own != own {
                (self.own, self.compared, self.is_stated) = (own, None, false);
            }
        }
        let logged = Arc::clone(&node.replica().roles().labels);
        if self
            .compared
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, &logged))
        {
            return true;
        }
        let Some(known) = known_groups(node) else {
            return true;
        };
        let so_far = self.own.iter().map(|&(id, label)| (label, Some(id)));
        let wanted = known.ids_for(&so_far.collect::<Vec<_>>());
        let are_agreed = ids.is_confirmed.load(Ordering::Acquire)
            && self.own.iter().map(|(id, _)| *id).eq(wanted);
        self.compared = are_agreed.then_some(logged);
        if !are_agreed {
            // If the channel is full, the supervisor is about to look anyway.
            let _ = ids.due.0.try_send(());
        }
        are_agreed
    }

    /// The operation that states the labels, if the log lacks them.
    pub fn unstated(&mut self, node: &Node) -> Option<Op> {
        let takes_labels = node.replica().version() >= LABELS;
        let logged = self.compared.as_ref().filter(|_| takes_labels)?;
        let is_logged = |(id, label): &(StickId, Label)| {
            let found = logged.get(id);
            found.is_some_and(|it| self.is_stated || it.value == *label)
        };
        self.is_stated = self.own.iter().all(is_logged);
        (!self.is_stated).then(|| Op::Labels(self.own.clone()))
    }
}
