//! Shares `drain`, `disable` and `enable` orders in a cluster. An operator can give an order on any
//! node, and the Raft log stores it.
//!
//! An order applies at once on the node that receives it, and is *unsent* until the log has it.
//! Each node also keeps a copy of the log's orders, for times without a leader. An order refers to
//! a group's *identity*, a hash that does not depend on the group's number. An order with `--keep`
//! stays in the log when the group is removed. A plain order ends once no running node has the group.

use std::collections::{BTreeMap, BTreeSet};

use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::saved_groups::IdentityChanges;
use crate::groups::{Group, Status, StickId};
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::ops::{GroupOrder, LoggedOrder, NO_GROUP, Op};

/// One group of this node, with the drain or disable order that currently applies to the group on
/// this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnOrder {
    pub stick_id: StickId,
    pub order: GroupOrder,
    /// The status that the configuration file gives the group.
    pub configured: Status,
    /// Whether an `enable` order overrides the status in this node's configuration file. The
    /// override is local to this node.
    pub is_enabled: bool,
}

impl OwnOrder {
    pub fn of(group: &Group, identity: u64) -> OwnOrder {
        let order = group.order();
        OwnOrder {
            stick_id: group.stick_id,
            order: GroupOrder {
                group: identity,
                status: order.status,
                kept: order.kept,
                is_hold: order.is_hold,
            },
            configured: group.configured(),
            is_enabled: group.is_enabled(),
        }
    }

    /// Returns this group's state after applying `logged`, the cluster's order for the group.
    ///
    /// An `enable` overrides `drain` or `disabled` in the configuration file until the next reload.
    /// But the `enable` stays in the Raft log after that reload. So only an order that has just
    /// arrived (`is_news`) starts the override.
    fn following(self, logged: GroupOrder, is_news: bool) -> OwnOrder {
        let overrides =
            is_news && logged.status == Some(Status::Up) && self.configured != Status::Up;
        let status = logged.status.filter(|it| *it != Status::Up);
        OwnOrder {
            order: GroupOrder { status, ..logged },
            is_enabled: overrides || (self.is_enabled && status.is_none()),
            ..self
        }
    }
}

/// The actions that bring this node's drain and disable orders in line with the Raft log.
#[derive(Debug, Default)]
pub(super) struct OrderSteps {
    pub ops: Vec<Op>,
    /// The groups whose drain, disable or enable order changes on this node. Each comes with the
    /// status that the Raft log prescribes, or `None` if the order has ended.
    pub changes: Vec<(OwnOrder, Option<Status>)>,
    /// Whether the supervisor should save the groups' drain and disable orders to disk again.
    pub needs_saving: bool,
}

/// Tracks the drain, disable and enable orders that this node must still send to the Raft log, and
/// the orders that it has taken from the log. Each `u64` key is a group's *identity*: a hash of its
/// name, or of its targets if it has no name.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    unsent: BTreeMap<u64, Unsent>,
    /// The groups that this node has removed, while other running nodes may still have them.
    removed: BTreeSet<u64>,
    /// The [`IdentityChanges::heirs`] whose orders have yet to be compared with the Raft log.
    heirs: Vec<(u64, u64)>,
    /// The removed groups that have an heir. Their orders end even if they are kept.
    inherited_from: BTreeSet<u64>,
    /// The drain, disable and enable orders in the Raft log, as this node last applied them. `None`
    /// until it first applies them, which needs a lease.
    followed: Option<BTreeMap<u64, LoggedOrder>>,
    /// Whether the Raft log keeps a group's `--keep` order after the group is removed from a
    /// configuration file. A log of 0.2.0 does so only once it has this node's new configuration.
    log_keeps_removed: bool,
    /// The orders that other nodes have sent directly, and that this node has yet to apply.
    direct: BTreeMap<u64, GroupOrder>,
    /// The orders that this node has sent to or received from other nodes directly. Another node
    /// may write one of them to the Raft log late, so that it looks newer than the group's queued
    /// order. This list identifies such a late copy, which must not cancel the queued order. An
    /// entry is dropped once its group has no queued order.
    exchanged: Vec<GroupOrder>,
}

/// An operator's order that a node sends directly to the others, because the Raft log is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct DirectOrder {
    order: GroupOrder,
    /// The log index of the group's last order, as far as the sender knew.
    seen: u64,
}

