//! The entry that the connections of one key use on this node.

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::StickId;
use crate::stick_table::replicated::ops::AssignedEntry;
use crate::stick_table::replicated::replica::ReplicaEntry;
use crate::stick_table::route::Assignment;
use crate::stick_table::{EntryRef, Key, Silence, UsedEntry, Visits};
use crate::util::clock::Millis;

/// The version of entries that this node assigned without a leader: the log does not know them.
pub(in super::super) const FALLBACK: Index = Index(0);

/// The limit of activity times reported before anything is known of the log's time. It leaves room
/// for later activity.
pub(super) const LATEST_ACTIVITY: u64 = u64::MAX / 2;

/// The entry that a record's connections use.
#[derive(Clone, Debug)]
pub(in super::super) struct LocalEntry {
    /// Identifies this assignment in a [`EntryRef`]: a later one of the same key has another.
    pub serial: u64,
    pub group: StickId,
    /// The entry's version in the log, or [`FALLBACK`].
    pub version: Index,
    /// The entry in the own table that counts the same connections. Only for a fallback entry.
    pub own: EntryRef,
    /// When it expires, by the log's last answer to this node.
    pub expires: LogTime,
    /// The last index of the log that this node knew when a connection was last given the entry.
    pub known_at: Index,
    /// One connection of this node created it, and no other was given it: it may be moved.
    pub is_movable: bool,
    /// A move or a give-up is on its way to the log. Until then new connections ask the log.
    pub is_moving: bool,
    /// Established connections.
    pub open: u32,
    /// Connections that were given the entry and are still connecting.
    pub connecting: u32,
    /// The log's time at the last activity, or later. 0: nothing was ever connected or delivered.
    pub activity: LogTime,
    /// The activity that was last sent to the log.
    pub sent: LogTime,
    /// The activity that the log has acknowledged.
    pub acknowledged: LogTime,
    /// As far as the log knows, nothing was ever connected on the entry.
    pub is_provisional: bool,
    /// The log may count the client as unanswered.
    pub may_be_unanswered: bool,
    /// One of this node's connections was established.
    pub is_answered: bool,
    /// One of those that count as `connecting` may be a session that delivers without an answer.
    pub has_sender: bool,
    /// The log has at least these, or was told of them. That is not repeated if it gets lost: the
    /// client's next record reports it again.
    pub visits: Visits,
    /// Its first connection is established, and no report has been queued since.
    pub is_first_use_due: bool,
    pub hold: Hold,
    /// When a connection was last established or shared its activity, by this node's clock.
    pub active_at: Millis,
}

/// Whether the log holds an entry for this node, so that it does not expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Hold {
    No,
    /// A hold or a release is on its way to the log.
    Changing,
    /// It may or may not: an answer was lost. The next report is a hold or a release.
    Unknown,
    Yes,
}

impl LocalEntry {
    /// Whether no connection uses it and the log knows all there is to know.
    pub fn is_unused(&self) -> bool {
        let has_connections = self.open > 0 || self.connecting > 0 || self.hold != Hold::No;
        let is_reported = self.is_fallback() || self.acknowledged >= self.activity;
        !self.is_moving && !has_connections && is_reported
    }

    /// A connection is active. `latest` is the latest that the log's time may be.
    ///
    /// Without a leader the log's time stands still and `latest` runs ahead of it. A later, smaller
    /// `latest` must still count as new activity, so the time is raised above what was sent before.
    pub fn note_activity(&mut self, latest: LogTime) {
        let latest = latest.0.min(LATEST_ACTIVITY);
        let unsent = match self.is_fallback() {
            true => 0,
            false => self.sent.max(self.acknowledged).0.saturating_add(1),
        };
        self.activity = LogTime(self.activity.0.max(latest).max(unsent));
    }

    /// Whether only UDP sessions without an answer are known to have used it.
    pub fn is_unanswered(&self) -> bool {
        self.may_be_unanswered && !self.is_answered
    }

    /// A connection does not count as `connecting` any more.
    pub fn end_connecting(&mut self) {
        self.connecting = self.connecting.saturating_sub(1);
        self.has_sender &= self.connecting > 0;
    }

    /// While its server is silent, an established connection counts as one that is being made.
    pub fn count_silence(&mut self, silence: Silence) {
        let (from, to) = match silence {
            Silence::Begins => (&mut self.open, &mut self.connecting),
            Silence::Lasts => return,
            Silence::Ends => (&mut self.connecting, &mut self.open),
        };
        *from = from.saturating_sub(1);
        *to += 1;
    }

    /// The entry for another table.
    pub fn describe(&self, key: &Key) -> UsedEntry {
        UsedEntry {
            key: key.clone(),
            group: self.group,
            version: self.version.0,
            is_provisional: self.is_provisional,
            is_movable: self.is_movable,
            visits: if self.is_unanswered() {
                Visits::Unanswered
            } else {
                self.visits
            },
        }
    }

    /// Whether the connection that was given this answer may move the entry. If the log's answer was late,
    /// another connection may have come and gone by the replica's entry.
    pub fn is_movable_by(&self, answer: Assignment) -> bool {
        answer.created && self.is_movable && self.connecting == 1 && self.activity == LogTime(0)
    }

    /// Whether the log holds the entry although no connection is open on it any more.
    pub fn is_held_needlessly(&self) -> bool {
        self.open == 0 && self.hold == Hold::Yes
    }

    /// Whether this node assigned the group without a leader.
    pub fn is_fallback(&self) -> bool {
        self.version == FALLBACK
    }
}

/// An entry as the log has it.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct LogEntry {
    pub group: StickId,
    pub version: Index,
    pub expires: LogTime,
    pub is_provisional: bool,
}

impl From<&AssignedEntry> for LogEntry {
    fn from(given: &AssignedEntry) -> LogEntry {
        LogEntry {
            group: given.group,
            version: given.version,
            expires: given.expires,
            is_provisional: given.provisional,
        }
    }
}

impl From<&ReplicaEntry> for LogEntry {
    fn from(seen: &ReplicaEntry) -> LogEntry {
        LogEntry {
            group: seen.group,
            version: seen.version,
            expires: seen.expires,
            is_provisional: seen.made_by.is_some(),
        }
    }
}
