//! Remembers the sticks that this node has created by `Op::Place`, until a connection succeeds.
//!
//! The log treats such a stick as established. This node treats it as provisional, so that a new
//! client can leave a server that refuses. The key's record cannot hold that fact, because the record
//! ends between two attempts of the client.

use std::collections::VecDeque;

use tcpffee_raft::ids::Index;

use super::Shard;
use crate::stick_table::Key;

/// The number of placed sticks that one shard remembers. Older ones count as established.
const MAX_PLACED: usize = 64;

/// The version and the key of each placed stick, oldest first.
pub(super) type Placed = VecDeque<(Index, Key)>;

impl Shard {
    pub fn note_placed(&mut self, key: &Key, version: Index) {
        if self.placed.len() == MAX_PLACED {
            self.placed.pop_front();
        }
        self.placed.push_back((version, key.clone()));
    }

    /// Marks the stick in `slot` as provisional if this node has placed it, and no connection has used
    /// it. Forgets the placement once a connection has.
    pub fn update_placed(&mut self, slot: u32) {
        let is_it = |(version, key): &(Index, Key)| {
            self.entry(slot).is_some_and(|it| it.version == *version)
                && self.record(slot).is_some_and(|it| it.key == *key)
        };
        if let Some(at) = self.placed.iter().position(is_it)
            && let Some(entry) = self.entry_mut(slot)
        {
            if entry.activity.0 == 0 {
                (entry.is_placed, entry.is_provisional) = (true, true);
            } else {
                self.placed.remove(at);
            }
        }
    }
}
