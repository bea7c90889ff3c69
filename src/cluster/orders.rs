//! `drain`, `disable` and `enable` in a cluster: any node gives them, and the log holds them.
//!
//! An order applies at once on the node that gets it, and is *unsent* until the log has it. Otherwise a
//! node only copies the log's orders, to have them when it is alone. An order belongs to the identity of a
//! group, and stays in the log when a file loses the group.

use std::collections::BTreeMap;

use tcpffee_raft::ids::{Index, NodeId};

use crate::groups::saved_groups::IdentityChanges;
use crate::groups::{Group, Status, StickId};
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::ops::{
    APPLIED_ORDERS, FAILOVERS, GroupOrder, LoggedOrder, NO_GROUP, ORDERS, Op,
};

/// One group of this node, with its order here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnOrder {
    pub stick_id: StickId,
    pub order: GroupOrder,
    /// The status by the file.
    pub configured: Status,
    /// `enable` overrides this node's file. That is this node's matter.
    pub is_enabled: bool,
}

impl OwnOrder {
    pub fn of(group: &Group, identity: u64) -> OwnOrder {
        let status = group.status_override.get();
        OwnOrder {
            stick_id: group.stick_id,
            order: GroupOrder {
                group: identity,
                status: status.filter(|it| *it != Status::Up),
                lasting: group.counters.lasting_order.get(),
                is_hold: group.counters.has_hold(),
            },
            configured: group.configured(),
            is_enabled: status == Some(Status::Up),
        }
    }

    /// The group with an order of the log. Only one that `is_news` overrides the file, as a reload ends that.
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

/// What a node has to do about orders.
#[derive(Debug, Default)]
pub(super) struct OrderSteps {
    pub ops: Vec<Op>,
    /// Groups that get another order, each with the log's status for it.
    pub changes: Vec<(OwnOrder, Option<Status>)>,
    /// The saved groups may be outdated.
    pub needs_saving: bool,
}

/// What this node still has to tell the log about orders. All maps go by the identities of groups.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    unsent: BTreeMap<u64, Unsent>,
    /// [`IdentityChanges::brought_along`]. Only a log of an earlier version has to be told.
    brought_along: Vec<(u64, Option<Status>)>,
    /// The log's orders as last followed; `None` until this process has had a lease.
    followed: Option<BTreeMap<u64, LoggedOrder>>,
    /// No member ends a lasting order when its file loses the group, as earlier versions do.
    log_keeps_removed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Unsent {
    order: GroupOrder,
    /// The stick id, if an operator has given the order. Otherwise this node has derived it from the log, and
    /// any newer order there counts more.
    number: Option<StickId>,
    /// The index of the last order for the group that this node knew.
    seen: Index,
}

impl Unsent {
    fn new(order: GroupOrder, number: Option<StickId>, last: Option<&LoggedOrder>) -> Unsent {
        let seen = last.map_or(Index(0), |it| it.at);
        Unsent {
            order,
            number,
            seen,
        }
    }
}

impl Orders {
    /// An operator has given an order.
    pub fn give(&mut self, own: OwnOrder, is_enable: bool) {
        let mut order = own.order;
        order.status = is_enable.then_some(Status::Up).or(order.status);
        self.send(order, own.stick_id);
    }

    /// Sends an order that an earlier process could not send.
    pub fn give_saved(&mut self, group: u64, lasting: Option<Status>) {
        self.send(GroupOrder::lasting(group, lasting), NO_GROUP);
    }

    /// `enable` for a group that this node's file lacks. Returns whether the log has an order to end.
    pub fn end_removed(&mut self, group: u64, log: &LogView) -> bool {
        let order = self.latest(group, &log.roles.orders);
        let keeps_out = order.is_some_and(GroupOrder::keeps_out);
        if keeps_out {
            self.give_saved(group, None);
        }
        keeps_out
    }

    /// Ends the plain orders that this node knows, of the groups that `ends` picks.
    pub fn end_plain(&mut self, log: &LogView, ends: impl Fn(u64) -> bool) {
        let is_ending = |order: GroupOrder| order.is_plain() && ends(order.group);
        for unsent in self.unsent.values_mut().filter(|it| is_ending(it.order)) {
            unsent.order = unsent.order.without_plain();
        }
        let logged = &log.roles.orders;
        for order in logged.values().map(|it| it.order) {
            if is_ending(order) && !self.unsent.contains_key(&order.group) {
                self.derive(order.without_plain(), logged);
            }
        }
    }

    /// This node's groups have changed.
    pub fn follow_groups(&mut self, changes: &IdentityChanges) {
        let mut moved = Vec::new();
        for &(old, group) in &changes.renamed {
            if let Some(&Unsent {
                order,
                number: Some(number),
                ..
            }) = self.unsent.get(&old)
            {
                self.unsent.remove(&old);
                moved.push((GroupOrder { group, ..order }, number));
            }
        }
        for (order, number) in moved {
            self.send(order, number);
        }
        self.brought_along.extend(&changes.brought_along);
        if mutated!(EndsOrdersOfRemoved) {
            for &group in &changes.removed {
                self.give_saved(group, None);
            }
        }
    }

