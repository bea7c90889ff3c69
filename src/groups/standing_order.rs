//! A group's drain or disable order, and its forms in a running group and in the file
//! `<stick table>.groups`.

use serde::{Deserialize, Serialize};

use super::Status;
use super::state::StateCell;

/// A group's drain or disable order. It lasts through reloads and restarts, until `tcpffee enable`.
/// A *plain* order, one given without `--keep`, also ends when the group is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredOrder", into = "StoredOrder")]
pub(crate) struct StandingOrder {
    /// Draining or Disabled, or `None` if the group has no order.
    pub status: Option<Status>,
    /// The status that outlasts the group's removal. It comes from `--keep`, or from a hold.
    pub kept: Option<Status>,
    /// Whether `kept` comes from a failed check with `rise = "manual"`, not from an operator.
    pub is_hold: bool,
    /// Counts the operators' `drain` and `disable` commands, also repeated ones, so that
    /// `enable --wait` notices them. Orders that come from the Raft log do not count.
    pub commands: u64,
}

impl StandingOrder {
    /// Returns the order after an operator's `drain`, `disable` or `enable`. A plain order that
    /// replaces a kept one is kept too.
    pub fn after_command(self, ordered: Status, keep: bool) -> StandingOrder {
        let status = Some(ordered).filter(|it| *it != Status::Up);
        StandingOrder {
            status,
            kept: status.filter(|_| keep || self.kept.is_some()),
            is_hold: false,
            commands: self.commands + u64::from(status.is_some()),
        }
    }

    /// Returns the order after a check with `rise = "manual"` has failed. A more severe order
    /// stays in force.
    pub fn after_hold(self, status: Status) -> StandingOrder {
        StandingOrder {
            status: self.status.max(Some(status)),
            kept: Some(status),
            is_hold: true,
            ..self
        }
    }

    pub fn after_removal(self) -> StandingOrder {
        StandingOrder {
            status: self.kept,
            ..self
        }
    }

    pub fn is_plain(self) -> bool {
        self.status.is_some() && self.status != self.kept
    }

    /// Returns whether a hold decides the group's status. It does not if an operator has given a more
    /// severe order.
    pub fn is_held(self) -> bool {
        self.is_hold && self.status == self.kept
    }

    /// Packs the order into one number: two bits for each status, one for the hold, and the rest
    /// for the count of commands. A hold without a kept status has ended, and is left out.
    fn to_bits(self) -> u64 {
        let bits = |status: Option<Status>| status.unwrap_or(Status::Up) as u64;
        let is_hold = u64::from(self.is_hold && self.kept.is_some());
        bits(self.status) | bits(self.kept) << 2 | is_hold << 4 | self.commands << 5
    }

    fn from_bits(bits: u64) -> StandingOrder {
        let status = |bits: u64| Some(Status::from_number(bits & 3)).filter(|it| *it != Status::Up);
        StandingOrder {
            status: status(bits),
            kept: status(bits >> 2),
            is_hold: bits >> 4 & 1 == 1,
            commands: bits >> 5,
        }
    }
}

/// The [`StandingOrder`] of a running group. Workers read it for each connection, without a lock.
#[derive(Debug, Default)]
pub(super) struct OrderCell(StateCell);

impl OrderCell {
    pub fn new(order: StandingOrder) -> OrderCell {
        OrderCell(StateCell::new(order.to_bits()))
    }

    pub fn get(&self) -> StandingOrder {
        StandingOrder::from_bits(self.0.get())
    }

    pub fn set(&self, order: StandingOrder) {
        self.0.set(order.to_bits());
    }
}

/// A [`StandingOrder`] in the file. Versions up to 0.7.1 read only `order` and `is_hold`, so they
/// take every order for a kept one.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredOrder {
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<Command>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_hold: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_plain: bool,
    /// The kept order that remains when a plain `order` ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    remains: Option<Command>,
    #[serde(skip_serializing_if = "Option::is_none")]
    commands: Option<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Drain,
    Disable,
}

impl Command {
    fn of(status: Status) -> Option<Command> {
        match status {
            Status::Up => None,
            Status::Draining => Some(Command::Drain),
            Status::Disabled => Some(Command::Disable),
        }
    }

    fn status(self) -> Status {
        match self {
            Command::Drain => Status::Draining,
            Command::Disable => Status::Disabled,
        }
    }
}

impl From<StandingOrder> for StoredOrder {
    fn from(order: StandingOrder) -> StoredOrder {
        let is_plain = order.is_plain();
        StoredOrder {
            order: order.status.or(order.kept).and_then(Command::of),
            is_hold: order.is_hold,
            is_plain,
            remains: order.kept.filter(|_| is_plain).and_then(Command::of),
            commands: Some(order.commands).filter(|it| *it > 0),
        }
    }
}

impl From<StoredOrder> for StandingOrder {
    fn from(stored: StoredOrder) -> StandingOrder {
        let kept = if stored.is_plain {
            stored.remains
        } else {
            stored.order
        };
        StandingOrder {
            status: stored.order.map(Command::status),
            kept: kept.map(Command::status),
            is_hold: stored.is_hold,
            commands: stored.commands.unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Status::{Disabled, Draining, Up};

    #[test]
    fn every_order_is_read_as_written_and_has_its_status_in_the_field_of_old_versions() {
        let plain = StandingOrder::default().after_command(Disabled, false);
        let kept = StandingOrder::default().after_command(Draining, true);
        for (order, field, after_removal) in [
            (plain, Some("disable"), None),
            (plain.after_hold(Draining), Some("disable"), Some(Draining)),
            (kept, Some("drain"), Some(Draining)),
            (
                kept.after_command(Disabled, false),
                Some("disable"),
                Some(Disabled),
            ),
            (kept.after_command(Up, false), None, None),
        ] {
            let stored = serde_json::to_value(order).unwrap();
            assert_eq!(stored["order"].as_str(), field);
            assert_eq!(StandingOrder::deserialize(stored).unwrap(), order);
            assert_eq!(OrderCell::new(order).get(), order);
            assert_eq!(order.after_removal().status, after_removal);
        }
    }
}