/// Where a queued order comes from. That decides whether a newer order in the Raft log cancels it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// An operator gave the order on this node. It stays queued until the Raft log has it.
    Operator { stick_id: StickId },
    /// This node generated the order, such as the end of a removed group's order, or received it
    /// directly from another node. Any newer order in the Raft log cancels it.
    Derived,
}

/// An order that is queued for the Raft log.
#[derive(Clone, Copy, Debug)]
struct Unsent {
    order: GroupOrder,
    origin: Origin,
    /// The log index of the last drain, disable or enable order for this group, as far as this node
    /// knew when it queued the new order.
    seen: Index,
    /// Whether a command on this node has caused this order, and the other nodes lack it.
    needs_delivery: bool,
}

impl Unsent {
    fn new(order: GroupOrder, origin: Origin, last: Option<&LoggedOrder>) -> Unsent {
        let seen = last.map_or(Index(0), |it| it.at);
        Unsent {
            order,
            origin,
            seen,
            needs_delivery: origin != Origin::Derived,
        }
    }

    fn is_from_operator(&self) -> bool {
        self.origin != Origin::Derived
    }

    fn undelivered(&self) -> Option<DirectOrder> {
        self.needs_delivery.then_some(DirectOrder {
            order: self.order,
            seen: self.seen.0,
        })
    }
}

impl Orders {
    /// Queues an operator's drain, disable or enable order for the Raft log. `own` is the state of
    /// the group after this node has applied the order.
    pub fn give(&mut self, own: OwnOrder, is_enable: bool) {
        let mut order = own.order;
        order.status = is_enable.then_some(Status::Up).or(order.status);
        self.queue_operator_order(order, own.stick_id);
    }

    /// Queues a `--keep` order for the Raft log, such as a saved order that an earlier process
    /// could not send. If `kept` is `None`, the group's drain or disable order ends.
    pub fn give_saved(&mut self, group: u64, kept: Option<Status>) {
        self.queue_operator_order(GroupOrder::kept(group, kept), NO_GROUP);
    }

    /// Carries out `enable` for a group that is not in this node's configuration file. Returns
    /// whether the group had a drain or disable order to end.
    pub fn end_removed(&mut self, group: u64, log: &LogView) -> bool {
        let order = self.latest(group, &log.roles.orders);
        let keeps_out = order.is_some_and(GroupOrder::keeps_out);
        if keeps_out {
            self.give_saved(group, None);
        }
        keeps_out
    }

    /// Ends the plain orders of the groups that this node has removed, as soon as no running node
    /// has those groups. `groups` are this node's present groups.
    fn end_plain_of_removed(&mut self, groups: &[OwnOrder], log: &LogView) {
        if self.removed.is_empty() {
            return;
        }
        for group in groups {
            self.removed.remove(&group.order.group);
        }
        let running = log.agreed.members.values().filter(|it| it.present);
        let stated = running.flat_map(|it| &it.config.groups);
        let stated = BTreeSet::from_iter(stated.filter_map(|it| it.identity));
        let logged = &log.roles.orders;
        for group in std::mem::take(&mut self.removed) {
            if stated.contains(&group) {
                self.removed.insert(group);
            } else if let Some(order) = self.latest(group, logged).filter(|it| it.is_plain()) {
                self.replace(order.without_plain(), logged);
            }
        }
    }

    /// Ends the orders that have gone to an heir, once no node can have their former groups. A node
    /// that is down may return with its old file.
    fn end_inherited(&mut self, groups: &[OwnOrder], log: &LogView) {
        let (members, logged) = (log.agreed.members.values(), &log.roles.orders);
        self.inherited_from
            .retain(|&old| groups.iter().all(|it| it.order.group != old));
        if self.inherited_from.is_empty() || members.clone().any(|it| !it.present) {
            return;
        }
        let stated = members.flat_map(|it| &it.config.groups);
        let stated = BTreeSet::from_iter(stated.filter_map(|it| it.identity));
        for group in &self.inherited_from - &stated {
            self.inherited_from.remove(&group);
            if self
                .latest(group, logged)
                .is_some_and(GroupOrder::keeps_out)
            {
                self.replace(GroupOrder::kept(group, None), logged);
            }
        }
    }

    /// Puts `order` in place of its group's queued order, or else queues it.
    fn replace(&mut self, order: GroupOrder, logged: &BTreeMap<u64, LoggedOrder>) {
        match self.unsent.get_mut(&order.group) {
            Some(unsent) => unsent.order = order,
            None => self.derive(order, logged),
        }
    }

