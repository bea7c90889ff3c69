//! One entry of a standalone node's table, in one cache line.

use std::time::Duration;

use crate::groups::StickId;
use crate::stick_table::listing::{ListedEntry, Moment};
use crate::stick_table::store::{NO_SLOT, StoredEntry};
use crate::stick_table::{ClientIp, Expirations, KeyRef, Lifetime, Visits};
use crate::util::clock::Millis;

/// Where an entry is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stick_table) enum EntryState {
    /// The slot has no entry.
    Free,
    /// New. The connection that created it is still connecting and may move it to another group.
    Provisional,
    /// Provisional, and given to a second connection as well: it can't be moved any more.
    Pinned,
    /// A connection or a session's datagrams have reached the group. On an idle list while
    /// [`Entry::is_idle`].
    Active,
    /// Expired while connections were being made on it. It becomes active if one succeeds, and is
    /// removed if none does. Not on an idle list.
    Lapsed,
}

/// One entry, or a free slot.
#[derive(Debug)]
#[repr(align(64))] // one cache line, so that a look-up in a large table misses the cache once
pub(in crate::stick_table) struct Entry {
    pub ip: ClientIp,
    pub slice: Option<Box<SliceKey>>,
    /// When its last connection was closed; while some are open, when one was last established or
    /// shared its activity. For a provisional entry, when its group was chosen.
    pub last_activity: Millis,
    /// Different for each creation and reassignment; 0 in a free slot.
    pub version: u64,
    pub group: StickId,
    /// Established connections.
    pub open: u32,
    /// Connections that were given this entry and are still connecting.
    pub connecting: u32,
    /// The previous entry on the idle list.
    pub prev: u32,
    /// The next entry on the idle list; in a free slot, the next free one.
    pub next: u32,
    pub state: EntryState,
    /// The save files or the journal queue have this key with this group.
    pub stored: bool,
    /// The slot is in the journal queue, whichever entry it has when its turn comes.
    pub queued: bool,
    pub visits: Visits,
}

const _: () = assert!(size_of::<Entry>() == 64);

/// The slice of a key, with the entry's place among those of its address.
#[derive(Debug)]
pub(in crate::stick_table) struct SliceKey {
    pub bytes: Box<[u8]>,
    /// The entry of the same address that was routed next after this one.
    pub newer: u32,
    /// The entry of the same address that was routed last before this one.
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
            queued: false,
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
    /// Whether the client has to stay with the group. Connections that are only being made don't
    /// extend this.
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

    /// Its visits with a connection that begins now.
    pub fn visits_with_connection(&self, now: Millis) -> Visits {
        if self.is_provisional() {
            return self.visits;
        }
        self.visits.connected_again(now.since(self.last_activity))
    }

    /// Whether it is on an idle list. An unanswered entry is not while sessions use it: in a flood,
    /// each eviction would have to pass thousands of those. Nor is one that never ends.
    pub fn is_idle(&self) -> bool {
        let has_sessions = !self.visits.is_answered() && self.connecting > 0;
        self.state == EntryState::Active
            && self.open == 0
            && !has_sessions
            && !self.ip.has_endless_stick()
    }
}
