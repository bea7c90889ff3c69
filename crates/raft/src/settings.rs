//! The timeouts and limits of the Raft core.

/// The default of [`Settings::hit_lease_ms`], the length of a lease for local reads. Users cannot
/// configure it, because it must be the same on all nodes. The leader uses its own value when it
/// waits for the leases of unreachable nodes to expire.
const HIT_LEASE_MS: u64 = 1500;

/// The longest allowed interval between heartbeats. Heartbeats renew the leases for local reads,
/// and a renewal takes up to four heartbeats and three round trips. With a longer interval, leases
/// would sometimes expire before they are renewed.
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
    /// with a hung disk starts no election, and gives up leadership if there is another voter.
    pub disk_timeout_ms: u64,
    /// How long a lease lets a node serve reads from its own copy of the state, measured from
    /// [`LeaseGrant::stamp`](crate::message::LeaseGrant::stamp).
    pub hit_lease_ms: u64,
    /// The interval at which an idle leader appends an entry without data, to advance the cluster's
    /// shared clock on all nodes. No such entries are appended while nothing depends on that clock.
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
    /// The maximum total size of uncommitted commands. The leader rejects a proposal that would
    /// exceed it, unless no other command is uncommitted.
    pub max_uncommitted_bytes: usize,
    /// The maximum size of one command's body.
    pub max_command_bytes: usize,
    /// The size limit for the log in memory. At this size, the leader rejects proposals until a
    /// snapshot has compacted the log. A follower accepts entries up to twice this size.
    pub max_log_bytes: usize,
    /// The minimum number of bytes of entries that compaction keeps in the log, so that a slightly
    /// lagging follower needs no snapshot. A large snapshot is costly to send, so the amount grows
    /// to an eighth of the snapshot's size, up to an eighth of `max_log_bytes`.
    pub tail_bytes: usize,
    /// The size of the chunks in which a snapshot is sent to a follower.
    pub snapshot_chunk_bytes: usize,
    /// The maximum number of committed entries that the core has output but the state machine has
    /// not applied yet.
    pub max_applying_entries: usize,
    /// The oldest version of the command format that a peer must support. A node exchanges no Raft
    /// message with an older peer. So an older version in the log does not hold commands back: that
    /// member can only return after an upgrade.
    pub oldest_version: u16,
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
            oldest_version: 0,
        }
    }
}
