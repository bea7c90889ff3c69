//! Checks whether a store would open. It runs the normal startup code on a file system layer that
//! discards all writes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::files::{Files, OpenFile, SystemFiles};
use super::{Limits, Store, StoreError};
use crate::durable::{Identity, Recovered};
use crate::ids::{NodeId, StoreId};

/// Checks that the store in `folder`, if there is one, can be opened. This changes nothing and
/// takes no lock, so the store's node may be running.
///
/// # Errors
/// Returns the error with which [`Store::open`], or reading the newest snapshot, would fail.
pub fn inspect(folder: &Path, node: NodeId) -> Result<(), StoreError> {
    let Err(first) = read(folder, node) else {
        return Ok(());
    };
    // Report an error only if a second attempt fails identically. Files that a running node is
    // writing can look damaged, but not twice at the same place.
    match read(folder, node) {
        Err(second) if second.to_string() == first.to_string() => Err(second),
        _ => Ok(()),
    }
}

/// Opens a store without locking it, and discards all writes. The store's node may be running in
/// another process.
pub(crate) fn open_dry_run(
    folder: &Path,
    node: NodeId,
) -> Result<(Store<impl Files + use<>>, Identity, Recovered), StoreError> {
    Store::open(DryRun, folder, node, Limits::default(), StoreId(0))
}

fn read(folder: &Path, node: NodeId) -> Result<(), StoreError> {
    let (store, _, recovered) = open_dry_run(folder, node)?;
    if let Some(meta) = &recovered.snapshot {
        let mut snapshot = store.snapshots.open(meta.last)?;
        io::copy(&mut snapshot, &mut io::sink())
            .map_err(StoreError::io("read the snapshot in", folder))?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct DryRun;

/// A file in a dry run: reads go to the real file, and writes are discarded. Holds `None` for a
/// file that a real start would have created.
struct DryFile(Option<File>);

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

fn check_writable(path: &Path) -> io::Result<()> {
    unless_missing(accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS).map_err(Into::into))
}

impl Files for DryRun {
    type File = DryFile;
    type Lock = ();

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        check_writable(path)
    }

    fn create(&self, _: &Path) -> io::Result<DryFile> {
        Ok(DryFile(None))
    }

    fn open(&self, path: &Path) -> io::Result<DryFile> {
        Ok(DryFile(Some(SystemFiles.open(path)?)))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        unless_missing(SystemFiles.list(folder))
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<()>> {
        unless_missing(SystemFiles.open(path).map(drop)).map(Some)
    }

    fn free_bytes(&self, folder: &Path) -> io::Result<u64> {
        SystemFiles.free_bytes(folder)
    }
}

impl OpenFile for DryFile {
    fn length(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), OpenFile::length)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let file = self.0.as_ref().ok_or(ErrorKind::UnexpectedEof)?;
        file.read_at(offset, buffer)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn ignores_writes(&self) -> bool {
        true
    }
}
