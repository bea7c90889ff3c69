//! Gives up a new stick whose server hangs up on all its connections, or reports that the stick is
//! tolerated. [`HangUp`] has the rules.
//!
//! A restart or upgrade forgets which sticks were kept for servers that confirm by closing, also on
//! a standalone node. If such a server never starts, its clients stay while they keep trying.

use super::Lookups;
use crate::stick_table::replicated::node::proposals::{Purpose, QueuedOp};
use crate::stick_table::replicated::node::records::{LocalEntry, Shard};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::route::HangUpEffect;
use crate::stick_table::{EntryRef, HangUp, KeyRef};

impl Lookups {
    /// Stops counting a connection of a new stick after a hang-up. If it was the last one, proposes
    /// `Op::HungUp` to remove the stick. Returns `None` if the stick stays, and the connection still counts.
    pub fn hung_up(&self, stick: EntryRef, hang_up: HangUp) -> Option<()> {
        let mut shard = self.records.shard_of(stick)?;
        let (key, entry) = shard.referenced(stick)?;
        let is_tolerated = || self.is_tolerated(&shard, key.as_ref(), entry);
        let effect = hang_up.effect(entry.is_unproven, is_tolerated);
        if effect == HangUpEffect::Keep {
            return None;
        }
        let (key, is_awaited) = (key.clone(), self.has_pending_lookup(&shard, stick.slot));
        let entry = shard.referenced_mut(stick)?;
        if effect == HangUpEffect::Tolerate {
            entry.is_tolerated = true;
            self.proposer.notify(Op::tolerated(key, entry.version));
            return None;
        }
        entry.open = entry.open.saturating_sub(1);
        if entry.open + entry.connecting > 0 || is_awaited {
            shard.mark_due(stick.slot);
            return Some(());
        }
        entry.is_moving = true;
        (entry.sent, entry.is_first_use_due) = (entry.activity, false);
        self.proposer.push(QueuedOp {
            op: Op::HungUp {
                key: key.clone(),
                version: entry.version,
            },
            purpose: Purpose::GiveUp {
                key,
                serial: entry.serial,
            },
        });
        drop(shard);
        self.proposer.propose_queued();
        Some(())
    }

    /// Returns whether the replica's hints mark the stick as tolerated, and lack no exchange on this node.
    fn is_tolerated(&self, shard: &Shard, key: KeyRef<'_>, entry: &LocalEntry) -> bool {
        let replica = &self.cx.replica;
        !entry.has_exchanged
            && shard.has_own_changes(replica.applied())
            && replica
                .stick(key)
                .is_some_and(|it| it.version == entry.version && it.hints.is_tolerated())
    }
}
