//! The real file system for Raft's stores, with writes and syncs timed by [`disk_watch`].

use std::fs::File;
use std::io;
use std::path::Path;

use tcpffee_raft::store::files::{FileLock, Files, OpenFile, SystemFiles};

use crate::util::disk_watch;

#[derive(Clone, Copy)]
pub(super) struct WatchedFiles;

pub(super) struct WatchedFile(File);

impl Files for WatchedFiles {
    type File = WatchedFile;
    type Lock = FileLock;

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        SystemFiles.create_folder(path)
    }

    fn create(&self, path: &Path) -> io::Result<WatchedFile> {
        disk_watch::write(|| SystemFiles.create(path)).map(WatchedFile)
    }

    fn open(&self, path: &Path) -> io::Result<WatchedFile> {
        SystemFiles.open(path).map(WatchedFile)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        disk_watch::write(|| SystemFiles.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        disk_watch::write(|| SystemFiles.remove(path))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        SystemFiles.list(folder)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        disk_watch::sync(|| SystemFiles.sync_folder(folder))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        SystemFiles.lock(path)
    }

    fn free_bytes(&self, folder: &Path) -> io::Result<u64> {
        SystemFiles.free_bytes(folder)
    }
}

impl OpenFile for WatchedFile {
    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        disk_watch::write(|| self.0.write_at(offset, bytes))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        disk_watch::write(|| self.0.allocate(length))
    }

    fn sync(&self) -> io::Result<()> {
        disk_watch::sync(|| self.0.sync())
    }
}
