//! The last entries of this node's log may have been committed without its knowledge, and another node may
//! have served those clients.

use std::collections::{HashMap, HashSet};

use super::{Fallback, lock};
use crate::groups::StickId;
use crate::stick_table::replicated::ops::{Batch, ClientKey, Op};
use crate::stick_table::{Key, Visits};
use crate::util::clock::Millis;

impl Fallback {
    pub(super) fn read_unapplied(&self, now: Millis) {
        let commands = self.cx.runtime.unapplied_commands();
        let unapplied = Vec::from_iter(commands.iter().filter_map(|body| Batch::decode(body).ok()));
        self.note_unapplied(&unapplied);
        self.copy_unapplied(unapplied, now);
    }

    fn note_unapplied(&self, batches: &[Batch]) {
        let ops = batches.iter().flat_map(|batch| &batch.ops);
        let keys = ops.filter_map(|op| match op {
            Op::Assign { client, .. } | Op::AssignUnanswered { client, .. } => Some(match client {
                ClientKey::Key(key) => key.clone(),
                &ClientKey::LatestOf(ip) => Key { ip, slice: None },
            }),
            _ => None,
        });
        lock(&self.unapplied).extend(keys.zip(self.cx.replica.next_serial() + 1..));
    }

    /// Puts the clients of other nodes into the own table.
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
        for (op, is_own) in ops {
            let (client, group, visits) = match op {
                Op::Assign { client, group } => (client, group, Visits::Connected),
                Op::AssignUnanswered { client, group } => (client, group, Visits::Unanswered),
                // The log refuses the move of an entry that it has given to this node too.
                Op::Move { key, to, .. }
                    if !is_own && !asked.contains(&key) && !self.uses_entry_of(&key) =>
                {
                    assigned.insert(key, (to, Visits::Connected));
                    continue;
                }
                _ => continue,
            };
            let key = match client {
                ClientKey::Key(key) => key,
                ClientKey::LatestOf(ip) if self.cx.replica.latest_stick(ip).is_some() => continue,
                ClientKey::LatestOf(ip) => Key { ip, slice: None },
            };
            if is_own {
                asked.insert(key);
                continue;
            }
            let (seen, agreed) = (
                self.cx.replica.stick(key.as_ref()),
                self.cx.replica.peek_agreed(),
            );
            let keeps_group = seen.is_some_and(|seen| agreed.is_usable(seen.group));
            if let Some(group) = group.filter(|_| !keeps_group) {
                assigned.entry(key).or_insert((group, visits));
            }
        }
        let has_ended = self.ended_clients();
        assigned.retain(|key, _| !has_ended(key.ip));
        for (key, (group, visits)) in assigned {
            let key = key.as_ref();
            self.replace(&mut self.records.lock_shard(key).1, key);
            self.table.add_known(key, group, visits, now);
        }
    }
}
