//! The node as the proxy's stick table. Each call goes to the replica, the log, or the node's own table.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tcpffee_raft::ids::Index;

use crate::config::NoQuorum;
use crate::groups::{Groups, StickId};
use crate::stick_table::replicated::ops::UNANSWERED_CLIENTS;
use crate::stick_table::route::{Assignment, Route, StickTable};
use crate::stick_table::{
    EntryRef, GroupPast, KeyRef, Position, Refusal, RouteRequest, Silence, Stale, Standing,
    UsedEntry,
};
use crate::util::clock::Millis;

use super::{Node, count};

impl StickTable for Node {
    fn route(&self, request: &RouteRequest<'_>) -> Route {
        let now = self.runtime.boot_time();
        if self.is_rejected(now) {
            count(&self.counters.refusals);
            return Route::Refuse(Refusal::Rejected);
        }
        let route = if self.uses_fallback() {
            self.route_alone(request)
        } else if let Some(route) = self.leave_if_outranked(request) {
            return route;
        } else if let Some(assignment) = self.hit(request.client, now) {
            count(&self.counters.hits);
            Route::Group(assignment)
        } else if self.has_lost_quorum() && self.policy.load().no_quorum == NoQuorum::Refuse {
            Route::Refuse(Refusal::NoQuorum)
        } else {
            return self.ask_log(request);
        };
        if let Route::Refuse(refusal) = route {
            self.count_refusal(refusal, request.port);
        }
        route
    }

    fn still_holds(&self, entry: EntryRef, groups: &Groups, at: Millis) -> bool {
        let own = self.with_own(entry, at, |table, it| table.still_holds(it.own, groups, at));
        if let Some(holds) = own {
            return holds;
        }
        self.shard_of(entry).is_some_and(|shard| {
            let local = shard.referenced(entry);
            local.is_some_and(|(key, local)| {
                self.may_relay(key.as_ref(), local, self.runtime.boot_time())
            })
        })
    }

    fn prolong(&self, entry: EntryRef, groups: &Groups, at: Millis) -> bool {
        let own = self.with_own(entry, at, |table, it| table.prolong(it.own, groups, at));
        own.unwrap_or_else(|| self.still_holds(entry, groups, at))
    }

    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, at: Millis) -> bool {
        let own = self.with_own(entry, at, |table, it| {
            it.has_sender = true;
            table.note_unanswered(it.own, groups, at)
        });
        if let Some(holds) = own {
            return holds;
        }
        if self.replica.version() < UNANSWERED_CLIENTS {
            return self.prolong(entry, groups, at);
        }
        self.note_delivery(entry).is_some()
    }

    fn is_movable(&self, assignment: Assignment) -> bool {
        // Without a leader all nodes assign alike, so nothing is moved.
        let is_agreed = self.has_lease() && !self.uses_fallback();
        is_agreed
            && self.shard_of(assignment.stick).is_some_and(|shard| {
                let local = shard.referenced(assignment.stick);
                local.is_some_and(|(_, local)| {
                    local.is_movable_by(assignment) && !local.is_fallback()
                })
            })
    }

    fn is_served(&self, group: StickId, groups: &Groups) -> bool {
        if self.is_alone() {
            self.own_table().is_served(group, groups)
        } else {
            self.replica.peek_agreed().is_usable(group)
        }
    }

    fn established(&self, entry: EntryRef, groups: &Groups, at: Millis) -> Result<(), Stale> {
        let own = self.with_own(entry, at, |table, it| it.establish_in(table, groups, at));
        if let Some(result) = own {
            return result;
        }
        let now = self.runtime.boot_time();
        let mut shard = self.shard_of(entry).ok_or(Stale)?;
        let (key, local) = shard.referenced(entry).ok_or(Stale)?;
        if !self.may_relay(key.as_ref(), local, now) {
            self.leave(&mut shard, entry);
            return Err(Stale);
        }
        // Until the log knows that it is in use, no other node may answer by a provisional entry.
        // And until it knows of the first answer, the entry is among the first to be evicted.
        let is_first_use = local.is_provisional || local.is_unanswered();
        let activity = self.lease.latest_time(now);
        let local = shard.referenced_mut(entry).ok_or(Stale)?;
        local.end_connecting();
        local.is_answered = true;
        local.open += 1;
        local.active_at = local.active_at.max(at);
        local.note_activity(activity);
        local.is_provisional = false;
        local.is_first_use_due |= is_first_use;
        shard.mark_due(entry.slot);
        if is_first_use {
            shard.first_uses.push(entry.slot);
        }
        Ok(())
    }

    fn connect_failed(
        &self,
        ask: &RouteRequest<'_>,
        answer: Assignment,
        tried: &[StickId],
    ) -> Route {
        self.reassign(ask, answer, tried, true)
    }

    fn cannot_serve(&self, ask: &RouteRequest<'_>, answer: Assignment, tried: &[StickId]) -> Route {
        self.reassign(ask, answer, tried, false)
    }

    fn share_activity(&self, entry: EntryRef, at: Millis) -> Millis {
        let latest = self.shard_of(entry).and_then(|mut shard| {
            let local = shard.referenced_mut(entry)?;
            local.active_at = local.active_at.max(at);
            Some(local.active_at)
        });
        latest.unwrap_or(at)
    }

    fn describe(&self, entry: EntryRef) -> Option<UsedEntry> {
        self.describe_entry(entry)
    }

    fn adopt(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef {
        self.adopt_entry(used, is_open, now)
            .unwrap_or(EntryRef::STALE)
    }

    fn is_ready(&self) -> bool {
        (self.has_lease() && self.registration.is_stated()) || self.uses_fallback()
    }

    fn standing(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        self.standing_of(entry, key, group)
    }

    fn note_silence(&self, entry: EntryRef, silence: Silence, at: Millis) {
        let own = self.with_own(entry, at, |table, it| {
            it.note_silence_in(table, silence, at)
        });
        if own.is_none() {
            self.count_silence(entry, silence);
        }
    }

    fn position(&self) -> Position {
        if self.is_alone() {
            return Position(self.fallback.left_at.load(Ordering::Acquire));
        }
        Position(self.replica.peek_agreed().index.0)
    }

    fn past_of(&self, group: StickId, after: Position, age: Duration) -> GroupPast {
        if self.is_alone() {
            return GroupPast::default();
        }
        let outdated_upto = self.fallback.outdated_upto.load(Ordering::Acquire);
        self.group_past(group, Index(after.0.max(outdated_upto)), age)
    }

    fn cut_off_at(&self) -> Option<Millis> {
        Some(Millis(self.cut_off_at_ms.load(Ordering::Acquire)))
    }

    fn abandoned(&self, entry: EntryRef, at: Millis) {
        let own = self.with_own(entry, at, |table, it| it.abandon_in(table, at));
        if own.is_none()
            && let Some(mut shard) = self.shard_of(entry)
        {
            self.leave(&mut shard, entry);
        }
    }

    fn closed(&self, entry: EntryRef, at: Millis) {
        self.close(entry, true, at);
    }

    fn closed_empty(&self, entry: EntryRef, at: Millis) {
        self.close(entry, false, at);
    }
}
