//! The types of the state that a node writes to disk, and reads back at startup.

use std::sync::Arc;

use crate::entry::Entry;
use crate::ids::{ClusterId, Incarnation, Index, NodeId, StoreId, Term};
use crate::message::SnapshotMeta;

/// Identifies a store (a node's Raft data directory), and names the node and the cluster that own
/// it. This data is written when the store is created, at each start, and when the node joins a
/// cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The id of the node that owns the store.
    pub node: NodeId,
    /// The random id that the store got when it was created.
    pub store: StoreId,
    /// The number of times that a node has started on this store.
    pub start: u64,
    /// The id of the node's cluster. `None` until the node has created or joined a cluster.
    pub cluster: Option<ClusterId>,
}

impl Identity {
    /// Returns the [`Incarnation`] that identifies the current run of the node. `boot` must be a
    /// random number that was drawn for this run.
    pub fn incarnation(&self, boot: u64) -> Incarnation {
        Incarnation {
            store: self.store,
            start: self.start,
            boot,
        }
    }
}

/// Raft's persistent state, apart from the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    /// The node's current Raft term.
    pub term: Term,
    /// The node that got this node's vote in the current term.
    pub vote: Option<NodeId>,
    /// A lower bound of the commit index. It may be out of date, but all entries up to this index
    /// are committed.
    pub commit: Index,
}

/// The sequence number of a disk write, starting at 1. Writes finish in the order of their numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WriteId(pub u64);

/// A batch of changes that the core needs stored on disk. The store writes `hard_state` first, then
/// `reset`, and then `entries`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Write {
    /// The sequence number of this write.
    pub id: WriteId,
    /// A snapshot that replaces all log entries on disk. The snapshot's file has already been
    /// stored.
    pub reset: Option<Arc<SnapshotMeta>>,
    /// The term, vote and commit index to store. `None` leaves the stored values unchanged.
    pub hard_state: Option<HardState>,
    /// Consecutive log entries to store. They overwrite the log on disk from the index of the first
    /// new entry onwards, and any later entries on disk are dropped.
    pub entries: Vec<Entry>,
}

/// The Raft state that a node reads from disk at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovered {
    /// The term, vote and commit index that were stored last.
    pub hard_state: HardState,
    /// The newest complete snapshot on disk, if there is any.
    pub snapshot: Option<SnapshotMeta>,
    /// The consecutive log entries on disk. They may overlap with the snapshot, but there is no gap
    /// between the snapshot and the first entry.
    pub entries: Vec<Entry>,
}

impl Recovered {
    /// Returns `true` if there is neither a snapshot nor an entry, because the store is new or was
    /// wiped.
    pub fn is_blank(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty()
    }
}
