//! Types with which an open connection checks that its stick is still valid, and reports a silent
//! server to the stick table.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::stick_table::StickTable;
use crate::util::clock::Millis;

/// How long a connection may cache the result [`Standing::Valid`]. The cached result is dropped
/// earlier if the node loses its Raft lease or its [`Position`] in the log changes.
pub(super) const VALID_FOR: Duration = Duration::from_millis(100);

/// Whether the client of an open connection still belongs to the connection's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The client still belongs to the connection's group. In a cluster, no other node can give the
    /// client another group at the moment.
    Valid,
    /// This cluster node cannot tell at the moment, for example because it has no lease from the
    /// Raft leader, or because a decision about the stick is pending.
    Unknown,
    /// The connection's stick is gone or unusable, so the client may get any group.
    Lost,
    /// The client now belongs to a different group than this connection.
    Moved,
    /// An operator has moved the client to another group with `tcpffee sticks move --close`.
    MovedByOperator,
}

/// A report to the stick table about an established connection whose server has stopped
/// acknowledging data. During this silence, the table treats the connection as still connecting.
/// The connection therefore does not prevent its client from moving to another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// The server has just become silent. If the connection ends during the silence, it must report
    /// `abandoned` instead of `closed`.
    Begins,
    /// The server is still silent. The table renews the stick, because the server may come back.
    Lasts,
    /// The server responds again, so the table treats the connection as established again.
    Ends,
}

/// The Raft log index up to which a node has applied the cluster's decisions about groups and
/// members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position(pub(super) u64);

/// Briefly caches that a connection's client still belongs to its group, so that the connection
/// need not lock the stick table each time it relays data.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Permit {
    position: Position,
    until: Millis,
}

impl Permit {
    /// Returns whether the connection's client still belongs to its group. Uses the cached result
    /// while that is valid, and otherwise calls `look_up` to query the table.
    pub fn check(
        &mut self,
        table: &dyn StickTable,
        now: Millis,
        look_up: impl FnOnce() -> Standing,
    ) -> Standing {
        // Read `is_ready` before `position`. A node gets its Raft lease, and so becomes ready, only
        // after it has applied all earlier log entries. The position read afterwards therefore
        // includes those entries.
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
