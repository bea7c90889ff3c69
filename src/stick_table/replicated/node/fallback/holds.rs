//! Releases the holds that a node has left in the log, while it serves alone but reaches a leader.
//!
//! A lone node reports no connections, and the leader does not unregister a node that it still
//! hears. The old holds would therefore keep the other nodes' clients at a dead server, and a drain
//! from ending, for as long as a link keeps failing.

use tcpffee_raft::ids::LogTime;

use super::Fallback;
use crate::groups::StickId;
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{Cursor, Key};

impl Fallback {
    /// Scans part of the replica, and advances `cursor`, which wraps around. Returns an
    /// `Op::Release` for each stick that this node holds without an open connection, if the stick's
    /// group is drained or disabled. Other holds stay, because they keep sticks from expiring that
    /// this node may use again.
    pub(in super::super) fn needless_holds(&self, cursor: &mut Cursor) -> Vec<Op> {
        let (replica, agreed) = (&self.cx.replica, self.cx.replica.load_agreed());
        let own_bit = replica.bit_of(self.cx.identity.node);
        let mut held = Vec::new();
        let next = self.visit_replica(*cursor, |entry| {
            if entry.holders() & own_bit != 0 {
                held.push((entry.key().to_key(), entry.group, entry.version));
            }
        });
        *cursor = next.unwrap_or(Cursor::START);
        held.into_iter()
            .filter(|(key, group, _)| !self.is_open(key, *group) && agreed.is_kept_out(*group))
            .map(|(key, _, version)| Op::Release {
                key,
                version,
                activity: LogTime(0),
            })
            .collect()
    }

    /// Returns whether the client has an open connection to `group` on this node.
    fn is_open(&self, key: &Key, group: StickId) -> bool {
        let record = self.records.find(key.as_ref());
        record.is_some_and(|(shard, slot)| {
            let entry = shard.entry(slot);
            entry.is_some_and(|it| it.group == group && it.open > 0)
        })
    }
}
