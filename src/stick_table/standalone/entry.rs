//! One stick of a standalone node's table. It fits in one cache line.

use std::time::Duration;

use crate::groups::StickId;
use crate::stick_table::history::{self, Cause};
use crate::stick_table::listing::{ListedEntry, Moment};
use crate::stick_table::store::{NO_SLOT, StoredEntry};
use crate::stick_table::{ClientIp, Expirations, KeyRef, Lifetime, Visits};
use crate::util::clock::Millis;

/// The stage in the life of a stick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stick_table) enum EntryState {
    /// The storage slot holds no stick.
    Free,
    /// The stick's group has just been chosen. The connection that chose it is still connecting,
    /// and may move the stick to another group.
    Provisional,
    /// The stick's group has just been chosen, and no connect has succeeded yet. A second
    /// connection uses the stick too, so one failed connect is no longer enough to move it to
    /// another group.
    Pinned,
    /// A connection, or a UDP session's datagrams, have reached the stick's group. The stick is on
    /// an idle list while [`Entry::is_idle`] is true.
    Active,
    /// The stick expired while connects were in progress. It becomes `Active` if one of them
    /// succeeds, and is removed if all fail. It is on no idle list.
    Lapsed,
}

/// One storage slot of the standalone table, which holds a stick or is free.
#[derive(Debug)]
#[repr(align(64))] // one cache line, so a look-up in a large table has only one cache miss
pub(in crate::stick_table) struct Entry {
    pub ip: ClientIp,
    pub slice: Option<Box<SliceKey>>,
    /// The time from which the stick's expiry is counted, normally when its last connection closed.
    /// While connections are open, it is when one was last established or reported activity. For a
    /// new stick, it is when the group was chosen.
    pub last_activity: Millis,
    /// A number that changes each time the stick is created or reassigned. Zero in a free slot.
    pub version: u64,
    pub group: StickId,
    /// Number of the client's established connections that use this stick.
    pub open: u32,
    /// Number of connections that were routed by this stick and are still connecting.
    pub connecting: u32,
    /// The storage slot of the previous stick on the idle list.
    pub prev: u32,
    /// The storage slot of the next stick on the idle list. In a free slot, the next free slot.
    pub next: u32,
    pub state: EntryState,
    /// Whether the stick, with its current group and eviction rank, is already in the save files or
    /// queued for the journal.
    pub stored: bool,
    pub flags: Flags,
    pub visits: Visits,
}

/// The flags of an [`Entry`], in one byte.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::stick_table) struct Flags(u8);

impl Flags {
    /// The slot's number is in the journal queue. The flag survives reuse of the slot, because the
    /// journal writes whichever stick the slot holds by then.
    pub const QUEUED: u8 = 1;
    /// The balancer has chosen the stick's group, and no connection has ended there except by a hang-up.
    pub const UNPROVEN: u8 = 2;
    /// The stick came from another node of a cluster, and this node has not used or changed it since.
    pub const COPY: u8 = 4;
    /// The stick was kept only because its servers seemed to confirm by closing, and has carried no
    /// exchange since.
    pub const TOLERATED: u8 = 8;

    pub fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }

    pub fn set(&mut self, flag: u8, is_set: bool) {
        self.0 = if is_set {
            self.0 | flag
        } else {
            self.0 & !flag
        };
    }
}

const _: () = assert!(size_of::<Entry>() == 64);

/// The `slice` of a stick's key (such as bytes from the client's first message), with links to
/// other sticks of the same client address.
#[derive(Debug)]
pub(in crate::stick_table) struct SliceKey {
    pub bytes: Box<[u8]>,
    /// The storage slot of the newer neighbour in this client address's list of sticks, or
    /// `NO_SLOT`. The list is ordered by when each stick last routed a connection.
    pub newer: u32,
    /// The storage slot of the older neighbour in this client address's list of sticks, or
    /// `NO_SLOT`. The list is ordered by when each stick last routed a connection.
    pub older: u32,
}

impl StoredEntry for Entry {
    fn free(next: u32) -> Entry {
        Entry {
            ip: ClientIp::NONE,
            slice: None,
            last_activity: Millis(0),
            version: 0,
            group: StickId(0),
            open: 0,
            connecting: 0,
            prev: NO_SLOT,
            next,
            state: EntryState::Free,
            stored: false,
            flags: Flags::default(),
            visits: Visits::Once,
        }
    }

    fn next_free(&self) -> Option<u32> {
        (self.state == EntryState::Free).then_some(self.next)
    }

    fn key(&self) -> KeyRef<'_> {
        KeyRef {
            ip: self.ip,
            slice: self.slice.as_deref().map(|slice| &*slice.bytes),
        }
    }

    fn group(&self) -> StickId {
        self.group
    }
}

impl ListedEntry for Entry {
    fn expires_in(&self, at: &Moment) -> Option<Duration> {
        match self.state {
            _ if self.open > 0 => None,
            EntryState::Lapsed => Some(Duration::ZERO),
            _ => Some(match at.expirations.lifetime(self.ip) {
                Lifetime::Limited(time) => (self.last_activity + time).since(at.now),
                endless => endless.duration(),
            }),
        }
    }

    fn connections(&self) -> u32 {
        self.open
    }

    fn is_provisional(&self) -> bool {
        matches!(self.state, EntryState::Provisional | EntryState::Pinned)
    }
}

impl Entry {
    /// Adds to the client's history that it leaves its group, unless it has never reached that group.
    pub fn note_left(&self, cause: Cause) {
        if !self.is_provisional() {
            history::left(self.key(), self.group, cause);
        }
    }

    /// Makes the stick `Active`. If that is its first use, adds the arrival to the client's history.
    pub fn activate(&mut self) {
        if self.is_provisional() {
            history::arrived(self.key(), self.group);
        }
        self.state = EntryState::Active;
    }

    /// Returns whether the stick has not expired. Established connections keep a stick alive, but
    /// connections that are still connecting do not.
    pub fn is_valid(&self, now: Millis, expirations: &Expirations) -> bool {
        match self.state {
            EntryState::Free | EntryState::Lapsed => false,
            EntryState::Provisional | EntryState::Pinned | EntryState::Active => {
                self.open > 0
                    || match expirations.lifetime(self.ip) {
                        Lifetime::Limited(time) => now < self.last_activity + time,
                        Lifetime::Endless => true,
                    }
            }
        }
    }

    /// Returns the eviction rank that the client would have after a new connection at `now`.
    pub fn visits_with_connection(&self, now: Millis) -> Visits {
        if self.is_provisional() {
            return self.visits;
        }
        self.visits.connected_again(now.since(self.last_activity))
    }

    /// Returns whether the stick belongs on an idle list, from which sticks expire and are evicted.
    ///
    /// Sticks that never expire are excluded. So is the stick of a UDP client that still has a
    /// session but no answer from its server. In a flood, each eviction would otherwise have to
    /// skip thousands of such sticks.
    pub fn is_idle(&self) -> bool {
        let has_sessions = !self.visits.is_answered() && self.connecting > 0;
        self.state == EntryState::Active
            && self.open == 0
            && !has_sessions
            && !self.ip.has_endless_stick()
    }
}
