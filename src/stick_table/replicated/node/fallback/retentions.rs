//! Reviews the retentions that a node has left in the log, while it serves alone but reaches a leader.
//!
//! A lone node reports no connections, and the leader does not unregister a node that it still
//! hears. So the node's retentions outlive their connections for as long as a link keeps failing. That
//! protects sticks that the node still uses, but it would keep clients at a dead server.
//!
//! The node therefore releases a retention without a connection if health checks have taken the group
//! out, or the node has moved or removed the client. The server may still work or come back, so from
//! then on the node reports the stick's use.

use std::collections::HashMap;
use std::time::Duration;

use tcpffee_raft::ids::LogTime;

use super::{Absence, Fallback};
use crate::stick_table::replicated::entry::{Entry, after};
use crate::stick_table::replicated::node::leader_duties::REGISTRATION_TIMEOUT;
use crate::stick_table::replicated::node::proposals::batch_length;
use crate::stick_table::replicated::node::records::LocalEntry;
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{ClientIp, Cursor, Key};
use crate::util::clock::in_ms;
use crate::util::locks::Lock;

/// The time within which the leader unregisters a node that has gone silent. That extends the life
/// of every stick with open connections on the node, and such an extension must not be mistaken for
/// activity of the client.
const RETENTIONS_END_WITHIN: Duration = REGISTRATION_TIMEOUT.saturating_add(Duration::from_secs(2));

/// The clients whose retentions this node has released at some time while it served alone. Each has a
/// log time up to which no other node is known to have served the client.
pub(super) type Released = HashMap<Key, LogTime>;

impl Fallback {
    /// Returns the operations that are due for the sticks in a part of the replica. Moves `cursor`
    /// to the next part if the operations fit into one batch. The cursor wraps around.
    pub(in super::super) fn review_retentions(&self, cursor: &mut Cursor) -> Vec<Op> {
        let own_bit = self.cx.replica.bit_of(self.cx.identity.node);
        let is_retained = |stick: &Entry| stick.retainers() & own_bit != 0;
        let (released, mut sticks) = (self.released.locked(), Vec::new());
        let was_released =
            |stick: &Entry| !released.is_empty() && released.contains_key(&stick.key().to_key());
        let next = self.visit_replica(*cursor, |stick| {
            if !stick.is_removed() && (is_retained(stick) || was_released(stick)) {
                sticks.push(stick.clone());
            }
        });
        drop(released);
        let ops = Vec::from_iter(
            sticks
                .iter()
                .filter_map(|it| self.review(it, is_retained(it))),
        );
        if batch_length(ops.iter()) >= ops.len() {
            *cursor = next.unwrap_or(Cursor::START);
        }
        ops
    }

    /// Returns the log time after which any activity in the client's stick is a majority's. Earlier
    /// activity may be this node's own, a copy of it, or the end of its retention.
    pub(super) fn majority_since(&self, key: &Key, absence: Absence) -> LogTime {
        let released = self.released.locked().get(key).copied();
        let since = released.unwrap_or(LogTime(absence.log_time_ms + in_ms(RETENTIONS_END_WITHIN)));
        self.change_of(key).map_or(since, |it| it.max(since))
    }

    /// Returns the operation that is due for a stick that this node retains, or has released.
    fn review(&self, stick: &Entry, is_retained: bool) -> Option<Op> {
        let (key, version) = (stick.key().to_key(), stick.version);
        let is_open = |it: &LocalEntry| it.group == stick.group && it.open > 0;
        if self.records.has_entry(stick.key(), is_open) {
            return (!is_retained).then_some(Op::Retain { key, version });
        }
        if is_retained {
            let is_out = self.cx.replica.peek_agreed().is_out_by_checks(stick.group);
            if !is_out && self.change_of(&key).is_none() {
                return None;
            }
            self.note_extension(stick);
            return Some(Op::Release {
                key,
                version,
                activity: LogTime(0),
            });
        }
        let activity = self.unreported_activity(stick)?;
        self.note_extension(stick);
        Some(Op::Renew {
            key,
            version,
            activity,
        })
    }

    /// Returns when the client last used the stick's group on this node, if that would extend the
    /// stick. Returns `None` in the first half of the stick's life, so that renewals are rare.
    fn unreported_activity(&self, stick: &Entry) -> Option<LogTime> {
        let (now, latest) = (self.cx.runtime.running_time(), self.cx.latest_time());
        let own = self.table.use_of(stick.key(), now);
        let own = own.filter(|it| it.group == stick.group && !it.is_provisional)?;
        let activity = LogTime(latest.0.saturating_sub(in_ms(now.since(own.active_at))));
        let lifetime_ms = self.lifetime_ms(stick.ip);
        let is_due = stick.expires < after(latest, lifetime_ms / 2);
        (is_due && stick.expires < after(activity, lifetime_ms)).then_some(activity)
    }

    /// Records that this node is about to extend the stick's life, so that its claim does not
    /// mistake that for use by a majority. Use that the stick already shows still counts.
    fn note_extension(&self, stick: &Entry) {
        let Some(absence) = self.absence() else {
            return;
        };
        let key = stick.key().to_key();
        let mut since = self.majority_since(&key, absence);
        if stick.expires <= after(since, self.lifetime_ms(stick.ip)) {
            since = since.max(self.cx.latest_time());
        }
        self.released.locked().insert(key, since);
    }

    pub(super) fn lifetime_ms(&self, ip: ClientIp) -> u64 {
        let replica = &self.cx.replica;
        replica.peek_agreed().lifetime_ms(ip, replica.version())
    }
}
