//! The settings and limits of a transport, and the errors of opening one.

use std::io;
use std::net::SocketAddr;

use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::wire::Purpose;
use crate::wire::hello::{MAX_GROUP_BYTES, SharedSettings};
use crate::wire::secrets::Secrets;

/// The settings for [`Transport::open`](super::Transport::open).
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// The id of this node.
    pub id: NodeId,
    /// The name of the Raft group, at most 64 bytes.
    pub group: String,
    /// This node's incarnation, which identifies its data directory and this run of its process.
    pub incarnation: Incarnation,
    /// The id of this node's cluster. `None` if the node has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The settings that must be the same on all nodes.
    pub shared_settings: SharedSettings,
    /// The shared secrets that authenticate and encrypt the connections between nodes.
    pub secrets: Secrets,
    /// The address on which to listen for Raft messages. With port 0, the system chooses a free
    /// port.
    pub listen_logs: SocketAddr,
    /// The address on which to listen for proposals.
    pub listen_proposals: SocketAddr,
    /// The other nodes and their addresses. An entry with this node's own id is ignored.
    pub peers: Vec<PeerAddress>,
    /// The transport's limits and timeouts.
    pub limits: Limits,
}

/// The id of a peer, and the two addresses on which the peer listens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerAddress {
    /// The peer's node id.
    pub id: NodeId,
    /// The address on which the peer listens for Raft messages.
    pub logs: SocketAddr,
    /// The address on which the peer listens for proposals.
    pub proposals: SocketAddr,
}

impl PeerAddress {
    pub(super) fn of(&self, purpose: Purpose) -> SocketAddr {
        match purpose {
            Purpose::Logs => self.logs,
            Purpose::Proposals => self.proposals,
        }
    }
}

/// The limits and timeouts of a transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum size of one connection's send queue. Snapshot chunks, heartbeats and election
    /// messages have separate limits. Messages that do not fit are dropped and counted.
    pub queue_bytes: usize,
    /// The maximum total size of the snapshot chunks that are queued on one connection. Chunks that
    /// do not fit are dropped and counted.
    pub snapshot_queue_bytes: usize,
    /// The maximum number of incoming connections with an unfinished handshake. At the limit, a new
    /// connection replaces the oldest of them.
    pub handshakes: usize,
    /// The maximum number of incoming connections with an unfinished handshake from one IP address.
    pub handshakes_per_source: usize,
    /// The timeout for the TCP connect. The handshake that follows gets the same time again.
    pub handshake_ms: u64,
    /// The number of bytes after which a connection is not read any further in the same pass of the
    /// event loop. The last read may exceed this limit.
    pub turn_bytes: usize,
    /// The initial delay before reconnecting to a peer. The delay doubles with each failure.
    pub reconnect_min_ms: u64,
    /// The maximum delay before reconnecting to a peer.
    pub reconnect_max_ms: u64,
    /// A connection is closed if the peer's host acknowledges no TCP packet for this long.
    pub dead_peer_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            queue_bytes: 16 * 1024 * 1024,
            snapshot_queue_bytes: 4 * 1024 * 1024,
            handshakes: 64,
            handshakes_per_source: 16,
            handshake_ms: 5_000,
            turn_bytes: 256 * 1024,
            reconnect_min_ms: 50,
            reconnect_max_ms: 2_000,
            dead_peer_ms: 5_000,
        }
    }
}

/// Why a transport cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A listening socket cannot be opened.
    #[error("raft {group}: cannot listen on {address} for {purpose}: {error}")]
    Listen {
        /// The address on which the transport tried to listen.
        address: SocketAddr,
        /// Whether the listener is for Raft messages or for proposals.
        purpose: Purpose,
        /// The name of the Raft group.
        group: String,
        /// The error that the operating system returned.
        error: io::Error,
    },
    /// The handle for registering sockets with the poll cannot be duplicated.
    #[error("raft {group}: cannot poll sockets: {error}")]
    Poll {
        /// The name of the Raft group.
        group: String,
        /// The error that the operating system returned.
        error: io::Error,
    },
    /// The name of the Raft group is too long. Contains its length in bytes.
    #[error("the name of a Raft group has {0} bytes, the limit is {MAX_GROUP_BYTES}")]
    LongName(usize),
}
