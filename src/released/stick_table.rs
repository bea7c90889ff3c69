//! Stick table types from the public API of earlier releases, kept for compatibility. They use
//! `GroupId` both for a group's configured number and for its id in the stick table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::mirror::{Mirror, mirror, released, unchanged};
use crate::config::GroupId;
use crate::groups::{Group, Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::replicated::node::Node;
use crate::stick_table::save::{self, KeyShape, LoadError};
use crate::stick_table::standalone::restore;
use crate::stick_table::{
    ClientIp, Cursor, EntryRef, GroupPast, Key, KeyRef, PageLimits, Position, Refusal, Remaining,
    RouteRequest, Silence, Stale, Standing, Table, TableReader, UsedEntry, Visits, candidates_for,
    listing, question, route,
};
use crate::util::clock::Millis;

unchanged!(EntryRef, Key, Refusal);

mirror! {
    /// The stick table's decision on where a connection goes. A decision that is returned directly
    /// names the group by its configured number. A decision that is delivered after `Wait` uses the
    /// group's id in the stick table, which differs if the group was renumbered.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Route = route::Route { Group(assignment: Assignment), Refuse(refusal: Refusal), Wait, }
}

mirror! {
    /// The group and the stick that the table has assigned to a connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Assignment = route::Assignment { group: GroupId, stick: EntryRef, created: bool, }
}

mirror! {
    /// A snapshot of one stick, for listings.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct EntryView = listing::EntryView {
        key: Key, group: GroupId, expires_in: Option<Duration>, connections: u32, provisional: bool,
    }
}

mirror! {
    /// A query about open connections, which an operator's command sends to every node.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Question = question::Question {
        InGroup(group: GroupId),
        Elsewhere { key: Key, group: GroupId, close: bool },
    }
}

impl Route {
    pub(super) fn by_stick_id(route: route::Route) -> Route {
        Route::released(route).unwrap_or(Route::Refuse(Refusal::NoGroup))
    }

    fn by_number(route: route::Route, groups: &Groups) -> Route {
        match route {
            route::Route::Group(it) => Route::Group(Assignment::by_number(it, groups)),
            other => Route::by_stick_id(other),
        }
    }

    fn in_groups(self, groups: &Groups) -> route::Route {
        match self {
            Route::Group(it) => route::Route::Group(it.in_groups(groups)),
            other => other.private(),
        }
    }
}

impl Assignment {
    fn by_number(private: route::Assignment, groups: &Groups) -> Assignment {
        Assignment {
            group: groups.number_for(private.group),
            ..released(private)
        }
    }

    fn in_groups(self, groups: &Groups) -> route::Assignment {
        route::Assignment {
            group: groups.stick_id_for(self.group),
            ..self.private()
        }
    }
}

fn stick_ids(numbers: &[GroupId], groups: &Groups) -> Vec<StickId> {
    numbers.iter().map(|&id| groups.stick_id_for(id)).collect()
}

fn by_numbers(
    failed: route::Assignment,
    tried: &[StickId],
    groups: &Groups,
) -> (Assignment, Vec<GroupId>) {
    let tried = tried.iter().map(|&id| groups.number_for(id));
    (Assignment::by_number(failed, groups), tried.collect())
}