    /// The lasting order to save for a group that has left the file, where `saved` is that so far.
    pub fn of_removed(&mut self, group: u64, saved: Option<Status>) -> Option<Status> {
        if let Some(unsent) = self.unsent.get(&group) {
            return unsent.order.lasting;
        }
        let Some(followed) = self.followed.as_ref().filter(|_| self.log_keeps_removed) else {
            return saved;
        };
        if let Some(logged) = followed.get(&group) {
            return logged.order.lasting;
        }
        if saved.is_some() {
            self.derive(GroupOrder::lasting(group, saved), &BTreeMap::new());
        }
        saved
    }

    /// Whether the log lacks an order that an operator has given this node.
    pub fn is_unsent(&self, group: u64) -> bool {
        self.unsent
            .get(&group)
            .is_some_and(|it| it.number.is_some())
    }

    /// Whether the log has all that this node has been told.
    pub fn are_sent(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Sends what the log lacks, and follows it otherwise. The node must have a lease. `is_cold`: no
    /// process has handed its orders over.
    pub(super) fn decide(
        &mut self,
        groups: &[OwnOrder],
        log: &LogView,
        own: NodeId,
        is_cold: bool,
    ) -> OrderSteps {
        let (logged, unsent_before) = (&log.roles.orders, self.unsent.len());
        if log.version < ORDERS {
            // Until all nodes know orders, each one has only its own. But an older order in the log
            // must not win then.
            self.unsent.retain(|group, _| logged.contains_key(group));
            self.brought_along
                .retain(|(group, _)| logged.contains_key(group));
            return OrderSteps {
                needs_saving: self.unsent.len() != unsent_before,
                ..OrderSteps::default()
            };
        }
        if log.version < FAILOVERS {
            // Older nodes take a hold for an order of `--keep`.
            self.unsent
                .values_mut()
                .for_each(|it| it.order.is_hold = false);
        }
        self.forget_done(logged);
        if is_cold && self.followed.is_none() {
            for it in logged
                .values()
                .filter(|it| it.by == own && it.order.is_plain())
            {
                self.derive(it.order.without_plain(), logged);
            }
        }
        for (group, lasting) in std::mem::take(&mut self.brought_along) {
            if log.version < APPLIED_ORDERS {
                self.derive(GroupOrder::lasting(group, lasting), logged);
            }
        }
        let member = log.agreed.members.get(&own);
        // The log moves the order of a renamed group when it learns of that.
        let is_stated = |group: &&OwnOrder| {
            let stated = member.and_then(|it| it.config.group(group.stick_id)?.identity);
            log.version < APPLIED_ORDERS || stated == Some(group.order.group)
        };
        let stated = groups.iter().filter(is_stated);
        let changes = Vec::from_iter(stated.filter_map(|group| self.follow(*group, logged)));
        let keeps_removed = member.is_some_and(|it| it.config.has_details());
        let has_news =
            self.followed.as_ref() != Some(logged) || self.log_keeps_removed != keeps_removed;
        if has_news {
            (self.followed, self.log_keeps_removed) = (Some(logged.clone()), keeps_removed);
        }
        OrderSteps {
            needs_saving: has_news || !changes.is_empty() || self.unsent.len() != unsent_before,
            changes,
            ops: self.ops(),
        }
    }

    /// The change that the log has for one group, if any.
    fn follow(
        &mut self,
        group: OwnOrder,
        logged: &BTreeMap<u64, LoggedOrder>,
    ) -> Option<(OwnOrder, Option<Status>)> {
        let identity = group.order.group;
        let Some(order) = self.latest(identity, logged) else {
            // From a standalone node, or from beside nodes that knew no orders.
            if group.order.keeps_out() {
                self.derive(group.order, logged);
            }
            return None;
        };
        let before = self.followed.as_ref().map(|it| it.get(&identity));
        let is_news = before.is_some_and(|before| before != logged.get(&identity));
        let new = group.following(order, is_news);
        (new != group && !self.is_unsent(identity)).then_some((new, order.status))
    }

    /// Sends an order of an operator.
    fn send(&mut self, order: GroupOrder, number: StickId) {
        let logged = self.followed.as_ref().and_then(|it| it.get(&order.group));
        self.unsent
            .insert(order.group, Unsent::new(order, Some(number), logged));
    }

    /// Sends an order that follows from these orders of the log, unless one of an operator is on its way.
    fn derive(&mut self, order: GroupOrder, logged: &BTreeMap<u64, LoggedOrder>) {
        if !self.is_unsent(order.group) {
            let unsent = Unsent::new(order, None, logged.get(&order.group));
            self.unsent.insert(order.group, unsent);
        }
    }

    /// The order that the log has for a group, or is about to get.
    fn latest(&self, group: u64, logged: &BTreeMap<u64, LoggedOrder>) -> Option<GroupOrder> {
        let unsent = self.unsent.get(&group).map(|it| it.order);
        unsent.or(logged.get(&group).map(|it| it.order))
    }

    fn forget_done(&mut self, logged: &BTreeMap<u64, LoggedOrder>) {
        self.unsent.retain(|group, unsent| {
            let newer = logged.get(group).filter(|it| it.at > unsent.seen);
            !newer.is_some_and(|it| unsent.number.is_none() || it.order == unsent.order)
        });
    }

    fn ops(&self) -> Vec<Op> {
        let op = |unsent: &Unsent| {
            let (order, seen) = (unsent.order, unsent.seen);
            unsent
                .number
                .map_or(Op::DerivedOrder { order, seen }, |number| Op::Order {
                    order,
                    number,
                })
        };
        self.unsent.values().map(op).collect()
    }
}
