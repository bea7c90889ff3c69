//! Timeouts and limits.

/// The default of [`Settings::hit_lease_ms`]. It is not configurable, because all nodes must use
/// the same length: a leader waits until the leases of nodes that it cannot reach have expired.
const HIT_LEASE_MS: u64 = 1500;

/// The longest interval between heartbeats. Renewing a lease takes up to four heartbeats and three
/// round trips. With fewer heartbeats, nodes would be without a lease now and then.
pub const MAX_HEARTBEAT_MS: u64 = HIT_LEASE_MS / 10;

/// Timeouts and limits of a core. Times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// The interval between heartbeats, at most [`MAX_HEARTBEAT_MS`].
    pub heartbeat_ms: u64,
    /// The shortest election timeout. A leader that has not heard from a majority for this long
    /// steps down.
    pub election_min_ms: u64,
    /// The longest election timeout.
    pub election_max_ms: u64,
    /// If the disk finishes no write for this long, a leader steps down, and no node starts an
    /// election.
    pub disk_timeout_ms: u64,
    /// The length of a lease, counted from its stamp.
    pub hit_lease_ms: u64,
    /// An idle leader appends an entry at this interval, so that log time advances.
    pub time_entry_ms: u64,
    /// How long a new commit index waits for entries to travel with. This delays applying on
    /// followers when nothing else is proposed.
    pub commit_notice_ms: u64,
    /// Bytes of entries in one message.
    pub max_append_bytes: usize,
    /// Unanswered messages with entries to one follower.
    pub max_inflight_messages: usize,
    /// Unanswered bytes to one follower.
    pub max_inflight_bytes: usize,
    /// Bytes of uncommitted proposals. Beyond it, proposals are rejected.
    pub max_uncommitted_bytes: usize,
    /// Bytes of one command's body.
    pub max_command_bytes: usize,
    /// Bytes of the log in memory. Beyond it, proposals are rejected until the next snapshot.
    pub max_log_bytes: usize,
    /// Bytes of entries that stay in the log after a snapshot, for followers that are a little
    /// behind. After a large snapshot up to an eighth of its size stays, as it is costly to send.
    pub tail_bytes: usize,
    /// Bytes of one chunk of a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// Committed entries that wait to be applied.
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
