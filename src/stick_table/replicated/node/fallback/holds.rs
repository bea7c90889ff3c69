//! Reviews the holds that a node has left in the log, while it serves alone but reaches a leader.
//!
//! A lone node reports no connections, and the leader does not unregister a node that it still
//! hears. So the node's holds outlive their connections for as long as a link keeps failing. They
//! protect sticks that the node still uses, but they must not keep clients at a dead server.

use std::collections::HashMap;
use std::time::Duration;

use tcpffee_raft::ids::LogTime;

use super::{Absence, Fallback};
use crate::stick_table::replicated::entry::{Entry, after};
use crate::stick_table::replicated::node::leader_duties::REGISTRATION_TIMEOUT;
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Cursor, Key};
use crate::util::clock::in_ms;
use crate::util::locks::Lock;

/// The time within which the log ends a hold, after its node has gone silent or has sent a release.
/// The end of a hold extends the stick's life, which must not be mistaken for activity of the
/// client.
const HOLDS_END_WITHIN: Duration = REGISTRATION_TIMEOUT.saturating_add(Duration::from_secs(2));

/// The clients whose holds this node has released while it served alone. Each has the log time for
/// [`Fallback::majority_since`].
pub(super) type Released = HashMap<Key, LogTime>;

/// How a lone node uses a stick of the replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    /// The client has an open connection to the stick's group, or would get that group again.
    InUse,
    /// The client has no such connection, and the server is dead or the client has left it.
    Ended,
    /// The client is not in the fallback table, and the server works.
    Idle,
}

impl Fallback {
    /// Scans part of the replica, and advances `cursor`, which wraps around. Returns an
    /// `Op::Release` for each hold that keeps a client at a server that it must leave or has left.
    /// Returns an `Op::Hold` for each stick that was released in this way, and is in use again.
    pub(in super::super) fn review_holds(&self, cursor: &mut Cursor) -> Vec<Op> {
        let own_bit = self.cx.replica.bit_of(self.cx.identity.node);
        let is_held = |stick: &Entry| stick.holders() & own_bit != 0;
        let (released, mut sticks) = (self.released.locked(), Vec::new());
        let was_released =
            |stick: &Entry| !released.is_empty() && released.contains_key(&stick.key().to_key());
        let next = self.visit_replica(*cursor, |stick| {
            if !stick.is_removed() && (is_held(stick) || was_released(stick)) {
                sticks.push(stick.clone());
            }
        });
        drop(released);
        *cursor = next.unwrap_or(Cursor::START);
        let review = |stick: &Entry| match (is_held(stick), self.usage_of(stick)) {
            (true, Usage::Ended) => self.release(stick),
            (false, Usage::InUse) => Some(Op::Hold {
                key: stick.key().to_key(),
                version: stick.version,
            }),
            _ => None,
        };
        sticks.iter().filter_map(review).collect()
    }

    /// Returns the log time after which only a majority's nodes can have extended the life of the
    /// client's stick. Until then, the end of this node's own hold may have done that.
    pub(super) fn majority_since(&self, key: &Key, absence: Absence) -> LogTime {
        let released = self.released.locked().get(key).copied();
        released.unwrap_or(holds_end(LogTime(absence.log_time_ms)))
    }

    fn usage_of(&self, stick: &Entry) -> Usage {
        let is_open = self.records.find(stick.key()).is_some_and(|(shard, slot)| {
            let entry = shard.entry(slot);
            entry.is_some_and(|it| it.group == stick.group && it.open > 0)
        });
        let is_dead = self.cx.replica.peek_agreed().is_out_by_checks(stick.group);
        let now = self.cx.runtime.running_time();
        match self.table.use_of(stick.key(), now) {
            _ if is_open => Usage::InUse,
            _ if is_dead => Usage::Ended,
            Some(own) if own.group == stick.group => Usage::InUse,
            Some(own) if !own.is_provisional => Usage::Ended,
            _ => Usage::Idle,
        }
    }

    /// Records the release of this node's hold on `stick`, and returns the operation.
    fn release(&self, stick: &Entry) -> Option<Op> {
        let key = stick.key().to_key();
        let mut since = self.majority_since(&key, self.absence()?);
        let agreed = self.cx.replica.peek_agreed();
        // Keep the earlier time if a majority has used the stick, so that its group still wins.
        if stick.expires <= after(since, agreed.expiration_ms_of(key.ip.service())) {
            since = holds_end(self.cx.latest_time());
        }
        self.released.locked().insert(key.clone(), since);
        Some(Op::Release {
            key,
            version: stick.version,
            activity: LogTime(0),
        })
    }
}

fn holds_end(from: LogTime) -> LogTime {
    after(from, in_ms(HOLDS_END_WITHIN))
}
