//! The timeouts and limits of the Raft core.

/// The default of [`Settings::hit_lease_ms`]. Users cannot configure the length of a lease, because
/// it must be the same on all nodes: a leader relies on it when it waits for the leases of
/// unreachable nodes to expire.
const HIT_LEASE_MS: u64 = 1500;

/// The longest allowed interval between heartbeats. Renewing a lease takes up to four heartbeats
/// and three round trips, so with a longer interval leases would sometimes expire before they are
/// renewed.
pub const MAX_HEARTBEAT_MS: u64 = HIT_LEASE_MS / 10;

/// The timeouts and limits of a Raft core. All times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// The interval between heartbeats, at most [`MAX_HEARTBEAT_MS`].
    pub heartbeat_ms: u64,
    /// The lower bound of the random election timeout. A leader also steps down if no majority has
    /// replied to it for this long.
    pub election_min_ms: u64,
    /// The upper bound of the random election timeout.
    pub election_max_ms: u64,
    /// The disk is considered hung if it has pending writes and finishes none for this long. A node
    /// with a hung disk steps down as leader, and starts no election.
    pub disk_timeout_ms: u64,
    /// How long a lease lets a node serve reads from its own copy of the state, measured from
    /// [`LeaseGrant::stamp`](crate::message::LeaseGrant::stamp).
    pub hit_lease_ms: u64,
    /// An idle leader appends an entry without data at this interval, so that log time advances on
    /// all nodes.
    pub time_entry_ms: u64,
    /// How long the leader delays announcing a new commit index, in the hope of sending it together
    /// with new entries. If nothing else is proposed, followers apply entries this much later.
    pub commit_notice_ms: u64,
    /// The maximum total size of the entries in one append message. A single larger entry is still
    /// sent.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged append messages to one follower.
    pub max_inflight_messages: usize,
    /// The leader stops sending entries to a follower while this many bytes are unacknowledged.
    pub max_inflight_bytes: usize,
    /// The maximum total size of uncommitted commands. The leader rejects proposals that would
    /// exceed it.
    pub max_uncommitted_bytes: usize,
    /// The maximum size of one command's body.
    pub max_command_bytes: usize,
    /// The maximum size of the log in memory. At this size, the leader rejects proposals until a
    /// snapshot has compacted the log.
    pub max_log_bytes: usize,
    /// How many bytes of entries compaction keeps in the log, so that a slightly lagging follower
    /// needs no snapshot. If an eighth of the snapshot's size is more, up to that much is kept,
    /// because a large snapshot is costly to send.
    pub tail_bytes: usize,
    /// The size of the chunks in which a snapshot is sent to a follower.
    pub snapshot_chunk_bytes: usize,
    /// The maximum number of committed entries that the core has output but the state machine has
    /// not applied yet.
    pub max_applying_entries: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            heartbeat_ms: 50,
            election_min_ms: 300,
            election_max_ms: 600,
            disk_timeout_ms: 2000,
            hit_lease_ms: HIT_LEASE_MS,
            time_entry_ms: 1000,
            commit_notice_ms: 2,
            max_append_bytes: 256 * 1024,
            max_inflight_messages: 64,
            max_inflight_bytes: 8 * 1024 * 1024,
            max_uncommitted_bytes: 16 * 1024 * 1024,
            max_command_bytes: 1024 * 1024,
            max_log_bytes: 512 * 1024 * 1024,
            tail_bytes: 1024 * 1024,
            snapshot_chunk_bytes: 128 * 1024,
            max_applying_entries: 8192,
        }
    }
}
