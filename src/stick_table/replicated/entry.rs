//! One stick of the cluster's table, and the states that it goes through.

use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::StickId;
use crate::stick_table::listing::{ListedEntry, Moment};
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::hints::LocalHints;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{ClientIp, KeyRef, Visits};

/// The latest possible expiry time of a stick. The one later value is reserved for
/// [`RETAINED`](super::replica::RETAINED).
const LATEST_EXPIRY: u64 = u64::MAX - 1;

/// A special value of [`Entry::maker`], which means that the time of the client's last activity is
/// unknown. A node served this client without a leader, and lost that time in a crash.
pub(super) const USE_UNKNOWN: u8 = u8::MAX;

/// The stage of a stick's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stick_table) enum EntryState {
    /// The storage slot is unused and contains no stick.
    Free,
    /// The stick is new, and only one connection uses it. That connection is still connecting, and
    /// may move the stick to another group.
    Provisional,
    /// No connection is established yet, but a second connection also uses the stick, so the stick
    /// can no longer be moved to another group.
    Pinned,
    /// The normal state: a connection was established with this stick, or a UDP session has
    /// delivered datagrams.
    Active,
    /// The stick is next in line for eviction from a full table. An idle check is under way: each
    /// node must report whether the client has open connections there.
    Evicting,
    /// The stick's server is dead. Each node must report whether the client has open connections
    /// there. If no node has any, the client gets another group.
    Stranded,
    /// The client should leave its group: a preferred group is available, the server's address is no
    /// longer in DNS, or a connect has failed after `expiration` without traffic. The client gets
    /// another group if no node reports open connections of the client.
    Leaving,
    /// An operator is moving the client to another group. The move happens if no node reports open
    /// connections of the client.
    Placing,
    /// An operator has moved the client to this group with `sticks move --close`. New connections
    /// wait until all nodes have closed the client's connections to other groups.
    Arriving,
    /// The server has hung up on the stick's first connection. The stick is removed if no node reports
    /// connections of the client.
    Dropping,
}

/// One stick of the replicated table, or an unused storage slot.
#[derive(Clone, Debug)]
pub(in crate::stick_table) struct Entry {
    pub ip: ClientIp,
    pub slice: Option<Box<[u8]>>,
    /// The log index at which the stick was created or last got another group.
    pub version: Index,
    /// A unique number that the stick gets when it is created, reassigned or claimed (added after a
    /// node served the client without a leader). Later sticks have greater serials. In an unused
    /// storage slot, this field is the number of the next unused slot.
    pub serial: u64,
    /// The log time at which the stick expires, unless a node retains it for open connections.
    pub expires: LogTime,
    /// A bit mask with one bit per member. While the stick has no established connection yet, it
    /// shows the members that are connecting with the stick. Afterwards it shows the members that
    /// have reported open connections, which keep the stick from expiring.
    pub nodes: u64,
    /// The log index at which the stick was marked for removal, or at which its idle check (a query
    /// to all nodes for open connections) began. 0 if neither applies.
    pub marked_at: Index,
    pub group: StickId,
    pub state: EntryState,
    /// How much the client has used the service, which decides the order of eviction. Sticks from
    /// command versions that did not record this have [`Visits::Regular`].
    pub visits: Visits,
    /// Until a connection is established: the member that created the stick or took over that role,
    /// as the number of its bit in `nodes`. That bit is always set, and no other member may move
    /// the stick to another group. Afterwards, only the value [`USE_UNKNOWN`] has a meaning.
    pub maker: u8,
    pub hints: LocalHints,
}

const _: () = assert!(size_of::<Entry>() == 80);

impl StoredEntry for Entry {
    fn free(next: u32) -> Entry {
        Entry {
            ip: ClientIp::NONE,
            slice: None,
            version: Index(0),
            serial: next.into(),
            expires: LogTime(0),
            nodes: 0,
            marked_at: Index(0),
            group: StickId(0),
            state: EntryState::Free,
            visits: Visits::Regular,
            maker: 0,
            hints: LocalHints::default(),
        }
    }

    fn next_free(&self) -> Option<u32> {
        (self.state == EntryState::Free).then_some(self.serial as u32)
    }

    fn key(&self) -> KeyRef<'_> {
        KeyRef {
            ip: self.ip,
            slice: self.slice.as_deref(),
        }
    }

    fn group(&self) -> StickId {
        self.group
    }
}

impl ListedEntry for Entry {
    fn expires_in(&self, at: &Moment) -> Option<Duration> {
        let left = self.expires.0.saturating_sub(at.now.0);
        (!self.is_retained()).then(|| Duration::from_millis(left))
    }

    fn connections(&self) -> u32 {
        self.retainers().count_ones()
    }

    fn retainer_mask(&self) -> u64 {
        self.retainers()
    }

    fn is_provisional(&self) -> bool {
        matches!(self.state, EntryState::Provisional | EntryState::Pinned)
    }
}

impl Entry {
    /// Returns the bit mask of the members that have reported open connections with this stick.
    /// These members "retain" the stick: they keep it from expiring.
    pub fn retainers(&self) -> u64 {
        match self.state {
            EntryState::Active => self.nodes,
            _ => 0,
        }
    }

    pub fn is_retained(&self) -> bool {
        self.retainers() != 0
    }

    /// Returns whether the stick is marked for removal, for example by an operator. A marked stick
    /// stays in the table until no node can use it any more.
    pub fn is_removed(&self) -> bool {
        self.marked_at != Index(0) && !self.is_under_idle_check()
    }

    /// Returns whether an idle check is under way: each node must report whether the client has
    /// open connections there.
    pub fn is_under_idle_check(&self) -> bool {
        matches!(
            self.state,
            EntryState::Evicting
                | EntryState::Stranded
                | EntryState::Leaving
                | EntryState::Placing
                | EntryState::Arriving
                | EntryState::Dropping
        )
    }

