//! Operators' orders. The log only keeps them: each node applies them to its own groups, and states
//! the result with its configuration.

use std::sync::Arc;

use super::{Now, Sender, TableState};
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::codec::MAX_GROUPS;
use crate::stick_table::replicated::ops::{GroupOrder, LoggedOrder, Outcome};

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
        let orders = &mut self.agreement.orders;
        orders.insert(order.group, LoggedOrder { order, by, at });
        if orders.len() > MAX_GROUPS {
            let logged = orders.values();
            let oldest = logged.min_by_key(|it| (it.order.keeps_out(), it.at, it.order.group));
            if let Some(group) = oldest.map(|it| it.order.group) {
                orders.remove(&group);
            }
        }
        if order.status == Some(Status::Up) {
            self.enable_everywhere(number);
        }
        self.update_agreement(now);
        self.publish();
        Outcome::Done
    }

    /// What a dead node has stated counts for another minute, and it cannot follow the order.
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
