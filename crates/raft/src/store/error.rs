//! The errors of a store. Their messages include advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

use crate::codec::Malformed;
use crate::ids::{NodeId, Position, StoreId};

/// The reason why a store (a node's Raft data directory) cannot be opened, written or read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file operation has failed.
    #[error("cannot {action} {}: {source}", .path.display())]
    Io {
        /// The operation that failed, such as "read" or "sync".
        action: &'static str,
        /// The file or folder on which the operation failed.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A path that must be a file is a folder.
    #[error("{} is a folder, but must be a file: {}", .path.display(), recovery_advice(.path))]
    NotAFile {
        /// The path that should be a file.
        path: PathBuf,
    },
    /// The store is locked, either by another process or because this process has already opened
    /// it.
    #[error("{} is in use by another process", .folder.display())]
    Locked {
        /// The folder that is locked.
        folder: PathBuf,
    },
    /// A file in the store was written by a node with a different id.
    #[error(
        "{} belongs to node {found}, but this is node {expected}: give each node a folder of its \
         own, or move this one away",
        .path.display()
    )]
    ForeignNode {
        /// The file that has the wrong node id.
        path: PathBuf,
        /// The node id in the file's header.
        found: NodeId,
        /// The id of the node that tried to open the file.
        expected: NodeId,
    },
    /// A file has a different store id than the rest of the store, so it was copied from another
    /// store.
    #[error(
        "{} belongs to store {found}, but the other files in this folder to store {expected}: {}",
        .path.display(), recovery_advice(.path)
    )]
    ForeignStore {
        /// The file that has the wrong store id.
        path: PathBuf,
        /// The store id in the file's header.
        found: StoreId,
        /// The store id of the other files in the folder.
        expected: StoreId,
    },
    /// A file has a format version that this release cannot read, normally because a newer release
    /// wrote it.
    #[error(
        "{} is written in version {found}, this release reads version {known}: \
         start the release that has written it, or {}",
        .path.display(), recovery_advice(.path)
    )]
    ForeignVersion {
        /// The file that has the unsupported version.
        path: PathBuf,
        /// The format version in the file's header.
        found: u16,
        /// The newest format version that this release can read.
        known: u16,
    },
    /// Data that had been synced to disk is corrupt.
    #[error("{} is damaged at byte {offset}: {what}; {}", .path.display(), recovery_advice(.path))]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// The byte offset in the file at which the damage was detected.
        offset: u64,
        /// The kind of damage.
        what: Damage,
    },
    /// A file that the store needs does not exist.
    #[error("{} is missing: {}", .path.display(), recovery_advice(.path))]
    Missing {
        /// The path of the missing file.
        path: PathBuf,
    },
    /// The log rejects all calls, because an earlier write or sync has failed. The content on disk
    /// is unknown, and retrying the sync would not help: the kernel reports such an error only
    /// once.
    #[error("the log is closed after an error: {first}; correct the cause and restart the node")]
    Broken {
        /// The message of the original error.
        first: String,
    },
    /// The store has no complete snapshot at this log position.
    #[error("there is no snapshot of {0}")]
    NoSnapshot(Position),
    /// A received snapshot chunk does not start where the stored part of the snapshot ends.
    #[error("received byte {offset} of snapshot {snapshot}, but byte {expected} is next")]
    ChunkOutOfPlace {
        /// The position of the snapshot that is being received.
        snapshot: Position,
        /// The byte offset at which the received chunk starts.
        offset: u64,
        /// The byte offset at which the next chunk must start.
        expected: u64,
    },
    /// A received snapshot chunk extends beyond the end of the snapshot.
    #[error("received byte {end} of snapshot {snapshot}, which has only {size_bytes}")]
    ChunkTooLong {
        /// The position of the snapshot that is being received.
        snapshot: Position,
        /// The byte offset at which the received chunk ends.
        end: u64,
        /// The total size of the snapshot, according to its metadata.
        size_bytes: u64,
    },
    /// A completely received snapshot has the wrong checksum, and was discarded.
    #[error("the received snapshot {snapshot} has checksum {found:08x} instead of {expected:08x}")]
    SnapshotChecksum {
        /// The position of the discarded snapshot.
        snapshot: Position,
        /// The checksum that was computed from the received data.
        found: u32,
        /// The checksum that the sender has announced in the snapshot's metadata.
        expected: u32,
    },
}

/// The kind of damage that was found in a file of the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// The file's header is incomplete, has a wrong checksum, or does not match the file's name.
    #[error("its header is invalid")]
    Header,
    /// The file is shorter than its header specifies, so synced entries may be missing.
    #[error("it was truncated, and entries that were safely on disk may be missing")]
    Truncated,
    /// A log segment that may have held entries is now empty, or contains only zeros.
    #[error("all its content is lost")]
    Emptied,
    /// A log record is invalid, although it had been synced to disk.
    #[error("a record is invalid although it was safely on disk")]
    Record,
    /// A log record has a valid checksum, but its content cannot be decoded.
    #[error("a record cannot be decoded ({0})")]
    Undecodable(#[from] Malformed),
    /// A log segment's header does not match the end of the previous segment.
    #[error("it does not continue the file before it")]
    Discontinued,
    /// The log has a gap: entries are missing before this point, and no snapshot includes them.
    #[error("entries before it are missing")]
    Gap,
    /// The content of a snapshot does not match its checksum.
    #[error("its content has the wrong checksum")]
    Checksum,
    /// The file's length does not match the length that a header records for it.
    #[error("it has the wrong length")]
    Length,
    /// The file is larger than the largest file that this program writes.
    #[error("it is too large")]
    TooLarge,
}

impl StoreError {
    pub(super) fn damaged(path: &Path, offset: u64, what: Damage) -> StoreError {
        let path = path.to_owned();
        StoreError::Damaged { path, offset, what }
    }

    /// Returns a function that converts an I/O error to a `StoreError`, adding the failed `action`
    /// and its `path`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
        let path = path.to_owned();
        move |source| match source.kind() {
            io::ErrorKind::IsADirectory => StoreError::NotAFile { path },
            _ => StoreError::Io {
                action,
                path,
                source,
            },
        }
    }
}

/// Returns the advice to show to an operator if the file at `path` is lost or damaged. The advice
/// is to move the file's folder away.
fn recovery_advice(path: &Path) -> String {
    let folder = path.parent().unwrap_or(path);
    format!(
        "move the folder {} away to start without its data; the node then gets all data from its \
         cluster",
        folder.display()
    )
}
