//! Connections that are open already: whether their entries still hold, and what has happened to
//! their groups.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use super::Node;
use crate::groups::StickId;
use crate::stick_table::open::VALID_FOR;
use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::{EntryRef, GroupPast, KeyRef, Silence, Standing};
use crate::util::clock::in_ms;

impl Node {
    pub(super) fn standing_of(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        if self.is_alone() {
            return self.standing_alone(key, group);
        }
        let has_lease = self.has_lease();
        if !has_lease && mutated!(RelaysWithoutLease) {
            return Standing::Valid;
        }
        let agreed = self.replica.peek_agreed();
        if !has_lease || !self.is_registered(&agreed) {
            return Standing::Unknown;
        }
        let shard = self.shard_of(entry);
        let seen = match shard.as_ref().and_then(|shard| shard.referenced(entry)) {
            Some((_, local)) if local.is_fallback() => return Standing::Unknown,
            Some((key, local)) => self.newest_view(key.as_ref(), local),
            None => None,
        };
        let Some(seen) = seen.filter(|seen| !seen.removed && agreed.is_usable(seen.group)) else {
            return match self.replica.stick(key) {
                _ if mutated!(RelaysByLostEntries) => Standing::Valid,
                Some(other) if other.group != group => match self.replica.state_of(key) {
                    Some(EntryState::Arriving) => Standing::MovedByOperator,
                    _ => Standing::Moved,
                },
                _ => Standing::Lost,
            };
        };
        // In the last quarter of its life an entry may be evicted without a question to the nodes.
        // It had half when the connection began, and is held within a sixth.
        let expires = LogTime(seen.expires.0.saturating_sub(in_ms(VALID_FOR)));
        let now = self.runtime.boot_time();
        if seen.asked_at == Index(0) && self.lease.may_hit(now, expires, agreed.expiration_ms / 2) {
            Standing::Valid
        } else {
            Standing::Unknown
        }
    }

    pub(super) fn count_silence(&self, entry: EntryRef, silence: Silence) {
        let activity = self.lease.latest_time(self.runtime.boot_time());
        let Some(mut shard) = self.shard_of(entry) else {
            return;
        };
        let Some(local) = shard.referenced_mut(entry) else {
            return;
        };
        local.note_activity(activity);
        local.count_silence(silence);
        if silence == Silence::Lasts {
            shard.mark_due(entry.slot);
        } else {
            self.report(&mut shard, entry.slot);
        }
    }

    pub(super) fn group_past(&self, group: StickId, after: Index, age: Duration) -> GroupPast {
        let latest = self.lease.latest_time(self.runtime.boot_time());
        let connected = LogTime(latest.0.saturating_sub(in_ms(age)));
        let histories = self.replica.histories.load();
        let past = histories
            .get(&group)
            .map(|it| it.past(after, connected, self.replica.time()));
        past.unwrap_or_default()
    }

    /// The cluster may decide without this node now.
    pub(super) fn note_cut_off(&self) {
        let now = self.runtime.running_time();
        self.cut_off_at_ms.store(now.0, Ordering::Release);
    }
}
