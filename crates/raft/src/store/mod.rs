//! A node's Raft data on disk (its *store*): the write-ahead log, the snapshots, and the identity
//! file.
//!
//! ```text
//! <folder>/lock                                  locked while a store is open
//! <folder>/store/identity                        node, store, number of starts, cluster
//! <folder>/store/<sequence>.log                  segments of the log
//! <folder>/store/<sequence>.log.new              a segment that is being created
//! <folder>/store/<index>-<term>.snapshot         snapshots
//! <folder>/store/<index>-<term>.snapshot.new     a snapshot that this node is writing
//! <folder>/store/<index>-<term>.snapshot.partial a snapshot that it is receiving
//! <folder>/set-aside-<number>/                   old stores that the cluster has rejected
//! ```
//!
//! # Invariants
//!
//! - **Synced data survives a crash.** A segment is written in this order: the file with its full
//!   size, its name, its header, its records. A segment is synced completely before the next
//!   segment's header is written, and that header records where the previous segment ends.
//! - **A torn write is never mistaken for a complete write.** The checksum of each record includes
//!   the checksum of the previous record. Any bytes after the end of the log are zeroed before
//!   anything is appended.
//! - **Damage is never mistaken for a torn write.** Each batch starts with a sync mark, which
//!   records how much of the log was already on disk. Damage before that offset stops the node.
//!   Damage after the last such offset is treated as a write that a crash has interrupted, and is
//!   cut off. Each segment's header records the file's size, so later truncation is detected too.
//! - **Files of older releases can be opened.** Segments of version 1 do not record their size.
//!   Such a segment is read and appended to. The next segment has version 2, which older releases
//!   reject.
//! - **Errors are final.** After a failed write or sync, the log rejects all further calls.
//! - **No file is deleted** before its replacement is on disk.
//!
//! All calls block, so the caller should run them on dedicated threads. The log, the snapshots and
//! the identity file can each be used by a different thread.

mod error; // the store's errors, with advice for operators
pub mod files; // the file system interface, which tests replace
mod folder; // the locked folder of an open store
mod header; // the header fields that all files of a store share
mod identity; // the file with the node id, store id, start counter and cluster id

mod log; // appends to the log, and syncs it
mod record; // encodes and decodes the log's records
mod segment; // the file names and headers of log segments

mod inspect; // checks whether a store would open, without changing it
mod recovery; // reads and repairs the log segments at startup
mod replay; // rebuilds the log from its records

mod snapshots; // writes, receives and reads snapshots

#[cfg(any(test, feature = "testing"))]
pub mod fuzz; // a fuzz target that opens damaged stores
pub mod memory_disk; // a simulated disk that fails and loses data
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::durable::{Identity, Recovered, Write, WriteId};
use crate::ids::{NodeId, StoreId};
use files::Files;
use folder::StoreFolder;
use header::Owner;

pub use error::{Damage, StoreError};
pub use identity::IdentityFile;
pub use inspect::inspect;
pub(crate) use inspect::open_dry_run;
pub use log::Log;
pub use snapshots::{SnapshotReader, SnapshotWriter, Snapshots};

/// The maximum number of `set-aside-<number>` folders, which keep old stores (data directories)
/// that the cluster has rejected. At this limit, setting another store aside fails until an
/// operator deletes some.
const MAX_SET_ASIDE: u32 = 1000;

/// The smallest allowed size of a log segment file.
const MIN_SEGMENT_BYTES: u64 = 4096;

/// The size limits for a store's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The size of each log segment file, clamped to the range from 4 KiB to 1 GiB. A record that
    /// exceeds this size gets a larger segment of its own.
    pub segment_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            segment_bytes: 16 * 1024 * 1024,
        }
    }
}

/// A node's open Raft data directory. Its three fields may be moved to different threads. The
/// folder stays locked until all three are dropped.
pub struct Store<F: Files> {
    /// The file with the node id, store id, start counter and cluster id.
    pub identity: IdentityFile<F>,
    /// The write-ahead log, which holds the entries, the term and the vote.
    pub log: Log<F>,
    /// The snapshot files of the state machine.
    pub snapshots: Snapshots<F>,
}

