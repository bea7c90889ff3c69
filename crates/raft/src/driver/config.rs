//! What a node is started with, the events that it reports, and why it may not start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::peers::Conflict;
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Position, StoreId, Term};
use crate::machine::{SnapshotSource, StateMachine};
use crate::membership::Statement;
use crate::settings::Settings;
use crate::store::{self, StoreError};
use crate::transport::{self, PeerAddress};
use crate::wire::frame::MAX_BODY_BYTES;
use crate::wire::hello::SharedSettings;
use crate::wire::secrets::Secrets;

/// The configuration of one node in one Raft group.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the Raft group. Peers must have the same one.
    pub group: String,
    /// The node.
    pub node: NodeId,
    /// The folder for log and snapshots, used by this node and Raft group only.
    pub folder: PathBuf,
    /// Sizes of files.
    pub store: store::Limits,
    /// Times and limits of the core.
    pub settings: Settings,
    /// Limits for this node's own proposals.
    pub proposals: ProposalLimits,
    /// A snapshot is taken when the log has grown by this many bytes, in memory or on disk, and by half
    /// the size of the last snapshot. So the work for snapshots follows the changes, not the size.
    pub snapshot_after_bytes: usize,
    /// What this node states to the cluster: its peers, and its version.
    pub statement: Statement,
    /// Addresses and connections.
    pub network: Network,
}

/// The default of [`Config::snapshot_after_bytes`].
pub const SNAPSHOT_AFTER_BYTES: usize = 4 * 1024 * 1024;

/// Addresses and connections of a node.
#[derive(Clone, Debug)]
pub struct Network {
    /// Listens for messages of Raft.
    pub listen_logs: SocketAddr,
    /// Listens for proposals.
    pub listen_proposals: SocketAddr,
    /// The other nodes; this one may be among them.
    pub peers: Vec<PeerAddress>,
    /// What must be the same on all nodes.
    pub shared_settings: SharedSettings,
    /// The secrets that all nodes share.
    pub secrets: Secrets,
    /// Limits and timeouts.
    pub limits: transport::Limits,
}

/// Limits for a node's own proposals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProposalLimits {
    /// Commands that wait because [`crate::sessions::WINDOW`] are on their way.
    pub max_waiting: usize,
    /// Bytes of their bodies.
    pub max_waiting_bytes: usize,
}

impl Default for ProposalLimits {
    fn default() -> Self {
        ProposalLimits {
            max_waiting: 16 * 1024,
            max_waiting_bytes: 16 * 1024 * 1024,
        }
    }
}

/// Creates a state machine in the state before the first log entry. Called at the start, and
/// whenever the node continues with another store.
pub type MakeMachine = Box<dyn FnMut() -> Box<dyn StateMachine> + Send>;

/// Receives the node's events, in the node's thread. It must not block.
pub type Notify = Box<dyn FnMut(NodeEvent) + Send>;

/// The table of a node that ran standalone. A new cluster can start with it.
pub struct Seed {
    /// Its entries, so that operators can compare tables.
    pub entries: u64,
    /// The table, in the form that the state machine restores.
    pub state: Box<dyn SnapshotSource>,
}

/// A change that a node reports to its owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeEvent {
    /// The role or term of this node has changed.
    Role {
        /// The role.
        role: crate::core::Role,
        /// The term.
        term: Term,
    },
    /// There is another leader, or none.
    Leader(Option<NodeId>),
    /// The membership has changed with this log entry.
    Membership(Index),
    /// The node belongs to this cluster now.
    Joined(ClusterId),
    /// The cluster has removed this node.
    Removed,
    /// The cluster has rejected this node's store. The store was set aside, and the node continues
    /// with an empty one.
    StoreReplaced {
        /// The rejected store.
        retired: StoreId,
        /// The new incarnation.
        incarnation: Incarnation,
    },
    /// This node and a peer reject each other until an operator corrects something. Reported once,
    /// and again if the reason changes.
    Conflict {
        /// The peer; this node if another one has its id.
        about: NodeId,
        /// The reason.
        why: Conflict,
    },
    /// The conflict with this peer is resolved, or did not occur again.
    ConflictResolved(NodeId),
    /// The log cannot be written. The node no longer takes part.
    DiskFailed(String),
    /// The log contradicts the cluster. The node has stopped working.
    Halted {
        /// The position in the log.
        at: Position,
        /// What was found.
        what: String,
    },
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be used.
    #[error("raft {group}: {source}")]
    Store {
        /// The Raft group.
        group: String,
        /// The reason.
        #[source]
        source: StoreError,
    },
    /// The store has data of an unknown cluster.
    #[error(
        "raft {group}: {folder} has a log or a snapshot, but no cluster id. Move the folder away \
         and start again: the node then gets its data from the cluster"
    )]
    NoCluster {
        /// The Raft group.
        group: String,
        /// The folder.
        folder: PathBuf,
    },
    /// A file cannot be read.
    #[error("raft {group}: cannot read {path}: {source}")]
    Read {
        /// The Raft group.
        group: String,
        /// The file.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A setting allows more than one frame can transport.
    #[error("raft {group}: {name} is {bytes} bytes; the maximum is {most}")]
    TooLarge {
        /// The Raft group.
        group: String,
        /// The field of [`Settings`].
        name: &'static str,
        /// Its value.
        bytes: usize,
        /// The maximum.
        most: usize,
    },
    /// The newest snapshot cannot be restored.
    #[error("raft {group}: cannot restore the snapshot at {snapshot}: {error}")]
    Restore {
        /// The Raft group.
        group: String,
        /// The snapshot.
        snapshot: Position,
        /// The reason.
        error: String,
    },
    /// The sockets cannot be opened.
    #[error(transparent)]
    Network(#[from] transport::OpenError),
    /// The system refuses a thread, an event queue or random numbers.
    #[error("raft {group}: cannot {action}: {source}")]
    System {
        /// The Raft group.
        group: String,
        /// What was attempted.
        action: &'static str,
        /// The reason.
        #[source]
        source: io::Error,
    },
}

impl Config {
    /// Checks that commands, batches and pieces of snapshots fit into one frame.
    pub(super) fn check_sizes(&self) -> Result<(), StartError> {
        /// For what a frame has besides: at most the membership, of
        /// [`crate::membership::MAX_MEMBERS`], beside a piece of a snapshot.
        const RESERVED_BYTES: usize = 128 * 1024;
        let settings = &self.settings;
        let most = MAX_BODY_BYTES - RESERVED_BYTES;
        let sizes = [
            ("max_command_bytes", settings.max_command_bytes),
            ("max_append_bytes", settings.max_append_bytes),
            ("snapshot_chunk_bytes", settings.snapshot_chunk_bytes),
        ];
        match sizes.into_iter().find(|(_, bytes)| *bytes > most) {
            Some((name, bytes)) => Err(StartError::TooLarge {
                group: self.group.clone(),
                name,
                bytes,
                most,
            }),
            None => Ok(()),
        }
    }

    /// The error for a system call that has failed.
    pub(super) fn system_error<E: std::error::Error + Send + Sync + 'static>(
        &self,
        action: &'static str,
    ) -> impl Fn(E) -> StartError + use<E> {
        let group = self.group.clone();
        move |error| StartError::System {
            group: group.clone(),
            action,
            source: io::Error::other(error),
        }
    }
}
