//! Tells the operator what a reload has done, or would do, to drain, disable and enable orders.
//! A start or an upgrade that applies an edited file counts as a reload.

use crate::config::GroupId;
use crate::groups::saved_groups::{Renumbering, SavedGroups};
use crate::groups::{Group, Groups, HOLD_REASON, Status, override_reason};
use crate::logging::Program;
use crate::proxy::generation::Generation;
use crate::util::joined;

/// A group's drain, disable or enable order as it was before a reload.
#[derive(Debug)]
pub struct PreviousOrder {
    id: GroupId,
    title: String,
    status: Status,
    is_kept: bool,
}

/// Returns the current drain, disable or enable order of every group that has one.
pub fn present_orders(groups: &Groups) -> Vec<PreviousOrder> {
    let orders = groups.iter().filter_map(|group| {
        Some(PreviousOrder {
            id: group.id,
            status: group.ordered_status()?,
            title: group.title(),
            is_kept: group.order().kept.is_some(),
        })
    });
    orders.collect()
}

/// Returns the drain and disable orders that the previous process has saved.
pub fn saved_orders(saved: &SavedGroups) -> Vec<PreviousOrder> {
    let orders = saved.orders().filter_map(|(id, title, order)| {
        Some(PreviousOrder {
            id,
            title,
            status: order.status?,
            is_kept: order.kept.is_some(),
        })
    });
    orders.collect()
}

impl PreviousOrder {
    /// Returns whether the order's group has been removed, or has passed the order on.
    pub fn has_changed(&self, renumbering: &Renumbering) -> bool {
        !renumbering.numbers.contains_key(&self.id)
            || renumbering.heir_numbers.contains_key(&self.id)
    }

    /// Returns a line that tells what the reload to `new` has done to this order.
    pub fn describe(&self, renumbering: &Renumbering, new: &Generation) -> String {
        let reason = override_reason(self.status, false);
        let heirs = self.heirs(renumbering, new);
        let verb = if heirs.len() == 1 {
            "inherits"
        } else {
            "inherit"
        };
        let inheritance =
            (!heirs.is_empty()).then(|| format!("{} {verb} the order", joined(heirs)));
        let Some(group) = self.group(renumbering, new) else {
            let fate = inheritance.as_deref().unwrap_or(match self.status {
                Status::Up => "the order has ended",
                _ if self.is_kept => "the order will apply again if it comes back",
                _ if new.config.peers.is_empty() => {
                    "the order has ended, because no group inherits it"
                }
                _ => "no group inherits the order, so it ends when no running node has the group",
            });
            return format!(
                "{}, {reason}, is not configured any more; {fate}",
                self.title
            );
        };
        let (title, order, program) = (group.title(), group.order(), Program::ThisProcess);
        let line = match order.status {
            Some(status) if order.is_held() => format!("{title} is {status}: {HOLD_REASON}"),
            Some(status) => format!(
                "{title} stays {status}, as ordered by `{program} {}{}`",
                status.command(),
                if order.is_plain() { "" } else { " --keep" }
            ),
            None => format!(
                "{title} is no longer {reason}; the configuration applies again. To repeat it: \
                 {program} {} {}",
                self.status.command(),
                group.settings.handle()
            ),
        };
        line + &inheritance.map_or_default(|it| format!("; {it}"))
    }

    /// Returns a warning if a reload to `new` would end this order, or pass it on.
    pub fn forecast(&self, renumbering: &Renumbering, new: &Generation) -> Option<String> {
        let (title, reason) = (&self.title, override_reason(self.status, false));
        if self.status == Status::Up {
            return Some(format!("{title} would no longer be {reason}"));
        }
        let (heirs, lives_on) = (
            self.heirs(renumbering, new),
            self.group(renumbering, new).is_some(),
        );
        let fate = if !heirs.is_empty() {
            &format!("{} would inherit the order", joined(heirs))
        } else if lives_on {
            return None;
        } else if self.is_kept {
            "the order would apply again if it comes back"
        } else {
            "the order would end, because no group would inherit it"
        };
        let change = if lives_on { "lose ports" } else { "be removed" };
        Some(format!("{title}, {reason}, would {change}; {fate}"))
    }

    fn group<'g>(&self, renumbering: &Renumbering, new: &'g Generation) -> Option<&'g Group> {
        new.groups.get(*renumbering.numbers.get(&self.id)?)
    }

    /// Returns the titles of the groups that inherit this order. No group inherits an `enable`.
    fn heirs(&self, renumbering: &Renumbering, new: &Generation) -> Vec<String> {
        let numbers = renumbering
            .heir_numbers
            .get(&self.id)
            .filter(|_| self.status != Status::Up);
        let heirs = numbers
            .into_iter()
            .flatten()
            .filter_map(|&id| new.groups.get(id));
        heirs.map(Group::title).collect()
    }
}
