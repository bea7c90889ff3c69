//! Applies operators' drain, disable and enable orders.
//!
//! An order names its group by an *identity*: a hash of the group's name or targets, which does not
//! change when the group is renumbered. The state machine applies an order to the groups that
//! members have sent with that identity. Nodes of older versions apply orders themselves, and send
//! the resulting status with their configuration.
//!
//! While configuration files differ, members may send one group with several identities, for
//! example during a rename. All those identities get the same order. An order is kept even after
//! the last member has removed the group.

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

/// For each group in any member's configuration: its id in the stick table, and the hash by which
/// drain and disable orders refer to it (its identity).
pub(super) struct Identities(BTreeSet<(StickId, u64)>);

impl Identities {
    fn of(&self, id: StickId) -> impl Iterator<Item = u64> {
        self.0.range((id, 0)..=(id, u64::MAX)).map(|it| it.1)
    }

    /// Returns the group ids whose identity (the hash of a group's name or targets) also occurs
    /// under another id.
    ///
    /// This happens briefly if members start together, and their configuration files number the
    /// groups differently. One id then stands for different groups on different members, and a
    /// drain or disable order for one of those groups must not spread to the others.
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
    /// Applies `Op::Order`: stores a drain, disable or enable order. If members have the group
    /// under different names, for example during a rename, the order is stored for each name.
    /// `number` is the group's id in the stick table.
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

    /// Sets the group to Up in every member's stored configuration, because `tcpffee enable`
    /// overrides the configuration files. This includes dead members, because the cluster keeps
    /// using a dead member's configuration for a minute.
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

    /// Keeps drain and disable orders attached to groups that were renamed, or whose targets have
    /// changed. Call this after a member has sent the configuration `stated` at log index `at`.
    ///
    /// Orders are stored by a group's identity, a hash of its name or targets. The new identity
    /// inherits the order, and the old one loses it once no member uses that identity. `before` has
    /// the identities before the change, and `is_first` is `true` if the member had no
    /// configuration yet.
    pub(super) fn move_orders(
        &mut self,
        before: &Identities,
        stated: &MemberConfig,
        is_first: bool,
        at: Index,
    ) {
        let after = self.identities();
        // If one group name occurs under two ids, skip those ids, but only for a member's first
        // configuration. In a later configuration, it means that groups have swapped names, so
        // their drain and disable orders must move.
        let disputed = is_first.then(|| after.disputed());
        let mut changes = Vec::new();
        for &(id, new) in after.0.difference(&before.0) {
            if disputed.as_ref().is_some_and(|it| it.contains(&id)) {
                continue;
            }
            let old = before.of(id).filter_map(|it| self.orders.get(&it));
            // A node that was cut off may already have sent a drain or disable order under the
            // group's new name. The newest order wins.
            let own = self.orders.get(&new).filter(|it| it.order.status.is_some());
            let newest = old.chain(own).max_by_key(|it| it.at);
            for (newest, group) in newest
                .into_iter()
                .flat_map(|it| after.of(id).map(move |group| (it, group)))
            {
                // Do not pass an enable order on to the group's new name, because that order has
                // already overridden the status in the configuration files.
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
                let order = GroupOrder::kept(old, None);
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
