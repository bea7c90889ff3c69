//! File operations on the locked folder of an open store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::StoreError;
use super::files::Files;
use super::header::Owner;

/// The locked folder of an open store. The log, the snapshots and the identity file each hold a
/// clone.
pub(super) struct StoreFolder<F: Files> {
    pub(super) files: F,
    pub(super) path: PathBuf,
    pub(super) owner: Owner,
    /// The lock on the folder, which is released when the last clone is dropped.
    pub(super) lock: Arc<F::Lock>,
}

impl<F: Files> Clone for StoreFolder<F> {
    fn clone(&self) -> Self {
        StoreFolder {
            files: self.files.clone(),
            path: self.path.clone(),
            owner: self.owner,
            lock: self.lock.clone(),
        }
    }
}

impl<F: Files> StoreFolder<F> {
    /// Returns the sorted names of all files in the store's folder.
    pub(super) fn list(&self) -> Result<Vec<String>, StoreError> {
        self.files
            .list(&self.path)
            .map_err(StoreError::io("list", &self.path))
    }

    /// Syncs the store's folder, so that created, renamed and deleted files stay that way after a
    /// crash.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.files
            .sync_folder(&self.path)
            .map_err(StoreError::io("sync", &self.path))
    }

    /// Deletes a file. The deletion is durable only after [`StoreFolder::sync`].
    pub(super) fn remove(&self, path: &Path) -> Result<(), StoreError> {
        self.files
            .remove(path)
            .map_err(StoreError::io("remove", path))
    }
}
