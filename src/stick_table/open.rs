//! What the table tells a connection that is open already, and what it learns from one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::stick_table::route::StickTable;
use crate::util::clock::Millis;

/// How long [`Standing::Valid`] stays true, if the node has a lease and its [`Position`] stays.
pub(super) const VALID_FOR: Duration = Duration::from_millis(100);

/// Whether the client of an open connection still belongs to the connection's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It does, and no node can give it another group at the moment.
    Valid,
    /// This node cannot tell now: it has no lease, or the cluster is deciding.
    Unknown,
    /// The connection's entry is gone or unusable: the client may get any group.
    Lost,
    /// The client has another group.
    Moved,
    /// The same by `tcpffee sticks move --close`.
    MovedByOperator,
}

/// The server of an established connection acknowledges nothing. Meanwhile the connection counts as
/// one that is being made, and does not keep its client from getting another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// If the connection ends from now on, it reports `abandoned`.
    Begins,
    /// The entry must not expire: the server may come back.
    Lasts,
    /// The connection counts as established again.
    Ends,
}

/// How far a node has followed the cluster's decisions about groups and members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position(pub(super) u64);

/// What the cluster has decided about the group of a connection. The node may have missed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupPast {
    pub(crate) was_disabled: bool,
    /// The longest time that the connection was open during one drain which has ended.
    pub(crate) drained_for: Option<Duration>,
    /// How long the present drain has lasted, at least.
    pub(crate) draining_for: Option<Duration>,
}

/// Remembers that a connection's standing was valid, so that it need not lock the table each time it
/// relays.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Permit {
    position: Position,
    until: Millis,
}

impl Permit {
    /// The standing now. `look_up` asks the table.
    pub fn check(
        &mut self,
        table: &dyn StickTable,
        now: Millis,
        look_up: impl FnOnce() -> Standing,
    ) -> Standing {
        // In this order: a lease begins only when everything before it is applied.
        let (is_ready, position) = (table.is_ready(), table.position());
        if is_ready && position == self.position && now < self.until {
            return Standing::Valid;
        }
        let standing = look_up();
        if standing == Standing::Valid {
            let until = now + VALID_FOR;
            *self = Permit { position, until };
        }
        standing
    }
}
