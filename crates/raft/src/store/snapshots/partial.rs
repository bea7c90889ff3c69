//! Stores a snapshot that is being received from the leader, chunk by chunk.

use std::io;

use super::file::{self, FileState, SnapshotFile};
use super::{SYNC_BYTES, install, path_in};
use crate::message::SnapshotMeta;
use crate::store::error::StoreError;
use crate::store::files::{Files, OpenFile};
use crate::store::folder::StoreFolder;

/// An incomplete snapshot file, to which chunks from the leader are appended.
pub(super) struct PartialSnapshot<H> {
    pub(super) meta: SnapshotMeta,
    file: H,
    /// The file offset at which the snapshot's content starts, right after the header.
    start: u64,
    /// The number of content bytes stored so far, which is also the offset of the next expected
    /// chunk.
    pub(super) next: u64,
}

impl<H: OpenFile> PartialSnapshot<H> {
    /// Creates the file for receiving the snapshot `meta`, and writes its header. An existing
    /// partial file for that position is replaced.
    pub(super) fn create<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        meta: &SnapshotMeta,
    ) -> Result<Self, StoreError> {
        let path = path_in(folder, meta.last, FileState::Partial);
        let header = file::encode_header(folder.owner, meta);
        let create = || {
            let file = folder.files.create(&path)?;
            file.write_at(0, &header)?;
            Ok(file)
        };
        Ok(PartialSnapshot {
            meta: meta.clone(),
            file: create().map_err(StoreError::io("write", &path))?,
            start: header.len() as u64,
            next: 0,
        })
    }

    /// Reopens the file in which an earlier transfer stored part of the snapshot `meta`. Returns
    /// `None` if there is no usable file. If a crash has lost some of the file's data, the checksum
    /// at the end of the transfer detects that.
    pub(super) fn resume<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        meta: &SnapshotMeta,
    ) -> Result<Option<Self>, StoreError> {
        let path = path_in(folder, meta.last, FileState::Partial);
        let file = match folder.files.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(StoreError::io("open", &path))?,
        };
        Ok(match SnapshotFile::read_header(file, &path, folder.owner) {
            // Resume only an incomplete file. If the file has all its content but no final name,
            // its verification failed or was interrupted, so the transfer starts again.
            Ok(found) if found.meta == *meta && found.stored_bytes < meta.size_bytes => {
                Some(PartialSnapshot {
                    meta: found.meta,
                    file: found.file,
                    start: found.start,
                    next: found.stored_bytes,
                })
            }
            // The file is unusable, for example because it is damaged or from another release.
            // Receive the snapshot again from the start.
            Ok(_)
            | Err(
                StoreError::Damaged { .. }
                | StoreError::ForeignVersion { .. }
                | StoreError::ForeignNode { .. }
                | StoreError::ForeignStore { .. },
            ) => None,
            Err(error) => return Err(error),
        })
    }

    /// Appends a chunk, and returns the offset of the next byte that is needed. After the last
    /// chunk, verifies the checksum and gives the file its final name.
    pub(super) fn append<F: Files<File = H>>(
        &mut self,
        folder: &StoreFolder<F>,
        data: &[u8],
    ) -> Result<u64, StoreError> {
        let snapshot = self.meta.last;
        let size_bytes = self.meta.size_bytes;
        let (from, next) = (self.next, self.next + data.len() as u64);
        if next > size_bytes {
            return Err(StoreError::ChunkTooLong {
                snapshot,
                end: next,
                size_bytes,
            });
        }
        let path = path_in(folder, snapshot, FileState::Partial);
        self.file
            .write_at(self.start + from, data)
            .map_err(StoreError::io("write", &path))?;
        self.next = next;
        let is_complete = next == size_bytes;
        if is_complete || next / SYNC_BYTES as u64 > from / SYNC_BYTES as u64 {
            self.file.sync().map_err(StoreError::io("sync", &path))?;
        }
        if is_complete {
            // Compute the checksum by reading the file back, because an earlier process may have
            // received some of the chunks.
            let found = file::checksum(&self.file, self.start, size_bytes)
                .map_err(StoreError::io("read", &path))?;
            if found != self.meta.checksum {
                return Err(StoreError::SnapshotChecksum {
                    snapshot,
                    found,
                    expected: self.meta.checksum,
                });
            }
            install(folder, snapshot, FileState::Partial)?;
        }
        Ok(next)
    }
}
