//! Writes a snapshot of this node's own state to disk.

use std::io;

use crc32fast::Hasher;

use super::file::{self, FileState};
use super::{SYNC_BYTES, install, path_in};
use crate::message::SnapshotMeta;
use crate::store::error::StoreError;
use crate::store::files::{Files, OpenFile};
use crate::store::folder::StoreFolder;

/// Writes a snapshot file piece by piece. If the writer is dropped before
/// [`SnapshotWriter::finish`], the incomplete file is deleted.
pub struct SnapshotWriter<F: Files> {
    folder: StoreFolder<F>,
    file: F::File,
    meta: SnapshotMeta,
    /// The file offset at which the snapshot's content starts, right after the header.
    start: u64,
    checksum: Hasher,
    /// The number of bytes written since the file was last synced.
    unsynced: usize,
    finished: bool,
}

impl<F: Files> SnapshotWriter<F> {
    pub(super) fn new(folder: StoreFolder<F>, meta: SnapshotMeta) -> Result<Self, StoreError> {
        let path = path_in(&folder, meta.last, FileState::New);
        let file = folder
            .files
            .create(&path)
            .map_err(StoreError::io("create", &path))?;
        let meta = SnapshotMeta {
            size_bytes: 0,
            checksum: 0,
            ..meta
        };
        // Leave room for the header, which `finish` writes once size and checksum are known. Their
        // values do not affect the header's length.
        let start = file::encode_header(folder.owner, &meta).len() as u64;
        Ok(SnapshotWriter {
            folder,
            file,
            meta,
            start,
            checksum: Hasher::new(),
            unsynced: 0,
            finished: false,
        })
    }

    /// Appends `piece` to the snapshot's content.
    ///
    /// # Errors
    /// Fails if the disk fails or is full. The writer must then be dropped.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), StoreError> {
        self.file
            .write_at(self.start + self.meta.size_bytes, piece)
            .map_err(|source| self.failed(source))?;
        self.checksum.update(piece);
        self.meta.size_bytes += piece.len() as u64;
        self.unsynced += piece.len();
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file.sync().map_err(|source| self.failed(source))?;
        }
        Ok(())
    }

    /// Completes the snapshot: writes the header, syncs the file, and gives the file its final
    /// name. Returns the metadata with the actual size and checksum.
    ///
    /// # Errors
    /// Fails if the disk fails or is full.
    pub fn finish(mut self) -> Result<SnapshotMeta, StoreError> {
        self.meta.checksum = self.checksum.clone().finalize();
        let header = file::encode_header(self.folder.owner, &self.meta);
        self.file
            .write_at(0, &header)
            .and_then(|()| self.file.sync())
            .map_err(|source| self.failed(source))?;
        install(&self.folder, self.meta.last, FileState::New)?;
        self.finished = true;
        Ok(self.meta.clone())
    }

    fn failed(&self, source: io::Error) -> StoreError {
        let path = path_in(&self.folder, self.meta.last, FileState::New);
        StoreError::io("write", &path)(source)
    }
}

impl<F: Files> Drop for SnapshotWriter<F> {
    fn drop(&mut self) {
        if !self.finished {
            // Delete the incomplete file. If that fails, the next start deletes it.
            let path = path_in(&self.folder, self.meta.last, FileState::New);
            let _ = self.folder.files.remove(&path);
        }
    }
}
