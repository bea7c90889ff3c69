//! Stores snapshots, one file each. A file gets its final name only when it is complete and synced.

mod file; // the names and headers of snapshot files, and reading them
mod partial; // stores a snapshot that is being received from the leader
mod writer; // writes a snapshot of this node's own state

use std::path::PathBuf;

use bytes::Bytes;

use super::error::StoreError;
use super::files::Files;
use super::folder::StoreFolder;
use crate::ids::Position;
use crate::message::SnapshotMeta;
use file::{FileState, SnapshotFile};
use partial::PartialSnapshot;

pub use file::SnapshotReader;
pub use writer::SnapshotWriter;

/// A snapshot file is synced whenever this many more bytes have been written. One large sync at the
/// end would hold up the log's syncs for too long.
const SYNC_BYTES: usize = 4 * 1024 * 1024;

/// Writes, receives, reads and deletes the snapshot files of a store. It may be used on a different
/// thread than the log.
pub struct Snapshots<F: Files> {
    folder: StoreFolder<F>,
    /// The incomplete snapshot that is being received from the leader, if any.
    partial: Option<PartialSnapshot<F::File>>,
    /// The snapshot file that `read_chunk` used last. It stays open, so that its checksum is
    /// verified only once and not for every chunk.
    reading: Option<SnapshotFile<F::File>>,
}

/// Returns the path of the complete snapshot at `position`.
pub(super) fn path<F: Files>(folder: &StoreFolder<F>, position: Position) -> PathBuf {
    path_in(folder, position, FileState::Complete)
}

fn path_in<F: Files>(folder: &StoreFolder<F>, position: Position, state: FileState) -> PathBuf {
    folder.path.join(file::name(position, state))
}

/// Returns the position and the state of every snapshot file, including incomplete files.
pub(super) fn list<F: Files>(
    folder: &StoreFolder<F>,
) -> Result<Vec<(Position, FileState)>, StoreError> {
    let names = folder.list()?;
    let snapshots = names.iter().filter_map(|name| file::parse_name(name));
    Ok(snapshots.collect())
}

/// Returns the position of the newest complete snapshot, or `None` if there is no complete
/// snapshot.
pub(super) fn newest<F: Files>(folder: &StoreFolder<F>) -> Result<Option<Position>, StoreError> {
    Ok(newest_of(&list(folder)?))
}

fn newest_of(snapshots: &[(Position, FileState)]) -> Option<Position> {
    let complete = snapshots
        .iter()
        .filter(|(_, state)| *state == FileState::Complete);
    complete
        .map(|(position, _)| *position)
        .max_by_key(|position| (position.index, position.term))
}

/// Reads the metadata of the newest complete snapshot. Returns `None` if there is no complete
/// snapshot.
pub(super) fn newest_meta<F: Files>(
    folder: &StoreFolder<F>,
) -> Result<Option<SnapshotMeta>, StoreError> {
    newest(folder)?
        .map(|position| SnapshotFile::open(folder, position).map(|file| file.meta))
        .transpose()
}

/// Renames a snapshot file from its temporary name to its final name, and syncs the folder. The
/// file must be complete and synced.
fn install<F: Files>(
    folder: &StoreFolder<F>,
    position: Position,
    state: FileState,
) -> Result<(), StoreError> {
    let path = path(folder, position);
    folder
        .files
        .rename(&path_in(folder, position, state), &path)
        .map_err(StoreError::io("rename a snapshot to", &path))?;
    folder.sync()
}

impl<F: Files> Snapshots<F> {
    pub(super) fn new(folder: StoreFolder<F>) -> Snapshots<F> {
        Snapshots {
            folder,
            partial: None,
            reading: None,
        }
    }

    /// Starts writing a snapshot of this node's state. The returned writer may be moved to another
    /// thread. It computes the size and the checksum itself, and ignores those fields of `meta`.
    ///
    /// # Errors
    /// Fails if the disk fails or is full.
    pub fn begin(&self, meta: SnapshotMeta) -> Result<SnapshotWriter<F>, StoreError> {
        SnapshotWriter::new(self.folder.clone(), meta)
    }

    /// Verifies the checksum of the snapshot at `position`, and returns a reader for its content.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or damaged, or if the disk fails.
    pub fn open(&self, position: Position) -> Result<SnapshotReader<F::File>, StoreError> {
        let file = SnapshotFile::open_checked(&self.folder, position)?;
        Ok(SnapshotReader::new(file))
    }

