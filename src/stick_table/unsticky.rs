//! Routes connections that have no stick: those of a service with `sticky = false`, and those whose
//! first message names their server. The proxy reports their events as usual, and [`Sticks`] keeps
//! those reports from reaching the stick table.

use std::sync::Arc;

use super::balance::Balancer;
use super::{
    ClientIp, EntryRef, HangUp, KeyRef, Position, Refusal, RouteRequest, Silence, Stale, Standing,
    UsedEntry,
};
use crate::groups::{Groups, StickId};
use crate::stick_table::{Assignment, Route, StickTable};
use crate::util::clock::Millis;

impl EntryRef {
    /// The reference used by a connection that has no stick.
    pub(crate) const NONE: EntryRef = EntryRef {
        slot: 1,
        ..EntryRef::STALE
    };
}

impl Assignment {
    pub(crate) fn without_entry(group: StickId) -> Assignment {
        Assignment {
            group,
            stick: EntryRef::NONE,
            created: true,
        }
    }
}

/// Wraps a stick table, and handles connections without a stick itself.
pub(crate) struct Sticks {
    table: Arc<dyn StickTable>,
    balancer: Balancer,
}

impl Sticks {
    pub(crate) fn new(table: Arc<dyn StickTable>) -> Sticks {
        let balancer = Balancer::default();
        Sticks { table, balancer }
    }

    /// Chooses a group for this one connection, without creating a stick.
    pub(crate) fn balance(&self, request: &RouteRequest<'_>, tried: &[StickId]) -> Route {
        let chosen = self.balancer.choose_for_connection(request, tried);
        match chosen {
            Some(group) => Route::Group(Assignment::without_entry(group.stick_id)),
            None if tried.is_empty() => Route::Refuse(Refusal::NoGroup),
            None => Route::Refuse(Refusal::ConnectFailed),
        }
    }

    /// Returns the wrapped stick table, or `None` if `entry` belongs to a connection without a
    /// stick.
    fn of(&self, entry: EntryRef) -> Option<&dyn StickTable> {
        (entry != EntryRef::NONE).then_some(&*self.table)
    }
}

impl StickTable for Sticks {
    fn route(&self, request: &RouteRequest<'_>) -> Route {
        self.table.route(request)
    }

    fn knows_address(&self, ip: ClientIp) -> bool {
        self.table.knows_address(ip)
    }

    fn still_holds(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.of(entry)
            .is_none_or(|it| it.still_holds(entry, groups, now))
    }

    fn prolong(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.of(entry)
            .is_none_or(|it| it.prolong(entry, groups, now))
    }

    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.of(entry)
            .is_none_or(|it| it.note_unanswered(entry, groups, now))
    }

    fn is_served(&self, group: StickId, groups: &Groups) -> bool {
        match groups
            .by_stick_id(group)
            .filter(|it| !it.settings.service.sticky)
        {
            Some(group) => group.status().is_usable(),
            None => self.table.is_served(group, groups),
        }
    }

    fn is_movable(&self, assignment: Assignment) -> bool {
        self.of(assignment.stick)
            .is_none_or(|it| it.is_movable(assignment))
    }

    fn established(&self, entry: EntryRef, groups: &Groups, now: Millis) -> Result<(), Stale> {
        self.of(entry)
            .map_or(Ok(()), |it| it.established(entry, groups, now))
    }

    fn connect_failed(
        &self,
        request: &RouteRequest<'_>,
        failed: Assignment,
        tried: &[StickId],
    ) -> Route {
        match self.of(failed.stick) {
            Some(table) => table.connect_failed(request, failed, tried),
            None => self.balance(request, tried),
        }
    }

    fn cannot_serve(
        &self,
        request: &RouteRequest<'_>,
        failed: Assignment,
        tried: &[StickId],
    ) -> Route {
        match self.of(failed.stick) {
            Some(table) => table.cannot_serve(request, failed, tried),
            None => self.balance(request, tried),
        }
    }

    fn abandoned(&self, entry: EntryRef, now: Millis) {
        self.of(entry).inspect(|it| it.abandoned(entry, now));
    }

    fn closed(&self, entry: EntryRef, now: Millis) {
        self.of(entry).inspect(|it| it.closed(entry, now));
    }

    fn closed_empty(&self, entry: EntryRef, now: Millis) {
        self.of(entry).inspect(|it| it.closed_empty(entry, now));
    }

    fn hung_up(&self, entry: EntryRef, hang_up: HangUp, now: Millis) -> bool {
        self.of(entry)
            .is_some_and(|it| it.hung_up(entry, hang_up, now))
    }

    fn share_activity(&self, entry: EntryRef, at: Millis) -> Millis {
        self.of(entry).map_or(at, |it| it.share_activity(entry, at))
    }

    fn describe(&self, entry: EntryRef) -> Option<UsedEntry> {
        self.of(entry)?.describe(entry)
    }

    fn adopt(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef {
        self.table.adopt(used, is_open, now)
    }

    fn is_ready(&self) -> bool {
        self.table.is_ready()
    }

    fn standing(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        self.of(entry)
            .map_or(Standing::Valid, |it| it.standing(entry, key, group))
    }

    fn note_silence(&self, entry: EntryRef, silence: Silence, now: Millis) {
        self.of(entry)
            .inspect(|it| it.note_silence(entry, silence, now));
    }

    fn position(&self) -> Position {
        self.table.position()
    }

    fn was_disabled(&self, group: StickId, after: Position) -> bool {
        self.table.was_disabled(group, after)
    }

    fn is_overruled(&self, key: KeyRef<'_>, group: StickId) -> bool {
        self.table.is_overruled(key, group)
    }

    fn cut_off_at(&self) -> Option<Millis> {
        self.table.cut_off_at()
    }
}