    /// Queues the order that each heir inherits. The order is taken from the Raft log, because this
    /// node's copy may be outdated. A newer order for the heir stays: an operator may have given it
    /// on a node that has renamed the service earlier.
    ///
    /// A group that has only lost a port lives on, and may get orders of its own. So only the first
    /// node that has its heir passes the order on.
    fn pass_on_to_heirs(&mut self, groups: &[OwnOrder], log: &LogView, own: NodeId) {
        if self.heirs.is_empty() {
            return;
        }
        let (logged, of_others) = (&log.roles.orders, identities_of_others(log, own));
        let here = BTreeMap::from_iter(groups.iter().map(|it| (it.order.group, it.order)));
        // An entry without a status only records that an order has ended with its group.
        let rank = |it: &LoggedOrder| it.order.status.map(|_| it.at);
        for (old, heir) in std::mem::take(&mut self.heirs) {
            if here.contains_key(&old) && of_others.contains(&heir) {
                // A starting node gives the heir its saved order before it knows that it is late.
                let has_inherited = here.get(&heir).is_some_and(|it| it.keeps_out());
                if has_inherited && self.latest(heir, logged).is_none() {
                    self.derive(GroupOrder::kept(heir, None), logged);
                }
            } else if let Some(old) = logged.get(&old)
                && logged.get(&heir).is_none_or(|own| rank(own) < rank(old))
            {
                self.derive(inherited(old.order, heir), logged);
            }
        }
    }

    /// Updates the queued drain, disable and enable orders after this node's groups have changed.
    /// Orders refer to a hash of the group's name, so an operator's queued order for a renamed
    /// group moves to the new hash.
    pub fn follow_groups(&mut self, changes: &IdentityChanges) {
        let mut moved = Vec::new();
        for &(old, group) in &changes.renamed {
            if let Some(&Unsent {
                order,
                origin: Origin::Operator { stick_id },
                ..
            }) = self.unsent.get(&old)
            {
                self.unsent.remove(&old);
                moved.push((GroupOrder { group, ..order }, stick_id));
            }
        }
        for (order, stick_id) in moved {
            self.queue_operator_order(order, stick_id);
        }
        for &(old, heir) in &changes.heirs {
            self.inherited_from.insert(old);
            match self.unsent.get(&old).filter(|it| it.is_from_operator()) {
                Some(unsent) => self.queue_operator_order(inherited(unsent.order, heir), NO_GROUP),
                None => self.heirs.push((old, heir)),
            }
        }
        self.removed.extend(&changes.removed);
        if mutated!(EndsOrdersOfRemoved) {
            for &group in &changes.removed {
                self.give_saved(group, None);
            }
        }
    }

    /// Returns the `--keep` order to save for a group that was removed from the configuration file.
    /// `saved` is the order that is on disk now. If the Raft log keeps such orders but lacks this
    /// one, the order is also queued for the log.
    pub fn of_removed(&mut self, group: u64, saved: Option<Status>) -> Option<Status> {
        if let Some(unsent) = self.unsent.get(&group) {
            return unsent.order.kept;
        }
        let Some(followed) = self.followed.as_ref().filter(|_| self.log_keeps_removed) else {
            return saved;
        };
        if let Some(logged) = followed.get(&group) {
            return logged.order.kept;
        }
        if saved.is_some() {
            self.derive(GroupOrder::kept(group, saved), &BTreeMap::new());
        }
        saved
    }

    /// Returns whether an operator has given this node a drain, disable or enable order for `group`
    /// that is not in the Raft log yet.
    pub fn has_queued_operator_order(&self, group: u64) -> bool {
        self.unsent
            .get(&group)
            .is_some_and(Unsent::is_from_operator)
    }

