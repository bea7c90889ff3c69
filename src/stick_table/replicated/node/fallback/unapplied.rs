//! Takes into account the log entries that this node has stored, but not applied, when it loses the
//! leader. Those entries may have been committed, so another node may already be serving the
//! clients that they assign.

use std::collections::{HashMap, HashSet};

use super::{Absence, Fallback};
use crate::groups::StickId;
use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::replicated::ops::{Batch, ClientKey, Op};
use crate::stick_table::{Key, Visits};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// A stick that is expected to result from a log entry that this node has stored but not applied.
/// When the node rejoins, it must not mistake this stick for one that another node created after
/// this node lost the leader.
#[derive(Clone, Copy)]
pub(super) struct ExpectedEntry {
    group: StickId,
    /// The serial (sequence number) that the stick is expected to get. Other operations that come
    /// earlier in the log can make the actual serial higher. The stick is then treated as created
    /// after this node lost the leader.
    serial: u64,
}

impl Fallback {
    pub(super) fn read_unapplied(&self, now: Millis) {
        let commands = self.cx.runtime.unapplied_commands();
        let unapplied = Vec::from_iter(commands.iter().filter_map(|body| Batch::decode(body).ok()));
        self.note_unapplied(&unapplied);
        self.copy_unapplied(unapplied, now);
    }

    /// Returns the lowest serial (a stick's sequence number) that this node had not seen for the
    /// client when it lost the leader. A stick with this serial or a higher one was written after
    /// that moment.
    pub(super) fn first_unseen(&self, key: &Key, absence: Absence) -> u64 {
        let group = || self.cx.replica.stick(key.as_ref()).map(|it| it.group);
        let expected = self.unapplied.locked().get(key).copied();
        // Use the stick expected from the unapplied log entries only if the replica now has the
        // same group, because a new leader may have discarded those entries.
        let made = expected.filter(|it| Some(it.group) == group());
        made.map_or(absence.serial, |it| it.serial + 1)
    }

    fn note_unapplied(&self, batches: &[Batch]) {
        let (replica, mut expected) = (&self.cx.replica, HashMap::new());
        for op in batches.iter().flat_map(|batch| &batch.ops) {
            let (key, group) = match op {
                Op::Assign { client, group } | Op::AssignUnanswered { client, group } => {
                    (self.key_of(client), *group)
                }
                Op::Import { stick, .. } => (stick.key.clone(), Some(stick.group)),
                _ => continue,
            };
            let is_new = replica
                .stick(key.as_ref())
                .is_none_or(|it| it.expires <= replica.time());
            if let Some(group) = group.filter(|_| is_new) {
                let serial = replica.next_serial() + expected.len() as u64;
                expected
                    .entry(key)
                    .or_insert(ExpectedEntry { group, serial });
            }
        }
        self.unapplied.locked().extend(expected);
    }

    fn key_of(&self, client: &ClientKey) -> Key {
        match *client {
            ClientKey::Key(ref key) => key.clone(),
            ClientKey::LatestOf(ip) => {
                let latest = self.cx.replica.latest_stick(ip);
                latest.map_or(Key { ip, slice: None }, |(key, _)| key)
            }
        }
    }

    /// Returns whether a new stick that another node wants to move has further users: a connection
    /// on this node, or a second connection anywhere. The log refuses to move such a stick.
    fn is_used_by_several(&self, key: &Key) -> bool {
        self.records.has_entry(key.as_ref(), |_| true)
            || self.cx.replica.state_of(key.as_ref()) == Some(EntryState::Pinned)
    }

    /// Copies into the fallback table the clients that are assigned, moved or newly imported in the
    /// unapplied `batches`.
    fn copy_unapplied(&self, batches: Vec<Batch>, now: Millis) {
        if self.absence().is_some_and(|it| it.has_lapsed) {
            return;
        }
        let ops = batches.into_iter().flat_map(|batch| {
            let is_own = batch.boot == self.cx.identity.boot;
            batch.ops.into_iter().map(move |op| (op, is_own))
        });
        let mut asked = HashSet::new();
        let mut assigned: HashMap<Key, (StickId, Visits)> = HashMap::new();
        let mut imported = HashMap::new();
        for (op, is_own) in ops {
            let (client, group, visits) = match op {
                Op::Assign { client, group } => (client, group, Visits::Connected),
                Op::AssignUnanswered { client, group } => (client, group, Visits::Unanswered),
                // Follow another node's move, unless this node also uses the stick: the log then
                // refuses the move.
                Op::Move { key, to, .. }
                    if !is_own && !asked.contains(&key) && !self.is_used_by_several(&key) =>
                {
                    assigned.insert(key, (to, Visits::Connected));
                    continue;
                }
                Op::Import { stick, .. } if !is_own || self.cx.speed().shares_log => {
                    imported.insert(stick.key.clone(), stick);
                    continue;
                }
                Op::Remove { key } => {
                    imported.remove(&key);
                    continue;
                }
                _ => continue,
            };
            let key = self.key_of(&client);
            if is_own {
                asked.insert(key.clone());
                // Follow this node's own proposal only if the other nodes have it too.
                if !self.cx.speed().shares_log {
                    continue;
                }
            }
            let (seen, agreed) = (
                self.cx.replica.stick(key.as_ref()),
                self.cx.replica.peek_agreed(),
            );
            let keeps_group = seen.is_some_and(|seen| {
                matches!(client, ClientKey::LatestOf(_)) || agreed.is_usable(seen.group)
            });
            if let Some(group) = group.filter(|_| !keeps_group) {
                assigned.entry(key).or_insert((group, visits));
            }
        }
        let has_ended = self.ended_clients();
        assigned.retain(|key, _| !has_ended(key.ip));
        for (key, (group, visits)) in assigned {
            let key = key.as_ref();
            self.replace(&mut self.records.lock_shard(key).1, key);
            if self.table.use_of(key, now).is_none() {
                self.table.add_known(key, group, visits, now);
                self.table.mark_as_copy(key);
            }
        }
        // A known client keeps its group, because the log may refuse to move it.
        for stick in imported.into_values() {
            let key = stick.key.as_ref();
            let is_new = self.cx.replica.stick(key).is_none()
                && self.table.use_of(key, now).is_none()
                && !self.records.has_entry(key, |_| true);
            if is_new && !has_ended(stick.key.ip) && self.table.import(&stick, now).is_ok() {
                self.table.mark_as_copy(key);
            }
        }
    }
}
