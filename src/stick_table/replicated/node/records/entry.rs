//! This node's local state for the stick that one key's connections use.

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::StickId;
use crate::stick_table::Assignment;
use crate::stick_table::replicated::ops::AssignedEntry;
use crate::stick_table::replicated::replica::ReplicaEntry;
use crate::stick_table::{EntryRef, Key, Silence, UsedEntry, Visits};
use crate::util::clock::Millis;

/// The version number that marks a stick as belonging to the fallback table, which this node uses
/// without a leader. The log has no stick with this version.
pub(in super::super) const FALLBACK: Index = Index(0);

/// The cap on the activity times that a node reports. A node estimates the log time as `u64::MAX`
/// until it has a lease. Each report needs a higher time than the one before, so the cap leaves
/// room for later reports.
pub(super) const LATEST_ACTIVITY: u64 = u64::MAX / 2;

/// This node's local state for one stick: its connections, and what has been reported to the log.
#[derive(Clone, Debug)]
pub(in super::super) struct LocalEntry {
    /// A local id that connections store in their [`EntryRef`]. It changes when the key gets
    /// another stick, which makes the old references stale.
    pub serial: u64,
    pub group: StickId,
    /// The stick's version in the log, or [`FALLBACK`] if the stick belongs to the fallback table.
    pub version: Index,
    /// A reference to the client's stick in the fallback table, which this node uses without a
    /// leader. That stick counts the same connections. `EntryRef::STALE` if the client is routed by
    /// the log.
    pub own: EntryRef,
    /// The stick's expiry time, as this node last got it from the replica or from a lookup through
    /// the log.
    pub expires: LogTime,
    /// The log index at which this node last looked up the stick for a connection, in the replica
    /// or through the log.
    pub known_at: Index,
    /// Whether the stick may be moved to another group: one connection of this node created it, and
    /// no other connection has used it.
    pub is_movable: bool,
    /// Whether an `Op::Move` or `Op::GiveUp` for the stick is in flight. Until it is answered, new
    /// connections must be looked up through the log.
    pub is_moving: bool,
    /// The number of established connections that use the stick.
    pub open: u32,
    /// The number of connections that use the stick and are still connecting. It includes UDP
    /// sessions without an answer, and connections whose server has stopped acknowledging data.
    pub connecting: u32,
    /// An upper bound for the log time of the client's last activity. 0 if no connection was ever
    /// established and no datagram delivered.
    pub activity: LogTime,
    /// The activity time that was last sent to the log.
    pub sent: LogTime,
    /// The latest activity time that the log has acknowledged.
    pub acknowledged: LogTime,
    /// Whether the stick is new, and no established connection with it is known yet.
    pub is_provisional: bool,
    /// Whether the log may still list the client as one that no server has answered.
    pub may_be_unanswered: bool,
    /// Whether a connection of this node has been established with the stick.
    pub is_answered: bool,
    /// Whether a UDP session may be sending datagrams with this stick without getting an answer.
    /// Such a session is counted in `connecting`.
    pub has_sender: bool,
    /// The client's eviction rank: the highest that the log is known to have, or that this node has
    /// reported. A lost report is not repeated; the rank is reported again when the client gets a
    /// new record.
    pub visits: Visits,
    /// Whether the stick's first connection, or its first after a lookup, has been established, and
    /// the report about it has not been queued yet.
    pub is_first_use_due: bool,
    /// Whether a lookup may have renewed the stick since its last reported traffic. The next traffic
    /// must then be reported at once, or a failed connect on another node could move the client.
    pub is_renewed_by_lookup: bool,
    /// Whether the stick is new, and no connection has ended here except by a hang-up.
    pub is_unproven: bool,
    /// Whether the replicas' hints may mark the stick as kept despite a hang-up. The next exchange must be
    /// reported, which clears that mark.
    pub is_tolerated: bool,
    /// Whether a connection that has carried data in both directions has ended here.
    pub has_exchanged: bool,
    /// Whether this node has created the stick by `Op::Place`. Only this node treats such a stick as
    /// provisional, so `Op::Move` and `Op::GiveUp` have no effect on it.
    pub is_placed: bool,
    pub retention: Retention,
    /// The time, by this node's clock, at which a connection of the client was last established or
    /// reported activity.
    pub active_at: Millis,
}