/// The interface through which the proxy uses a stick table, in the form that earlier releases
/// published.
pub trait StickTable: Send + Sync {
    fn route(&self, request: &RouteRequest<'_>) -> Route;
    fn still_holds(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool;
    fn prolong(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.still_holds(entry, groups, now)
    }
    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.prolong(entry, groups, now)
    }
    fn is_served(&self, group: GroupId, groups: &Groups) -> bool;
    fn is_movable(&self, assignment: Assignment) -> bool;
    fn established(&self, entry: EntryRef, groups: &Groups, now: Millis) -> Result<(), Stale>;
    fn connect_failed(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[GroupId],
    ) -> Route;
    fn cannot_serve(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[GroupId],
    ) -> Route {
        self.connect_failed(request, assignment, tried)
    }
    fn abandoned(&self, entry: EntryRef, now: Millis);
    fn closed(&self, entry: EntryRef, now: Millis);
    fn closed_empty(&self, entry: EntryRef, now: Millis) {
        self.closed(entry, now);
    }
    fn share_activity(&self, entry: EntryRef, at: Millis) -> Millis;
    fn describe(&self, entry: EntryRef) -> Option<UsedEntry>;
    fn adopt(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef;
    fn is_ready(&self) -> bool {
        true
    }
    fn standing(&self, _entry: EntryRef, _key: KeyRef<'_>, _group: GroupId) -> Standing {
        Standing::Valid
    }
    fn note_silence(&self, _entry: EntryRef, _silence: Silence, _now: Millis) {}
    fn position(&self) -> Position {
        Position::default()
    }
    fn past_of(&self, _group: GroupId, _after: Position, _age: Duration) -> GroupPast {
        GroupPast::default()
    }
    fn cut_off_at(&self) -> Option<Millis> {
        None
    }
}

/// Generates the methods that have the same signature in the public and the private `StickTable`
/// trait. Each method forwards to `self.other_side()`, which has the type `$table`.
macro_rules! same_methods {
    ($table:ty) => {
        same_methods! { $table,
            still_holds(entry: EntryRef, groups: &Groups, now: Millis) -> bool;
            prolong(entry: EntryRef, groups: &Groups, now: Millis) -> bool;
            note_unanswered(entry: EntryRef, groups: &Groups, now: Millis) -> bool;
            established(entry: EntryRef, groups: &Groups, now: Millis) -> Result<(), Stale>;
            abandoned(entry: EntryRef, now: Millis) -> ();
            closed(entry: EntryRef, now: Millis) -> ();
            closed_empty(entry: EntryRef, now: Millis) -> ();
            share_activity(entry: EntryRef, at: Millis) -> Millis;
            describe(entry: EntryRef) -> Option<UsedEntry>;
            adopt(used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef;
            is_ready() -> bool;
            note_silence(entry: EntryRef, silence: Silence, now: Millis) -> ();
            position() -> Position;
            cut_off_at() -> Option<Millis>;
        }
    };
    ($table:ty, $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {$(
        fn $name(&self, $($argument: $type),*) -> $result {
            let table: &$table = self.other_side();
            table.$name($($argument),*)
        }
    )+};
}

/// Gives access to a stick table through the other of the two `StickTable` traits. Implementations
/// of the public trait use it to call the private trait, and vice versa.
trait OtherSide<T: ?Sized> {
    fn other_side(&self) -> &T;
}

macro_rules! released_trait_for {
    ($($type:ty),+) => {$(
        impl OtherSide<dyn route::StickTable> for $type {
            fn other_side(&self) -> &(dyn route::StickTable + 'static) {
                self
            }
        }

        impl StickTable for $type {
            same_methods!(dyn route::StickTable);

            fn route(&self, request: &RouteRequest<'_>) -> Route {
                Route::by_number(self.other_side().route(request), request.groups)
            }

            fn is_served(&self, group: GroupId, groups: &Groups) -> bool {
                self.other_side().is_served(groups.stick_id_for(group), groups)
            }

            fn is_movable(&self, assignment: Assignment) -> bool {
                self.other_side().is_movable(assignment.private())
            }

            fn connect_failed(&self, request: &RouteRequest<'_>, failed: Assignment, tried: &[GroupId]) -> Route {
                let (groups, table) = (request.groups, self.other_side());
                let route = table.connect_failed(request, failed.in_groups(groups), &stick_ids(tried, groups));
                Route::by_number(route, groups)
            }

            fn cannot_serve(&self, request: &RouteRequest<'_>, failed: Assignment, tried: &[GroupId]) -> Route {
                let (groups, table) = (request.groups, self.other_side());
                let route = table.cannot_serve(request, failed.in_groups(groups), &stick_ids(tried, groups));
                Route::by_number(route, groups)
            }

            fn standing(&self, entry: EntryRef, key: KeyRef<'_>, group: GroupId) -> Standing {
                self.other_side().standing(entry, key, group.private())
            }

            fn past_of(&self, group: GroupId, after: Position, age: Duration) -> GroupPast {
                self.other_side().past_of(group.private(), after, age)
            }
        }
    )+};
}
released_trait_for!(Table, Node);

/// Adapts an external implementation of the public `StickTable` trait to the private trait that the
/// proxy uses.
pub(super) struct OtherTable(pub Arc<dyn StickTable>);

impl OtherSide<dyn StickTable> for OtherTable {
    fn other_side(&self) -> &(dyn StickTable + 'static) {
        &*self.0
    }
}

impl route::StickTable for OtherTable {
    same_methods!(dyn StickTable);

    fn route(&self, request: &RouteRequest<'_>) -> route::Route {
        self.0.route(request).in_groups(request.groups)
    }

    fn is_served(&self, group: StickId, groups: &Groups) -> bool {
        self.0.is_served(groups.number_for(group), groups)
    }

    fn is_movable(&self, assignment: route::Assignment) -> bool {
        self.0.is_movable(released(assignment))
    }

    fn connect_failed(
        &self,
        request: &RouteRequest<'_>,
        failed: route::Assignment,
        tried: &[StickId],
    ) -> route::Route {
        let (failed, tried) = by_numbers(failed, tried, request.groups);
        let route = self.0.connect_failed(request, failed, &tried);
        route.in_groups(request.groups)
    }

    fn cannot_serve(
        &self,
        request: &RouteRequest<'_>,
        failed: route::Assignment,
        tried: &[StickId],
    ) -> route::Route {
        let (failed, tried) = by_numbers(failed, tried, request.groups);
        let route = self.0.cannot_serve(request, failed, &tried);
        route.in_groups(request.groups)
    }

    fn standing(&self, entry: EntryRef, key: KeyRef<'_>, group: StickId) -> Standing {
        self.0.standing(entry, key, group.as_number())
    }

    fn past_of(&self, group: StickId, after: Position, age: Duration) -> GroupPast {
        self.0.past_of(group.as_number(), after, age)
    }
}

/// Returns the groups of the top-level service that a new client on `port` could get, except the
/// groups in `tried`. The client is assumed to be listed in no group's `clients` setting.
pub fn candidates<'g>(groups: &'g Groups, port: Port, tried: &[GroupId]) -> Vec<&'g Group> {
    let (ip, slice) = (ClientIp::NONE, None);
    let tried = tried
        .iter()
        .filter_map(|&id| Some(groups.get(id)?.stick_id));
    let now = crate::util::clock::Clock::start().now();
    candidates_for(
        groups,
        port,
        KeyRef { ip, slice },
        &Vec::from_iter(tried),
        now,
    )
}

impl TableReader {
    /// Returns the stick with exactly this key, if there is one.
    pub fn get(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        released(self.stick(key, now))
    }

    /// Returns one page of the sticks that `is_wanted` accepts, starting at `from`. Also returns
    /// the cursor for the next page, or `None` at the end of the table.
    pub fn search(
        &self,
        from: Cursor,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, GroupId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        let (entries, next) =
            self.find(from, limits, now, |key, id| is_wanted(key, id.as_number()));
        (released(entries), next)
    }

    /// Works like [`TableReader::search`], but lists only the sticks of one client address.
    pub fn search_address(
        &self,
        ip: ClientIp,
        from: Option<Cursor>,
        limits: PageLimits,
        now: Millis,
        is_wanted: impl Fn(KeyRef<'_>, GroupId) -> bool,
    ) -> (Vec<EntryView>, Option<Cursor>) {
        let (entries, next) = self.find_of_address(ip, from, limits, now, |key, id| {
            is_wanted(key, id.as_number())
        });
        (released(entries), next)
    }

    /// Returns, for each of these groups, the time until its last stick expires. The map is empty
    /// if more than `most_slots` table slots would have to be scanned.
    pub fn last_remaining(
        &self,
        groups: &BTreeSet<GroupId>,
        most_slots: usize,
        now: Millis,
    ) -> BTreeMap<GroupId, Duration> {
        let groups = groups.iter().map(|&id| id.private()).collect();
        released(self.last_expiries(&groups, most_slots, now))
    }
}

/// A stick that was read from the stick table's save file or journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredEntry {
    pub key: Key,
    pub group: GroupId,
    pub remaining: Remaining,
    pub returned: bool,
}

impl Mirror for RestoredEntry {
    type Private = restore::RestoredEntry;

    fn private(self) -> restore::RestoredEntry {
        restore::RestoredEntry {
            key: self.key,
            group: self.group.private(),
            remaining: self.remaining,
            visits: if self.returned {
                Visits::Regular
            } else {
                Visits::Once
            },
        }
    }

    fn released(private: restore::RestoredEntry) -> Option<RestoredEntry> {
        Some(RestoredEntry {
            key: private.key,
            group: private.group.as_number(),
            remaining: private.remaining,
            returned: private.visits > Visits::Once || private.visits == Visits::Reconnected,
        })
    }
}

mirror! {
    /// The sticks that were read from the save files of an earlier process.
    #[derive(Debug, Default)]
    pub struct Restored = save::load::Restored { entries: Vec<RestoredEntry>, clean: bool, notes: Vec<String>, }
}

/// Reads the stick table's save file at `path`, and replays the journals written after it. `now` is
/// the wall-clock time.
pub fn load(path: &Path, shape: &KeyShape, now: SystemTime) -> Result<Restored, LoadError> {
    save::load_sticks(path, shape, now).map(released)
}

impl Table {
    /// Adds saved sticks to a table that is not in use yet. Returns how many were added.
    pub fn restore(&self, entries: Vec<RestoredEntry>, now: Millis) -> usize {
        self.restore_sticks(entries.private(), now)
    }

    /// Removes the stick with exactly this key, and returns it.
    pub fn remove(&self, key: KeyRef<'_>, now: Millis) -> Option<EntryView> {
        released(self.remove_stick(key, now))
    }
}
