//! What the proxy asks a stick table, and the answers.

use std::time::Duration;

use super::{ClientIp, GroupPast, Key, KeyRef, Position, Silence, Standing, Visits};
use crate::config::GroupId;
use crate::groups::{Groups, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// A connection asks for its group.
#[derive(Clone, Copy, Debug)]
pub struct RouteRequest<'a> {
    /// The client.
    pub client: Client<'a>,
    /// The listening port of the connection.
    pub port: Port,
    /// The groups of the connection's configuration.
    pub groups: &'a Groups,
    /// The group in which the connection already has a slot. A new client gets this group, if it
    /// takes new clients.
    pub slot_in: Option<GroupId>,
    /// Where a later answer goes.
    pub ticket: Ticket,
    /// The time now.
    pub now: Millis,
}

/// How the client of a connection is recognised.
#[derive(Clone, Copy, Debug)]
pub enum Client<'a> {
    /// By this key.
    Key(KeyRef<'a>),
    /// By the address, on ports where no slice is read: by its latest entry that has a slice, or
    /// the entry without one.
    LatestOf(ClientIp),
}

impl<'a> Client<'a> {
    /// The key of an entry that is created for the client.
    pub(super) fn new_key(self) -> KeyRef<'a> {
        match self {
            Client::Key(key) => key,
            Client::LatestOf(ip) => KeyRef { ip, slice: None },
        }
    }
}

/// Names a waiting connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// Index of its worker.
    pub worker: u32,
    /// Its token in the worker's event loop.
    pub token: u64,
}

/// Where a connection goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Connect to this group. The connection has to report exactly one of `established`,
    /// `connect_failed`, `cannot_serve` and `abandoned`.
    Group(Assignment),
    /// There is no group for it, and nothing more to report.
    Refuse(Refusal),
    /// The answer comes later, with the request's ticket.
    Wait,
}

/// The group of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The group. A reload may renumber it while the connection is being made.
    pub group: StickId,
    /// The client's entry.
    pub stick: EntryRef,
    /// The entry was created for this connection, which may therefore move it to another group.
    pub created: bool,
}

/// Why a connection gets no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No group is Up with a target for the port.
    NoGroup,
    /// The client's group has no target for the port.
    NoTarget,
    /// The table is full.
    TableFull,
    /// No leader has answered for `no_quorum_after`, and `no_quorum` is `refuse`.
    NoQuorum,
    /// The cluster has rejected this node.
    Rejected,
    /// The connection failed, and the client may not change its group.
    ConnectFailed,
}

/// Names one entry until it is reassigned or removed. After that the reference is stale, and
/// operations with it do nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef {
    /// The shard.
    pub shard: u32,
    /// The slot in the shard.
    pub slot: u32,
    /// The entry's version, different for each creation and reassignment.
    pub version: u64,
}

impl EntryRef {
    /// A reference that is stale in every table.
    pub const STALE: EntryRef = EntryRef {
        shard: u32::MAX,
        slot: 0,
        version: 0,
    };
}

/// The entry of a connection, as the new process of an upgrade gets it.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct UsedEntry {
    pub(super) key: Key,
    pub(super) group: StickId,
    /// Its version in the log of a cluster.
    pub(super) version: u64,
    pub(super) is_provisional: bool,
    pub(super) is_movable: bool,
    #[serde(default)]
    pub(super) visits: Visits,
}

impl UsedEntry {
    pub(crate) fn key(&self) -> KeyRef<'_> {
        self.key.as_ref()
    }
}

/// The entry has changed while its connection was being made: ask for a group again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale;