/// Whether this node retains a stick in the log, which keeps the stick from expiring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Retention {
    No,
    /// An `Op::Retain` or `Op::Release` for the stick is in flight.
    Changing,
    /// The log may or may not count this node's open connections with the stick, for example
    /// because an answer was lost. The next report is an `Op::Retain` or `Op::Release`, to settle
    /// this.
    Unknown,
    Yes,
}

impl LocalEntry {
    /// Counts a connection from an upgrade or an evacuation, and returns the entry's serial.
    pub fn add_adopted(&mut self, is_open: bool, now: Millis) -> u64 {
        if is_open {
            self.open += 1;
        } else {
            self.connecting += 1;
        }
        self.is_answered |= is_open;
        self.active_at = now;
        self.serial
    }

    /// Returns whether this state can be dropped: no connection uses the stick, and the log has
    /// acknowledged all reports.
    pub fn is_unused(&self) -> bool {
        let has_connections =
            self.open > 0 || self.connecting > 0 || self.retention != Retention::No;
        let is_reported = self.is_fallback() || self.acknowledged >= self.activity;
        !self.is_moving && !has_connections && is_reported
    }

    /// Records activity of the client. `latest` is an upper bound for the current log time.
    ///
    /// The recorded time is always raised above the last reported one, because otherwise the
    /// activity would not be reported. `latest` alone can be too low for that: without a leader,
    /// log time stands still while the estimate advances, so the estimate drops when a leader is
    /// back.
    pub fn note_activity(&mut self, latest: LogTime) {
        let latest = latest.0.min(LATEST_ACTIVITY);
        let unsent = match self.is_fallback() {
            true => 0,
            false => self.sent.max(self.acknowledged).0.saturating_add(1),
        };
        self.activity = LogTime(self.activity.0.max(latest).max(unsent));
    }

    /// Returns whether the stick has, as far as this node has seen, been used only by UDP sessions
    /// that got no answer.
    pub fn is_unanswered(&self) -> bool {
        self.may_be_unanswered && !self.is_answered
    }

    /// Removes one connection from the `connecting` count, because it was established or has ended.
    pub fn end_connecting(&mut self) {
        self.connecting = self.connecting.saturating_sub(1);
        self.has_sender &= self.connecting > 0;
    }

    /// Moves a connection from the `open` count to the `connecting` count when its server stops
    /// acknowledging data, and back when the server responds again.
    pub fn count_silence(&mut self, silence: Silence) {
        self.is_unproven = false;
        let (from, to) = match silence {
            Silence::Begins => (&mut self.open, &mut self.connecting),
            Silence::Lasts => return,
            Silence::Ends => (&mut self.connecting, &mut self.open),
        };
        *from = from.saturating_sub(1);
        *to += 1;
    }

    /// Describes the stick, so that another table can take over its connections. That is either the
    /// fallback table, or the table of another process.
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

    /// Returns whether the connection that received `answer` may move the stick to another group.
    /// It may not if any other connection has used the stick. For example, a second connection may
    /// have found the stick in the replica before the log's answer reached the first.
    pub fn is_movable_by(&self, answer: Assignment) -> bool {
        answer.created && self.is_movable && self.connecting == 1 && self.activity == LogTime(0)
    }

    /// Returns whether the log still counts open connections with the stick on this node, although
    /// all have closed.
    pub fn is_retained_needlessly(&self) -> bool {
        self.open == 0 && self.retention == Retention::Yes
    }

    /// Returns whether the stick belongs to the fallback table, which this node uses without a
    /// leader.
    pub fn is_fallback(&self) -> bool {
        self.version == FALLBACK
    }
}

/// The fields of a replicated stick that a node's record copies, from the replica or from the log's
/// answer. This is not an entry of the Raft log.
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