impl<F: Files> Store<F> {
    /// Opens the store in `folder`, or creates an empty store with the id `new_id` if there is
    /// none. Also returns the store's identity and the Raft state that was read. The start counter
    /// is not incremented; see [`IdentityFile::count_start`].
    ///
    /// # Errors
    /// Fails if another process uses the folder, if the files belong to another node or a newer
    /// release, if a file is damaged or missing, or if the disk fails.
    pub fn open(
        files: F,
        folder: &Path,
        node: NodeId,
        limits: Limits,
        new_id: StoreId,
    ) -> Result<(Store<F>, Identity, Recovered), StoreError> {
        let lock = Arc::new(lock(&files, folder)?);
        let path = store_path(folder);
        files
            .create_folder(&path)
            .map_err(StoreError::io("create the folder", &path))?;
        // Sync both folders, because an earlier process may have created files or the store's
        // folder without syncing their directory entries.
        for folder in [folder, &path] {
            files
                .sync_folder(folder)
                .map_err(StoreError::io("sync", folder))?;
        }

        let found = identity::read(&files, &path, node)?;
        let identity = found.unwrap_or(Identity {
            node,
            store: new_id,
            start: 0,
            cluster: None,
        });
        let owner = Owner {
            node,
            store: identity.store,
        };
        let folder = StoreFolder {
            files,
            path,
            owner,
            lock,
        };
        let mut identity_file = IdentityFile::new(folder.clone(), identity);
        if found.is_none() {
            if !segment::list(&folder)?.is_empty() || !snapshots::list(&folder)?.is_empty() {
                return Err(StoreError::Missing {
                    path: identity::path(&folder.path),
                });
            }
            identity_file.replace(identity)?;
        }
        let (log, recovered) = open_log(&folder, &identity, limits)?;
        let mut snapshots = Snapshots::new(folder);
        snapshots.clean_up()?;
        let store = Store {
            identity: identity_file,
            log,
            snapshots,
        };
        Ok((store, identity, recovered))
    }
}

fn open_log<F: Files>(
    folder: &StoreFolder<F>,
    identity: &Identity,
    limits: Limits,
) -> Result<(Log<F>, Recovered), StoreError> {
    let segment_bytes = limits
        .segment_bytes
        .clamp(MIN_SEGMENT_BYTES, segment::MAX_SEGMENT_BYTES);
    let snapshot = snapshots::newest_meta(folder)?;
    // A store must have a log if a node has ever started on it, or if it has a snapshot. The first
    // segment is always created before the start counter is incremented.
    let was_used = identity.start > 0 || snapshot.is_some();
    let Some((mut log, replayed)) = recovery::recover(folder, segment_bytes, was_used)? else {
        if was_used {
            return Err(StoreError::Missing {
                path: segment::path(folder, 1),
            });
        }
        return Ok((Log::create(folder, segment_bytes)?, Recovered::default()));
    };
    let (recovered, reset) =
        replayed.with_snapshot(snapshot, |position| snapshots::path(folder, position))?;
    let hard_state = recovered.hard_state;
    let write = Write {
        id: WriteId(0),
        reset: reset.map(Arc::new),
        hard_state: (log.end.hard_state != hard_state).then_some(hard_state),
        entries: Vec::new(),
    };
    if write.reset.is_some() || write.hard_state.is_some() {
        // Append recovery's corrections to the log on disk, so that the next start reads the same
        // state.
        log.append(&[write])?;
        log.sync()?;
    }
    Ok((log, recovered))
}

/// Renames the store in `folder` to `set-aside-<number>`, so that the next [`Store::open`] creates
/// an empty store. Returns the old store's new path.
///
/// # Errors
/// Fails if the store is open, if too many stores were set aside already, or if the disk fails.
pub fn set_aside<F: Files>(files: &F, folder: &Path) -> Result<PathBuf, StoreError> {
    let _lock = lock(files, folder)?;
    let names = files.list(folder).map_err(StoreError::io("list", folder))?;
    let name = (1..=MAX_SET_ASIDE)
        .map(|number| format!("set-aside-{number}"))
        .find(|name| !names.contains(name));
    let store = store_path(folder);
    let failed = || StoreError::io("rename", &store);
    let name = name
        .ok_or_else(|| std::io::Error::other("there are too many old stores, remove some"))
        .map_err(failed())?;
    let aside = folder.join(name);
    files.rename(&store, &aside).map_err(failed())?;
    files.sync_folder(folder).map_err(failed())?;
    Ok(aside)
}

/// Returns the path of the identity file for the store in `folder`. That file records the store's
/// node id and cluster id.
pub fn identity_path(folder: &Path) -> PathBuf {
    identity::path(&store_path(folder))
}

fn store_path(folder: &Path) -> PathBuf {
    folder.join("store")
}

fn lock<F: Files>(files: &F, folder: &Path) -> Result<F::Lock, StoreError> {
    files
        .create_folder(folder)
        .map_err(StoreError::io("create the folder", folder))?;
    let path = folder.join("lock");
    files
        .lock(&path)
        .map_err(StoreError::io("lock", &path))?
        .ok_or_else(|| StoreError::Locked {
            folder: folder.to_owned(),
        })
}