    /// Returns whether no order waits for the Raft log, neither an operator's nor one that this
    /// node has generated.
    pub fn is_queue_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Compares the drain, disable and enable orders of this node's `groups` with the Raft log.
    /// Returns the operations to propose, and the log's orders to apply locally. The node must have
    /// a lease.
    pub(super) fn decide(&mut self, groups: &[OwnOrder], log: &LogView, own: NodeId) -> OrderSteps {
        let (logged, unsent_before) = (&log.roles.orders, self.unsent.len());
        let member = log.agreed.members.get(&own);
        // A rename changes a group's identity. The log moves the group's order to the new identity
        // when it stores this node's new configuration. Until then, the group is `unstated`. Do not
        // apply the log's orders to such a group. Also hold back an operator's order for it, which
        // the moved order could overwrite.
        let (stated, unstated): (Vec<&OwnOrder>, Vec<_>) = groups.iter().partition(|group| {
            let stated = member.and_then(|it| it.config.group(group.stick_id)?.identity);
            stated == Some(group.order.group)
        });
        let waits = |unsent: &Unsent| {
            let mut identities = unstated.iter().map(|it| it.order.group);
            unsent.is_from_operator() && identities.any(|it| it == unsent.order.group)
        };
        self.forget_done(logged, waits);
        self.pass_on_to_heirs(groups, log, own);
        // An earlier process may have removed a group while it had no leader.
        if self.followed.is_none() && !groups.is_empty() {
            let plain = logged.iter().filter(|(_, it)| it.order.is_plain());
            self.removed.extend(plain.map(|(group, _)| group));
        }
        self.end_plain_of_removed(groups, log);
        self.end_inherited(groups, log);
        let changes = Vec::from_iter(stated.iter().filter_map(|it| self.follow(**it, logged)));
        let keeps_removed = member.is_some_and(|it| it.config.has_details());
        let has_news =
            self.followed.as_ref() != Some(logged) || self.log_keeps_removed != keeps_removed;
        if has_news {
            (self.followed, self.log_keeps_removed) = (Some(logged.clone()), keeps_removed);
        }
        OrderSteps {
            needs_saving: has_news || !changes.is_empty() || self.unsent.len() != unsent_before,
            changes,
            ops: self.ops(waits),
        }
    }

    /// Applies the latest drain, disable or enable order to `group`. Returns the group's new state
    /// and the ordered status. Returns `None` if nothing changes, or if an operator's order for the
    /// group has not reached the Raft log yet.
    fn follow(
        &mut self,
        group: OwnOrder,
        logged: &BTreeMap<u64, LoggedOrder>,
    ) -> Option<(OwnOrder, Option<Status>)> {
        let identity = group.order.group;
        let Some(order) = self.latest(identity, logged) else {
            // The log has no drain or disable order for this group, so queue the local order, if
            // any. Such an order was given while this node was standalone, or by a release
            // that did not share orders.
            if group.order.keeps_out() {
                self.derive(group.order, logged);
            }
            return None;
        };
        let before = self.followed.as_ref().map(|it| it.get(&identity));
        let is_news = before.is_some_and(|before| before != logged.get(&identity));
        let new = group.following(order, is_news);
        (new != group && !self.has_queued_operator_order(identity)).then_some((new, order.status))
    }

    /// Queues an operator's drain, disable or enable order for the Raft log, replacing any queued
    /// order for the same group.
    fn queue_operator_order(&mut self, order: GroupOrder, stick_id: StickId) {
        let logged = self.followed.as_ref().and_then(|it| it.get(&order.group));
        let unsent = Unsent::new(order, Origin::Operator { stick_id }, logged);
        self.unsent.insert(order.group, unsent);
    }

    /// Queues a change of a group's drain or disable order that this node has generated itself,
    /// such as the end of a removed group's order. Does nothing if an operator's order for the
    /// group is already queued.
    fn derive(&mut self, order: GroupOrder, logged: &BTreeMap<u64, LoggedOrder>) {
        if !self.has_queued_operator_order(order.group) {
            let unsent = Unsent::new(order, Origin::Derived, logged.get(&order.group));
            self.unsent.insert(order.group, unsent);
        }
    }

    /// Returns the newest drain, disable or enable order for `group`: this node's queued order if
    /// there is one, otherwise the order in the Raft log.
    fn latest(&self, group: u64, logged: &BTreeMap<u64, LoggedOrder>) -> Option<GroupOrder> {
        let unsent = self.unsent.get(&group).map(|it| it.order);
        unsent.or(logged.get(&group).map(|it| it.order))
    }

    /// Drops the queued orders that the Raft log has, or has overruled. Keeps those for which `waits`
    /// is true, because they have not been sent.
    fn forget_done(
        &mut self,
        logged: &BTreeMap<u64, LoggedOrder>,
        waits: impl Fn(&Unsent) -> bool,
    ) {
        self.unsent.retain(|group, unsent| {
            let newer = logged
                .get(group)
                .filter(|it| it.at > unsent.seen && !waits(unsent));
            if let Some(late) =
                newer.filter(|it| it.order != unsent.order && self.exchanged.contains(&it.order))
            {
                unsent.seen = late.at;
                return true;
            }
            !newer.is_some_and(|it| !unsent.is_from_operator() || it.order == unsent.order)
        });
        self.exchanged
            .retain(|it| self.unsent.contains_key(&it.group));
    }