    /// Starts an idle check at log index `index`: each node must report whether the client has open
    /// connections there. `why` becomes the stick's state. The stick must have no reported open
    /// connections.
    pub fn start_idle_check(&mut self, why: EntryState, index: Index) {
        debug_assert!(
            self.state == EntryState::Active && self.nodes == 0 || self.is_under_idle_check()
        );
        (self.state, self.marked_at) = (why, index);
    }

    /// Cancels the stick's idle check, if one is under way, and makes the stick active again.
    pub fn cancel_idle_check(&mut self) {
        if self.is_under_idle_check() {
            (self.state, self.marked_at) = (EntryState::Active, Index(0));
        }
    }

    /// Returns whether the stick still binds the client to its group: it has not expired and is not
    /// marked for removal.
    pub fn is_valid(&self, time: LogTime) -> bool {
        !self.has_expired(time) && !self.is_removed()
    }

    pub fn has_expired(&self, time: LogTime) -> bool {
        !self.is_retained() && self.expires <= time
    }

    /// Postpones the stick's expiry to `by_ms` after `from`. The expiry never moves earlier.
    pub fn extend(&mut self, from: LogTime, by_ms: u64) {
        self.keep_until(after(from, by_ms));
    }

    /// Keeps the stick at least until `until`, because of traffic or an operator's command.
    pub fn keep_until(&mut self, until: LogTime) {
        self.expires = self.expires.max(until);
        self.hints.clear_credit();
    }

    /// Works like [`Entry::extend`] for a lookup. The connect may fail, so a lookup is no traffic.
    pub fn extend_for_lookup(&mut self, now: LogTime, lifetime_ms: u64) {
        let until = self.expires.max(after(now, lifetime_ms));
        self.hints.add_credit(self.expires, until, lifetime_ms);
        self.expires = until;
    }

    /// Ends the retentions of `members` (a bit mask), and keeps the stick at least until `until`. While
    /// the stick was retained, any node may have routed the client by its replica, and needs that time
    /// to report the connection.
    pub fn end_retentions(&mut self, members: u64, until: LogTime) {
        self.nodes &= !members;
        self.keep_until(until);
    }

    /// Removes `members` (a bit mask) from the nodes that are connecting with a new stick. At least
    /// one such node must remain. If the member that may move the stick (`maker`) is removed, a
    /// remaining node takes over that role.
    pub fn remove_users(&mut self, members: u64) {
        debug_assert!(self.is_provisional() && self.nodes & !members != 0);
        self.nodes &= !members;
        if members & 1 << self.maker != 0 {
            self.maker = self.nodes.trailing_zeros() as u8;
        }
    }

    /// Records that a server has answered the client: a connection was established.
    pub fn note_answer(&mut self) {
        self.activate();
        if !self.visits.is_answered() {
            self.visits = Visits::Connected;
            self.cancel_eviction();
        }
    }

    /// Records that a connection of the client has carried data in both directions.
    pub fn note_exchange(&mut self) {
        self.note_answer();
        self.visits = self.visits.exchanged();
        self.hints.set_tolerated(false);
        self.cancel_eviction();
    }

    /// Records that a new stick was kept despite a hang-up, because its servers seem to confirm by closing.
    pub fn note_tolerated(&mut self) {
        self.note_answer();
        if !self.is_just_served() {
            self.hints.set_tolerated(true);
        }
    }

    /// Returns whether the rank of a new stick shows that its server has served the client.
    pub fn is_just_served(&self) -> bool {
        matches!(self.visits, Visits::Once | Visits::Twice)
    }

    /// Records that a UDP session of the client has delivered datagrams, but the server has not
    /// answered.
    pub fn note_unanswered(&mut self) {
        self.visits = self.visits.delivered(self.is_provisional());
        self.activate();
        self.cancel_eviction();
    }

    /// Records unanswered UDP datagrams like [`Entry::note_unanswered`], and also cancels an
    /// operator's pending move of the client.
    pub fn note_unanswered_and_cancel_move(&mut self) {
        self.note_unanswered();
        if self.state == EntryState::Placing {
            self.cancel_idle_check();
        }
    }

    /// Cancels a pending eviction of the stick, or its removal after a hang-up. Idle checks for other
    /// reasons, such as a dead server, continue.
    fn cancel_eviction(&mut self) {
        if matches!(self.state, EntryState::Evicting | EntryState::Dropping) {
            self.cancel_idle_check();
        }
    }

    /// Turns a provisional stick (one without an established connection yet) into an active stick.
    /// Other sticks do not change.
    pub fn activate(&mut self) {
        if self.is_provisional() {
            self.state = EntryState::Active;
            self.nodes = 0;
        }
    }
}

/// Returns `time` plus `by_ms`, capped at [`LATEST_EXPIRY`].
pub(super) fn after(time: LogTime, by_ms: u64) -> LogTime {
    LogTime(time.0.saturating_add(by_ms).min(LATEST_EXPIRY))
}

/// Returns how long a client has been idle at `time`. This is derived from the expiry time and the
/// lifetime of the client's stick.
///
/// Returns `Duration::MAX` if the command `version` lacks [`Capability::Exchanges`], because those
/// versions treat every further connection as a return after a long pause.
pub(super) fn pause_before(
    time: LogTime,
    expires: LogTime,
    lifetime_ms: u64,
    version: u16,
) -> Duration {
    if !Capability::Exchanges.is_in(version) {
        return Duration::MAX;
    }
    Duration::from_millis(after(time, lifetime_ms).0.saturating_sub(expires.0))
}