/// The stick table as the proxy uses it.
pub(crate) trait StickTable: Send + Sync {
    /// Which group a connection goes to.
    fn route(&self, request: &RouteRequest<'_>) -> Route;

    /// Whether [`Client::LatestOf`] would find an entry.
    fn knows_address(&self, _ip: ClientIp) -> bool {
        false
    }

    /// Whether `established` would succeed now. Changes nothing.
    fn still_holds(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool;

    /// [`StickTable::still_holds`] for a UDP session that sends to a server which has not answered.
    /// The entry must not expire, but stays provisional if it is. A table that cannot extend it at
    /// once returns false in time, and extends it when the session asks for its group again.
    fn prolong(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.still_holds(entry, groups, now)
    }

    /// [`StickTable::prolong`] for a session whose server takes its datagrams, but has not answered.
    /// The entry stops being provisional, and outlasts the session by `expiration`. The session
    /// still counts as a connection that is being made, and as no visit. A full table keeps the
    /// entry while the session lasts; after that, clients that were never answered go first.
    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.prolong(entry, groups, now)
    }

    /// Whether clients of the group are sent to it. In a cluster this follows the agreed status,
    /// not this node's own.
    fn is_served(&self, group: StickId, groups: &Groups) -> bool;

    /// Whether the client may still get another group: its entry is new, and no other connection
    /// uses it.
    fn is_movable(&self, assignment: Assignment) -> bool;

    /// The connection has reached its target. The entry is active, and does not expire while the
    /// connection is open.
    fn established(&self, entry: EntryRef, groups: &Groups, now: Millis) -> Result<(), Stale>;

    /// The target did not take the connection. `tried` has every group that this connection failed
    /// to reach, including the one of the assignment.
    ///
    /// A new client gets another group. So does a known client whose server is dead: none of its
    /// connections is open any more, and failing health checks, nothing else, keep new clients from
    /// the group. Every other client keeps its group and may try it again: the answer is
    /// [`Route::Refuse`].
    fn connect_failed(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[StickId],
    ) -> Route;

    /// The group can't serve this connection, though its server works: it stays full while another
    /// one has room, or can't see the client's address (`transparent`). Like
    /// [`StickTable::connect_failed`], but every known client keeps its group.
    fn cannot_serve(
        &self,
        request: &RouteRequest<'_>,
        assignment: Assignment,
        tried: &[StickId],
    ) -> Route {
        self.connect_failed(request, assignment, tried)
    }

    /// The connection ended before it reached its target, which was not at fault.
    fn abandoned(&self, entry: EntryRef, now: Millis);

    /// An established connection has ended. Its last activity was now.
    fn closed(&self, entry: EntryRef, now: Millis);

    /// [`StickTable::closed`] for a connection that had no data in one direction, or in both. It does
    /// not help the client to stay in a full table.
    fn closed_empty(&self, entry: EntryRef, now: Millis) {
        self.closed(entry, now);
    }

    /// Notes that a connection of the client moved data `at` that time. Returns the latest such time
    /// of all its connections on this node (`idle_timeout_scope`).
    fn share_activity(&self, entry: EntryRef, at: Millis) -> Millis;

    /// Describes a connection's entry for another process; `None` if the reference is stale.
    fn describe(&self, entry: EntryRef) -> Option<UsedEntry>;

    /// Counts a connection of another process in its entry. `is_open`: it is established.
    fn adopt(&self, used: &UsedEntry, is_open: bool, now: Millis) -> EntryRef;

    /// Whether the table can tell yet if an adopted entry still holds.
    fn is_ready(&self) -> bool {
        true
    }

    /// Whether the client of an open connection, with this key, still belongs to this group.
    fn standing(&self, _entry: EntryRef, _key: KeyRef<'_>, _group: StickId) -> Standing {
        Standing::Valid
    }

    /// The server of an established connection is silent, or answers again.
    fn note_silence(&self, _entry: EntryRef, _silence: Silence, _now: Millis) {}

    /// How far this node has followed the cluster.
    fn position(&self) -> Position {
        Position::default()
    }

    /// What the cluster has decided about a group after a position, for a connection of this age.
    fn past_of(&self, _group: StickId, _after: Position, _age: Duration) -> GroupPast {
        GroupPast::default()
    }

    /// The last time at which the cluster may have decided without this node. Entries of older
    /// connections may have changed. `None`: the table is not part of a cluster.
    fn cut_off_at(&self) -> Option<Millis> {
        None
    }
}