    /// Returns an operation for each queued order, except those for which `waits` is true.
    fn ops(&self, waits: impl Fn(&Unsent) -> bool) -> Vec<Op> {
        let op = |unsent: &Unsent| {
            let (order, seen) = (unsent.order, unsent.seen);
            match unsent.origin {
                Origin::Operator { stick_id } => Op::Order {
                    order,
                    number: stick_id,
                },
                Origin::Derived => Op::DerivedOrder { order, seen },
            }
        };
        self.unsent
            .values()
            .filter(|it| !waits(it))
            .map(op)
            .collect()
    }
}

/// Returns the identities of the groups that the members other than `own` have stated in the Raft log.
pub(super) fn identities_of_others(log: &LogView, own: NodeId) -> BTreeSet<u64> {
    let others = log.agreed.members.iter().filter(|(node, _)| **node != own);
    let stated = others.flat_map(|(_, it)| &it.config.groups);
    stated.filter_map(|it| it.identity).collect()
}

/// Returns `order` for the group `heir`. An `enable` only ends the heir's order, and does not
/// override its configuration.
fn inherited(order: GroupOrder, heir: u64) -> GroupOrder {
    GroupOrder {
        group: heir,
        status: order.status.filter(|it| *it != Status::Up),
        ..order
    }
}

/// Methods for the orders that nodes send each other directly, while the Raft log is slow.
impl Orders {
    /// Returns the operators' orders that neither the Raft log nor another node has.
    pub fn undelivered(&self) -> Vec<DirectOrder> {
        self.unsent
            .values()
            .filter_map(Unsent::undelivered)
            .collect()
    }

    fn note_exchanged(&mut self, orders: &[DirectOrder]) {
        for it in orders {
            if !self.exchanged.contains(&it.order) {
                self.exchanged.push(it.order);
            }
        }
    }

    pub fn note_delivered(&mut self, orders: &[DirectOrder]) {
        self.note_exchanged(orders);
        for unsent in self.unsent.values_mut() {
            unsent.needs_delivery &= !unsent.undelivered().is_some_and(|it| orders.contains(&it));
        }
    }

    /// Accepts the orders that another node has sent directly. Each is also queued for the Raft
    /// log, because the sender may fail before it has written the order there.
    ///
    /// Ignores an order if the log has a newer order for the group than the sender had seen, or if
    /// this node has an order for the group that it has yet to deliver.
    pub fn take_direct(&mut self, orders: &[DirectOrder], log: &LogView) {
        self.note_exchanged(orders);
        for &DirectOrder { order, seen } in orders {
            let logged = log.roles.orders.get(&order.group);
            let own = self.unsent.get(&order.group).and_then(Unsent::undelivered);
            if own.is_none() && logged.is_none_or(|it| it.at.0 <= seen) {
                self.unsent.insert(
                    order.group,
                    Unsent {
                        seen: Index(seen),
                        ..Unsent::new(order, Origin::Derived, None)
                    },
                );
                self.direct.insert(order.group, order);
            }
        }
    }

    /// Returns the changes of this node's `groups` that the newly accepted orders cause.
    pub(super) fn follow_direct(
        &mut self,
        groups: impl Iterator<Item = OwnOrder>,
    ) -> Vec<(OwnOrder, Option<Status>)> {
        let direct = std::mem::take(&mut self.direct);
        let follow = |group: OwnOrder| {
            let order = *direct.get(&group.order.group)?;
            (!self.has_queued_operator_order(order.group))
                .then(|| (group.following(order, true), order.status))
        };
        if direct.is_empty() {
            Vec::new()
        } else {
            groups.filter_map(follow).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_order_has_the_fields_of_released_versions() {
        let order = GroupOrder::kept(7, Some(Status::Draining));
        assert_eq!(
            serde_json::to_string(&DirectOrder { order, seen: 3 }).unwrap(),
            r#"{"order":{"group":7,"status":"Draining","lasting":"Draining","is_hold":false},"seen":3}"#
        );
    }
}
