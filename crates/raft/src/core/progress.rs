//! The state that the leader keeps for each other member: replication progress, and the lease for
//! local reads.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::ids::{Incarnation, Index, NodeTime};
use crate::message::SnapshotMeta;

/// The state that the leader keeps for one other member: replication progress, and the lease for
/// local reads.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Progress {
    /// The run of the member's process that the other fields describe. `None` until the member has
    /// replied.
    pub(super) incarnation: Option<Incarnation>,
    /// The index up to which the member has stored the leader's log.
    pub(super) matched: Index,
    /// The index up to which the member has the leader's log, at least in memory. Flow control uses
    /// this index, so that a member with a slow disk keeps getting entries.
    pub(super) received: Index,
    /// The index of the next entry to send to the member.
    pub(super) next: Index,
    pub(super) flow: Flow,
    /// When the member's last reply arrived.
    pub(super) heard_at: Option<NodeTime>,
    /// The start of the timeout for resending entries: when the member last acknowledged new data,
    /// or when sending began again after a break.
    pub(super) advanced_at: NodeTime,
    /// The commit index in the last append message to the member.
    pub(super) commit_sent: Index,
    /// The newest heartbeat round that the member has replied to.
    pub(super) round: u64,
    pub(super) applied: Index,
    /// An unconfirmed clock reading from the member's heartbeat reply. It can become the start of
    /// the member's lease for local reads, once a majority has replied to a later heartbeat round.
    pub(super) stamp: Option<Stamp>,
    /// The member's newest clock reading for which a majority has confirmed this leader. Heartbeats
    /// send it back to the member as the start of its lease for local reads.
    pub(super) confirmed_stamp: Option<NodeTime>,
    /// The time, by the leader's clock, until which the member may have a lease that lets it serve
    /// reads.
    pub(super) lease_until: NodeTime,
}

/// A clock reading from a member's heartbeat reply. Once the leader has confirmed that it still
/// leads, the reading becomes the start of the member's lease for local reads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Stamp {
    /// The reading of the member's clock. It includes a random offset that only the member can
    /// remove.
    pub(super) clock: NodeTime,
    /// The first heartbeat round that is sent after the member's clock reading has arrived. Once a
    /// majority has replied to this round, the leader may grant a lease that starts at that
    /// reading.
    pub(super) round: u64,
    /// When the member's reply arrived, by the leader's clock.
    pub(super) arrived_at: NodeTime,
}

/// The mode in which the leader replicates its log to a member.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Flow {
    /// The leader is searching for the last entry at which the two logs match, and sends one
    /// message at a time.
    Probe {
        /// Whether an append message has been sent, and the leader is waiting for the reply.
        waiting: bool,
    },
    /// The logs match, so the leader pipelines entries without waiting for replies, up to the
    /// in-flight limits.
    Replicate {
        /// The last index and the size in bytes of each unacknowledged append message.
        inflight: VecDeque<(Index, usize)>,
    },
    /// The leader is sending a snapshot, because the member needs entries that were compacted.
    Snapshot {
        snapshot: Arc<SnapshotMeta>,
        /// The number of snapshot bytes that the member has stored.
        offset: u64,
        chunk: ChunkState,
    },
}

/// The state of the snapshot chunk that the leader is currently transferring to a member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ChunkState {
    /// The chunk is being read from the leader's disk.
    Reading,
    /// The chunk was sent at this time, and the leader is waiting for the reply.
    Sent(NodeTime),
}

impl Progress {
    pub(super) fn new(next: Index, now: NodeTime, lease_until: NodeTime) -> Progress {
        Progress {
            incarnation: None,
            matched: Index(0),
            received: Index(0),
            next,
            flow: Flow::Probe { waiting: false },
            heard_at: None,
            advanced_at: now,
            commit_sent: Index(0),
            round: 0,
            applied: Index(0),
            stamp: None,
            confirmed_stamp: None,
            lease_until,
        }
    }

