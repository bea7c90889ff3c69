//! Real files on a disk that can be made slow or faulty.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tcpffee_raft::store::files::{FileLock, Files, OpenFile, SystemFiles};

/// A fault that can be switched on and off.
#[derive(Default)]
pub struct Fault(AtomicBool);

impl Fault {
    pub fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The faults of one disk.
#[derive(Default)]
pub struct DiskFaults {
    /// Each sync takes this much longer, in milliseconds.
    pub sync_ms: AtomicU64,
    /// Syncs do not return.
    pub sync_hangs: Fault,
    /// Writes and syncs fail.
    pub write_fails: Fault,
    /// The same from the moment when a snapshot is complete.
    pub write_fails_after_snapshot: Fault,
    /// The same from the moment when the store gets the id of a cluster that continues its log.
    pub write_fails_after_cluster_id: Fault,
    /// Files cannot be removed.
    pub remove_fails: Fault,
    /// Log segments cannot be created.
    pub create_segment_fails: Fault,
    /// The disk reports that no space is free.
    pub is_full: Fault,
}

impl DiskFaults {
    /// Ends all faults.
    pub fn repair(&self) {
        self.sync_ms.store(0, Ordering::Relaxed);
        for fault in [
            &self.sync_hangs,
            &self.write_fails,
            &self.write_fails_after_snapshot,
            &self.write_fails_after_cluster_id,
            &self.remove_fails,
            &self.create_segment_fails,
            &self.is_full,
        ] {
            fault.set(false);
        }
    }

    fn check_write(&self) -> io::Result<()> {
        match self.write_fails.is_on() {
            true => Err(io::Error::other("a fault of this test")),
            false => Ok(()),
        }
    }
}

#[derive(Clone)]
pub struct Disk(Arc<DiskFaults>);

impl Disk {
    pub fn new(faults: Arc<DiskFaults>) -> Disk {
        Disk(faults)
    }

    fn wrap(&self, file: File) -> DiskFile {
        let faults = Arc::clone(&self.0);
        DiskFile { file, faults }
    }
}

pub struct DiskFile {
    file: File,
    faults: Arc<DiskFaults>,
}

impl Files for Disk {
    type File = DiskFile;
    type Lock = FileLock;

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        SystemFiles.create_folder(path)
    }

    fn create(&self, path: &Path) -> io::Result<DiskFile> {
        let is_segment = path.to_string_lossy().ends_with(".log.new");
        if is_segment && self.0.create_segment_fails.is_on() {
            return Err(io::Error::other("a fault of this test"));
        }
        SystemFiles.create(path).map(|file| self.wrap(file))
    }

    fn open(&self, path: &Path) -> io::Result<DiskFile> {
        SystemFiles.open(path).map(|file| self.wrap(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let is_snapshot = to.extension().is_some_and(|kind| kind == "snapshot");
        if is_snapshot && self.0.write_fails_after_snapshot.is_on() {
            self.0.write_fails.set(true);
        }
        SystemFiles.rename(from, to)?;
        let folder = to.parent().and_then(Path::parent);
        let is_continued = folder.is_some_and(|folder| folder.join("order").exists());
        if is_continued && to.ends_with("identity") && self.0.write_fails_after_cluster_id.is_on() {
            self.0.write_fails.set(true);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if self.0.remove_fails.is_on() {
            return Err(io::Error::other("a fault of this test"));
        }
        SystemFiles.remove(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        SystemFiles.list(folder)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        SystemFiles.sync_folder(folder)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        SystemFiles.lock(path)
    }

    fn free_bytes(&self, folder: &Path) -> io::Result<u64> {
        match self.0.is_full.is_on() {
            true => Ok(0),
            false => SystemFiles.free_bytes(folder),
        }
    }
}

impl OpenFile for DiskFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        OpenFile::read_at(&self.file, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.check_write()?;
        OpenFile::write_at(&self.file, offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.faults.check_write()?;
        let ms = self.faults.sync_ms.load(Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(ms));
        while self.faults.sync_hangs.is_on() {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.file.sync()
    }
}
