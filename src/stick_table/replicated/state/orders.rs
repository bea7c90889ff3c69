//! Operators' orders. The log applies them to the groups that members have stated with an identity. Nodes
//! of earlier versions apply them themselves, and state the result with their configuration.
//!
//! While files differ, members state one group with several identities, as when it gets another name. All of
//! them have the same order. An order stays when the last member loses the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tcpffee_raft::ids::Index;

use super::agreement::Agreement;
use super::{Now, Sender, TableState};
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::codec::MAX_GROUPS;
use crate::stick_table::replicated::ops::{
    GroupOrder, LoggedOrder, MemberConfig, NO_GROUP, Outcome,
};

/// The identities that members have stated, each with its stick id.
pub(super) struct Identities(BTreeSet<(StickId, u64)>);

impl Identities {
    fn of(&self, id: StickId) -> impl Iterator<Item = u64> {
        self.0.range((id, 0)..=(id, u64::MAX)).map(|it| it.1)
    }

    /// The ids of identities that are stated under several. Members that start together with differently
    /// numbered files do that for a moment. Such an id stands for different groups, which share no order.
    fn disputed(&self) -> BTreeSet<StickId> {
        let mut ids = BTreeMap::new();
        let pairs = self
            .0
            .iter()
            .filter_map(|&(id, identity)| Some([id, ids.insert(identity, id)?]));
        pairs.flatten().collect()
    }
}

impl TableState {
    /// `number`: the group's stick id.
    pub(super) fn order(
        &mut self,
        now: Now,
        sender: Sender,
        order: GroupOrder,
        number: StickId,
    ) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        let (by, at) = (sender.node, now.index);
        let stated = self.agreement.identities();
        let disputed = stated.disputed();
        let ids = stated
            .0
            .iter()
            .filter(|it| it.1 == order.group && !disputed.contains(&it.0));
        for group in ids.flat_map(|it| stated.of(it.0)).chain([order.group]) {
            let order = GroupOrder { group, ..order };
            self.agreement.keep_order(LoggedOrder { order, by, at });
        }
        if order.status == Some(Status::Up) {
            self.enable_everywhere(number);
        }
        self.update_agreement(now);
        self.publish();
        Outcome::Done
    }

    pub(super) fn derived_order(
        &mut self,
        now: Now,
        sender: Sender,
        order: GroupOrder,
        seen: Index,
    ) -> Outcome {
        let logged = self.agreement.orders.get(&order.group);
        if logged.is_some_and(|it| it.at > seen) {
            return Outcome::Stale;
        }
        self.order(now, sender, order, NO_GROUP)
    }

    /// `enable` overrides the files. What a dead node has stated counts for another minute.
    fn enable_everywhere(&mut self, number: StickId) {
        let members = self.agreement.members.values_mut();
        for config in members.filter_map(|member| member.config.as_mut()) {
            let groups = Arc::make_mut(config).groups.iter_mut();
            for group in groups.filter(|group| group.id == number) {
                group.status = Status::Up;
            }
        }
    }
}

impl Agreement {
    pub(super) fn identities(&self) -> Identities {
        let configs = self.members.values().filter_map(|it| it.config.as_ref());
        let groups = configs.flat_map(|config| &config.groups);
        Identities(
            groups
                .filter_map(|it| Some((it.id, it.identity?)))
                .collect(),
        )
    }

    /// A member has stated another configuration at this index. A group's new identity gets its order, and
    /// the old one loses it when the last member replaces it. `is_first`: the member had no configuration.
    pub(super) fn move_orders(
        &mut self,
        before: &Identities,
        stated: &MemberConfig,
        is_first: bool,
        at: Index,
    ) {
        let after = self.identities();
        // In a later configuration, groups have exchanged their names.
        let disputed = is_first.then(|| after.disputed());
        let mut changes = Vec::new();
        for &(id, new) in after.0.difference(&before.0) {
            if disputed.as_ref().is_some_and(|it| it.contains(&id)) {
                continue;
            }
            let old = before.of(id).filter_map(|it| self.orders.get(&it));
            // It may have an order from a node that was cut off.
            let own = self.orders.get(&new).filter(|it| it.order.status.is_some());
            let newest = old.chain(own).max_by_key(|it| it.at);
            for (newest, group) in newest
                .into_iter()
                .flat_map(|it| after.of(id).map(move |group| (it, group)))
            {
                // That `enable` has overridden the files is past.
                let status = newest.order.status.filter(|it| *it != Status::Up);
                let order = GroupOrder {
                    group,
                    status,
                    ..newest.order
                };
                let is_same = self.orders.get(&group).is_some_and(|it| it.at == newest.at);
                changes.extend((!is_same).then_some(LoggedOrder {
                    order,
                    at,
                    ..*newest
                }));
            }
        }
        let in_use: BTreeSet<u64> = after.0.iter().map(|it| it.1).collect();
        for &(id, old) in before.0.difference(&after.0) {
            let is_replaced =
                stated.group(id).is_some_and(|it| it.identity.is_some()) && !in_use.contains(&old);
            if let Some(&logged) = self.orders.get(&old).filter(|_| is_replaced) {
                let order = GroupOrder::lasting(old, None);
                changes.push(LoggedOrder {
                    order,
                    at,
                    ..logged
                });
            }
        }
        changes.into_iter().for_each(|it| self.keep_order(it));
    }

    fn keep_order(&mut self, logged: LoggedOrder) {
        self.orders.insert(logged.order.group, logged);
        if self.orders.len() > MAX_GROUPS {
            let logged = self.orders.values();
            let oldest = logged.min_by_key(|it| (it.order.keeps_out(), it.at, it.order.group));
            if let Some(group) = oldest.map(|it| it.order.group) {
                self.orders.remove(&group);
            }
        }
    }
}