    /// Resets the progress, because a new run of the member's process has replied. Only
    /// `lease_until` is kept, because the previous run may still have a lease that lets it serve
    /// reads.
    pub(super) fn restart(&mut self, incarnation: Incarnation, next: Index, now: NodeTime) {
        *self = Progress {
            incarnation: Some(incarnation),
            ..Progress::new(next, now, self.lease_until)
        };
    }

    pub(super) fn exclude_pause(&mut self, ms: u64) {
        self.heard_at = self.heard_at.map(|at| at.plus(ms));
        self.advanced_at = self.advanced_at.plus(ms);
        if let Flow::Snapshot {
            chunk: ChunkState::Sent(at),
            ..
        } = &mut self.flow
        {
            *at = at.plus(ms);
        }
    }

    /// Switches to probe mode, which sends one message at a time, starting after the last entry
    /// that is known to match.
    pub(super) fn probe(&mut self, now: NodeTime) {
        self.next = self.received.next();
        self.flow = Flow::Probe { waiting: false };
        self.advanced_at = now;
    }

    /// Lets the leader send another append message without waiting for the reply to the last one.
    /// This only affects probe mode, in which the leader sends one message at a time.
    pub(super) fn repeat_probe(&mut self) {
        if let Flow::Probe { waiting } = &mut self.flow {
            *waiting = false;
        }
    }

    /// Records that the member has stored the log up to `matched`. Returns `true` if this index is
    /// higher than any that the member acknowledged before.
    pub(super) fn acknowledged(&mut self, matched: Index, now: NodeTime) -> bool {
        let is_new = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.has_received(matched, now);
        is_new
    }

    /// Records that the member has applied the log up to `applied`. Applied entries are committed,
    /// so they match the leader's log up to its index `commit`.
    pub(super) fn has_applied(&mut self, applied: Index, commit: Index, now: NodeTime) {
        self.applied = self.applied.max(applied);
        let received = applied.min(commit);
        // Keep probing at a later index: a member that replays its log has more than it has
        // applied.
        let probes_later = matches!(self.flow, Flow::Probe { .. }) && received.next() < self.next;
        if received > self.received && !probes_later {
            self.has_received(received, now);
        }
    }

    fn has_received(&mut self, index: Index, now: NodeTime) {
        if index > self.received {
            self.received = index;
            self.advanced_at = now;
        }
        self.next = self.next.max(self.received.next());
        match &mut self.flow {
            Flow::Probe { .. } => {
                self.next = self.received.next();
                self.flow = Flow::Replicate {
                    inflight: VecDeque::new(),
                };
            }
            Flow::Replicate { inflight } => {
                while inflight.front().is_some_and(|(last, _)| *last <= index) {
                    inflight.pop_front();
                }
            }
            Flow::Snapshot { snapshot, .. } => {
                if self.received >= snapshot.last.index {
                    self.probe(now);
                }
            }
        }
    }

    /// Returns whether flow control allows another append message to the member.
    pub(super) fn has_room(&self, max_messages: usize, max_bytes: usize) -> bool {
        match &self.flow {
            Flow::Probe { waiting } => !waiting,
            Flow::Replicate { inflight } => {
                inflight.len() < max_messages
                    && inflight.iter().map(|(_, bytes)| bytes).sum::<usize>() < max_bytes
            }
            Flow::Snapshot { .. } => false,
        }
    }

    /// Records that an append message with entries up to the index `last` was sent to the member.
    pub(super) fn sent(&mut self, last: Index, bytes: usize, now: NodeTime) {
        match &mut self.flow {
            Flow::Probe { waiting } => {
                *waiting = true;
                self.advanced_at = now;
            }
            Flow::Replicate { inflight } => {
                if last >= self.next {
                    if inflight.is_empty() {
                        self.advanced_at = now;
                    }
                    inflight.push_back((last, bytes));
                    self.next = last.next();
                }
            }
            Flow::Snapshot { .. } => {}
        }
    }

    /// Returns whether the member's last reply arrived less than `ms` milliseconds ago.
    pub(super) fn heard_within(&self, ms: u64, now: NodeTime) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) < ms)
    }
}
