//! A node's configuration, the events that a node reports, and the errors that prevent it from
//! starting.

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
    /// The name of the Raft group. All peers must use the same name.
    pub group: String,
    /// This node's id.
    pub node: NodeId,
    /// The folder for the log and the snapshots. No other node or Raft group may use it.
    pub folder: PathBuf,
    /// The size limits for the files in `folder`.
    pub store: store::Limits,
    /// The timeouts and limits of the Raft core.
    pub settings: Settings,
    /// The limits for the queue of commands that this node proposes.
    pub proposals: ProposalLimits,
    /// The minimum growth of the log, in memory or on disk, after which a snapshot is taken. For a
    /// large state, the threshold rises to half the size of the last snapshot. The cost of
    /// snapshots is therefore proportional to the rate of changes, not to the size of the state.
    pub snapshot_after_bytes: usize,
    /// This node's configured peers and the newest command format that it supports. The node
    /// reports both to the cluster.
    pub statement: Statement,
    /// The listen addresses, the peers' addresses, and the settings for connections.
    pub network: Network,
}

/// The default of [`Config::snapshot_after_bytes`].
pub const SNAPSHOT_AFTER_BYTES: usize = 4 * 1024 * 1024;

/// A node's network configuration: listen addresses, peers, secrets and connection limits.
#[derive(Clone, Debug)]
pub struct Network {
    /// The address on which the node listens for Raft messages.
    pub listen_logs: SocketAddr,
    /// The address on which the node listens for proposals from other nodes.
    pub listen_proposals: SocketAddr,
    /// The ids and addresses of the other nodes. The list may also include this node.
    pub peers: Vec<PeerAddress>,
    /// The application settings that must be identical on all nodes. Peers with different settings
    /// are rejected.
    pub shared_settings: SharedSettings,
    /// The shared secrets with which the nodes authenticate and encrypt their connections.
    pub secrets: Secrets,
    /// The limits and timeouts for connections to peers.
    pub limits: transport::Limits,
}

/// The limits for the queue of commands that a node has proposed but not yet sent to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProposalLimits {
    /// The maximum number of commands that wait to be sent. Commands wait, for example, while
    /// [`crate::sessions::WINDOW`] earlier commands are in flight.
    pub max_waiting: usize,
    /// The maximum total size of the bodies of the queued commands.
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

/// A factory for a state machine in its initial state, before any log entry. It is called at
/// startup, and whenever the node reopens or replaces its store.
pub type MakeMachine = Box<dyn FnMut() -> Box<dyn StateMachine> + Send>;

/// A callback that receives the node's events. It runs on the node's Raft thread, and must not
/// block.
pub type Notify = Box<dyn FnMut(NodeEvent) + Send>;

/// The stick table of a node that has been running standalone. A new cluster can use it as its
/// initial state.
pub struct Seed {
    /// The number of entries in the node's standalone stick table. It helps operators to choose the
    /// table that a new cluster starts with.
    pub entries: u64,
    /// The content of the node's standalone stick table, encoded as a snapshot of the state
    /// machine.
    pub state: Box<dyn SnapshotSource>,
}

/// An event that a node reports to the application through its [`Notify`] callback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeEvent {
    /// The role or term of this node has changed.
    Role {
        /// The node's role from now on.
        role: crate::core::Role,
        /// The node's term from now on.
        term: Term,
    },
    /// The leader has changed to this node id. `None` means that no leader is known.
    Leader(Option<NodeId>),
    /// The membership from the log entry at this index is now in effect.
    Membership(Index),
    /// The node has become part of the cluster with this id.
    Joined(ClusterId),
    /// The cluster has removed this node.
    Removed,
    /// The cluster has rejected this node's store (data directory). The old store was moved aside,
    /// and the node continues with an empty store.
    StoreReplaced {
        /// The id of the store that the cluster has rejected.
        retired: StoreId,
        /// Identifies the node's run on its new, empty store.
        incarnation: Incarnation,
    },
    /// This node and a peer cannot connect until an operator corrects the cause. The event is
    /// reported once, and again if the cause changes.
    Conflict {
        /// The peer that the conflict is with. If another node uses this node's id, this is the
        /// node's own id.
        about: NodeId,
        /// The cause of the conflict.
        why: Conflict,
    },
    /// The conflict with this peer is over: the peer has connected, or the conflict has not
    /// recurred for a while.
    ConflictResolved(NodeId),
    /// The log could not be written, or the store could not be reopened, with this error message.
    /// The node no longer votes, leads or stores entries.
    DiskFailed(String),
    /// The node has stopped permanently, because its log contradicts another node's log or a
    /// snapshot could not be restored.
    Halted {
        /// The log position at which the problem was found.
        at: Position,
        /// A description of the problem.
        what: String,
    },
}

/// The reason why a node could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store (the folder with log and snapshots) cannot be opened or written.
    #[error("raft {group}: {source}")]
    Store {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The error that the store has returned.
        #[source]
        source: StoreError,
    },
    /// The store contains a log or a snapshot, but no cluster id.
    #[error(
        "raft {group}: {folder} has a log or a snapshot, but no cluster id. Move the folder away \
         and start again: the node then gets its data from the cluster"
    )]
    NoCluster {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The folder that contains the store.
        folder: PathBuf,
    },
    /// A file in the node's Raft folder cannot be read.
    #[error("raft {group}: cannot read {path}: {source}")]
    Read {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The path of the unreadable file.
        path: PathBuf,
        /// The error from the operating system.
        #[source]
        source: io::Error,
    },
    /// A size limit in [`Settings`] allows messages that would not fit into one frame of the peer
    /// protocol.
    #[error("raft {group}: {name} is {bytes} bytes; the maximum is {most}")]
    TooLarge {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The name of the field of [`Settings`] that is too large.
        name: &'static str,
        /// The configured value of the setting.
        bytes: usize,
        /// The largest allowed value of the setting, in bytes.
        most: usize,
    },
    /// The state machine cannot be restored from the newest snapshot.
    #[error("raft {group}: cannot restore the snapshot at {snapshot}: {error}")]
    Restore {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The position of the snapshot's last entry.
        snapshot: Position,
        /// The message of the error that occurred while the snapshot was read.
        error: String,
    },
    /// The listening sockets for peers cannot be opened.
    #[error(transparent)]
    Network(#[from] transport::OpenError),
    /// The operating system failed to provide a thread, an event queue or random numbers.
    #[error("raft {group}: cannot {action}: {source}")]
    System {
        /// The name of the Raft group that failed to start.
        group: String,
        /// The action that failed, such as "start a thread".
        action: &'static str,
        /// The error from the operating system.
        #[source]
        source: io::Error,
    },
}

impl Config {
    /// Checks that the largest allowed command, batch of entries and snapshot chunk each fit into
    /// one frame of the peer protocol.
    pub(super) fn check_sizes(&self) -> Result<(), StartError> {
        /// The space that is reserved in each frame for metadata. A snapshot chunk has the most
        /// metadata, because it carries a membership of up to [`crate::membership::MAX_MEMBERS`]
        /// members.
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

    /// Returns a function that wraps the error of a failed system call in [`StartError::System`].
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
