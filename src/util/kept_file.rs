//! A small state file whose newest content stays in memory until it is on disk.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::locks::Lock;
use super::state_file::replace;
use super::wait_until;

/// Work that may block on a disk.
pub(crate) type DiskJob = Box<dyn FnOnce() + Send>;

/// The storage for small state files. The simulation implements it in memory.
pub(crate) trait Disk: Debug + Send + Sync {
    /// Reads at most the first `most` bytes of a file.
    fn read(&self, path: &Path, most: u64) -> io::Result<Vec<u8>>;
    /// Replaces the file's content with `bytes`, or removes the file if `bytes` is `None`.
    fn write(&self, path: &Path, bytes: Option<&[u8]>) -> io::Result<()>;

    /// Starts `job`, and returns without waiting for it.
    fn spawn(&self, job: DiskJob) -> io::Result<()> {
        super::threads::spawn_new("file-saver", job).map(drop)
    }

    /// Waits for at most `timeout` until a job `is_done`. Returns whether it is.
    fn wait(&self, timeout: Duration, is_done: &dyn Fn() -> bool) -> bool {
        wait_until(timeout, is_done)
    }
}

#[derive(Debug)]
pub(crate) struct RealDisk;

impl Disk for RealDisk {
    fn read(&self, path: &Path, most: u64) -> io::Result<Vec<u8>> {
        super::read_at_most(File::open(path)?, most)
    }

    fn write(&self, path: &Path, bytes: Option<&[u8]>) -> io::Result<()> {
        match bytes {
            Some(bytes) => replace(path, bytes),
            None if path.try_exists()? => fs::remove_file(path),
            None => Ok(()),
        }
    }
}

/// A small state file. Only its newest content is written, and a failed write can be retried.
#[derive(Clone, Debug)]
pub(crate) struct KeptFile {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    is_in_background: bool,
    saving: Arc<Mutex<Saving>>,
}

#[derive(Debug, Default)]
struct Saving {
    /// The content that has yet to be written. `Some(None)` removes the file.
    wanted: Option<Option<Vec<u8>>>,
    /// When the running writer began. There is at most one writer.
    began_at: Option<Instant>,
    /// The error of the last write, if that write has failed.
    error: Option<io::Error>,
}

impl KeptFile {
    pub fn new(path: PathBuf, disk: Arc<dyn Disk>) -> KeptFile {
        KeptFile {
            path,
            disk,
            is_in_background: false,
            saving: Arc::default(),
        }
    }

    /// Makes all further writes run in another thread.
    pub fn write_in_background(&mut self) {
        self.is_in_background = true;
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn read(&self, most: u64) -> io::Result<Vec<u8>> {
        self.disk.read(&self.path, most)
    }

    /// Replaces the file's content with `bytes`, or removes the file if `bytes` is `None`. A
    /// failure is logged, and [`KeptFile::retry`] repeats the write.
    pub fn write(&self, bytes: Option<Vec<u8>>) {
        self.saving.locked().wanted = Some(bytes);
        self.start_writer();
    }

    /// Repeats the last write if that write failed.
    pub fn retry(&self) {
        if !mutated!(ForgetsFailedWrites) {
            self.start_writer();
        }
    }

    /// Returns whether the file on disk may be outdated.
    pub fn is_unsaved(&self) -> bool {
        let saving = self.saving.locked();
        saving.wanted.is_some() || saving.began_at.is_some()
    }

    /// Waits until the newest content is on disk, or the disk has been busy with this file for
    /// `patience`. So only the first of several callers waits for a hanging disk.
    ///
    /// # Errors
    /// The write has failed, or is still running ([`ErrorKind::WouldBlock`]).
    pub fn await_saved(&self, patience: Duration) -> io::Result<()> {
        let began_at = || self.saving.locked().began_at;
        if let Some(at) = began_at()
            && !self.disk.wait(patience.saturating_sub(at.elapsed()), &|| {
                began_at().is_none()
            })
        {
            return Err(io::Error::new(
                ErrorKind::WouldBlock,
                "the disk is slow or hangs",
            ));
        }
        let saving = self.saving.locked();
        saving
            .error
            .as_ref()
            .map_or(Ok(()), |it| Err(io::Error::new(it.kind(), it.to_string())))
    }

    fn start_writer(&self) {
        let mut saving = self.saving.locked();
        if saving.wanted.is_none() || saving.began_at.is_some() {
            return;
        }
        saving.began_at = Some(Instant::now());
        drop(saving);
        let file = self.clone();
        if !self.is_in_background
            || self
                .disk
                .spawn(Box::new(move || file.write_wanted()))
                .is_err()
        {
            self.write_wanted();
        }
    }

    /// Writes until the newest content is on disk, or has failed to be written.
    fn write_wanted(&self) {
        let (mut saving, path) = (self.saving.locked(), self.path.display());
        while let Some(bytes) = saving.wanted.take() {
            drop(saving);
            let error = self.disk.write(&self.path, bytes.as_deref()).err();
            saving = self.saving.locked();
            match (&saving.error, &error) {
                (None, Some(error)) => log::error!(
                    "cannot write {path}: {error}; trying again until it works, as a restart \
                     would lose the change"
                ),
                (Some(_), None) => log::info!("{path} is up to date again"),
                _ => {}
            }
            saving.error = error;
            if saving.error.is_some() && saving.wanted.is_none() {
                saving.wanted = Some(bytes);
                break;
            }
        }
        saving.began_at = None;
    }
}