    /// Reads `length` bytes of a snapshot's content from `offset`, or fewer at the end. The first
    /// call for a snapshot verifies the checksum of its whole content.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or damaged, or if the disk fails.
    pub fn read_chunk(
        &mut self,
        position: Position,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, StoreError> {
        let file = match self.reading.take() {
            Some(file) if file.meta.last == position => file,
            _ => SnapshotFile::open_checked(&self.folder, position)?,
        };
        let piece = file.read(offset, length);
        let piece = piece.map_err(StoreError::io("read", &path(&self.folder, position)))?;
        self.reading = Some(file);
        Ok(piece.into())
    }

    /// Returns how many bytes of the snapshot `meta` have been stored, including bytes from before
    /// a restart. The transfer can resume at that offset.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn received_bytes(&mut self, meta: &SnapshotMeta) -> Result<u64, StoreError> {
        if self.is_complete(meta)? {
            return Ok(meta.size_bytes);
        }
        self.resume(meta)?;
        Ok(self.partial.as_ref().map_or(0, |partial| partial.next))
    }

    /// Stores a received snapshot chunk, and returns the offset of the next byte that is needed. If
    /// that offset is the snapshot's size, the snapshot is complete, verified and synced under its
    /// final name. A chunk at offset 0 restarts the transfer.
    ///
    /// # Errors
    /// Fails if the chunk is not at the expected offset. Also fails if the chunk is too long, the
    /// completed snapshot has the wrong checksum, or the disk fails; the snapshot must then be
    /// received again from the start.
    pub fn receive_chunk(
        &mut self,
        meta: &SnapshotMeta,
        offset: u64,
        data: &[u8],
    ) -> Result<u64, StoreError> {
        if self.is_complete(meta)? {
            return Ok(meta.size_bytes);
        }
        if offset == 0 {
            self.discard_partial()?;
            self.partial = Some(PartialSnapshot::create(&self.folder, meta)?);
        } else {
            self.resume(meta)?;
        }
        let expected = self.partial.as_ref().map_or(0, |partial| partial.next);
        let Some(mut partial) = self.partial.take_if(|partial| partial.next == offset) else {
            return Err(StoreError::ChunkOutOfPlace {
                snapshot: meta.last,
                offset,
                expected,
            });
        };
        match partial.append(&self.folder, data) {
            Ok(next) => {
                if next < meta.size_bytes {
                    self.partial = Some(partial);
                }
                Ok(next)
            }
            Err(error) => {
                // Ignore a failure to delete the partial file. If its data is bad, a later attempt
                // detects that by the checksum.
                let _ = self.discard_partial();
                Err(error)
            }
        }
    }

    /// Returns the free space on the store's disk, in bytes.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the free space.
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        let StoreFolder { files, path, .. } = &self.folder;
        files
            .free_bytes(path)
            .map_err(StoreError::io("get the free space of", path))
    }

    /// Deletes all complete or partly received snapshots that are older than the snapshot at
    /// `position`.
    ///
    /// # Errors
    /// Fails if there is no complete snapshot at `position`, or if the disk fails.
    pub fn remove_before(&mut self, position: Position) -> Result<(), StoreError> {
        let snapshots = list(&self.folder)?;
        if !snapshots.contains(&(position, FileState::Complete)) {
            return Err(StoreError::NoSnapshot(position));
        }
        self.reading = None;
        for (other, state) in snapshots {
            if other.index < position.index && state != FileState::New {
                if state == FileState::Partial {
                    self.partial = None;
                }
                self.remove(other, state)?;
            }
        }
        self.folder.sync()
    }

    /// Deletes leftover files at startup: all snapshots older than the newest complete snapshot,
    /// and any snapshot that an earlier process did not finish writing. A newer, partly received
    /// snapshot is kept.
    pub(super) fn clean_up(&mut self) -> Result<(), StoreError> {
        let snapshots = list(&self.folder)?;
        let newest = newest_of(&snapshots).unwrap_or_default();
        for (position, state) in snapshots {
            let is_needed = match state {
                FileState::Complete => position == newest,
                FileState::Partial => position.index > newest.index,
                FileState::New => false,
            };
            if !is_needed {
                self.remove(position, state)?;
            }
        }
        self.folder.sync()
    }

    fn is_complete(&self, meta: &SnapshotMeta) -> Result<bool, StoreError> {
        match SnapshotFile::open(&self.folder, meta.last) {
            Ok(file) => Ok(file.meta == *meta),
            Err(StoreError::NoSnapshot(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Prepares to continue receiving the snapshot `meta`: opens its partly received file as
    /// `self.partial`. Sets `self.partial` to `None` if there is no usable file.
    fn resume(&mut self, meta: &SnapshotMeta) -> Result<(), StoreError> {
        let current = self.partial.as_ref().map(|partial| &partial.meta);
        if current != Some(meta) {
            self.partial = PartialSnapshot::resume(&self.folder, meta)?;
        }
        Ok(())
    }

    fn discard_partial(&mut self) -> Result<(), StoreError> {
        self.partial = None;
        for (position, state) in list(&self.folder)? {
            if state == FileState::Partial {
                self.remove(position, state)?;
            }
        }
        Ok(())
    }

    fn remove(&self, position: Position, state: FileState) -> Result<(), StoreError> {
        self.folder.remove(&path_in(&self.folder, position, state))
    }
}
