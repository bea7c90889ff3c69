//! What a node keeps on disk: the write-ahead log, snapshots, and the identity of the store.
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
//! - **Synced data is found again.** The order of writes is: the segment with its size and name, its
//!   header, its records. Before the header of the next segment is written, all of this one is on
//!   disk, and the header states where it ends.
//! - **A torn write is never mistaken for a complete one.** The checksum of each record includes that
//!   of the record before. What is behind the end of the log is zeroed before anything is appended.
//! - **Damage is not mistaken for a torn write.** Each batch starts with a mark that says how much of
//!   the log is on disk. Damage before that place stops the node. Damage behind it is what a crash
//!   leaves, and is cut off: no other node relies on it. Each segment states its size, so a file that
//!   was truncated later is detected too.
//! - **Old files can be opened.** Segments of version 1 don't state their size. They are read and
//!   continued; the next one has version 2, which older releases reject.
//! - **Errors are final.** After a failed write or sync, the log accepts nothing more.
//! - **Nothing is removed** before its replacement is on disk.
//!
//! All calls block, so the caller uses threads of its own for them. The parts of a store can be used
//! by different threads.

mod error; // what can go wrong, and what to do
pub mod files; // access to files; tests replace it
mod folder; // the folder of an open store
mod header; // what all files begin with
mod identity; // node, store, number of starts, cluster

mod log; // appends to the log, and syncs it
mod record; // records of the log
mod segment; // names and headers of segments

mod inspect; // tries to open a store, and changes nothing
mod recovery; // reads the segments after a start
mod replay; // rebuilds the log from its records

mod snapshots; // writes, receives and reads snapshots

#[cfg(any(test, feature = "testing"))]
pub mod fuzz; // opens damaged stores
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
pub(crate) use inspect::open_dry;
pub use log::Log;
pub use snapshots::{SnapshotReader, SnapshotWriter, Snapshots};

/// The most old stores that are kept. Then an operator has to remove some.
const MAX_SET_ASIDE: u32 = 1000;

/// The smallest segment.
const MIN_SEGMENT_BYTES: u64 = 4096;

/// Sizes of files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The size of a segment, from 4 KiB to 1 GiB. A segment with a single larger record is larger.
    pub segment_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            segment_bytes: 16 * 1024 * 1024,
        }
    }
}

/// An open store. Its parts may be used by different threads. The folder is locked until all of them
/// are dropped.
pub struct Store<F: Files> {
    /// The identity.
    pub identity: IdentityFile<F>,
    /// The log.
    pub log: Log<F>,
    /// The snapshots.
    pub snapshots: Snapshots<F>,
}

impl<F: Files> Store<F> {
    /// Opens the store in a folder, or creates an empty one with the id `new_id`. This does not count
    /// as a start: see [`IdentityFile::count_start`].
    ///
    /// # Errors
    /// If another process uses the folder, the files belong to another node or a newer release,
    /// something is damaged or missing, or the disk fails.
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
        // An earlier process may have created files without syncing their names, including that of
        // the folder itself.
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
    // The first segment is created before the first start is counted.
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
        hard_state: (log.hard_state() != hard_state).then_some(hard_state),
        entries: Vec::new(),
    };
    if write.reset.is_some() || write.hard_state.is_some() {
        // The next start has to find the same as this one.
        log.append(&[write])?;
        log.sync()?;
    }
    Ok((log, recovered))
}

/// Renames the store in a folder, so that the next one starts empty. Returns its new path.
///
/// # Errors
/// If the store is open, or the disk fails.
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

/// The file in a node's folder that names the node and cluster of the store.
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
